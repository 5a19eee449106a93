//! Syntax trees of the commands for functions, procedures and triggers.

use cortex_shard_api::TypeMod;
use serde::{Deserialize, Serialize};

use super::{DdlCommand, DefaultsChange, Deferral, NamedType, QualifiedName, SourceExpr};

/// A type as a routine declares it.
#[derive(Clone, Debug, PartialEq)]
pub enum TypeName {
    BuiltIn(TypeMod),
    /// A type of the catalog, a relation or a pseudo-type.
    Named(NamedType),
    /// `name%TYPE`.
    OfColumn(Vec<String>),
    /// `name%ROWTYPE`.
    OfRow(QualifiedName),
}

/// How a command names routines. ROUTINE means all kinds.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RoutineClass {
    Function,
    Procedure,
    Routine,
    #[doc(hidden)]
    Aggregate,
}

impl RoutineClass {
    pub(crate) const ALL: [RoutineClass; 3] =
        [RoutineClass::Function, RoutineClass::Procedure, RoutineClass::Routine];

    pub const fn word(self) -> &'static str {
        match self {
            RoutineClass::Function => "function",
            RoutineClass::Procedure => "procedure",
            RoutineClass::Routine => "routine",
            RoutineClass::Aggregate => "aggregate",
        }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum ParameterMode {
    In,
    Out,
    InOut,
    Variadic,
    /// A column of RETURNS TABLE.
    Table,
}

impl ParameterMode {
    pub const fn is_input(self) -> bool {
        matches!(self, ParameterMode::In | ParameterMode::InOut | ParameterMode::Variadic)
    }

    pub const fn is_output(self) -> bool {
        matches!(self, ParameterMode::Out | ParameterMode::InOut | ParameterMode::Table)
    }

    pub const fn keyword(self) -> &'static str {
        match self {
            ParameterMode::In => "IN",
            ParameterMode::Out | ParameterMode::Table => "OUT",
            ParameterMode::InOut => "INOUT",
            ParameterMode::Variadic => "VARIADIC",
        }
    }
}

#[derive(Clone, Debug, PartialEq)]
pub struct ParameterDefinition {
    pub name: Option<String>,
    /// `None` if no mode is written, which means IN.
    pub mode: Option<ParameterMode>,
    pub ty: TypeName,
    pub default: Option<SourceExpr>,
}

/// A reference to an existing routine.
#[derive(Clone, Debug, PartialEq)]
pub struct RoutineName {
    pub class: RoutineClass,
    pub name: QualifiedName,
    /// `None` if the name alone must be unique.
    pub parameters: Option<Vec<ParameterDefinition>>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum RoutineVolatility {
    Immutable,
    Stable,
    Volatile,
}

impl RoutineVolatility {
    pub const fn keyword(self) -> &'static str {
        match self {
            RoutineVolatility::Immutable => "IMMUTABLE",
            RoutineVolatility::Stable => "STABLE",
            RoutineVolatility::Volatile => "VOLATILE",
        }
    }
}

/// A clause that both CREATE and ALTER accept.
#[derive(Clone, Debug, PartialEq)]
pub enum RoutineOption {
    Volatility(RoutineVolatility),
    Strict(bool),
    SecurityDefiner(bool),
    Leakproof(bool),
    Parallel(String),
    Cost(String),
    Rows(String),
    Setting(DefaultsChange),
}

/// How a body is written.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum BodyForm {
    /// `AS 'text'`.
    Quoted,
    /// `RETURN expression`. The text includes the keyword.
    Return,
    /// `BEGIN ATOMIC statements END`. The text is that of the statements.
    Atomic,
}

#[derive(Clone, Debug, PartialEq)]
pub struct CreateRoutine {
    pub name: QualifiedName,
    pub or_replace: bool,
    pub is_procedure: bool,
    pub parameters: Vec<ParameterDefinition>,
    /// `None` for RETURNS TABLE, and without a RETURNS clause.
    pub returns: Option<TypeName>,
    pub returns_set: bool,
    pub language: Option<String>,
    pub options: Vec<RoutineOption>,
    pub body: Option<(BodyForm, String)>,
}

#[doc(hidden)]
#[derive(Clone, Debug, PartialEq)]
pub struct CreateAggregate {
    pub name: QualifiedName,
    pub or_replace: bool,
    pub parameters: Vec<ParameterDefinition>,
    pub options: Vec<super::schema_object::DefinitionOption>,
}

#[derive(Clone, Debug, PartialEq)]
pub enum RoutineChange {
    Options(Vec<RoutineOption>),
    RenameTo(String),
    OwnerTo(String),
    SetSchema(String),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum TriggerTiming {
    Before,
    After,
    InsteadOf,
}

impl TriggerTiming {
    pub const fn keyword(self) -> &'static str {
        match self {
            TriggerTiming::Before => "BEFORE",
            TriggerTiming::After => "AFTER",
            TriggerTiming::InsteadOf => "INSTEAD OF",
        }
    }
}

/// The variants are in the order in which PostgreSQL prints them.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum TriggerEvent {
    Insert,
    Delete,
    Update,
    Truncate,
}

impl TriggerEvent {
    pub const fn keyword(self) -> &'static str {
        match self {
            TriggerEvent::Insert => "INSERT",
            TriggerEvent::Delete => "DELETE",
            TriggerEvent::Update => "UPDATE",
            TriggerEvent::Truncate => "TRUNCATE",
        }
    }
}

/// The values of `session_replication_role` under which a trigger fires.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum TriggerMode {
    Origin,
    Replica,
    Always,
    Disabled,
}

#[derive(Clone, Debug, PartialEq)]
pub struct CreateTrigger {
    pub name: String,
    pub or_replace: bool,
    pub is_constraint: bool,
    pub timing: TriggerTiming,
    pub events: Vec<TriggerEvent>,
    /// The columns of UPDATE OF.
    pub columns: Vec<String>,
    pub table: QualifiedName,
    /// The table of FROM in a constraint trigger.
    pub referenced: Option<QualifiedName>,
    pub deferral: Option<Deferral>,
    pub old_table: Option<String>,
    pub new_table: Option<String>,
    pub is_for_each_row: bool,
    pub condition: Option<SourceExpr>,
    pub function: QualifiedName,
    pub arguments: Vec<String>,
}

/// A command for routines or triggers.
#[derive(Clone, Debug, PartialEq)]
pub enum RoutineCommand {
    Create(Box<CreateRoutine>),
    #[doc(hidden)]
    CreateAggregate(Box<CreateAggregate>),
    Alter {
        target: RoutineName,
        change: RoutineChange,
    },
    Drop {
        targets: Vec<RoutineName>,
        if_exists: bool,
        cascade: bool,
    },
    CreateTrigger(Box<CreateTrigger>),
    RenameTrigger {
        name: String,
        table: QualifiedName,
        to: String,
    },
    DropTrigger {
        name: String,
        table: QualifiedName,
        if_exists: bool,
    },
}

impl RoutineCommand {
    pub(super) fn tag(&self) -> &'static str {
        use RoutineClass::{Aggregate, Function, Procedure, Routine};
        match self {
            RoutineCommand::Create(routine) if routine.is_procedure => "CREATE PROCEDURE",
            RoutineCommand::Create(_) => "CREATE FUNCTION",
            RoutineCommand::CreateAggregate(_) => "CREATE AGGREGATE",
            RoutineCommand::Alter { target, .. } => match target.class {
                Function => "ALTER FUNCTION",
                Procedure => "ALTER PROCEDURE",
                Routine => "ALTER ROUTINE",
                Aggregate => "ALTER AGGREGATE",
            },
            RoutineCommand::Drop { targets, .. } => match targets.first().map(|it| it.class) {
                Some(Function) => "DROP FUNCTION",
                Some(Procedure) => "DROP PROCEDURE",
                Some(Aggregate) => "DROP AGGREGATE",
                Some(Routine) | None => "DROP ROUTINE",
            },
            RoutineCommand::CreateTrigger(_) => "CREATE TRIGGER",
            RoutineCommand::RenameTrigger { .. } => "ALTER TRIGGER",
            RoutineCommand::DropTrigger { .. } => "DROP TRIGGER",
        }
    }
}

impl From<RoutineCommand> for DdlCommand {
    fn from(command: RoutineCommand) -> DdlCommand {
        DdlCommand::Routine(Box::new(command))
    }
}

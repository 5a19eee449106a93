//! The actions of ALTER TABLE and of ALTER for other relations.

use cortex_shard_api::{TypeMod, collation::Collation};

use super::{
    ColumnDefinition, ConstraintDefinition, Deferral, Identity, NamedType, ObjectKind,
    QualifiedName, SequenceOptions, SourceExpr, routine,
};

#[derive(Clone, Debug, PartialEq)]
pub struct AlterTable {
    /// The word after ALTER. Each kind has its own errors.
    pub kind: ObjectKind,
    pub name: QualifiedName,
    #[doc(hidden)]
    pub is_only: bool,
    pub if_exists: bool,
    pub actions: Vec<AlterAction>,
}

#[derive(Clone, Debug, PartialEq)]
pub enum AlterAction {
    AddColumn {
        column: Box<ColumnDefinition>,
        if_not_exists: bool,
    },
    DropColumn {
        name: String,
        if_exists: bool,
        cascade: bool,
    },
    RenameColumn {
        name: String,
        to: String,
    },
    RenameTo(String),
    RenameConstraint {
        name: String,
        to: String,
    },
    SetDefault {
        column: String,
        default: Option<SourceExpr>,
    },
    SetNotNull {
        column: String,
        not_null: bool,
    },
    SetType {
        column: String,
        ty: TypeMod,
        /// As in `ColumnDefinition`.
        named_type: Option<NamedType>,
        collation: Option<Collation>,
        #[doc(hidden)]
        named_collation: Option<super::QualifiedName>,
        using: Option<SourceExpr>,
    },
    /// Like `SetHints` without a hint. The parser does not return it.
    SetStorage {
        column: String,
    },
    SetStatistics {
        column: ColumnReference,
        target: i64,
    },
    /// Like `SetStorage`.
    SetDistinct {
        column: String,
    },
    /// SET LOGGED, or SET UNLOGGED for `false`.
    SetLogged(bool),
    AddIdentity {
        column: String,
        identity: Identity,
        options: SequenceOptions,
    },
    /// SET GENERATED, and sequence options by `SET INCREMENT ...`, RESTART.
    SetIdentity {
        column: String,
        identity: Option<Identity>,
        options: SequenceOptions,
    },
    DropIdentity {
        column: String,
        if_exists: bool,
    },
    /// A generated column becomes an ordinary one.
    DropExpression {
        column: String,
        if_exists: bool,
    },
    AddConstraint {
        constraint: ConstraintDefinition,
    },
    /// A check or a foreign key that is NOT VALID.
    AddNotValid {
        constraint: ConstraintDefinition,
    },
    /// ENABLE or DISABLE ROW LEVEL SECURITY.
    SetRowSecurity(bool),
    /// FORCE or NO FORCE ROW LEVEL SECURITY.
    ForceRowSecurity(bool),
    /// An action that changes no table, such as SET WITHOUT OIDS.
    AlreadySo,
    #[doc(hidden)]
    SetTablespace(String),
    DropConstraint {
        name: String,
        if_exists: bool,
        cascade: bool,
    },
    ValidateConstraint {
        name: String,
    },
    /// ENABLE and DISABLE TRIGGER.
    SetTriggers {
        which: Triggers,
        enabled: bool,
    },
    /// ENABLE ALWAYS TRIGGER or ENABLE REPLICA TRIGGER.
    SetTriggerMode {
        name: String,
        mode: routine::TriggerMode,
    },
    /// `None`: NOT DEFERRABLE.
    AlterConstraint {
        name: String,
        deferral: Option<Deferral>,
    },
    OwnerTo(String),
    SetSchema(String),
    SetOptions(Vec<(String, String)>),
    /// `undistribute_table`: SET (shard_by = 'none') for the table and all tables connected to it
    /// by foreign keys.
    BringFamilyHome,
    ResetOptions(Vec<String>),
    #[doc(hidden)]
    ReplicaIdentity(super::publication::IdentityClause),
    /// CLUSTER ON, or SET WITHOUT CLUSTER for `None`.
    #[doc(hidden)]
    ClusterOn(Option<String>),
    #[doc(hidden)]
    Lineage(super::lineage::LineageChange),
    /// SET STORAGE, SET COMPRESSION, or SET or RESET of a column's options. RESET has no values.
    #[doc(hidden)]
    SetHints {
        column: String,
        hints: Vec<(String, Option<String>)>,
    },
}

/// A column of a table or an index.
#[derive(Clone, Debug, PartialEq)]
pub enum ColumnReference {
    Name(String),
    /// Counted from 1.
    Number(i64),
}

#[derive(Clone, Debug, PartialEq)]
pub enum Triggers {
    /// All triggers, including foreign key checks.
    All,
    /// User triggers, which CortexDB does not have.
    User,
    Named(String),
}

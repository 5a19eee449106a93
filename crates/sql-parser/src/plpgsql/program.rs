//! A compiled routine: its variables, their names, and its instructions.

use std::sync::Arc;

use cortex_shard_api::{SqlType, TypeMod};

use super::Condition;
use crate::{Ast, FetchDirection, ParseError, ddl::routine::TypeName};

/// The position of a variable in `Program::variables`. The parameters come first.
pub type Slot = usize;

/// The names that are visible at a place, as the position of the innermost one.
pub type NameScope = usize;

/// The variables of a trigger function. They follow FOUND, in this order.
pub const TRIGGER_VARIABLES: [(&str, SqlType); 12] = [
    ("new", SqlType::Record),
    ("old", SqlType::Record),
    ("tg_name", SqlType::Name),
    ("tg_when", SqlType::Text),
    ("tg_level", SqlType::Text),
    ("tg_op", SqlType::Text),
    ("tg_relid", SqlType::Oid),
    ("tg_relname", SqlType::Name),
    ("tg_table_name", SqlType::Name),
    ("tg_table_schema", SqlType::Name),
    ("tg_nargs", SqlType::Int4),
    ("tg_argv", SqlType::Array(&SqlType::Text)),
];

/// The function through which the binder sees an assignment to a part of a variable. Its
/// arguments are the variable, the path to the part, and the value.
pub const ASSIGN_PART: &str = "$ assign";

/// What the compiler must know of a routine's declaration.
#[derive(Clone, Debug)]
pub struct Header<'a> {
    pub name: &'a str,
    pub parameters: Vec<HeaderParameter<'a>>,
    pub result: ResultKind,
}

#[derive(Clone, Copy, Debug)]
pub struct HeaderParameter<'a> {
    pub name: Option<&'a str>,
    pub is_input: bool,
    pub is_output: bool,
    /// False if the type certainly has no fields.
    pub may_be_row: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ResultKind {
    Value,
    Set,
    /// A function that returns `void`, or a DO block.
    Void,
    Procedure,
    Trigger,
}

/// What a name means that is both a variable and a column.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Conflict {
    Error,
    UseVariable,
    UseColumn,
}

#[derive(Clone, Debug, Default)]
pub struct Program {
    pub variables: Vec<Variable>,
    pub(super) names: Vec<Name>,
    pub code: Vec<Instruction>,
    /// The number of `Sql` nodes, which have consecutive IDs.
    pub n_statements: usize,
    /// The variable FOUND of PL/pgSQL.
    pub found: Slot,
    /// The body's `#variable_conflict` option.
    pub conflict: Option<Conflict>,
    /// The body's `#print_strict_params` option.
    pub prints_strict_parameters: Option<bool>,
    /// True if the body is written in SQL.
    pub is_sql: bool,
    /// True if a parameter takes its type from the call.
    #[doc(hidden)]
    pub is_polymorphic: bool,
    /// The routine, if its body has no quotes. The names in such a body are already resolved.
    pub resolved_in: Option<cortex_shard_api::Oid>,
}

#[derive(Clone, Debug)]
pub struct Variable {
    pub name: String,
    pub ty: Declared,
    pub is_constant: bool,
    pub is_not_null: bool,
    pub collation: Option<cortex_shard_api::collation::Collation>,
    /// The name after COLLATE, if it is not that of a built-in collation.
    #[doc(hidden)]
    pub named_collation: Option<crate::ddl::QualifiedName>,
    pub(super) may_be_row: bool,
    /// The query of a bound cursor.
    pub(super) cursor: Option<Arc<CursorQuery>>,
}

/// Where a variable gets its type.
#[derive(Clone, Debug)]
pub enum Declared {
    /// From the parameter at the same position.
    Parameter,
    /// `$0`, which has the result type of a polymorphic function.
    Result,
    Type(TypeName),
    /// `variable%TYPE`.
    LikeVariable(Slot),
    /// From each assigned value, as the operand of CASE does.
    Assigned,
}

impl Declared {
    pub(super) fn plain(ty: SqlType) -> Declared {
        Declared::Type(TypeName::BuiltIn(TypeMod::plain(ty)))
    }
}

#[derive(Debug)]
pub(super) struct CursorQuery {
    pub query: Sql,
    pub parameters: Vec<Slot>,
    pub scroll: Option<bool>,
}

/// An entry in a chain of names. An entry without a slot is the label of the entries after it.
#[derive(Clone, Debug)]
pub(super) struct Name {
    pub name: String,
    pub slot: Option<Slot>,
    pub previous: Option<NameScope>,
}

/// An SQL statement inside a routine. An expression is a SELECT.
#[derive(Clone, Debug)]
pub struct Sql {
    pub id: usize,
    pub text: Arc<str>,
    /// A statement that is valid but not supported fails only when it runs.
    pub ast: Result<Arc<Ast>, ParseError>,
    pub scope: NameScope,
    /// The line for an error's CONTEXT.
    pub context: Arc<str>,
}

/// A variable, or a field of one, that receives a value.
#[derive(Clone, Debug)]
pub struct Target {
    pub variable: Slot,
    pub field: Option<String>,
}

/// An INTO clause.
#[derive(Clone, Debug)]
pub struct IntoClause {
    pub targets: Vec<Target>,
    pub is_strict: bool,
}

/// A statement that is written in the body or computed by it.
#[derive(Clone, Debug)]
pub enum Source {
    Static(Sql),
    Dynamic { text: Sql, arguments: Vec<Sql> },
}

#[derive(Clone, Debug)]
pub struct Instruction {
    pub line: u32,
    /// The statement's name in an error's CONTEXT, such as `at assignment`.
    pub place: &'static str,
    pub op: Op,
}

/// The operations. Jumps name positions in `Program::code`.
#[derive(Clone, Debug)]
pub enum Op {
    Declare {
        variable: Slot,
        default: Option<Sql>,
    },
    Assign {
        target: Target,
        value: Sql,
    },
    /// `variable[index] := value`, which changes an array in place if it can.
    AssignElement {
        target: Target,
        index: Sql,
        value: Sql,
        general: Sql,
    },
    Jump(usize),
    JumpUnless {
        condition: Sql,
        to: usize,
    },
    CaseNotFound,
    Run {
        source: Source,
        into: Option<IntoClause>,
    },
    Perform(Sql),
    /// The last statement of an SQL function, whose rows are the result.
    Result(Sql),
    Return(Option<Sql>),
    ReturnNext(Option<Sql>),
    ReturnQuery(Source),
    /// The end of the body.
    End,
    Raise(Box<Raise>),
    Assert {
        condition: Sql,
        message: Option<Sql>,
    },
    Diagnostics {
        is_stacked: bool,
        items: Vec<(Target, Diagnostic)>,
    },
    BeginLoop(Box<Iteration>),
    /// Assigns the innermost loop's next value, or jumps to its `EndLoop`.
    Next {
        targets: Vec<Target>,
        end: usize,
    },
    EndLoop,
    /// Begins a block with exception handlers. `sqlstate` is followed by SQLERRM.
    Try {
        handlers: Vec<Handler>,
        sqlstate: Slot,
    },
    EndTry,
    EndHandler,
    Open {
        cursor: Slot,
        source: Source,
        scroll: Option<bool>,
    },
    /// FETCH, or MOVE if there are no targets.
    Fetch {
        cursor: Slot,
        direction: Direction,
        targets: Vec<Target>,
    },
    Close(Slot),
    EndTransaction {
        commits: bool,
        chains: bool,
    },
}

/// What a FOR or FOREACH loop runs over.
#[derive(Clone, Debug)]
#[expect(clippy::large_enum_variant, reason = "the operation boxes it")]
pub enum Iteration {
    Integers {
        from: Sql,
        to: Sql,
        step: Option<Sql>,
        is_reverse: bool,
    },
    Rows(Source),
    /// A bound cursor, which the loop opens and closes.
    Cursor {
        cursor: Slot,
        query: Sql,
    },
    Elements {
        array: Sql,
        slice: usize,
    },
}

#[derive(Clone, Debug)]
pub enum Direction {
    Fixed(FetchDirection),
    Counted(fn(i64) -> FetchDirection, Sql),
}

#[derive(Clone, Debug)]
pub struct Handler {
    pub conditions: Vec<Condition>,
    pub start: usize,
}

/// RAISE. Without a condition, a format and options, it raises the handled error again.
#[derive(Clone, Debug)]
pub struct Raise {
    /// The severity of a message, or `None` for an error.
    pub severity: Option<&'static str>,
    /// A condition's name or SQLSTATE.
    pub condition: Option<String>,
    /// The text around the placeholders.
    pub format: Option<Vec<String>>,
    pub arguments: Vec<Sql>,
    pub options: Vec<(Diagnostic, Sql)>,
}

/// An item of GET DIAGNOSTICS, or an option of RAISE.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Diagnostic {
    RowCount,
    CallStack,
    Sqlstate,
    Message,
    Detail,
    Hint,
    Context,
    Column,
    Constraint,
    DataType,
    Table,
    Schema,
}

impl Program {
    /// Starts a program whose variables are the routine's parameters.
    pub(super) fn with_parameters(header: &Header<'_>, is_sql: bool) -> Program {
        let mut program = Program { is_sql, ..Program::default() };
        program.add_name(header.name, None, None);
        let mut number = 0;
        for parameter in &header.parameters {
            let slot =
                program.add_variable(parameter.name.unwrap_or_default(), Declared::Parameter);
            program.variables[slot].may_be_row = parameter.may_be_row;
            // An SQL function sees and counts only its inputs.
            if is_sql && !parameter.is_input && header.result != ResultKind::Procedure {
                continue;
            }
            number += 1;
            for name in [&*format!("${number}")].into_iter().chain(parameter.name) {
                program.add_name(name, Some(slot), Some(program.names.len() - 1));
            }
        }
        program
    }

    pub(super) fn add_variable(&mut self, name: &str, ty: Declared) -> Slot {
        let may_be_row = match &ty {
            Declared::Type(TypeName::BuiltIn(ty)) => ty.ty == SqlType::Record,
            Declared::LikeVariable(other) => self.variables[*other].may_be_row,
            _ => true,
        };
        let (name, collation, cursor) = (name.to_owned(), None, None);
        let (is_constant, is_not_null) = (false, false);
        self.variables.push(Variable {
            name,
            ty,
            is_constant,
            is_not_null,
            collation,
            named_collation: None,
            may_be_row,
            cursor,
        });
        self.variables.len() - 1
    }

    pub(super) fn add_name(
        &mut self,
        name: &str,
        slot: Option<Slot>,
        previous: Option<NameScope>,
    ) -> NameScope {
        self.names.push(Name { name: name.to_owned(), slot, previous });
        self.names.len() - 1
    }

    /// Parses a statement. Only a syntax error is reported now.
    pub(super) fn add_sql(
        &mut self,
        text: &str,
        context: String,
        scope: NameScope,
    ) -> Result<Sql, ParseError> {
        let ast = match crate::sql::parse_text(text) {
            Err(error) if error.kind == crate::ParseErrorKind::Syntax => {
                return Err(ParseError { position: None, ..error });
            }
            parsed => parsed.map(Arc::new),
        };
        self.n_statements += 1;
        Ok(Sql {
            id: self.n_statements - 1,
            text: text.into(),
            ast,
            scope,
            context: context.into(),
        })
    }

    /// Finds the variable that a dotted name begins with. Also returns how many parts name it:
    /// one, or two with a label.
    pub fn variable(&self, scope: NameScope, parts: &[String]) -> Option<(Slot, usize)> {
        let fits =
            |slot: Slot, n_used: usize| parts.len() == n_used || self.variables[slot].may_be_row;
        let (mut labelled, mut next) = (None, Some(scope));
        while let Some(entry) = next.map(|at| &self.names[at]) {
            match entry.slot {
                Some(slot) if entry.name == parts[0] && fits(slot, 1) => return Some((slot, 1)),
                Some(slot) if parts.get(1) == Some(&entry.name) && fits(slot, 2) => {
                    labelled = labelled.or(Some(slot));
                }
                Some(_) => {}
                None if entry.name == parts[0] && labelled.is_some() => {
                    return labelled.map(|slot| (slot, 2));
                }
                None => labelled = None,
            }
            next = entry.previous;
        }
        None
    }
}

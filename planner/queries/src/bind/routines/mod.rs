//! Binds the calls of user-defined routines and the statements inside them.

mod aggregate;
pub(crate) mod call;
pub mod check;
mod compile;
mod compile_query;
mod compile_steps;
mod deferred;
mod inline;
mod operator;
pub mod signature;
pub(crate) mod stored;
mod variables;

pub use self::{
    call::BoundProcedure,
    check::{check_body, default_uses},
    variables::{TransitionTable, VariableType, Variables, stable_type},
};
use super::TypedExpr;
pub use crate::deprecated::qualified_body;

/// A call that would have another meaning if an argument with no recorded domain had one.
#[derive(Clone, Debug, PartialEq)]
#[doc(hidden)]
pub struct DoubtfulCall {
    name: String,
}

impl DoubtfulCall {
    pub fn message(&self) -> String {
        let name = &self.name;
        format!("could not determine the domain of an argument of \"{name}\": using its base type")
    }

    pub fn hint(&self) -> String {
        "Cast the argument to its domain or to its base type.".to_owned()
    }
}

/// What a binder knows about routines.
#[derive(Debug, Default)]
pub struct RoutineState {
    /// The encoded settings that a compiled call has, if its result depends on them.
    #[doc(hidden)]
    pub fixed_settings: Option<Box<[u8]>>,
    /// The variables of the routine that contains the statement.
    pub variables: Option<Variables>,
    /// The variables that the statement reads. Each is a parameter, in this order.
    pub read: Vec<cortex_sql_parser::plpgsql::Slot>,
    /// The collation of each result column, for the fields of a `record` variable. A plain query
    /// has `BoundQuery::collated` instead.
    pub result_collations: Vec<super::collation::Collated>,
    /// The calls that the session must warn about.
    #[doc(hidden)]
    pub doubtful_calls: Vec<DoubtfulCall>,
    /// True if the statement calls a routine that is not inlined.
    pub has_calls: bool,
    /// True if the statement fires triggers that are not inlined.
    pub fires_triggers: bool,
    /// True for a foreign key action or the rewrite of a table, which FORCE ROW LEVEL SECURITY does
    /// not limit.
    pub is_maintenance: bool,
    /// The client's parameters that have a named row type, by index. Their values arrive as text.
    pub row_parameters: std::collections::BTreeMap<usize, cortex_shard_api::TypeMod>,
    /// The client's parameters that are declared with a domain, by index.
    pub parameter_domains: std::collections::BTreeMap<usize, cortex_shard_api::Oid>,
    /// True if it calls a STABLE routine, which reads the statement's snapshot.
    pub has_stable_calls: bool,
    pub over_locked_rows: crate::query::locked_stream::OverLockedRows,
    /// True if the gateway must process the rows of a write one at a time, even without user code.
    pub is_row_wise: bool,
    pub(crate) subplans: crate::query::subplan::Subplans,
    /// The values of the variables while a body is inlined.
    values: Option<Vec<Option<TypedExpr>>>,
    /// The routines whose bodies are being inlined.
    inlining: Vec<cortex_shard_api::Oid>,
    /// A row with the fields that a column definition list expects of the next call.
    pub(crate) expected_row: Option<TypedExpr>,
    /// True for an expression that is stored, which must not copy a routine's body.
    pub keeps_calls: bool,
    /// True inside an expression that shards evaluate, where a call is no alternative to inlining.
    must_inline: bool,
    /// True inside a check, whose functions need not be immutable.
    is_in_check: bool,
    /// Set while a body is compiled for shards.
    compiling: Option<compile::Compiling>,
    /// The name of the first function that shards cannot run, and the reason.
    #[doc(hidden)]
    pub refusal: Option<(String, String)>,
    /// The search path of the body that is being inlined, if it is not the session's.
    body_path: Option<Vec<String>>,
    /// See `Binder::definition`.
    pub(crate) definition: Option<std::sync::Arc<super::definition::Definition>>,
}

impl RoutineState {
    /// Inlines or compiles every function, for a query that verifies the rows of a check.
    #[doc(hidden)]
    pub fn bind_as_check(&mut self) {
        (self.must_inline, self.is_in_check) = (true, true);
    }
}

impl super::Binder<'_> {
    /// True while a body is compiled for shards. Its subqueries are then compiled too.
    pub(crate) fn is_compiling(&self) -> bool {
        self.routines.compiling.is_some()
    }

    /// Binds a stored text, which must not see the variables of an inlined function.
    pub(crate) fn without_variables<T>(&mut self, work: impl FnOnce(&mut Self) -> T) -> T {
        let state = &mut self.routines;
        let outer = (state.variables.take(), state.values.take());
        let bound = work(self);
        (self.routines.variables, self.routines.values) = outer;
        bound
    }
}

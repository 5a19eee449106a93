//! Converts the AST of a query, in all forms of SELECT, to a DataFusion logical plan.
//!
//! `bind` types the expressions, and this module builds the plan around them. DataFusion's SQL
//! frontend is not used, because types, overloads and names must follow PostgreSQL. The modules are
//! listed in the order in which a query passes through them.

/// WITH queries.
pub mod with;

/// The form of WITH RECURSIVE.
mod recursion;

/// FROM: relations, joins, table functions.
pub(crate) mod from;

/// SELECT: its clauses.
pub(crate) mod select;

/// The select list computed, DISTINCT, ORDER BY.
mod finish;

/// GROUP BY, aggregates, HAVING.
mod aggregate;

/// The order of a subquery's rows.
mod input_order;

/// Window functions.
mod window;

/// Window frames that depend on the calendar.
pub(crate) mod calendar_frames;

/// Window frames that end before they start.
mod empty_frames;

/// Window frames with EXCLUDE.
pub mod frame_exclusion;

/// Inputs of aggregates and window functions that can fail.
mod call_inputs;

/// Set-returning functions in the select list.
mod set_returning;

/// UNION, INTERSECT and EXCEPT.
mod set_operation;

/// VALUES.
mod values;

/// Subqueries that lock rows.
pub mod locked;

mod locked_marks;
pub mod locked_per_row;
mod narrowed_domain;

pub mod locked_stream;

/// LIMIT and OFFSET with subqueries.
mod computed_limit;

/// FETCH FIRST ... WITH TIES.
mod with_ties;

/// ORDER BY distance LIMIT k by a vector index.
mod search;

/// Searches below joins and ranks.
mod search_below;

/// Searches that only the row executor can run.
pub mod streamed_search;

/// Subqueries in expressions.
mod subquery;
mod subquery_filters;

/// Optimization of deeply nested subqueries.
mod deep_subqueries;
mod plan_size;

/// Scalar subqueries in a branch of CASE or COALESCE.
mod conditional_subquery;

/// Functions that check a value when a row reaches them.
mod row_checks;

/// Correlated subqueries that a row can make fail.
pub(crate) mod asked;

/// Correlated subqueries that find their row by its key.
mod by_key;

/// Correlated subqueries that DataFusion cannot decorrelate.
pub(crate) mod correlated;

/// LIMIT and OFFSET as conditions on numbered rows.
mod counted;

/// Correlated subqueries of any other shape.
mod dependent;

/// DISTINCT aggregates of large inputs.
pub mod distinct_groups;

/// Results that can differ between two runs.
mod arrival_order;

/// Searches that cannot use their index.
pub(crate) mod sorted_search;

/// Volatile columns.
pub(crate) mod volatile;

/// Conditions with effects.
mod effects;

/// Subqueries that run on demand.
pub(crate) mod subplan;

/// Typed expressions as DataFusion expressions.
pub(crate) mod expr;

/// Guards against merging IN lists.
mod in_lists;
mod list_merging;

/// Row-by-row evaluation.
mod row_by_row;

/// Conditions with thousands of AND terms.
mod long_conjunctions;

/// Names of output columns.
pub mod output;

/// The read half of UPDATE and DELETE.
pub mod target;

/// RETURNING lists with subqueries.
pub mod returned;

/// The unread columns of subplans.
mod read_columns;

pub(crate) mod shared_columns;

/// LIMIT and OFFSET as numbers.
pub mod row_count;

/// The start key of a cursor page.
pub mod cursor_key;

/// Settings and other values of the session in conditions.
pub mod session_values;

/// Pushdown of conditions that can fail.
mod held_conditions;

/// Evaluation of fallible expressions above joins.
mod late_projections;

/// Evaluation of fallible expressions above the LIMIT of a correlated subquery.
mod limited_outputs;

/// The DataFusion rules that are safe for our typed plans.
pub mod optimizer;

/// Filter pushdown.
mod filter_pushdown;

/// Tie-breaking for vector distances.
mod ties;

/// Aggregates and window functions that are the same are computed once.
mod constant_keys;
mod not_in;

mod equal_calls;

/// Queries: ORDER BY, LIMIT, locking around a body.
mod clauses;

pub(crate) mod locked_inside;

/// Locking queries of cursors.
mod locked_cursor;

pub(crate) mod merge_rows;

pub mod parts;

use std::{collections::HashSet, sync::Arc};

use cortex_functions::lower::balanced;
pub use cortex_row_executor::plan::{LockStrength, LockWait};
use cortex_shard_api::TypeMod;
use datafusion::{
    common::{Column, Dependency, FunctionalDependence},
    error::DataFusionError,
    logical_expr::{
        Expr, LogicalPlan, LogicalPlanBuilder, Operator, expr_rewriter::normalize_col,
        utils::columnize_expr,
    },
};
pub use effects::has_effects;
pub use subplan::{Subplan, SubplanResult};
pub use target::TargetQuery;
pub use volatile::is_volatile_plan;

use crate::{
    PlanError, PlanErrorKind,
    bind::{Binder, OutputColumn, TypedExpr, collation::Collated, search::TableRows},
    catalog::Table,
    operators::{barrier::without_barriers, once::share_in_statement},
    rows::Shape,
};

/// A SELECT that DataFusion can optimize and run.
#[derive(Clone, Debug)]
pub struct BoundQuery {
    /// Returns `columns` in order, followed by the identity columns that `locking` references.
    pub plan: LogicalPlan,
    pub columns: Vec<OutputColumn>,
    /// The collation of each column, for a table or view created from the query.
    pub collated: Vec<Collated>,
    /// The rows to lock for FOR UPDATE and FOR SHARE. LIMIT is valid only after they are locked.
    pub locking: Vec<Locking>,
    /// The same query for the row executor. Code that changes `plan` must drop it.
    pub shape: Option<Arc<Shape>>,
}

impl BoundQuery {
    fn new(relational: Relational, locking: Vec<Locking>) -> BoundQuery {
        let collated = relational.columns.iter().map(|column| column.collated).collect();
        let columns = relational
            .columns
            .into_iter()
            .map(|column| OutputColumn { name: column.name, ty: column.ty, source: column.source })
            .collect();
        BoundQuery { plan: relational.plan, columns, collated, locking, shape: relational.shape }
    }
}

/// Rows of one table that the query locks.
#[derive(Clone, Debug)]
pub struct Locking {
    pub table: Arc<Table>,
    /// Positions of the identity columns in the plan's output.
    pub key_column: usize,
    pub version_column: usize,
    pub strength: LockStrength,
    pub wait: LockWait,
}

/// A plan column with its user-visible properties.
#[derive(Clone, Debug)]
pub struct PlanColumn {
    pub name: String,
    pub ty: TypeMod,
    pub column: Column,
    pub source: (u32, i16),
    pub collated: Collated,
    pub domain: crate::bind::domains::ValueDomain,
}

/// A plan whose columns are known by name and type.
#[derive(Clone, Debug)]
pub struct Relational {
    pub plan: LogicalPlan,
    pub columns: Vec<PlanColumn>,
    /// Set if its rows are rows of one table that has vector indexes.
    pub(crate) rows: Option<Arc<TableRows>>,
    /// Its columns, where it is one row of constants: `SELECT $1::vector AS v`.
    pub(crate) constants: Option<Arc<[TypedExpr]>>,
    pub(crate) shape: Option<Arc<Shape>>,
    pub(crate) sources: sorted_search::Sources,
}

impl Relational {
    pub(crate) fn new(plan: LogicalPlan, columns: Vec<PlanColumn>) -> Relational {
        Relational {
            plan,
            columns,
            rows: None,
            constants: None,
            shape: None,
            sources: Default::default(),
        }
    }
}

/// The plan with these expressions as its columns.
pub(crate) fn project(
    plan: LogicalPlan,
    exprs: impl IntoIterator<Item = Expr>,
) -> Result<LogicalPlan, PlanError> {
    // DataFusion walks the whole plan to resolve each column, so exact names skip that step.
    let known: HashSet<Column> = plan.schema().columns().into_iter().collect();
    let resolve = |expr: Expr| {
        cortex_limits::poll();
        match expr.try_as_col().is_some_and(|column| known.contains(column)) {
            true => Ok(expr),
            false => columnize_expr(normalize_col(expr, &plan)?, &plan),
        }
    };
    let exprs = exprs.into_iter().map(|expr| resolve(expr).map(|expr| (expr, false)));
    let exprs = exprs.collect::<Result<_, _>>().map_err(engine_error)?;
    let projected = LogicalPlanBuilder::from(plan).project_with_validation(exprs);
    projected.and_then(|builder| builder.build()).map_err(engine_error)
}

/// Returns the distinct rows of a plan. DataFusion drops its own DISTINCT if it considers the first
/// columns unique, which it wrongly does for columns that were unique before a join.
fn distinct_rows(plan: LogicalPlan) -> Result<LogicalPlan, PlanError> {
    let columns: Vec<Expr> = plan.schema().columns().into_iter().map(Expr::Column).collect();
    match columns.is_empty() {
        true => LogicalPlanBuilder::from(plan)
            .limit(0, Some(1))
            .and_then(|builder| builder.build())
            .map_err(engine_error),
        false => grouped(plan, columns, Vec::new()),
    }
}

/// Groups a plan's rows by keys, with these aggregates.
///
/// DataFusion treats a column that was unique before a join as the key of the groups, and drops the
/// other keys from groupings above. It tracks the column by name, so the keys are renamed below.
fn grouped(
    plan: LogicalPlan,
    keys: Vec<Expr>,
    aggregates: Vec<Expr>,
) -> Result<LogicalPlan, PlanError> {
    let was_unique = |it: &FunctionalDependence| it.mode == Dependency::Multi;
    let has_false_keys = plan.schema().functional_dependencies().iter().any(was_unique);
    let build = |plan, keys, aggregates| {
        LogicalPlanBuilder::from(plan)
            .aggregate(keys, aggregates)
            .and_then(|builder| builder.build())
            .map_err(engine_error)
    };
    if !has_false_keys || keys.len() < 2 {
        return build(plan, keys, aggregates);
    }
    let own = |index: usize| format!("group#{index}");
    let names: Vec<_> = keys.iter().map(Expr::qualified_name).collect();
    let keys = keys.into_iter().enumerate();
    let keys = keys.map(|(index, key)| key.unalias().alias(own(index))).collect();
    let plan = build(plan, keys, aggregates)?;
    let columns = plan.schema().columns().into_iter().enumerate();
    let columns: Vec<Expr> = columns
        .map(|(index, column)| match names.get(index) {
            Some((relation, name)) => Expr::Column(column).alias_qualified(relation.clone(), name),
            None => Expr::Column(column),
        })
        .collect();
    project(plan, columns)
}

/// Rows of a plan for which all of the conditions are true.
fn filtered(plan: LogicalPlan, conditions: Vec<Expr>) -> Result<LogicalPlan, PlanError> {
    LogicalPlanBuilder::from(plan)
        .filter(balanced(Operator::And, conditions))
        .and_then(|builder| builder.build())
        .map_err(engine_error)
}

/// Adds columns after those of a plan.
fn extended(
    plan: LogicalPlan,
    added: impl IntoIterator<Item = Expr>,
) -> Result<LogicalPlan, PlanError> {
    let own = plan.schema().columns().into_iter().map(Expr::Column);
    project(plan, own.chain(added))
}

/// Converts a DataFusion error about our plan. It is an internal error unless it wraps a value
/// error.
pub(crate) fn engine_error(error: DataFusionError) -> PlanError {
    if let DataFusionError::External(inner) = &error
        && let Some(value) = inner.downcast_ref::<cortex_shard_api::ValueError>()
    {
        return PlanError::from(value.clone());
    }
    if let DataFusionError::External(inner) = &error
        && let Some(error) = inner.downcast_ref::<PlanError>()
    {
        return error.clone();
    }
    match &error {
        DataFusionError::NotImplemented(what) => PlanError::unsupported(
            format!("not supported: {what}"),
            "Rewrite the query with joins or a WITH query.",
        ),
        _ => PlanError::new(PlanErrorKind::Internal, format!("planning failed: {error}")),
    }
}

/// A WITH query in scope.
#[derive(Clone, Debug)]
pub struct Cte {
    pub(crate) name: String,
    pub(crate) relational: Arc<Relational>,
    /// Number of queries around the one that defines it.
    pub(crate) level: usize,
    /// True while an aggregate of one of those queries is bound, which cannot read it.
    pub(crate) is_out_of_reach: bool,
    /// True for a write without RETURNING.
    pub(crate) has_no_rows: bool,
}

/// Selects whether scans include the identity columns.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Identity {
    Without,
    /// FOR UPDATE, UPDATE, DELETE.
    With,
}

impl Binder<'_> {
    /// Removes the barriers of a finished query if that is safe. Otherwise only a search keeps its
    /// shape.
    fn settle_barriers(&mut self, mut query: BoundQuery) -> Result<BoundQuery, PlanError> {
        if !self.routines.subplans.searches.is_empty() {
            self.routines.subplans.read.add(&query.plan).map_err(engine_error)?;
            self.routines.has_calls = true;
        }
        let shared = &self.routines.subplans.shared_rows;
        query.plan = share_in_statement(query.plan, shared).map_err(engine_error)?;
        if self.security.has_barriers {
            match without_barriers(&query.plan).map_err(engine_error)? {
                Some(plan) => query.plan = plan,
                None => self.guard_shape(&mut query)?,
            }
        }
        Ok(query)
    }

    fn bound_query(
        &mut self,
        relational: Relational,
        locking: Vec<Locking>,
    ) -> Result<BoundQuery, PlanError> {
        self.settle_barriers(BoundQuery::new(relational, locking))
    }
}

//! Computes identical aggregates and window functions only once.
//!
//! Before:
//!
//! ```text
//! Window: sum(a) OVER () AS x, sum(a) OVER () AS y
//! ```
//!
//! After:
//!
//! ```text
//! Projection: x, x AS y
//!   Window: sum(a) OVER () AS x
//! ```
//!
//! Calls can become identical through simplification, as with `sum(a)` and `sum(a + 0)`, or
//! `avg(length('a'))` and `count(*)`. DataFusion's common subexpression elimination (55.2) would
//! move a window function into a projection, which has no window. It also loses the table
//! qualifiers of an aggregate's columns. The rule skips volatile functions.

use std::sync::Arc;

use datafusion::{
    common::{Column, DFSchema, tree_node::Transformed},
    error::Result,
    logical_expr::{Aggregate, Expr, LogicalPlan, Projection, Window},
    optimizer::{ApplyOrder, OptimizerConfig, OptimizerRule},
};

/// Optimizer rule that merges identical aggregate and window calls.
#[derive(Debug)]
pub struct EqualCalls;

impl OptimizerRule for EqualCalls {
    fn name(&self) -> &str {
        "equal_calls"
    }

    fn apply_order(&self) -> Option<ApplyOrder> {
        Some(ApplyOrder::BottomUp)
    }

    fn supports_rewrite(&self) -> bool {
        true
    }

    fn rewrite(
        &self,
        plan: LogicalPlan,
        _config: &dyn OptimizerConfig,
    ) -> Result<Transformed<LogicalPlan>> {
        let merged = match &plan {
            LogicalPlan::Aggregate(aggregate) => merge_aggregates(aggregate)?,
            LogicalPlan::Window(window) => merge_windows(window)?,
            _ => None,
        };
        let Some((input, outputs)) = merged else { return Ok(Transformed::no(plan)) };
        Ok(Transformed::yes(LogicalPlan::Projection(Projection::try_new(outputs, input)?)))
    }
}

/// A plan that computes each function once, and the node's columns over it. `None` if all calls
/// differ.
type Merged = Option<(Arc<LogicalPlan>, Vec<Expr>)>;

fn merge_aggregates(aggregate: &Aggregate) -> Result<Merged> {
    let distinct = distinct(&aggregate.aggr_expr, &aggregate.schema, Vec::new());
    let Some((kept, outputs)) = distinct else { return Ok(None) };
    let groups = aggregate.group_expr.clone();
    let aggregate = Aggregate::try_new(aggregate.input.clone(), groups, kept)?;
    Ok(Some((Arc::new(LogicalPlan::Aggregate(aggregate)), outputs)))
}

fn merge_windows(window: &Window) -> Result<Merged> {
    let mut known = Vec::new();
    let mut below = &window.input;
    while let LogicalPlan::Window(inner) = &**below {
        let (_, columns) = split(&inner.schema, inner.window_expr.len());
        known.extend(inner.window_expr.iter().map(|call| call.clone().unalias()).zip(columns));
        below = &inner.input;
    }
    let distinct = distinct(&window.window_expr, &window.schema, known);
    let Some((kept, outputs)) = distinct else { return Ok(None) };
    let input = match kept.is_empty() {
        true => window.input.clone(),
        false => Arc::new(LogicalPlan::Window(Window::try_new(kept, window.input.clone())?)),
    };
    Ok(Some((input, outputs)))
}

/// Returns the new distinct calls, and all columns of the node in terms of them. Returns `None` if
/// there are no duplicates.
fn distinct(
    calls: &[Expr],
    schema: &DFSchema,
    mut known: Vec<(Expr, Column)>,
) -> Option<(Vec<Expr>, Vec<Expr>)> {
    let (others, computed) = split(schema, calls.len());
    let mut outputs: Vec<Expr> = others.into_iter().map(Expr::Column).collect();
    let mut kept = Vec::new();
    for (call, column) in calls.iter().zip(computed) {
        let function = call.clone().unalias();
        let same = known.iter().find(|(other, _)| *other == function && !other.is_volatile());
        if let Some((_, same)) = same {
            let value = Expr::Column(same.clone());
            outputs.push(value.alias_qualified(column.relation, column.name));
            continue;
        }
        kept.push(call.clone());
        outputs.push(Expr::Column(column.clone()));
        known.push((function, column));
    }
    (kept.len() < calls.len()).then_some((kept, outputs))
}

/// The columns of a node: the last `n_computed`, which its functions give, and those before them.
fn split(schema: &DFSchema, n_computed: usize) -> (Vec<Column>, Vec<Column>) {
    let mut columns = schema.columns();
    let computed = columns.split_off(columns.len() - n_computed);
    (columns, computed)
}

//! Replaces calls such as `current_setting('app.tenant')` in conditions by their present values.
//!
//! A shard cannot evaluate these calls. As constants they prune shards and select indexes, which
//! the policy of a tenant depends on.

use cortex_functions::{
    effects::has_call,
    lower::runs_in_shard,
    registry::is_routine,
    walk::{Walk, WalkPlan},
};
use datafusion::{
    common::tree_node::{Transformed, TransformedResult, TreeNodeRecursion},
    execution::SessionState,
    logical_expr::{Expr, LogicalPlan},
};

use super::{engine_error, is_volatile_plan, optimizer::is_subquery, row_count::constant};
use crate::PlanError;

fn asks_session(expr: &Expr) -> bool {
    matches!(expr, Expr::ScalarFunction(call) if !runs_in_shard(&call.func))
        && !expr.exists(|it| Ok(needs_row(it))).unwrap_or(true)
}

fn is_conditional(expr: &Expr) -> bool {
    matches!(expr, Expr::Case(_))
        || matches!(expr, Expr::ScalarFunction(call) if call.name() == "coalesce")
}

fn needs_row(expr: &Expr) -> bool {
    matches!(expr, Expr::Column(_) | Expr::OuterReferenceColumn(..)) || is_subquery(expr)
}

/// Returns true if a condition has such a call, and the statement cannot change its value.
pub fn has_session_values(plan: &LogicalPlan) -> bool {
    let mut found = false;
    let visited = plan.walk_with_subqueries(|plan| {
        if let LogicalPlan::Filter(filter) = plan {
            found = filter.predicate.exists(|expr| Ok(asks_session(expr)))?;
        }
        Ok(if found { TreeNodeRecursion::Stop } else { TreeNodeRecursion::Continue })
    });
    visited.is_ok() && found && is_volatile_plan(plan).is_ok_and(|is_volatile| !is_volatile)
}

/// Computes the calls. A call that fails stays, because no row may reach it.
pub fn compute_session_values(
    plan: LogicalPlan,
    state: &SessionState,
) -> Result<LogicalPlan, PlanError> {
    let computed = plan.rewrite_down_with_subqueries(|plan| {
        let LogicalPlan::Filter(mut filter) = plan else { return Ok(Transformed::no(plan)) };
        let predicate = filter.predicate.transform_down(|expr| {
            // The failure of a user's function ends the statement, so a branch keeps its call.
            let guards_call = is_conditional(&expr) && has_call(&expr, &is_routine);
            let is_computed =
                asks_session(&expr) || guards_call && !expr.exists(|it| Ok(needs_row(it)))?;
            Ok(match is_computed.then(|| constant(&expr, state)) {
                Some(Ok(value)) => Transformed::yes(Expr::Literal(value, None)),
                _ if guards_call => Transformed::new(expr, false, TreeNodeRecursion::Jump),
                Some(Err(_)) | None => Transformed::no(expr),
            })
        })?;
        filter.predicate = predicate.data;
        Ok(Transformed::yes(LogicalPlan::Filter(filter)))
    });
    computed.data().map_err(engine_error)
}

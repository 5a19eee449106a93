//! Limits the growth of a plan with nested subqueries.
//!
//! The fastest plans of a subquery copy parts of the plan, which then grows by a factor at each
//! level. The copies share their memory, but DataFusion visits each of them, and no cancel can end
//! such a walk. So a large subquery gets a slower plan without copies.

use cortex_functions::walk::WalkPlan;
use datafusion::{common::tree_node::TreeNodeRecursion, logical_expr::LogicalPlan};

use super::engine_error;
use crate::PlanError;

/// The operators that one decorrelation may copy. It is high, because the other plan runs the
/// subquery for each row.
const COPIED_NODES_MAX: usize = 2_000;

/// The operators of a subquery that is read twice.
const REPEATED_NODES_MAX: usize = 500;

/// Returns true if each leaf of `subquery` may get a copy of `outer`.
pub(super) fn may_copy(outer: &LogicalPlan, subquery: &LogicalPlan) -> Result<bool, PlanError> {
    let n_leaves = count(subquery, COPIED_NODES_MAX, |node| node.inputs().is_empty())?;
    Ok(n_leaves * count(outer, COPIED_NODES_MAX, |_| true)? <= COPIED_NODES_MAX)
}

/// Returns true if a plan may read the subquery twice.
pub(super) fn may_repeat(subquery: &LogicalPlan) -> Result<bool, PlanError> {
    Ok(count(subquery, REPEATED_NODES_MAX, |_| true)? <= REPEATED_NODES_MAX)
}

/// Counts the operators that pass a test, also in subqueries. Stops above `limit`.
fn count(
    plan: &LogicalPlan,
    limit: usize,
    test: fn(&LogicalPlan) -> bool,
) -> Result<usize, PlanError> {
    let mut n = 0;
    plan.walk_with_subqueries(|node| {
        n += usize::from(test(node));
        Ok(if n > limit { TreeNodeRecursion::Stop } else { TreeNodeRecursion::Continue })
    })
    .map_err(engine_error)?;
    Ok(n)
}

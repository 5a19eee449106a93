//! Where a page of a cursor begins: the key in its token, when the statement runs.
//!
//! Before: `key > cortex_cursor_key($1, md5(...))`. After: `key > 'user:17'`, by which shards are pruned and the scan begins there.
//! The optimizer folds constants too, but it leaves a call that fails for rows that may never come; a token that is refused must be an
//! error, not a page without rows, which is how a walk ends.

use cortex_functions::lower::is_cursor_key;
use datafusion::{
    common::tree_node::{Transformed, TransformedResult, TreeNode, TreeNodeRecursion},
    error::DataFusionError,
    execution::context::SessionState,
    logical_expr::{Expr, LogicalPlan},
};

use super::{engine_error, row_count::constant};
use crate::PlanError;

/// The plan with the keys of its cursors computed, as far as their parameters are in place. 22023 for a token that is damaged or of
/// another pipeline.
pub fn compute_cursor_keys(
    plan: LogicalPlan,
    state: &SessionState,
) -> Result<LogicalPlan, PlanError> {
    if !has_cursor(&plan)? {
        return Ok(plan);
    }
    plan.transform_down_with_subqueries(|plan| {
        let LogicalPlan::Filter(mut filter) = plan else { return Ok(Transformed::no(plan)) };
        let computed = filter.predicate.transform_up(|expr| {
            if !is_cursor_key(&expr) || is_open(&expr)? {
                return Ok(Transformed::no(expr));
            }
            Ok(Transformed::yes(Expr::Literal(constant(&expr, state)?, None)))
        })?;
        filter.predicate = computed.data;
        Ok(Transformed::yes(LogicalPlan::Filter(filter)))
    })
    .data()
    .map_err(engine_error)
}

fn has_cursor(plan: &LogicalPlan) -> Result<bool, PlanError> {
    let mut found = false;
    plan.apply_with_subqueries(|plan| {
        if let LogicalPlan::Filter(filter) = plan {
            found = filter.predicate.exists(|expr| Ok(is_cursor_key(expr)))?;
        }
        Ok(if found { TreeNodeRecursion::Stop } else { TreeNodeRecursion::Continue })
    })
    .map_err(engine_error)?;
    Ok(found)
}

/// Whether the value depends on a parameter that is not known yet, or on a row.
fn is_open(expr: &Expr) -> Result<bool, DataFusionError> {
    expr.exists(|inner| {
        let is_open = matches!(inner, Expr::Placeholder(_) | Expr::OuterReferenceColumn(..));
        Ok(is_open || matches!(inner, Expr::Column(_)))
    })
}

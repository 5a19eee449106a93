//! Extracts the start key of a cursor page from its token at execution time.
//!
//! `key > cortex_cursor_key($1, md5(...))` becomes `key > 'user:17'`, which prunes shards and
//! positions the scan. The optimizer also folds constants, but it defers a failing call until a row
//! arrives. An invalid token must raise an error, because an empty page signals the end of the
//! scan.

use cortex_functions::{
    lower::is_cursor_key,
    walk::{Walk, WalkPlan},
};
use datafusion::{
    common::tree_node::{Transformed, TransformedResult, TreeNodeRecursion},
    error::DataFusionError,
    execution::context::SessionState,
    logical_expr::{Expr, LogicalPlan},
};

use super::{engine_error, row_count::constant};
use crate::PlanError;

/// Computes the cursor keys whose parameters are bound. Fails with 22023 if a token is corrupt or
/// belongs to another pipeline.
pub fn compute_cursor_keys(
    plan: LogicalPlan,
    state: &SessionState,
) -> Result<LogicalPlan, PlanError> {
    if !has_cursor(&plan)? {
        return Ok(plan);
    }
    plan.rewrite_down_with_subqueries(|plan| {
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
    plan.walk_with_subqueries(|plan| {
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

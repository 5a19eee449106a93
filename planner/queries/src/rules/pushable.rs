//! Decides whether a shard can run an operator: its expressions must have the same meaning there.

use std::sync::Arc;

use cortex_functions::{
    codec::is_encodable, condition::Condition, walk::Walk, window_filter::is_filtered_window,
};
use datafusion::{
    common::tree_node::TreeNodeRecursion,
    error::Result,
    physical_expr::{PhysicalExpr, ScalarFunctionExpr, scalar_subquery::ScalarSubqueryExpr},
    physical_plan::ExecutionPlan,
};

use crate::query::calendar_frames::has_calendar_frame;

/// Whether every expression that the operator itself evaluates may be evaluated in a shard.
pub fn is_pushable(node: &dyn ExecutionPlan) -> Result<bool> {
    let mut pushable = !is_filtered_window(node) && !has_calendar_frame(node);
    node.apply_expressions(&mut |root| {
        pushable &= is_pushable_expr(root)?;
        Ok(if pushable { TreeNodeRecursion::Continue } else { TreeNodeRecursion::Stop })
    })?;
    Ok(pushable)
}

fn is_pushable_expr(root: &Arc<dyn PhysicalExpr>) -> Result<bool> {
    let mut pushable = true;
    root.apply(|expr| {
        if let Some(condition) = expr.downcast_ref::<Condition>() {
            pushable &= is_pushable_expr(condition.whole())?;
        }
        if let Some(call) = expr.downcast_ref::<ScalarFunctionExpr>() {
            pushable &= is_encodable(call.fun());
        }
        // A gateway operator substitutes its value while the plan runs.
        if expr.downcast_ref::<ScalarSubqueryExpr>().is_some() {
            pushable = false;
        }
        Ok(if pushable { TreeNodeRecursion::Continue } else { TreeNodeRecursion::Stop })
    })?;
    Ok(pushable)
}

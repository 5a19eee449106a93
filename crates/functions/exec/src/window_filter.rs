//! Detects the FILTER of window aggregates.
//!
//! DataFusion has no accessor for it. It also omits it from an operator's list of expressions and
//! from the operator's serialized form, so such an operator must stay in the gateway.

use std::sync::Arc;

use datafusion::physical_plan::{
    ExecutionPlan,
    windows::{BoundedWindowAggExec, StandardWindowExpr, WindowAggExec, WindowExpr},
};

/// If DataFusion changes its debug text, this returns true, which is the safe answer.
pub(crate) fn has_filter(expr: &dyn WindowExpr) -> bool {
    !expr.as_any().is::<StandardWindowExpr>() && !format!("{expr:?}").ends_with("filter: None }")
}

/// Returns the window calls of an operator.
#[doc(hidden)]
pub fn window_calls(plan: &dyn ExecutionPlan) -> &[Arc<dyn WindowExpr>] {
    let calls = (plan.downcast_ref().map(WindowAggExec::window_expr))
        .or_else(|| plan.downcast_ref().map(BoundedWindowAggExec::window_expr));
    calls.unwrap_or_default()
}

/// Returns true if the operator computes a window aggregate with a FILTER.
pub fn is_filtered_window(plan: &dyn ExecutionPlan) -> bool {
    window_calls(plan).iter().any(|expr| has_filter(&**expr))
}

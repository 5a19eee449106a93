//! Applies a row limit inside a fragment, so that each shard stops early.

use std::sync::Arc;

use cortex_functions::table_scan::TableScanExec;
use datafusion::physical_plan::{
    ExecutionPlan, execution_plan::replace_children_if_necessary, limit::LocalLimitExec,
    projection::ProjectionExec,
};

/// Limits each partition to `limit` rows. A scan without a filter above it also receives the limit,
/// so that it reads no more than necessary. The operator above the scan enforces the exact limit.
pub fn limited(plan: &Arc<dyn ExecutionPlan>, limit: usize) -> Option<Arc<dyn ExecutionPlan>> {
    if plan.fetch().is_some_and(|fetch| fetch <= limit) {
        return Some(plan.clone());
    }
    let told = tell_scan(plan, limit).unwrap_or_else(|| plan.clone());
    match told.with_fetch(Some(limit)) {
        Some(limited) => Some(limited),
        None => Some(Arc::new(LocalLimitExec::new(told, limit))),
    }
}

fn tell_scan(plan: &Arc<dyn ExecutionPlan>, limit: usize) -> Option<Arc<dyn ExecutionPlan>> {
    if let Some(scan) = plan.downcast_ref::<TableScanExec>() {
        return Some(Arc::new(scan.with_limit(limit)));
    }
    let input = plan.downcast_ref::<ProjectionExec>()?.input();
    replace_children_if_necessary(plan.clone(), vec![tell_scan(input, limit)?]).ok()
}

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
    let with_scan_limit = limit_scan(plan, limit).unwrap_or_else(|| plan.clone());
    match with_scan_limit.with_fetch(Some(limit)) {
        Some(limited) => Some(limited),
        None => Some(Arc::new(LocalLimitExec::new(with_scan_limit, limit))),
    }
}

fn limit_scan(plan: &Arc<dyn ExecutionPlan>, limit: usize) -> Option<Arc<dyn ExecutionPlan>> {
    if let Some(scan) = plan.downcast_ref::<TableScanExec>() {
        return Some(Arc::new(scan.with_limit(limit)));
    }
    let input = plan.downcast_ref::<ProjectionExec>()?.input();
    replace_children_if_necessary(plan.clone(), vec![limit_scan(input, limit)?]).ok()
}

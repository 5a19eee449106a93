//! Lookups for the hash joins that run in the gateway; see `cortex_functions::lookup_join`.

use std::sync::Arc;

use cortex_functions::{
    lookup_join::{self, Site},
    table_scan::TableScanExec,
};
use datafusion::{error::Result, physical_plan::ExecutionPlan};

use super::{ShardFragmentExec, open::runs_inputs_once};

type Plan = Arc<dyn ExecutionPlan>;

/// Adds lookups to the outermost plan of a statement.
pub fn add_lookups(plan: Plan) -> Result<Plan> {
    lookup_join::add_lookups(plan, &InGateway)
}

struct InGateway;

impl Site for InGateway {
    fn table_rows(&self, scan: &TableScanExec) -> Option<usize> {
        scan.rows()
    }

    fn runs_inputs_once(&self, node: &dyn ExecutionPlan) -> bool {
        runs_inputs_once(node)
    }

    fn rewrite_nested(
        &self,
        node: &Plan,
        rewrite: &dyn Fn(&Plan) -> Result<Option<Plan>>,
    ) -> Result<Option<Plan>> {
        let Some(scatter) = node.downcast_ref::<ShardFragmentExec>() else { return Ok(None) };
        let Some(fragment) = rewrite(scatter.fragment())? else { return Ok(None) };
        Ok(Some(Arc::new(scatter.around(fragment)?)))
    }
}

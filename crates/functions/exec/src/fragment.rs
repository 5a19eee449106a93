//! A plan for one shard, as `ShardClient::execute` takes it.

use std::{
    any::Any,
    fmt,
    sync::{Arc, OnceLock},
};

use bytes::Bytes;
use cortex_shard_api::{ShardError, TableDescriptor, client::FragmentPlan};
use datafusion::physical_plan::ExecutionPlan;

use crate::{codec, session::EvalContext, table_scan::TableScanExec};

/// A plan of one partition whose leaves are `TableScanExec`s of one shard.
pub struct PlanFragment {
    plan: Arc<dyn ExecutionPlan>,
    /// Evaluation context of the plan's functions. The plan already holds it, but a remote shard
    /// must receive it.
    context: Arc<EvalContext>,
    encoded: OnceLock<Result<Bytes, ShardError>>,
}

impl PlanFragment {
    pub fn new(plan: Arc<dyn ExecutionPlan>, context: Arc<EvalContext>) -> PlanFragment {
        PlanFragment { plan, context, encoded: OnceLock::new() }
    }

    pub fn plan(&self) -> &Arc<dyn ExecutionPlan> {
        &self.plan
    }
}

impl fmt::Debug for PlanFragment {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "PlanFragment({})", self.plan.name())
    }
}

impl FragmentPlan for PlanFragment {
    fn encode(&self) -> Result<(u16, Bytes), ShardError> {
        let encoded = self
            .encoded
            .get_or_init(|| codec::encode(&self.plan, &self.context).map_err(ShardError::from));
        Ok((codec::VERSION, encoded.clone()?))
    }

    fn as_any(&self) -> &dyn Any {
        self
    }

    fn tables(&self) -> Option<Vec<Arc<TableDescriptor>>> {
        let (mut tables, mut left) = (Vec::new(), vec![&self.plan]);
        while let Some(operator) = left.pop() {
            if let Some(scan) = operator.downcast_ref::<TableScanExec>() {
                tables.extend(scan.specs().map(|it| it.table.clone()));
            }
            left.extend(operator.children());
        }
        Some(tables)
    }
}

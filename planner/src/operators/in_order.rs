//! Concatenates partitions in order, as UNION ALL returns its branches.

use std::{fmt, sync::Arc};

use datafusion::{
    common::{internal_err, tree_node::TreeNodeRecursion},
    error::Result,
    execution::{SendableRecordBatchStream, TaskContext},
    physical_expr::PhysicalExpr,
    physical_plan::{
        ChildrenPropertiesMode, DisplayAs, DisplayFormatType, ExecutionPlan,
        ExecutionPlanProperties, PlanProperties, ReplaceChildrenOptions,
        coalesce_partitions::CoalescePartitionsExec,
        common::spawn_buffered,
        limit::LimitStream,
        metrics::{BaselineMetrics, ExecutionPlanMetricsSet, MetricsSet},
        stream::RecordBatchStreamAdapter,
    },
};
use futures::{StreamExt, stream};

/// Batches that a partition may have ready before its turn.
const BATCHES_AHEAD: usize = 1;

/// Gathers partitions in order. They run concurrently, each up to `BATCHES_AHEAD` batches ahead.
#[derive(Debug)]
pub struct InOrderExec {
    /// The equivalent operator without the order guarantee.
    gather: CoalescePartitionsExec,
    metrics: ExecutionPlanMetricsSet,
}

impl InOrderExec {
    pub fn new(input: Arc<dyn ExecutionPlan>, fetch: Option<usize>) -> InOrderExec {
        let gather = CoalescePartitionsExec::new(input).with_fetch(fetch);
        InOrderExec { gather, metrics: ExecutionPlanMetricsSet::new() }
    }
}

impl DisplayAs for InOrderExec {
    fn fmt_as(&self, _format: DisplayFormatType, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "InOrderExec")
    }
}

impl ExecutionPlan for InOrderExec {
    fn name(&self) -> &'static str {
        "InOrderExec"
    }

    fn properties(&self) -> &Arc<PlanProperties> {
        self.gather.properties()
    }

    fn children(&self) -> Vec<&Arc<dyn ExecutionPlan>> {
        vec![self.gather.input()]
    }

    fn benefits_from_input_partitioning(&self) -> Vec<bool> {
        vec![false]
    }

    fn apply_expressions(
        &self,
        _f: &mut dyn FnMut(&Arc<dyn PhysicalExpr>) -> Result<TreeNodeRecursion>,
    ) -> Result<TreeNodeRecursion> {
        Ok(TreeNodeRecursion::Continue)
    }

    fn replace_children(
        self: Arc<Self>,
        children: Vec<Arc<dyn ExecutionPlan>>,
        _options: ReplaceChildrenOptions,
    ) -> Result<Arc<dyn ExecutionPlan>> {
        let Ok([input]) = <[Arc<dyn ExecutionPlan>; 1]>::try_from(children) else {
            return internal_err!("InOrderExec requires one input");
        };
        Ok(Arc::new(InOrderExec::new(input, self.fetch())))
    }

    fn with_new_children(
        self: Arc<Self>,
        children: Vec<Arc<dyn ExecutionPlan>>,
    ) -> Result<Arc<dyn ExecutionPlan>> {
        self.replace_children(
            children,
            ReplaceChildrenOptions::new(ChildrenPropertiesMode::Recompute),
        )
    }

    fn execute(
        &self,
        partition: usize,
        context: Arc<TaskContext>,
    ) -> Result<SendableRecordBatchStream> {
        let input = self.gather.input();
        let partitions = 0..input.output_partitioning().partition_count();
        let running = partitions.map(|partition| {
            let rows = input.execute(partition, context.clone())?;
            Ok(spawn_buffered(rows, BATCHES_AHEAD))
        });
        let running = running.collect::<Result<Vec<_>>>()?;
        let rows = RecordBatchStreamAdapter::new(self.schema(), stream::iter(running).flatten());
        let baseline = BaselineMetrics::new(&self.metrics, partition);
        Ok(Box::pin(LimitStream::new(Box::pin(rows), 0, self.fetch(), baseline)))
    }

    fn metrics(&self) -> Option<MetricsSet> {
        Some(self.metrics.clone_inner())
    }

    fn fetch(&self) -> Option<usize> {
        self.gather.fetch()
    }
}

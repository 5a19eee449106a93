//! Concatenates partitions in order, as UNION ALL returns its branches.

use std::{fmt, sync::Arc};

use cortex_functions::operator;
use datafusion::{
    error::Result,
    execution::{SendableRecordBatchStream, TaskContext},
    physical_plan::{
        DisplayAs, DisplayFormatType, ExecutionPlan, ExecutionPlanProperties, PlanProperties,
        ReplaceChildrenOptions,
        coalesce_partitions::CoalescePartitionsExec,
        common::spawn_buffered,
        limit::LimitStream,
        metrics::{BaselineMetrics, ExecutionPlanMetricsSet, MetricsSet},
        stream::RecordBatchStreamAdapter,
    },
};
use futures::{StreamExt, TryStreamExt, stream};

/// Batches that a partition may have ready before its turn.
const BATCHES_AHEAD: usize = 1;

/// Gathers partitions in order. They run concurrently, each up to `BATCHES_AHEAD` batches ahead,
/// unless they make calls with effects.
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
    operator!("InOrderExec", no_expressions);

    fn properties(&self) -> &Arc<PlanProperties> {
        self.gather.properties()
    }

    fn children(&self) -> Vec<&Arc<dyn ExecutionPlan>> {
        vec![self.gather.input()]
    }

    fn benefits_from_input_partitioning(&self) -> Vec<bool> {
        vec![false]
    }

    fn replace_children(
        self: Arc<Self>,
        children: Vec<Arc<dyn ExecutionPlan>>,
        _options: ReplaceChildrenOptions,
    ) -> Result<Arc<dyn ExecutionPlan>> {
        let [input] = operator::inputs(&*self, children)?;
        Ok(Arc::new(InOrderExec::new(input, self.fetch())))
    }

    fn execute(
        &self,
        partition: usize,
        context: Arc<TaskContext>,
    ) -> Result<SendableRecordBatchStream> {
        let input = self.gather.input();
        let partitions = 0..input.output_partitioning().partition_count();
        let start = {
            let input = input.clone();
            move |partition| input.execute(partition, context.clone())
        };
        let rows = if super::RowWiseExec::is_in(input) {
            stream::iter(partitions.map(start)).try_flatten().boxed()
        } else {
            let running = partitions.map(|it| Ok(spawn_buffered(start(it)?, BATCHES_AHEAD)));
            stream::iter(running.collect::<Result<Vec<_>>>()?).flatten().boxed()
        };
        let rows = RecordBatchStreamAdapter::new(self.schema(), rows);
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

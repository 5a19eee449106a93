//! Sends the small side of a join to each shard together with the fragment.
//!
//! `BroadcastRowsExec` is first a placeholder in the plan, and later holds the rows.
//! `planner::rules` chooses the joins, and `planner::operators::broadcast` collects the rows.

use std::sync::Arc;

use arrow::{datatypes::SchemaRef, record_batch::RecordBatch};
use datafusion::{
    common::{Statistics, internal_err},
    error::Result,
    execution::{SendableRecordBatchStream, TaskContext},
    physical_plan::{
        DisplayAs, DisplayFormatType, ExecutionPlan, PlanProperties,
        coop::make_cooperative,
        metrics::{BaselineMetrics, ExecutionPlanMetricsSet, MetricsSet},
        statistics::StatisticsArgs,
        stream::RecordBatchStreamAdapter,
    },
};
use futures::stream;

use crate::{leaf, operator};

/// Maximum bytes of a broadcast side. The rows go to every shard, which holds them during the join.
pub const BROADCAST_BYTES_MAX: usize = 4 << 20;

/// Returns the rows of one numbered broadcast, in a single partition.
#[derive(Clone, Debug)]
pub struct BroadcastRowsExec {
    number: usize,
    schema: SchemaRef,
    rows: Option<Arc<[RecordBatch]>>,
    properties: Arc<PlanProperties>,
    metrics: ExecutionPlanMetricsSet,
}

impl BroadcastRowsExec {
    /// Creates a placeholder for rows that are collected when the plan runs.
    pub fn awaited(number: usize, schema: SchemaRef) -> BroadcastRowsExec {
        let properties = Arc::new(leaf::properties(&schema, 1, None));
        let metrics = ExecutionPlanMetricsSet::new();
        BroadcastRowsExec { number, schema, rows: None, properties, metrics }
    }

    /// Returns the node with its rows, renamed to the plan's schema. Fails if their types differ.
    pub fn with_rows(&self, rows: &[RecordBatch]) -> Result<BroadcastRowsExec> {
        let renamed = rows.iter().map(|batch| leaf::rename(batch, &self.schema));
        let rows = Some(renamed.collect::<Result<Arc<[_]>>>()?);
        Ok(BroadcastRowsExec { rows, metrics: ExecutionPlanMetricsSet::new(), ..self.clone() })
    }

    /// Returns the number of this broadcast within the fragment.
    pub fn number(&self) -> usize {
        self.number
    }

    pub fn schema_ref(&self) -> &SchemaRef {
        &self.schema
    }

    /// Returns the rows, or `None` if they are not collected yet.
    pub fn rows(&self) -> Option<&[RecordBatch]> {
        self.rows.as_deref()
    }
}

impl DisplayAs for BroadcastRowsExec {
    fn fmt_as(
        &self,
        _format: DisplayFormatType,
        f: &mut std::fmt::Formatter<'_>,
    ) -> std::fmt::Result {
        write!(f, "BroadcastRowsExec: number={}", self.number)
    }
}

impl ExecutionPlan for BroadcastRowsExec {
    operator!("BroadcastRowsExec", no_expressions, leaf);

    fn properties(&self) -> &Arc<PlanProperties> {
        &self.properties
    }

    fn execute(
        &self,
        partition: usize,
        _context: Arc<TaskContext>,
    ) -> Result<SendableRecordBatchStream> {
        let Some(rows) = self.rows.clone() else {
            return internal_err!("broadcast rows were read before they were collected");
        };
        let baseline = BaselineMetrics::new(&self.metrics, partition);
        let batches = (0..rows.len()).map(move |number| {
            baseline.record_output(rows[number].num_rows());
            Ok(rows[number].clone())
        });
        let batches = stream::iter(batches);
        let stream = RecordBatchStreamAdapter::new(self.schema.clone(), batches);
        Ok(make_cooperative(Box::pin(stream)))
    }

    fn metrics(&self) -> Option<MetricsSet> {
        Some(self.metrics.clone_inner())
    }

    fn statistics_from_inputs(
        &self,
        _inputs: &[Arc<Statistics>],
        _args: &StatisticsArgs,
    ) -> Result<Arc<Statistics>> {
        Ok(Arc::new(Statistics::new_unknown(&self.schema)))
    }
}

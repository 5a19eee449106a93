//! A projection that finishes each row before it begins the next.

use std::{fmt, sync::Arc, time::Duration};

use arrow::{array::RecordBatch, compute::concat_batches, datatypes::SchemaRef};
use cortex_functions::operator;
use datafusion::{
    common::tree_node::TreeNodeRecursion,
    error::Result,
    execution::{SendableRecordBatchStream, TaskContext},
    physical_expr::PhysicalExpr,
    physical_plan::{
        DisplayAs, DisplayFormatType, ExecutionPlan, PlanProperties, ReplaceChildrenOptions,
        metrics::{BaselineMetrics, ExecutionPlanMetricsSet, MetricsSet},
        projection::{ProjectionExec, ProjectionExpr},
        stream::RecordBatchStreamAdapter,
    },
};
use futures::TryStreamExt;
use parking_lot::Mutex;

/// Rows between two yields. A whole batch would keep other tasks off the thread for too long.
const ROWS_AT_ONCE: usize = 256;

const TURN_POLL: Duration = Duration::from_millis(1);

/// Computes the columns of a projection one row at a time. See `rules::KeepCallOrder`.
#[derive(Debug)]
pub struct RowWiseExec {
    projection: ProjectionExec,
    /// Held while rows are computed: the partitions run concurrently, and share the session.
    turn: Arc<Mutex<()>>,
    metrics: ExecutionPlanMetricsSet,
}

impl RowWiseExec {
    pub fn new(projection: ProjectionExec) -> RowWiseExec {
        RowWiseExec { projection, turn: Arc::default(), metrics: ExecutionPlanMetricsSet::new() }
    }

    pub fn projection(&self) -> &ProjectionExec {
        &self.projection
    }
}

fn project(
    batch: &RecordBatch,
    exprs: &[ProjectionExpr],
    schema: &SchemaRef,
) -> Result<RecordBatch> {
    let rows = (0..batch.num_rows()).map(|index| -> Result<RecordBatch> {
        let row = batch.slice(index, 1);
        let columns = exprs.iter().map(|it| it.expr.evaluate(&row)?.into_array(1));
        Ok(RecordBatch::try_new(schema.clone(), columns.collect::<Result<_>>()?)?)
    });
    Ok(concat_batches(schema, &rows.collect::<Result<Vec<_>>>()?)?)
}

impl DisplayAs for RowWiseExec {
    fn fmt_as(&self, _format: DisplayFormatType, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "RowWiseExec")
    }
}

impl ExecutionPlan for RowWiseExec {
    operator!("RowWiseExec");

    fn properties(&self) -> &Arc<PlanProperties> {
        self.projection.properties()
    }

    fn children(&self) -> Vec<&Arc<dyn ExecutionPlan>> {
        self.projection.children()
    }

    fn maintains_input_order(&self) -> Vec<bool> {
        vec![true]
    }

    fn apply_expressions(
        &self,
        f: &mut dyn FnMut(&Arc<dyn PhysicalExpr>) -> Result<TreeNodeRecursion>,
    ) -> Result<TreeNodeRecursion> {
        self.projection.apply_expressions(f)
    }

    fn replace_children(
        self: Arc<Self>,
        children: Vec<Arc<dyn ExecutionPlan>>,
        _options: ReplaceChildrenOptions,
    ) -> Result<Arc<dyn ExecutionPlan>> {
        let [input] = operator::inputs(&*self, children)?;
        let projection = ProjectionExec::try_new(self.projection.expr().to_vec(), input)?;
        Ok(Arc::new(RowWiseExec::new(projection)))
    }

    fn execute(
        &self,
        partition: usize,
        context: Arc<TaskContext>,
    ) -> Result<SendableRecordBatchStream> {
        let (exprs, schema) = (self.projection.expr().to_vec(), self.schema());
        let (metrics, turn) = (BaselineMetrics::new(&self.metrics, partition), self.turn.clone());
        let try_project = Arc::new(move |slice: &RecordBatch| {
            // The holder may wait for a sequence, so no thread may block on the lock.
            let _turn = turn.try_lock()?;
            let _timer = metrics.elapsed_compute().timer();
            metrics.record_output(slice.num_rows());
            Some(project(slice, &exprs, &schema))
        });
        let input = self.projection.input().execute(partition, context)?;
        let slices = input.map_ok(|batch| super::slices(batch, ROWS_AT_ONCE)).try_flatten();
        let batches = slices.and_then(move |slice| {
            let try_project = try_project.clone();
            async move {
                tokio::task::yield_now().await;
                loop {
                    if let Some(projected) = try_project(&slice) {
                        return projected;
                    }
                    tokio::time::sleep(TURN_POLL).await;
                }
            }
        });
        Ok(Box::pin(RecordBatchStreamAdapter::new(self.schema(), batches)))
    }

    fn metrics(&self) -> Option<MetricsSet> {
        Some(self.metrics.clone_inner())
    }
}

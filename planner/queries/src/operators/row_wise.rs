//! A projection that computes each row only when its consumer asks for it.

use std::{fmt, sync::Arc};

use arrow::{
    array::{RecordBatch, RecordBatchOptions, UInt32Array},
    compute::take,
    datatypes::SchemaRef,
};
use cortex_functions::{leaf, operator};
use datafusion::{
    common::tree_node::TreeNodeRecursion,
    error::Result,
    execution::{SendableRecordBatchStream, TaskContext},
    physical_expr::{Distribution, PhysicalExpr},
    physical_plan::{
        DisplayAs, DisplayFormatType, ExecutionPlan, PlanProperties, ReplaceChildrenOptions,
        coop::make_cooperative,
        metrics::{BaselineMetrics, ExecutionPlanMetricsSet, MetricsSet},
        projection::{ProjectionExec, ProjectionExpr},
        stream::RecordBatchStreamAdapter,
    },
};
use futures::{StreamExt, TryStreamExt};

/// Returns batches of one row, in one partition. See `rules::KeepCallOrder`.
#[derive(Debug)]
pub struct RowWiseExec {
    projection: ProjectionExec,
    properties: Arc<PlanProperties>,
    metrics: ExecutionPlanMetricsSet,
}

impl RowWiseExec {
    pub fn new(projection: ProjectionExec) -> RowWiseExec {
        // Without an ordering or equivalences, no rule moves a sort across the calls.
        let properties = Arc::new(leaf::properties(&projection.schema(), 1, None));
        RowWiseExec { projection, properties, metrics: ExecutionPlanMetricsSet::new() }
    }

    pub fn projection(&self) -> &ProjectionExec {
        &self.projection
    }

    /// Returns true if the plan contains this operator, and so must not be read ahead.
    pub(crate) fn is_in(plan: &Arc<dyn ExecutionPlan>) -> bool {
        plan.is::<RowWiseExec>() || plan.children().into_iter().any(RowWiseExec::is_in)
    }
}

fn project(row: &RecordBatch, exprs: &[ProjectionExpr], schema: &SchemaRef) -> Result<RecordBatch> {
    // Values are copied, because a slice counts as its whole batch in memory budgets.
    let first = UInt32Array::from(vec![0]);
    let value =
        |it: &ProjectionExpr| Ok(take(&it.expr.evaluate(row)?.into_array(1)?, &first, None)?);
    let columns = exprs.iter().map(value).collect::<Result<_>>()?;
    let options = RecordBatchOptions::new().with_row_count(Some(1));
    Ok(RecordBatch::try_new_with_options(schema.clone(), columns, &options)?)
}

impl DisplayAs for RowWiseExec {
    fn fmt_as(&self, _format: DisplayFormatType, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "RowWiseExec")
    }
}

impl ExecutionPlan for RowWiseExec {
    operator!("RowWiseExec");

    fn properties(&self) -> &Arc<PlanProperties> {
        &self.properties
    }

    fn children(&self) -> Vec<&Arc<dyn ExecutionPlan>> {
        self.projection.children()
    }

    fn required_input_distribution(&self) -> Vec<Distribution> {
        vec![Distribution::SinglePartition]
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
        let metrics = BaselineMetrics::new(&self.metrics, partition);
        let input = self.projection.input().execute(partition, context)?;
        let rows = input.map_ok(|batch| super::slices(batch, 1)).try_flatten().map(move |row| {
            let _timer = metrics.elapsed_compute().timer();
            metrics.record_output(1);
            project(&row?, &exprs, &schema)
        });
        Ok(make_cooperative(Box::pin(RecordBatchStreamAdapter::new(self.schema(), rows))))
    }

    fn metrics(&self) -> Option<MetricsSet> {
        Some(self.metrics.clone_inner())
    }
}

//! The plan node of an `Unnest` with a series.

use std::{fmt, sync::Arc};

use datafusion::{
    common::internal_datafusion_err,
    error::Result,
    execution::{SendableRecordBatchStream, TaskContext},
    physical_plan::{
        ChildrenPropertiesMode, DisplayAs, DisplayFormatType, ExecutionPlan, PlanProperties,
        ReplaceChildrenOptions,
        coop::make_cooperative,
        metrics::{BaselineMetrics, ExecutionPlanMetricsSet, MetricsSet},
        stream::RecordBatchStreamAdapter,
        unnest::UnnestExec,
    },
};
use futures::{TryStreamExt, stream};

use super::rows::Rows;
use crate::{operator, session};

type Plan = Arc<dyn ExecutionPlan>;

#[derive(Debug)]
pub(super) struct SeriesExec {
    /// The replaced `UnnestExec`, which gives the input, the schema and the properties.
    unnest: Plan,
    metrics: ExecutionPlanMetricsSet,
}

impl SeriesExec {
    pub fn new(unnest: Plan) -> SeriesExec {
        SeriesExec { unnest, metrics: ExecutionPlanMetricsSet::new() }
    }
}

impl DisplayAs for SeriesExec {
    fn fmt_as(&self, _format: DisplayFormatType, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.name())
    }
}

impl ExecutionPlan for SeriesExec {
    operator!("SeriesExec", no_expressions);

    fn properties(&self) -> &Arc<PlanProperties> {
        self.unnest.properties()
    }

    fn children(&self) -> Vec<&Plan> {
        self.unnest.children()
    }

    fn replace_children(
        self: Arc<Self>,
        children: Vec<Plan>,
        _options: ReplaceChildrenOptions,
    ) -> Result<Plan> {
        let options = ReplaceChildrenOptions::new(ChildrenPropertiesMode::Recompute);
        Ok(Arc::new(SeriesExec::new(self.unnest.clone().replace_children(children, options)?)))
    }

    fn execute(
        &self,
        partition: usize,
        context: Arc<TaskContext>,
    ) -> Result<SendableRecordBatchStream> {
        let unnest = self.unnest.downcast_ref::<UnnestExec>();
        let unnest = unnest.ok_or_else(|| internal_datafusion_err!("a series without Unnest"))?;
        let lists: Vec<usize> =
            unnest.list_column_indices().iter().map(|it| it.index_in_input_schema).collect();
        let keeps_empty = unnest.options().null_handling != datafusion::common::NullHandling::Drop;
        let config = context.session_config();
        let (eval, batch_rows) = (session::installed(config.options()), config.batch_size());
        let (schema, baseline) = (self.schema(), BaselineMetrics::new(&self.metrics, partition));
        let batches = unnest.input().execute(partition, context)?.and_then(move |input| {
            let rows = Rows::new(input, &schema, &lists, keeps_empty, batch_rows, eval.clone());
            let baseline = baseline.clone();
            std::future::ready(rows.map(|mut rows| {
                stream::iter(std::iter::from_fn(move || {
                    let _timer = baseline.elapsed_compute().timer();
                    let batch = rows.next_batch().transpose()?;
                    Some(batch.inspect(|batch| baseline.record_output(batch.num_rows())))
                }))
            }))
        });
        let batches = RecordBatchStreamAdapter::new(self.schema(), batches.try_flatten());
        Ok(make_cooperative(Box::pin(batches)))
    }

    fn metrics(&self) -> Option<MetricsSet> {
        Some(self.metrics.clone_inner())
    }
}

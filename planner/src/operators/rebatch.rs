//! Combines the single rows of `RowWiseExec` into batches, for a consumer that needs all rows.

use std::{fmt, sync::Arc};

use arrow::{array::RecordBatch, compute::concat_batches};
use cortex_functions::{bounded::batch_bytes, operator};
use datafusion::{
    error::Result,
    execution::{SendableRecordBatchStream, TaskContext},
    physical_plan::{
        DisplayAs, DisplayFormatType, ExecutionPlan, PlanProperties, ReplaceChildrenOptions,
        stream::RecordBatchStreamAdapter,
    },
};
use futures::{
    StreamExt, TryStreamExt,
    stream::{self, Fuse},
};

use super::RowWiseExec;

/// A batch ends at either limit. Both keep the single rows that wait for it small.
const BATCH_ROWS: usize = 1_024;
const BATCH_BYTES: usize = 1 << 20;

/// Returns the plan in a form whose batches have many rows. It calls functions ahead of its reader.
pub fn in_batches(plan: Arc<dyn ExecutionPlan>) -> Arc<dyn ExecutionPlan> {
    if RowWiseExec::is_in(&plan) { Arc::new(RebatchExec(plan)) } else { plan }
}

#[derive(Debug)]
pub(crate) struct RebatchExec(Arc<dyn ExecutionPlan>);

type Input = Fuse<SendableRecordBatchStream>;

async fn next_batch(mut input: Input) -> Result<Option<(RecordBatch, Input)>> {
    let (mut batches, mut n_rows, mut n_bytes) = (Vec::new(), 0, 0);
    while n_rows < BATCH_ROWS
        && n_bytes < BATCH_BYTES
        && let Some(batch) = input.try_next().await?
    {
        n_rows += batch.num_rows();
        n_bytes += batch_bytes(&batch);
        batches.push(batch);
    }
    if batches.is_empty() {
        return Ok(None);
    }
    Ok(Some((concat_batches(&input.get_ref().schema(), &batches)?, input)))
}

impl DisplayAs for RebatchExec {
    fn fmt_as(&self, _format: DisplayFormatType, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "RebatchExec")
    }
}

impl ExecutionPlan for RebatchExec {
    operator!("RebatchExec", no_expressions);

    fn properties(&self) -> &Arc<PlanProperties> {
        self.0.properties()
    }

    fn children(&self) -> Vec<&Arc<dyn ExecutionPlan>> {
        vec![&self.0]
    }

    fn replace_children(
        self: Arc<Self>,
        children: Vec<Arc<dyn ExecutionPlan>>,
        _options: ReplaceChildrenOptions,
    ) -> Result<Arc<dyn ExecutionPlan>> {
        let [input] = operator::inputs(&*self, children)?;
        Ok(Arc::new(RebatchExec(input)))
    }

    fn execute(
        &self,
        partition: usize,
        context: Arc<TaskContext>,
    ) -> Result<SendableRecordBatchStream> {
        let batches = stream::try_unfold(self.0.execute(partition, context)?.fuse(), next_batch);
        Ok(Box::pin(RecordBatchStreamAdapter::new(self.schema(), batches)))
    }
}

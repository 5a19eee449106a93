//! Combines the single rows of `RowWiseExec` into batches, for a consumer that needs all rows.

use std::{fmt, sync::Arc};

use arrow::{array::RecordBatch, compute::concat_batches};
use cortex_functions::{bounded::batch_bytes, effects::Calls, operator};
use datafusion::{
    error::Result,
    execution::{SendableRecordBatchStream, TaskContext},
    physical_expr::{PhysicalExpr, ScalarFunctionExpr},
    physical_plan::{
        DisplayAs, DisplayFormatType, ExecutionPlan, PlanProperties, ReplaceChildrenOptions,
        projection::ProjectionExec, stream::RecordBatchStreamAdapter,
    },
};
use futures::{
    StreamExt, TryStreamExt,
    stream::{self, Fuse},
};

use super::{RowWiseExec, once::OnceExec};

/// A batch ends at either limit. Both keep the single rows that wait for it small.
const BATCH_ROWS: usize = 1_024;
const BATCH_BYTES: usize = 1 << 20;

/// Returns the plan in a form whose batches have many rows. It calls functions ahead of its reader.
pub fn in_batches(plan: Arc<dyn ExecutionPlan>) -> Arc<dyn ExecutionPlan> {
    if !RowWiseExec::is_in(&plan) {
        return plan;
    }
    vectorized(&plan).unwrap_or_else(|| Arc::new(RebatchExec(plan)))
}

/// Returns the plan without its `RowWiseExec` if that only numbers the rows, as bulk loads do. A
/// single `nextval` for all rows gives the same values in batches.
fn vectorized(plan: &Arc<dyn ExecutionPlan>) -> Option<Arc<dyn ExecutionPlan>> {
    let [input] = plan.children()[..] else { return None };
    let is_ordered = |it: &Arc<dyn PhysicalExpr>| Calls::Ordered.in_physical(it);
    if let Some(rows) = plan.downcast_ref::<RowWiseExec>() {
        let mut calls = rows.projection().expr().iter().filter(|it| is_ordered(&it.expr));
        let call = calls.next()?.expr.downcast_ref::<ScalarFunctionExpr>()?;
        let is_alone = calls.next().is_none() && !call.args().iter().any(is_ordered);
        return (call.name() == "nextval" && is_alone && !RowWiseExec::is_in(input))
            .then(|| Arc::new(rows.projection().clone()) as Arc<dyn ExecutionPlan>);
    }
    let is_transparent = match plan.downcast_ref::<ProjectionExec>() {
        Some(projection) => !projection.expr().iter().any(|it| is_ordered(&it.expr)),
        None => plan.is::<OnceExec>(),
    };
    let input = is_transparent.then(|| vectorized(input))??;
    crate::rules::with_children(plan.clone(), vec![input]).ok()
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

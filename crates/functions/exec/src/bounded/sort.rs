//! Sizes the batches of sorts and ordered merges by the width of their rows.
//!
//! DataFusion counts only rows, and a merge holds a batch of each input.

use std::sync::Arc;

use datafusion::{
    common::{internal_datafusion_err, runtime::SpawnedTask},
    error::{DataFusionError, Result},
    execution::{SendableRecordBatchStream, TaskContext, memory_pool::MemoryLimit},
    physical_plan::{
        ExecutionPlanProperties,
        limit::LocalLimitExec,
        metrics::ExecutionPlanMetricsSet,
        sorts::{sort::SortExec, sort_preserving_merge::SortPreservingMergeExec},
    },
};
use futures::{StreamExt, TryStreamExt, future::try_join_all, stream};
use parking_lot::Mutex;

use super::{
    operator::execute_for,
    plan::{Plan, has_narrow_rows, with_children},
    row_bytes,
    runtime::with_batch_rows,
    source::{Batches, Source},
};

/// A sort with a limit of so many rows always runs in memory.
const SMALL_TOP_ROWS: usize = 1_000;

/// The assumed memory for each row of a sort with a limit, which also keeps the batches of its rows.
const TOP_ROW_BYTES_MIN: usize = 4 << 10;

/// Returns true for a sort or a merge that needs `execute`.
pub(super) fn is_sized(plan: &Plan) -> bool {
    (plan.is::<SortExec>() || plan.is::<SortPreservingMergeExec>())
        && plan.fetch().map_or_else(|| !has_narrow_rows(&plan.schema()), |it| it > SMALL_TOP_ROWS)
}

/// Runs the operator once the first batch of each input has shown the width of the rows.
pub(super) fn execute(
    plan: &Plan,
    partition: usize,
    context: Arc<TaskContext>,
    metrics: &ExecutionPlanMetricsSet,
) -> Result<Batches> {
    let (plan, input, metrics) = (plan.clone(), plan.children()[0].clone(), metrics.clone());
    let read = match plan.is::<SortExec>() {
        true => partition..partition + 1,
        false => 0..input.output_partitioning().partition_count(),
    };
    let inputs: Vec<_> =
        read.clone().map(|it| input.execute(it, context.clone())).collect::<Result<_>>()?;
    let start = async move {
        let is_parallel = inputs.len() > 1;
        let begun = try_join_all(inputs.into_iter().map(|it| begin(it, is_parallel))).await?;
        let width = begun.iter().map(|it| it.0).fold(1, usize::max);
        let inputs = Mutex::new(Vec::from_iter(begun.into_iter().map(|it| Some(it.1))));
        let source = Source::opened_by(input.properties().clone(), move |partition, _| {
            let input = inputs.lock()[partition - read.start].take();
            input.ok_or_else(|| internal_datafusion_err!("a stream was read twice"))
        });
        let plan = spillable_top(with_children(&plan, vec![source])?, &context, width);
        let n_rows = (cortex_limits::process::batch_bytes() / width).max(1);
        let context = with_batch_rows(&context, n_rows, context.runtime_env());
        execute_for(&metrics, &*plan, partition, context)
    };
    Ok(stream::once(start).try_flatten().boxed())
}

/// Returns the width of an input's first rows, and all its batches.
async fn begin(input: SendableRecordBatchStream, is_parallel: bool) -> Result<(usize, Batches)> {
    let first = input.try_filter(|batch| std::future::ready(batch.num_rows() > 0));
    let first = first.fuse().boxed().into_future();
    let (first, rest) = match is_parallel {
        true => {
            let joined = SpawnedTask::spawn(first).join_unwind().await;
            joined.map_err(|error| DataFusionError::ExecutionJoin(Box::new(error)))?
        }
        false => first.await,
    };
    let first = first.transpose()?;
    Ok((first.as_ref().map_or(0, row_bytes), stream::iter(first.map(Ok)).chain(rest).boxed()))
}

/// Returns a full sort below a limit if the rows of the limit might not fit the budget.
fn spillable_top(top: Plan, context: &TaskContext, width: usize) -> Plan {
    match (top.downcast_ref::<SortExec>(), top.fetch(), context.memory_pool().memory_limit()) {
        (Some(sort), Some(n_rows), MemoryLimit::Finite(budget))
            if n_rows > budget / TOP_ROW_BYTES_MIN.max(4 * width) =>
        {
            Arc::new(LocalLimitExec::new(Arc::new(sort.with_fetch(None)), n_rows))
        }
        _ => top,
    }
}

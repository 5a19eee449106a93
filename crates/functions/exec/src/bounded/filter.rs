//! Limits the batches of a filter by bytes. DataFusion gathers thousands of rows of any size.

use std::sync::Arc;

use arrow::{compute::concat_batches, record_batch::RecordBatch};
use datafusion::{
    error::Result,
    physical_plan::{ExecutionPlan, filter::FilterExec},
};
use futures::{StreamExt, stream};

use super::{
    batch_bytes,
    plan::{Plan, has_narrow_rows},
    source::Batches,
};

/// Returns a filter that passes on the rows of each input batch at once. Returns `None` if its rows
/// cannot be wide.
pub(super) fn without_gathering(filter: &FilterExec) -> Result<Option<Plan>> {
    if filter.batch_size() == 1 || has_narrow_rows(&filter.schema()) {
        return Ok(None);
    }
    // A batch that is larger than the batch size is not split.
    Ok(Some(Arc::new(filter.with_batch_size(1)?)))
}

/// Concatenates small batches, up to `rows_max` rows and the process's size of a batch.
pub(super) fn gather(batches: Batches, rows_max: usize) -> Batches {
    type State = (stream::Fuse<Batches>, Option<RecordBatch>);
    let bytes_max = cortex_limits::process::batch_bytes();
    let next = move |(mut batches, mut ahead): State| async move {
        let (mut parts, mut n_rows, mut n_bytes) = (Vec::new(), 0, 0);
        while n_rows <= rows_max / 2 && n_bytes <= bytes_max / 2 {
            if ahead.is_none() {
                ahead = batches.next().await.transpose()?;
            }
            let fits = |it: &mut RecordBatch| n_rows == 0 || n_rows + it.num_rows() <= rows_max;
            let Some(batch) = ahead.take_if(fits) else { break };
            n_rows += batch.num_rows();
            n_bytes += batch_bytes(&batch);
            parts.push(batch);
        }
        let batch = match &parts[..] {
            [] | [_] => parts.pop(),
            [first, ..] => Some(concat_batches(first.schema_ref(), &parts)?),
        };
        Result::<_>::Ok(batch.map(|batch| (batch, (batches, ahead))))
    };
    stream::try_unfold((batches.fuse(), None), next).boxed()
}

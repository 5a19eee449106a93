//! Runs a plan fragment ahead of the `DoGet` that fetches its batches.

use std::{panic::AssertUnwindSafe, sync::Arc};

use arrow::record_batch::RecordBatch;
use cortex_limits::{Monitor, StopOnDrop};
use cortex_shard_api::{
    ShardError, ShardId,
    client::{BatchStream, FragmentRequest},
};
use futures::StreamExt;
use tokio::sync::mpsc;
use tokio_util::task::AbortOnDropHandle;

use super::session::{Batches, Session};

/// Starts the fragment of request `id`, and stores its stream in the session.
pub(super) async fn execute(
    session: Arc<Session>,
    id: u64,
    request: FragmentRequest,
) -> Result<(), ShardError> {
    let unfetched = Unfetched { session: session.clone(), id, is_running: false };
    let report = request.report.clone();
    let stream = ahead(session.shard.id(), session.shard.execute(request).await?);
    session.keep_batches(id, Batches { stream, report })?;
    unfetched.runs();
    Ok(())
}

/// Notifies a waiting `DoGet` if the fragment fails or is dropped before it runs.
struct Unfetched {
    session: Arc<Session>,
    id: u64,
    is_running: bool,
}

impl Unfetched {
    fn runs(mut self) {
        self.is_running = true;
    }
}

impl Drop for Unfetched {
    fn drop(&mut self) {
        if !self.is_running {
            self.session.drop_batches(self.id);
        }
    }
}

/// Batches that a fragment may produce ahead of its reader.
const BATCHES_AHEAD: usize = 2;

/// An item that a fragment produces.
enum FragmentOutput {
    Batch(Result<RecordBatch, ShardError>),
    /// Marks a complete stream. Without it, the fragment was interrupted.
    End,
}

/// Runs a fragment in its own task, because computing a batch may take long without yielding.
/// Dropping the stream ends the task.
fn ahead(shard: ShardId, batches: BatchStream) -> BatchStream {
    let (made, receiver) = mpsc::channel(BATCHES_AHEAD);
    let mut batches = AssertUnwindSafe(batches).catch_unwind();
    let monitor = Monitor::current().unwrap_or_else(|| Monitor::new(Monitor::DEFAULT_BUDGET));
    let stop = StopOnDrop(monitor.clone());
    let task =
        tokio::spawn(async move {
            let sender = &made;
            let send_all = async move {
                while let Some(batch) = batches.next().await {
                    let batch = batch.unwrap_or_else(|_panic| {
                        let what = "a fragment failed unexpectedly".to_owned();
                        Err(ShardError::Internal { shard, what })
                    })?;
                    // The connection's thread frees the batch.
                    cortex_limits::count_bytes(-batch.get_array_memory_size().cast_signed());
                    if sender.send(FragmentOutput::Batch(Ok(batch))).await.is_err() {
                        break;
                    }
                }
                Ok(())
            };
            let sent = monitor.until_stopped(send_all).await;
            let sent = sent.unwrap_or_else(|reason| Err(ShardError::Value(reason.into())));
            // The receiver may be gone.
            let _ = made
                .send(sent.map_or_else(
                    |error| FragmentOutput::Batch(Err(error)),
                    |()| FragmentOutput::End,
                ))
                .await;
        });
    let running = (stop, AbortOnDropHandle::new(task));
    let stream = futures::stream::unfold(Some((receiver, running)), move |state| async move {
        let (mut receiver, running) = state?;
        match receiver.recv().await {
            Some(FragmentOutput::Batch(Ok(batch))) => Some((Ok(batch), Some((receiver, running)))),
            Some(FragmentOutput::Batch(Err(error))) => Some((Err(error), None)),
            Some(FragmentOutput::End) => None,
            None => {
                let reason = "the fragment was cut off".to_owned();
                Some((Err(ShardError::Unavailable { shard, reason }), None))
            }
        }
    });
    Box::pin(stream)
}

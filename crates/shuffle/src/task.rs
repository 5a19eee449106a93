//! The running tasks of this process. A task lives as long as the gateway's request for it.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{Arc, Weak},
    task::{Poll, ready},
};

use cortex_functions::{
    bounded::batch_bytes,
    failure::shard_error,
    shuffle::{Output, ShuffleStepExec, StageId, Step, hash_fingerprint},
};
use cortex_limits::{Interrupt, Monitor};
use cortex_shard_api::{
    ShardError, ShardId, ValueError, ValueErrorKind, client::BatchStream, report::FragmentReport,
};
use datafusion::{arrow::record_batch::RecordBatch, execution::SendableRecordBatchStream};
use futures::{StreamExt, TryStreamExt, stream};
use parking_lot::Mutex;
use tokio_util::sync::{CancellationToken, DropGuard};

use crate::worker::TaskWorker;

/// All shards of the process share the list, so that they need no connection to each other.
static TASKS: Mutex<BTreeMap<(StageId, ShardId), Arc<Task>>> = Mutex::new(BTreeMap::new());

pub(crate) struct Task {
    worker: TaskWorker,
    state: Arc<State>,
    report: Option<Arc<FragmentReport>>,
}

/// The part of a task that its readers keep.
struct State {
    shard: ShardId,
    monitor: Arc<Monitor>,
    ended: CancellationToken,
    progress: Mutex<Progress>,
}

struct Progress {
    unrequested: BTreeSet<usize>,
    n_unfinished: usize,
    /// Rows that the worker has read but not returned yet.
    n_buffered: isize,
    has_read_all: bool,
}

/// Owns a task, and with it the fragment's snapshot.
struct Registration {
    key: (StageId, ShardId),
    _end: DropGuard,
    _rows: Arc<Mutex<BatchStream>>,
}

impl Drop for Registration {
    fn drop(&mut self) {
        let task = TASKS.lock().remove(&self.key);
        drop(task);
    }
}

pub(crate) fn ended(shard: ShardId) -> ShardError {
    ShardError::Unavailable { shard, reason: "its part of a shuffle has ended early".to_owned() }
}

/// Runs `Step::Produce` over the rows of its input. The result yields nothing, and dropping it ends
/// the task.
pub async fn produce(
    shard: ShardId,
    (step, output): (&ShuffleStepExec, Output),
    rows: BatchStream,
    report: Option<Arc<FragmentReport>>,
) -> Result<BatchStream, ShardError> {
    if output.fingerprint != hash_fingerprint() {
        let message = format!("shard {shard} hashes values differently from the gateway");
        let hint = "Run one release on one platform, or set cortex.shuffle to off.";
        return Err(ValueError::new(ValueErrorKind::Unsupported, message).with_hint(hint).into());
    }
    let state = Arc::new(State {
        shard,
        monitor: Monitor::current().unwrap_or_else(|| Monitor::new(Monitor::DEFAULT_BUDGET)),
        ended: CancellationToken::new(),
        progress: Mutex::new(Progress {
            unrequested: (0..output.n_partitions).collect(),
            n_unfinished: output.n_partitions,
            n_buffered: 0,
            has_read_all: false,
        }),
    });
    let (key, rows) = ((step.stage, shard), Arc::new(Mutex::new(rows)));
    let n_copies = if step.keys.is_empty() { output.n_partitions } else { 1 };
    let input = state.clone().input(Arc::downgrade(&rows), n_copies);
    let registration = Registration { key, _end: state.ended.clone().drop_guard(), _rows: rows };
    let worker =
        TaskWorker::start((step, output), input, state.monitor.budget(), state.ended.clone());
    let worker = worker.await.map_err(|error| shard_error(&error))?;
    TASKS.lock().insert(key, Arc::new(Task { worker, state, report }));
    Ok(Box::pin(stream::poll_fn(move |_| {
        let _held = &registration;
        Poll::Pending
    })))
}

/// Runs `Step::Fetch` or `Step::Report`.
pub async fn answer(
    shard: ShardId,
    step: &ShuffleStepExec,
    report: Option<&FragmentReport>,
) -> Result<BatchStream, ShardError> {
    let task = Task::find(step.stage, shard).ok_or_else(|| ended(shard))?;
    if let Step::Fetch { partition } = step.step {
        return task.fetch(partition).await;
    }
    if let Some((report, operators)) =
        report.zip(task.report.as_ref().and_then(|it| it.operators()))
    {
        report.fill(operators.to_vec());
    }
    Ok(Box::pin(stream::empty()))
}

impl Task {
    pub fn find(stage: StageId, shard: ShardId) -> Option<Arc<Task>> {
        TASKS.lock().get(&(stage, shard)).cloned()
    }

    pub async fn fetch(&self, partition: usize) -> Result<BatchStream, ShardError> {
        let state = self.state.clone();
        if !state.progress.lock().unrequested.remove(&partition) {
            return Err(
                state.internal("a partition of a shuffle is unknown or was requested twice")
            );
        }
        let rows = state.run(self.worker.partition(partition)).await?;
        Ok(Box::pin(stream::try_unfold((state, rows), |(state, mut rows)| async move {
            Ok(state.next(&mut rows).await?.map(|batch| (batch, (state, rows))))
        })))
    }
}

impl State {
    fn internal(&self, what: &str) -> ShardError {
        ShardError::Internal { shard: self.shard, what: what.to_owned() }
    }

    /// Returns the rows for the worker. It does not own them, because it is freed with a delay.
    fn input(self: Arc<State>, rows: Weak<Mutex<BatchStream>>, n_copies: usize) -> BatchStream {
        Box::pin(stream::poll_fn(move |context| {
            let rows = rows.upgrade().ok_or_else(|| ended(self.shard))?;
            let next = ready!(rows.lock().poll_next_unpin(context)?);
            match &next {
                Some(batch) => {
                    self.progress.lock().n_buffered += (n_copies * batch.num_rows()).cast_signed()
                }
                None => {
                    // Later stages can use the memory of the operators.
                    *rows.lock() = Box::pin(stream::empty());
                    self.progress.lock().has_read_all = true;
                }
            }
            Poll::Ready(next.map(Ok))
        }))
    }

    /// Runs work under the task's monitor. The worker would otherwise inherit the monitor of its
    /// first reader, and stop with that reader.
    async fn run<T>(
        &self,
        work: impl Future<Output = datafusion::error::Result<T>>,
    ) -> Result<T, ShardError> {
        match (
            self.ended.run_until_cancelled(self.monitor.over(work)).await,
            self.monitor.stopped(),
        ) {
            (Some(Ok(done)), _) => Ok(done),
            // If the statement still runs, this shard has lost its connection to the gateway.
            (_, Some(Interrupt::Canceled)) | (None, None) => Err(ended(self.shard)),
            (None, Some(reason)) => Err(ShardError::Value(reason.into())),
            (Some(Err(error)), _) => Err(shard_error(&error)),
        }
    }

    async fn next(
        &self,
        rows: &mut SendableRecordBatchStream,
    ) -> Result<Option<RecordBatch>, ShardError> {
        // The memory of a batch passes from the task's account to the reader's.
        let bytes = |batch: &RecordBatch| batch_bytes(batch).cast_signed();
        let mut rows = rows.inspect_ok(|batch| cortex_limits::count_bytes(-bytes(batch)));
        let next = self.run(rows.try_next()).await?;
        let mut progress = self.progress.lock();
        if let Some(batch) = &next {
            cortex_limits::count_bytes(bytes(batch));
            progress.n_buffered -= batch.num_rows().cast_signed();
            return Ok(next);
        }
        // DataFusion also ends a partition without an error if its sender is aborted.
        progress.n_unfinished -= 1;
        if !progress.has_read_all {
            return Err(ended(self.shard));
        }
        if progress.n_unfinished == 0 && progress.n_buffered != 0 {
            return Err(self.internal("a shuffle has not delivered all of its rows"));
        }
        Ok(None)
    }
}

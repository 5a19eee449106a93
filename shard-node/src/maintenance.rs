//! Background work, on one thread per shard: checkpoints, deleting the keys of dropped storages and
//! of moved ranges (`moves::clean`), and refreshing column caches.
//!
//! This module schedules the work and runs its steps. Every change of state still goes through the
//! sequencer.

use std::{
    sync::{Arc, atomic::Ordering},
    thread,
    time::{Duration, Instant},
};

use cortex_shard_api::{LogIndex, MoveId, ShardError, StorageId, replica::ReplicaRole};
use crossbeam_channel::{Receiver, RecvTimeoutError, TryRecvError};
use futures::executor::block_on;
use parking_lot::Mutex;
use tokio::sync::{mpsc, oneshot};

use crate::{
    apply::{dropping, next_deletes, storage_range},
    columns::Upkeep,
    core::Core,
    log::LogFiles,
    scrub::Scrub,
    storage::Keyspace,
    txn::request::{Request, await_reply},
};

/// How often the thread looks whether a checkpoint is due.
const TICK: Duration = Duration::from_millis(500);

/// How often the task of a simulation looks for work.
const TASK_POLL: Duration = Duration::from_millis(100);

/// A flush that takes longer is given up; the next checkpoint tries again.
const FLUSH_TIMEOUT: Duration = Duration::from_secs(120);

/// The amount of memory retained by open snapshots that triggers a warning, and the warning's
/// interval.
const KEPT_BYTES_WARN: u64 = 512 << 20;
const WARN_PAUSE: Duration = Duration::from_secs(60);

/// Pause between two attempts to reclaim space.
const ROOM_PAUSE: Duration = Duration::from_secs(if cfg!(test) { 1 } else { 10 });

/// Storages that may wait to be deleted; the list is durable, so beyond it the next open continues.
pub(crate) const DROPS_MAX: usize = 1 << 16;

/// Number of fruitless attempts to reclaim space. Another compaction may have blocked ours.
const ROOM_TRIES: u32 = 3;

/// A shard is quiet if it logs less than `QUIET_BYTES` in this time. It then takes a checkpoint if
/// that frees a log segment.
const QUIET_TIME: Duration = Duration::from_secs(if cfg!(test) { 2 } else { 10 });
const QUIET_BYTES: u64 = 1 << 20;
const QUIET_LOG_BYTES_MAX: u64 = 16 << 20;

#[derive(Default)]
struct Attempts {
    last: Option<Instant>,
    n_ineffective: u32,
}

pub(crate) enum Task {
    /// Delete the keys of a storage that the log has dropped.
    Clean(StorageId),
    /// Delete what a move has left behind.
    CleanRanges(MoveId),
    /// Take a checkpoint now.
    Checkpoint(oneshot::Sender<Result<(), ShardError>>),
    Stop,
}

pub(crate) struct Maintenance {
    pub core: Arc<Core>,
    pub requests: mpsc::Sender<Request>,
    pub tasks: Receiver<Task>,
    pub files: Arc<dyn LogFiles>,
    pub checkpoint_log_bytes: u64,
    /// The index and the newest link of the last checkpoint since the start.
    pub checkpointed: Mutex<(LogIndex, LogIndex)>,
}

impl Maintenance {
    /// Serves tasks until `Stop`, or until all senders are dropped.
    pub(crate) fn run(self) {
        let (mut tried, mut warned) = (Attempts::default(), None);
        let mut columns = Upkeep::default();
        let mut scrub = Scrub::new();
        let mut log_size = (Instant::now(), 0);
        loop {
            match self.tasks.recv_timeout(TICK) {
                Ok(Task::Stop) | Err(RecvTimeoutError::Disconnected) => return,
                Ok(task) => block_on(self.perform(task)),
                Err(RecvTimeoutError::Timeout) => {}
            }
            block_on(self.checkpoint_if_due());
            block_on(self.make_room(&mut tried));
            block_on(self.shorten_log(&mut log_size));
            if self.core.storage.is_persistent() && scrub.advance(&self.core, Instant::now()) {
                // Rewrites the small files, and secures the commits of a damaged log.
                block_on(self.checkpoint_or_warn());
            }
            self.core.published.trim_recent();
            self.core.storage.tick();
            self.core.followers.forget_abandoned_copies();
            block_on(self.follow_layout());
            self.warn_of_snapshots(&mut warned);
            columns.round(&self.core, || {
                block_on(self.checkpoint_if_due());
                !self.core.is_stopping.load(Ordering::Acquire)
            });
        }
    }

    /// Does the work of `run` that changes the log or the state, as a task of a simulation.
    pub(crate) async fn run_as_task(self) {
        loop {
            match self.tasks.try_recv() {
                Ok(Task::Stop) | Err(TryRecvError::Disconnected) => return,
                Ok(task) => self.perform(task).await,
                Err(TryRecvError::Empty) => tokio::time::sleep(TASK_POLL).await,
            }
            self.checkpoint_if_due().await;
        }
    }

    async fn perform(&self, task: Task) {
        match task {
            Task::Clean(storage) => {
                if let Err(error) = self.clean(storage).await {
                    tracing::warn!(
                        shard = %self.core.id,
                        %storage,
                        %error,
                        "could not delete the keys of a dropped storage; deletion resumes at the \
                         next start"
                    );
                }
            }
            Task::CleanRanges(id) => {
                if let Err(error) = self.clean_ranges(id).await {
                    tracing::error!(
                        shard = %self.core.id,
                        %id,
                        %error,
                        "could not delete the rows left by a move; deletion resumes at the next \
                         start"
                    );
                } else if self.core.log_bytes.load(Ordering::Relaxed) >= QUIET_LOG_BYTES_MAX {
                    // Compactions free the space of the rows only once the deletes are in files.
                    self.checkpoint_or_warn().await;
                }
            }
            Task::Checkpoint(reply) => {
                let _ = reply.send(self.checkpoint().await);
            }
            Task::Stop => {}
        }
    }

    /// Also called between the batches of long work, because nothing else keeps the log short.
    pub(crate) async fn checkpoint_if_due(&self) {
        let is_due = self.core.log_bytes.load(Ordering::Relaxed) >= self.checkpoint_log_bytes;
        if is_due {
            self.checkpoint_or_warn().await;
        }
    }

    async fn checkpoint_or_warn(&self) {
        if self.core.storage.is_persistent()
            && let Err(error) = self.checkpoint().await
        {
            tracing::warn!(shard = %self.core.id, %error, "could not take a checkpoint");
        }
    }

    /// Returns the space of a log that no further writes would truncate. `last` is the time and the
    /// size of the log at the previous check.
    async fn shorten_log(&self, last: &mut (Instant, u64)) {
        if last.0.elapsed() < QUIET_TIME {
            return;
        }
        let bytes = self.core.log_bytes.load(Ordering::Relaxed);
        let (_, before) = std::mem::replace(last, (Instant::now(), bytes));
        if bytes >= QUIET_LOG_BYTES_MAX && bytes.abs_diff(before) < QUIET_BYTES {
            return self.checkpoint_or_warn().await;
        }
        // A follower or a move may have needed the log at the last checkpoint.
        let (index, linked) = *self.checkpointed.lock();
        if self.core.log.first_index() <= index {
            // It fails only on a shard that has stopped or is damaged, and has reported that.
            let _ = self.ask(|reply| Request::Purge { index, linked, reply }).await;
        }
    }

    /// Publishes the state again after a flush or a compaction, in case no commit follows.
    async fn follow_layout(&self) {
        if self.core.storage.has_new_layout() {
            // It fails only on a shard that has stopped and has reported why.
            let _ = self.ask(|reply| Request::Clean { ops: Vec::new(), reply }).await;
        }
    }

    /// Warns about reads that retain much memory. They are never cancelled for it.
    fn warn_of_snapshots(&self, last: &mut Option<Instant>) {
        let core = &self.core;
        let bytes = core.storage.bytes_kept();
        if bytes > KEPT_BYTES_WARN && last.is_none_or(|last| last.elapsed() > WARN_PAUSE) {
            let (megabytes, oldest) = (bytes >> 20, core.published.oldest());
            tracing::warn!(
                shard = %core.id,
                megabytes,
                %oldest,
                "long-running reads keep flushed data in memory; find them in cortex.snapshots \
                 and pg_stat_activity"
            );
            *last = Some(Instant::now());
        }
    }

    /// On a nearly full disk, reclaims the space of the log and of deleted rows.
    async fn make_room(&self, tried: &mut Attempts) {
        let core = &self.core;
        if !core.storage.is_persistent()
            || core.space.has_room(&*core.storage)
            || tried.last.is_some_and(|last| last.elapsed() < ROOM_PAUSE)
        {
            return;
        }
        if core.log_bytes.load(Ordering::Relaxed) > 0 {
            tried.n_ineffective = 0;
        }
        if tried.n_ineffective >= ROOM_TRIES {
            return;
        }
        if let Err(error) = self.compact().await {
            tracing::warn!(
                shard = %core.id,
                %error,
                "could not reclaim space on the nearly full disk"
            );
        }
        *tried = Attempts { last: Some(Instant::now()), n_ineffective: tried.n_ineffective + 1 };
    }

    async fn compact(&self) -> Result<(), ShardError> {
        let core = &self.core;
        self.checkpoint().await?;
        // A waiting task may be a DROP, which frees space at no cost.
        while self.tasks.is_empty()
            && !core.is_stopping.load(Ordering::Acquire)
            && !core.space.has_room(&*core.storage)
            && core.storage.compact().map_err(|error| core.storage_error(error))?
        {
            // The published state holds the replaced files.
            self.follow_layout().await;
            self.checkpoint_if_due().await;
            core.storage.tick();
        }
        Ok(())
    }

    pub(crate) async fn ask<T>(
        &self,
        request: impl FnOnce(oneshot::Sender<Result<T, ShardError>>) -> Request,
    ) -> Result<T, ShardError> {
        let stopped = || ShardError::Unavailable {
            shard: self.core.id,
            reason: "it is shut down".to_owned(),
        };
        let (reply, answer) = oneshot::channel();
        self.requests.send(request(reply)).await.map_err(|_closed| stopped())?;
        await_reply(&self.requests, answer).await.map_err(|_closed| stopped())?
    }

    /// Flushes the state, records its log index, and purges the log up to that index.
    async fn checkpoint(&self) -> Result<(), ShardError> {
        let core = &self.core;
        let bytes_before = core.log_bytes.load(Ordering::Relaxed);
        let start = self.ask(|reply| Request::BeginCheckpoint { reply }).await?;
        let begun = Instant::now();
        while !core.storage.is_flushed(&start.token) {
            core.storage.check().map_err(|error| core.storage_error(error))?;
            if begun.elapsed() > FLUSH_TIMEOUT {
                return Err(ShardError::Unavailable {
                    shard: core.id,
                    reason: "the state was not flushed in time".to_owned(),
                });
            }
            thread::sleep(Duration::from_millis(2));
        }
        let checkpoint = start.checkpoint;
        let versions = core.storage.versions();
        let written = versions.and_then(|versions| checkpoint.write(&*self.files, &versions));
        written.map_err(|error| ShardError::Io {
            shard: core.id,
            context: "writing the checkpoint".to_owned(),
            error: error.to_string(),
        })?;
        core.log_bytes.fetch_sub(bytes_before, Ordering::Relaxed);
        if checkpoint.index.0 > 0 {
            let (index, linked) = (checkpoint.index, checkpoint.linked);
            *self.checkpointed.lock() = (index, linked);
            self.ask(|reply| Request::Purge { index, linked, reply }).await?;
        }
        Ok(())
    }

    /// Deletes the files that hold only keys of a storage. Only the other keys need tombstones.
    async fn drop_files(&self, storage: StorageId, keyspace: Keyspace) -> Result<bool, ShardError> {
        let (core, prefix) = (&self.core, storage_range(storage).start);
        let failed = |error| core.storage_error(error);
        // A follower may have deleted the keys already. Dropping their tombstones would bring them
        // back, and no restart would delete them again.
        let is_pending =
            dropping(&*core.published.load().snapshot).map_err(failed)?.contains(&storage);
        if is_pending && core.storage.drop_files(keyspace, &prefix).map_err(failed)? {
            // Publishes the new state.
            self.ask(|reply| Request::Clean { ops: Vec::new(), reply }).await?;
            return Ok(true);
        }
        Ok(false)
    }

    async fn clean(&self, storage: StorageId) -> Result<(), ShardError> {
        let core = &self.core;
        core.vectors.drop_storage(storage);
        for keyspace in [Keyspace::Rows, Keyspace::Index] {
            let mut left = storage_range(storage);
            self.drop_files(storage, keyspace).await?;
            loop {
                if core.is_stopping.load(Ordering::Acquire) {
                    // The list of dropped storages is durable: the next open continues.
                    return Ok(());
                }
                let snapshot = core.published.load().snapshot.clone();
                let ops = next_deletes(&*snapshot, keyspace, &mut left);
                drop(snapshot);
                if ops.is_err() && self.drop_files(storage, keyspace).await? {
                    // The read has found a damaged block, which is removed now.
                    left = storage_range(storage);
                    continue;
                }
                let ops = ops.map_err(|error| core.storage_error(error))?;
                let Some(ops) = ops else { break };
                self.ask(|reply| Request::Clean { ops, reply }).await?;
                self.checkpoint_if_due().await;
            }
        }
        // A follower receives this entry from its leader.
        if core.replica_state.role() != ReplicaRole::Follower {
            self.ask(|reply| Request::Dropped { storage, reply }).await?;
        }
        Ok(())
    }
}

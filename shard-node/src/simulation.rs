//! Support for running shards in a deterministic simulation.
//!
//! A simulation calls `enter` on its thread. Shards that open on that thread start no threads of
//! their own, and their files go through the simulation's `Host`.

use std::{cell::OnceCell, io, path::Path, rc::Rc, sync::Arc, time::Duration};

use cortex_shard_api::ShardId;

use crate::{
    blocking::IS_SIMULATED,
    log::{LogFiles, LogOptions, Prefill},
    recovery::{OpenStorage, Parts, ShardConfig},
    replica::clock::Clock,
    shard::Shard,
    storage::saved_memory::SavedMemoryStorage,
};

pub use crate::blocking::blocking;

/// Small, so that a short run fills and recycles segments.
const SEGMENT_BYTES: u64 = 32 << 10;

/// A safety rule that a simulation can turn off, to prove that a test depends on the rule.
#[doc(hidden)]
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Protection {
    /// This shard's leader applies and acknowledges an entry only after a quorum has stored it.
    CommitIndex(ShardId),
    /// A replica stops if its directory lacks the log position that the replica has reported.
    DirectoryCheck,
    /// A transaction ends with the tenure in which it began.
    TransactionTenure,
    /// Row IDs are used only after their reservation is committed.
    RowIdReservation,
    /// Pauses, fences and shutdowns wait for the commits of validated transactions.
    ValidatedCommits,
    /// Without Raft, publications and sequence values wait for a follower.
    ReplicatedDependencies,
    /// The commit of a transaction's rows also decides its schema changes.
    PendingCommits,
    /// Shards commit in the order that constraints need. Without this rule, the order is reversed.
    CommitOrder,
}

impl Protection {
    /// Always false in a server: only a `Host` can turn a rule off, and a server has no `Host`.
    pub fn is_off(self) -> bool {
        IS_SIMULATED.get() && host().is_some_and(|host| host.disabled_protection() == Some(self))
    }
}

/// The machine of the simulated process that is running.
pub trait Host {
    /// Opens a directory of a shard, and creates it if it is missing.
    fn open_directory(&self, shard: ShardId, path: &Path) -> io::Result<Arc<dyn LogFiles>>;

    /// Returns the value that replaces `ShardConfig::checkpoint_log_bytes`.
    fn checkpoint_log_bytes(&self) -> u64;

    /// Returns how long a leader's next log sync takes. Followers fetch the entries meanwhile.
    fn sync_time(&self) -> Duration {
        Duration::ZERO
    }

    /// Returns a smaller chunk size for the next commit, so that a few rows are staged.
    fn staged_chunk_bytes(&self) -> Option<usize> {
        None
    }

    /// Returns the rule that this simulation runs without.
    #[doc(hidden)]
    fn disabled_protection(&self) -> Option<Protection> {
        None
    }

    /// Lets the simulation observe a shard that has opened.
    fn shard_opened(&self, shard: &Arc<Shard>);
}

thread_local! {
    static HOST: OnceCell<Rc<dyn Host>> = const { OnceCell::new() };
}

/// Simulates all shards that this thread opens from now on. Only a thread's first call counts.
pub fn enter(host: Rc<dyn Host>) {
    HOST.with(|current| drop(current.set(host)));
    IS_SIMULATED.set(true);
}

/// Returns the host of the simulation that runs on this thread.
pub(crate) fn host() -> Option<Rc<dyn Host>> {
    HOST.with(|current| current.get().cloned())
}

/// Lets other tasks run for the time of a simulated sync, as other threads do during a real one.
pub(crate) async fn await_sync() {
    let time = host().map_or(Duration::ZERO, |host| host.sync_time());
    if !time.is_zero() {
        tokio::time::sleep(time).await;
    }
}

/// Returns the parts of a simulated shard, whose state is in memory and is saved at checkpoints.
pub(crate) fn parts(host: &dyn Host, config: &ShardConfig) -> io::Result<Parts> {
    let files = host.open_directory(config.id, &config.directory)?;
    let log_files = host.open_directory(config.id, &config.directory.join("log"))?;
    let state_files = files.clone();
    let storage: OpenStorage = Box::new(move |checkpoint| {
        Ok(Box::new(match checkpoint {
            Some(_) => SavedMemoryStorage::load(state_files)?,
            None => SavedMemoryStorage::new(state_files),
        }))
    });
    let log_options =
        LogOptions { segment_bytes: SEGMENT_BYTES, prefill: Prefill::Off, ..LogOptions::default() };
    Ok(Parts { files, log_files, log_options, storage, clock: Clock::default() })
}

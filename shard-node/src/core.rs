//! The data shared by all parts of a shard: state, log, locks, fences, and whether it accepts
//! writes.

use std::sync::{
    Arc, OnceLock,
    atomic::{AtomicBool, AtomicU64, Ordering},
};

use cortex_shard_api::{
    LogIndex, ShardError, ShardId,
    replica::{LeaderSeen, Progress, ReplicaRole},
};
use parking_lot::Mutex;
use tokio::sync::watch;

use crate::{
    columns::ColumnCopies,
    expiry::tables::ExpiringTables,
    fences::Fences,
    incarnations::Incarnations,
    index::{bm25::PostingCaches, vector::VectorIndexes},
    log::ShardLog,
    log_holds::LogHolds,
    moves::Moves,
    reference_copies::Positions,
    rekeys::queue::RekeyQueue,
    replica::{
        ReplicaState, barrier::Barrier, election::Election, followers::Followers, quorum::Quorum,
        tail::Tail,
    },
    row_changes::definitions::Definitions,
    scan::DroppedStorages,
    space::Space,
    statistics::Samples,
    stats::Counters,
    storage::{Storage, StorageError, storage_error},
    txn::{
        history::History, locks::LockManager, removals::Removals, snapshot::Readers,
        validated::Validated,
    },
    usage::Usage,
};

/// The data shared by all parts of a shard.
pub(crate) struct Core {
    pub id: ShardId,
    pub storage: Box<dyn Storage>,
    pub log: Arc<dyn ShardLog>,
    pub log_holds: LogHolds,
    pub published: Readers,
    pub locks: LockManager,
    pub validated: Validated,
    pub history: History,
    pub removals: Removals,
    pub rekey_queue: RekeyQueue,
    /// True if every replica reads staged transactions, and rows whose values are stored apart.
    pub is_upgraded: AtomicBool,
    pub counters: Mutex<Counters>,
    pub samples: Samples,
    pub usage: Arc<Usage>,
    pub fences: Fences,
    pub dropped: DroppedStorages,
    pub incarnations: Incarnations,
    pub replica_state: ReplicaState,
    pub quorum: Quorum,
    pub election: Election,
    pub barrier: Barrier,
    pub followers: Followers,
    pub tail: Tail,
    /// On a follower, the last status received from the leader.
    pub leader: Mutex<Option<LeaderSeen>>,
    pub moves: Moves,
    pub vectors: VectorIndexes,
    pub postings: Arc<PostingCaches>,
    pub columns: Arc<ColumnCopies>,
    pub expiring: ExpiringTables,
    pub space: Space,
    /// The newest published entry. Tasks watch it to wait for an entry.
    pub applied: watch::Sender<LogIndex>,
    /// The published positions of the copies of reference tables.
    pub copies: watch::Sender<Positions>,
    /// The shards whose changes of reference tables a caller has waited for.
    pub awaited_sources: watch::Sender<std::collections::BTreeSet<ShardId>>,
    /// The newest link in the purged part of the log, or a later one; see `reference_copies`.
    pub purged_link: AtomicU64,
    /// The newest entry that changed keys written by `meta_write`, or a later one.
    pub meta_changed: watch::Sender<LogIndex>,
    /// Signals that notifications were published.
    pub notified: watch::Sender<()>,
    /// Signals that row changes of published tables were committed.
    pub rows_changed: watch::Sender<()>,
    pub definitions: Definitions,
    /// The reason why the shard rejects writes, if it does.
    pub poison: OnceLock<String>,
    /// Bytes logged since the last checkpoint.
    pub log_bytes: AtomicU64,
    /// True during shutdown, so that long background work ends early.
    pub is_stopping: AtomicBool,
}

impl Core {
    pub(crate) fn is_upgraded(&self) -> bool {
        self.is_upgraded.load(std::sync::atomic::Ordering::Relaxed)
    }

    pub(crate) fn storage_error(&self, error: StorageError) -> ShardError {
        storage_error(self.id, error)
    }

    /// Returns an index after which no link is missing, however much of the log is purged.
    pub(crate) fn purged_link(&self) -> LogIndex {
        LogIndex(self.purged_link.load(Ordering::Acquire))
    }

    pub(crate) fn progress(&self) -> Progress {
        let applied = self.published.load().place();
        Progress { flushed: self.tail.flushed().place, applied }
    }

    /// Rejects all writes until a restart. Under Raft another replica takes over.
    pub(crate) fn stop_writes(&self, reason: &str) {
        tracing::error!(shard = %self.id, reason, "the shard refuses writes until it is restarted");
        // The first reason is the cause; later ones follow from it.
        let _ = self.poison.set(reason.to_owned());
        if self.quorum.request().is_some() {
            self.replica_state.follow(self.replica_state.term());
        }
    }

    /// Rejects follower reads until recovery has been completed with the leader's commit index.
    pub(crate) fn check_consistent(&self) -> Result<(), ShardError> {
        if self.tail.is_consistent() {
            return Ok(());
        }
        let reason = "this replica was restarted and waits for its leader's commit index";
        Err(ShardError::Unavailable { shard: self.id, reason: reason.to_owned() })
    }

    /// Fails unless users may write.
    pub(crate) fn check_writable(&self) -> Result<(), ShardError> {
        match self.replica_state.role() {
            ReplicaRole::Leader => self.check_healthy(),
            ReplicaRole::Paused | ReplicaRole::Follower => {
                Err(ShardError::NotLeader { shard: self.id })
            }
        }
    }

    /// Fails if the shard cannot write at all.
    pub(crate) fn check_healthy(&self) -> Result<(), ShardError> {
        match self.poison.get() {
            Some(reason) => Err(ShardError::Poisoned { shard: self.id, reason: reason.clone() }),
            None => Ok(()),
        }
    }
}

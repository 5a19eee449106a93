//! A replica whose disks lose unsynced data, for simulations of several replicas.

use std::{collections::BTreeMap, ops::Range, sync::Arc};

use bytes::Bytes;
use cortex_shard_api::{
    ShardError, ShardId,
    client::ShardClient,
    ids::{NodeId, Term},
    replica::{ReplicaRole, ReplicaStatus},
};

use super::crash::{open_parts_as, parts};
use crate::{
    Shard,
    log::{carry_vote, crash_files::CrashDisk},
    recovery::Parts,
    replica::{clock::Clock, install::transfer},
    stats::Counters,
    storage::{KeyRange, Keyspace, memory::MemoryStorage},
};

pub(super) const SHARD: ShardId = ShardId(1);

/// What a replica has on its disks.
#[derive(Clone, Default)]
pub(super) struct Disks {
    pub log: CrashDisk,
    pub storage: MemoryStorage,
}

impl Disks {
    /// Creates a full copy of the leader's current state.
    pub async fn copy(node: NodeId, leader: &dyn ShardClient) -> Result<Disks, ShardError> {
        let disks = Disks::default();
        transfer(SHARD, parts(&disks.log, disks.storage.clone()), node, leader).await?;
        Ok(disks)
    }
}

/// One replica with its disks.
pub(super) struct CrashReplica {
    pub node: NodeId,
    pub clock: Clock,
    /// Of a process that has ended, if it was not opened again.
    pub shard: Arc<Shard>,
    pub disks: Disks,
    scratch: tempfile::TempDir,
}

impl CrashReplica {
    pub fn new(node: NodeId, clock: Clock) -> CrashReplica {
        let (disks, scratch) = (Disks::default(), tempfile::tempdir().expect("a directory"));
        let shard = open(&disks, &clock, &scratch);
        CrashReplica { node, clock, shard, disks, scratch }
    }

    /// Begins again, as a follower.
    pub fn open(&mut self) {
        self.shard = open(&self.disks, &self.clock, &self.scratch);
    }

    /// kill -9: what was written is still there, and not yet durable.
    pub fn kill(&mut self) {
        let (log, storage) = self.disks.log.image_after_kill_with(|| self.disks.storage.crash(0));
        self.end(Disks { log, storage });
    }

    /// Simulates a power loss. The seed decides which unsynced data survives.
    pub fn lose_power(&mut self, seed: u64) {
        let (log, storage) = self.disks.log.image_with(seed, || self.disks.storage.crash(seed));
        self.end(Disks { log, storage });
    }

    /// The previous process's threads continue on detached disks until they end.
    fn end(&mut self, left: Disks) {
        self.release();
        self.disks = left;
    }

    /// Releases all waiters in the process.
    fn release(&self) {
        self.disks.log.go_on();
        // In a term that it can never lead in.
        self.shard.core.replica_state.follow(Term(u64::MAX / 2));
    }

    /// Rebuilds the replica from a copy, keeping its earlier promises.
    pub async fn replace(&mut self, disks: Disks) {
        self.release();
        self.shard.shutdown().await.expect("shuts down");
        let log = |disks: &Disks| disks.log.directory("shard/log");
        carry_vote(&*log(&self.disks), &*log(&disks)).expect("carries its vote");
        self.disks = disks;
        self.open();
    }

    pub async fn status(&self) -> ReplicaStatus {
        self.shard.replica_status().await.expect("a status")
    }
}

impl Drop for CrashReplica {
    fn drop(&mut self) {
        self.release();
    }
}

fn open(disks: &Disks, clock: &Clock, scratch: &tempfile::TempDir) -> Arc<Shard> {
    let parts = Parts { clock: clock.clone(), ..parts(&disks.log, disks.storage.clone()) };
    open_parts_as(ReplicaRole::Follower, SHARD, parts, scratch.path()).expect("opens")
}

/// All that a replica has, with its counts.
pub(super) fn dump(shard: &Shard) -> (BTreeMap<(u8, Bytes), Bytes>, Counters) {
    let snapshot = shard.core.published.load().snapshot.clone();
    let mut stored = BTreeMap::new();
    for keyspace in Keyspace::ALL {
        for entry in snapshot.range(keyspace, KeyRange::prefix(&[]), false) {
            let (key, value) = entry.expect("an entry");
            stored.insert((keyspace as u8, key), value);
        }
    }
    (stored, shard.core.counters.lock().clone())
}

/// The seeds of the long run: `CORTEX_REPLICA_SEEDS=from..to`, or these.
pub(super) fn nightly_seeds(otherwise: Range<u64>) -> Range<u64> {
    super::seeds_of("CORTEX_REPLICA_SEEDS", otherwise)
}

//! The staging transactions in a replica's log, as its sequencer knows them.

use std::{collections::BTreeMap, sync::Arc};

use bytes::Bytes;
use cortex_shard_api::LogIndex;

use super::{Owner, builder::Builder};
use crate::{
    core::Core,
    simulation,
    storage::{KeyRange, Keyspace, Op, StorageError, StorageSnapshot},
};

/// `Keyspace::Meta`: `[prefix][index of the start u64 BE]` → `1`, until the commit or the discard.
pub(crate) const PREFIX: &[u8] = b"staged/";

/// Returns the operation that records the start or the end of a stage.
pub(crate) fn stage_op(first: LogIndex, is_open: bool) -> Op {
    let key = [PREFIX, &first.0.to_be_bytes()].concat().into();
    Op { keyspace: Keyspace::Meta, key, value: is_open.then(|| Bytes::from_static(b"1")) }
}

#[derive(Default)]
struct Stage {
    /// The bytes of the chunks that this process has seen.
    n_bytes: u64,
    builder: Option<Builder>,
}

struct Ended {
    first: LogIndex,
    last: LogIndex,
    n_bytes: u64,
}

/// Each stage is named by the index of its start.
#[derive(Default)]
pub(crate) struct Stages {
    open: BTreeMap<LogIndex, Stage>,
    /// The transactions of this leader.
    pub owners: BTreeMap<LogIndex, Owner>,
    /// Stages whose last entry is still in the log.
    ended: Vec<Ended>,
}

impl Stages {
    pub(crate) fn load(snapshot: &dyn StorageSnapshot) -> Result<Stages, StorageError> {
        let mut stages = Stages::default();
        for entry in snapshot.range(Keyspace::Meta, KeyRange::prefix(PREFIX), false) {
            if let Some(first) = entry?.0.last_chunk() {
                stages.start(LogIndex(u64::from_be_bytes(*first)));
            }
        }
        Ok(stages)
    }

    pub(crate) fn any_open(&self) -> bool {
        !self.open.is_empty()
    }

    /// Returns the stages that no transaction of this leader will commit.
    pub(crate) fn abandoned(&self) -> Vec<LogIndex> {
        let is_abandoned = |first: &LogIndex| self.owners.get(first).is_none_or(Owner::is_closed);
        self.open.keys().copied().filter(is_abandoned).collect()
    }

    pub(crate) fn start(&mut self, first: LogIndex) {
        self.open.entry(first).or_default();
    }

    /// Passes a committed chunk with so many bytes of operations to its builder.
    pub(crate) fn add(
        &mut self,
        core: &Arc<Core>,
        first: LogIndex,
        index: LogIndex,
        n_bytes: usize,
    ) {
        let Some(stage) = self.open.get_mut(&first) else { return };
        let (owner, mut start) = (self.owners.get(&first), index);
        if stage.n_bytes == 0 && simulation::host().is_none() {
            // After a restart, the earlier chunks are read too.
            (stage.builder, start) = (Builder::start(core, first, owner.cloned()), first);
        }
        stage.n_bytes += n_bytes as u64;
        match (&mut stage.builder, owner) {
            (Some(builder), _) => builder.add(start..LogIndex(index.0 + 1), n_bytes == 0),
            // The commit then reads the chunks itself.
            (None, Some(owner)) => _ = owner.send_replace(Some(Ok(()))),
            (None, None) => {}
        }
    }

    /// Ends a stage with a commit record or a discard.
    pub(crate) fn end(&mut self, core: &Core, first: LogIndex, last: LogIndex) -> Option<Builder> {
        self.owners.remove(&first);
        let Stage { n_bytes, builder } = self.open.remove(&first)?;
        // Checkpoints during the stage could not purge its chunks.
        core.log_bytes.fetch_add(n_bytes, std::sync::atomic::Ordering::Relaxed);
        self.ended.push(Ended { first, last, n_bytes });
        builder
    }

    /// Returns the size of the largest transaction that followers may still be fetching.
    pub(crate) fn largest_bytes(&self) -> u64 {
        self.ended.iter().map(|it| it.n_bytes).max().unwrap_or(0)
    }

    /// Returns how far the log may be purged if it is still read after `index`. A commit record
    /// needs its chunks.
    pub(crate) fn purge_limit(&mut self, index: LogIndex) -> LogIndex {
        self.ended.retain(|it| it.last > index);
        let needed = self.ended.iter().map(|it| LogIndex(it.first.0 - 1));
        needed.fold(self.before_open(index), LogIndex::min)
    }

    /// Returns the entry before the first open stage, at most `index`.
    pub(crate) fn before_open(&self, index: LogIndex) -> LogIndex {
        self.open.keys().next().map_or(index, |first| index.min(LogIndex(first.0 - 1)))
    }
}

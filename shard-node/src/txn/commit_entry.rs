//! Builds a transaction's log entry: its rows and the accompanying metadata.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use cortex_shard_api::{StorageId, descriptor::Fence, notifications::Notification};
use smallvec::SmallVec;

use super::{Follows, Txn, write_set::FinalWrite};
use crate::{
    entry::OpWriter,
    fences::{self, Excused, FenceKey, Used},
    moves::Step,
    reference_copies::{Linked, position_op},
    stats::{Delta, DeltaSum},
    storage::{Op, stored_size},
};

/// The metadata that a transaction logs besides its rows.
pub(super) struct CommitMetadata {
    /// The table and map versions that the transaction wrote with.
    pub used: SmallVec<[Used; 2]>,
    /// Fences that it raises, each with the highest version of all its statements.
    pub fences: BTreeMap<FenceKey, u64>,
    /// The keys of `fences` that also reject the commits of earlier writes.
    strict: BTreeSet<FenceKey>,
    /// Minimum versions that apply to other transactions from now on, without being logged.
    pub versions: BTreeMap<FenceKey, u64>,
    pub copied: BTreeSet<StorageId>,
    pub follows: Option<Follows>,
    pub moving: Option<Step>,
    pub notifications: Vec<Notification>,
}

impl CommitMetadata {
    /// Extracts the metadata from a committing transaction.
    pub fn by(txn: &Txn) -> CommitMetadata {
        let mut state = txn.state.lock();
        let mut fences = BTreeMap::new();
        let mut strict = BTreeSet::new();
        for (_, fence) in state.fences.drain(..) {
            let (key, version) = FenceKey::of(fence);
            if !matches!(fence, Fence::Privileges { .. }) {
                strict.insert(key);
            }
            let raised = fences.entry(key).or_insert(version);
            *raised = version.max(*raised);
        }
        CommitMetadata {
            used: state.used.clone(),
            fences,
            strict,
            versions: state.take_versions(),
            copied: std::mem::take(&mut state.copied),
            follows: state.follows,
            moving: state.moving.take(),
            notifications: std::mem::take(&mut state.notifications),
        }
    }

    /// Returns the table of a fence if only its privileges change.
    pub fn excused_by(&self, key: FenceKey) -> Excused {
        let FenceKey::Shape(table) = key else { return None };
        let is_strict = self.strict.contains(&key) || self.versions.contains_key(&key);
        (!is_strict).then(|| std::sync::Arc::new([table].into()))
    }
}

/// Writes the entries of a commit, whether they are one or many.
pub(super) struct CommitEntry<'l> {
    linked: &'l Linked,
    left: &'l CommitMetadata,
    /// The position of a move after this step, or the changes to the queue of notifications.
    others: Vec<Op>,
    sums: DeltaSum,
}

impl CommitEntry<'_> {
    pub fn new<'l>(
        linked: &'l Linked,
        left: &'l CommitMetadata,
        others: Vec<Op>,
    ) -> CommitEntry<'l> {
        CommitEntry { linked, left, others, sums: DeltaSum::default() }
    }

    /// Writes the part before the first row: the link that followers of reference tables navigate
    /// by.
    pub fn begin(&self, writer: &mut OpWriter) {
        self.linked.write(&self.left.copied, writer);
    }

    /// Writes one row or index entry. A follower of another shard has them as stored there,
    /// including their versions.
    pub fn push(&self, writer: &mut OpWriter, write: &FinalWrite) {
        match self.left.follows {
            Some(_) => writer.push_stored(write.keyspace, &write.key, write.value.as_deref()),
            None => writer.push(write.keyspace, &write.key, write.value.as_deref()),
        }
    }

    /// Writes the part after the last row.
    pub fn end(&self, writer: &mut OpWriter) {
        fences::ops(&self.left.fences).for_each(|op| writer.put(&op));
        self.others.iter().for_each(|op| writer.put(op));
        if let Some(follows) = &self.left.follows {
            writer.put(&position_op(follows.source, follows.to, follows.opening));
        }
    }

    /// Adds a write's effect on the row and byte counts.
    pub fn count(&mut self, write: &FinalWrite) {
        let size = |value: &Bytes| match self.left.follows {
            Some(_) => (write.key.len() + value.len()) as u64,
            None => stored_size(write.keyspace, &write.key, value),
        };
        self.sums.add(&write.key, write.base, write.value.as_ref().map(size));
    }

    pub fn sums(&mut self) -> Vec<Delta> {
        std::mem::take(&mut self.sums).finish()
    }
}

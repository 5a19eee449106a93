//! Builds a transaction's log entry: its rows and the accompanying metadata.

use std::{
    collections::{BTreeMap, BTreeSet},
    ops::ControlFlow,
    sync::Arc,
};

use bytes::Bytes;
use cortex_shard_api::{StorageId, commits::CommitNote, notifications::Notification};
use parking_lot::RwLock;
use smallvec::SmallVec;

use super::{
    Follows, Txn,
    staging::Staged,
    write_set::{FinalWrite, FinalWrites, WriteSet},
};
use crate::{
    entry::OpWriter,
    fences::{self, Excused, FenceKey, Used},
    moves::Step,
    reference_copies::{Linked, position_op},
    stats::{Delta, DeltaSum},
    storage::{Op, StorageError, stored_size},
};

/// The metadata that a transaction logs besides its rows.
pub(super) struct CommitMetadata {
    /// The table and map versions that the transaction wrote with.
    pub used: SmallVec<Used, 2>,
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
    pub has_marker: bool,
    pub note: CommitNote,
    pub response: Vec<u8>,
    staged: Option<Staged>,
}

impl CommitMetadata {
    /// Extracts the metadata from a committing transaction.
    pub fn by(txn: &Txn) -> CommitMetadata {
        let mut state = txn.state.lock();
        let mut fences = BTreeMap::new();
        let strict = state.strict_fences();
        for (_, fence) in state.fences.drain(..) {
            let (key, version) = FenceKey::of(fence);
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
            has_marker: state.has_marker,
            note: std::mem::take(&mut state.note),
            response: std::mem::take(&mut state.response),
            staged: state.staged.take(),
        }
    }

    /// Returns the table of a fence if only its privileges change.
    pub fn excused_by(&self, key: FenceKey) -> Excused {
        let FenceKey::Shape(table) = key else { return None };
        let is_strict = self.strict.contains(&key) || self.versions.contains_key(&key);
        (!is_strict).then(|| Arc::new([table].into()))
    }
}

/// Writes the metadata of a commit.
pub(super) struct CommitEntry<'l> {
    linked: &'l Linked,
    left: &'l CommitMetadata,
    /// The position of a move after this step, a commit marker, queued notifications, or a note.
    others: Vec<Op>,
    /// The header of its row changes, and their new definitions.
    header: Vec<Op>,
}

impl CommitEntry<'_> {
    pub fn new<'l>(
        linked: &'l Linked,
        left: &'l CommitMetadata,
        others: Vec<Op>,
        header: Vec<Op>,
    ) -> CommitEntry<'l> {
        CommitEntry { linked, left, others, header }
    }

    /// Returns the commit record, if the rows are already in the log.
    pub fn of_staged(&self) -> Option<Bytes> {
        let staged = self.left.staged.as_ref()?;
        let mut writer = OpWriter::staged_commit(staged.first, staged.n_chunks, &staged.deltas);
        self.begin(&mut writer);
        self.end(&mut writer);
        Some(writer.finish())
    }

    /// Writes the part before the first row: the link that followers of reference tables navigate
    /// by, and the header that the readers of row changes do.
    pub fn begin(&self, writer: &mut OpWriter) {
        self.linked.write(&self.left.copied, writer);
        self.header.iter().for_each(|op| writer.put(op));
    }

    /// Writes the part after the last row.
    pub fn end(&self, writer: &mut OpWriter) {
        fences::ops(&self.left.fences).for_each(|op| writer.put(&op));
        self.others.iter().for_each(|op| writer.put(op));
        if let Some(follows) = &self.left.follows {
            writer.put(&position_op(follows.source, follows.to, follows.opening));
        }
    }
}

/// Writes the rows and index entries of a commit, and sums their effect on the counts.
pub(super) struct CommitRows {
    set: Arc<RwLock<WriteSet>>,
    writes: FinalWrites,
    /// A follower of another shard has the rows as stored there, including their versions.
    are_stored: bool,
    sums: DeltaSum,
    /// The number of blocks of row changes that were written.
    n_blocks: usize,
}

impl CommitRows {
    pub fn new(txn: &Txn) -> Result<CommitRows, StorageError> {
        let are_stored = txn.state.lock().follows.is_some();
        let writes = txn.writes.write().final_writes()?;
        let (set, sums) = (txn.writes.clone(), DeltaSum::default());
        Ok(CommitRows { set, writes, are_stored, sums, n_blocks: 0 })
    }

    /// Fills the writer up to `n_bytes`. Returns false if the rows have ended before that.
    pub fn fill(&mut self, writer: &mut OpWriter, n_bytes: usize) -> Result<bool, StorageError> {
        self.writes.resume(&self.set.read(), |FinalWrite { keyspace, key, value, base }| {
            let size = if self.are_stored {
                writer.push_stored(keyspace, key, value);
                value.map(|value| (key.len() + value.len()) as u64)
            } else {
                writer.push(keyspace, key, value);
                value.map(|value| stored_size(keyspace, key, value))
            };
            self.sums.add((keyspace, key), base, size);
            if writer.len() < n_bytes { ControlFlow::Continue(()) } else { ControlFlow::Break(()) }
        })
    }

    /// Writes the next block of row changes, if there is one, into an empty chunk.
    pub fn fill_changes(&mut self, writer: &mut OpWriter) -> Result<(), StorageError> {
        if let Some(block) = self.set.read().changes().block(self.n_blocks)? {
            writer.push_changes(&block);
            self.n_blocks += 1;
        }
        Ok(())
    }

    /// Writes all row changes into an empty entry. A transaction with many of them is staged.
    pub fn put_changes(&self, writer: &mut OpWriter) -> Result<(), StorageError> {
        writer.push_changes(&self.set.read().changes().whole()?);
        Ok(())
    }

    pub fn revision(&self) -> u64 {
        self.writes.revision
    }

    pub fn deltas(self) -> Vec<Delta> {
        self.sums.finish()
    }
}

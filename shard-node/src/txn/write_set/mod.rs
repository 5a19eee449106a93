//! A transaction's uncommitted writes in a shard: private, ordered and undoable.
//!
//! ```text
//!  for each table and index:   buffer (memory) ──spill──► run, run, ... (disk)
//!  for each write:             epoch: a reader pinned at p sees the writes with epoch <= p
//!                              mark:  rollback_to(m) removes the writes with mark >= m
//! ```
//!
//! A write also records the size of the committed value, as its writer saw it under the key's lock.
//! The exact counts of `stats` are derived from these sizes.

mod buffer;
mod changes;
mod cursor;
mod file;
mod final_writes;
mod locator;
mod merge;
mod run;
mod spilled;
mod summary;
#[cfg(test)]
mod tests;
mod version;

use std::{
    ops::ControlFlow,
    path::PathBuf,
    sync::{Arc, Weak},
};

use bytes::Bytes;

use self::{
    buffer::Buffer,
    file::SpillFile,
    run::Run,
    spilled::Spilled,
    version::{Origin, Value},
};
pub(crate) use self::{
    changes::ChangeBuffer,
    cursor::WriteCursor,
    final_writes::{FinalWrite, FinalWrites},
    version::{NEWEST, Visibility},
};
use super::removals::Removed;
use crate::{
    budget::WriteSetMemory,
    storage::{KeyRange, Keyspace, StorageError, after, key_word::word_at},
};

/// Memory of one transaction's writes in one shard, before they go to disk.
pub(crate) const WRITE_SET_BYTES_MAX: usize = 48 << 20;

/// Runs share a file up to this size, or up to this part of the set. More files return the space of
/// an undone statement sooner, and each takes a descriptor.
const FILE_BYTES_MIN: u64 = 64 << 20;
const FILE_PART: u64 = 4;

/// A larger spill would delay the other connections of its thread.
const LONG_SPILL_BYTES: usize = 1 << 20;

/// The writes to one table or index. It is never empty.
struct Part {
    id: u64,
    keyspace: Keyspace,
    buffer: Buffer,
    spilled: Option<Box<Spilled>>,
}

impl Part {
    fn any_key(&self) -> &[u8] {
        self.runs().first().map_or_else(|| self.buffer.key(0), |run| run.bounds().0)
    }

    fn runs(&self) -> &[Run] {
        self.spilled.as_ref().map_or(&[], |spilled| spilled.runs())
    }
}

/// Returns the keyspace and the storage ID of a key, as a number in their order.
fn part_of(keyspace: Keyspace, key: &[u8]) -> u64 {
    (keyspace as u64) << 32 | word_at(key, 0) >> 32
}

/// A transaction's write set. Shared between the transaction and pinned readers behind a lock.
pub(crate) struct WriteSet {
    /// In the order of their IDs.
    parts: Vec<Part>,
    epoch: u64,
    /// The memory of the buffers.
    bytes: usize,
    budget: usize,
    memory: WriteSetMemory,
    /// Changes with the runs, so that cursors seek again.
    generation: u64,
    /// Changes with each write, undo and spill.
    revision: u64,
    directory: PathBuf,
    /// The file of the newest run.
    file: Weak<SpillFile>,
    pub(crate) removed: Removed,
    changes: ChangeBuffer,
}

impl WriteSet {
    pub(crate) fn new(directory: PathBuf, budget: usize) -> WriteSet {
        let (parts, memory, file, removed, changes) = Default::default();
        WriteSet {
            parts,
            epoch: 0,
            bytes: 0,
            budget,
            memory,
            generation: 0,
            revision: 0,
            directory,
            file,
            removed,
            changes,
        }
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.parts.is_empty()
    }

    pub(crate) fn revision(&self) -> u64 {
        self.revision
    }

    pub(crate) fn n_writes(&self) -> usize {
        let runs = self.parts.iter().flat_map(Part::runs).map(Run::n_writes);
        runs.chain(self.parts.iter().map(|part| part.buffer.len())).sum()
    }

    /// Returns about the most bytes that the commit will log.
    pub(crate) fn log_bytes(&self) -> u64 {
        let runs = self.parts.iter().filter_map(|part| Some(part.spilled.as_ref()?.log_bytes));
        let buffers = self.parts.iter().map(|part| part.buffer.log_bytes());
        runs.chain(buffers).sum::<u64>() + self.changes.len()
    }

    /// Pins the writes that a new reader may see, even while the transaction continues.
    pub(crate) fn pin(&mut self) -> Visibility {
        // A statement that writes while it reads must never meet its own rows.
        self.epoch += 1;
        Visibility { epoch: self.epoch - 1, command: None }
    }

    fn position(&self, keyspace: Keyspace, key: &[u8]) -> Result<usize, usize> {
        self.parts.binary_search_by_key(&part_of(keyspace, key), |part| part.id)
    }

    /// Writes one key. `committed` is the stored size of what is committed under it. It counts only
    /// for the key's first write.
    pub(crate) fn put(
        &mut self,
        keyspace: Keyspace,
        key: &[u8],
        value: Option<&Bytes>,
        mark: u32,
        committed: Option<u64>,
    ) {
        let value = value.map_or(Value::Deleted, Value::Shared);
        self.write(keyspace, key, value, mark, committed.unwrap_or(0) as u32);
    }

    /// Like `put`, for a row in a buffer that the caller reuses.
    pub(crate) fn put_row(&mut self, key: &[u8], row: &[u8], mark: u32, committed: Option<u64>) {
        self.write(Keyspace::Rows, key, Value::Inline(row), mark, committed.unwrap_or(0) as u32);
    }

    #[inline]
    fn write(&mut self, keyspace: Keyspace, key: &[u8], value: Value<'_>, mark: u32, base: u32) {
        let at = self.position(keyspace, key).unwrap_or_else(|at| {
            let (id, buffer) = (part_of(keyspace, key), Buffer::default());
            self.parts.insert(at, Part { id, keyspace, buffer, spilled: None });
            at
        });
        let buffer = &mut self.parts[at].buffer;
        self.bytes -= buffer.memory();
        buffer.push(key, value, Origin { epoch: self.epoch, mark, base });
        self.bytes += buffer.memory();
        self.revision += 1;
    }

    /// Moves writes to disk if they exceed the set's budget or its statement's, or memory is short.
    pub(crate) fn maybe_spill(&mut self) -> Result<(), StorageError> {
        if !self.memory.must_spill(self.bytes) && self.bytes < self.budget {
            return Ok(());
        }
        // Small buffers stay. Together they have less than a quarter of the memory.
        let least = self.bytes / (4 * self.parts.len()).max(1);
        self.spill(|part| part.buffer.memory() >= least)
    }

    /// Like `maybe_spill`, for a set whose first lookups must be quick too.
    pub(crate) fn spill_for_lookups(&mut self) -> Result<(), StorageError> {
        let before = self.generation;
        self.maybe_spill()?;
        if self.generation == before {
            return Ok(());
        }
        let mut spilled = self.parts.iter_mut().filter_map(|part| part.spilled.as_mut());
        spilled.try_for_each(|spilled| spilled.limit_overlaps(&self.directory))
    }

    fn spill(&mut self, is_chosen: impl Fn(&Part) -> bool) -> Result<(), StorageError> {
        let is_chosen = |part: &Part| is_chosen(part) && !part.buffer.is_empty();
        if !self.parts.iter().any(is_chosen) {
            return Ok(());
        }
        if self.bytes >= LONG_SPILL_BYTES {
            cortex_limits::threads::hand_over();
        }
        let file_bytes = (self.log_bytes() / FILE_PART).max(FILE_BYTES_MIN);
        let file = self.file.upgrade().filter(|file| file.len() < file_bytes);
        let file = file.map_or_else(|| SpillFile::create(&self.directory), Ok)?;
        self.file = Arc::downgrade(&file);
        self.generation += 1;
        self.revision += 1;
        for part in self.parts.iter_mut().filter(|part| is_chosen(part)) {
            let run = Run::write(&part.buffer, &file)?;
            part.spilled.get_or_insert_default().push(run);
            self.bytes -= std::mem::take(&mut part.buffer).memory();
            self.memory.resize(self.bytes);
        }
        Ok(())
    }

    /// Visits the writes of a key, the newest first. It may leave out those before the mark `first`.
    fn versions<T>(
        &self,
        (keyspace, key): (Keyspace, &[u8]),
        first: u32,
        mut visit: impl FnMut(Origin, Value<'_>) -> ControlFlow<T>,
    ) -> Result<Option<T>, StorageError> {
        let Ok(at) = self.position(keyspace, key) else { return Ok(None) };
        let Part { buffer, spilled, .. } = &self.parts[at];
        match (buffer.versions(key, &mut visit).break_value(), spilled) {
            (None, Some(spilled)) => spilled.versions(&self.directory, (key, first), &mut visit),
            (found, _) => Ok(found),
        }
    }

    /// Returns the transaction's write of a key: `None` if there is none, `Some(None)` for a
    /// delete.
    pub(crate) fn get(
        &self,
        keyspace: Keyspace,
        key: &[u8],
        visibility: Visibility,
    ) -> Result<Option<Option<Bytes>>, StorageError> {
        let found =
            self.versions((keyspace, key), 0, |origin, value| match visibility.shows(origin) {
                true => ControlFlow::Break(value.load()),
                false => ControlFlow::Continue(()),
            });
        found?.transpose()
    }

    /// Returns the mark of the first write under a key with the mark `first` or a later one.
    pub(crate) fn first_mark_since(
        &self,
        keyspace: Keyspace,
        key: &[u8],
        first: u32,
    ) -> Result<Option<u32>, StorageError> {
        let mut found = None;
        self.versions((keyspace, key), first, |origin, _| {
            if origin.mark < first {
                return ControlFlow::Break(());
            }
            found = Some(origin.mark);
            ControlFlow::Continue(())
        })?;
        Ok(found)
    }

    pub(crate) fn is_written_twice(
        &self,
        keyspace: Keyspace,
        key: &[u8],
    ) -> Result<bool, StorageError> {
        let mut is_second = false;
        let visit = |_, _: Value<'_>| match std::mem::replace(&mut is_second, true) {
            true => ControlFlow::Break(()),
            false => ControlFlow::Continue(()),
        };
        Ok(self.versions((keyspace, key), 0, visit)?.is_some())
    }

    /// True if no key from `first` to `last`, of one storage, was written. False if that is costly
    /// to tell, which it never is for a load in key order.
    pub(crate) fn is_free(&self, keyspace: Keyspace, first: &Bytes, last: &Bytes) -> bool {
        let Ok(at) = self.position(keyspace, first) else { return true };
        let range = KeyRange { start: first.clone(), end: Some(after(last)) };
        let part = &self.parts[at];
        part.buffer.is_free(&range) && !part.runs().iter().any(|run| run.overlaps(&range))
    }

    /// Returns the first key that was written in a range within one storage.
    pub(crate) fn first_key(
        &self,
        keyspace: Keyspace,
        range: &KeyRange,
    ) -> Result<Option<Vec<u8>>, StorageError> {
        let Some(at) = self.position(keyspace, &range.start).ok().filter(|_| !range.is_empty())
        else {
            return Ok(None);
        };
        let spilled = merge::Merge::new(self.parts[at].runs(), (range, false), NEWEST)?.current;
        let mut keys = Vec::from_iter(spilled.map(|it| it.key).filter(|key| range.contains(key)));
        let _ = self.parts[at].buffer.range((range, false), NEWEST, |key, _| {
            keys.push(key.to_vec());
            ControlFlow::Break(())
        });
        Ok(keys.into_iter().min())
    }

    /// Undoes everything with this mark or a later one.
    pub(crate) fn rollback_to(&mut self, mark: u32) {
        self.removed.rollback_to(mark);
        self.revision += u64::from(self.changes.rollback_to(mark));
        let before = (std::mem::take(&mut self.bytes), self.generation);
        self.parts.retain_mut(|Part { buffer, spilled, .. }| {
            buffer.rollback_to(mark);
            self.bytes += buffer.memory();
            self.generation += u64::from(spilled.as_mut().is_some_and(|it| it.rollback_to(mark)));
            spilled.take_if(|spilled| spilled.runs().is_empty());
            !buffer.is_empty() || spilled.is_some()
        });
        self.memory.resize(self.bytes);
        self.revision += u64::from(before != (self.bytes, self.generation));
    }
}

//! A transaction's uncommitted writes in a shard: private, ordered and undoable.
//!
//! This module has the in-memory set, its pins (the part that an open snapshot sees), and undo by
//! mark. Once the set outgrows its budget, it is merged with sorted runs on disk (`spill`). Locks,
//! constraints and the commit are handled elsewhere.
//!
//! ```text
//!  key ──► versions [(epoch, mark, value | deleted), ...]    newest last
//!           │ epoch: counts pins; a reader pinned at p sees versions with epoch <= p
//!           └ mark:  statement or savepoint; rollback_to(m) removes versions with mark >= m
//! ```
//!
//! Each key also records the size of its committed value, as its first writer saw it under the
//! key's lock. The exact counts of `stats` are derived from these sizes.

use std::{collections::VecDeque, ops::Bound, path::PathBuf, sync::Arc};

use bytes::{Bytes, BytesMut};
use cortex_limits::{Monitor, process};
use parking_lot::RwLock;
use smallvec::{SmallVec, smallvec};

use super::{
    spill::{Run, RunReader, RunWriter},
    write_map::WriteMap,
};
use crate::storage::{KeyRange, Keyspace, StorageError};

/// Memory of one transaction's writes in one shard, before they go to disk.
pub(crate) const WRITE_SET_BYTES_MAX: usize = 48 << 20;

/// What the maps cost per key besides its bytes.
const ENTRY_OVERHEAD_BYTES: usize = 160;

/// Keys share allocations, which grow with the set up to this size.
const KEYS_BYTES_MAX: usize = 32 << 10;

/// Entries that a cursor copies under the lock at a time.
const CURSOR_ENTRIES: usize = 256;

/// The part of a write set that a reader sees.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Visibility {
    epoch: u64,
    /// The first mark that is hidden.
    command: Option<u32>,
}

impl Visibility {
    pub(crate) fn before(self, command: Option<u32>) -> Visibility {
        Visibility { command, ..self }
    }

    fn shows(self, version: &Version) -> bool {
        version.epoch <= self.epoch && self.command.is_none_or(|command| version.mark < command)
    }
}

/// Shows all writes, also later ones.
pub(crate) const NEWEST: Visibility = Visibility { epoch: u64::MAX, command: None };

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Version {
    pub epoch: u64,
    pub mark: u32,
    /// `None` deletes.
    pub value: Option<Bytes>,
}

/// One key's writes.
#[derive(Clone, Debug)]
pub(crate) struct Written {
    /// Stored size of the committed value, or `None` if there is none.
    pub base: Option<u64>,
    pub versions: SmallVec<[Version; 1]>,
}

impl Written {
    fn visible(&self, visibility: Visibility) -> Option<&Version> {
        self.versions.iter().rev().find(|version| visibility.shows(version))
    }
}

/// The final state of one key, as the commit sees it.
#[derive(Clone, Debug)]
pub(crate) struct FinalWrite {
    pub keyspace: Keyspace,
    pub key: Bytes,
    pub value: Option<Bytes>,
    pub base: Option<u64>,
}

/// A transaction's write set. Shared between the transaction and pinned readers behind a lock.
pub(crate) struct WriteSet {
    maps: [WriteMap; 2],
    /// Versions in the order they were written, for `rollback_to`; those in runs are not in it.
    undo: Vec<(u32, Keyspace, Bytes)>,
    /// Buffer for the next keys.
    keys: BytesMut,
    epoch: u64,
    bytes: usize,
    budget: usize,
    runs: Vec<Arc<Run>>,
    /// Changes whenever `runs` changes, so that cursors seek again.
    generation: u64,
    /// Where runs go.
    directory: PathBuf,
}

/// The two keyspaces that transactions write.
fn slot(keyspace: Keyspace) -> usize {
    match keyspace {
        Keyspace::Rows => 0,
        Keyspace::Index => 1,
        Keyspace::Kv | Keyspace::Meta => unreachable!("transactions write rows and index entries"),
    }
}

const WRITTEN_KEYSPACES: [Keyspace; 2] = [Keyspace::Rows, Keyspace::Index];

impl WriteSet {
    pub(crate) fn new(directory: PathBuf, budget: usize) -> WriteSet {
        WriteSet {
            maps: Default::default(),
            undo: Vec::new(),
            keys: BytesMut::new(),
            epoch: 0,
            bytes: 0,
            budget,
            runs: Vec::new(),
            generation: 0,
            directory,
        }
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.maps.iter().all(WriteMap::is_empty) && self.runs.is_empty()
    }

    /// Returns the bytes in memory and on disk: approximately what the commit will log.
    pub(crate) fn total_bytes(&self) -> u64 {
        self.bytes as u64 + self.runs.iter().map(|run| run.bytes()).sum::<u64>()
    }

    /// Returns the bytes that the commit will log, without the set's own overhead.
    pub(crate) fn log_bytes(&self) -> u64 {
        let n_keys: usize = self.maps.iter().map(WriteMap::len).sum();
        self.total_bytes().saturating_sub((n_keys * ENTRY_OVERHEAD_BYTES) as u64)
    }

    /// Pins the writes that a new reader may see, even while the transaction continues.
    pub(crate) fn pin(&mut self) -> Visibility {
        // Always a new epoch for later writes: a statement that writes while it reads must never meet its own rows.
        let epoch = self.epoch;
        self.epoch += 1;
        Visibility { epoch, command: None }
    }

    /// Writes one key. `committed` is the stored size of what is committed under it; it counts the first time only.
    pub(crate) fn put(
        &mut self,
        keyspace: Keyspace,
        key: Bytes,
        value: Option<Bytes>,
        mark: u32,
        committed: Option<u64>,
    ) -> Result<(), StorageError> {
        self.write((keyspace, &key), value, mark, |runs| {
            for run in runs.iter().rev() {
                if let Some(written) = run.get(keyspace, &key)? {
                    return Ok(written.base);
                }
            }
            Ok(committed)
        })
    }

    /// Writes a key under which nothing is committed, so that no run has to be searched.
    pub(crate) fn put_uncommitted(
        &mut self,
        keyspace: Keyspace,
        key: &[u8],
        value: Bytes,
        mark: u32,
    ) -> Result<(), StorageError> {
        self.write((keyspace, key), Some(value), mark, |_| Ok(None))
    }

    /// Writes ascending keys under which nothing is committed straight to disk.
    pub(crate) fn put_run<'e>(
        &mut self,
        keyspace: Keyspace,
        entries: impl ExactSizeIterator<Item = (&'e [u8], &'e [u8])>,
        mark: u32,
    ) -> Result<(), StorageError> {
        // Whatever is in memory counts as newer than all runs.
        if !self.maps.iter().all(WriteMap::is_empty) {
            self.spill()?;
        }
        let mut writer = RunWriter::create(&self.directory, entries.len())?;
        for (key, value) in entries {
            let version = (self.epoch, mark, Some(value));
            writer.push_versions((keyspace, key), None, [version].into_iter())?;
        }
        self.runs.push(Arc::new(writer.finish()?));
        self.generation += 1;
        Ok(())
    }

    /// `base` finds `Written::base` of a key that is not in memory.
    fn write(
        &mut self,
        (keyspace, key): (Keyspace, &[u8]),
        value: Option<Bytes>,
        mark: u32,
        base: impl FnOnce(&[Arc<Run>]) -> Result<Option<u64>, StorageError>,
    ) -> Result<(), StorageError> {
        let n_bytes = value.as_ref().map_or(0, Bytes::len);
        let version = Version { epoch: self.epoch, mark, value };
        let [rows, index] = &mut self.maps;
        let map = if slot(keyspace) == 0 { rows } else { index };
        match map.get_mut(key) {
            Some(written) => {
                self.bytes += n_bytes;
                match written.versions.last_mut() {
                    Some(last) if last.mark == mark && last.epoch == version.epoch => {
                        self.bytes -= last.value.as_ref().map_or(0, Bytes::len);
                        *last = version;
                    }
                    Some(_) | None => {
                        written.versions.push(version);
                        self.undo.push((mark, keyspace, Bytes::copy_from_slice(key)));
                    }
                }
            }
            None => {
                let base = base(&self.runs)?;
                self.bytes += n_bytes + key.len() + ENTRY_OVERHEAD_BYTES;
                // A copy, because the key may be a slice of a storage block.
                if self.keys.capacity() < key.len() {
                    let bytes = (self.bytes / 2).min(KEYS_BYTES_MAX).max(key.len());
                    self.keys = BytesMut::with_capacity(bytes);
                }
                self.keys.extend_from_slice(key);
                let key = self.keys.split().freeze();
                self.undo.push((mark, keyspace, key.clone()));
                map.insert(key, Written { base, versions: smallvec![version] });
            }
        }
        Ok(())
    }

    /// Moves the set to disk if it exceeds its own budget or its statement's, or memory is short.
    pub(crate) fn maybe_spill(&mut self) -> Result<(), StorageError> {
        /// A smaller set is not worth a run on disk.
        const EARLY_BYTES_MIN: usize = 4 << 20;
        let is_early = self.bytes >= EARLY_BYTES_MIN
            && (Monitor::current().is_some_and(|it| self.bytes >= it.budget())
                || process::is_short());
        if is_early || self.bytes >= self.budget { self.spill() } else { Ok(()) }
    }

    fn spill(&mut self) -> Result<(), StorageError> {
        let n_keys = self.maps.iter().map(WriteMap::len).sum();
        let mut writer = RunWriter::create(&self.directory, n_keys)?;
        for keyspace in WRITTEN_KEYSPACES {
            let Some(map) = self.maps.get(slot(keyspace)) else { continue };
            for (key, written) in map.iter() {
                writer.push(keyspace, key, written)?;
            }
        }
        self.runs.push(Arc::new(writer.finish()?));
        self.maps = Default::default();
        self.undo.clear();
        self.bytes = 0;
        self.generation += 1;
        Ok(())
    }

    /// Returns the transaction's write of a key: `None` if there is none, `Some(None)` for a
    /// delete.
    pub(crate) fn get(
        &self,
        keyspace: Keyspace,
        key: &[u8],
        visibility: Visibility,
    ) -> Result<Option<Option<Bytes>>, StorageError> {
        let written = self.maps.get(slot(keyspace)).and_then(|map| map.get(key));
        if let Some(version) = written.and_then(|written| written.visible(visibility)) {
            return Ok(Some(version.value.clone()));
        }
        for run in self.runs.iter().rev() {
            if let Some(written) = run.get(keyspace, key)?
                && let Some(version) = written.visible(visibility)
            {
                return Ok(Some(version.value.clone()));
            }
        }
        Ok(None)
    }

    /// Returns true if no key from `first` to `last` was written. Runs are checked only by their
    /// key bounds, which a load in key order has already passed.
    pub(crate) fn is_free(&self, keyspace: Keyspace, first: &Bytes, last: &Bytes) -> bool {
        let map = &self.maps[slot(keyspace)];
        map.range(Bound::Included(first), Bound::Included(last)).next().is_none()
            && self.runs.iter().all(|run| run.is_outside(keyspace, first, Some(last)))
    }

    /// Returns the mark of the first write under a key with the mark `first` or a later one.
    pub(crate) fn first_mark_since(
        &self,
        keyspace: Keyspace,
        key: &[u8],
        first: u32,
    ) -> Result<Option<u32>, StorageError> {
        let find = |written: &Written| {
            written.versions.iter().rev().map(|it| it.mark).take_while(|it| *it >= first).last()
        };
        for run in self.runs.iter().filter(|run| run.last_mark() >= first) {
            if let Some(mark) = run.get(keyspace, key)?.as_ref().and_then(find) {
                return Ok(Some(mark));
            }
        }
        Ok(self.maps.get(slot(keyspace)).and_then(|map| map.get(key)).and_then(find))
    }

    /// Undoes everything with this mark or a later one.
    pub(crate) fn rollback_to(&mut self, mark: u32) {
        while self.undo.last().is_some_and(|(m, _, _)| *m >= mark) {
            let Some((_, keyspace, key)) = self.undo.pop() else { break };
            let Some(map) = self.maps.get_mut(slot(keyspace)) else { continue };
            let Some(written) = map.get_mut(&key) else { continue };
            if let Some(version) = written.versions.pop() {
                self.bytes =
                    self.bytes.saturating_sub(version.value.map_or(0, |value| value.len()));
            }
            if written.versions.is_empty() {
                self.bytes = self.bytes.saturating_sub(key.len() + ENTRY_OVERHEAD_BYTES);
                map.remove(&key);
            }
        }
        if self.runs.iter().any(|run| run.last_mark() >= mark) {
            self.runs.retain_mut(|run| {
                if run.first_mark() >= mark {
                    return false;
                }
                if run.last_mark() >= mark {
                    *run = Arc::new(run.without_marks_from(mark));
                }
                true
            });
            self.generation += 1;
        }
    }

    /// Every key's final state, in (keyspace, key) order. The set must not change meanwhile: the commit owns it.
    pub(crate) fn final_writes(
        &self,
    ) -> Result<impl Iterator<Item = Result<FinalWrite, StorageError>> + '_, StorageError> {
        let mut sources: Vec<Source<'_>> = Vec::new();
        for run in &self.runs {
            sources.push(Box::new(run.read_from(Keyspace::Rows, &[])?));
        }
        let memory = WRITTEN_KEYSPACES.into_iter().flat_map(|keyspace| {
            let map = self.maps.get(slot(keyspace)).into_iter().flat_map(WriteMap::iter);
            map.map(move |(key, written)| Ok((keyspace, key.clone(), written.clone())))
        });
        sources.push(Box::new(memory));
        let merge = Merge::new(sources)?;
        Ok(merge.filter_map(|merged| {
            let (keyspace, key, written) = match merged {
                Ok(merged) => merged,
                Err(error) => return Some(Err(error)),
            };
            let version = written.visible(NEWEST)?.clone();
            // Written and deleted again: nothing happened.
            if version.value.is_none() && written.base.is_none() {
                return None;
            }
            Some(Ok(FinalWrite { keyspace, key, value: version.value, base: written.base }))
        }))
    }
}

type SourceItem = (Keyspace, Bytes, Written);
type Source<'a> = Box<dyn Iterator<Item = Result<SourceItem, StorageError>> + Send + 'a>;

/// Merges ordered sources, older first; a key in several comes out once, with all its versions in order.
struct Merge<'a> {
    sources: Vec<(Option<SourceItem>, Source<'a>)>,
    /// Positions of the sources that have a head, by descending key and then by ascending age.
    order: Vec<usize>,
}

impl<'a> Merge<'a> {
    fn new(sources: Vec<Source<'a>>) -> Result<Merge<'a>, StorageError> {
        let mut merge = Merge { sources: Vec::new(), order: Vec::new() };
        for (position, mut source) in sources.into_iter().enumerate() {
            let head = source.next().transpose()?;
            merge.sources.push((head, source));
            merge.enqueue(position);
        }
        Ok(merge)
    }

    /// Returns the item of each source that was read but not consumed.
    fn into_heads(self) -> Vec<Option<SourceItem>> {
        self.sources.into_iter().map(|(head, _)| head).collect()
    }

    fn rank(&self, source: usize) -> Option<((Keyspace, &Bytes), usize)> {
        self.sources[source].0.as_ref().map(|(keyspace, key, _)| ((*keyspace, key), source))
    }

    fn enqueue(&mut self, source: usize) {
        let Some(rank) = self.rank(source) else { return };
        let is_later = |other: &usize| self.rank(*other) > Some(rank);
        // In a load in key order, the same source stays first.
        let position = match self.order.last().is_none_or(is_later) {
            true => self.order.len(),
            false => self.order.partition_point(is_later),
        };
        self.order.insert(position, source);
    }

    fn take_first(&mut self) -> Result<Option<SourceItem>, StorageError> {
        let Some(position) = self.order.pop() else { return Ok(None) };
        let (head, source) = &mut self.sources[position];
        let item = std::mem::replace(head, source.next().transpose()?);
        self.enqueue(position);
        Ok(item)
    }

    fn take_least(&mut self) -> Result<Option<SourceItem>, StorageError> {
        let Some((keyspace, key, mut written)) = self.take_first()? else { return Ok(None) };
        while let Some((next, _)) = self.order.last().and_then(|first| self.rank(*first))
            && next == (keyspace, &key)
            && let Some((_, _, newer)) = self.take_first()?
        {
            written.versions.extend(newer.versions);
        }
        Ok(Some((keyspace, key, written)))
    }
}

impl Iterator for Merge<'_> {
    type Item = Result<SourceItem, StorageError>;

    fn next(&mut self) -> Option<Self::Item> {
        self.take_least().transpose()
    }
}

/// Walks a pinned write set in key order, a chunk at a time, also while its transaction writes on.
pub(crate) struct WriteCursor {
    set: Arc<RwLock<WriteSet>>,
    visibility: Visibility,
    keyspace: Keyspace,
    start: Bound<Bytes>,
    end: Bound<Bytes>,
    reverse: bool,
    ready: VecDeque<(Bytes, Option<Bytes>)>,
    is_done: bool,
    /// Runs as far as they were read, with the set's generation.
    readers: Option<(u64, Vec<RunReader>)>,
}

impl WriteCursor {
    pub(crate) fn new(
        set: Arc<RwLock<WriteSet>>,
        visibility: Visibility,
        keyspace: Keyspace,
        range: KeyRange,
        reverse: bool,
    ) -> WriteCursor {
        WriteCursor {
            is_done: range.is_empty(),
            set,
            visibility,
            keyspace,
            start: Bound::Included(range.start),
            end: range.end.map_or(Bound::Unbounded, Bound::Excluded),
            reverse,
            ready: VecDeque::new(),
            readers: None,
        }
    }

    /// The next key in order without taking it.
    pub(crate) fn peek(&mut self) -> Result<Option<&(Bytes, Option<Bytes>)>, StorageError> {
        while self.ready.is_empty() && !self.is_done {
            self.refill()?;
        }
        Ok(self.ready.front())
    }

    pub(crate) fn take(&mut self) -> Option<(Bytes, Option<Bytes>)> {
        self.ready.pop_front()
    }

    fn refill(&mut self) -> Result<(), StorageError> {
        if let (Bound::Excluded(start) | Bound::Included(start), Bound::Excluded(end)) =
            (&self.start, &self.end)
            && start >= end
        {
            self.is_done = true;
            return Ok(());
        }
        let set = self.set.clone();
        let set = set.read();
        if !set.runs.is_empty() {
            return self.refill_with_runs(&set);
        }
        let Some(map) = set.maps.get(slot(self.keyspace)) else { return Ok(()) };
        let range = map.range(self.start.as_ref(), self.end.as_ref());
        let mut last = None;
        let mut n_seen = 0;
        let mut visit = |key: &Bytes, written: &Written| {
            if let Some(version) = written.visible(self.visibility) {
                self.ready.push_back((key.clone(), version.value.clone()));
            }
            last = Some(key.clone());
            n_seen += 1;
        };
        if self.reverse {
            range.rev().take(CURSOR_ENTRIES).for_each(|(key, written)| visit(key, written));
        } else {
            range.take(CURSOR_ENTRIES).for_each(|(key, written)| visit(key, written));
        }
        self.is_done = n_seen < CURSOR_ENTRIES;
        self.move_past(last);
        Ok(())
    }

    fn move_past(&mut self, last: Option<Bytes>) {
        let Some(last) = last else { return };
        if self.reverse {
            self.end = Bound::Excluded(last);
        } else {
            self.start = Bound::Excluded(last);
        }
    }

    /// Runs from the cursor's place on. Those without a key in its range are left out.
    fn open_readers(&self, set: &WriteSet, from: &Bytes) -> Result<Vec<RunReader>, StorageError> {
        let end = match &self.end {
            Bound::Included(end) | Bound::Excluded(end) => Some(&end[..]),
            Bound::Unbounded => None,
        };
        let runs = set.runs.iter().filter(|run| !run.is_outside(self.keyspace, from, end));
        runs.map(|run| run.read_from(self.keyspace, from)).collect()
    }

    /// The rarer case: part of the set is on disk. Runs are read forward, also for a cursor in
    /// reverse.
    fn refill_with_runs(&mut self, set: &WriteSet) -> Result<(), StorageError> {
        let from = match &self.start {
            Bound::Included(key) | Bound::Excluded(key) => key.clone(),
            Bound::Unbounded => Bytes::new(),
        };
        let keyspace = self.keyspace;
        let mut readers = match self.readers.take() {
            Some((generation, readers)) if generation == set.generation => readers,
            Some(_) | None => self.open_readers(set, &from)?,
        };
        let mut sources: Vec<Source<'_>> = Vec::with_capacity(readers.len() + 1);
        for reader in &mut readers {
            sources.push(Box::new(reader));
        }
        let map = set
            .maps
            .get(slot(keyspace))
            .map(|map| map.range(Bound::Included(&from), Bound::Unbounded));
        let memory = map.into_iter().flatten();
        sources.push(Box::new(
            memory.map(move |(key, written)| Ok((keyspace, key.clone(), written.clone()))),
        ));
        let mut merge = Merge::new(sources)?;
        let mut n_seen = 0;
        while let Some((at, key, written)) = merge.take_least()? {
            if let Bound::Excluded(start) = &self.start
                && key <= *start
            {
                continue;
            }
            if at != keyspace || matches!(&self.end, Bound::Excluded(end) if key >= *end) {
                break;
            }
            if let Some(version) = written.visible(self.visibility) {
                let entry = (key.clone(), version.value.clone());
                if self.reverse {
                    self.ready.push_front(entry);
                } else {
                    self.ready.push_back(entry);
                }
            }
            n_seen += 1;
            // In reverse the whole range is read at once: short reads of the fast path only.
            if n_seen >= CURSOR_ENTRIES && !self.reverse {
                let heads = merge.into_heads();
                for (reader, head) in readers.iter_mut().zip(heads) {
                    head.into_iter().for_each(|head| reader.give_back(head));
                }
                self.readers = Some((set.generation, readers));
                self.move_past(Some(key));
                return Ok(());
            }
        }
        self.is_done = true;
        Ok(())
    }
}

/// Lets a `RunReader` be a source of `Merge`.
impl Iterator for RunReader {
    type Item = Result<SourceItem, StorageError>;

    fn next(&mut self) -> Option<Self::Item> {
        self.read_next().transpose()
    }
}

//! The writes to one table or index that are in memory, in the order in which they were made.
//!
//! A write only appends, and an undo only truncates. Keys that ascend are found by binary search.
//! Otherwise a read builds the index that it needs, so a load pays for no order until it spills.

use std::{
    collections::BTreeSet,
    hash::BuildHasher,
    hint::black_box,
    ops::{Bound, ControlFlow},
};

use bytes::Bytes;
use hashbrown::{DefaultHashBuilder, HashTable};
use parking_lot::{MappedMutexGuard, Mutex, MutexGuard};

use super::version::{Origin, Value, Visibility, head_of};
use crate::storage::KeyRange;

/// The memory of a write besides its bytes: its slot, and its share of an index or a sort.
const OVERHEAD_BYTES: usize = 80;

/// A longer value keeps its own allocation, and is not copied for a read.
const INLINE_BYTES_MAX: usize = 256;

/// `Slot::value` is a length, this flag with a position in `Buffer::shared`, or `DELETED`.
const SHARED: u32 = 1 << 31;
const DELETED: u32 = u32::MAX;

/// So many ascending stretches are searched one by one for a range.
const STRETCHES_MAX: usize = 64;

/// So many writes are searched for a key without an index.
const SCANNED_MAX: usize = 16;

/// Writes whose cache misses overlap when they are read in key order.
const PRELOADED: usize = 32;

/// A sort compares integers with so many bytes of the keys, in a few rounds, and then whole keys.
const HEAD_BYTES: usize = 12;
const SORTED_HEADS_MAX: usize = 3;

struct Slot {
    origin: Origin,
    start: usize,
    key_len: u32,
    value: u32,
}

#[derive(Default)]
pub(super) struct Buffer {
    bytes: Vec<u8>,
    slots: Vec<Slot>,
    shared: Vec<Bytes>,
    shared_bytes: usize,
    /// The writes whose key is not above the one before.
    descents: Vec<u32>,
    indexes: Mutex<Option<Box<Indexes>>>,
}

/// Each index covers the writes up to its last use.
#[derive(Default)]
struct Indexes {
    hasher: DefaultHashBuilder,
    /// The hash and the newest write of each key.
    newest: HashTable<(u32, u32)>,
    /// For each write, the previous one of its key, or else itself.
    previous: Vec<u32>,
    ordered: BTreeSet<Box<[u8]>>,
    n_ordered: usize,
}

/// The table uses the lowest and the highest bits of a hash.
fn widen(hash: u32) -> u64 {
    u64::from(hash) << 32 | u64::from(hash)
}

impl Indexes {
    /// Returns the writes of a key, the newest first.
    fn chain(&self, buffer: &Buffer, key: &[u8]) -> impl Iterator<Item = u32> {
        let hash = self.hasher.hash_one(key) as u32;
        let newest = self.newest.find(widen(hash), |it| it.0 == hash && buffer.key(it.1) == key);
        let previous = |at: &u32| Some(self.previous[*at as usize]).filter(|it| it != at);
        std::iter::successors(newest.map(|it| it.1), previous)
    }

    fn add(&mut self, buffer: &Buffer, at: u32) {
        let key = buffer.key(at);
        let hash = self.hasher.hash_one(key) as u32;
        let is_same = |it: &(u32, u32)| it.0 == hash && buffer.key(it.1) == key;
        let entry = self.newest.entry(widen(hash), is_same, |it| widen(it.0));
        self.previous.push(std::mem::replace(&mut entry.or_insert((hash, at)).into_mut().1, at));
    }

    fn truncate(&mut self, buffer: &Buffer, len: usize) {
        for at in (len..self.previous.len()).rev() {
            let (key, previous) = (buffer.key(at as u32), self.previous[at]);
            let hash = widen(self.hasher.hash_one(key) as u32);
            let Ok(mut entry) = self.newest.find_entry(hash, |it| it.1 as usize == at) else {
                continue;
            };
            entry.get_mut().1 = previous;
            if previous as usize == at {
                entry.remove();
                self.ordered.remove(key);
            }
        }
        self.previous.truncate(len);
        self.n_ordered = self.n_ordered.min(len);
    }
}

impl Buffer {
    pub(super) fn is_empty(&self) -> bool {
        self.slots.is_empty()
    }

    pub(super) fn len(&self) -> usize {
        self.slots.len()
    }

    /// Returns about the bytes that the writes take in the log.
    pub(super) fn log_bytes(&self) -> u64 {
        (self.bytes.len() + self.shared_bytes + 3 * self.slots.len()) as u64
    }

    pub(super) fn memory(&self) -> usize {
        self.bytes.len() + self.shared_bytes + self.slots.len() * OVERHEAD_BYTES
    }

    fn key_of(&self, slot: &Slot) -> &[u8] {
        &self.bytes[slot.start..][..slot.key_len as usize]
    }

    pub(super) fn key(&self, at: u32) -> &[u8] {
        self.key_of(&self.slots[at as usize])
    }

    pub(super) fn origin(&self, at: u32) -> Origin {
        self.slots[at as usize].origin
    }

    pub(super) fn value(&self, at: u32) -> Value<'_> {
        let slot = &self.slots[at as usize];
        match slot.value {
            DELETED => Value::Deleted,
            shared @ SHARED.. => Value::Shared(&self.shared[(shared - SHARED) as usize]),
            len => Value::Inline(&self.bytes[slot.start + slot.key_len as usize..][..len as usize]),
        }
    }

    pub(super) fn push(&mut self, key: &[u8], value: Value<'_>, origin: Origin) {
        match self.slots.last() {
            Some(last) if self.key_of(last) >= key => self.descents.push(self.slots.len() as u32),
            Some(_) => {}
            None => self.bytes.reserve(key.len() + INLINE_BYTES_MAX),
        }
        let start = self.bytes.len();
        self.bytes.extend_from_slice(key);
        let value = match value.in_memory() {
            Some(bytes) if bytes.len() > INLINE_BYTES_MAX => {
                self.shared_bytes += bytes.len();
                self.shared.push(match value {
                    Value::Shared(shared) => shared.clone(),
                    _ => Bytes::copy_from_slice(bytes),
                });
                SHARED + (self.shared.len() - 1) as u32
            }
            bytes => bytes.map_or(DELETED, |bytes| {
                self.bytes.extend_from_slice(bytes);
                bytes.len() as u32
            }),
        };
        self.slots.push(Slot { origin, start, key_len: key.len() as u32, value });
    }

    pub(super) fn rollback_to(&mut self, mark: u32) {
        let len = self.slots.iter().rposition(|it| it.origin.mark < mark).map_or(0, |at| at + 1);
        let Some(first) = self.slots.get(len) else { return };
        if len == 0 {
            *self = Buffer::default();
            return;
        }
        self.indexes.lock().iter_mut().for_each(|indexes| indexes.truncate(self, len));
        self.bytes.truncate(first.start);
        for _ in self.slots.drain(len..).filter(|it| (SHARED..DELETED).contains(&it.value)) {
            self.shared_bytes -= self.shared.pop().map_or(0, |bytes| bytes.len());
        }
        self.descents.truncate(self.descents.partition_point(|at| (*at as usize) < len));
    }

    fn indexes(&self) -> MappedMutexGuard<'_, Indexes> {
        let mut indexes =
            MutexGuard::map(self.indexes.lock(), |it| &mut **it.get_or_insert_default());
        (indexes.previous.len()..self.slots.len()).for_each(|at| indexes.add(self, at as u32));
        indexes
    }

    /// Returns the number of ascending slots with a key below `key`.
    fn position(&self, slots: &[Slot], key: &[u8]) -> usize {
        match slots.last() {
            Some(last) if self.key_of(last) < key => slots.len(),
            _ => slots.partition_point(|slot| self.key_of(slot) < key),
        }
    }

    /// Visits the writes of a key, the newest first.
    pub(super) fn versions<T>(
        &self,
        key: &[u8],
        visit: &mut impl FnMut(Origin, Value<'_>) -> ControlFlow<T>,
    ) -> ControlFlow<T> {
        let (len, visit) = (self.slots.len(), |at| visit(self.origin(at), self.value(at)));
        let searched = if self.descents.is_empty() {
            let at = self.position(&self.slots, key);
            at..len.min(at + 1)
        } else if len <= SCANNED_MAX {
            0..len
        } else {
            return self.indexes().chain(self, key).try_for_each(visit);
        };
        searched.rev().map(|at| at as u32).filter(|at| self.key(*at) == key).try_for_each(visit)
    }

    /// True if no key of the range was written. False if only an index could tell.
    pub(super) fn is_free(&self, range: &KeyRange) -> bool {
        let mut ends = self.descents.iter().map(|at| *at as usize).chain([self.slots.len()]);
        let mut start = 0;
        self.descents.len() < STRETCHES_MAX
            && ends.all(|end| {
                let stretch = &self.slots[std::mem::replace(&mut start, end)..end];
                let next = stretch.get(self.position(stretch, &range.start));
                next.is_none_or(|next| !range.contains(self.key_of(next)))
            })
    }

    /// Visits the keys of a range that is not empty, each with its visible value if it has one.
    pub(super) fn range<'b>(
        &'b self,
        (range, reverse): (&KeyRange, bool),
        visibility: Visibility,
        mut visit: impl FnMut(&'b [u8], Option<Value<'b>>) -> ControlFlow<()>,
    ) -> ControlFlow<()> {
        let is_visible = |at: &u32| visibility.shows(self.origin(*at));
        let mut visit = |at: u32| visit(self.key(at), is_visible(&at).then(|| self.value(at)));
        if self.descents.is_empty() {
            let position = |key: &Bytes| self.position(&self.slots, key) as u32;
            let end = range.end.as_ref().map_or(self.slots.len() as u32, position);
            let mut all = position(&range.start)..end;
            return if reverse { all.rev().try_for_each(visit) } else { all.try_for_each(visit) };
        } else if self.is_free(range) {
            return ControlFlow::Continue(());
        }
        let indexes = &mut *self.indexes();
        let added = std::mem::replace(&mut indexes.n_ordered, self.slots.len())..self.slots.len();
        let first_writes = added.filter(|at| indexes.previous[*at] as usize == *at);
        indexes.ordered.extend(first_writes.map(|at| Box::from(self.key(at as u32))));
        let end = range.end.as_deref().map_or(Bound::Unbounded, Bound::Excluded);
        let mut keys = indexes.ordered.range::<[u8], _>((Bound::Included(&range.start[..]), end));
        while let Some(key) = if reverse { keys.next_back() } else { keys.next() } {
            let visible = indexes.chain(self, key).find(is_visible);
            if let Some(at) = visible.or_else(|| indexes.chain(self, key).next()) {
                visit(at)?;
            }
        }
        ControlFlow::Continue(())
    }

    /// Returns all writes in key order, and the newest of a key first.
    pub(super) fn sorted(&self) -> Vec<u32> {
        if self.descents.is_empty() {
            return (0..self.slots.len() as u32).collect();
        }
        // Each integer has some bytes of a key, and the number of its write.
        let mut heads = Vec::from_iter(0..self.slots.len() as u128);
        self.sort_from(0, &mut heads);
        heads.iter().map(|it| *it as u32).collect()
    }

    /// Sorts writes whose keys are equal before an offset.
    fn sort_from(&self, offset: usize, heads: &mut [u128]) {
        if offset >= SORTED_HEADS_MAX * HEAD_BYTES {
            return heads.sort_unstable_by_key(|it| (self.key(*it as u32), !(*it as u32)));
        }
        for head in heads.iter_mut() {
            let rest = self.key(*head as u32).get(offset..).unwrap_or_default();
            *head = head_of(rest) >> 32 << 32 | u128::from(*head as u32);
        }
        heads.sort_unstable();
        for alike in
            heads.chunk_by_mut(|left, right| left >> 32 == right >> 32).filter(|it| it.len() > 1)
        {
            self.sort_from(offset + HEAD_BYTES, alike);
        }
    }

    /// Called for each position of a walk over `sorted`, whose writes are scattered in memory.
    pub(super) fn preload(&self, sorted: &[u32], position: usize) {
        if position.is_multiple_of(PRELOADED) && !self.descents.is_empty() {
            for at in sorted.iter().skip(position).take(PRELOADED) {
                let last = self.value(*at).in_memory().and_then(<[u8]>::last);
                black_box((self.key(*at).first().copied(), last.copied()));
            }
        }
    }
}

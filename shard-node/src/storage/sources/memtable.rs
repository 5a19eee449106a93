//! A memtable with a filter of its keys, and a cursor over the versions that a snapshot sees.

use std::{
    collections::VecDeque,
    ops::Bound,
    sync::{
        Arc, OnceLock,
        atomic::{AtomicU64, Ordering},
    },
};

use bytes::Bytes;
use cortex_limits::budget::{Charge, Part};
use lsm_tree::{InternalValue, Memtable, SeqNo, Slice, ValueType};
use xxhash_rust::xxh3::xxh3_64;

use super::{Scan, prefix_of};
use crate::{budget::in_steps, storage::KEY_BYTES_MAX};

/// Words of a filter: 256 kB. With the keys of a full memtable, about one lookup in ten passes.
const FILTER_WORDS: usize = 1 << 15;

/// Versions of one key that a cursor passes before it searches for the one that it needs.
const VERSIONS_MAX: usize = 8;

/// Keys that a cursor copies at once. Most scans are short, so the first batch is.
const FIRST_BATCH_KEYS: usize = 8;
const BATCH_KEYS_MAX: usize = 256;

#[cfg(test)]
thread_local! {
    /// Entries of memtables that this thread's cursors have visited.
    pub(super) static N_VISITED: std::cell::Cell<usize> = const { std::cell::Cell::new(0) };
}

pub(super) fn hash(key: &[u8]) -> u64 {
    xxh3_64(key)
}

/// Returns the word of a filter, and the bits in it, that stand for a hash.
fn place(hash: u64) -> (usize, u64) {
    let bit = |shift: u32| 1 << (hash >> shift & 63);
    (hash as usize % FILTER_WORDS, bit(40) | bit(46) | bit(52))
}

/// A value, or `None` for a tombstone.
fn value_of(kind: ValueType, value: &Slice) -> Option<Bytes> {
    (!kind.is_tombstone()).then(|| value.clone().into())
}

pub(in crate::storage) struct FilteredMemtable {
    memtable: Memtable,
    /// A Bloom filter of keys and storage ids: a search of the skip list misses the CPU cache at
    /// each level.
    filter: OnceLock<Box<[AtomicU64]>>,
    charge: Charge,
}

impl FilteredMemtable {
    pub(in crate::storage) fn new(id: u64) -> FilteredMemtable {
        FilteredMemtable {
            memtable: Memtable::new(id),
            filter: OnceLock::new(),
            charge: Charge::new(Part::Memtables),
        }
    }

    pub(in crate::storage) fn id(&self) -> u64 {
        self.memtable.id()
    }

    pub(in crate::storage) fn bytes(&self) -> u64 {
        self.memtable.size()
    }

    /// Returns all versions in key order, the newest of a key first.
    pub(in crate::storage) fn entries(&self) -> impl Iterator<Item = InternalValue> {
        self.memtable.iter()
    }

    /// True if there is an entry between two stored keys, including them.
    pub(in crate::storage) fn has_keys_in(&self, (first, last): (&[u8], &[u8])) -> bool {
        let start = InternalValue::new_tombstone(first, SeqNo::MAX).key;
        self.memtable.items.range(start..).next().is_some_and(|it| *it.key().user_key <= *last)
    }

    /// One thread writes, and the next snapshot publishes the bits of the filter.
    pub(in crate::storage) fn insert(&self, entry: InternalValue) {
        let empty = || (0..FILTER_WORDS).map(|_| AtomicU64::new(0)).collect();
        let (filter, key) = (self.filter.get_or_init(empty), &entry.key.user_key[..]);
        let prefix = prefix_of(key).map(|prefix| hash(&prefix.to_be_bytes()));
        for (word, bits) in prefix.into_iter().chain([hash(key)]).map(place) {
            let old = filter[word].load(Ordering::Relaxed);
            // A needless store would take the cache line from all readers of the storage.
            if old & bits != bits {
                filter[word].store(old | bits, Ordering::Relaxed);
            }
        }
        let (_, bytes) = self.memtable.insert(entry);
        self.charge.set(in_steps(bytes as usize));
    }

    pub(super) fn may_contain(&self, hash: u64) -> bool {
        let (word, bits) = place(hash);
        self.filter.get().is_some_and(|it| it[word].load(Ordering::Relaxed) & bits == bits)
    }

    /// Returns the newest version below `seqno`: `Some(None)` is a tombstone.
    pub(super) fn get(&self, key: &[u8], seqno: SeqNo) -> Option<Option<Bytes>> {
        let is_possible = key.len() <= KEY_BYTES_MAX && self.may_contain(hash(key));
        let found = is_possible.then(|| self.memtable.get(key, seqno))??;
        Some(value_of(found.key.value_type, &found.value))
    }
}

pub(super) struct MemoryCursor {
    recent: Arc<FilteredMemtable>,
    seqno: SeqNo,
    /// The current entry and those after it.
    batch: VecDeque<(Bytes, Option<Bytes>)>,
    n_keys: usize,
    /// The last key that a batch has covered.
    passed: Option<Slice>,
    is_last_batch: bool,
}

impl MemoryCursor {
    pub(super) fn new(recent: Arc<FilteredMemtable>, seqno: SeqNo) -> MemoryCursor {
        let (batch, n_keys) = (VecDeque::new(), FIRST_BATCH_KEYS);
        MemoryCursor { recent, seqno, batch, n_keys, passed: None, is_last_batch: false }
    }

    #[inline]
    pub(super) fn entry(&self) -> &(Bytes, Option<Bytes>) {
        &self.batch[0]
    }

    /// Moves to the first or the next entry. Returns false at the end of the scan.
    pub(super) fn advance(&mut self, scan: &Scan) -> bool {
        self.batch.pop_front();
        while self.batch.is_empty() && !self.is_last_batch {
            self.is_last_batch = !self.refill(scan);
            self.n_keys = BATCH_KEYS_MAX.min(4 * self.n_keys);
        }
        !self.batch.is_empty()
    }

    /// Copies the next entries, because an iterator of the skip list would borrow it. Returns
    /// whether there may be more.
    fn refill(&mut self, scan: &Scan) -> bool {
        // The versions of a key are sorted from the newest to the oldest.
        let version = |key: Slice, seqno| {
            InternalValue::from_components(key, Slice::empty(), seqno, ValueType::Value).key
        };
        let (start, end) = &scan.span;
        let bounds = match (scan.reverse, self.passed.take()) {
            (false, None) if start.is_empty() => (Bound::Unbounded, Bound::Unbounded),
            // No stored key is between a bound that is too long and its beginning.
            (false, None) if start.len() > KEY_BYTES_MAX => {
                (Bound::Excluded(version(start.slice(..KEY_BYTES_MAX).into(), 0)), Bound::Unbounded)
            }
            (true, None) if end.len() > KEY_BYTES_MAX => {
                (Bound::Unbounded, Bound::Included(version(end.slice(..KEY_BYTES_MAX).into(), 0)))
            }
            (false, None) => {
                (Bound::Included(version(start.clone().into(), SeqNo::MAX)), Bound::Unbounded)
            }
            (false, Some(key)) => (Bound::Excluded(version(key, 0)), Bound::Unbounded),
            (true, key) => {
                let key = key.unwrap_or_else(|| end.clone().into());
                (Bound::Unbounded, Bound::Excluded(version(key, SeqNo::MAX)))
            }
        };
        let mut entries = self.recent.memtable.items.range(bounds);
        let (mut n_versions, mut is_taken) = (0, false);
        while let Some(entry) = if scan.reverse { entries.next_back() } else { entries.next() } {
            #[cfg(test)]
            N_VISITED.set(N_VISITED.get() + 1);
            let key = &entry.key().user_key;
            if self.passed.as_ref() != Some(key) {
                if scan.is_beyond(key) {
                    return false;
                } else if self.batch.len() >= self.n_keys {
                    return true;
                }
                (self.passed, n_versions, is_taken) = (Some(key.clone()), 0, false);
            }
            n_versions += 1;
            // A counter has a version for each update since the last flush.
            let is_hot = n_versions > VERSIONS_MAX;
            let found = match entry.key().seqno < self.seqno {
                _ if is_hot => self.recent.get(key, self.seqno),
                true if scan.reverse || !is_taken => {
                    Some(value_of(entry.key().value_type, entry.value()))
                }
                _ => None,
            };
            if let Some(value) = found {
                if std::mem::replace(&mut is_taken, true) {
                    self.batch.pop_back();
                }
                self.batch.push_back((key.clone().into(), value));
            }
            if is_hot {
                return true;
            }
        }
        false
    }
}

//! Passes the keys that a group of entries changes from the sequencer to the column caches.
//!
//! A cache that is not read must not become ever more expensive for writers. After the cache's end,
//! only recent changes are tracked. Once too many keys before its end have changed, the cache is
//! dropped.

use std::{mem, sync::Arc, time::Instant};

use bytes::Bytes;
use cortex_shard_api::{LogIndex, StorageId};
use parking_lot::RwLockReadGuard;

use super::{Copies, copy::ColumnCopy};
use crate::{
    stats::storage_of,
    storage::{Keyspace, Op},
};

/// Keys that are kept for the next scan.
const KEYS_MAX: usize = if cfg!(test) { 256 } else { 1 << 17 };

/// Keys that are handed over together.
const KEYS: usize = 4096;

/// A changed key, and the entry from which on readers see the change.
pub(super) type Change = (Bytes, LogIndex);

/// The changes since the last scan.
pub(super) struct Changes {
    keys: Vec<Change>,
    /// The cache covers the keys below this key.
    pub end: Bytes,
    /// All changes to keys after `end` that are newer than this index are tracked.
    pub known_since: LogIndex,
    /// The newest log index whose changes were received.
    pub newest: LogIndex,
    /// The time at which `newest` was received.
    pub received_at: Instant,
    /// True if changes below `end` were discarded, which invalidates the cache.
    pub is_lost: bool,
}

impl Changes {
    /// All changes after `applied` will be reported.
    pub(super) fn new(end: Bytes, applied: LogIndex) -> Changes {
        Changes {
            keys: Vec::new(),
            end,
            known_since: applied,
            newest: applied,
            received_at: Instant::now(),
            is_lost: false,
        }
    }

    /// Appends changes, which must be in log order.
    fn append(&mut self, keys: impl Iterator<Item = Change>, newest: LogIndex) {
        (self.newest, self.received_at) = (newest, Instant::now());
        if self.is_lost {
            return;
        }
        self.keys.extend(keys);
        if self.keys.len() > KEYS_MAX {
            let end = &self.end;
            self.keys.retain(|(key, _)| key < end);
            self.forget_behind();
            if self.keys.len() > KEYS_MAX / 2 {
                self.lose();
            }
        }
    }

    pub(super) fn take(&mut self) -> Vec<Change> {
        mem::take(&mut self.keys)
    }

    /// Invalidates the cache.
    pub(super) fn lose(&mut self) {
        self.keys = Vec::new();
        self.is_lost = true;
    }

    /// Discards the changes tracked so far after the cache's end.
    pub(super) fn forget_behind(&mut self) {
        self.known_since = self.newest;
    }

    /// Resets the tracking for an empty cache.
    pub(super) fn restart(&mut self, start: Bytes) {
        self.keys = Vec::new();
        self.end = start;
        self.is_lost = false;
        self.forget_behind();
    }
}

/// One group's changes.
pub(crate) struct Feed<'a> {
    copies: RwLockReadGuard<'a, Copies>,
    /// The storage of the last change, and its cache.
    last: Option<(StorageId, Option<Arc<ColumnCopy>>)>,
    /// The concatenated keys, with each key's end offset and entry.
    keys: Vec<u8>,
    ends: Vec<(usize, LogIndex)>,
}

impl<'a> Feed<'a> {
    pub(super) fn new(copies: RwLockReadGuard<'a, Copies>) -> Feed<'a> {
        Feed { copies, last: None, keys: Vec::new(), ends: Vec::new() }
    }

    /// Returns true if any cache needs the changes.
    pub(crate) fn has_followers(&self) -> bool {
        !self.copies.is_empty()
    }

    /// Records a change that readers see from entry `at` on.
    pub(crate) fn change(&mut self, at: LogIndex, op: &Op) {
        if op.keyspace != Keyspace::Rows {
            return;
        }
        let storage = storage_of(&op.key);
        if self.last.as_ref().is_none_or(|(last, _)| *last != storage) {
            self.hand_over();
            self.last = Some((storage, self.copies.get(&storage).cloned()));
        }
        if let Some((_, Some(_))) = &self.last {
            self.keys.extend_from_slice(&op.key);
            self.ends.push((self.keys.len(), at));
            if self.ends.len() >= KEYS {
                self.hand_over();
            }
        }
    }

    /// Records that any rows of a table have changed, from the key `first` on.
    pub(crate) fn change_from(&mut self, at: LogIndex, first: &[u8]) {
        self.hand_over();
        let Some(copy) = self.copies.get(&storage_of(first)) else { return };
        let changes = &mut *copy.changes.lock();
        changes.append(std::iter::empty(), at);
        changes.keys.retain(|(key, _)| *key < changes.end);
        changes.forget_behind();
        if *first < *changes.end {
            changes.lose();
        }
    }

    /// Passes the pending keys to the cache. Must be called before the group is published.
    pub(crate) fn hand_over(&mut self) {
        let Some((_, Some(copy))) = &self.last else { return };
        let Some((_, newest)) = self.ends.last().copied() else { return };
        // One allocation for all keys.
        let keys = Bytes::from(mem::take(&mut self.keys));
        let mut start = 0;
        let changes = self.ends.drain(..).map(|(end, at)| {
            let key = keys.slice(start..end);
            start = end;
            (key, at)
        });
        copy.changes.lock().append(changes, newest);
    }
}

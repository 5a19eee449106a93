//! Passes the rows that a group of entries changes from the sequencer to the vector indexes.
//!
//! A group that changes no table with a vector index costs one lookup per change. It costs nothing
//! while the shard has no vector index.

use std::{collections::HashMap, sync::Arc};

use bytes::Bytes;
use cortex_shard_api::{LogIndex, StorageId};
use parking_lot::RwLockReadGuard;

use super::{delta::Change, index::Index, registry::VectorIndexes};
use crate::{
    stats::storage_of,
    storage::{Keyspace, Op},
};

/// Changes passed on per batch, which limits both locking and duplicate memory.
const CHANGES: usize = 4096;

/// Indexes by the storage of their table.
pub(super) type Followers = HashMap<StorageId, Vec<Arc<Index>>>;

/// One group's changes. While it exists, no index starts or stops following.
pub(crate) struct Feed<'a> {
    indexes: &'a VectorIndexes,
    followers: RwLockReadGuard<'a, Followers>,
    /// The storage of the last change, and whether any index follows it.
    last: Option<(StorageId, bool)>,
    /// All of one storage.
    changes: Vec<Change>,
    /// The indexes that received changes.
    to_wake: Vec<Arc<Index>>,
}

impl<'a> Feed<'a> {
    pub(super) fn new(
        indexes: &'a VectorIndexes,
        followers: RwLockReadGuard<'a, Followers>,
    ) -> Feed<'a> {
        Feed { indexes, followers, last: None, changes: Vec::new(), to_wake: Vec::new() }
    }

    /// Returns true if any index needs the changes.
    pub(crate) fn has_followers(&self) -> bool {
        !self.followers.is_empty()
    }

    /// Records a change that readers see from entry `at` on.
    pub(crate) fn change(&mut self, at: LogIndex, op: &Op) {
        if op.keyspace != Keyspace::Rows {
            return;
        }
        let storage = storage_of(&op.key);
        let is_followed = match self.last {
            Some((last, is_followed)) if last == storage => is_followed,
            Some(_) | None => {
                self.hand_over();
                let is_followed = self.followers.contains_key(&storage);
                self.last = Some((storage, is_followed));
                is_followed
            }
        };
        if is_followed {
            // Copy the key: a slice would keep the whole log entry alive.
            self.changes.push(Change { at, key: Bytes::copy_from_slice(&op.key) });
            if self.changes.len() >= CHANGES {
                self.hand_over();
            }
        }
    }

    /// Records that any rows of a table have changed.
    pub(crate) fn change_any(&mut self, at: LogIndex, storage: StorageId) {
        self.hand_over();
        for index in self.followers.get(&storage).into_iter().flatten() {
            index.delta.lose(at);
            self.to_wake.push(index.clone());
        }
    }

    /// Passes the pending changes to the indexes. Must be called before the group is published.
    pub(crate) fn hand_over(&mut self) {
        let Some((storage, true)) = self.last else { return };
        let changes = std::mem::take(&mut self.changes);
        if changes.is_empty() {
            return;
        }
        for index in self.followers.get(&storage).into_iter().flatten() {
            index.delta.append(changes.iter().cloned());
            if !self.to_wake.iter().any(|to_wake| Arc::ptr_eq(to_wake, index)) {
                self.to_wake.push(index.clone());
            }
        }
    }

    /// Wakes the indexes once the group is published.
    pub(crate) fn published(self) {
        self.to_wake.iter().for_each(|index| self.indexes.wake(index));
    }
}

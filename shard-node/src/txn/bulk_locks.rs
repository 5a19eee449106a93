//! The row locks of a transaction that has too many for the lock table.
//!
//! They are only appended, and spill like a write set. Other transactions search them when they
//! lock rows of the same table.

use std::path::Path;

use cortex_shard_api::key::prefix_end;

use super::{
    locks::LockMode,
    write_set::{NEWEST, WriteSet},
};
use crate::{
    moves::Span,
    storage::{Keyspace, StorageError},
};

/// The memory of the locks of one mode. A spill delays other requests for locks.
const BYTES_MAX: usize = if cfg!(test) { 16 << 10 } else { 4 << 20 };

/// Each shard key costs a seek in the spilled locks, during which no lock is granted.
const SHARD_KEYS_MAX: usize = 32;

/// Row keys and index keys share one lock space.
const KEYS: Keyspace = Keyspace::Rows;

pub(super) struct BulkLocks([(LockMode, WriteSet); 4]);

impl BulkLocks {
    pub(super) fn new(directory: &Path) -> BulkLocks {
        let modes = [LockMode::Update, LockMode::NoKeyUpdate, LockMode::Share, LockMode::KeyShare];
        BulkLocks(modes.map(|mode| (mode, WriteSet::new(directory.to_owned(), BYTES_MAX))))
    }

    pub(super) fn add(&mut self, key: &[u8], mode: LockMode, mark: u32) {
        if let Some((_, keys)) = self.0.iter_mut().find(|it| it.0 == mode) {
            keys.put(KEYS, key, None, mark, None);
        }
    }

    pub(super) fn maybe_spill(&mut self) -> Result<(), StorageError> {
        self.0.iter_mut().try_for_each(|(_, keys)| keys.spill_for_lookups())
    }

    /// True if the key is locked in a mode that conflicts with `mode`.
    pub(super) fn blocks(&self, key: &[u8], mode: LockMode) -> Result<bool, StorageError> {
        for (_, keys) in self.0.iter().filter(|it| mode.conflicts_with(it.0)) {
            if keys.get(KEYS, key, NEWEST)?.is_some() {
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// False if no row of the span is locked.
    pub(super) fn may_have(&self, span: &Span) -> bool {
        self.0.iter().any(|(_, keys)| {
            // The load of some tenants must outlast the move of another.
            let mut rest = span.keys();
            for _ in 0..SHARD_KEYS_MAX {
                let Ok(first) = keys.first_key(KEYS, &rest) else { break };
                let Some(first) = first else { return false };
                let Some(next) = span.staying(&first).and_then(prefix_end) else { break };
                rest.start = next;
            }
            true
        })
    }

    pub(super) fn release_after(&mut self, mark: u32) {
        self.0.iter_mut().for_each(|(_, keys)| keys.rollback_to(mark.saturating_add(1)));
    }
}

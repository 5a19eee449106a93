//! Tables and indexes whose data a forced promotion has lost on this shard (docs/adr/0038).
//!
//! They would read as empty, so requests fail until the operator replaces or accepts the storage.

use std::{
    collections::BTreeSet,
    sync::atomic::{AtomicBool, Ordering},
};

use bytes::Bytes;
use cortex_shard_api::{
    ShardError, ShardId, StorageId, TableDescriptor, ValueError, ValueErrorKind,
    cross_shard::directory_mark,
};
use parking_lot::RwLock;

use crate::storage::{KeyRange, Keyspace, Op, StorageError, StorageSnapshot};

/// `Keyspace::Meta`: `[prefix][storage u32 BE]` → 1.
const PREFIX: &[u8] = b"missing/";

pub(crate) fn op(storage: StorageId, is_missing: bool) -> Op {
    let key = [PREFIX, &storage.0.to_be_bytes()].concat().into();
    Op { keyspace: Keyspace::Meta, key, value: is_missing.then_some(Bytes::from_static(&[1])) }
}

/// Returns the storage in a key of `op`.
pub(crate) fn storage_of(key: &[u8]) -> Option<StorageId> {
    Some(StorageId(u32::from_be_bytes(*key.strip_prefix(PREFIX)?.first_chunk()?)))
}

#[derive(Default)]
pub(crate) struct MissingStorages {
    /// False lets requests skip the lock.
    has_any: AtomicBool,
    storages: RwLock<BTreeSet<StorageId>>,
}

impl MissingStorages {
    pub(crate) fn load(&self, snapshot: &dyn StorageSnapshot) -> Result<(), StorageError> {
        for entry in snapshot.range(Keyspace::Meta, KeyRange::prefix(PREFIX), false) {
            if let Some(storage) = storage_of(&entry?.0) {
                self.set(storage, true);
            }
        }
        Ok(())
    }

    pub(crate) fn set(&self, storage: StorageId, is_missing: bool) {
        let mut storages = self.storages.write();
        if is_missing {
            storages.insert(storage);
        } else {
            storages.remove(&storage);
        }
        self.has_any.store(!storages.is_empty(), Ordering::Release);
    }

    pub(crate) fn all(&self) -> Vec<StorageId> {
        self.storages.read().iter().copied().collect()
    }

    /// Fails with XX001 if the table or any of its indexes is missing.
    #[inline]
    pub(crate) fn check(&self, shard: ShardId, table: &TableDescriptor) -> Result<(), ShardError> {
        if self.has_any.load(Ordering::Acquire) { self.look_up(shard, table) } else { Ok(()) }
    }

    #[cold]
    fn look_up(&self, shard: ShardId, table: &TableDescriptor) -> Result<(), ShardError> {
        let storages = self.storages.read();
        let corrupted = |message, hint| {
            Err(ValueError::new(ValueErrorKind::DataCorrupted, message).with_hint(hint).into())
        };
        if table.is_directory() && storages.contains(&directory_mark(table.oid)) {
            let message = format!(
                "could not check a global index: shard {shard} lost entries in a forced promotion"
            );
            let hint = "Repair the indexes in cortex.problems with cortex.confirm_recovery().";
            return corrupted(message, hint);
        }
        let (lost, hint) = if storages.contains(&table.storage) {
            let hint = "Truncate and reload the table, or accept the loss with \
                        cortex.confirm_recovery().";
            ("its rows".to_owned(), hint)
        } else if let Some(index) = table.indexes.iter().find(|it| storages.contains(&it.storage)) {
            (format!("index \"{}\"", index.name), "Drop the index, and create it again.")
        } else {
            return Ok(());
        };
        let message = format!(
            "could not access table \"{}\": shard {shard} lost {lost} in a forced promotion",
            table.qualified_name()
        );
        corrupted(message, hint)
    }
}

//! Compacts the key ranges of some tables on request.

use std::sync::atomic::Ordering;

use cortex_shard_api::StorageId;

use super::{GARBAGE_SHARE_ON_FULL_DISK, Tree};
use crate::{
    stats::storage_of,
    storage::{StorageError, sources::File},
};

impl Tree {
    /// Flushes the sealed memtables, and removes the garbage of these sorted storages.
    pub(in crate::storage) fn vacuum(
        &self,
        storages: &[StorageId],
        continues: &dyn Fn() -> bool,
    ) -> Result<(), StorageError> {
        for _ in 0..self.n_sealed() {
            self.flush_one()?;
        }
        // Each compaction replaces one of the current files, so later writes cannot prolong this.
        let first_new = self.next_file.load(Ordering::Relaxed);
        let is_wanted = |file: &File| {
            let (first, last) = (storage_of(file.bounds().0), storage_of(file.bounds().1));
            let next = storages.get(storages.partition_point(|it| *it < first));
            file.id() < first_new && next.is_some_and(|it| *it <= last)
        };
        while continues() && self.compact_around(GARBAGE_SHARE_ON_FULL_DISK, Some(&is_wanted))? {}
        Ok(())
    }
}

//! Counts the reads and writes of each table and index, in memory.

use std::{collections::BTreeMap, sync::Arc};

use cortex_shard_api::{
    StorageId,
    client::{Access, BatchStream, ScanSpec},
    histogram::SharedHistogram,
    usage::StorageUsage,
};
use futures::TryStreamExt;
use parking_lot::Mutex;

/// The counters of one replica.
#[derive(Default)]
pub(crate) struct Usage {
    counts: Mutex<Counts>,
    pub commit_times: SharedHistogram,
    pub tenants: crate::tenant_usage::TenantCounts,
}

#[derive(Default)]
struct Counts {
    by_storage: BTreeMap<StorageId, StorageUsage>,
    /// The counters that were reset or dropped. The total must never fall.
    retired: StorageUsage,
}

/// The counters to which the rows of a scan are added.
#[derive(Clone, Copy)]
struct ScanKind {
    storage: StorageId,
    is_full: bool,
}

impl ScanKind {
    fn of(spec: &ScanSpec) -> ScanKind {
        let index = spec.access.index().and_then(|index| spec.table.indexes.get(index));
        let is_full = matches!(spec.access, Access::Full);
        ScanKind { storage: index.map_or(spec.table.storage, |it| it.storage), is_full }
    }
}

impl Usage {
    pub fn count(&self, storage: StorageId, change: impl FnOnce(&mut StorageUsage)) {
        change(self.counts.lock().by_storage.entry(storage).or_default());
    }

    /// Counts lookups in a table's primary key or in an index.
    pub fn count_lookups(&self, storage: StorageId, n_lookups: usize, n_rows: usize) {
        self.add(ScanKind { storage, is_full: false }, n_lookups, n_rows);
    }

    pub fn count_scan(&self, spec: &ScanSpec, n_rows: usize) {
        self.add(ScanKind::of(spec), usize::from(!matches!(spec.access, Access::Empty)), n_rows);
    }

    fn add(&self, kind: ScanKind, n_scans: usize, n_rows: usize) {
        self.count(kind.storage, |it| {
            let (scans, rows) = match kind.is_full {
                true => (&mut it.full_scans, &mut it.full_scan_rows),
                false => (&mut it.key_scans, &mut it.key_scan_rows),
            };
            *scans += n_scans as u64;
            *rows += n_rows as u64;
        });
    }

    pub fn reset(&self, storages: &[StorageId]) {
        let mut counts = self.counts.lock();
        for storage in storages {
            let removed = counts.by_storage.remove(storage).unwrap_or_default();
            counts.retired += removed;
        }
    }

    pub fn by_storage(&self) -> Vec<(StorageId, StorageUsage)> {
        self.counts.lock().by_storage.iter().map(|(storage, it)| (*storage, *it)).collect()
    }

    pub fn total(&self) -> StorageUsage {
        let counts = self.counts.lock();
        let mut total = counts.retired;
        counts.by_storage.values().for_each(|it| total += *it);
        total
    }
}

/// Counts a scan, and its rows as they are read.
pub(crate) fn counted(usage: &Arc<Usage>, spec: &ScanSpec, batches: BatchStream) -> BatchStream {
    usage.count_scan(spec, 0);
    let (usage, kind) = (usage.clone(), ScanKind::of(spec));
    Box::pin(batches.inspect_ok(move |batch| {
        usage.add(kind, 0, batch.num_rows());
    }))
}

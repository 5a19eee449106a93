//! The keys and ranges that a SERIALIZABLE transaction has read from its snapshot.
//!
//! `ReadView` records its lookups and scans, absent keys and gaps included. Readers that bypass it,
//! such as the column cache and vector indexes, record their ranges themselves. `history` compares
//! the set with later commits. A rollback to a savepoint removes nothing, because the client has
//! seen the rows.

use std::sync::Arc;

use bytes::Bytes;
use cortex_shard_api::{LogIndex, Oid, StorageId, TableDescriptor};
use hashbrown::{HashMap, HashSet};
use parking_lot::Mutex;

use super::history::Watch;
use crate::{
    stats::storage_of,
    storage::{KeyRange, after},
};

/// Keys and ranges beyond this number are replaced by their whole tables and indexes.
const ITEMS_MAX: usize = if cfg!(test) { 64 } else { 1 << 15 };

pub(crate) struct ReadSet {
    watch: Watch,
    reads: Mutex<Reads>,
}

#[derive(Default)]
pub(super) struct Reads {
    /// Each table in the oldest version that was read.
    tables: HashMap<Oid, Arc<TableDescriptor>>,
    storages: HashSet<StorageId>,
    keys: HashSet<Box<[u8]>>,
    ranges: Vec<KeyRange>,
    /// The whole ranges of scans that have not ended.
    open: HashMap<u64, KeyRange>,
    n_scans: u64,
}

impl ReadSet {
    pub(crate) fn new(watch: Watch) -> ReadSet {
        ReadSet { watch, reads: Mutex::default() }
    }

    /// Returns the last log entry that the snapshot shows.
    pub(super) fn since(&self) -> LogIndex {
        self.watch.since()
    }

    pub(crate) fn add_table(&self, table: &Arc<TableDescriptor>) {
        self.reads.lock().tables.entry(table.oid).or_insert_with(|| table.clone());
    }

    pub(crate) fn add_key(&self, key: &[u8]) {
        let mut reads = self.reads.lock();
        if !reads.storages.contains(&storage_of(key)) && reads.keys.insert(key.into()) {
            reads.bound();
        }
    }

    pub(crate) fn add_range(&self, range: KeyRange) {
        self.reads.lock().add_range(range);
    }

    /// Records a scan. The range counts as read until the scan ends and narrows it.
    pub(super) fn begin_scan(self: &Arc<Self>, range: KeyRange, reverse: bool) -> TrackedScan {
        let mut reads = self.reads.lock();
        reads.n_scans += 1;
        let id = reads.n_scans;
        reads.open.insert(id, range);
        TrackedScan { set: self.clone(), id, reverse, progress: Progress::NotStarted }
    }

    /// Calls `check` with the reads so far.
    pub(super) fn inspect<T>(&self, check: impl FnOnce(&Reads) -> T) -> T {
        let mut reads = self.reads.lock();
        let open: Vec<KeyRange> = reads.open.values().cloned().collect();
        reads.ranges.extend(open);
        reads.merge_ranges();
        check(&reads)
    }
}

impl Reads {
    fn add_range(&mut self, range: KeyRange) {
        if !range.is_empty() && !self.storages.contains(&storage_of(&range.start)) {
            self.ranges.push(range);
            self.bound();
        }
    }

    fn bound(&mut self) {
        if self.keys.len() + self.ranges.len() > ITEMS_MAX {
            self.storages.extend(self.keys.drain().map(|key| storage_of(&key)));
            self.storages.extend(self.ranges.drain(..).map(|range| storage_of(&range.start)));
        }
    }

    /// Makes the ranges ascending and disjoint.
    fn merge_ranges(&mut self) {
        self.ranges.sort_unstable_by(|left, right| left.start.cmp(&right.start));
        self.ranges.dedup_by(|next, kept| {
            let overlaps = storage_of(&next.start) == storage_of(&kept.start)
                && kept.end.as_ref().is_none_or(|end| next.start <= *end);
            if overlaps {
                kept.end = kept.end.take().zip(next.end.take()).map(|(a, b)| a.max(b));
            }
            overlaps
        });
    }

    pub(super) fn has_key(&self, key: &[u8]) -> bool {
        let before = &self.ranges[..self.ranges.partition_point(|it| it.start[..] <= *key)];
        before.last().is_some_and(|it| it.end.as_ref().is_none_or(|end| *key < end[..]))
            || self.keys.contains(key)
            || self.storages.contains(&storage_of(key))
    }

    /// Returns the tables and indexes of which any part was read.
    pub(super) fn all_storages(&self) -> HashSet<StorageId> {
        let keys = self.keys.iter().map(|key| storage_of(key));
        let ranges = self.ranges.iter().map(|range| storage_of(&range.start));
        keys.chain(ranges).chain(self.storages.iter().copied()).collect()
    }

    pub(super) fn tables(&self) -> impl Iterator<Item = &TableDescriptor> {
        self.tables.values().map(|table| &**table)
    }
}

/// A running scan. One that stops early, as under LIMIT, has not read the rest of its range.
pub(super) struct TrackedScan {
    set: Arc<ReadSet>,
    id: u64,
    reverse: bool,
    progress: Progress,
}

enum Progress {
    NotStarted,
    At(Bytes),
    Ended,
}

impl TrackedScan {
    /// Records the key that the scan returned. `None` is the end of its range.
    pub(super) fn advance(&mut self, key: Option<&Bytes>) {
        self.progress = key.map_or(Progress::Ended, |key| Progress::At(key.clone()));
    }
}

impl Drop for TrackedScan {
    fn drop(&mut self) {
        let mut reads = self.set.reads.lock();
        let Some(range) = reads.open.remove(&self.id) else { return };
        reads.add_range(match &self.progress {
            Progress::NotStarted => return,
            Progress::Ended => range,
            Progress::At(last) if self.reverse => {
                KeyRange { start: Bytes::copy_from_slice(last), ..range }
            }
            Progress::At(last) => KeyRange { end: Some(after(last)), ..range },
        });
    }
}

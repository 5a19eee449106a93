//! The column cache: stores the rows that full table scans read as Arrow arrays for later scans.
//!
//! The rows are authoritative. A cache is not logged, writers only report the keys that they
//! change, and it can be dropped at any time. A scan reads from rows whatever the cache lacks as of
//! its snapshot, and adds that to the cache.
//!
//! ```text
//!  sequencer ──changed keys──► changes ──┐
//!  (feed)                                ▼
//!  storage  ──rows──► scan ──segments──► copy: [segment][segment]...[segment]| rows after its end
//!                       ▲                        key order, each as of one state
//!                       └──arrays up to date─────┘
//! ```
//!
//! A scan that reaches an outdated segment refreshes it to the scan's state, reading only the
//! changed rows. A scan of an older state reads that segment's range from rows. So both paths
//! return the same rows in the same order.

mod admission;

mod changes;

mod copy;

mod delta;

mod scan;

mod saved;

mod segment;

mod upkeep;

#[cfg(test)]
mod tests;

use std::{
    collections::HashMap,
    io,
    path::{Path, PathBuf},
    sync::{
        Arc,
        atomic::{AtomicU64, AtomicUsize, Ordering},
    },
    time::Duration,
};

use cortex_limits::{
    budget::{Cache, Charge, Part},
    process,
};
use cortex_shard_api::{
    LogIndex, ShardError, ShardId, SqlType, StorageId,
    client::{Access, ScanSpec},
    columns::ColumnCopyStatus,
    key,
};
use parking_lot::RwLock;

use self::{
    admission::{Admission, Estimate},
    copy::{ColumnCopy, Shape},
};
pub(crate) use self::{changes::Feed, scan::CopyScan, upkeep::Upkeep};
use crate::{
    budget::share_of_shard,
    core::Core,
    storage::{KeyRange, Keyspace},
    txn::snapshot::ReadView,
};

/// For a table with fewer rows, a cache costs more to maintain than it saves.
const ROWS_MIN: u64 = 8192;

/// A cache that was scanned within this time is not evicted.
const IDLE_MIN: Duration = if cfg!(test) { Duration::ZERO } else { Duration::from_secs(30) };

/// The column caches of all shards of a process take at most this part of its memory. The rest
/// of the free memory is for the page cache.
const PROCESS_PART: usize = 3;

/// Settings of a shard's column cache.
#[derive(Clone, Copy, Debug)]
pub struct ColumnConfig {
    /// Memory limit for all cached tables together. 0 disables the cache.
    pub memory_bytes: usize,
    /// Tables with fewer rows are not cached, and key ranges with fewer rows are read from rows.
    pub rows_min: u64,
    /// Whether caches are also refreshed in the background, between scans.
    pub has_upkeep: bool,
}

impl Default for ColumnConfig {
    fn default() -> ColumnConfig {
        ColumnConfig { memory_bytes: 256 << 20, rows_min: ROWS_MIN, has_upkeep: true }
    }
}

type Copies = HashMap<StorageId, Arc<ColumnCopy>>;

/// The column caches of a shard.
pub(crate) struct ColumnCopies {
    config: ColumnConfig,
    /// The directory in which the caches are saved at shutdown.
    directory: PathBuf,
    copies: RwLock<Copies>,
    /// Total memory of the caches.
    bytes: Arc<AtomicUsize>,
}

impl ColumnCopies {
    /// Opens the caches that were saved if the shard was stopped in this state.
    pub(crate) fn open(
        config: ColumnConfig,
        directory: &Path,
        shard: ShardId,
        applied: LogIndex,
    ) -> Arc<ColumnCopies> {
        let directory = directory.join("columns");
        let saved = saved::take(&directory, shard, applied).into_iter();
        let copies = saved.map(|(storage, saved)| {
            (storage, Arc::new(ColumnCopy::reopened(storage, applied, saved)))
        });
        let copies = RwLock::new(copies.collect());
        Part::ColumnCache.register(ColumnCopies {
            config,
            directory,
            copies,
            bytes: Arc::default(),
        })
    }

    /// Saves the caches for the next start, once nothing changes any more. A failure is only
    /// logged, because no result depends on them.
    pub(crate) fn save(core: &Core) {
        let copies = &core.columns;
        let view = ReadView::of_state(core.published.load_full());
        let applied = view.applied();
        for copy in copies.copies.read().values() {
            let Some(wanted) = copy.wanted() else { continue };
            let refreshed = match upkeep::refresh(core, copy, wanted, view.clone(), || true) {
                // No scan will request these columns again.
                Err(ShardError::StaleEpoch { .. }) => continue,
                refreshed => refreshed.map_err(|error| io::Error::other(error.to_string())),
            };
            let saved =
                refreshed.and_then(|()| saved::save(&copies.directory, core.id, copy, applied));
            if let Err(error) = saved {
                tracing::warn!(
                    shard = %core.id,
                    storage = %copy.storage,
                    %error,
                    "could not save the column cache of a table; the first query after the \
                     restart reads its rows"
                );
            }
        }
    }

    /// Returns the feed for one group of entries. While it exists, no cache is created or dropped.
    pub(crate) fn feed(&self) -> Feed<'_> {
        Feed::new(self.copies.read())
    }

    /// Starts a scan through the table's cache, creating the cache if needed. It grows while all
    /// caches use less than `memory_bytes` (`None`: the shard's own limit). Returns `None` if the
    /// scan must read rows instead.
    pub(crate) fn scan(
        core: &Core,
        view: &ReadView,
        spec: &ScanSpec,
        memory_bytes: Option<usize>,
        copied: &Arc<AtomicU64>,
    ) -> Option<CopyScan> {
        let copies = &core.columns;
        let memory_bytes = memory_bytes.unwrap_or(copies.config.memory_bytes);
        let is_long =
            matches!(spec.access, Access::Full | Access::KeyRanges(_)) && spec.limit.is_none();
        // The cache does not keep `xmin`.
        let has_writer = spec.columns.contains(&cortex_shard_api::row::writer::POSITION);
        if !is_long
            || has_writer
            || memory_bytes == 0
            || spec.columns.iter().any(|at| may_fail(spec, *at))
        {
            return None;
        }
        let storage = spec.table.storage;
        let all = KeyRange::prefix(&key::storage_prefix(storage));
        let stored = core.counters.lock().get(storage);
        if stored.rows < copies.config.rows_min
            || !view.is_free_of_own(Keyspace::Rows, &all.start, &all.end?)
        {
            return None;
        }
        let copy = copies.get(core, storage)?;
        let shape = Shape::of(&spec.table)?;
        let budget = Budget { copies: copies.clone(), memory_bytes };
        let estimate = Estimate {
            view,
            table: &spec.table,
            n_rows: stored.rows,
            stored_bytes: stored.bytes,
            cache_bytes_max: memory_bytes.min(share_of_shard(&spec.table, PROCESS_PART)),
        };
        let (needed, (cached, is_in_use)) = (needed(spec), copy.columns(&shape));
        let is_one_off = cached.len() < needed.len()
            && estimate.is_bulk_read(&needed)
            && !copy.repeats_bulk_read(spec.with_identity);
        let admission = match is_one_off {
            true => Admission::Bypass,
            false => admission::decide(&cached, &needed, is_in_use, |it| estimate.load(it)),
        };
        let columns = match admission {
            Admission::Bypass => needed.into(),
            Admission::Extend | Admission::Replace => {
                copy.begin_scan(&spec.table, &shape, (&needed, admission), &budget)?
            }
        };
        let mut scan = CopyScan::new(copy, shape, columns, budget, view.clone(), spec, core.id);
        if admission == Admission::Bypass {
            scan.bypass();
        }
        scan.copied = copied.clone();
        Some(scan)
    }

    /// Returns the number of a table's rows that are cached.
    pub(crate) fn n_rows(&self, storage: StorageId) -> u64 {
        let copy = self.copies.read().get(&storage).cloned();
        copy.map_or(0, |copy| copy.status().rows)
    }

    /// `ColumnConfig::rows_min`
    pub(crate) fn rows_min(&self) -> u64 {
        self.config.rows_min
    }

    fn get(&self, core: &Core, storage: StorageId) -> Option<Arc<ColumnCopy>> {
        if let Some(copy) = self.copies.read().get(&storage) {
            return Some(copy.clone());
        }
        // Never waits for the sequencer: another scan will come. Between its groups all that it has applied is published.
        let mut copies = self.copies.try_write()?;
        let applied = core.published.load().applied;
        let copy = copies.entry(storage);
        Some(copy.or_insert_with(|| Arc::new(ColumnCopy::new(storage, applied))).clone())
    }

    pub(crate) fn status(&self, core: &Core) -> Vec<ColumnCopyStatus> {
        let copies: Vec<Arc<ColumnCopy>> = self.copies.read().values().cloned().collect();
        let status = copies.iter().map(|copy| {
            let rows_total = core.counters.lock().get(copy.storage).rows;
            ColumnCopyStatus { rows_total, ..copy.status() }
        });
        status.filter(|status| status.rows > 0).collect()
    }

    /// Drops the cache of a dropped storage.
    pub(crate) fn drop_storage(&self, storage: StorageId) {
        if self.copies.read().contains_key(&storage) {
            self.copies.write().remove(&storage);
        }
    }
}

impl Cache for ColumnCopies {
    /// Shortens the caches that were scanned least recently.
    fn shrink(&self, bytes: usize) -> usize {
        let Some(copies) = self.copies.try_read() else { return 0 };
        let mut filled: Vec<_> =
            copies.values().filter_map(|copy| Some((copy.idle_since()?, copy))).collect();
        filled.sort_by_key(|(since, _)| *since);
        filled.iter().fold(0, |freed, (_, copy)| freed + copy.shorten(bytes.saturating_sub(freed)))
    }
}

/// The memory that a scan allows the caches to use.
struct Budget {
    copies: Arc<ColumnCopies>,
    /// The limit for all caches together.
    memory_bytes: usize,
}

impl Budget {
    /// Reserves memory for a cache, evicting idle caches if necessary.
    fn reserve(&self, bytes: usize, copy: &ColumnCopy) -> Option<Reserved> {
        loop {
            let reserved = Reserved::new(&self.copies.bytes, bytes);
            if self.copies.bytes.load(Ordering::Relaxed) <= self.memory_bytes
                && Part::ColumnCache.bytes() <= process::share(PROCESS_PART)
            {
                return Some(reserved);
            }
            drop(reserved);
            if !self.evict_idle(copy) {
                return None;
            }
        }
    }

    /// Like `reserve`, for additional rows. They also need free memory in the process.
    fn reserve_more(&self, bytes: usize, copy: &ColumnCopy) -> Option<Reserved> {
        let has_memory = process::free_for(Part::ColumnCache) >= bytes || self.evict_idle(copy);
        has_memory.then(|| self.reserve(bytes, copy))?
    }

    /// Clears the other cache that has been idle longest. Returns false if there is none.
    fn evict_idle(&self, copy: &ColumnCopy) -> bool {
        let copies = self.copies.copies.read();
        let others = copies.values().filter(|other| other.storage != copy.storage);
        let idle = others.filter_map(|other| Some((other.idle_since()?, other)));
        idle.min_by_key(|(since, _)| *since)
            .is_some_and(|(since, longest)| since.elapsed() >= IDLE_MIN && longest.try_clear())
    }
}

/// Memory that is counted until this is dropped.
struct Reserved {
    all: Arc<AtomicUsize>,
    charge: Charge,
}

impl Reserved {
    fn new(all: &Arc<AtomicUsize>, bytes: usize) -> Reserved {
        let mut reserved = Reserved { all: all.clone(), charge: Charge::new(Part::ColumnCache) };
        reserved.resize(bytes);
        reserved
    }

    /// Changes the size of the reservation.
    fn resize(&mut self, bytes: usize) {
        self.all.fetch_add(bytes.wrapping_sub(self.charge.bytes()), Ordering::Relaxed);
        self.charge.set(bytes);
    }
}

impl Drop for Reserved {
    fn drop(&mut self) {
        self.resize(0);
    }
}

/// Returns true if the column can hold values that arrays cannot represent: long intervals. A
/// statement must fail only on the values that it reads.
fn may_fail(spec: &ScanSpec, column: usize) -> bool {
    let ty = spec.table.columns.get(column).map(|column| column.ty.ty);
    ty.is_some_and(|ty| ty.element().unwrap_or(ty) == SqlType::Interval)
}

/// Positions of the columns that a scan needs, ascending.
fn needed(spec: &ScanSpec) -> Vec<usize> {
    let mut columns = spec.columns.clone();
    columns.extend(spec.table.ttl);
    columns.sort_unstable();
    columns.dedup();
    columns
}

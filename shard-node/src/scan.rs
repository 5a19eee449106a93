//! Reads the rows of a `ScanSpec` from one snapshot, as stored rows or as record batches.
//!
//! This module implements each `Access` and the ownership filter, which runs before any limit.
//! `txn::snapshot` defines snapshots, and `exec` computes on the rows.

mod count;
mod fetch;
mod index_probe;
mod key_rows;
mod slots;
pub(crate) mod terms;

use std::sync::{Arc, Weak, atomic::AtomicU64};

use arrow::record_batch::RecordBatch;
use bytes::Bytes;
use cortex_shard_api::{
    LogIndex, ShardError, ShardId, StorageId, TableDescriptor,
    client::{Access, BatchStream, ScanSource, ScanSpec, StoredRow},
    descriptor::{IndexDescriptor, IndexState},
    key::{self, KeyOrder, is_owned},
    row::{self, apart::SkippedColumns},
    value::arrow::RowBatchBuilder,
};
use hashbrown::HashMap;
use parking_lot::RwLock;

use crate::{
    columns::{ColumnCopies, CopyScan},
    core::Core,
    fences::Fences,
    storage::{KeyRange, after, storage_error},
    txn::snapshot::{MergedEntry, ReadView},
    usage,
};

/// Rows per batch if the plan does not specify it.
const BATCH_ROWS_DEFAULT: usize = 8192;

/// Key ranges with fewer rows than this on average are read from rows. In the column cache, each
/// range would be a separate batch.
const RANGE_ROWS_MIN: u64 = 32;

/// Rows of a scan in the order it promises.
pub(crate) type Rows = Box<dyn Iterator<Item = Result<StoredRow, ShardError>> + Send>;

/// Minimum number of dropped storages that are remembered. A request for an older one finds it
/// empty.
const DROPPED_KEPT: usize = 100_000;

/// The most recently dropped storages since the shard was opened, each with the entry that dropped
/// it. Their keys are deleted gradually, so only a view from before that entry shows them complete.
#[derive(Clone, Default)]
pub(crate) struct DroppedStorages(Arc<RwLock<HashMap<StorageId, LogIndex>>>);

impl DroppedStorages {
    pub(crate) fn insert(&self, storage: StorageId, index: LogIndex) {
        let mut dropped = self.0.write();
        dropped.insert(storage, index);
        if dropped.len() > 2 * DROPPED_KEPT {
            let mut indexes: Vec<LogIndex> = dropped.values().copied().collect();
            let (_, oldest, _) = indexes.select_nth_unstable(DROPPED_KEPT);
            let oldest = *oldest;
            dropped.retain(|_, index| *index >= oldest);
        }
    }

    pub(crate) fn contains(&self, storage: StorageId) -> bool {
        self.0.read().contains_key(&storage)
    }

    /// Refuses a read that was planned before a schema change and came after it.
    pub(crate) fn check(
        &self,
        view: &ReadView,
        table: &TableDescriptor,
        storage: StorageId,
        shard: ShardId,
    ) -> Result<(), ShardError> {
        match self.0.read().get(&storage) {
            Some(index) if view.applied() >= *index => {
                Err(ShardError::StaleEpoch { shard, current: table.epoch() })
            }
            Some(_) | None => Ok(()),
        }
    }
}

/// Refuses what was planned with a version that the view does not serve.
fn check(
    view: &ReadView,
    spec: &ScanSpec,
    shard: ShardId,
    fences: &Fences,
    dropped: &DroppedStorages,
) -> Result<(), ShardError> {
    fences.check_view(shard, view.applied(), &spec.table)?;
    dropped.check(view, &spec.table, spec.table.storage, shard)?;
    if let Some(index) = spec.access.index().and_then(|index| spec.table.indexes.get(index)) {
        dropped.check(view, &spec.table, index.storage, shard)?;
    }
    view.begin_reading(&spec.table)
}

/// The rows that `spec` names, at most `spec.limit`.
pub(crate) fn rows(
    view: &ReadView,
    spec: &ScanSpec,
    reverse: bool,
    shard: ShardId,
    fences: &Fences,
    dropped: &DroppedStorages,
) -> Result<Rows, ShardError> {
    check(view, spec, shard, fences, dropped)?;
    let found: Rows = match &spec.access {
        Access::Empty => Box::new(std::iter::empty()),
        Access::Full => {
            let range = KeyRange::prefix(&key::storage_prefix(spec.table.storage));
            by_key(view, &spec.table, vec![range], reverse, shard)
        }
        Access::KeySkips { columns, ranges } if !reverse => {
            let all = KeyRange::prefix(&key::storage_prefix(spec.table.storage));
            Box::new(Skips {
                view: view.clone(),
                table: spec.table.clone(),
                shard,
                columns: *columns,
                ranges: ranges.clone(),
                next: Some(all.start),
                end: all.end,
                found: Box::new(std::iter::empty()),
            })
        }
        Access::KeySkips { .. } => {
            let range = KeyRange::prefix(&key::storage_prefix(spec.table.storage));
            by_key(view, &spec.table, vec![range], reverse, shard)
        }
        Access::KeyRanges(ranges) => by_key(view, &spec.table, key_ranges(ranges), reverse, shard),
        Access::IndexRanges { index, ranges } => {
            let ranges = in_order(key_ranges(ranges), reverse);
            by_index(view, &spec.table, *index, (ranges, reverse), shard, row_of_entry)?
        }
        Access::IndexEntries { index, ranges } => {
            let ranges = in_order(key_ranges(ranges), reverse);
            by_index(view, &spec.table, *index, (ranges, reverse), shard, entry_as_row)?
        }
        Access::Count { index, ranges } => {
            let index = index.map(|index| usable_index(&spec.table, index, shard)).transpose()?;
            let ranges = in_order(key_ranges(ranges), reverse);
            let counted = count::count(view, spec, index, (ranges, reverse), shard)?;
            return Ok(Box::new(std::iter::once(Ok(counted.into()))));
        }
        Access::AcrossSlots(ranges) => slots::merge(view, &spec.table, ranges, reverse, shard)?,
        Access::Terms { index, clauses, ranges, is_exact } => {
            if *is_exact && (reverse || terms::has_prefix(clauses)) {
                return Err(ShardError::Internal {
                    shard,
                    what: "this search cannot be exact".to_owned(),
                });
            }
            match terms::row_keys(view, &spec.table, *index, clauses, ranges, shard)?
                .filter(|_| !reverse)
            {
                Some(keys) if *is_exact && key_rows::suffice(spec) => key_rows::of(spec, keys),
                Some(keys) => fetch::rows(view.clone(), spec.table.clone(), *index, keys, shard),
                None => by_key(view, &spec.table, key_ranges(ranges), reverse, shard),
            }
        }
        Access::IndexLookups { .. } => {
            let what = "index lookups were requested outside of a fragment".to_owned();
            return Err(ShardError::Internal { shard, what });
        }
    };
    let table = spec.table.clone();
    let owned =
        found.filter(move |row| row.as_ref().map_or(true, |row| is_owned(&table, &row.key, shard)));
    Ok(match spec.limit {
        Some(limit) => Box::new(owned.take(limit)),
        None => Box::new(owned),
    })
}

fn key_ranges(ranges: &[(Bytes, Bytes)]) -> Vec<KeyRange> {
    let range =
        |(start, end): &(Bytes, Bytes)| KeyRange { start: start.clone(), end: Some(end.clone()) };
    ranges.iter().map(range).collect()
}

fn in_order(mut ranges: Vec<KeyRange>, reverse: bool) -> std::vec::IntoIter<KeyRange> {
    if reverse {
        ranges.reverse();
    }
    ranges.into_iter()
}

fn by_key(
    view: &ReadView,
    table: &Arc<TableDescriptor>,
    ranges: Vec<KeyRange>,
    reverse: bool,
    shard: ShardId,
) -> Rows {
    let (view, table) = (view.clone(), table.clone());
    let rows = in_order(ranges, reverse).flat_map(move |range| view.rows(&table, range, reverse));
    Box::new(rows.map(move |row| row.map_err(|error| storage_error(shard, error))))
}

/// Rows read for one value of the skipped columns before its remaining rows are skipped. Fewer rows
/// do not justify a seek. So a table with all-distinct values is read about as fast as without
/// skipping.
const GROUP_ROWS: usize = 16;

/// See `Access::KeySkips`.
struct Skips {
    view: ReadView,
    table: Arc<TableDescriptor>,
    shard: ShardId,
    columns: usize,
    ranges: Vec<(Bytes, Bytes)>,
    /// The key at which the search continues, or `None` at its end.
    next: Option<Bytes>,
    end: Option<Bytes>,
    /// Rows found with the last step.
    found: Rows,
}

impl Skips {
    /// Finds the rows for the next value of the skipped columns. Returns `false` at the end.
    fn step(&mut self) -> Result<bool, ShardError> {
        let Some(start) = self.next.take() else { return Ok(false) };
        let rest = KeyRange { start: start.clone(), end: self.end.clone() };
        let group: Result<Vec<StoredRow>, _> =
            self.view.rows(&self.table, rest, false).take(GROUP_ROWS).collect();
        let group = group.map_err(|error| storage_error(self.shard, error))?;
        let (Some(first), Some(last)) = (group.first(), group.last()) else { return Ok(false) };
        let prefix = self.prefix_of(first)?;
        if group.len() == GROUP_ROWS && last.key.starts_with(&prefix) {
            self.next = key::prefix_end(&prefix);
            let behind = |rest: &Bytes| Bytes::from([&prefix[..], &rest[..]].concat());
            // The step before may have returned the first rows of this value.
            let ranges = self.ranges.iter().map(|(low, high)| KeyRange {
                start: behind(low).max(start.clone()),
                end: Some(behind(high)),
            });
            self.found = by_key(&self.view, &self.table, ranges.collect(), false, self.shard);
            return Ok(true);
        }
        if group.len() == GROUP_ROWS {
            self.next = Some(after(&last.key));
        }
        self.found = Box::new(group.into_iter().map(Ok));
        Ok(true)
    }

    /// The beginning of the row's key, up to the last of the skipped columns.
    fn prefix_of(&self, stored: &StoredRow) -> Result<Vec<u8>, ShardError> {
        let columns: Vec<usize> =
            self.table.primary_key.iter().copied().take(self.columns).collect();
        let values = row::decode_columns(&self.table, &stored.value, &columns)?;
        let header = key::row_key_header(&self.table);
        let mut prefix = stored.key.get(..header).unwrap_or_default().to_vec();
        for (position, value) in columns.iter().zip(&values) {
            if let Some(column) = self.table.columns.get(*position) {
                key::encode_datum(&mut prefix, value, column.ty.ty, KeyOrder::default());
            }
        }
        Ok(prefix)
    }
}

impl Iterator for Skips {
    type Item = Result<StoredRow, ShardError>;

    fn next(&mut self) -> Option<Self::Item> {
        loop {
            if let Some(row) = self.found.next() {
                return Some(row);
            }
            match self.step() {
                Ok(true) => {}
                Ok(false) => return None,
                Err(error) => return Some(Err(error)),
            }
        }
    }
}

/// Returns what a scan yields for an index entry.
type ReadEntry = fn(
    &ReadView,
    &TableDescriptor,
    &IndexDescriptor,
    &MergedEntry,
    ShardId,
) -> Result<Option<StoredRow>, ShardError>;

fn usable_index(
    table: &TableDescriptor,
    index: usize,
    shard: ShardId,
) -> Result<&IndexDescriptor, ShardError> {
    let usable = table.indexes.get(index).filter(|index| index.state == IndexState::Public);
    usable.ok_or_else(|| {
        let what = format!("table {} has no usable index {index}", table.qualified_name());
        ShardError::Internal { shard, what }
    })
}

fn by_index(
    view: &ReadView,
    table: &Arc<TableDescriptor>,
    index: usize,
    (ranges, reverse): (std::vec::IntoIter<KeyRange>, bool),
    shard: ShardId,
    read: ReadEntry,
) -> Result<Rows, ShardError> {
    usable_index(table, index, shard)?;
    let (entries_view, entries_table) = (view.clone(), table.clone());
    let entries = ranges.flat_map(move |range| {
        // Filters let a lookup skip most files, but a seek has to search each of them.
        let is_point = is_unique_key(&entries_table, &entries_table.indexes[index], &range);
        let value = is_point.then(|| entries_view.index_entry(&range.start).transpose()).flatten();
        let entry = |value| MergedEntry { key: range.start.clone(), value, is_own: false };
        let point = value.map(|value| value.map(entry));
        let scanned = (!is_point).then(|| entries_view.index_entries(range, reverse));
        point.into_iter().chain(scanned.into_iter().flatten())
    });
    let (view, table) = (view.clone(), table.clone());
    let rows = entries.map(move |entry| {
        let entry = entry.map_err(|error| storage_error(shard, error))?;
        let Some(index) = table.indexes.get(index) else {
            return Err(ShardError::Internal { shard, what: "index out of range".to_owned() });
        };
        read(&view, &table, index, &entry, shard)
    });
    Ok(Box::new(rows.filter_map(Result::transpose)))
}

/// True if the range contains its start, and no other entry can be in it.
fn is_unique_key(table: &TableDescriptor, index: &IndexDescriptor, range: &KeyRange) -> bool {
    let is_whole = |columns: Option<Bytes>| columns.is_some_and(|it| it.len() == range.start.len());
    index.unique
        && !table.is_global(index)
        && key::columns_of_entry(table, index, &range.start).is_ok_and(is_whole)
        && range.end == key::prefix_end(&range.start)
}

/// See `Access::IndexEntries`.
fn entry_as_row(
    _: &ReadView,
    table: &TableDescriptor,
    index: &IndexDescriptor,
    entry: &MergedEntry,
    _: ShardId,
) -> Result<Option<StoredRow>, ShardError> {
    let key = key::row_key_of_entry(table, index, &entry.key, &entry.value)?;
    Ok(Some(StoredRow {
        key,
        value: key::join_entry(index, &entry.key, &entry.value),
        version: LogIndex(0),
    }))
}

/// Returns the row of an index entry, or `None` if it has expired.
pub(crate) fn row_of_entry(
    view: &ReadView,
    table: &TableDescriptor,
    index: &IndexDescriptor,
    entry: &MergedEntry,
    shard: ShardId,
) -> Result<Option<StoredRow>, ShardError> {
    let row_key = key::row_key_of_entry(table, index, &entry.key, &entry.value)?;
    indexed_row(view, table, index, &row_key, shard)
}

/// Returns the row to which an index refers; `None` if it has expired.
pub(crate) fn indexed_row(
    view: &ReadView,
    table: &TableDescriptor,
    index: &IndexDescriptor,
    row_key: &Bytes,
    shard: ShardId,
) -> Result<Option<StoredRow>, ShardError> {
    let row = view.stored_row(row_key).map_err(|error| storage_error(shard, error))?;
    live_row(view, table, index, row, shard)
}

/// Checks the result of looking up an indexed row. Returns `None` if the row has expired.
fn live_row(
    view: &ReadView,
    table: &TableDescriptor,
    index: &IndexDescriptor,
    row: Option<StoredRow>,
    shard: ShardId,
) -> Result<Option<StoredRow>, ShardError> {
    let failed = |error| storage_error(shard, error);
    let row = row.ok_or_else(|| ShardError::Corrupt {
        shard,
        what: format!("index {} has an entry without a row", index.name),
    })?;
    Ok(if view.has_expired(table, &row).map_err(failed)? { None } else { Some(row) })
}

/// The rows of one snapshot, for fragments.
#[derive(Clone)]
pub(crate) struct ShardScan {
    pub view: ReadView,
    pub shard: ShardId,
    pub fences: Fences,
    pub dropped: DroppedStorages,
    /// Gives access to the column cache. Weak, because a shard can be closed while a fragment
    /// reads.
    pub core: Weak<Core>,
    /// The value of `FragmentRequest::column_memory`.
    pub column_memory: Option<usize>,
}

impl ShardScan {
    /// Checks that the view serves the versions that a scan was planned with. The result holds for
    /// the view's lifetime.
    pub(crate) fn check(&self, spec: &ScanSpec) -> Result<(), ShardError> {
        check(&self.view, spec, self.shard, &self.fences, &self.dropped)
    }

    /// Continues a scan through the column cache, if that is cheaper. The scan has returned
    /// `n_rows`, all below `from`. The length of key ranges is unknown until their first rows are
    /// read.
    fn columns(
        &self,
        spec: &ScanSpec,
        (n_rows, from): (u64, &Bytes),
        copied: &Arc<AtomicU64>,
    ) -> Option<CopyScan> {
        let core = self.core.upgrade()?;
        let scan = |spec: &ScanSpec| {
            let scan = ColumnCopies::scan(&core, &self.view, spec, self.column_memory, copied)?;
            match &spec.access {
                Access::KeyRanges(ranges) => ranges.iter().for_each(|(start, end)| {
                    self.view
                        .note_range(|| KeyRange { start: start.clone(), end: Some(end.clone()) });
                }),
                _ => self.view.note_table(&spec.table),
            }
            Some(scan)
        };
        match &spec.access {
            Access::Full if n_rows == 0 => scan(spec),
            Access::KeyRanges(ranges) if n_rows >= core.columns.rows_min() => {
                let (read, left) = ranges.split_at(ranges.partition_point(|(_, end)| end <= from));
                if n_rows < read.len() as u64 * RANGE_ROWS_MIN {
                    return None;
                }
                let left = left.iter().map(|(start, end)| (start.max(from).clone(), end.clone()));
                scan(&ScanSpec { access: Access::KeyRanges(left.collect()), ..spec.clone() })
            }
            _ => None,
        }
    }
}

impl ScanSource for ShardScan {
    fn scan(&self, spec: &ScanSpec) -> Result<BatchStream, ShardError> {
        self.scan_counted(spec, &Arc::default())
    }

    fn scan_counted(
        &self,
        spec: &ScanSpec,
        copied: &Arc<AtomicU64>,
    ) -> Result<BatchStream, ShardError> {
        self.check(spec)?;
        let view =
            self.view.clone().skipping(SkippedColumns::ALL.except(spec.columns.iter().copied()));
        let source = ShardScan { view, ..self.clone() };
        let batches = match &spec.access {
            Access::IndexRanges { .. } if spec.limit.is_some() => source.read(spec, copied),
            Access::IndexRanges { index, ranges } | Access::IndexLookups { index, ranges } => {
                Ok(index_probe::scan(source, spec, (*index, ranges), copied.clone()))
            }
            Access::Terms { is_exact: true, clauses, .. }
                if spec.limit.is_some()
                    || key_rows::suffice(spec)
                    || terms::has_prefix(clauses) =>
            {
                source.read(spec, copied)
            }
            Access::Terms { .. } => {
                Ok(index_probe::scan_terms(source, spec.clone(), copied.clone()))
            }
            _ => source.read(spec, copied),
        }?;
        Ok(match self.core.upgrade() {
            Some(core) => usage::counted(&core.usage, spec, batches),
            None => batches,
        })
    }

    fn count_rows(&self, table: &TableDescriptor) -> Option<u64> {
        Some(self.core.upgrade()?.counters.lock().get(table.storage).rows)
    }
}

impl ShardScan {
    /// Reads exactly the rows that `spec` names.
    fn read(&self, spec: &ScanSpec, copied: &Arc<AtomicU64>) -> Result<BatchStream, ShardError> {
        if let Some(batches) = self.columns(spec, (0, &Bytes::new()), copied) {
            return Ok(Box::pin(futures::stream::iter(batches)));
        }
        let rows = rows(&self.view, spec, false, self.shard, &self.fences, &self.dropped)?;
        Ok(self.batches(rows, spec, copied))
    }

    fn batches(&self, rows: Rows, spec: &ScanSpec, copied: &Arc<AtomicU64>) -> BatchStream {
        let batch_rows = if spec.batch_rows == 0 { BATCH_ROWS_DEFAULT } else { spec.batch_rows };
        let batch_rows = spec.limit.map_or(batch_rows, |limit| batch_rows.min(limit.max(1)));
        let builder =
            RowBatchBuilder::new(&spec.table, &spec.columns, spec.with_identity, batch_rows);
        let mut rows = Batches { rows, builder, batch_rows, n_rows: 0, next: Some(Bytes::new()) };
        let (source, spec, copied) = (self.clone(), spec.clone(), copied.clone());
        let mut columns = None;
        let batches = std::iter::from_fn(move || {
            if columns.is_none() && rows.n_rows > 0 {
                columns = source.columns(&spec, (rows.n_rows, rows.next.as_ref()?), &copied);
            }
            columns.as_mut().map_or_else(|| rows.read_next().transpose(), CopyScan::next)
        });
        Box::pin(futures::stream::iter(batches))
    }
}

struct Batches {
    rows: Rows,
    builder: RowBatchBuilder,
    batch_rows: usize,
    /// Rows returned so far.
    n_rows: u64,
    /// The least key above the last returned row. `None` at the end and after an error.
    next: Option<Bytes>,
}

impl Batches {
    fn read_next(&mut self) -> Result<Option<RecordBatch>, ShardError> {
        if self.next.take().is_none() {
            return Ok(None);
        }
        let mut next = None;
        for row in &mut self.rows {
            let row = row?;
            self.builder.push(&row.key, row.version, &row.value)?;
            if self.builder.len() >= self.batch_rows || self.builder.is_full() {
                next = Some(after(&row.key));
                break;
            }
        }
        if self.builder.is_empty() {
            return Ok(None);
        }
        let batch = self.builder.finish()?;
        self.n_rows += batch.num_rows() as u64;
        self.next = next;
        Ok(Some(batch))
    }
}

//! Samples of tables for the planner's statistics (docs/statistics.md).
//!
//! A table is sampled only on request, and its summary is cached in memory. Commits do no work for
//! it: a request detects changes by the row count, and by reading a few sampled rows again.

mod blocks;
mod summary;

use std::{
    collections::BTreeMap,
    ops::ControlFlow,
    sync::{Arc, atomic::Ordering},
    time::{Duration, Instant},
};

use bytes::Bytes;
use cortex_shard_api::{
    LogIndex, ShardError, StorageId, TableDescriptor,
    client::StorageStats,
    descriptor::ColumnDescriptor,
    key::{is_owned, storage_prefix},
    row::apart::SkippedColumns,
    statistics::{SampleRequest, TableSample},
};
use parking_lot::Mutex;
use tokio_util::sync::CancellationToken;
use xxhash_rust::xxh3::xxh3_64;

use self::summary::Summary;
use crate::{
    blocking,
    core::Core,
    expiry::has_expired,
    now_micros,
    storage::{KeyRange, Keyspace, StorageError, storage_error},
    table_versions::have_same_values,
    txn::snapshot::{ReadView, version_and_row},
};

/// Sampled rows of all shards together, as in PostgreSQL.
const TABLE_SAMPLE_ROWS: u64 = 30_000;

/// Sampled rows of one shard at least, because the shards of a table may differ in size.
const SHARD_SAMPLE_ROWS_MIN: u64 = 5_000;

/// Limits of a sample's values and bytes, which bound its memory.
const SAMPLE_VALUES_MAX: u64 = 300_000;
const SAMPLE_BYTES_MAX: u64 = 16 << 20;

/// Tables up to this size are scanned, which gives a better sample than blocks do.
const SCAN_ROWS_MAX: u64 = 1_000_000;
const SCAN_BYTES_MAX: u64 = 128 << 20;

/// Time limit of the scan, and also of the search for blocks.
const PHASE_TIME_MAX: Duration = Duration::from_secs(5);

/// Rows between two checks of the time limit.
const ROWS_PER_CHECK: u64 = 256;

/// Size of a block at most.
const BLOCK_ROWS_MAX: u64 = 16;
const BLOCK_BYTES_MAX: u64 = 16 << 10;

/// A sample is outdated once this share of the rows has changed, as in PostgreSQL.
const CHANGED_SHARE: f64 = 0.1;

/// An outdated sample is kept this many times as long as it took to read, unless the table has
/// doubled or halved. That bounds the share of time that a busy table spends on sampling.
const REST_FACTOR: u32 = 20;

/// Sampled rows that are read again to detect updates and deletes, and the size of their keys.
const WITNESSES_MAX: usize = 100;
const WITNESS_KEY_BYTES_MAX: usize = 512;

/// Memory of all cached samples. The least recently requested samples are evicted.
const CACHE_BYTES_MAX: usize = 32 << 20;

/// The cached samples of a shard.
#[derive(Default)]
pub(crate) struct Samples {
    cached: Mutex<BTreeMap<StorageId, (Instant, Arc<Cached>)>>,
    /// Held while a table is read, so that statistics use at most one thread.
    reading: Arc<tokio::sync::Mutex<()>>,
}

struct Cached {
    sample: TableSample,
    columns: Vec<ColumnDescriptor>,
    /// The stored rows and the placement epoch when the sample was read.
    n_stored: u64,
    epoch: u64,
    /// Keys of sampled rows with their versions.
    witnesses: Vec<(Bytes, LogIndex)>,
    rests_until: Instant,
    size: usize,
}

/// Answers `ShardClient::table_sample`.
pub(crate) async fn table_sample(
    core: Arc<Core>,
    table: Arc<TableDescriptor>,
    request: SampleRequest,
) -> Result<Option<TableSample>, ShardError> {
    let (shard, cancel) = (core.id, CancellationToken::new());
    let _cancels_on_drop = cancel.clone().drop_guard();
    let reading = core.samples.reading.clone().lock_owned().await;
    let work = blocking(move || {
        let _reading = reading;
        let view = ReadView::of_state(core.published.load_full()).skipping(SkippedColumns::ALL);
        core.fences.check_view(shard, view.applied(), &table)?;
        let stored = core.counters.lock().get(table.storage);
        let at_micros = request.at_micros;
        let sampler = Sampler { core: &core, table: &table, view, stored, at_micros, cancel };
        let cached = match core.samples.get(table.storage) {
            Some(cached) if !request.is_forced && sampler.is_current(&cached)? => cached,
            _ => core.samples.insert(table.storage, sampler.read()?),
        };
        Ok((request.known != Some(cached.sample.id)).then(|| cached.sample.clone()))
    });
    let failed = |error| ShardError::Internal { shard, what: format!("sampling failed: {error}") };
    work.await.map_err(failed)?
}

impl Samples {
    fn get(&self, storage: StorageId) -> Option<Arc<Cached>> {
        let mut all = self.cached.lock();
        let (requested, cached) = all.get_mut(&storage)?;
        *requested = Instant::now();
        Some(cached.clone())
    }

    fn insert(&self, storage: StorageId, cached: Cached) -> Arc<Cached> {
        let (mut all, cached) = (self.cached.lock(), Arc::new(cached));
        all.insert(storage, (Instant::now(), cached.clone()));
        while all.values().map(|(_, it)| it.size).sum::<usize>() > CACHE_BYTES_MAX
            && let Some((&oldest, _)) = all.iter().min_by_key(|(_, (requested, _))| *requested)
        {
            all.remove(&oldest);
        }
        cached
    }
}

/// One request on one snapshot.
struct Sampler<'a> {
    core: &'a Core,
    table: &'a TableDescriptor,
    view: ReadView,
    stored: StorageStats,
    at_micros: i64,
    cancel: CancellationToken,
}

/// The rows that have been sampled so far.
struct Sampled<'a> {
    summary: Summary<'a>,
    /// Rows that have expired or belong to another shard.
    n_skipped: u64,
    /// The rows with the smallest hashes of their keys.
    witnesses: BTreeMap<u64, (Bytes, LogIndex)>,
}

impl<'a> Sampler<'a> {
    fn failed(&self, error: StorageError) -> ShardError {
        storage_error(self.core.id, error)
    }

    fn is_canceled(&self) -> bool {
        self.cancel.is_cancelled() || self.core.is_stopping.load(Ordering::Relaxed)
    }

    fn is_current(&self, cached: &Cached) -> Result<bool, ShardError> {
        let (before, now) = (cached.n_stored, self.stored.rows);
        if !have_same_values(&cached.columns, &self.table.columns)
            || cached.epoch != self.table.epoch()
            || before.max(now) > 2 * before.min(now)
        {
            return Ok(false);
        }
        if Instant::now() < cached.rests_until {
            return Ok(true);
        }
        let mut n_changed = 0;
        for (key, version) in &cached.witnesses {
            let row = self.view.committed_row(key).map_err(|error| self.failed(error))?;
            n_changed += u32::from(row.is_none_or(|row| row.version != *version));
        }
        Ok(before.abs_diff(now) as f64 <= CHANGED_SHARE * before as f64
            && f64::from(n_changed) <= CHANGED_SHARE * cached.witnesses.len() as f64)
    }

    fn row_bytes(&self) -> u64 {
        (self.stored.bytes / self.stored.rows.max(1)).max(1)
    }

    fn n_wanted(&self) -> u64 {
        let n_shards = self.table.written_shards().len().max(1) as u64;
        let n_columns = self.table.columns.len().max(1) as u64;
        // Only a hash is kept of a wide value.
        let kept_bytes = self.row_bytes().min(n_columns * summary::VALUE_BYTES_MAX as u64);
        let n_wanted = (TABLE_SAMPLE_ROWS / n_shards).max(SHARD_SAMPLE_ROWS_MIN);
        n_wanted.min(SAMPLE_VALUES_MAX / n_columns).min(SAMPLE_BYTES_MAX / kept_bytes)
    }

    fn read(&self) -> Result<Cached, ShardError> {
        let begun = Instant::now();
        let is_small = self.stored.rows <= SCAN_ROWS_MAX && self.stored.bytes <= SCAN_BYTES_MAX;
        let scanned = if is_small { self.scan()? } else { None };
        let Sampled { summary, n_skipped, witnesses } =
            scanned.map_or_else(|| self.read_blocks(), Ok)?;
        let n_sampled = summary.n_rows();
        let live_share = f64::from(n_sampled) / (u64::from(n_sampled) + n_skipped).max(1) as f64;
        let n_rows = ((self.stored.rows as f64 * live_share).round() as u64).max(n_sampled.into());
        let id = now_micros().cast_unsigned();
        let sample = TableSample { id, n_rows, n_sampled, columns: summary.finish() };
        let witnesses: Vec<_> = witnesses.into_values().collect();
        let key_bytes: usize = witnesses.iter().map(|it| size_of_val(it) + it.0.len()).sum();
        Ok(Cached {
            size: sample.size() + key_bytes,
            sample,
            columns: self.table.columns.clone(),
            n_stored: self.stored.rows,
            epoch: self.table.epoch(),
            witnesses,
            rests_until: Instant::now() + begun.elapsed() * REST_FACTOR,
        })
    }

    fn all_keys(&self) -> KeyRange {
        KeyRange::prefix(&storage_prefix(self.table.storage))
    }

    fn begin(&self) -> Sampled<'a> {
        Sampled { summary: Summary::new(self.table), n_skipped: 0, witnesses: BTreeMap::new() }
    }

    /// Scans the table and chooses rows by the hash of their key. Returns `None` if the scan ends
    /// early, because its sample would hold only the first keys.
    fn scan(&self) -> Result<Option<Sampled<'a>>, ShardError> {
        let (n_wanted, deadline) = (self.n_wanted(), Instant::now() + PHASE_TIME_MAX);
        let (mut sampled, mut n_read, mut outcome) = (self.begin(), 0, Ok(true));
        let mut visitor = |key: &[u8], stored: &[u8]| {
            n_read += 1;
            if hash_of(key) % self.stored.rows.max(1) < n_wanted {
                let block = sampled.summary.n_rows();
                outcome = version_and_row(stored)
                    .map_err(|error| self.failed(error))
                    .and_then(|(version, row)| self.add(&mut sampled, block, (key, version), row))
                    // The row count may be newer than the snapshot, and far too low for it.
                    .map(|()| u64::from(block) < 2 * n_wanted);
            }
            if n_read % ROWS_PER_CHECK == 0 && (self.is_canceled() || Instant::now() > deadline) {
                outcome = Ok(false);
            }
            match outcome {
                Ok(true) => ControlFlow::Continue(()),
                _ => ControlFlow::Break(()),
            }
        };
        let visited = self.view.committed().visit(Keyspace::Rows, self.all_keys(), &mut visitor);
        visited.map_err(|error| self.failed(error))?;
        Ok(outcome?.then_some(sampled))
    }

    fn read_blocks(&self) -> Result<Sampled<'a>, ShardError> {
        let block_rows = (BLOCK_BYTES_MAX / self.row_bytes()).clamp(1, BLOCK_ROWS_MAX);
        let n_wanted = self.n_wanted().min(SCAN_BYTES_MAX / 4 / self.row_bytes());
        let (n_blocks, block_rows) = ((n_wanted / block_rows).max(2) as usize, block_rows as usize);
        let deadline = Instant::now() + PHASE_TIME_MAX;
        let must_stop = || self.is_canceled() || Instant::now() > deadline;
        let (snapshot, size) = (self.view.committed(), (n_blocks, block_rows));
        let blocks = blocks::choose(snapshot, self.all_keys(), size, &must_stop);
        let mut sampled = self.begin();
        for (block, range) in (0..).zip(blocks.map_err(|error| self.failed(error))?) {
            if self.is_canceled() {
                return Err(ShardError::Canceled);
            }
            for row in self.view.stored_rows(range, false).take(block_rows) {
                let row = row.map_err(|error| self.failed(error))?;
                self.add(&mut sampled, block, (&row.key, row.version), &row.value)?;
            }
        }
        Ok(sampled)
    }

    fn add(
        &self,
        sampled: &mut Sampled<'_>,
        block: u32,
        (key, version): (&[u8], LogIndex),
        row: &[u8],
    ) -> Result<(), ShardError> {
        if !is_owned(self.table, key, self.core.id)
            || has_expired(self.table, row, self.at_micros).map_err(|error| self.failed(error))?
        {
            sampled.n_skipped += 1;
            return Ok(());
        }
        let (hash, witnesses) = (hash_of(key), &mut sampled.witnesses);
        let is_among_first = witnesses.len() < WITNESSES_MAX
            || witnesses.last_key_value().is_some_and(|it| hash < *it.0);
        if is_among_first && key.len() <= WITNESS_KEY_BYTES_MAX {
            witnesses.insert(hash, (Bytes::copy_from_slice(key), version));
            if witnesses.len() > WITNESSES_MAX {
                witnesses.pop_last();
            }
        }
        Ok(sampled.summary.add(block, row)?)
    }
}

/// Hashes a row key without its storage ID, so that equal tables have equal samples.
fn hash_of(key: &[u8]) -> u64 {
    xxh3_64(key.get(size_of::<StorageId>()..).unwrap_or_default())
}

//! Index scans of fragments, which switch to a table scan if the index selects too many rows.
//!
//! The gateway chooses an index without knowing its selectivity. Reading an entry costs a small
//! part of fetching its row, so the shard collects the row keys first and then decides. A fragment
//! checks its conditions on every row, so additional rows do not change the result. An exact
//! search has no such check, so its table scan keeps only the rows that the index names.

use std::sync::{Arc, atomic::AtomicU64};

use bytes::Bytes;
use cortex_shard_api::{
    ShardError,
    client::{Access, BatchStream, ScanSpec},
};
use futures::{TryStreamExt, stream};

use super::{Rows, ShardScan, rows};

/// Fewer entries always use the index. Other tasks also run after this many entries.
const STEP_KEYS: usize = 2_048;

/// Memory of the collected row keys at most.
const KEYS_BYTES_MAX: usize = 16 << 20;

/// Fetching one row costs as much as scanning this many rows from storage, or from the column cache.
const STORED_ROWS_PER_FETCH: u64 = 8;
const CACHED_ROWS_PER_FETCH: u64 = 64;

enum Probed {
    Keys(Vec<Bytes>),
    /// The table scan is cheaper.
    TooMany,
    /// The index may still be cheaper, but the keys do not fit into memory.
    TooLarge,
}

/// Answers `Access::IndexRanges` without a limit, and `Access::IndexLookups`.
pub(super) fn scan(
    source: ShardScan,
    spec: &ScanSpec,
    (index, ranges): (usize, &[(Bytes, Bytes)]),
    copied: Arc<AtomicU64>,
) -> BatchStream {
    let with = |access| ScanSpec {
        table: spec.table.clone(),
        columns: spec.columns.clone(),
        access,
        ..*spec
    };
    let entries = with(Access::IndexEntries { index, ranges: ranges.to_vec() });
    let (whole, spec) = (with(Access::Full), spec.clone());
    let is_sorted = matches!(spec.access, Access::IndexLookups { .. });
    let batches = async move {
        let found =
            rows(&source.view, &entries, false, source.shard, &source.fences, &source.dropped)?;
        let mut keys = match probe(&source, &entries, found.map(|it| Ok(it?.key))).await? {
            Probed::Keys(keys) => keys,
            Probed::TooLarge if !is_sorted => return source.read(&spec, &copied),
            Probed::TooMany | Probed::TooLarge => return source.read(&whole, &copied),
        };
        if is_sorted {
            keys.sort_unstable();
        }
        Ok(fetch(&source, &spec, index, keys, &copied))
    };
    Box::pin(stream::once(batches).try_flatten())
}

/// Answers an `Access::Terms`.
pub(super) fn scan_terms(source: ShardScan, spec: ScanSpec, copied: Arc<AtomicU64>) -> BatchStream {
    let batches = async move {
        let Access::Terms { index, clauses, ranges, is_exact } = &spec.access else {
            return source.read(&spec, &copied);
        };
        let search = || {
            super::terms::row_keys(&source.view, &spec.table, *index, clauses, ranges, source.shard)
        };
        let probed = match search()? {
            Some(found) => probe(&source, &spec, found).await?,
            None => Probed::TooMany,
        };
        let all = cortex_shard_api::key::storage_prefix(spec.table.storage);
        let access = match (probed, &ranges[..]) {
            (Probed::Keys(mut keys), _) => {
                keys.retain(|key| cortex_shard_api::key::is_owned(&spec.table, key, source.shard));
                return Ok(fetch(&source, &spec, *index, keys, &copied));
            }
            (Probed::TooLarge, _) => return source.read(&spec, &copied),
            (Probed::TooMany, [(start, end)]) if *start == all[..] && end.len() <= all.len() => {
                Access::Full
            }
            (Probed::TooMany, _) => Access::KeyRanges(ranges.clone()),
        };
        let whole = ScanSpec { access, ..spec.clone() };
        if *is_exact && let Some(keys) = search()? {
            let all =
                rows(&source.view, &whole, false, source.shard, &source.fences, &source.dropped)?;
            return Ok(source.batches(with_keys(all, keys), &spec, &copied));
        }
        source.read(&whole, &copied)
    };
    Box::pin(stream::once(batches).try_flatten())
}

/// Keeps the rows that have one of the keys. Both inputs are in key order.
fn with_keys(
    mut rows: Rows,
    mut keys: impl Iterator<Item = Result<Bytes, ShardError>> + Send + 'static,
) -> Rows {
    let mut wanted = Bytes::new();
    let mut next = move || -> Result<_, ShardError> {
        while let Some(row) = rows.next().transpose()? {
            while wanted < row.key {
                let Some(key) = keys.next() else { return Ok(None) };
                wanted = key?;
            }
            if wanted == row.key {
                return Ok(Some(row));
            }
        }
        Ok(None)
    };
    Box::new(std::iter::from_fn(move || next().transpose()))
}

/// Reads the rows that an index has named.
fn fetch(
    source: &ShardScan,
    spec: &ScanSpec,
    index: usize,
    keys: Vec<Bytes>,
    copied: &Arc<AtomicU64>,
) -> BatchStream {
    let (view, table, shard) = (source.view.clone(), spec.table.clone(), source.shard);

    source.batches(
        super::fetch::rows(view, table, index, keys.into_iter().map(Ok), shard),
        spec,
        copied,
    )
}

async fn probe(
    source: &ShardScan,
    entries: &ScanSpec,
    found: impl Iterator<Item = Result<Bytes, ShardError>>,
) -> Result<Probed, ShardError> {
    let (mut keys, mut n_bytes, mut n_keys_max) = (Vec::new(), 0, None);
    for key in found {
        let key = key?;
        n_bytes += key.len() + size_of::<Bytes>();
        keys.push(key);
        if n_bytes > KEYS_BYTES_MAX {
            return Ok(Probed::TooLarge);
        }
        if keys.len().is_multiple_of(STEP_KEYS) {
            if keys.len() as u64 > *n_keys_max.get_or_insert_with(|| break_even(source, entries)) {
                return Ok(Probed::TooMany);
            }
            tokio::task::yield_now().await;
        }
    }
    Ok(Probed::Keys(keys))
}

/// Returns the number of fetched rows that cost as much as a scan of the table.
fn break_even(source: &ShardScan, spec: &ScanSpec) -> u64 {
    let Some(core) = source.core.upgrade() else { return u64::MAX };
    let n_rows = core.counters.lock().get(spec.table.storage).rows;
    // An exact search compares row keys, so it scans the stored rows.
    let is_cached = source.column_memory != Some(0)
        && !matches!(spec.access, Access::Terms { is_exact: true, .. })
        && core.columns.n_rows(spec.table.storage).saturating_mul(2) > n_rows;
    n_rows / if is_cached { CACHED_ROWS_PER_FETCH } else { STORED_ROWS_PER_FETCH }
}

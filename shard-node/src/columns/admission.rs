//! Decides which columns of a table its cache holds.
//!
//! A cache has the columns of all scans so far, as long as they fit. One scan of a wide column must
//! not replace a complete cache with the first few rows of the table.

use cortex_shard_api::{
    TableDescriptor, key::storage_prefix, row::apart::SkippedColumns, value::arrow::RowBatchBuilder,
};

use super::segment::Segment;
use crate::{storage::KeyRange, txn::snapshot::ReadView};

/// Columns count as fitting up to this multiple of the limit, because most rows are still cached.
const FITTING_MAX: f64 = 1.5;

/// Beyond this multiple, even an empty cache rejects them: too few rows would be cached.
const USEFUL_MAX: f64 = 4.0;

/// From this multiple on, whole rows are cached only by a repeated scan.
const WHOLE_ROWS_MAX: f64 = 0.25;

/// An array takes at most so many bytes more for a value than a stored row does.
const VALUE_OVERHEAD_BYTES: u64 = 16;

const SAMPLE_ROWS: usize = 64;
const SAMPLE_BYTES_MAX: usize = 256 << 10;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Admission {
    /// The cache keeps its columns, and adds those of the scan.
    Extend,
    /// The cache starts again with only the columns of the scan.
    Replace,
    /// The scan reads rows, and leaves the cache unchanged.
    Bypass,
}

/// `load` returns the size of some columns as a multiple of the cache's limit.
pub(super) fn decide(
    cached: &[usize],
    needed: &[usize],
    is_in_use: bool,
    load: impl Fn(&[usize]) -> f64,
) -> Admission {
    let added = needed.iter().filter(|column| !cached.contains(column));
    let all: Vec<usize> = cached.iter().chain(added).copied().collect();
    let fits = |columns: &[usize]| load(columns) <= FITTING_MAX;
    if fits(&all) {
        Admission::Extend
    } else if fits(needed) && !(is_in_use && fits(cached)) {
        Admission::Replace
    } else if (cached.is_empty() || all == cached) && load(&all) <= USEFUL_MAX {
        Admission::Extend
    } else {
        Admission::Bypass
    }
}

/// Estimates the size of a table's columns from its first rows.
pub(super) struct Estimate<'a> {
    pub view: &'a ReadView,
    pub table: &'a TableDescriptor,
    pub n_rows: u64,
    pub stored_bytes: u64,
    pub cache_bytes_max: usize,
}

impl Estimate<'_> {
    /// Returns true if the scan reads whole rows of a large table, as a dump or an UPDATE does.
    /// Such a scan is rarely repeated.
    pub(super) fn is_bulk_read(&self, columns: &[usize]) -> bool {
        columns.len() >= self.table.columns.iter().filter(|it| !it.dropped).count()
            && self.stored_bytes as f64 > WHOLE_ROWS_MAX * self.cache_bytes_max as f64
    }

    /// Returns the size of these columns as a multiple of the cache's limit.
    pub(super) fn load(&self, columns: &[usize]) -> f64 {
        let overhead = self.n_rows * VALUE_OVERHEAD_BYTES * columns.len() as u64;
        let of_limit = |bytes: u64| bytes as f64 / self.cache_bytes_max as f64;
        let most = of_limit(self.stored_bytes + overhead);
        if most <= FITTING_MAX {
            return most;
        }
        self.row_bytes(columns).map_or(most, |bytes| of_limit(bytes * self.n_rows).min(most))
    }

    /// Returns `None` if no row can be read. The scan reports the error.
    fn row_bytes(&self, columns: &[usize]) -> Option<u64> {
        let mut builder = RowBatchBuilder::new(self.table, columns, true, SAMPLE_ROWS);
        let view =
            self.view.untracked().skipping(SkippedColumns::ALL.except(columns.iter().copied()));
        let (all, mut n_bytes) = (KeyRange::prefix(&storage_prefix(self.table.storage)), 0);
        for row in view.stored_rows(all, false).take(SAMPLE_ROWS) {
            let row = row.ok()?;
            builder.push(&row.key, row.version, &row.value).ok()?;
            n_bytes += row.value.len();
            if n_bytes >= SAMPLE_BYTES_MAX {
                break;
            }
        }
        let batch = builder.finish().ok()?;
        let sample = Segment::new(columns.into(), batch, self.view.applied()).compact().ok()?;
        Some(sample.bytes().checked_div(sample.len())? as u64)
    }
}

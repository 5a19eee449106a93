//! Column statistics as a shard reports them (docs/statistics.md).
//!
//! Counts refer to the sample, not to the table, so that the gateway can merge the samples of
//! several shards before it extrapolates.

use bytes::Bytes;
use serde::{Deserialize, Serialize};

/// First protocol version with `ShardClient::table_sample`.
pub const STATISTICS_SINCE: u32 = 12;

/// Maximum number of common values and histogram buckets per column: PostgreSQL's default target.
pub const STATISTICS_TARGET: usize = 100;

/// Maximum length of `ColumnSample::hashes`. It estimates the overlap of two shards to about 6 %.
pub const HASHES_MAX: usize = 256;

/// Options of `ShardClient::table_sample`.
#[derive(Clone, Copy, Debug, Default, Serialize, Deserialize)]
pub struct SampleRequest {
    /// True if the shard must read a new sample, even if few rows have changed.
    pub is_forced: bool,
    /// The `TableSample::id` that the caller already has.
    pub known: Option<u64>,
    /// Rows that have expired by this time are left out. Microseconds since 1970.
    pub at_micros: i64,
}

/// Summary of a sample of a table's committed rows on one shard.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct TableSample {
    /// Differs between two samples of a table on a shard.
    pub id: u64,
    /// Rows of the table on this shard.
    pub n_rows: u64,
    pub n_sampled: u32,
    /// By column position. A dropped column has an empty entry.
    pub columns: Vec<ColumnSample>,
}

/// Summary of one column of a sample. Values have the encoding of `row::write_value`.
///
/// A sample consists of blocks of neighboring rows. Neighbors often share a value, so only the
/// number of blocks with a value shows how often it repeats elsewhere in the table.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct ColumnSample {
    pub n_nulls: u32,
    /// Total width of the values.
    pub n_bytes: u64,
    /// Zero if the type has no equality.
    pub n_distinct: u32,
    /// Distinct values that occur in only one block.
    pub n_singles: u32,
    /// Sum of the number of blocks over all distinct values.
    pub n_occurrences: u32,
    /// The smallest hashes of the distinct values, ascending. True marks a value of one block.
    pub hashes: Vec<(u32, bool)>,
    /// The most frequent values; all values if there are few. Wide values are left out.
    pub frequent: Vec<FrequentValue>,
    /// Evenly spaced values of the `n_others` rows whose value is neither in `frequent` nor wide.
    pub quantiles: Vec<Bytes>,
    pub n_others: u32,
}

/// A value with its occurrences in a sample.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct FrequentValue {
    pub value: Bytes,
    pub n_rows: u32,
    pub n_blocks: u32,
}

impl TableSample {
    /// Returns the approximate memory of the summary in bytes.
    pub fn size(&self) -> usize {
        let of_column = |column: &ColumnSample| {
            let values = column.frequent.iter().map(|it| &it.value).chain(&column.quantiles);
            let values: usize = values.map(|it| size_of::<FrequentValue>() + it.len()).sum();
            size_of::<ColumnSample>() + size_of_val(&column.hashes[..]) + values
        };
        size_of::<TableSample>() + self.columns.iter().map(of_column).sum::<usize>()
    }
}

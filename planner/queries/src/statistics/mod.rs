//! Statistics of tables, and the share of rows that a condition selects (docs/statistics.md).
//!
//! `merge` computes them from the samples of the shards. The gateway fetches and caches them.

mod merge;

use std::{collections::BTreeMap, sync::Arc};

use cortex_shard_api::{
    Datum, SqlType, StorageId,
    key::{KeyOrder, encode_datum, prefix_end},
    row::fixed_width,
};

use crate::route::domain::Comparison;

/// Statistics change a plan only if a table has this many rows. Below it every plan is cheap.
pub const LARGE_TABLE_ROWS: f64 = 1_000.0;

/// PostgreSQL's assumptions where it has no statistics.
pub(crate) const EQUAL_SHARE: f64 = 0.005;
pub(crate) const OTHER_SHARE: f64 = 1.0 / 3.0;
pub(crate) const DISTINCT_VALUES: f64 = 200.0;
const VARIABLE_WIDTH: usize = 32;

/// Statistics by the storage of their table.
pub type Statistics = BTreeMap<StorageId, Arc<TableStatistics>>;

/// The statistics of a table on all of its shards.
#[derive(Clone, Debug, Default)]
pub struct TableStatistics {
    pub n_rows: f64,
    pub n_sampled: u64,
    /// By position. A dropped column has `None`, and an empty table has no entries.
    pub columns: Arc<[Option<ColumnStatistics>]>,
}

/// The statistics of a column, with the meaning that they have in `pg_stats`.
#[derive(Clone, Debug)]
pub struct ColumnStatistics {
    pub ty: SqlType,
    pub null_share: f64,
    pub width: f64,
    /// Zero if it is unknown.
    pub n_distinct: f64,
    /// Values with their share of all rows, the most common one first.
    pub common: Vec<(Value, f64)>,
    /// Bounds of buckets with equal shares of the other values.
    pub histogram: Vec<Value>,
}

/// A value with its key encoding, which orders it.
#[derive(Clone, Debug)]
pub struct Value {
    pub datum: Datum,
    key: Vec<u8>,
}

/// Returns the assumed width of a type's values in bytes.
pub fn type_width(ty: SqlType) -> f64 {
    fixed_width(ty).unwrap_or(VARIABLE_WIDTH) as f64
}

impl TableStatistics {
    /// Returns the statistics of a column, unless its type has changed since the sample.
    pub fn column(&self, position: usize, ty: SqlType) -> Option<&ColumnStatistics> {
        self.columns.get(position)?.as_ref().filter(|column| column.ty == ty)
    }

    /// True if a plan for these statistics may be wrong for the newer ones.
    pub fn differs_from(&self, newer: &TableStatistics) -> bool {
        let differs = |pair: (&Option<ColumnStatistics>, &Option<ColumnStatistics>)| match pair {
            (Some(old), Some(new)) => old.differs_from(new),
            (old, new) => old.is_some() != new.is_some(),
        };
        ratio(self.n_rows, newer.n_rows) > 1.25
            || self.columns.len() != newer.columns.len()
            || self.columns.iter().zip(newer.columns.iter()).any(differs)
    }

    /// Returns the approximate memory of the statistics in bytes.
    pub fn size(&self) -> usize {
        let of_column = |column: &ColumnStatistics| {
            let values = column.common.iter().map(|(value, _)| value).chain(&column.histogram);
            values.map(|it| size_of::<Value>() + 2 * it.key.len()).sum::<usize>()
        };
        size_of_val(&*self.columns) + self.columns.iter().flatten().map(of_column).sum::<usize>()
    }
}

fn ratio(a: f64, b: f64) -> f64 {
    a.max(b) / a.min(b).max(f64::MIN_POSITIVE)
}

impl ColumnStatistics {
    /// Returns the share of the rows with an unknown value.
    pub(crate) fn average_share(&self) -> f64 {
        (1.0 - self.null_share) / self.n_distinct.max(1.0)
    }

    /// Returns the share of the rows that equal a value.
    pub(crate) fn equal_share(&self, value: &Datum) -> f64 {
        if value.is_null() {
            return 0.0;
        }
        self.share_of_key(&self.key(value))
    }

    /// Returns the share of the rows that fulfill all comparisons, which must be inequalities.
    pub(crate) fn range_share(&self, bounds: &[(Comparison, Datum)]) -> f64 {
        let (mut low, mut high) = (0.0_f64, 1.0 - self.null_share);
        for (comparison, value) in bounds {
            if value.is_null() {
                return 0.0;
            }
            let key = self.key(value);
            let below = self.share_below(&key);
            match comparison {
                Comparison::Less => high = high.min(below),
                Comparison::LessOrEqual => high = high.min(below + self.share_of_key(&key)),
                Comparison::Greater => low = low.max(below + self.share_of_key(&key)),
                Comparison::GreaterOrEqual => low = low.max(below),
                Comparison::Equal | Comparison::NotEqual => {}
            }
        }
        // Rows that are newer than the sample often lie beyond the last bound.
        (high - low).max(self.uncommon_share())
    }

    /// Returns the share of the strings that begin with a prefix.
    pub(crate) fn prefix_share(&self, prefix: &str) -> f64 {
        let (start, other) = (self.text_key(prefix), self.text_key(&format!("{prefix}\u{7f}")));
        // The keys of two such strings differ where the terminator of the shorter one begins.
        let n_equal = start.iter().zip(&other).take_while(|(a, b)| a == b).count();
        let end = prefix_end(&start[..n_equal]).map_or(1.0, |end| self.share_below(&end));
        (end - self.share_below(&start)).max(self.uncommon_share())
    }

    fn text_key(&self, text: &str) -> Vec<u8> {
        self.key(&Datum::Text(text.into()))
    }

    /// Encodes a value. An integer may have another width than the column.
    fn key(&self, value: &Datum) -> Vec<u8> {
        let integer = match value {
            Datum::Int2(n) => i64::from(*n),
            Datum::Int4(n) => i64::from(*n),
            Datum::Int8(n) => *n,
            _ => return key_of(value, self.ty),
        };
        let converted = match self.ty {
            SqlType::Int2 => integer.try_into().ok().map(Datum::Int2),
            SqlType::Int4 => integer.try_into().ok().map(Datum::Int4),
            _ => Some(Datum::Int8(integer)),
        };
        let beyond = || if integer < 0 { Vec::new() } else { vec![u8::MAX] };
        converted.map_or_else(beyond, |value| key_of(&value, self.ty))
    }

    fn share_of_key(&self, key: &[u8]) -> f64 {
        let common = self.common.iter().find(|(value, _)| value.key == key);
        common.map_or_else(|| self.uncommon_share(), |(_, share)| *share)
    }

    /// Returns the share of the rows whose value is neither NULL nor common.
    fn others_share(&self) -> f64 {
        (1.0 - self.null_share - self.common.iter().map(|(_, share)| share).sum::<f64>()).max(0.0)
    }

    /// Returns the share of the rows with one value that is not common.
    fn uncommon_share(&self) -> f64 {
        self.others_share() / (self.n_distinct - self.common.len() as f64).max(1.0)
    }

    fn share_below(&self, key: &[u8]) -> f64 {
        let common = self.common.iter().filter(|(value, _)| *value.key < *key);
        let bounds = &self.histogram;
        let in_histogram = match bounds.partition_point(|bound| *bound.key < *key) {
            _ if bounds.is_empty() => 0.5,
            0 => 0.0,
            n if n == bounds.len() => 1.0,
            n => {
                let in_bucket = interpolate(&bounds[n - 1].key, key, &bounds[n].key);
                ((n - 1) as f64 + in_bucket) / (bounds.len() - 1) as f64
            }
        };
        common.map(|(_, share)| share).sum::<f64>() + self.others_share() * in_histogram
    }

    fn differs_from(&self, newer: &ColumnStatistics) -> bool {
        let moved = |old: f64, new: f64| (old - new).abs() > 0.01 && ratio(old, new) > 2.0;
        let lost = |a: &ColumnStatistics, b: &ColumnStatistics| {
            a.common.iter().any(|(value, share)| moved(*share, b.share_of_key(&value.key)))
        };
        let shifted = |bound: &Value| {
            (self.share_below(&bound.key) - newer.share_below(&bound.key)).abs() > 0.1
        };
        self.ty != newer.ty
            || ratio(self.n_distinct, newer.n_distinct) > 2.0
            || moved(self.null_share, newer.null_share)
            || moved(1.0 - self.null_share, 1.0 - newer.null_share)
            || lost(self, newer)
            || lost(newer, self)
            || newer.histogram.iter().any(shifted)
    }
}

fn key_of(value: &Datum, ty: SqlType) -> Vec<u8> {
    let mut key = Vec::new();
    encode_datum(&mut key, value, ty, KeyOrder::default());
    key
}

/// Returns the position of a key between two others, from 0 to 1. Keys count as numbers, which is
/// exact for integers and times.
fn interpolate(low: &[u8], key: &[u8], high: &[u8]) -> f64 {
    let n_equal = low.iter().zip(high).take_while(|(a, b)| a == b).count();
    let number = |key: &[u8]| {
        (n_equal..n_equal + 8).fold(0_u64, |n, at| n << 8 | u64::from(*key.get(at).unwrap_or(&0)))
    };
    let from_low = |key: &[u8]| number(key).saturating_sub(number(low)) as f64;
    (from_low(key) / from_low(high).max(1.0)).min(1.0)
}

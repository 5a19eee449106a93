//! Counts the values of sampled rows, and summarizes each column.

use std::{cmp::Reverse, collections::BTreeMap};

use bytes::Bytes;
use cortex_shard_api::{
    SqlType, TableDescriptor, ValueError,
    key::{KeyOrder, encode_datum},
    row::{self, RowLayout, apart},
    statistics::{ColumnSample, FrequentValue, HASHES_MAX, STATISTICS_TARGET},
};
use xxhash_rust::xxh3::xxh3_64;

/// Wider values are counted by their hash, and appear in no list.
pub(super) const VALUE_BYTES_MAX: usize = 256;

/// Frequent values of all columns together, which bounds the summary of a wide table.
const FREQUENT_MAX: usize = 8_000;

/// The values of a sample.
pub(super) struct Summary<'a> {
    table: &'a TableDescriptor,
    layouts: BTreeMap<u32, RowLayout>,
    columns: Vec<Column>,
    n_rows: u32,
}

#[derive(Default)]
struct Column {
    n_nulls: u32,
    n_bytes: u64,
    /// By key encoding, which orders the values and is the same for equal values.
    narrow: BTreeMap<Vec<u8>, (Bytes, Count)>,
    /// By hash.
    wide: BTreeMap<u64, Count>,
}

#[derive(Clone, Copy, Default)]
struct Count {
    n_rows: u32,
    n_blocks: u32,
    last_block: u32,
}

impl Count {
    fn add(&mut self, block: u32) {
        self.n_blocks += u32::from(self.n_rows == 0 || self.last_block != block);
        (self.n_rows, self.last_block) = (self.n_rows + 1, block);
    }
}

impl<'a> Summary<'a> {
    pub fn new(table: &'a TableDescriptor) -> Summary<'a> {
        let columns = table.columns.iter().map(|_| Column::default()).collect();
        Summary { table, layouts: BTreeMap::new(), columns, n_rows: 0 }
    }

    pub fn n_rows(&self) -> u32 {
        self.n_rows
    }

    /// Adds a stored row. The rows of a block must be added one after the other.
    pub fn add(&mut self, block: u32, bytes: &[u8]) -> Result<(), ValueError> {
        let version = row::version_of(bytes)?;
        let layout =
            self.layouts.entry(version).or_insert_with(|| RowLayout::new(self.table, version));
        let (stored, references) = (layout.open(bytes)?, Vec::from_iter(apart::references(bytes)));
        for (position, column) in self.table.live_columns() {
            if let Some(large) = references.iter().find(|it| usize::from(it.column) == position) {
                self.columns[position].add_wide(
                    block,
                    (large.n_bytes as usize, large.hash),
                    column.ty.ty,
                );
                continue;
            }
            let mut missing = Vec::new();
            let value = if position < layout.n_columns() {
                layout.column(&stored, position)?
            } else {
                row::write_value(&mut missing, &column.missing);
                (!column.missing.is_null()).then_some(&missing[..])
            };
            self.columns[position].add(block, value, column.ty.ty)?;
        }
        self.n_rows += 1;
        Ok(())
    }

    pub fn finish(self) -> Vec<ColumnSample> {
        let target = (FREQUENT_MAX / self.columns.len().max(1)).min(STATISTICS_TARGET);
        self.columns.into_iter().map(|column| column.finish(target)).collect()
    }
}

impl Column {
    fn add(&mut self, block: u32, value: Option<&[u8]>, ty: SqlType) -> Result<(), ValueError> {
        let Some(value) = value else {
            self.n_nulls += 1;
            return Ok(());
        };
        if value.len() > VALUE_BYTES_MAX {
            self.add_wide(block, (value.len(), xxh3_64(value)), ty);
            return Ok(());
        }
        // PostgreSQL's widths include the length header of a value.
        let header = match row::fixed_width(ty) {
            Some(_) => 0,
            None if value.len() < 127 => 1,
            None => 4,
        };
        self.n_bytes += value.len() as u64 + header;
        if !ty.is_comparable() {
            return Ok(());
        }
        let mut key = Vec::new();
        encode_datum(&mut key, &row::read_value(value, ty)?, ty, KeyOrder::default());
        let new = || (Bytes::copy_from_slice(value), Count::default());
        self.narrow.entry(key).or_insert_with(new).1.add(block);
        Ok(())
    }

    fn add_wide(&mut self, block: u32, (n_bytes, hash): (usize, u64), ty: SqlType) {
        self.n_bytes += n_bytes as u64 + 4;
        if ty.is_comparable() {
            self.wide.entry(hash).or_default().add(block);
        }
    }

    fn finish(self, target: usize) -> ColumnSample {
        let narrow = self.narrow.iter().map(|(key, (_, count))| (xxh3_64(key), *count));
        let all: Vec<(u64, Count)> = narrow.chain(self.wide).collect();
        let mut hashes: Vec<_> =
            all.iter().map(|(hash, count)| (*hash as u32, count.n_blocks == 1)).collect();
        hashes.sort_unstable();

        let values: Vec<_> = self.narrow.into_values().collect();
        let mut by_count: Vec<usize> = (0..values.len()).collect();
        if values.len() > 2 * target {
            by_count.retain(|at| values[*at].1.n_blocks > 1);
            by_count.sort_by_key(|at| Reverse(values[*at].1.n_rows));
            by_count.truncate(target);
            by_count.sort_unstable();
        }
        let (mut frequent, mut others) = (Vec::new(), Vec::new());
        for (at, (value, Count { n_rows, n_blocks, .. })) in values.iter().enumerate() {
            if by_count.binary_search(&at).is_ok() {
                let (value, n_rows, n_blocks) = (value.clone(), *n_rows, *n_blocks);
                frequent.push(FrequentValue { value, n_rows, n_blocks });
            } else {
                others.extend(std::iter::repeat_n(value, *n_rows as usize));
            }
        }
        let quantile = |n: usize| others.get(n * others.len().saturating_sub(1) / target.max(1));
        ColumnSample {
            n_nulls: self.n_nulls,
            n_bytes: self.n_bytes,
            n_distinct: all.len() as u32,
            n_singles: hashes.iter().filter(|(_, is_single)| *is_single).count() as u32,
            n_occurrences: all.iter().map(|(_, count)| count.n_blocks).sum(),
            hashes: hashes.iter().take(HASHES_MAX).copied().collect(),
            frequent,
            quantiles: (0..=target).filter_map(quantile).map(|it| Bytes::clone(it)).collect(),
            n_others: others.len() as u32,
        }
    }
}

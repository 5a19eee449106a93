//! Merges the samples of a table's shards, and extrapolates from them to the table.

use std::collections::BTreeMap;

use cortex_shard_api::{
    SqlType, TableDescriptor,
    row::{fixed_width, read_value},
    statistics::{ColumnSample, HASHES_MAX, STATISTICS_TARGET, TableSample},
};

use super::{ColumnStatistics, TableStatistics, Value, key_of};

/// Unless the samples list all of their values, a common value occurs in at least this many blocks.
/// Fewer would give too rough an estimate of its share.
const COMMON_BLOCKS_MIN: u32 = 5;

/// The sample of a column on one shard.
struct Part<'a> {
    sample: &'a ColumnSample,
    n_sampled: f64,
    /// Rows of the table that each sampled row stands for.
    weight: f64,
}

/// A value with the rows of the table that it stands for.
struct Weighted {
    value: Value,
    n_rows: f64,
    n_blocks: u32,
}

impl TableStatistics {
    /// Returns the statistics of a table from the sample of each shard that has its rows.
    pub fn merge(table: &TableDescriptor, samples: &[TableSample]) -> TableStatistics {
        let samples = || samples.iter().filter(|it| it.n_sampled > 0);
        let n_rows: f64 = samples().map(|it| it.n_rows as f64).sum();
        let column = |position: usize| {
            let parts = samples().map(|it| {
                let (sample, n_sampled) = (it.columns.get(position)?, f64::from(it.n_sampled));
                Some(Part { sample, n_sampled, weight: it.n_rows as f64 / n_sampled })
            });
            let column = Some(&table.columns[position]).filter(|it| !it.dropped)?;
            Some(merge_column(column.ty.ty, &parts.collect::<Option<Vec<_>>>()?, n_rows))
        };
        let n_columns = if n_rows > 0.0 { table.columns.len() } else { 0 };
        TableStatistics {
            n_rows,
            n_sampled: samples().map(|it| u64::from(it.n_sampled)).sum(),
            columns: (0..n_columns).map(column).collect(),
        }
    }
}

fn merge_column(ty: SqlType, parts: &[Part<'_>], n_rows: f64) -> ColumnStatistics {
    let total = |of: fn(&Part<'_>) -> f64| parts.iter().map(|it| it.weight * of(it)).sum::<f64>();
    let n_values = total(|it| it.n_sampled - f64::from(it.sample.n_nulls));
    let width = total(|it| it.sample.n_bytes as f64) / n_values.max(1.0);
    let sampled_share = parts.iter().map(|it| it.n_sampled).sum::<f64>() / n_rows;
    let n_distinct = count_distinct(parts, sampled_share).min(n_values).round();

    let mut listed = BTreeMap::new();
    for part in parts {
        for it in &part.sample.frequent {
            add(&mut listed, (&it.value, ty), part.weight * f64::from(it.n_rows), it.n_blocks);
        }
    }
    let is_complete = parts.iter().all(|it| it.sample.n_others == 0);
    let is_exact = sampled_share >= 1.0 && (is_complete || parts.len() == 1);
    let lists_all = is_complete && n_distinct <= STATISTICS_TARGET as f64;
    let average = n_values / n_distinct.max(1.0);
    let is_common = |it: &&Weighted| {
        // The count must exceed the average by two standard deviations.
        let least = it.n_rows * (1.0 - 2.0 / f64::from(it.n_blocks).sqrt());
        it.n_blocks > 1 && (is_exact || lists_all)
            || it.n_blocks >= COMMON_BLOCKS_MIN && least > average
    };
    let mut common: Vec<_> = listed.values().filter(is_common).collect();
    common.sort_by(|a, b| b.n_rows.total_cmp(&a.n_rows));
    let common = common.iter().take(STATISTICS_TARGET);
    let common: Vec<_> = common.map(|it| (it.value.clone(), it.n_rows / n_rows)).collect();

    for Part { sample, weight, .. } in parts {
        let n_rows = weight * f64::from(sample.n_others) / sample.quantiles.len() as f64;
        sample.quantiles.iter().for_each(|value| add(&mut listed, (value, ty), n_rows, 0));
    }
    for (value, _) in &common {
        listed.remove(&value.key);
    }
    ColumnStatistics {
        ty,
        null_share: total(|it| f64::from(it.sample.n_nulls)) / n_rows,
        width: fixed_width(ty).map_or(width, |width| width as f64),
        n_distinct,
        common,
        histogram: histogram(&listed.into_values().collect::<Vec<_>>()),
    }
}

fn add(
    values: &mut BTreeMap<Vec<u8>, Weighted>,
    (bytes, ty): (&[u8], SqlType),
    n_rows: f64,
    n_blocks: u32,
) {
    let Ok(datum) = read_value(bytes, ty) else { return };
    let value = Value { key: key_of(&datum, ty), datum };
    let sum = values.entry(value.key.clone());
    let sum = sum.or_insert(Weighted { value, n_rows: 0.0, n_blocks: 0 });
    sum.n_rows += n_rows;
    sum.n_blocks += n_blocks;
}

/// Estimates the distinct values of the table with PostgreSQL's formula (Haas and Stokes, Duj1).
///
/// The formula needs counts for the union of the samples. Every shard reports its smallest hashes,
/// so below a common limit the hashes show which part of the values occurs on several shards.
fn count_distinct(parts: &[Part<'_>], sampled_share: f64) -> f64 {
    let lists = || parts.iter().map(|it| &it.sample.hashes);
    let limit = lists().filter_map(|hashes| Some(hashes.get(HASHES_MAX - 1)?.0)).min();
    let hashes = || lists().flatten().filter(|(hash, _)| limit.is_none_or(|limit| *hash <= limit));
    let mut union = BTreeMap::new();
    for (hash, is_single) in hashes() {
        union.entry(*hash).and_modify(|is_single| *is_single = false).or_insert(*is_single);
    }
    let sum = |of: fn(&ColumnSample) -> u32| -> f64 {
        parts.iter().map(|it| f64::from(of(it.sample))).sum()
    };
    let share = |part: usize, all: usize| if all == 0 { 1.0 } else { part as f64 / all as f64 };
    let n_distinct = sum(|it| it.n_distinct) * share(union.len(), hashes().count());
    let still_single = union.values().filter(|is_single| **is_single).count();
    let n_singles =
        sum(|it| it.n_singles) * share(still_single, hashes().filter(|it| it.1).count());
    n_distinct / (1.0 - (1.0 - sampled_share) * n_singles / sum(|it| it.n_occurrences).max(1.0))
}

/// Returns bounds that divide sorted values into buckets with equal numbers of rows.
fn histogram(values: &[Weighted]) -> Vec<Value> {
    let n_buckets = values.len().saturating_sub(1).min(STATISTICS_TARGET);
    if n_buckets == 0 {
        return Vec::new();
    }
    let sums = values.iter().scan(0.0, |sum, it| {
        *sum += it.n_rows;
        Some(*sum)
    });
    let sums: Vec<f64> = sums.collect();
    let bound = |n: usize| {
        let row = n as f64 * (sums[sums.len() - 1] - 1.0) / n_buckets as f64;
        values[sums.partition_point(|sum| *sum <= row).min(values.len() - 1)].value.clone()
    };
    (0..=n_buckets).map(bound).collect()
}

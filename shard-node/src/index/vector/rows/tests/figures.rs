//! Measures the memory of rows and the cost of filters.

use std::{hint::black_box, sync::Arc, time::Instant};

use cortex_shard_api::{Datum, LogIndex, TableDescriptor, key, row};
use rand::{SeedableRng, rngs::StdRng};

use super::{HERE, SEED, filters, item, items, no_rows};
use crate::index::vector::rows::{RowVersions, filter::RecentFilters};

/// A typical row: bigint key, integer, numeric, short text, float8; no long text.
fn typical(n_rows: i64) -> (Arc<TableDescriptor>, RowVersions) {
    let table = Arc::new(items(|_| HERE));
    let rows = no_rows(&table);
    let mut rng = StdRng::seed_from_u64(SEED);
    for id in 0..n_rows {
        let mut row = item(id, &mut rng);
        row[4] = Datum::Null;
        let key = key::row_key(&table, &row, None).expect("a key");
        rows.add(&table, &key, LogIndex(id as u64 + 1), &row::encode(&table, &row));
    }
    (table, rows)
}

#[test]
fn a_row_takes_few_bytes() {
    let (_, rows) = typical(50_000);
    let bytes = rows.memory_bytes() as f64 / rows.counts().open as f64;
    assert!(bytes < 60.0, "{bytes} bytes for a row");
}

#[cfg_attr(feature = "benchmarks", test)]
#[cfg_attr(not(feature = "benchmarks"), allow(dead_code, reason = "a benchmark"))]
fn benchmark_vector_filters() {
    let (table, mut rows) = typical(100_000);
    println!("{} bytes for a row", rows.memory_bytes() / rows.counts().open);
    for (filter, parameters) in filters() {
        const TIMES: u32 = 200;
        let mut ask = || {
            rows.filters = RecentFilters::default();
            rows.matching(&table, HERE, Some((&filter, &parameters)), LogIndex(u64::MAX - 1))
                .set
                .len()
        };
        let n_found = ask();
        let started = Instant::now();
        (0..TIMES).for_each(|_| assert_eq!(ask(), n_found));
        let whole = started.elapsed() / TIMES;
        let started = Instant::now();
        (0..TIMES).for_each(|_| {
            black_box(RecentFilters::default().compile(&filter, &parameters, &table));
        });
        println!("{whole:>10.1?} of it {:>8.1?} to compile: {filter:?}", started.elapsed() / TIMES);
    }
}

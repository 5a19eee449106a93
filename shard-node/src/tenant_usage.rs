//! Estimates the recent reads and writes of each shard key value, from a sample of the rows.

use std::{
    collections::HashMap,
    sync::atomic::{AtomicU64, Ordering},
    time::Duration,
};

use cortex_shard_api::{
    Datum, StorageId, TableDescriptor,
    client::StoredRow,
    descriptor::Placement,
    row::{
        self,
        apart::{self, SkippedColumns},
    },
    usage::TenantUsage,
};
use parking_lot::Mutex;
use tokio::time::Instant;

/// Reports cover the current window and the one before.
const WINDOW: Duration = Duration::from_secs(60);

/// So many rows of a window are all counted. The share then halves with each doubling of the rows.
const EXACT_ROWS: u64 = 1024;

/// With at most some 20,000 samples in a window, this keeps the counts within a few megabytes.
const VALUE_BYTES_MAX: usize = 256;

/// The entries of one report.
const REPORTED_MAX: usize = 1000;

/// Reads and writes by the table and the value, encoded by `row::write_value`.
type Counts = HashMap<(StorageId, Vec<u8>), [u64; 2]>;

#[derive(Clone, Copy)]
pub(crate) enum Use {
    Read,
    Write,
}

#[derive(Default)]
pub(crate) struct TenantCounts {
    /// The rows of the current window.
    n_rows: AtomicU64,
    windows: Mutex<Windows>,
}

#[derive(Default)]
struct Windows {
    begun: Option<Instant>,
    current: Counts,
    previous: Counts,
}

impl TenantCounts {
    pub fn count(&self, table: &TableDescriptor, kind: Use, row: &[Datum]) {
        if let Some((column, weight)) = self.sample(table) {
            self.add(table, &row[column], kind, weight);
        }
    }

    pub fn count_stored(&self, table: &TableDescriptor, kind: Use, row: &StoredRow) {
        if let Some((column, weight)) = self.sample(table)
            && let Ok(row) = apart::decode(table, &row.value, SkippedColumns::ALL.except([column]))
        {
            self.add(table, &row[column], kind, weight);
        }
    }

    /// Returns the shard key column, and the number of rows that this row stands for.
    fn sample(&self, table: &TableDescriptor) -> Option<(usize, u64)> {
        let Placement::Hash { key, .. } = &table.placement else { return None };
        let &[column] = &key[..] else { return None };
        if table.is_directory() {
            return None;
        }
        let number = self.n_rows.fetch_add(1, Ordering::Relaxed);
        let weight = (1 + number / EXACT_ROWS).next_power_of_two();
        // A fixed stride would miss the tenants of a periodic load.
        let scrambled = number.wrapping_mul(0x9e37_79b9_7f4a_7c15) >> 32;
        (scrambled & (weight - 1) == 0).then_some((column, weight))
    }

    fn add(&self, table: &TableDescriptor, value: &Datum, kind: Use, weight: u64) {
        let mut encoded = Vec::new();
        row::write_value(&mut encoded, value);
        let mut windows = self.advance();
        if encoded.len() <= VALUE_BYTES_MAX && !value.is_null() {
            windows.current.entry((table.storage, encoded)).or_default()[kind as usize] += weight;
        }
    }

    fn advance(&self) -> parking_lot::MutexGuard<'_, Windows> {
        let (mut windows, now) = (self.windows.lock(), Instant::now());
        let age = now - *windows.begun.get_or_insert(now);
        if age >= WINDOW {
            let ended = std::mem::take(&mut windows.current);
            windows.previous = if age < 2 * WINDOW { ended } else { Counts::new() };
            windows.begun = Some(now);
            self.n_rows.store(0, Ordering::Relaxed);
        }
        windows
    }

    /// Returns the busiest values first.
    pub fn report(&self) -> Vec<TenantUsage> {
        let windows = self.advance();
        let mut counts = windows.previous.clone();
        for (key, [reads, writes]) in &windows.current {
            let sum = counts.entry(key.clone()).or_default();
            *sum = [sum[0] + reads, sum[1] + writes];
        }
        drop(windows);
        let mut all =
            Vec::from_iter(counts.into_iter().map(|((storage, value), [reads, writes])| {
                TenantUsage { storage, value, reads, writes }
            }));
        all.sort_by(|a, b| {
            (b.reads + b.writes, b.storage, &b.value).cmp(&(
                a.reads + a.writes,
                a.storage,
                &a.value,
            ))
        });
        all.truncate(REPORTED_MAX);
        all
    }
}

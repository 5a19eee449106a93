//! The counters of a whole gateway and of each of its databases.

use std::{
    collections::BTreeMap,
    sync::{
        Arc,
        atomic::{AtomicI64, AtomicU64, Ordering},
    },
};

use cortex_cluster::clock::now_micros;
use cortex_shard_api::{Oid, histogram::SharedHistogram};
use parking_lot::Mutex;

/// The label `kind` of the statement counter.
#[derive(Clone, Copy, Debug)]
pub enum StatementKind {
    Select,
    Insert,
    Update,
    Delete,
    Ddl,
    Other,
}

impl StatementKind {
    pub const NAMES: [&str; 6] = ["select", "insert", "update", "delete", "ddl", "other"];
}

/// A counter that only grows, with the value that it had at its last reset.
#[derive(Debug, Default)]
pub struct Counter {
    total: AtomicU64,
    at_reset: AtomicU64,
}

impl Counter {
    pub fn add(&self, n: u64) {
        self.total.fetch_add(n, Ordering::Relaxed);
    }

    pub fn total(&self) -> u64 {
        self.total.load(Ordering::Relaxed)
    }

    pub fn since_reset(&self) -> u64 {
        self.total().saturating_sub(self.at_reset.load(Ordering::Relaxed))
    }
}

/// The columns of `pg_stat_database` that a gateway counts.
#[derive(Debug, Default)]
pub struct DatabaseTotals {
    pub commits: Counter,
    pub rollbacks: Counter,
    pub deadlocks: Counter,
    pub sessions: Counter,
    /// The time of the last reset, or 0.
    pub reset_micros: AtomicI64,
}

impl DatabaseTotals {
    pub fn reset(&self) {
        for counter in [&self.commits, &self.rollbacks, &self.deadlocks, &self.sessions] {
            counter.at_reset.store(counter.total(), Ordering::Relaxed);
        }
        self.reset_micros.store(now_micros(), Ordering::Relaxed);
    }
}

/// The counters of a gateway since its start.
#[derive(Debug, Default)]
pub struct Totals {
    /// By `StatementKind`.
    pub statements: [Counter; StatementKind::NAMES.len()],
    pub times: SharedHistogram,
    /// By SQLSTATE class.
    pub errors: Mutex<BTreeMap<&'static str, u64>>,
    /// Statements that a shard's process has run, and those that it has declined.
    pub delegated: Counter,
    pub declined: Counter,
    databases: Mutex<BTreeMap<Oid, Arc<DatabaseTotals>>>,
}

impl Totals {
    pub fn of_database(&self, database: Oid) -> Arc<DatabaseTotals> {
        self.databases.lock().entry(database).or_default().clone()
    }

    /// Returns the sum of a counter over all databases, including dropped ones.
    pub fn sum(&self, counter: fn(&DatabaseTotals) -> &Counter) -> u64 {
        self.databases.lock().values().map(|it| counter(it).total()).sum()
    }
}

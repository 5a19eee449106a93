//! The statistics of each distinct statement, for `pg_stat_statements`.

use std::{
    collections::{BTreeSet, HashMap},
    sync::{
        Arc,
        atomic::{AtomicI64, AtomicU64, Ordering},
    },
    time::Duration,
};

use cortex_cluster::clock::now_micros;
use cortex_shard_api::{Oid, histogram::Histogram};
use cortex_sql_parser::fingerprint::fingerprint;
use parking_lot::Mutex;
use xxhash_rust::xxh3::xxh3_64;

use super::totals::StatementKind;

/// The default of PostgreSQL's `pg_stat_statements.max`. Entries take at most 25 MB.
const ENTRIES_MAX: usize = 5000;

/// With a schema for each tenant, one statement uses any number of tables.
const TABLES_MAX: usize = 64;

/// The identity of an entry.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct StatementKey {
    pub role: Oid,
    pub database: Oid,
    pub query_id: i64,
}

/// One distinct statement. Plans keep their entry, so an execution needs no lookup.
#[derive(Debug)]
pub struct Entry {
    pub key: StatementKey,
    pub kind: StatementKind,
    /// The first statement of this shape, without its constants.
    pub text: String,
    figures: Mutex<Figures>,
    /// The tables of its plans, up to `TABLES_MAX`.
    tables: Mutex<BTreeSet<Oid>>,
}

impl Entry {
    pub fn add_tables(&self, added: impl IntoIterator<Item = Oid>) {
        let mut tables = self.tables.lock();
        for table in added {
            if tables.len() < TABLES_MAX {
                tables.insert(table);
            }
        }
    }

    /// Returns false if no plan of the statement has used the table.
    pub fn may_use(&self, table: Oid) -> bool {
        let tables = self.tables.lock();
        tables.len() == TABLES_MAX || tables.contains(&table)
    }
}

/// The measurements of the successful executions of a statement.
#[derive(Clone, Debug, Default)]
pub struct Figures {
    pub times: Histogram,
    pub calls: u64,
    pub errors: u64,
    pub rows: u64,
    pub min: Duration,
    pub max: Duration,
    /// The sum of the squared times in seconds.
    squares: f64,
    pub shards: u64,
    pub shards_max: u32,
    /// Recent calls. Each eviction halves it.
    weight: u64,
    /// False after an eviction or a reset.
    is_listed: bool,
}

impl Figures {
    pub fn add_call(&mut self, time: Duration, rows: u64, n_shards: u32) {
        self.min = if self.calls == 0 { time } else { self.min.min(time) };
        self.max = self.max.max(time);
        self.times.add(time);
        self.squares += time.as_secs_f64().powi(2);
        self.calls += 1;
        self.weight += 1;
        self.rows += rows;
        self.shards += u64::from(n_shards);
        self.shards_max = self.shards_max.max(n_shards);
    }

    pub fn mean_seconds(&self) -> f64 {
        self.times.sum().as_secs_f64() / self.calls as f64
    }

    /// Returns the population standard deviation.
    pub fn deviation_seconds(&self) -> f64 {
        let variance = self.squares / self.calls as f64 - self.mean_seconds().powi(2);
        if self.calls > 1 { variance.max(0.0).sqrt() } else { 0.0 }
    }

    pub fn p99(&self) -> Duration {
        self.times.quantile(0.99).unwrap_or_default().clamp(self.min, self.max)
    }
}

/// All entries of a gateway.
#[derive(Debug)]
pub struct Statements {
    entries: Mutex<HashMap<StatementKey, Arc<Entry>>>,
    pub n_evictions: AtomicU64,
    pub reset_micros: AtomicI64,
}

impl Default for Statements {
    fn default() -> Statements {
        Statements {
            entries: Mutex::default(),
            n_evictions: AtomicU64::new(0),
            reset_micros: AtomicI64::new(now_micros()),
        }
    }
}

impl Statements {
    /// Returns the entry of a statement. A new entry is listed at its first update.
    pub fn entry(&self, sql: &str, kind: StatementKind, role: Oid, database: Oid) -> Arc<Entry> {
        let found = fingerprint(sql);
        let key = StatementKey { role, database, query_id: xxh3_64(&found.shape).cast_signed() };
        let listed = self.entries.lock().get(&key).cloned();
        listed.unwrap_or_else(|| {
            let (figures, tables) = Default::default();
            Arc::new(Entry { key, kind, text: found.text, figures, tables })
        })
    }

    pub fn update(&self, entry: &Arc<Entry>, change: impl FnOnce(&mut Figures)) {
        let mut figures = entry.figures.lock();
        if figures.is_listed {
            return change(&mut figures);
        }
        // The lock of the list comes before the lock of an entry.
        drop(figures);
        let mut entries = self.entries.lock();
        if entries.len() >= ENTRIES_MAX && !entries.contains_key(&entry.key) {
            evict(&mut entries);
            self.n_evictions.fetch_add(1, Ordering::Relaxed);
        }
        let listed = entries.entry(entry.key).or_insert_with(|| entry.clone());
        let tables = entry.tables.lock().clone();
        listed.add_tables(tables);
        let mut figures = listed.figures.lock();
        figures.is_listed = true;
        change(&mut figures);
    }

    /// Returns the statements that have succeeded at least once. Tools divide by the calls.
    pub fn list(&self) -> Vec<(Arc<Entry>, Figures)> {
        let entries: Vec<_> = self.entries.lock().values().cloned().collect();
        let read = |entry: Arc<Entry>| {
            let figures = entry.figures.lock().clone();
            (figures.calls > 0).then_some((entry, figures))
        };
        entries.into_iter().filter_map(read).collect()
    }

    /// Removes the entries that match a key, in which 0 matches everything.
    pub fn reset(&self, wanted: StatementKey) {
        let matches = |key: &StatementKey| {
            [Oid::INVALID, key.role].contains(&wanted.role)
                && [Oid::INVALID, key.database].contains(&wanted.database)
                && [0, key.query_id].contains(&wanted.query_id)
        };
        let mut entries = self.entries.lock();
        entries
            .extract_if(|key, _| matches(key))
            .for_each(|(_, entry)| *entry.figures.lock() = Figures::default());
        if entries.is_empty() {
            self.n_evictions.store(0, Ordering::Relaxed);
            self.reset_micros.store(now_micros(), Ordering::Relaxed);
        }
    }
}

/// Removes the least used tenth, so that a full list does not cost a scan for each new statement.
fn evict(entries: &mut HashMap<StatementKey, Arc<Entry>>) {
    let decay = |entry: &Arc<Entry>| {
        let mut figures = entry.figures.lock();
        let weight = figures.weight;
        figures.weight /= 2;
        (weight, entry.key)
    };
    let mut weights: Vec<_> = entries.values().map(decay).collect();
    let (victims, ..) = weights.select_nth_unstable_by_key(ENTRIES_MAX / 10, |it| it.0);
    for entry in victims.iter().filter_map(|(_, key)| entries.remove(key)) {
        *entry.figures.lock() = Figures::default();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn frequent_statement_survives_a_flood_of_distinct_ones() {
        let statements = Statements::default();
        let entry = |sql: &str| statements.entry(sql, StatementKind::Select, Oid(10), Oid(5));
        let call = |entry: &Arc<Entry>| {
            statements.update(entry, |it| it.add_call(Duration::from_millis(2), 1, 1))
        };
        let frequent = entry("SELECT 1");
        for n in 0..2 * ENTRIES_MAX {
            call(&frequent);
            call(&entry(&format!("SELECT c{n}")));
        }
        let listed = statements.list();
        assert!(listed.len() <= ENTRIES_MAX);
        let found =
            listed.iter().find(|it| it.0.text == "SELECT $1").expect("the frequent statement");
        assert_eq!(
            (found.1.calls, found.1.p99()),
            (2 * ENTRIES_MAX as u64, Duration::from_millis(2))
        );
    }
}

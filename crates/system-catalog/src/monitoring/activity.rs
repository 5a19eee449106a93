//! Tracks the connected sessions and their statements for `pg_stat_activity`.

use std::{collections::BTreeMap, sync::Arc};

use cortex_shard_api::{Oid, TxnId};
use parking_lot::Mutex;

/// The reported state of one session.
#[derive(Clone, Debug, Default)]
pub struct Activity {
    pub process_id: i32,
    pub user: String,
    pub database: Oid,
    pub application_name: String,
    /// Session start, in microseconds since 1970-01-01 UTC.
    pub started_micros: i64,
    pub query_started_micros: i64,
    /// Start of the current or last transaction.
    pub txn_started_micros: i64,
    pub state_changed_micros: i64,
    /// `active`, `idle`, `idle in transaction`, `idle in transaction (aborted)`
    pub state: &'static str,
    /// The current or last statement, truncated to `QUERY_BYTES_MAX`.
    pub query: String,
    /// The vector index whose build the session waits for.
    pub index: Option<Oid>,
    /// The current or last transaction.
    pub txn: Option<TxnId>,
    /// True while a commit waits for synchronous replication.
    pub awaits_followers: bool,
}

/// Maximum stored length of a statement, like PostgreSQL's `track_activity_query_size`.
const QUERY_BYTES_MAX: usize = 1024;

/// All sessions of this gateway, by process id.
#[derive(Debug, Default)]
pub struct Activities(Mutex<BTreeMap<i32, Activity>>);

impl Activities {
    fn with<T>(&self, work: impl FnOnce(&mut BTreeMap<i32, Activity>) -> T) -> T {
        work(&mut self.0.lock())
    }

    /// Returns true if the session belongs to this gateway and runs no statement.
    pub fn is_idle(&self, process_id: i32) -> bool {
        self.with(|sessions| sessions.get(&process_id).is_some_and(|it| it.state != "active"))
    }

    pub fn list(&self) -> Vec<Activity> {
        self.with(|sessions| sessions.values().cloned().collect())
    }
}

/// A session's entry; it disappears with the session.
#[derive(Debug)]
pub struct ActivityHandle {
    activities: Arc<Activities>,
    pub process_id: i32,
}

impl ActivityHandle {
    pub fn new(activities: Arc<Activities>, activity: Activity) -> ActivityHandle {
        let process_id = activity.process_id;
        activities.with(|sessions| sessions.insert(process_id, activity));
        ActivityHandle { activities, process_id }
    }

    /// Changes the session's own entry.
    pub fn update(&self, change: impl FnOnce(&mut Activity)) {
        self.activities.with(|sessions| sessions.get_mut(&self.process_id).map(change));
    }

    /// Records the start of a statement.
    pub fn begin(&self, sql: &str, now_micros: i64) {
        let end = (0..=QUERY_BYTES_MAX.min(sql.len())).rev().find(|it| sql.is_char_boundary(*it));
        let text = sql.get(..end.unwrap_or(0)).unwrap_or_default();
        self.update(|activity| {
            if activity.state == "idle" {
                activity.txn_started_micros = now_micros;
            }
            (activity.state, activity.state_changed_micros) = ("active", now_micros);
            activity.query_started_micros = now_micros;
            activity.query.clear();
            activity.query.push_str(text);
        });
    }
}

impl Drop for ActivityHandle {
    fn drop(&mut self) {
        self.activities.with(|sessions| sessions.remove(&self.process_id));
    }
}

/// The session's current statement and transaction, as SQL functions see them.
#[derive(Debug, Default)]
pub struct Running {
    query: Arc<str>,
    txn: Option<TxnId>,
    /// True once the transaction has written or its ID was requested. PostgreSQL assigns no ID before
    /// that.
    is_assigned: bool,
    /// True if the statement is CortexQL's INCR.
    pub is_increment: bool,
}

impl Running {
    /// Records the start of a statement.
    pub fn begin(&mut self, query: &Arc<str>, txn: Option<TxnId>, has_written: bool) {
        let goes_on = txn.is_some() && txn == self.txn;
        self.is_assigned = has_written || goes_on && self.is_assigned;
        self.txn = txn;
        (self.query, self.is_increment) = (query.clone(), false);
    }

    /// Records that a routine has ended the transaction and begun another.
    pub fn continue_in(&mut self, txn: TxnId) {
        (self.txn, self.is_assigned) = (Some(txn), false);
    }

    /// Records the transaction that the statement has begun.
    pub fn adopt(&mut self, txn: TxnId) {
        self.txn = Some(txn);
    }

    /// Returns the transaction ID. A statement outside a transaction is assigned one on demand.
    pub fn transaction(&mut self, next: impl FnOnce() -> TxnId) -> TxnId {
        self.is_assigned = true;
        *self.txn.get_or_insert_with(next)
    }

    /// Returns the transaction ID if one is assigned.
    pub fn assigned(&self) -> Option<TxnId> {
        self.txn.filter(|_| self.is_assigned)
    }

    pub fn query(&self) -> &str {
        &self.query
    }
}

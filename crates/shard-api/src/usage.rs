//! The counters and lock waits that a shard reports for statistics views and metrics.
//!
//! Counters start at zero when a replica is opened. Since protocol version 13.

use std::ops::AddAssign;

use serde::{Deserialize, Serialize};

use crate::{Oid, StorageId, TxnId, histogram::Histogram};

/// The load of a whole replica.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ShardUsage {
    /// The sum over all tables and indexes, including dropped ones.
    pub total: StorageUsage,
    /// Transactions that wait for a lock now.
    pub n_waiting: u64,
    /// Lock requests that have had to wait.
    pub n_waits: u64,
    /// The time from a group of commits to its durability, including the wait for a quorum.
    pub commit_times: Histogram,
    /// Free and total bytes of the fullest volume, if the system reports them.
    pub disk: Option<(u64, u64)>,
    /// False while new rows are rejected for lack of disk space.
    pub has_room: bool,
}

/// The state of a replica's files. Since protocol version 14.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct StorageHealth {
    /// The sorted runs of the highest LSM tree.
    pub n_runs: u64,
    /// The time that writes have waited for flushes and compactions.
    pub stalled_micros: u64,
    /// True while new writes would wait.
    pub is_stalled: bool,
    /// The error of a flush or compaction that is being retried.
    pub failure: Option<String>,
    pub n_damaged_files: u64,
    /// The error for one of those files.
    pub damage: Option<String>,
}

/// The recently read and written rows of a table with one shard key. Since protocol version 14.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct TenantUsage {
    pub storage: StorageId,
    /// Encoded by `row::write_value`.
    pub value: Vec<u8>,
    pub reads: u64,
    pub writes: u64,
}

/// The reads and writes of one table or index.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct StorageUsage {
    pub full_scans: u64,
    pub full_scan_rows: u64,
    /// Reads by key or key range. For a table, these use its primary key.
    pub key_scans: u64,
    pub key_scan_rows: u64,
    pub inserted: u64,
    pub updated: u64,
    pub deleted: u64,
}

impl AddAssign for StorageUsage {
    fn add_assign(&mut self, other: StorageUsage) {
        self.full_scans += other.full_scans;
        self.full_scan_rows += other.full_scan_rows;
        self.key_scans += other.key_scans;
        self.key_scan_rows += other.key_scan_rows;
        self.inserted += other.inserted;
        self.updated += other.updated;
        self.deleted += other.deleted;
    }
}

/// A wait with at most this timeout gives way, unless it has `waits_across_shards`. So no gateway
/// fails another transaction for it.
#[doc(hidden)]
pub const BRIEF_WAIT: std::time::Duration = std::time::Duration::from_millis(250);

/// A transaction that waits for a lock of a shard.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct LockWait {
    pub txn: TxnId,
    /// The holders and earlier waiters that conflict with it.
    pub blockers: Vec<TxnId>,
    pub target: LockTarget,
    pub since_micros: i64,
}

/// The object of a lock.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum LockTarget {
    Table(Oid),
    /// A row of a table, or a key of a unique index.
    Row(StorageId),
}

/// Marks the transactions that a shard begins for a single request.
const OWN_TXN_BIT: u64 = 1 << 63;

/// Returns the ID of a transaction that consists of one request. It contains the process ID of the
/// session, because no gateway knows such a transaction.
pub fn own_txn(process_id: i32, counter: u64) -> TxnId {
    TxnId(OWN_TXN_BIT | u64::from(process_id.cast_unsigned()) << 32 | counter & u64::from(u32::MAX))
}

/// Returns the process ID in the result of `own_txn`, if it has one.
pub fn session_of(txn: TxnId) -> Option<i32> {
    Some(((txn.0 & !OWN_TXN_BIT) >> 32) as i32).filter(|it| txn.0 & OWN_TXN_BIT != 0 && *it != 0)
}

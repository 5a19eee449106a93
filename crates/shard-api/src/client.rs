//! Request and response types of the shard API.
//!
//! `ShardClient` is the only interface to a shard. Embedded shards implement it directly, shard
//! processes implement it over RPC, and tests wrap it to drop responses. Requests are therefore
//! plain data without borrowed state, and name their transaction, snapshot and table version.
//! Dropping a returned future or stream cancels the request. A request that may commit is cancelled
//! with `RequestContext::cancel` instead, because the caller needs its outcome.

use std::{
    any::Any,
    fmt,
    pin::Pin,
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicU64},
    },
    time::Duration,
};

use arrow::record_batch::RecordBatch;
use bytes::Bytes;
use futures::Stream;
use serde::{Deserialize, Serialize};
use tokio_util::sync::CancellationToken;

pub use crate::shard::ShardClient;
use crate::{
    TableMode,
    descriptor::TableDescriptor,
    error::ShardError,
    expr::ScalarExpr,
    ids::{LogIndex, Oid, SnapshotId, StorageId, TxnId},
    isolation::Base,
    report::FragmentReport,
    row::apart::SkippedColumns,
    trace::TraceIds,
    value::{Datum, check_settings::CheckSettings},
    version::Since,
};

/// Record batches of one shard, in the order the fragment promises.
pub type BatchStream = Pin<Box<dyn Stream<Item = Result<RecordBatch, ShardError>> + Send>>;

/// All columns of a table by position, dropped ones as `Null`.
pub type Row = Vec<Datum>;

/// A row's full key as stored: `[storage][slot?][primary key]`.
pub type Key = Bytes;

/// A shard's snapshot IDs wrap around here, after months of load. The protocol uses the higher bits.
#[doc(hidden)]
pub const SNAPSHOT_IDS: u64 = 1 << 39;

/// Context that every request of a statement carries.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct RequestContext {
    /// The transaction. It begins on a shard with the first request that names it. With `None`,
    /// reads see the latest committed state (or `snapshot`) and a write must autocommit.
    pub txn: Option<TxnId>,
    /// Increases with each statement and savepoint of the transaction. A shard tags its writes with
    /// the mark, so that `rollback_to(mark)` undoes a failed statement or returns to a savepoint.
    pub mark: u32,
    /// The snapshot to read. `None` reads the newest published state and the transaction's own
    /// writes.
    pub snapshot: Option<SnapshotId>,
    /// The statement's `now()`: when its transaction began, microseconds since 1970-01-01 UTC.
    pub now_micros: i64,
    /// Start of the statement by the gateway's clock, in microseconds since 1970-01-01 UTC. Rows
    /// that have expired by then are invisible on every shard, regardless of the shard's clock.
    /// With a snapshot, this is the time with which the snapshot was opened.
    pub statement_micros: i64,
    /// True for a read that any replica may serve, even if it lags. Other requests go to the leader
    /// if the shard elects its leader.
    pub any_replica: bool,
    /// Maximum wait for a row or table lock. `None` waits until the statement is cancelled.
    pub lock_timeout: Option<Duration>,
    /// Time limit of the request; `None` is unlimited. A remote shard enforces the limit itself,
    /// because a cancellation may not reach it.
    pub timeout: Option<Duration>,
    /// The session's settings for CHECK constraints; `None` for the defaults.
    #[serde(default, with = "Since::<11>")]
    pub check_settings: Option<Box<CheckSettings>>,
    /// The trace of the statement. Only requests to other processes carry it.
    #[serde(default, with = "Since::<13>")]
    pub trace: Option<Box<TraceIds>>,
    /// The session of a write without a transaction, or 0. Reports of lock waits name it.
    #[serde(default, with = "Since::<13>")]
    pub process_id: i32,
    /// The transaction's snapshot above READ COMMITTED. It replaces the newest state wherever
    /// `snapshot` is `None`.
    #[serde(default, with = "Since::<13>")]
    pub base: Option<Base>,
    /// Makes `open_snapshot` record all reads of the snapshot, for `Base::validates`.
    #[serde(default, with = "Since::<13>")]
    pub tracks_reads: bool,
    /// Set for the writes of a statement that changes several tables, or one in several ways.
    #[serde(default, with = "Since::<13>")]
    pub part: Option<StatementPart>,
    /// The command number of a statement that can contain others: the first mark that it uses.
    /// Writes with this mark or a later one are its own or nested in it (docs/adr/0029).
    ///
    /// - Reads and new snapshots do not see these writes.
    /// - `lock_rows` reports such a row as `LockedRow::Written`.
    /// - ON CONFLICT DO UPDATE fails on such a row.
    /// - `check_deferred` checks the foreign keys of these writes only.
    #[serde(default, with = "Since::<14>")]
    pub command: Option<u32>,
    /// The columns that the caller does not read from the rows that the shard returns.
    #[serde(default, with = "Since::<14>")]
    pub skipped_columns: SkippedColumns,
    /// The receipt of an autocommit write.
    #[serde(default, with = "Since::<14>")]
    pub receipt: Option<crate::commits::Receipt>,
    /// True if the caller completes the checks of `WriteOutcome::Unchecked`. Otherwise the shard
    /// decides by its own rows.
    #[serde(default, with = "Since::<14>")]
    pub checks_remotely: bool,
    /// True if the shard may commit entries in the directories of the written table. It may not while
    /// only the transaction knows an index.
    #[serde(default, with = "Since::<14>")]
    pub lists_keys: bool,
    /// Set for a read that the caller combines with reads of other shards.
    #[serde(default, with = "Since::<14>")]
    pub rekey_check: Option<crate::rekeys::RekeyCheck>,
    /// The meaning of a delete or an insert, which may be one half of an update.
    #[serde(default, with = "Since::<14>")]
    pub removal: crate::removals::RemovalKind,
    /// True if the transaction has locks on other shards. Of two such transactions in a deadlock,
    /// every shard spares the same one.
    #[serde(default, with = "Since::<14>")]
    pub waits_across_shards: bool,
    /// The time of a device's edit, which rows of synced tables store instead of
    /// `statement_micros`.
    #[serde(default, with = "Since::<14>")]
    pub edited_micros: Option<i64>,
    /// Lets `open_snapshot` leave its work to the first `get` or `scan_rows`, which saves a round
    /// trip. No other request may name that snapshot.
    #[serde(skip)]
    pub opens_lazily: bool,
    /// Set by the client of a `write` once the shard is certain to run it before the transaction's
    /// later requests. The caller may then send those without waiting for the answer.
    #[serde(skip)]
    pub is_queued: Option<Arc<AtomicBool>>,
    /// Cancels an autocommit write. The write then fails with `ShardError::Canceled` and changes
    /// nothing, or returns its outcome if it is too late to stop. A caller that drops the future
    /// instead does not learn the outcome.
    #[serde(skip)]
    pub cancel: Option<CancellationToken>,
}

/// The place of a write in a statement whose foreign keys are followed only at its end.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum StatementPart {
    More,
    /// `WriteRequest::related` must cover the tables of all the statement's requests.
    Last,
}

impl StatementPart {
    /// First protocol version with this field.
    pub const SINCE: u32 = 13;
}

impl RequestContext {
    /// First protocol version with `command` and `OnConflict::Lock`. From this version on, shards
    /// also reject an update that changes a shard key.
    pub const COMMANDS_SINCE: u32 = 14;

    #[inline]
    pub fn sent_trace(&self) -> Option<TraceIds> {
        self.trace.as_deref().copied()
    }

    /// Runs a step after which the request can still be aborted. Fails with `ShardError::Canceled`
    /// if the request is cancelled during the step.
    pub async fn until_canceled<T>(&self, step: impl Future<Output = T>) -> Result<T, ShardError> {
        match &self.cancel {
            Some(cancel) => cancel.run_until_cancelled(step).await.ok_or(ShardError::Canceled),
            None => Ok(step.await),
        }
    }
}

/// Row lock mode. As in PostgreSQL, `Update` conflicts with all modes, `NoKeyUpdate` with all but
/// `KeyShare`, `Share` with writers, and `KeyShare` only with `Update`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub enum RowLock {
    KeyShare,
    Share,
    NoKeyUpdate,
    Update,
}

/// Behavior when another transaction holds a lock.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum WaitPolicy {
    Wait,
    /// Fails with `ShardError::LockNotAvailable`.
    NoWait,
    /// Skips the row.
    SkipLocked,
}

/// Table lock mode. Every write holds `Shared` until its transaction ends. Schema changes take
/// `Exclusive`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum TableLock {
    Shared,
    Exclusive,
    /// LOCK TABLE. A `RequestContext::lock_timeout` of zero does not wait at all.
    Mode(TableMode),
}

impl TableLock {
    /// True if a schema change with this lock timeout soon ends its wait. A deadlock with it then
    /// needs no other victim, as in PostgreSQL, which looks for deadlocks only after a second.
    #[doc(hidden)]
    pub fn gives_way(timeout: Option<Duration>) -> bool {
        timeout.is_some_and(|it| it < Duration::from_secs(1))
    }
}

/// A stored row.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct StoredRow {
    pub key: Key,
    /// The row in the format of module `row`.
    pub value: Bytes,
    /// Index of the entry that committed it; 0 for the transaction's own uncommitted rows.
    pub version: LogIndex,
}

/// A row executor plan that runs entirely on one shard.
#[derive(Clone, Debug)]
pub struct ProgramRequest {
    pub context: RequestContext,
    pub tables: Vec<Arc<TableDescriptor>>,
    pub call: ProgramCall,
}

/// A program with its inputs.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct ProgramCall {
    /// See `cortex_row_executor::program`.
    pub program: Bytes,
    /// The registers with the constants of this execution.
    pub registers: Vec<Datum>,
    pub parameters: Vec<Datum>,
    /// True if the first step reads only this shard's rows, because other shards read theirs.
    pub is_part: bool,
    /// True if this shard's copies of reference tables are new enough for the statement.
    pub reads_copies: bool,
    /// True for the higher work limit of `cortex.row_executor = always`.
    pub is_forced: bool,
    /// True if the gateway merges the sorted rows or the groups of the parts.
    #[serde(default, with = "Since::<14>")]
    pub is_merged: bool,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub enum ProgramOutcome {
    Rows(Vec<Row>),
    /// The program has reached its work limit.
    TooLarge,
    /// The program needs another shard or hit a value error, so the gateway must run it.
    Declined,
}

impl ProgramRequest {
    /// First protocol version with this request and the current format of programs.
    pub const SINCE: u32 = 13;
}

/// Reads rows by full row key, in the order of `keys`.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct GetRequest {
    pub context: RequestContext,
    pub table: Arc<TableDescriptor>,
    pub keys: Vec<Key>,
}

/// Locks rows and returns their current versions after any lock wait.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct LockRowsRequest {
    pub context: RequestContext,
    pub table: Arc<TableDescriptor>,
    /// Each row's key with the version that the statement saw.
    pub rows: Vec<(Key, LogIndex)>,
    pub lock: RowLock,
    pub wait: WaitPolicy,
}

impl LockRowsRequest {
    /// No row has this version, so the shard sends none back. Under `SkipLocked`, the row is only
    /// tested, and is `Changed` if it is free. That needs `cross_shard::SINCE`.
    #[doc(hidden)]
    pub const UNSEEN: LogIndex = LogIndex(u64::MAX);
}

/// Specifies the rows that a scan visits on one shard and the columns that it returns.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct ScanSpec {
    pub table: Arc<TableDescriptor>,
    /// Positions of the columns to decode, in output order.
    pub columns: Vec<usize>,
    /// Adds two columns after `columns`: the row key (Binary, not null) and the version (UInt64,
    /// not null).
    pub with_identity: bool,
    pub access: Access,
    /// Maximum number of rows. Exact only if the scan alone decides which rows qualify.
    pub limit: Option<usize>,
    /// Maximum rows per batch.
    pub batch_rows: usize,
}

/// Access path of a scan. Ranges are sorted, disjoint `[start, end)` intervals of encoded keys.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub enum Access {
    /// Every row of the table that this shard owns.
    Full,
    /// Row keys in these ranges.
    KeyRanges(Vec<(Bytes, Bytes)>),
    /// Entries of the index (position in `TableDescriptor::indexes`) in these ranges, then their rows.
    IndexRanges { index: usize, ranges: Vec<(Bytes, Bytes)> },
    /// Skip scan: the first `columns` primary key columns may have any value, and the rest of the
    /// key lies in one of the ranges. The ranges are encoded without those columns. If the leading
    /// values change every few rows, the scan also visits rows outside the ranges.
    KeySkips { columns: usize, ranges: Vec<(Bytes, Bytes)> },
    /// No rows: the predicate is false for every row of this shard.
    Empty,
    /// As `IndexRanges`, without reading the rows: `StoredRow::value` is `key::join_entry`. Only
    /// for `scan_rows` on a table without TTL, from protocol version 11 on.
    IndexEntries { index: usize, ranges: Vec<(Bytes, Bytes)> },
    /// Counts up to `ScanSpec::limit` row keys or index entries, and returns one `Counted` as a
    /// row. Only for `scan_rows` on a table without TTL.
    Count { index: Option<usize>, ranges: Vec<(Bytes, Bytes)> },
    /// Rows of a hash table in the order of their primary keys. The ranges are over row keys
    /// without the slot, and the shard searches each of its slots. Only for `scan_rows`.
    AcrossSlots(Vec<(Bytes, Bytes)>),
    /// As `IndexRanges`, but in the order of the row keys. Only for fragments.
    IndexLookups { index: usize, ranges: Vec<(Bytes, Bytes)> },
    /// The rows that satisfy all clauses of a search in an inverted index, and whose keys lie in
    /// the ranges. Since protocol version 13.
    Terms {
        index: usize,
        clauses: Vec<crate::key::terms::Clause>,
        ranges: Vec<(Bytes, Bytes)>,
        /// If false, the scan may return other rows too. If true, no term may be a prefix, and the
        /// rows may lack the columns and the version that the `ScanSpec` does not ask for.
        is_exact: bool,
    },
}

impl Access {
    /// First protocol version with `IndexEntries` and the variants after it.
    pub const LATER_VARIANTS_SINCE: u32 = 11;

    /// Returns the position of the index that is read.
    pub fn index(&self) -> Option<usize> {
        match self {
            Access::IndexRanges { index, .. }
            | Access::IndexEntries { index, .. }
            | Access::Terms { index, .. }
            | Access::IndexLookups { index, .. } => Some(*index),
            Access::Count { index, .. } => *index,
            Access::Full
            | Access::KeyRanges(_)
            | Access::KeySkips { .. }
            | Access::AcrossSlots(_)
            | Access::Empty => None,
        }
    }
}

/// The result of `Access::Count`.
#[derive(Clone, Debug, Default)]
pub struct Counted {
    pub n_keys: u64,
    /// The last key that was counted, if the count has reached its limit.
    pub last: Bytes,
}

impl From<Counted> for StoredRow {
    fn from(Counted { n_keys, last }: Counted) -> StoredRow {
        let value = Bytes::copy_from_slice(&n_keys.to_be_bytes());
        StoredRow { key: last, value, version: LogIndex(0) }
    }
}

impl Counted {
    /// Returns `None` unless the rows are the answer to `Access::Count`.
    pub fn from_rows(rows: Vec<StoredRow>) -> Option<Counted> {
        let [row] = <[StoredRow; 1]>::try_from(rows).ok()?;
        Some(Counted { n_keys: u64::from_be_bytes(row.value[..].try_into().ok()?), last: row.key })
    }
}

/// Rows of a short scan, without Arrow.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct ScanRowsRequest {
    pub context: RequestContext,
    pub spec: ScanSpec,
    pub reverse: bool,
}

/// A request to execute a plan fragment on one shard.
#[derive(Clone)]
pub struct FragmentRequest {
    pub context: RequestContext,
    pub fragment: Fragment,
    /// Receives the operator metrics, if the caller needs them.
    pub report: Option<Arc<FragmentReport>>,
    /// Total bytes that the shard may use for the column cache while it reads for this fragment. 0
    /// disables the cache. `None` uses the shard's configuration.
    pub column_memory: Option<u64>,
}

/// A fragment, opaque to this crate.
#[derive(Clone)]
pub enum Fragment {
    /// An in-memory plan. A shard in the same process runs it directly. It is encoded for a remote
    /// shard.
    Plan(Arc<dyn FragmentPlan>),
    /// A serialized plan: a format version and its bytes.
    Bytes { version: u16, bytes: Bytes },
}

/// A plan for one shard, created by the planner.
pub trait FragmentPlan: Any + Send + Sync {
    /// Encodes the plan for a remote shard as format version and bytes. The result is
    /// deterministic.
    ///
    /// Fails with `ShardError::Execution` if part of the plan cannot be serialized.
    fn encode(&self) -> Result<(u16, Bytes), ShardError>;

    /// Lets a shard in the same process downcast the plan.
    fn as_any(&self) -> &dyn Any;

    /// Returns the tables that the plan scans, or `None` if they are unknown.
    fn tables(&self) -> Option<Vec<Arc<TableDescriptor>>> {
        None
    }
}

impl fmt::Debug for FragmentRequest {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let kind = match &self.fragment {
            Fragment::Plan(_) => "a plan".to_owned(),
            Fragment::Bytes { version, bytes } => {
                format!("version {version}, {} bytes", bytes.len())
            }
        };
        f.debug_struct("FragmentRequest")
            .field("context", &self.context)
            .field("fragment", &kind)
            .field("report", &self.report.is_some())
            .finish()
    }
}

/// Data source of a running fragment. The shard implements it, and the scan operator finds it in
/// its task context.
pub trait ScanSource: Send + Sync {
    /// Batches of the rows in key order (any order for `IndexRanges`), on the request's snapshot. If
    /// an index selects much of the table, the whole table may be returned instead.
    fn scan(&self, spec: &ScanSpec) -> Result<BatchStream, ShardError>;

    /// Returns the approximate number of a table's rows in this shard.
    fn count_rows(&self, table: &TableDescriptor) -> Option<u64> {
        let _ = table;
        None
    }

    /// Like `scan`, and adds the number of rows served from the column cache to `copied`.
    fn scan_counted(
        &self,
        spec: &ScanSpec,
        copied: &Arc<AtomicU64>,
    ) -> Result<BatchStream, ShardError> {
        let _ = copied;
        self.scan(spec)
    }
}

/// Changes rows of one table. On error the shard has undone everything tagged with `context.mark`.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct WriteRequest {
    pub context: RequestContext,
    pub table: Arc<TableDescriptor>,
    /// Tables reachable over foreign keys in either direction, transitively, as far as this write can need them.
    pub related: Arc<[Arc<TableDescriptor>]>,
    pub op: WriteOp,
    /// Commits if the write succeeds, which ends the transaction. Required if `context.txn` is
    /// `None`.
    pub commit: bool,
    /// Whether to return rows: the new rows for INSERT and UPDATE, the old rows for DELETE.
    pub returning: bool,
    /// True if the statement sends more requests to this shard. Self-referencing foreign keys are
    /// processed with the last request, when all rows of the statement are written. The last
    /// request may contain no rows.
    pub more: bool,
    /// Deferred constraints in ascending order: foreign keys and UNIQUE indexes. They need not hold
    /// until `check_deferred`, which precedes `commit`. Referential actions still run immediately.
    /// Only valid inside a transaction.
    pub deferred: Arc<[Oid]>,
}

/// Checks the constraints that the transaction's writes deferred (`WriteRequest::deferred`).
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct CheckDeferredRequest {
    pub context: RequestContext,
    /// All tables of these constraints, as the transaction currently sees them.
    pub tables: Arc<[Arc<TableDescriptor>]>,
    /// The constraints to check. `None` checks all.
    pub constraints: Option<Vec<Oid>>,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub enum WriteOp {
    Insert {
        rows: Vec<Row>,
        on_conflict: OnConflict,
    },
    /// Rows found and computed by a query on this statement's snapshot.
    Update {
        rows: Vec<RowUpdate>,
        /// Positions that the statement assigns (which constraints to check).
        assigned: Vec<usize>,
    },
    /// Rows found by a query on this statement's snapshot.
    Delete {
        rows: Vec<(Key, LogIndex)>,
    },
    /// Computed in the shard, under the row's lock: the fast path.
    UpdateByKey {
        key: Key,
        /// Over the current row.
        predicate: Option<ScalarExpr>,
        /// Position and new value, over the current row.
        assignments: Vec<(usize, ScalarExpr)>,
        parameters: Arc<[Datum]>,
    },
    DeleteByKey {
        key: Key,
        predicate: Option<ScalarExpr>,
        parameters: Arc<[Datum]>,
    },
    /// Adds the missing entries of these rows to the indexes that are `WriteOnly`. It waits for a
    /// lock only if it has one key, so it causes no deadlock. It returns the keys that it has
    /// skipped, each as a row of one bytea.
    FillIndexes {
        keys: Vec<Key>,
    },
    /// Like `Delete`, for all rows that a snapshot has in these ranges of row keys. It returns no
    /// rows, and no foreign key may reference the table.
    DeleteRanges {
        snapshot: SnapshotId,
        ranges: Vec<(Key, Key)>,
    },
}

impl WriteOp {
    /// First protocol version with `DeleteRanges`.
    pub const DELETE_RANGES_SINCE: u32 = 14;
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct RowUpdate {
    pub key: Key,
    /// The version the statement saw.
    pub seen: LogIndex,
    /// A column that keeps its value may be `row::apart::UNREAD`.
    pub row: Row,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub enum OnConflict {
    /// Fails with 23505, `unique_violation`.
    Fail,
    /// `arbiter`: `None` is any unique constraint.
    DoNothing { arbiter: Option<Arbiter> },
    DoUpdate {
        arbiter: Arbiter,
        /// Over existing row ++ proposed row.
        assignments: Vec<(usize, ScalarExpr)>,
        predicate: Option<ScalarExpr>,
        parameters: Arc<[Datum]>,
    },
    /// Locks the existing row and returns it unchanged. It does not count as affected.
    Lock { arbiter: Arbiter },
}

/// The unique constraint that decides what a conflict is.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Arbiter {
    PrimaryKey,
    /// Position in `TableDescriptor::indexes`.
    Index(usize),
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub enum WriteOutcome {
    Done {
        affected: u64,
        /// The returned rows in request order, if requested. A row without columns represents a row
        /// that ON CONFLICT skipped.
        rows: Vec<Row>,
    },
    /// A row changed after the statement's snapshot. All writes with this mark are undone and the
    /// locks are kept. The caller retries the statement on a new snapshot (READ COMMITTED).
    Retry,
    /// Like `Done`. The transaction must not commit before the checks have passed. Only for
    /// `RequestContext::checks_remotely`.
    Unchecked { affected: u64, rows: Vec<Row>, checks: Box<crate::cross_shard::RemoteChecks> },
    /// A write that was to commit is undone, because it needs remote checks.
    NeedsTransaction,
}

/// A key-value change of the meta shard: the catalog's rows.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct MetaWrite {
    pub key: Vec<u8>,
    /// `None` deletes.
    pub value: Option<Vec<u8>>,
}

/// Parameters of a sequence.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SequenceSpec {
    /// Identity of the counter; a dropped and recreated sequence has another.
    pub storage: StorageId,
    pub start: i64,
    pub increment: i64,
    pub min: i64,
    pub max: i64,
    pub cycle: bool,
}

/// Values reserved from a sequence: `first`, `first + increment`, ... `count` of them.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SequenceValues {
    pub first: i64,
    pub count: u32,
}

/// A sequence's `last_value` and `is_called`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct SequenceState {
    pub last_value: i64,
    pub is_called: bool,
    /// True if the sequence is moving or has moved to another shard. This shard then returns
    /// `ShardError::StaleEpoch` instead of values until the flag is cleared. Setting the flag
    /// ignores `last_value` and keeps the counter, so `sequence_get` returns the value at which the
    /// other shard continues.
    pub is_gone: bool,
    /// Number of times that the sequence has moved to or from this shard. A move sets the number
    /// that it read plus 1. A late request, or a request from a replaced coordinator, therefore
    /// fails with `ShardError::StaleEpoch` and changes nothing. A write with 0 is not a move: it
    /// keeps the number, and is rejected if the sequence has moved away.
    pub turn: u64,
}

/// Exact size of one storage ID on a shard, as of the last published state.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct StorageStats {
    pub rows: u64,
    pub bytes: u64,
}

/// Status of a shard, for views and health checks.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ShardStatus {
    /// The last log entry in the published state.
    pub applied: LogIndex,
    /// Exact rows of all tables and bytes of all keyspaces.
    pub rows: u64,
    pub bytes: u64,
    /// Bytes of log that a restart would replay.
    pub log_bytes: u64,
    /// The reason why the shard rejects writes. `None` if it accepts them.
    pub poisoned: Option<String>,
    /// Bytes of memory retained only for reads of older states.
    pub kept_bytes: u64,
    /// Time at which the oldest state in use was superseded, in microseconds since 1970. `None` if
    /// only the newest state is in use.
    pub oldest_read_micros: Option<i64>,
}

/// Result of `lock_rows` for one requested row.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub enum LockedRow {
    /// Locked, and unchanged since the statement read it.
    Same(StoredRow),
    /// Locked, but updated or deleted since the statement read it. The statement must be retried.
    Changed,
    /// Skipped under `SkipLocked`.
    Skipped,
    /// Updated or deleted since `RequestContext::command` began, by the write with this mark.
    Written(u32),
}

/// Maximum number of rows that `scan_rows` returns, so that it stays fast. Longer scans use
/// fragments.
pub const SCAN_ROWS_MAX: usize = 1000;

/// Maximum total bytes of the rows that `scan_rows` returns.
pub const SCAN_BYTES_MAX: usize = 16 << 20;

/// Maximum number of keys that one `Access::Count` counts: a few milliseconds of work.
pub const COUNT_KEYS_MAX: usize = 1 << 15;

/// Size of the first page of a row plan if nothing limits the rows.
#[doc(hidden)]
pub const FIRST_PAGE_ROWS: usize = 256;

//! Everything that can be asked of a shard.
//!
//! `ShardClient` is the only way to a shard: embedded shards implement it in place, shard processes will over RPC, and
//! tests wrap it to lose answers. So requests are plain data, name their transaction, snapshot and table version, and
//! keep no borrowed state. Dropping a returned future or stream cancels the request; of one that
//! may commit the outcome matters, so it is cancelled by `RequestContext::cancel`.

use std::{
    any::Any,
    fmt,
    pin::Pin,
    sync::{Arc, atomic::AtomicU64},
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
    report::FragmentReport,
    value::{Datum, check_settings::CheckSettings},
    version::Since,
};

/// Record batches of one shard, in the order the fragment promises.
pub type BatchStream = Pin<Box<dyn Stream<Item = Result<RecordBatch, ShardError>> + Send>>;

/// All columns of a table by position, dropped ones as `Null`.
pub type Row = Vec<Datum>;

/// A row's full key as stored: `[storage][slot?][primary key]`.
pub type Key = Bytes;

/// What every request of a statement says about itself.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct RequestContext {
    /// The transaction; it begins on a shard with the first request that names it there. `None`: no transaction,
    /// reads see the latest committed state (or `snapshot`) and a write must commit itself.
    pub txn: Option<TxnId>,
    /// Counts up with each statement and savepoint of the transaction. A shard tags what it writes with it, so that
    /// `rollback_to(mark)` undoes a failed statement or returns to a savepoint.
    pub mark: u32,
    /// What reads see; `None` is the newest published state together with the transaction's own writes.
    pub snapshot: Option<SnapshotId>,
    /// The statement's `now()`: when its transaction began, microseconds since 1970-01-01 UTC.
    pub now_micros: i64,
    /// When the statement began, by its gateway's clock, microseconds since 1970-01-01 UTC. Rows that have expired by then are
    /// not there for it, on any shard, whatever the clocks of shards say. With a snapshot, the time that it was opened with.
    pub statement_micros: i64,
    /// A read that any replica may answer, as far as it is. Others go to the leader, where there is
    /// an election for one.
    pub any_replica: bool,
    /// How long a row or table lock may be waited for; `None` waits until the statement is cancelled.
    pub lock_timeout: Option<Duration>,
    /// The request may take at most so long. A shard in another process ends it then by itself, for a cancellation may not
    /// reach it. `None`: as long as it takes.
    pub timeout: Option<Duration>,
    /// The session's settings for CHECK constraints; `None` for the defaults.
    #[serde(default, with = "Since::<11>")]
    pub check_settings: Option<Box<CheckSettings>>,
    /// How a write that commits itself is cancelled: it then ends with `ShardError::Canceled`, and
    /// has changed nothing, or with its outcome, if it cannot be stopped any more. Who drops its
    /// future instead does not know what becomes of it.
    #[serde(skip)]
    pub cancel: Option<CancellationToken>,
}

impl RequestContext {
    /// Runs a step behind which the request can still be given up. `ShardError::Canceled` if it is
    /// cancelled meanwhile.
    pub async fn until_canceled<T>(&self, step: impl Future<Output = T>) -> Result<T, ShardError> {
        match &self.cancel {
            Some(cancel) => cancel.run_until_cancelled(step).await.ok_or(ShardError::Canceled),
            None => Ok(step.await),
        }
    }
}

/// How a row is locked. As in Postgres: Update conflicts with all, NoKeyUpdate with all but KeyShare, Share with
/// writers, KeyShare with Update alone.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub enum RowLock {
    KeyShare,
    Share,
    NoKeyUpdate,
    Update,
}

/// What to do when a lock is held by another transaction.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum WaitPolicy {
    Wait,
    /// `ShardError::LockNotAvailable`
    NoWait,
    /// Leave the row out.
    SkipLocked,
}

/// Table locks; `Shared` by every write until its transaction ends, `Exclusive` by schema changes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum TableLock {
    Shared,
    Exclusive,
    /// LOCK TABLE. A `RequestContext::lock_timeout` of zero does not wait at all.
    Mode(TableMode),
}

/// A stored row.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct StoredRow {
    pub key: Key,
    /// Encoded as `row::RowCodec` says.
    pub value: Bytes,
    /// Index of the entry that committed it; 0 for the transaction's own uncommitted rows.
    pub version: LogIndex,
}

/// A plan of the row executor for one shard to run whole.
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
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub enum ProgramOutcome {
    Rows(Vec<Row>),
    /// The program has reached its work limit.
    TooLarge,
    /// It needs another shard or has met a value error, so the gateway has to run it.
    Declined,
}

impl ProgramRequest {
    /// The protocol version that has this request.
    pub const SINCE: u32 = 12;
}

/// Reads rows by full row key, in the order of `keys`.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct GetRequest {
    pub context: RequestContext,
    pub table: Arc<TableDescriptor>,
    pub keys: Vec<Key>,
}

/// Locks rows and returns them as they are after the wait.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct LockRowsRequest {
    pub context: RequestContext,
    pub table: Arc<TableDescriptor>,
    /// Each row's key with the version that the statement saw.
    pub rows: Vec<(Key, LogIndex)>,
    pub lock: RowLock,
    pub wait: WaitPolicy,
}

/// Which rows of a table a scan visits in one shard, and what it yields.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct ScanSpec {
    pub table: Arc<TableDescriptor>,
    /// Positions of the columns to decode, in output order.
    pub columns: Vec<usize>,
    /// Adds two columns behind `columns`: the row key (Binary, not null) and the version (UInt64, not null).
    pub with_identity: bool,
    pub access: Access,
    /// Stop after so many rows. Exact only where the scan alone decides which rows qualify.
    pub limit: Option<usize>,
    /// Rows per batch at most.
    pub batch_rows: usize,
}

/// How the rows are found. Ranges are over encoded keys, sorted, disjoint; `[start, end)`.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub enum Access {
    /// Every row of the table that this shard owns.
    Full,
    /// Row keys in these ranges.
    KeyRanges(Vec<(Bytes, Bytes)>),
    /// Entries of the index (position in `TableDescriptor::indexes`) in these ranges, then their rows.
    IndexRanges { index: usize, ranges: Vec<(Bytes, Bytes)> },
    /// Row keys whose first `columns` primary key columns have any value, and what follows them lies in one of these ranges
    /// (of encoded keys without those columns). Found by skipping from value to value; where values change with every few
    /// rows, rows outside of the ranges are visited too.
    KeySkips { columns: usize, ranges: Vec<(Bytes, Bytes)> },
    /// Nothing: the predicate can hold for no row of this shard.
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
}

impl Access {
    /// Protocol version that has `IndexEntries` and the variants after it.
    pub const LATER_VARIANTS_SINCE: u32 = 11;

    /// Returns the position of the index that is read.
    pub fn index(&self) -> Option<usize> {
        match self {
            Access::IndexRanges { index, .. }
            | Access::IndexEntries { index, .. }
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

/// A part of a plan for one shard.
#[derive(Clone)]
pub struct FragmentRequest {
    pub context: RequestContext,
    pub fragment: Fragment,
    /// Where to leave what the operators did, for who wants to know.
    pub report: Option<Arc<FragmentReport>>,
    /// Bytes that the shard may take for copies of tables as columns, all together, while it reads for this fragment. 0: it
    /// reads rows. `None`: as it is set up.
    pub column_memory: Option<u64>,
}

/// A fragment, opaque to this crate.
#[derive(Clone)]
pub enum Fragment {
    /// A plan as objects. A shard in the same process runs it as it is; on the way to another process it is encoded.
    Plan(Arc<dyn FragmentPlan>),
    /// A serialized plan: a format version and its bytes.
    Bytes { version: u16, bytes: Bytes },
}

/// A plan for one shard, made by the planner.
pub trait FragmentPlan: Any + Send + Sync {
    /// The plan for a shard in another process: format version and bytes. The same on every call.
    ///
    /// Errors: `ShardError::Execution` for a plan with a part that cannot travel.
    fn encode(&self) -> Result<(u16, Bytes), ShardError>;

    /// For a shard in the same process, which knows the type.
    fn as_any(&self) -> &dyn Any;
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

/// What a running fragment reads from: implemented by the shard, found by the scan operator in its task context.
pub trait ScanSource: Send + Sync {
    /// Batches of the rows in key order (any order for `IndexRanges`), on the request's snapshot. If
    /// an index selects much of the table, the whole table may be returned instead.
    fn scan(&self, spec: &ScanSpec) -> Result<BatchStream, ShardError>;

    /// Returns the approximate number of a table's rows in this shard.
    fn count_rows(&self, table: &TableDescriptor) -> Option<u64> {
        let _ = table;
        None
    }

    /// The same, which adds to `copied` the rows that it had as columns and did not read.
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
    /// Commit with this call when it succeeds. Needed when `context.txn` is `None`; with a transaction it ends it.
    pub commit: bool,
    /// Whether to send back rows: new ones for INSERT and UPDATE, old ones for DELETE.
    pub returning: bool,
    /// The statement has more requests for this shard: foreign keys of a table that refers to itself are followed with
    /// the last one, when all of the statement's rows are there. That one may have no rows of its own.
    pub more: bool,
    /// Constraints, ascending, that need not hold before `check_deferred`, which comes before
    /// `commit`: foreign keys, whose actions happen all the same, and indexes of UNIQUE. Only
    /// inside a transaction.
    pub deferred: Arc<[Oid]>,
}

/// Checks constraints that writes of the transaction have put off (`WriteRequest::deferred`).
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct CheckDeferredRequest {
    pub context: RequestContext,
    /// All tables of each of them, as the transaction sees them now.
    pub tables: Arc<[Arc<TableDescriptor>]>,
    /// Which to check; `None`: all.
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
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct RowUpdate {
    pub key: Key,
    /// The version the statement saw.
    pub seen: LogIndex,
    pub row: Row,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub enum OnConflict {
    /// 23505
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
        /// Empty unless asked for; in the order of the request. A row without columns stands for one that ON CONFLICT left out.
        rows: Vec<Row>,
    },
    /// A row changed since the statement's snapshot. Everything with this mark is undone, the locks are kept: run the
    /// statement again on a fresh snapshot (READ COMMITTED).
    Retry,
}

/// A key-value change of the meta shard: the catalog's rows.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct MetaWrite {
    pub key: Vec<u8>,
    /// `None` deletes.
    pub value: Option<Vec<u8>>,
}

/// How a sequence counts.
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
    /// The sequence moves or has moved to another shard: this one gives no values (`ShardError::StaleEpoch`) until it is set
    /// without. Setting it keeps the counter as it is, whatever `last_value` says, so that `sequence_get` tells then where
    /// another shard goes on.
    pub is_gone: bool,
    /// How often the sequence has left or come to this shard. A move sets the number that follows the one it has read, so that a
    /// request that comes late, or of a coordinator that has been replaced, changes nothing (`ShardError::StaleEpoch`). 0 in
    /// what is set: no move, which leaves the number as it is and is refused where the sequence is gone.
    pub turn: u64,
}

/// What a shard holds of one storage id; counted, not estimated, as of the last published state.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct StorageStats {
    pub rows: u64,
    pub bytes: u64,
}

/// How a shard is, for views and health checks.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ShardStatus {
    /// The entry of the log that the published state shows last.
    pub applied: LogIndex,
    /// Rows of all tables and bytes of all keyspaces, counted.
    pub rows: u64,
    pub bytes: u64,
    /// Bytes of the log that a restart would read again.
    pub log_bytes: u64,
    /// Why it refuses writes; `None`: it takes them.
    pub poisoned: Option<String>,
    /// Memory that only reads of earlier states need, in bytes.
    pub kept_bytes: u64,
    /// Until when the oldest state that is read was the newest, in microseconds since 1970. `None`:
    /// only the newest is read.
    pub oldest_read_micros: Option<i64>,
}

/// Answer of `lock_rows`, one for each row asked for.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub enum LockedRow {
    /// Locked, and still what the statement saw.
    Same(StoredRow),
    /// Locked, but a newer version (or none) is there now: the statement must run again.
    Changed,
    /// Left out under `SkipLocked`.
    Skipped,
}

/// Rows that `scan_rows` returns at the most: what fits a fast answer; longer scans are fragments.
pub const SCAN_ROWS_MAX: usize = 1000;

/// Bytes of the rows that `scan_rows` returns.
pub const SCAN_BYTES_MAX: usize = 16 << 20;

/// Keys that one `Access::Count` counts at most: a few milliseconds of work.
pub const COUNT_KEYS_MAX: usize = 1 << 15;

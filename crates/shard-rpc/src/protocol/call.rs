//! The wire form of `ShardClient` requests. Tables are per-connection numbers, and snapshots are
//! the server's IDs.

use std::sync::Arc;

use bytes::Bytes;
use cortex_shard_api::{
    LogIndex, MoveId, Oid, TxnId,
    client::{
        Access, FIRST_PAGE_ROWS, Key, MetaWrite, ProgramCall, RequestContext, RowLock,
        SequenceSpec, SequenceState, TableLock, WaitPolicy, WriteOp,
    },
    commits::CommitNote,
    copies::ChangesRequest,
    cross_shard::Probe,
    descriptor::Fence,
    moves::{MovePosition, MovedRow, MovingFrom},
    notifications::Notification,
    vector::NearestSearch,
    version::Since,
};
use serde::{Deserialize, Serialize};

use super::plain::Plain;

/// Set in the ID of a snapshot that the client has named, and that its first read opens.
pub(crate) const LAZY_SNAPSHOT: u64 = cortex_shard_api::client::SNAPSHOT_IDS;

/// The number of a table descriptor on this connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(transparent)]
pub(crate) struct TableNumber(pub u32);

/// `ScanSpec`
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Scan {
    pub table: TableNumber,
    pub columns: Vec<usize>,
    pub with_identity: bool,
    pub access: Access,
    pub limit: Option<usize>,
    pub batch_rows: usize,
}

/// `TableRanges`
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Ranges {
    pub table: TableNumber,
    pub ranges: Vec<(Bytes, Bytes)>,
}

/// A request. The order of variants is part of the format.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) enum Call {
    OpenSnapshot {
        context: RequestContext,
        tables: Vec<TableNumber>,
    },
    Get {
        context: RequestContext,
        table: TableNumber,
        keys: Vec<Key>,
    },
    ScanRows {
        context: RequestContext,
        scan: Scan,
        reverse: bool,
    },
    /// Its batches are fetched with `DoGet`.
    Execute {
        context: RequestContext,
        version: u16,
        fragment: Bytes,
        report: bool,
        #[serde(with = "Since::<10>")]
        column_memory: Option<u64>,
        /// The memory budget of the fragment in bytes.
        #[serde(with = "Since::<13>")]
        query_memory: Option<u64>,
    },
    LockRows {
        context: RequestContext,
        table: TableNumber,
        rows: Vec<(Key, LogIndex)>,
        lock: RowLock,
        wait: WaitPolicy,
    },
    LockTable {
        context: RequestContext,
        table: Oid,
        lock: TableLock,
    },
    Write {
        context: RequestContext,
        table: TableNumber,
        related: Vec<TableNumber>,
        op: WriteOp,
        commit: bool,
        returning: bool,
        more: bool,
        deferred: Arc<[Oid]>,
    },
    RollbackTo {
        txn: TxnId,
        mark: u32,
    },
    Validate(TxnId),
    Commit(TxnId),
    Rollback(TxnId),
    Fence {
        context: RequestContext,
        fences: Vec<Fence>,
    },
    BuildIndex {
        context: RequestContext,
        table: TableNumber,
        index: usize,
    },
    RewriteTable {
        context: RequestContext,
        from: TableNumber,
        to: TableNumber,
    },
    ReadChanges(ChangesRequest),
    ReadMoving {
        id: MoveId,
        tables: Vec<Ranges>,
        from: MovingFrom,
    },
    ApplyMoving {
        id: MoveId,
        tables: Vec<Ranges>,
        page: Option<(Key, Key)>,
        rows: Vec<MovedRow>,
        from: Option<MovePosition>,
        to: MovePosition,
    },
    ChecksumRanges {
        context: RequestContext,
        tables: Vec<Ranges>,
    },
    SequenceNext {
        spec: SequenceSpec,
        count: u32,
    },
    SequenceSet {
        spec: SequenceSpec,
        state: SequenceState,
    },
    SequenceGet(SequenceSpec),
    MetaScan(Vec<u8>),
    MetaWrite {
        guard: (Vec<u8>, Option<Vec<u8>>),
        writes: Vec<MetaWrite>,
    },
    Nearest {
        context: RequestContext,
        table: TableNumber,
        search: NearestSearch,
    },
    VectorIndex {
        table: TableNumber,
        index: usize,
    },
    CheckDeferred {
        context: RequestContext,
        tables: Vec<TableNumber>,
        constraints: Option<Vec<Oid>>,
    },
    Plain(Plain),
    /// From version 12 on.
    RunProgram {
        context: RequestContext,
        tables: Vec<TableNumber>,
        call: ProgramCall,
    },
    /// From version 13 on.
    Notify {
        context: RequestContext,
        notifications: Vec<Notification>,
    },
    /// From version 14 on.
    CommitNoted(TxnId, CommitNote),
    CheckDeferredLocally {
        context: RequestContext,
        tables: Vec<TableNumber>,
        constraints: Option<Vec<Oid>>,
    },
    Probe {
        context: RequestContext,
        waiter: TxnId,
        table: TableNumber,
        probe: Probe,
    },
    Delegate {
        context: RequestContext,
        is_open: bool,
        query_memory: u64,
        body: Bytes,
    },
    OpenRecent {
        context: RequestContext,
        state: cortex_shard_api::isolation::RecentState,
    },
    WriteAll(Vec<Write>),
    LockRowsOfTables(Vec<RowLocks>),
    CheckAll(Vec<Check>),
    ReadAll {
        context: RequestContext,
        reads: Vec<Read>,
    },
}

/// A `RowRead`.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) enum Read {
    Get { table: TableNumber, keys: Vec<Key> },
    Scan { scan: Scan, reverse: bool },
}

/// A `CheckStep`.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Check {
    pub context: RequestContext,
    pub table: TableNumber,
    pub step: Step,
}

#[derive(Debug, Serialize, Deserialize)]
pub(crate) enum Step {
    Probe {
        waiter: TxnId,
        probe: Probe,
    },
    Get(Vec<Key>),
    /// Commits if it has no transaction.
    Write {
        op: WriteOp,
        returning: bool,
    },
}

/// A `LockRowsRequest`.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct RowLocks {
    pub context: RequestContext,
    pub table: TableNumber,
    pub rows: Vec<(Key, LogIndex)>,
    pub lock: RowLock,
    pub wait: WaitPolicy,
}

/// A `WriteRequest` that does not commit.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Write {
    pub context: RequestContext,
    pub table: TableNumber,
    pub related: Vec<TableNumber>,
    pub op: WriteOp,
    pub returning: bool,
    pub more: bool,
    pub deferred: Arc<[Oid]>,
}

/// The effect of a request on its transaction.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum TxnUse {
    /// Begins or continues the transaction.
    Statement(TxnId),
    /// Requires the transaction to exist.
    Existing(TxnId),
    /// Commits the transaction, which ends regardless of the outcome.
    Commit(TxnId),
    /// Rolls the transaction back. It need not exist.
    Rollback(TxnId),
}

impl Call {
    pub fn context(&self) -> Option<&RequestContext> {
        match self {
            Call::OpenSnapshot { context, .. }
            | Call::OpenRecent { context, .. }
            | Call::Get { context, .. }
            | Call::ScanRows { context, .. }
            | Call::ReadAll { context, .. }
            | Call::Execute { context, .. }
            | Call::LockRows { context, .. }
            | Call::LockTable { context, .. }
            | Call::Write { context, .. }
            | Call::Fence { context, .. }
            | Call::BuildIndex { context, .. }
            | Call::RewriteTable { context, .. }
            | Call::ChecksumRanges { context, .. }
            | Call::CheckDeferred { context, .. }
            | Call::CheckDeferredLocally { context, .. }
            | Call::Probe { context, .. }
            | Call::RunProgram { context, .. }
            | Call::Delegate { context, .. }
            | Call::Notify { context, .. }
            | Call::Nearest { context, .. } => Some(context),
            Call::WriteAll(writes) => writes.first().map(|it| &it.context),
            Call::LockRowsOfTables(locks) => locks.first().map(|it| &it.context),
            Call::CheckAll(checks) => checks.first().map(|it| &it.context),
            Call::RollbackTo { .. }
            | Call::Validate(_)
            | Call::Commit(_)
            | Call::CommitNoted(..)
            | Call::Rollback(_)
            | Call::ReadChanges(_)
            | Call::ReadMoving { .. }
            | Call::ApplyMoving { .. }
            | Call::SequenceNext { .. }
            | Call::SequenceSet { .. }
            | Call::SequenceGet(_)
            | Call::MetaScan(_)
            | Call::MetaWrite { .. }
            | Call::VectorIndex { .. }
            | Call::Plain(_) => None,
        }
    }

    pub fn txn(&self) -> Option<TxnUse> {
        match self {
            Call::RollbackTo { txn, .. } | Call::Validate(txn) => Some(TxnUse::Existing(*txn)),
            Call::Commit(txn) | Call::CommitNoted(txn, _) => Some(TxnUse::Commit(*txn)),
            Call::Rollback(txn) => Some(TxnUse::Rollback(*txn)),
            other => other.context()?.txn.map(TxnUse::Statement),
        }
    }

    /// Returns true if the request may have committed even though no answer arrived.
    pub fn commits(&self) -> bool {
        match self {
            Call::Commit(_) | Call::CommitNoted(..) | Call::MetaWrite { .. } => true,
            Call::Write { commit, .. } => *commit,
            Call::Delegate { context, .. } => context.receipt.is_some(),
            Call::Fence { context, .. } => context.txn.is_none(),
            Call::CheckAll(checks) => checks
                .iter()
                .any(|it| it.context.txn.is_none() && matches!(it.step, Step::Write { .. })),
            _ => false,
        }
    }

    /// Returns true if the request runs to completion once received, even if cancelled.
    pub fn is_uncancellable(&self) -> bool {
        matches!(
            self,
            Call::Commit(_) | Call::CommitNoted(..) | Call::MetaWrite { .. } | Call::Rollback(_)
        )
    }

    /// Returns true for a read that leaves nothing in its session, so that another can carry it.
    pub fn is_plain_read(&self) -> bool {
        self.may_open_snapshot() || matches!(self, Call::RunProgram { .. })
    }

    /// Returns true for a read that opens its lazy snapshot if it is the first to name it.
    pub fn may_open_snapshot(&self) -> bool {
        matches!(self, Call::Get { .. } | Call::ScanRows { .. } | Call::ReadAll { .. })
    }

    /// Returns true if the shorter requests of the same message should run first.
    pub fn needs_task(&self) -> bool {
        match self {
            // No size predicts the cost of expressions.
            Call::Write { .. } | Call::RunProgram { .. } | Call::Delegate { .. } => true,
            Call::ScanRows { scan, .. } => scan.limit.is_none_or(|limit| limit > INLINE_KEYS_MAX),
            _ => self.is_long(),
        }
    }

    /// Returns true if running the request on the connection's thread would delay other requests
    /// too long.
    pub fn is_long(&self) -> bool {
        match self {
            Call::Plain(plain) => plain.is_long(),
            Call::Get { keys, .. } => keys.len() > INLINE_KEYS_MAX,
            Call::ScanRows { scan, .. } => {
                // Most first pages have few rows, and cost less than another thread.
                let n_rows_max = match scan.access {
                    Access::KeyRanges(_)
                    | Access::IndexRanges { .. }
                    | Access::IndexEntries { .. } => FIRST_PAGE_ROWS,
                    _ => INLINE_KEYS_MAX,
                };
                scan.limit.is_none_or(|limit| limit > n_rows_max)
            }
            Call::Write { op, .. } => match op {
                WriteOp::Insert { rows, .. } => rows.len() > INLINE_KEYS_MAX,
                WriteOp::Update { rows, .. } => rows.len() > INLINE_KEYS_MAX,
                WriteOp::FillIndexes { keys } => keys.len() > INLINE_KEYS_MAX,
                WriteOp::Delete { rows } => rows.len() > INLINE_KEYS_MAX,
                WriteOp::DeleteRanges { .. } => true,
                WriteOp::UpdateByKey { .. } | WriteOp::DeleteByKey { .. } => false,
            },
            Call::LockRows { rows, .. } => rows.len() > INLINE_KEYS_MAX,
            Call::Probe { probe: Probe::Rows { keys, .. }, .. } => keys.len() > INLINE_KEYS_MAX,
            Call::Probe { .. } => true,
            // Some searches take 50 microseconds, but that cannot be predicted.
            Call::Nearest { .. } => true,
            // A long program yields on its own.
            Call::RunProgram { .. } | Call::Delegate { .. } => false,
            Call::OpenSnapshot { .. }
            | Call::OpenRecent { .. }
            | Call::LockTable { .. }
            | Call::RollbackTo { .. }
            | Call::Validate(_)
            | Call::Commit(_)
            | Call::CommitNoted(..)
            | Call::Rollback(_)
            | Call::SequenceNext { .. }
            | Call::SequenceSet { .. }
            | Call::SequenceGet(_)
            | Call::VectorIndex { .. } => false,
            Call::Execute { .. }
            | Call::WriteAll(_)
            | Call::LockRowsOfTables(_)
            | Call::CheckAll(_)
            | Call::ReadAll { .. }
            | Call::Fence { .. }
            | Call::Notify { .. }
            | Call::BuildIndex { .. }
            | Call::RewriteTable { .. }
            | Call::ReadChanges(_)
            | Call::ReadMoving { .. }
            | Call::ApplyMoving { .. }
            | Call::ChecksumRanges { .. }
            | Call::CheckDeferred { .. }
            | Call::CheckDeferredLocally { .. }
            | Call::MetaScan(_)
            | Call::MetaWrite { .. } => true,
        }
    }
}

/// Rows that are read or written before other requests of the connection have their turn: about 100
/// microseconds.
const INLINE_KEYS_MAX: usize = 16;

//! Sends the requests that refer to a transaction or a snapshot.
//!
//! Transactions and snapshots belong to a connection, so each of these requests has its own code.
//! All others are generated from the table of requests (`calls`).

use std::sync::{Arc, atomic::Ordering};

use bytes::Bytes;
use cortex_shard_api::{
    LogIndex, Oid, ShardError, SnapshotId, TableDescriptor, TxnId,
    client::{
        BatchStream, CheckDeferredRequest, FragmentRequest, GetRequest, LockRowsRequest, LockedRow,
        MetaWrite, ProgramOutcome, ProgramRequest, RequestContext, ScanRowsRequest, ScanSpec,
        SequenceSpec, SequenceState, SequenceValues, StoredRow, TableLock, WriteOp, WriteOutcome,
        WriteRequest,
    },
    commits::CommitNote,
    copies::{Changes, ChangesRequest},
    cross_shard::{CheckAnswer, CheckStep, ProbeRequest, Probed, RemoteChecks},
    delegation::{DelegateAnswer, DelegateRequest},
    descriptor::Fence,
    isolation::{RecentSnapshot, RecentState},
    moves::{ApplyMoving, MovingFrom, MovingRequest, MovingRows, RangeChecksum, TableRanges},
    notifications::Notification,
    row_reads::{ReadAllRequest, RowRead},
    vector::{NearestRequest, NearestRows, VectorIndexStatus},
};
use serde::de::DeserializeOwned;

use super::{
    Shared,
    connection::{InFlight, Tables, local_snapshot},
    execute,
};
use crate::protocol::{
    call::{Call, Check, Ranges, Read, RowLocks, Scan, Step, Write},
    plain::{Argument, Numbers},
};

impl Shared {
    /// Sends a request. Returns `None` if nothing needs to be sent.
    pub(super) async fn send(
        &self,
        build: impl FnOnce(&mut Tables<'_>) -> Result<Call, ShardError>,
    ) -> Result<Option<InFlight>, ShardError> {
        let connection = self.connection().await?;
        connection.room().await;
        connection.send(self, build)
    }

    pub(super) async fn call<T: DeserializeOwned>(
        &self,
        build: impl FnOnce(&mut Tables<'_>) -> Result<Call, ShardError>,
    ) -> Result<T, ShardError> {
        match self.send(build).await? {
            Some(mut request) => request.answer().await,
            None => Err(self.nobody_asked()),
        }
    }

    pub(super) fn nobody_asked(&self) -> ShardError {
        let what = "the request has no target shard".to_owned();
        ShardError::Internal { shard: self.endpoint.shard, what }
    }

    /// A request without tables, snapshot or context.
    async fn plain<T: DeserializeOwned>(&self, call: Call) -> Result<T, ShardError> {
        self.call(|_| Ok(call)).await
    }

    /// Reports a transaction whose connection was lost as aborted, because the shard rolls it back.
    fn explain(&self, txn: TxnId, error: ShardError) -> ShardError {
        match error {
            ShardError::Unavailable { shard, .. } if self.has_begun(txn) => {
                ShardError::TransactionLost { shard }
            }
            other => other,
        }
    }
}

fn ranges(tables: &mut Tables<'_>, moving: Vec<TableRanges>) -> Result<Vec<Ranges>, ShardError> {
    let one = |TableRanges { table, ranges }: TableRanges| {
        Ok(Ranges { table: tables.number(&table)?, ranges })
    };
    moving.into_iter().map(one).collect()
}

pub async fn open_snapshot(
    shared: &Arc<Shared>,
    context: &RequestContext,
    tables: &[Arc<TableDescriptor>],
) -> Result<SnapshotId, ShardError> {
    if context.opens_lazily
        && let Some(snapshot) = shared.connection().await?.lazy_snapshot()
    {
        return Ok(snapshot);
    }
    let mut epoch = 0;
    let build = |numbers: &mut Tables<'_>| {
        epoch = numbers.epoch;
        // A new snapshot is not taken from an existing one; see the trait.
        let context = RequestContext { snapshot: None, ..context.clone() };
        let context = shared.reading(&context, epoch)?;
        let tables = tables.iter().map(|table| numbers.number(table));
        Ok(Call::OpenSnapshot { context, tables: tables.collect::<Result<_, _>>()? })
    };
    let snapshot = shared.call(build).await?;
    opened_in(shared, snapshot, epoch)
}

pub async fn open_recent(
    shared: &Arc<Shared>,
    context: &RequestContext,
    state: RecentState,
) -> Result<RecentSnapshot, ShardError> {
    let mut epoch = 0;
    let build = |tables: &mut Tables<'_>| {
        epoch = tables.epoch;
        Ok(Call::OpenRecent { context: shared.reading(context, epoch)?, state })
    };
    let opened: RecentSnapshot = shared.call(build).await?;
    Ok(RecentSnapshot { id: opened_in(shared, opened.id, epoch)?, ..opened })
}

fn opened_in(shared: &Shared, snapshot: SnapshotId, epoch: u64) -> Result<SnapshotId, ShardError> {
    local_snapshot(snapshot, epoch).ok_or_else(|| ShardError::Internal {
        shard: shared.endpoint.shard,
        what: format!("snapshot {snapshot} is out of bounds"),
    })
}

pub async fn get(
    shared: &Arc<Shared>,
    request: GetRequest,
) -> Result<Vec<Option<StoredRow>>, ShardError> {
    let build = |tables: &mut Tables<'_>| {
        let context = shared.reading(&request.context, tables.epoch)?;
        Ok(Call::Get { context, table: tables.number(&request.table)?, keys: request.keys })
    };
    shared.read(build).await
}

pub async fn scan_rows(
    shared: &Arc<Shared>,
    request: ScanRowsRequest,
) -> Result<Vec<StoredRow>, ShardError> {
    let ScanRowsRequest { context, spec, reverse } = request;
    let build = |tables: &mut Tables<'_>| {
        let scan = scan(tables, spec)?;
        let context = shared.reading(&context, tables.epoch)?;
        Ok(Call::ScanRows { context, scan, reverse })
    };
    shared.read(build).await
}

fn scan(tables: &mut Tables<'_>, spec: ScanSpec) -> Result<Scan, ShardError> {
    let ScanSpec { table, columns, with_identity, access, limit, batch_rows } = spec;
    Ok(Scan { table: tables.number(&table)?, columns, with_identity, access, limit, batch_rows })
}

pub async fn read_all(
    shared: &Arc<Shared>,
    ReadAllRequest { context, reads }: ReadAllRequest,
) -> Result<Vec<Vec<StoredRow>>, ShardError> {
    let build = |tables: &mut Tables<'_>| {
        let context = shared.reading(&context, tables.epoch)?;
        let send = |read| match read {
            RowRead::Get { table, keys } => Ok(Read::Get { table: tables.number(&table)?, keys }),
            RowRead::Scan { spec, reverse } => {
                Ok(Read::Scan { scan: scan(tables, spec)?, reverse })
            }
        };
        let reads = reads.into_iter().map(send).collect::<Result<_, ShardError>>()?;
        Ok(Call::ReadAll { context, reads })
    };
    shared.read(build).await
}

pub async fn execute(
    shared: &Arc<Shared>,
    request: FragmentRequest,
) -> Result<BatchStream, ShardError> {
    execute::execute(shared, request).await
}

pub async fn run_program(
    shared: &Arc<Shared>,
    request: ProgramRequest,
) -> Result<ProgramOutcome, ShardError> {
    let ProgramRequest { context, tables: read, call } = request;
    let build = |tables: &mut Tables<'_>| {
        let context = shared.reading(&context, tables.epoch)?;
        let tables = read.iter().map(|table| tables.number(table)).collect::<Result<_, _>>()?;
        Ok(Call::RunProgram { context, tables, call })
    };
    shared.read(build).await
}

pub async fn nearest(
    shared: &Arc<Shared>,
    request: NearestRequest,
) -> Result<Vec<NearestRows>, ShardError> {
    let NearestRequest { context, table, search } = request;
    let build = |tables: &mut Tables<'_>| {
        let context = shared.reading(&context, tables.epoch)?;
        Ok(Call::Nearest { context, table: tables.number(&table)?, search })
    };
    shared.call(build).await
}

pub async fn vector_index(
    shared: &Arc<Shared>,
    table: Arc<TableDescriptor>,
    index: usize,
) -> Result<VectorIndexStatus, ShardError> {
    let build =
        |tables: &mut Tables<'_>| Ok(Call::VectorIndex { table: tables.number(&table)?, index });
    shared.call(build).await
}

pub async fn lock_rows(
    shared: &Arc<Shared>,
    request: LockRowsRequest,
) -> Result<Vec<LockedRow>, ShardError> {
    let LockRowsRequest { context, table, rows, lock, wait } = request;
    let build = |tables: &mut Tables<'_>| {
        let context = shared.context(&context, tables.epoch)?;
        Ok(Call::LockRows { context, table: tables.number(&table)?, rows, lock, wait })
    };
    shared.call(build).await
}

pub async fn lock_rows_of_tables(
    shared: &Arc<Shared>,
    requests: Vec<LockRowsRequest>,
) -> Result<Vec<LockedRow>, ShardError> {
    let build = |tables: &mut Tables<'_>| {
        let mut locks = Vec::with_capacity(requests.len());
        for LockRowsRequest { context, table, rows, lock, wait } in requests {
            let context = shared.context(&context, tables.epoch)?;
            locks.push(RowLocks { context, table: tables.number(&table)?, rows, lock, wait });
        }
        Ok(Call::LockRowsOfTables(locks))
    };
    shared.call(build).await
}

pub async fn lock_table(
    shared: &Arc<Shared>,
    context: &RequestContext,
    table: Oid,
    lock: TableLock,
) -> Result<(), ShardError> {
    let build = |tables: &mut Tables<'_>| {
        let context = shared.context(context, tables.epoch)?;
        Ok(Call::LockTable { context, table, lock })
    };
    shared.call(build).await
}

pub async fn write(
    shared: &Arc<Shared>,
    request: WriteRequest,
) -> Result<WriteOutcome, ShardError> {
    let WriteRequest { context, table, related, op, commit, returning, more, deferred } = request;
    let txn = context.txn;
    let build = |tables: &mut Tables<'_>| {
        let mut op = op;
        if let WriteOp::DeleteRanges { snapshot, .. } = &mut op {
            *snapshot = shared.snapshot(*snapshot, tables.epoch)?;
        }
        Ok(Call::Write {
            context: shared.context(&context, tables.epoch)?,
            table: tables.number(&table)?,
            related: related.iter().map(|table| tables.number(table)).collect::<Result<_, _>>()?,
            op,
            commit,
            returning,
            more,
            deferred,
        })
    };
    let sent = context.until_canceled(shared.send(build)).await??;
    let mut sent = sent.ok_or_else(|| shared.nobody_asked())?;
    if let Some(is_queued) = &context.is_queued {
        is_queued.store(sent.keeps_order(), Ordering::Relaxed);
    }
    let outcome = match &context.cancel {
        Some(cancel) => sent.outcome(cancel).await?,
        None => sent.answer().await?,
    };
    if let (true, Some(txn), WriteOutcome::Done { .. }) = (commit, txn, &outcome) {
        shared.forget(txn);
    }
    Ok(outcome)
}

pub async fn write_all(
    shared: &Arc<Shared>,
    requests: Vec<WriteRequest>,
) -> Result<Vec<WriteOutcome>, ShardError> {
    let is_queued = requests.first().and_then(|it| it.context.is_queued.clone());
    let build = |tables: &mut Tables<'_>| {
        let mut writes = Vec::with_capacity(requests.len());
        for WriteRequest { context, table, related, op, returning, more, deferred, .. } in requests
        {
            let context = shared.context(&context, tables.epoch)?;
            let (table, related) = (tables.number(&table)?, related.to_vec().send(tables)?);
            writes.push(Write { context, table, related, op, returning, more, deferred });
        }
        Ok(Call::WriteAll(writes))
    };
    let mut sent = shared.send(build).await?.ok_or_else(|| shared.nobody_asked())?;
    if let Some(is_queued) = is_queued {
        is_queued.store(sent.keeps_order(), Ordering::Relaxed);
    }
    sent.answer().await
}

pub async fn delegate(
    shared: &Arc<Shared>,
    request: DelegateRequest,
) -> Result<DelegateAnswer, ShardError> {
    let DelegateRequest { context, is_open, query_memory, body } = request;
    let build = |tables: &mut Tables<'_>| {
        Ok(Call::Delegate {
            context: shared.context(&context, tables.epoch)?,
            is_open,
            query_memory,
            body,
        })
    };
    let sent = context.until_canceled(shared.send(build)).await??;
    let mut sent = sent.ok_or_else(|| shared.nobody_asked())?;
    let answer: DelegateAnswer = match &context.cancel {
        Some(cancel) => sent.outcome(cancel).await?,
        None => sent.answer().await?,
    };
    if let Some(txn) = context.txn.filter(|_| !answer.is_open) {
        shared.forget(txn);
    }
    Ok(answer)
}

pub async fn check_deferred(
    shared: &Arc<Shared>,
    request: CheckDeferredRequest,
) -> Result<Vec<Oid>, ShardError> {
    let CheckDeferredRequest { context, tables, constraints } = request;
    let build = |numbers: &mut Tables<'_>| {
        let context = shared.context(&context, numbers.epoch)?;
        Ok(Call::CheckDeferred { context, tables: tables.to_vec().send(numbers)?, constraints })
    };
    shared.call(build).await
}

pub async fn check_deferred_locally(
    shared: &Arc<Shared>,
    request: CheckDeferredRequest,
) -> Result<(Vec<Oid>, RemoteChecks), ShardError> {
    let CheckDeferredRequest { context, tables, constraints } = request;
    let build = |numbers: &mut Tables<'_>| {
        let context = shared.context(&context, numbers.epoch)?;
        let tables = tables.to_vec().send(numbers)?;
        Ok(Call::CheckDeferredLocally { context, tables, constraints })
    };
    shared.call(build).await
}

pub async fn probe(shared: &Arc<Shared>, request: ProbeRequest) -> Result<Vec<Probed>, ShardError> {
    let ProbeRequest { context, waiter, table, probe } = request;
    let build = |tables: &mut Tables<'_>| {
        let context = shared.context(&context, tables.epoch)?;
        Ok(Call::Probe { context, waiter, table: tables.number(&table)?, probe })
    };
    shared.call(build).await
}

pub async fn check_all(
    shared: &Arc<Shared>,
    steps: Vec<CheckStep>,
) -> Result<Vec<CheckAnswer>, ShardError> {
    let build = |tables: &mut Tables<'_>| {
        let mut checks = Vec::with_capacity(steps.len());
        for step in steps {
            let context = shared.context(step.context(), tables.epoch)?;
            let (table, step) = match step {
                CheckStep::Probe(ProbeRequest { table, waiter, probe, .. }) => {
                    (table, Step::Probe { waiter, probe })
                }
                CheckStep::Get(GetRequest { table, keys, .. }) => (table, Step::Get(keys)),
                CheckStep::Write(WriteRequest { table, op, returning, .. }) => {
                    (table, Step::Write { op, returning })
                }
            };
            checks.push(Check { context, table: tables.number(&table)?, step });
        }
        Ok(Call::CheckAll(checks))
    };
    shared.call(build).await
}

pub async fn rollback_to(shared: &Arc<Shared>, txn: TxnId, mark: u32) -> Result<(), ShardError> {
    if !shared.has_begun(txn) {
        // Nothing was written here.
        return Ok(());
    }
    let rolled_back = shared.plain(Call::RollbackTo { txn, mark }).await;
    rolled_back.map_err(|error| shared.explain(txn, error))
}

pub async fn validate(shared: &Arc<Shared>, txn: TxnId) -> Result<(), ShardError> {
    let valid = shared.plain(Call::Validate(txn)).await;
    valid.map_err(|error| shared.explain(txn, error))
}

pub async fn commit(shared: &Arc<Shared>, txn: TxnId) -> Result<LogIndex, ShardError> {
    let committed = shared.plain(Call::Commit(txn)).await;
    committed.map_err(|error| shared.explain(txn, error))
}

pub async fn commit_noted(
    shared: &Arc<Shared>,
    txn: TxnId,
    note: CommitNote,
) -> Result<LogIndex, ShardError> {
    let committed = shared.plain(Call::CommitNoted(txn, note)).await;
    committed.map_err(|error| shared.explain(txn, error))
}

pub async fn rollback(shared: &Arc<Shared>, txn: TxnId) -> Result<(), ShardError> {
    if !shared.has_begun(txn) {
        return Ok(());
    }
    let rolled_back = match shared.send(|_| Ok(Call::Rollback(txn))).await {
        Ok(Some(mut request)) => request.answer().await,
        Ok(None) => return Ok(()),
        Err(error) => Err(error),
    };
    match rolled_back {
        // The shard automatically rolls back the transactions of a lost connection.
        Err(ShardError::Unavailable { .. }) => {
            shared.forget(txn);
            Ok(())
        }
        other => other,
    }
}

pub async fn fence(
    shared: &Arc<Shared>,
    context: &RequestContext,
    fences: Vec<Fence>,
) -> Result<LogIndex, ShardError> {
    let build = |tables: &mut Tables<'_>| {
        Ok(Call::Fence { context: shared.context(context, tables.epoch)?, fences })
    };
    shared.call(build).await
}

pub async fn notify(
    shared: &Arc<Shared>,
    context: &RequestContext,
    notifications: Vec<Notification>,
) -> Result<(), ShardError> {
    let build = |tables: &mut Tables<'_>| {
        Ok(Call::Notify { context: shared.context(context, tables.epoch)?, notifications })
    };
    shared.call(build).await
}

pub async fn build_index(
    shared: &Arc<Shared>,
    context: &RequestContext,
    table: Arc<TableDescriptor>,
    index: usize,
) -> Result<(), ShardError> {
    let build = |tables: &mut Tables<'_>| {
        let context = shared.context(context, tables.epoch)?;
        Ok(Call::BuildIndex { context, table: tables.number(&table)?, index })
    };
    shared.call(build).await
}

pub async fn rewrite_table(
    shared: &Arc<Shared>,
    context: &RequestContext,
    from: Arc<TableDescriptor>,
    to: Arc<TableDescriptor>,
) -> Result<u64, ShardError> {
    let build = |tables: &mut Tables<'_>| {
        let context = shared.context(context, tables.epoch)?;
        Ok(Call::RewriteTable { context, from: tables.number(&from)?, to: tables.number(&to)? })
    };
    shared.call(build).await
}

pub async fn read_changes(
    shared: &Arc<Shared>,
    request: ChangesRequest,
) -> Result<Changes, ShardError> {
    let build = |tables: &mut Tables<'_>| {
        Ok(Call::ReadChanges(match request {
            ChangesRequest::Log { .. } => request,
            ChangesRequest::Snapshot { snapshot, start } => {
                let snapshot = shared.snapshot(snapshot, tables.epoch)?;
                ChangesRequest::Snapshot { snapshot, start }
            }
        }))
    };
    shared.call(build).await
}

pub async fn read_moving(
    shared: &Arc<Shared>,
    request: MovingRequest,
) -> Result<MovingRows, ShardError> {
    let MovingRequest { id, tables: moving, from } = request;
    let build = |tables: &mut Tables<'_>| {
        let from = match from {
            MovingFrom::Log { .. } => from,
            MovingFrom::Snapshot { snapshot, start } => {
                let snapshot = shared.snapshot(snapshot, tables.epoch)?;
                MovingFrom::Snapshot { snapshot, start }
            }
        };
        Ok(Call::ReadMoving { id, tables: ranges(tables, moving)?, from })
    };
    shared.call(build).await
}

pub async fn apply_moving(shared: &Arc<Shared>, request: ApplyMoving) -> Result<(), ShardError> {
    let ApplyMoving { id, tables: moving, page, rows, from, to } = request;
    let build = |tables: &mut Tables<'_>| {
        let tables = ranges(tables, moving)?;
        Ok(Call::ApplyMoving { id, tables, page, rows, from, to })
    };
    shared.call(build).await
}

pub async fn checksum_ranges(
    shared: &Arc<Shared>,
    context: &RequestContext,
    moving: Vec<TableRanges>,
) -> Result<Vec<RangeChecksum>, ShardError> {
    let build = |tables: &mut Tables<'_>| {
        let context = shared.reading(context, tables.epoch)?;
        Ok(Call::ChecksumRanges { context, tables: ranges(tables, moving)? })
    };
    shared.call(build).await
}

pub async fn sequence_next(
    shared: &Arc<Shared>,
    spec: &SequenceSpec,
    count: u32,
) -> Result<SequenceValues, ShardError> {
    shared.plain(Call::SequenceNext { spec: spec.clone(), count }).await
}

pub async fn sequence_set(
    shared: &Arc<Shared>,
    spec: &SequenceSpec,
    state: SequenceState,
) -> Result<(), ShardError> {
    shared.plain(Call::SequenceSet { spec: spec.clone(), state }).await
}

pub async fn sequence_get(
    shared: &Arc<Shared>,
    spec: &SequenceSpec,
) -> Result<Option<SequenceState>, ShardError> {
    shared.plain(Call::SequenceGet(spec.clone())).await
}

pub async fn meta_scan(
    shared: &Arc<Shared>,
    prefix: &[u8],
) -> Result<Vec<(Bytes, Bytes)>, ShardError> {
    shared.plain(Call::MetaScan(prefix.to_vec())).await
}

pub async fn meta_write(
    shared: &Arc<Shared>,
    guard: (Vec<u8>, Option<Vec<u8>>),
    writes: Vec<MetaWrite>,
) -> Result<LogIndex, ShardError> {
    shared.plain(Call::MetaWrite { guard, writes }).await
}

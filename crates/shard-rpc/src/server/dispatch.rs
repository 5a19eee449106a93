//! Maps each request to its call of the shard.

use std::{sync::Arc, time::Duration};

use cortex_shard_api::{
    LogIndex, MoveId, ShardError, ShardId, SnapshotId, StorageId, TableDescriptor,
    client::{
        CheckDeferredRequest, Fragment, FragmentRequest, GetRequest, LockRowsRequest,
        ProgramRequest, RequestContext, ScanRowsRequest, ShardClient, WriteOp, WriteOutcome,
        WriteRequest,
    },
    copies::ChangesRequest,
    cross_shard::{CheckStep, ProbeRequest},
    delegation::DelegateRequest,
    ids::{NodeId, Term},
    moves::{ApplyMoving, HoldRanges, MovingFrom, MovingRequest, TableRanges},
    notifications::QueuePosition,
    replica::{ConfirmRequest, LogRequest, PageRequest, VoteRequest},
    row_reads::{ReadAllRequest, RowRead},
    shard_requests,
    statistics::SampleRequest,
    vector::NearestRequest,
};
use serde::Serialize;

use super::{
    fragments,
    response::{Responder, Work, body, lost_snapshot},
    session::Session,
    tables::Tables,
};
use crate::protocol::{
    call::{Call, Check, Read, RowLocks, Step, Write},
    check::{self, Defect},
    plain::{Argument, Plain},
};

type TableList = Vec<Arc<TableDescriptor>>;

/// The reason why a request was not started.
pub(super) enum NotStarted {
    Defect(Defect),
    Refused(ShardError),
}

impl From<Defect> for NotStarted {
    fn from(wrong: Defect) -> NotStarted {
        NotStarted::Defect(wrong)
    }
}

/// Calls the shard of the session and encodes its response.
fn ask<T, F>(session: &Session, call: impl FnOnce(Arc<dyn ShardClient>) -> F) -> Work
where
    T: Serialize + 'static,
    F: Future<Output = Result<T, ShardError>> + Send + 'static,
{
    encoded(Responder::of(session), call(session.shard.clone()))
}

fn encoded<T: Serialize + 'static>(
    from: Responder,
    answer: impl Future<Output = Result<T, ShardError>> + Send + 'static,
) -> Work {
    Box::pin(async move { body(from, &answer.await) })
}

macro_rules! answer {
    (
        $($(#[$_doc:meta])* fn $_name:ident($($_arg:ident: $_ty:ty),*) -> $_answer:ty;)*
        plain {
            $(
                $(#[$_plain_doc:meta])*
                $variant:ident = $_pace:ident
                fn $plain:ident($($arg:ident: $ty:ty),*) -> $_plain_answer:ty;
            )*
        }
    ) => {
        /// Runs a request that consists only of its arguments.
        fn answer(
            session: &Session,
            tables: &Tables,
            request: Plain,
        ) -> Result<Work, Defect> {
            Ok(match request {
                $(Plain::$variant($($arg),*) => {
                    $(let $arg = <$ty as Argument>::receive($arg, tables)?;)*
                    ask(session, move |shard| async move { shard.$plain($($arg),*).await })
                })*
            })
        }
    };
}

shard_requests!(answer);

/// Validates a request and returns its call of the shard.
pub(super) fn work(
    session: &Arc<Session>,
    tables: &Tables,
    id: u64,
    call: Call,
) -> Result<Work, NotStarted> {
    let (from, shard) = (Responder::of(session), session.shard.clone());
    // The arguments are evaluated at once, so an invalid one fails the request before it waits.
    macro_rules! shard {
        ($method:ident($($name:ident $(= $value:expr)?),*)) => {{
            $($(let $name = $value;)?)*
            encoded(from, async move { shard.$method($($name),*).await })
        }};
        ($method:ident(&$first:ident $(, $name:ident $(= $value:expr)?)*)) => {{
            $($(let $name = $value;)?)*
            encoded(from, async move { shard.$method(&$first $(, $name)*).await })
        }};
    }
    // The same for a read that may open its snapshot.
    macro_rules! read {
        ($method:ident($request:expr)) => {{
            let mut request = $request;
            let lazy =
                session.lazy_snapshot(request.context.snapshot).map_err(NotStarted::Refused)?;
            encoded(from, async move {
                if let Some(snapshot) = &lazy {
                    Box::pin(snapshot.resolve(&mut request.context)).await?;
                }
                shard.$method(request).await
            })
        }};
    }
    validate(session, tables, &call)?;
    Ok(match call {
        Call::Plain(request) => answer(session, tables, request)?,
        Call::OpenSnapshot { context, tables: read } => {
            open_snapshot(session, context, tables.receive(read)?)
        }
        Call::Get { context, table, keys } => {
            read!(get(GetRequest { context, table: tables.get(table)?, keys }))
        }
        Call::ScanRows { context, scan, reverse } => {
            read!(scan_rows(ScanRowsRequest { context, spec: tables.scan(scan)?, reverse }))
        }
        Call::ReadAll { context, reads } => {
            read!(read_all(ReadAllRequest { context, reads: row_reads(tables, reads)? }))
        }
        Call::Execute { context, version, fragment, report, column_memory, .. } => {
            let fragment = Fragment::Bytes { version, bytes: fragment };
            let report = report.then(Arc::default);
            let request = FragmentRequest { context, fragment, report, column_memory };
            ask(session, |_| fragments::execute(session.clone(), id, request))
        }
        Call::RunProgram { context, tables: read, call } => {
            let tables = tables.receive(read)?;
            shard!(run_program(it = ProgramRequest { context, tables, call }))
        }
        Call::Nearest { context, table, search } => {
            shard!(nearest(it = NearestRequest { context, table: tables.get(table)?, search }))
        }
        Call::VectorIndex { table, index } => {
            shard!(vector_index(table = tables.get(table)?, index))
        }
        Call::LockRows { context, table, rows, lock, wait } => {
            let table = tables.get(table)?;
            shard!(lock_rows(it = LockRowsRequest { context, table, rows, lock, wait }))
        }
        Call::LockRowsOfTables(locks) => {
            shard!(lock_rows_of_tables(it = lock_requests(tables, locks)?))
        }
        Call::LockTable { context, table, lock } => shard!(lock_table(&context, table, lock)),
        Call::Write { context, table, related, op, commit, returning, more, deferred } => {
            let (table, related) =
                (tables.get(table)?, tables.receive::<TableList>(related)?.into());
            write(
                session,
                WriteRequest { context, table, related, op, commit, returning, more, deferred },
            )?
        }
        Call::WriteAll(writes) => shard!(write_all(it = write_requests(tables, writes)?)),
        Call::CheckDeferred { context, tables: read, constraints } => {
            let tables = tables.receive::<TableList>(read)?.into();
            shard!(check_deferred(it = CheckDeferredRequest { context, tables, constraints }))
        }
        Call::CheckDeferredLocally { context, tables: read, constraints } => {
            let tables = tables.receive::<TableList>(read)?.into();
            let request = CheckDeferredRequest { context, tables, constraints };
            shard!(check_deferred_locally(request))
        }
        Call::Probe { context, waiter, table, probe } => {
            shard!(probe(it = ProbeRequest { context, waiter, table: tables.get(table)?, probe }))
        }
        Call::CheckAll(checks) => shard!(check_all(it = check_steps(tables, checks)?)),
        Call::Delegate { context, is_open, query_memory, body } => {
            delegate(session, DelegateRequest { context, is_open, query_memory, body })
        }
        Call::OpenRecent { context, state } => {
            let owner = session.clone();
            ask(session, move |shard| async move {
                let opened = shard.open_recent(&context, state).await?;
                owner.keep_snapshot(opened.id);
                Ok(opened)
            })
        }
        Call::RollbackTo { txn, mark } => shard!(rollback_to(txn, mark)),
        Call::Validate(txn) => shard!(validate(txn)),
        Call::Commit(txn) => shard!(commit(txn)),
        Call::CommitNoted(txn, note) => shard!(commit_noted(txn, note)),
        Call::Rollback(txn) => shard!(rollback(txn)),
        Call::Fence { context, fences } => shard!(fence(&context, fences)),
        Call::Notify { context, notifications } => shard!(notify(&context, notifications)),
        Call::BuildIndex { context, table, index } => {
            shard!(build_index(&context, table = tables.get(table)?, index))
        }
        Call::RewriteTable { context, from, to } => {
            shard!(rewrite_table(&context, from = tables.get(from)?, to = tables.get(to)?))
        }
        Call::ReadChanges(request) => shard!(read_changes(request)),
        Call::ReadMoving { id, tables: moving, from } => {
            shard!(read_moving(it = MovingRequest { id, tables: tables.receive(moving)?, from }))
        }
        Call::ApplyMoving { id, tables: moving, page, rows, from, to } => {
            let tables = tables.receive(moving)?;
            shard!(apply_moving(it = ApplyMoving { id, tables, page, rows, from, to }))
        }
        Call::ChecksumRanges { context, tables: moving } => {
            shard!(checksum_ranges(&context, ranges = tables.receive(moving)?))
        }
        Call::SequenceNext { spec, count } => shard!(sequence_next(&spec, count)),
        Call::SequenceSet { spec, state } => shard!(sequence_set(&spec, state)),
        Call::SequenceGet(spec) => shard!(sequence_get(&spec)),
        Call::MetaScan(prefix) => meta_scan(session, prefix),
        Call::MetaWrite { guard, writes } => shard!(meta_write(guard, writes)),
    })
}

/// Rejects arguments that the shard would trust, and snapshots that the connection cannot use.
fn validate(session: &Session, tables: &Tables, call: &Call) -> Result<(), NotStarted> {
    match call {
        Call::Get { keys, .. } => check::keys(keys)?,
        Call::LockRows { rows, .. } => check::keys(rows.iter().map(|(key, _)| key))?,
        Call::ApplyMoving { rows, .. } => check::keys(rows.iter().map(|row| &row.key))?,
        Call::Nearest { table, search, .. } => check::nearest(&*tables.get(*table)?, search)?,
        Call::Probe { table, probe, .. } => check::probe(&*tables.get(*table)?, probe)?,
        Call::VectorIndex { table, index } | Call::BuildIndex { table, index, .. } => {
            check::index(&*tables.get(*table)?, *index)?
        }
        Call::OpenSnapshot { .. } | Call::OpenRecent { .. } if !session.has_room() => {
            return Err(NotStarted::Refused(ShardError::LimitExceeded {
                what: "number of open snapshots".to_owned(),
                limit: "a connection's".to_owned(),
            }));
        }
        Call::ReadChanges(ChangesRequest::Snapshot { snapshot, .. })
        | Call::Write { op: WriteOp::DeleteRanges { snapshot, .. }, .. }
        | Call::ReadMoving { from: MovingFrom::Snapshot { snapshot, .. }, .. }
            if !session.has_snapshot(*snapshot) =>
        {
            return Err(NotStarted::Refused(lost_snapshot(session.shard.id())));
        }
        _ => {}
    }
    Ok(())
}

fn open_snapshot(session: &Arc<Session>, context: RequestContext, tables: TableList) -> Work {
    let owner = session.clone();
    ask(session, |shard| async move {
        let snapshot = shard.open_snapshot(&context, &tables).await?;
        owner.keep_snapshot(snapshot);
        Ok(snapshot)
    })
}

fn write(session: &Arc<Session>, request: WriteRequest) -> Result<Work, Defect> {
    check::write(&request)?;
    let (owner, ends) = (session.clone(), request.context.txn.filter(|_| request.commit));
    Ok(ask(session, move |shard| async move {
        let outcome = shard.write(request).await?;
        if let (Some(txn), WriteOutcome::Done { .. }) = (ends, &outcome) {
            owner.end_txn(txn);
        }
        Ok(outcome)
    }))
}

/// True if all parts of a request have the transaction and the snapshots of the first, which the
/// connection has admitted.
fn have_one_scope<'c>(contexts: impl Iterator<Item = &'c RequestContext>) -> bool {
    let mut scopes = contexts.map(|it| (it.txn, it.snapshot, it.base.map(|it| it.snapshot)));
    scopes.next().is_none_or(|first| scopes.all(|it| it == first))
}

fn row_reads(tables: &Tables, reads: Vec<Read>) -> Result<Vec<RowRead>, Defect> {
    let receive = |read| match read {
        Read::Get { table, keys } => {
            check::keys(&keys)?;
            Ok(RowRead::Get { table: tables.get(table)?, keys })
        }
        Read::Scan { scan, reverse } => Ok(RowRead::Scan { spec: tables.scan(scan)?, reverse }),
    };
    reads.into_iter().map(receive).collect()
}

fn lock_requests(tables: &Tables, locks: Vec<RowLocks>) -> Result<Vec<LockRowsRequest>, Defect> {
    if !have_one_scope(locks.iter().map(|it| &it.context)) {
        return Err("locks of several transactions or snapshots");
    }
    let request = |RowLocks { context, table, rows, lock, wait }| {
        check::keys(rows.iter().map(|(key, _)| key))?;
        Ok(LockRowsRequest { context, table: tables.get(table)?, rows, lock, wait })
    };
    locks.into_iter().map(request).collect()
}

fn write_requests(tables: &Tables, writes: Vec<Write>) -> Result<Vec<WriteRequest>, Defect> {
    let names_snapshot = |it: &Write| matches!(it.op, WriteOp::DeleteRanges { .. });
    if !have_one_scope(writes.iter().map(|it| &it.context)) || writes.iter().any(names_snapshot) {
        return Err("writes of several transactions or snapshots");
    }
    let request = |Write { context, table, related, op, returning, more, deferred }| {
        let (table, related) = (tables.get(table)?, tables.receive::<TableList>(related)?.into());
        let request =
            WriteRequest { context, table, related, op, commit: false, returning, more, deferred };
        check::write(&request).map(|()| request)
    };
    writes.into_iter().map(request).collect()
}

fn check_steps(tables: &Tables, checks: Vec<Check>) -> Result<Vec<CheckStep>, Defect> {
    let names_snapshot =
        |it: &Check| matches!(it.step, Step::Write { op: WriteOp::DeleteRanges { .. }, .. });
    if !have_one_scope(checks.iter().map(|it| &it.context)) || checks.iter().any(names_snapshot) {
        return Err("checks of several transactions or snapshots");
    }
    let step = |Check { context, table, step }| {
        let table = tables.get(table)?;
        Ok(match step {
            Step::Probe { waiter, probe } => {
                check::probe(&table, &probe)?;
                CheckStep::Probe(ProbeRequest { context, waiter, table, probe })
            }
            Step::Get(keys) => {
                check::keys(&keys)?;
                CheckStep::Get(GetRequest { context, table, keys })
            }
            Step::Write { op, returning } => {
                let (commit, (related, more, deferred)) =
                    (context.txn.is_none(), Default::default());
                let request =
                    WriteRequest { context, table, related, op, commit, returning, more, deferred };
                check::write(&request)?;
                CheckStep::Write(request)
            }
        })
    };
    checks.into_iter().map(step).collect()
}

fn delegate(session: &Arc<Session>, request: DelegateRequest) -> Work {
    let (owner, txn) = (session.clone(), request.context.txn);
    ask(session, move |shard| async move {
        let answer = match owner.delegate() {
            Some(delegate) => delegate.run(request).await?,
            None => shard.delegate(request).await?,
        };
        if let Some(txn) = txn.filter(|_| !answer.is_open) {
            owner.end_txn(txn);
        }
        Ok(answer)
    })
}

fn meta_scan(session: &Session, prefix: Vec<u8>) -> Work {
    // Before version 11, a gateway that looks up the outcome of a schema change retries only
    // `Unavailable`. It would report `NotLeader` as a rollback.
    let is_older = session.version < 11;
    ask(session, move |shard| async move {
        shard.meta_scan(&prefix).await.map_err(|error| match error {
            ShardError::NotLeader { shard } if is_older => {
                ShardError::Unavailable { shard, reason: error.to_string() }
            }
            other => other,
        })
    })
}

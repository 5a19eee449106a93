//! Executes a request: resolves table numbers, orders it within its transaction, applies its
//! timeout and calls the shard.

use std::{
    collections::HashMap,
    future::Future,
    panic::AssertUnwindSafe,
    pin::{Pin, pin},
    sync::Arc,
    task::{Context, Poll},
    time::Duration,
};

use arrow::record_batch::RecordBatch;
use bytes::BytesMut;
use cortex_limits::{Monitor, StopOnDrop};
use cortex_shard_api::{
    LogIndex, MoveId, ShardError, ShardId, StorageId, TableDescriptor,
    client::{
        BatchStream, CheckDeferredRequest, Fragment, FragmentRequest, GetRequest, LockRowsRequest,
        ProgramRequest, ScanRowsRequest, ScanSpec, ShardClient, WriteOutcome, WriteRequest,
    },
    copies::ChangesRequest,
    ids::{NodeId, Term},
    moves::{ApplyMoving, HoldRanges, MovingFrom, MovingRequest, TableRanges},
    replica::{ConfirmRequest, LogRequest, PageRequest, VoteRequest},
    report::FragmentReport,
    shard_requests,
    statistics::SampleRequest,
    vector::NearestRequest,
};
use futures::{FutureExt, StreamExt, future::BoxFuture};
use serde::Serialize;
use tokio::{sync::mpsc, time::error::Elapsed};
use tokio_util::{sync::CancellationToken, task::AbortOnDropHandle};

use super::session::{Batches, CancelledBy, Session, Turn};
use crate::protocol::{
    FRAME_BYTES_MAX, TABLES_MAX,
    call::{Call, Ranges, Scan, TableNumber, TxnUse},
    check::{self, Wrong},
    frame::{self, FrameError},
    plain::{Argument, Descriptors, Plain},
};

/// A request under way; its result is the body of the answer.
pub(super) type Work = BoxFuture<'static, BytesMut>;

/// Extra time beyond a request's timeout. The caller normally ends the request first, with a better
/// error.
const TIMEOUT_GRACE: Duration = Duration::from_millis(250);

/// Table descriptors by the client's numbers.
#[derive(Default)]
pub(super) struct Tables(HashMap<u32, Result<Arc<TableDescriptor>, Wrong>>);

impl Tables {
    /// Registers a descriptor. An invalid one fails the requests that use it.
    pub fn learn(&mut self, version: u32, body: &[u8]) -> Result<(), FrameError> {
        if self.0.len() >= TABLES_MAX {
            return Err(FrameError::TooLarge);
        }
        let (number, table): (u32, TableDescriptor) = frame::decode(version, body)?;
        let table = check::table(&table).map(|()| Arc::new(table));
        self.0.insert(number, table);
        Ok(())
    }

    pub fn forget(&mut self) {
        self.0.clear();
    }

    fn get(&self, number: TableNumber) -> Result<Arc<TableDescriptor>, Wrong> {
        match self.0.get(&number.0) {
            Some(table) => table.clone(),
            None => Err("a table that was not sent"),
        }
    }

    fn ranges(&self, moving: Vec<Ranges>) -> Result<Vec<TableRanges>, Wrong> {
        let one =
            |Ranges { table, ranges }: Ranges| Ok(TableRanges { table: self.get(table)?, ranges });
        moving.into_iter().map(one).collect()
    }

    fn scan(&self, scan: Scan) -> Result<ScanSpec, Wrong> {
        let Scan { table, columns, with_identity, access, limit, batch_rows } = scan;
        let table = self.get(table)?;
        let spec = ScanSpec { table, columns, with_identity, access, limit, batch_rows };
        check::scan(&spec)?;
        Ok(spec)
    }
}

impl Descriptors for Tables {
    fn descriptor(&self, number: TableNumber) -> Result<Arc<TableDescriptor>, Wrong> {
        self.get(number)
    }
}

pub(super) fn too_large() -> ShardError {
    ShardError::LimitExceeded {
        what: "size of an answer of a shard".to_owned(),
        limit: format!("{} MB", FRAME_BYTES_MAX >> 20),
    }
}

pub(super) fn unreadable(shard: ShardId) -> ShardError {
    ShardError::Internal { shard, what: "could not decode the request".to_owned() }
}

/// Whose answer it is, and the version in which its reader takes it.
#[derive(Clone, Copy)]
struct Answering {
    shard: ShardId,
    version: u32,
}

impl Answering {
    fn of(session: &Session) -> Answering {
        Answering { shard: session.shard.id(), version: session.version }
    }
}

/// The body of an answer.
fn body<T: Serialize>(from: Answering, answer: &Result<T, ShardError>) -> BytesMut {
    let Answering { shard, version } = from;
    frame::encode(version, answer).unwrap_or_else(|error| {
        let error = match error {
            FrameError::TooLarge => too_large(),
            FrameError::Encode | FrameError::Decode | FrameError::Torn => {
                ShardError::Internal { shard, what: error.to_string() }
            }
        };
        // An error with a few words cannot fail to encode.
        frame::encode(version, &Err::<(), _>(error)).unwrap_or_default()
    })
}

/// A request that is ready to run.
pub(super) struct Started {
    pub work: Work,
    pub cancelled_by: CancelledBy,
    /// Interrupts the request while it computes. Short requests have none.
    pub monitor: Option<Arc<Monitor>>,
}

/// Makes a request ready to run. Errors are answered at once.
pub(super) fn start(
    session: &Arc<Session>,
    tables: &Tables,
    id: u64,
    begins: bool,
    mut call: Call,
) -> Result<Started, ShardError> {
    let shard = session.shard.id();
    let mut timeout = None;
    if let Some(context) = call.context() {
        timeout = context.timeout;
        if context.snapshot.is_some_and(|snapshot| !session.has_snapshot(snapshot)) {
            return Err(lost_snapshot(shard));
        }
    }
    let turn = turn(session, begins, &call)?;
    let mut cancelled_by = match call.is_uncancellable() {
        true => CancelledBy::Nothing,
        false => CancelledBy::Dropping,
    };
    let mut cancel = None;
    if let Call::Write { context, commit: true, .. } = &mut call {
        let token = CancellationToken::new();
        context.cancel = Some(token.clone());
        cancelled_by = CancelledBy::Token(token.clone());
        cancel = Some(token);
    }
    let (commits, has_own_task) = (call.commits(), call.is_long() || call.evaluates());
    let budget = match &call {
        Call::Execute { query_memory: Some(bytes), .. } => {
            usize::try_from(*bytes).unwrap_or(usize::MAX)
        }
        _ => Monitor::DEFAULT_BUDGET,
    };
    let monitor = has_own_task.then(|| Monitor::new(budget));
    let Some(turn) = turn else {
        // A transaction that is over, or never was here, needs no rollback.
        let body = body(Answering::of(session), &Ok(()));
        return Ok(Started { work: Box::pin(std::future::ready(body)), cancelled_by, monitor });
    };
    let work = match work(session, tables, id, call) {
        Ok(work) => work,
        Err(NotStarted::Wrong(wrong)) => {
            let what = format!("a request with {wrong}");
            return Err(ShardError::Internal { shard, what });
        }
        Err(NotStarted::Refused(error)) => return Err(error),
    };
    let limit = timeout.map(|timeout| Limit { timeout, cancel });
    let work = run(Answering::of(session), turn, has_own_task, limit, commits, work);
    let work: Work = match &monitor {
        Some(monitor) => Box::pin(monitor.over(work)),
        None => Box::pin(work),
    };
    Ok(Started { work, cancelled_by, monitor })
}

/// Returns the turn that a request of a transaction waits for. `None` means that there is nothing
/// to do.
fn turn(
    session: &Arc<Session>,
    begins: bool,
    call: &Call,
) -> Result<Option<Option<Turn>>, ShardError> {
    let lost = ShardError::TransactionLost { shard: session.shard.id() };
    match call.txn() {
        None => Ok(Some(None)),
        Some(TxnUse::Statement(txn)) if begins => Ok(Some(Some(session.begin(txn)?))),
        Some(TxnUse::Statement(txn) | TxnUse::Existing(txn)) => {
            session.turn(txn).map(|turn| Some(Some(turn))).ok_or(lost)
        }
        Some(TxnUse::Commit(txn)) => session.end_txn(txn).map(|turn| Some(Some(turn))).ok_or(lost),
        Some(TxnUse::Rollback(txn)) => Ok(session.end_txn(txn).map(Some)),
    }
}

fn lost_snapshot(shard: ShardId) -> ShardError {
    let reason = "the snapshot is not open on this connection".to_owned();
    ShardError::Unavailable { shard, reason }
}

/// The time limit of a request.
struct Limit {
    timeout: Duration,
    /// Signals the timeout to a request whose outcome matters.
    cancel: Option<CancellationToken>,
}

impl Limit {
    /// Runs a request under the limit. Returns `Err` on timeout.
    async fn keep<T>(self, work: impl Future<Output = T>) -> Result<T, Elapsed> {
        let mut work = pin!(work);
        let timeout = self.timeout.saturating_add(TIMEOUT_GRACE);
        let done = tokio::time::timeout(timeout, &mut work).await;
        match (done, self.cancel) {
            (Err(_), Some(cancel)) => {
                cancel.cancel();
                Ok(work.await)
            }
            (done, _) => done,
        }
    }
}

async fn run(
    from: Answering,
    turn: Option<Turn>,
    has_own_task: bool,
    limit: Option<Limit>,
    commits: bool,
    work: Work,
) -> BytesMut {
    let _turn = match turn {
        Some(turn) => Some(turn.lock_owned().await),
        None => None,
    };
    if has_own_task {
        // The request has its turn; continue on a separate task.
        Later::default().await;
    }
    let work = AssertUnwindSafe(work).catch_unwind();
    let answer = match limit {
        Some(limit) => limit.keep(work).await,
        None => Ok(work.await),
    };
    let shard = from.shard;
    let error = match answer {
        Ok(Ok(body)) => return body,
        Ok(Err(_panic)) if commits => ShardError::OutcomeUnknown { shard },
        Ok(Err(_panic)) => {
            ShardError::Internal { shard, what: "a request failed unexpectedly".to_owned() }
        }
        Err(_) if commits => ShardError::OutcomeUnknown { shard },
        Err(_) => {
            let reason = "the request exceeded its statement's timeout".to_owned();
            ShardError::Unavailable { shard, reason }
        }
    };
    body::<()>(from, &Err(error))
}

/// Is not ready the first time.
#[derive(Default)]
struct Later(bool);

impl Future for Later {
    type Output = ();

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<()> {
        if std::mem::replace(&mut self.0, true) {
            return Poll::Ready(());
        }
        context.waker().wake_by_ref();
        Poll::Pending
    }
}

enum NotStarted {
    Wrong(Wrong),
    Refused(ShardError),
}

impl From<Wrong> for NotStarted {
    fn from(wrong: Wrong) -> NotStarted {
        NotStarted::Wrong(wrong)
    }
}

/// Runs a call of the shard and encodes what it answers.
fn ask<T, F>(session: &Session, call: impl FnOnce(Arc<dyn ShardClient>) -> F) -> Work
where
    T: Serialize + 'static,
    F: Future<Output = Result<T, ShardError>> + Send + 'static,
{
    let from = Answering::of(session);
    let answer = call(session.shard.clone());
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
        ) -> Result<Work, Wrong> {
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

/// The call of the shard that a request is.
fn work(session: &Arc<Session>, tables: &Tables, id: u64, call: Call) -> Result<Work, NotStarted> {
    let shard = &session.shard;
    Ok(match call {
        Call::Plain(request) => answer(session, tables, request)?,
        Call::OpenSnapshot { context, tables: wanted } => {
            if !session.has_room() {
                return Err(NotStarted::Refused(ShardError::LimitExceeded {
                    what: "number of open snapshots".to_owned(),
                    limit: "a connection's".to_owned(),
                }));
            }
            let wanted: Result<Vec<_>, Wrong> =
                wanted.into_iter().map(|table| tables.get(table)).collect();
            let (owner, wanted) = (session.clone(), wanted?);
            ask(session, |shard| async move {
                let snapshot = shard.open_snapshot(&context, &wanted).await?;
                owner.keep_snapshot(snapshot);
                Ok(snapshot)
            })
        }
        Call::Get { context, table, keys } => {
            check::keys(&keys)?;
            let request = GetRequest { context, table: tables.get(table)?, keys };
            ask(session, |shard| async move { shard.get(request).await })
        }
        Call::ScanRows { context, scan, reverse } => {
            let request = ScanRowsRequest { context, spec: tables.scan(scan)?, reverse };
            ask(session, |shard| async move { shard.scan_rows(request).await })
        }
        Call::Execute { context, version, fragment, report, column_memory, .. } => {
            let fragment = Fragment::Bytes { version, bytes: fragment };
            let report = report.then(Arc::<FragmentReport>::default);
            let request =
                FragmentRequest { context, fragment, report: report.clone(), column_memory };
            let owner = session.clone();
            ask(session, move |shard| async move {
                let forget = Unfetched { session: owner.clone(), id, is_running: false };
                let batches = shard.execute(request).await?;
                let stream = ahead(shard.id(), batches);
                owner.keep_batches(id, Batches { stream, report })?;
                forget.runs();
                Ok(())
            })
        }
        Call::RunProgram { context, tables: read, call } => {
            let read: Result<_, _> = read.into_iter().map(|table| tables.get(table)).collect();
            let request = ProgramRequest { context, tables: read?, call };
            ask(session, |shard| async move { shard.run_program(request).await })
        }
        Call::Nearest { context, table, search } => {
            let table = tables.get(table)?;
            check::nearest(&table, &search)?;
            let request = NearestRequest { context, table, search };
            ask(session, |shard| async move { shard.nearest(request).await })
        }
        Call::VectorIndex { table, index } => {
            let table = tables.get(table)?;
            check::index(&table, index)?;
            ask(session, move |shard| async move { shard.vector_index(table, index).await })
        }
        Call::LockRows { context, table, rows, lock, wait } => {
            check::keys(rows.iter().map(|(key, _)| key))?;
            let table = tables.get(table)?;
            let request = LockRowsRequest { context, table, rows, lock, wait };
            ask(session, |shard| async move { shard.lock_rows(request).await })
        }
        Call::LockTable { context, table, lock } => {
            ask(session, move |shard| async move { shard.lock_table(&context, table, lock).await })
        }
        Call::Write { context, table, related, op, commit, returning, more, deferred } => {
            let related: Result<Vec<_>, Wrong> =
                related.into_iter().map(|table| tables.get(table)).collect();
            let request = WriteRequest {
                context,
                table: tables.get(table)?,
                related: related?.into(),
                op,
                commit,
                returning,
                more,
                deferred,
            };
            check::write(&request)?;
            let owner = session.clone();
            let ends = request.context.txn.filter(|_| commit);
            ask(session, move |shard| async move {
                let outcome = shard.write(request).await?;
                if let (Some(txn), WriteOutcome::Done { .. }) = (ends, &outcome) {
                    owner.end_txn(txn);
                }
                Ok(outcome)
            })
        }
        Call::CheckDeferred { context, tables: wanted, constraints } => {
            let wanted: Result<Arc<[_]>, Wrong> =
                wanted.into_iter().map(|table| tables.get(table)).collect();
            let request = CheckDeferredRequest { context, tables: wanted?, constraints };
            ask(session, |shard| async move { shard.check_deferred(request).await })
        }
        Call::RollbackTo { txn, mark } => {
            ask(session, move |shard| async move { shard.rollback_to(txn, mark).await })
        }
        Call::Validate(txn) => ask(session, move |shard| async move { shard.validate(txn).await }),
        Call::Commit(txn) => ask(session, move |shard| async move { shard.commit(txn).await }),
        Call::Rollback(txn) => ask(session, move |shard| async move { shard.rollback(txn).await }),
        Call::Fence { context, fences } => {
            ask(session, move |shard| async move { shard.fence(&context, fences).await })
        }
        Call::BuildIndex { context, table, index } => {
            let table = tables.get(table)?;
            check::index(&table, index)?;
            ask(
                session,
                move |shard| async move { shard.build_index(&context, table, index).await },
            )
        }
        Call::RewriteTable { context, from, to } => {
            let (from, to) = (tables.get(from)?, tables.get(to)?);
            ask(session, move |shard| async move { shard.rewrite_table(&context, from, to).await })
        }
        Call::ReadChanges(request) => {
            if let ChangesRequest::Snapshot { snapshot, .. } = &request
                && !session.has_snapshot(*snapshot)
            {
                return Err(NotStarted::Refused(lost_snapshot(shard.id())));
            }
            ask(session, |shard| async move { shard.read_changes(request).await })
        }
        Call::ReadMoving { id, tables: moving, from } => {
            if let MovingFrom::Snapshot { snapshot, .. } = &from
                && !session.has_snapshot(*snapshot)
            {
                return Err(NotStarted::Refused(lost_snapshot(shard.id())));
            }
            let request = MovingRequest { id, tables: tables.ranges(moving)?, from };
            ask(session, |shard| async move { shard.read_moving(request).await })
        }
        Call::ApplyMoving { id, tables: moving, page, rows, from, to } => {
            check::keys(rows.iter().map(|row| &row.key))?;
            let tables = tables.ranges(moving)?;
            let request = ApplyMoving { id, tables, page, rows, from, to };
            ask(session, |shard| async move { shard.apply_moving(request).await })
        }
        Call::ChecksumRanges { context, tables: moving } => {
            let ranges = tables.ranges(moving)?;
            ask(session, move |shard| async move { shard.checksum_ranges(&context, ranges).await })
        }
        Call::SequenceNext { spec, count } => {
            ask(session, move |shard| async move { shard.sequence_next(&spec, count).await })
        }
        Call::SequenceSet { spec, state } => {
            ask(session, move |shard| async move { shard.sequence_set(&spec, state).await })
        }
        Call::SequenceGet(spec) => {
            ask(session, move |shard| async move { shard.sequence_get(&spec).await })
        }
        Call::MetaScan(prefix) => {
            // Before version 11, a gateway that looks up the outcome of a schema change retries
            // only this error. It would report `NotLeader` as a rollback.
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
        Call::MetaWrite { guard, writes } => {
            ask(session, move |shard| async move { shard.meta_write(guard, writes).await })
        }
    })
}

/// Notifies a waiting `DoGet` if the fragment fails or is dropped before it runs.
struct Unfetched {
    session: Arc<Session>,
    id: u64,
    is_running: bool,
}

impl Unfetched {
    fn runs(mut self) {
        self.is_running = true;
    }
}

impl Drop for Unfetched {
    fn drop(&mut self) {
        if !self.is_running {
            self.session.drop_batches(self.id);
        }
    }
}

/// Batches that a fragment may produce ahead of its reader.
const BATCHES_AHEAD: usize = 2;

/// An item that a fragment produces.
enum FragmentOutput {
    Batch(Result<RecordBatch, ShardError>),
    /// Marks a complete stream. Without it, the fragment was interrupted.
    End,
}

/// Runs a fragment in a task of its own, on the runtime of the request that began it: making a batch may take long and does not
/// yield. Dropping the stream ends it.
fn ahead(shard: ShardId, batches: BatchStream) -> BatchStream {
    let (made, receiver) = mpsc::channel(BATCHES_AHEAD);
    let mut batches = AssertUnwindSafe(batches).catch_unwind();
    let monitor = Monitor::current().unwrap_or_else(|| Monitor::new(Monitor::DEFAULT_BUDGET));
    let stop = StopOnDrop(monitor.clone());
    let task =
        tokio::spawn(async move {
            let sender = &made;
            let send_all = async move {
                while let Some(batch) = batches.next().await {
                    let batch = batch.unwrap_or_else(|_panic| {
                        let what = "a fragment failed unexpectedly".to_owned();
                        Err(ShardError::Internal { shard, what })
                    })?;
                    // The connection's thread frees the batch.
                    cortex_limits::count_bytes(-batch.get_array_memory_size().cast_signed());
                    if sender.send(FragmentOutput::Batch(Ok(batch))).await.is_err() {
                        break;
                    }
                }
                Ok(())
            };
            let sent = monitor.until_stopped(send_all).await;
            let sent = sent.unwrap_or_else(|reason| Err(ShardError::Value(reason.into())));
            // The receiver may be gone.
            let _ = made
                .send(sent.map_or_else(
                    |error| FragmentOutput::Batch(Err(error)),
                    |()| FragmentOutput::End,
                ))
                .await;
        });
    let running = (stop, AbortOnDropHandle::new(task));
    let stream = futures::stream::unfold(Some((receiver, running)), move |state| async move {
        let (mut receiver, running) = state?;
        match receiver.recv().await {
            Some(FragmentOutput::Batch(Ok(batch))) => Some((Ok(batch), Some((receiver, running)))),
            Some(FragmentOutput::Batch(Err(error))) => Some((Err(error), None)),
            Some(FragmentOutput::End) => None,
            None => {
                let reason = "the fragment was cut off".to_owned();
                Some((Err(ShardError::Unavailable { shard, reason }), None))
            }
        }
    });
    Box::pin(stream)
}

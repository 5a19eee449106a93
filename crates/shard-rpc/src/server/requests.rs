//! Starts a request: orders it within its transaction, and applies its timeout and memory budget.

use std::{
    future::Future,
    panic::AssertUnwindSafe,
    pin::{Pin, pin},
    sync::Arc,
    task::{Context, Poll},
    time::Duration,
};

use bytes::BytesMut;
use cortex_limits::Monitor;
use cortex_shard_api::ShardError;
use futures::FutureExt;
use tokio::time::error::Elapsed;
use tokio_util::sync::CancellationToken;

use super::{
    dispatch::{NotStarted, work},
    lazy_snapshots::is_lazy,
    response::{Responder, Work, body, lost_snapshot},
    session::{CancelledBy, Session, Turn},
    tables::Tables,
};
use crate::protocol::call::{Call, TxnUse};

/// Extra time beyond a request's timeout. The caller normally ends the request first, with a better
/// error.
const TIMEOUT_GRACE: Duration = Duration::from_millis(250);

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
        let opened = context.snapshot.filter(|it| !(call.may_open_snapshot() && is_lazy(*it)));
        let mut snapshots = opened.into_iter().chain(context.base.map(|it| it.snapshot));
        if snapshots.any(|snapshot| !session.has_snapshot(snapshot)) {
            return Err(lost_snapshot(shard));
        }
    }
    let turn = turn(session, begins, &call)?;
    let mut cancelled_by = match call.is_uncancellable() {
        true => CancelledBy::Nothing,
        false => CancelledBy::Dropping,
    };
    let mut cancel = None;
    let commits = call.commits();
    if let Call::Write { context, commit: true, .. } | Call::Delegate { context, .. } = &mut call {
        let token = CancellationToken::new();
        context.cancel = Some(token.clone());
        cancelled_by = CancelledBy::Token(token.clone());
        cancel = Some(token);
    }
    let has_own_task = call.needs_task();
    let budget = match &call {
        Call::Execute { query_memory: Some(bytes), .. }
        | Call::Delegate { query_memory: bytes, .. } => {
            usize::try_from(*bytes).unwrap_or(usize::MAX)
        }
        _ => Monitor::DEFAULT_BUDGET,
    };
    let monitor = has_own_task.then(|| Monitor::new(budget));
    let Some(turn) = turn else {
        // A transaction that is over, or never was here, needs no rollback.
        let body = body(Responder::of(session), &Ok(()));
        return Ok(Started { work: Box::pin(std::future::ready(body)), cancelled_by, monitor });
    };
    let work = match work(session, tables, id, call) {
        Ok(work) => work,
        Err(NotStarted::Defect(wrong)) => {
            let what = format!("a request with {wrong}");
            return Err(ShardError::Internal { shard, what });
        }
        Err(NotStarted::Refused(error)) => return Err(error),
    };
    let limit = timeout.map(|timeout| Limit { timeout, cancel });
    let work = run(Responder::of(session), turn, has_own_task, limit, commits, work);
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
    from: Responder,
    turn: Option<Turn>,
    has_own_task: bool,
    limit: Option<Limit>,
    commits: bool,
    work: Work,
) -> BytesMut {
    let _turn = match turn {
        // The first poll must join the queue, even if the connection's task has used up its budget.
        Some(turn) => Some(tokio::task::coop::unconstrained(turn.lock_owned()).await),
        None => None,
    };
    if has_own_task {
        // The request has its turn; continue on a separate task.
        YieldOnce::default().await;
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
struct YieldOnce(bool);

impl Future for YieldOnce {
    type Output = ();

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<()> {
        if std::mem::replace(&mut self.0, true) {
            return Poll::Ready(());
        }
        context.waker().wake_by_ref();
        Poll::Pending
    }
}

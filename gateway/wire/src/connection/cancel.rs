//! Interrupts running statements: cancel requests, `statement_timeout`, shutdown and disconnects.
//!
//! Each session listens to a `Signal`, and `Guard` polls a statement's future together with these
//! events. A statement is interrupted by dropping its future. A write that may be committing is
//! only asked to stop, and reports its outcome.

use std::{
    future::Future,
    pin::{Pin, pin},
    sync::{
        Arc, OnceLock,
        atomic::{AtomicU8, Ordering},
    },
    task::{Context, Poll, ready},
};

use cortex_errors::{PgError, SqlState};
use cortex_limits::{Interrupt, Monitor};
use cortex_session_api::statement::{CommitShield, Shielded, SqlSession};
use futures::task::AtomicWaker;
use tokio::time::Sleep;

use super::framing::Wire;

/// Cancel the running statement.
pub(super) const CANCEL: u8 = 1;
/// Shutdown: close the connection once it is idle.
pub(super) const DRAIN: u8 = 2;
/// Shutdown: close the connection now.
pub(super) const TERMINATE: u8 = 4;
/// Shutdown: close the connection once it is idle outside a transaction.
pub(super) const FINISH: u8 = 8;

/// The cancel and shutdown flags of a session.
#[derive(Debug, Default)]
pub(crate) struct Signal {
    bits: AtomicU8,
    /// The reason for terminating the session, if other than a shutdown.
    reason: OnceLock<PgError>,
    waker: AtomicWaker,
    /// Reaches a session that is computing and cannot be woken.
    monitor: OnceLock<Arc<Monitor>>,
}

impl Signal {
    pub(super) fn raise(&self, bit: u8) {
        self.bits.fetch_or(bit, Ordering::SeqCst);
        self.interrupt();
        self.waker.wake();
    }

    fn interrupt(&self) {
        if let Some(monitor) = self.monitor.get().filter(|_| self.has(CANCEL | TERMINATE)) {
            monitor.stop(Interrupt::Canceled);
        }
    }

    /// Clears the monitor, except for a signal that is still pending.
    fn restart_monitor(&self) {
        self.monitor.get().inspect(|monitor| monitor.restart());
        self.interrupt();
    }

    /// Terminates the session immediately, even during a statement.
    pub(crate) fn end(&self, reason: PgError) {
        let _ = self.reason.set(reason);
        self.raise(TERMINATE);
    }

    /// Returns the error that the client receives on termination.
    pub(crate) fn reason(&self) -> PgError {
        self.reason.get().cloned().unwrap_or_else(admin_shutdown)
    }

    fn has(&self, bits: u8) -> bool {
        self.bits.load(Ordering::SeqCst) & bits != 0
    }

    /// Discards a cancel request that arrived between statements, as PostgreSQL does.
    pub(crate) fn forget_cancel(&self) {
        if self.has(CANCEL) {
            self.bits.fetch_and(!CANCEL, Ordering::SeqCst);
            self.restart_monitor();
        }
    }

    /// Ready when an idle connection must end.
    pub(crate) fn poll_idle_stop(&self, is_in_transaction: bool, cx: &mut Context<'_>) -> Poll<()> {
        self.poll_bits(DRAIN | TERMINATE | if is_in_transaction { 0 } else { FINISH }, cx)
    }

    /// Ready when even a busy connection must end.
    fn poll_terminate(&self, cx: &mut Context<'_>) -> Poll<()> {
        self.poll_bits(TERMINATE, cx)
    }

    fn poll_bits(&self, bits: u8, cx: &mut Context<'_>) -> Poll<()> {
        if self.has(bits) {
            return Poll::Ready(());
        }
        self.waker.register(cx.waker());
        if self.has(bits) { Poll::Ready(()) } else { Poll::Pending }
    }
}

/// Returns the error 57P01, which closes a connection at shutdown.
pub fn admin_shutdown() -> PgError {
    PgError::fatal(SqlState::ADMIN_SHUTDOWN, "terminating connection due to administrator command")
}

/// Runs the futures of statements and watches for events that interrupt them.
pub(crate) struct Guard {
    signal: Arc<Signal>,
    shield: Arc<CommitShield>,
    deadline: Option<Pin<Box<Sleep>>>,
}

impl Guard {
    pub(crate) fn new(signal: Arc<Signal>, shield: Arc<CommitShield>) -> Guard {
        signal.monitor.get_or_init(|| shield.monitor().clone());
        Guard { signal, shield, deadline: None }
    }

    /// Begins a statement: `statement_timeout` counts from here.
    pub(crate) fn begin(&mut self, sql: &dyn SqlSession) {
        self.end();
        if let Some(timeout) = sql.statement_timeout() {
            self.deadline = Some(Box::pin(tokio::time::sleep(timeout)));
            // The monitor's clock is real even in a simulation.
            self.shield
                .monitor()
                .set_timeout(cortex_limits::simulation::system().is_none().then_some(timeout));
        }
        self.shield.monitor().set_budget(sql.query_memory());
    }

    /// Ends a statement and its timeout.
    pub(crate) fn end(&mut self) {
        self.deadline = None;
        self.shield.begin_statement();
        self.signal.restart_monitor();
    }

    /// Returns the statement's result, or the error that interrupted it. A committing statement is
    /// not dropped and its outcome takes precedence, so 57014 means that nothing was committed.
    pub(crate) async fn run<T>(
        &mut self,
        wire: &mut Wire,
        work: impl Future<Output = Result<T, PgError>>,
    ) -> Result<T, PgError> {
        let mut work = pin!(work);
        let mut interruption: Option<PgError> = None;
        std::future::poll_fn(|cx| {
            if let Poll::Ready(done) = work.as_mut().poll(cx) {
                return Poll::Ready(match (done, interruption.take()) {
                    // The statement stopped on request. Report the actual reason.
                    (Err(error), why) if error.code == SqlState::QUERY_CANCELED => {
                        Err(match why.or_else(|| self.interrupted(cx)) {
                            Some(mut reason) => {
                                reason.detail = reason.detail.take().or(error.detail.clone());
                                reason
                            }
                            None => error,
                        })
                    }
                    (done, _) => done,
                });
            }
            let error = match interruption.take() {
                Some(error) => error,
                None => match self.interrupted(cx) {
                    Some(error) => error,
                    None => {
                        ready!(wire.poll_closed(cx));
                        client_gone()
                    }
                },
            };
            match self.shield.state() {
                Shielded::No => return Poll::Ready(Err(error)),
                Shielded::Maybe => self.shield.cancel(),
                Shielded::Yes => {}
            }
            interruption = Some(error);
            Poll::Pending
        })
        .await
    }

    /// Waits for the client's next bytes in the middle of a statement (COPY).
    pub(crate) async fn fill(&mut self, wire: &mut Wire) -> Result<(), PgError> {
        std::future::poll_fn(|cx| {
            if let Some(error) = self.interrupted(cx) {
                return Poll::Ready(Err(error));
            }
            wire.poll_fill(cx).map(Ok)
        })
        .await?;
        if wire.is_closed() { Err(client_gone()) } else { Ok(()) }
    }

    /// Sends rows during a statement. A client that does not read blocks the statement, but can
    /// still cancel it.
    pub(crate) async fn flush(&mut self, wire: &mut Wire) -> Result<(), PgError> {
        std::future::poll_fn(|cx| {
            // Check first: with rows always ready and a fast client, nothing else ever yields.
            if let Some(error) = self.interrupted(cx) {
                return Poll::Ready(Err(error));
            }
            wire.poll_flush(cx).map(Ok)
        })
        .await?;
        if wire.is_closed() { Err(client_gone()) } else { Ok(()) }
    }

    /// Sends the final messages of a command. Only a shutdown interrupts this.
    pub(crate) async fn flush_end(&mut self, wire: &mut Wire) -> Result<(), PgError> {
        std::future::poll_fn(|cx| {
            if wire.poll_flush(cx).is_ready() {
                return Poll::Ready(Ok(()));
            }
            self.signal.poll_terminate(cx).map(|()| Err(self.signal.reason()))
        })
        .await
    }

    /// Returns the error that ends a replication stream. A shutdown does not wait for its end.
    pub(super) fn stream_interrupted(&mut self, cx: &mut Context<'_>) -> Option<PgError> {
        match self.signal.poll_idle_stop(false, cx) {
            Poll::Ready(()) => Some(self.signal.reason()),
            Poll::Pending => self.interrupted(cx),
        }
    }

    fn interrupted(&mut self, cx: &mut Context<'_>) -> Option<PgError> {
        if self.shield.is_settled() {
            return self.signal.poll_terminate(cx).is_ready().then(|| self.signal.reason());
        }
        if self.signal.poll_bits(CANCEL | TERMINATE, cx).is_ready() {
            if self.signal.has(TERMINATE) {
                return Some(self.signal.reason());
            }
            self.signal.forget_cancel();
            return Some(Interrupt::Canceled.into());
        }
        if self.deadline.as_mut().is_some_and(|it| it.as_mut().poll(cx).is_ready()) {
            self.deadline = None;
            return Some(Interrupt::Timeout.into());
        }
        cortex_limits::check().err().map(PgError::from)
    }
}

/// Returns the error that ends a session whose client disconnected during a statement. It is never
/// delivered.
pub(super) fn client_gone() -> PgError {
    PgError::fatal(SqlState::CONNECTION_FAILURE, "the client has closed the connection")
}

//! Tells the connection when a statement must not be dropped, and lets a lost lease end a session.

use std::sync::{
    Arc, OnceLock,
    atomic::{AtomicBool, AtomicU8, Ordering},
};

use cortex_errors::PgError;
use cortex_limits::Monitor;
use parking_lot::Mutex;
use tokio_util::sync::CancellationToken;

/// Whether a statement that is interrupted may still be dropped. An error must not be reported for
/// what has been committed, so the SQL side raises the shield around its commits, and the wire
/// looks at it before it drops a future. By it the SQL side also ends the whole session, whatever
/// that is doing.
pub struct CommitShield {
    /// Interrupts computations on the session's task, except during and after a commit.
    monitor: Arc<Monitor>,
    state: AtomicU8,
    /// Whether what the statement has done is committed: who gets its answer late still has to get
    /// it.
    is_settled: AtomicBool,
    /// How a request is cancelled that may be committing.
    cancel: Mutex<CancellationToken>,
    is_ended: AtomicBool,
    end: OnceLock<Box<dyn Fn(PgError) + Send + Sync>>,
}

impl Default for CommitShield {
    fn default() -> CommitShield {
        CommitShield {
            monitor: Monitor::new(Monitor::DEFAULT_BUDGET),
            state: AtomicU8::default(),
            is_settled: AtomicBool::default(),
            cancel: Mutex::default(),
            is_ended: AtomicBool::default(),
            end: OnceLock::new(),
        }
    }
}

impl std::fmt::Debug for CommitShield {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("CommitShield").field("state", &self.state()).finish_non_exhaustive()
    }
}

/// What a raised shield says.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(u8)]
pub enum Shielded {
    /// Nothing is being committed: drop it at once.
    No = 0,
    /// One request that first may wait for a lock and then commits: cancel it, and wait for what
    /// became of it.
    Maybe = 1,
    /// A commit is on its way: wait for its outcome.
    Yes = 2,
}

impl CommitShield {
    pub fn monitor(&self) -> &Arc<Monitor> {
        &self.monitor
    }

    fn update_monitor(&self) {
        let is_settled = self.is_settled.load(Ordering::Acquire);
        self.monitor.shield(is_settled || self.state() == Shielded::Yes);
    }

    /// Raised around a commit, until the returned value is dropped.
    pub fn raise(self: &Arc<CommitShield>) -> RaisedShield {
        self.raise_as(Shielded::Yes)
    }

    /// Raised around what ends by itself when the token is cancelled.
    pub fn raise_cancellable(self: &Arc<CommitShield>) -> (RaisedShield, CancellationToken) {
        let cancel = {
            let mut cancel = self.cancel.lock();
            if cancel.is_cancelled() {
                *cancel = CancellationToken::new();
            }
            cancel.clone()
        };
        (self.raise_as(Shielded::Maybe), cancel)
    }

    fn raise_as(self: &Arc<CommitShield>, how: Shielded) -> RaisedShield {
        let before = self.state.swap(how as u8, Ordering::AcqRel);
        self.update_monitor();
        RaisedShield { shield: self.clone(), before }
    }

    /// The statement shall end: cancels what is `Shielded::Maybe`.
    pub fn cancel(&self) {
        let cancel = self.cancel.lock().clone();
        cancel.cancel();
    }

    /// What the statement has done is committed. Cancelling it would say that it is not.
    pub fn settle(&self) {
        self.is_settled.store(true, Ordering::Release);
        self.update_monitor();
    }

    /// Another statement begins.
    pub fn begin_statement(&self) {
        self.is_settled.store(false, Ordering::Release);
        self.update_monitor();
    }

    /// Whether cancelling the statement is too late.
    pub fn is_settled(&self) -> bool {
        self.is_settled.load(Ordering::Acquire) && self.state() == Shielded::No
    }

    /// The wire says how it ends the session.
    pub fn on_end(&self, end: impl Fn(PgError) + Send + Sync + 'static) {
        // A session has one wire.
        let _ = self.end.set(Box::new(end));
    }

    /// Ends the session with this error.
    pub fn end_session(&self, error: PgError) {
        self.is_ended.store(true, Ordering::Release);
        if let Some(end) = self.end.get() {
            end(error);
        }
    }

    /// Whether the SQL side has ended the session.
    pub fn is_ended(&self) -> bool {
        self.is_ended.load(Ordering::Acquire)
    }

    pub fn state(&self) -> Shielded {
        match self.state.load(Ordering::Acquire) {
            0 => Shielded::No,
            1 => Shielded::Maybe,
            _ => Shielded::Yes,
        }
    }
}

/// Puts the shield back as it was when it is dropped.
#[derive(Debug)]
pub struct RaisedShield {
    shield: Arc<CommitShield>,
    before: u8,
}

impl Drop for RaisedShield {
    fn drop(&mut self) {
        self.shield.state.store(self.before, Ordering::Release);
        self.shield.update_monitor();
    }
}

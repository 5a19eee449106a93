//! Tells the connection when a statement must not be dropped, and lets a lost lease end a session.

use std::sync::{
    Arc, OnceLock,
    atomic::{AtomicBool, AtomicU8, Ordering},
};

use cortex_errors::PgError;
use cortex_limits::Monitor;
use parking_lot::Mutex;
use tokio_util::sync::CancellationToken;

/// Records whether an interrupted statement may still be dropped.
///
/// A committed statement must not report an error. So statement execution raises the shield around
/// commits, and the wire layer checks it before dropping a future. Statement execution also uses
/// the shield to end the session at any time.
pub struct CommitShield {
    /// Interrupts computations on the session's task, except during and after a commit.
    monitor: Arc<Monitor>,
    state: AtomicU8,
    /// True once the statement has committed. The client must then receive its result, even if
    /// late.
    is_settled: AtomicBool,
    /// Cancels a request that may be committing.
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

/// How an interrupted statement must be handled.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(u8)]
pub enum Shielded {
    /// Nothing is being committed: drop it at once.
    No = 0,
    /// A request may wait for a lock and then commit: cancel it and wait for its outcome.
    Maybe = 1,
    /// A commit is in flight: wait for its outcome.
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

    /// Raises the shield for a commit, until the returned guard is dropped.
    pub fn raise(self: &Arc<CommitShield>) -> RaisedShield {
        self.raise_as(Shielded::Yes)
    }

    /// Raises the shield for a request that stops when the returned token is cancelled.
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

    /// Cancels the request if the state is `Shielded::Maybe`.
    pub fn cancel(&self) {
        let cancel = self.cancel.lock().clone();
        cancel.cancel();
    }

    /// Marks the statement as committed. A cancellation would wrongly report that it failed.
    pub fn settle(&self) {
        self.is_settled.store(true, Ordering::Release);
        self.update_monitor();
    }

    /// Resets the shield for the next statement.
    pub fn begin_statement(&self) {
        self.is_settled.store(false, Ordering::Release);
        self.update_monitor();
    }

    /// Whether cancelling the statement is too late.
    pub fn is_settled(&self) -> bool {
        self.is_settled.load(Ordering::Acquire) && self.state() == Shielded::No
    }

    /// Registers the wire layer's function that ends the session.
    pub fn on_end(&self, end: impl Fn(PgError) + Send + Sync + 'static) {
        // A session has only one connection.
        let _ = self.end.set(Box::new(end));
    }

    /// Ends the session with this error.
    pub fn end_session(&self, error: PgError) {
        self.is_ended.store(true, Ordering::Release);
        if let Some(end) = self.end.get() {
            end(error);
        }
    }

    /// Returns true if `end_session` was called.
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

/// Restores the previous state of the shield when dropped.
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

//! The state that the tasks of one statement share.

use std::{
    future::poll_fn,
    pin::pin,
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicIsize, AtomicU8, AtomicU64, AtomicUsize, Ordering},
    },
    task::Poll,
    time::Duration,
};

use futures::task::AtomicWaker;
use parking_lot::{Mutex, MutexGuard};

use crate::{Interrupt, Monitored, clock, footprint::Footprint, process, scope};

/// The stop reason, deadline and memory account of a statement.
#[derive(Debug)]
pub struct Monitor {
    /// The code of an `Interrupt`, or 0.
    stop: AtomicU8,
    deadline: AtomicU64,
    is_shielded: AtomicBool,
    budget: AtomicUsize,
    /// Bytes that its tasks have allocated minus those they have freed. This is an estimate,
    /// because other tasks may free them.
    allocated: AtomicIsize,
    reserved: Mutex<Reserved>,
    /// Set once `process` has the monitor in its list.
    pub(crate) is_listed: AtomicBool,
    waker: AtomicWaker,
    pub footprint: Arc<Footprint>,
}

/// The memory that the operators of a statement have reserved.
#[derive(Debug, Default)]
pub struct Reserved {
    pub spillable: usize,
    pub unspillable: usize,
    /// The number of operators that can spill.
    pub n_spillers: usize,
}

impl Monitor {
    /// The memory budget of work whose session is unknown.
    pub const DEFAULT_BUDGET: usize = 1 << 30;

    pub fn new(budget: usize) -> Arc<Monitor> {
        Monitor::with_footprint(budget, Arc::default())
    }

    /// Creates the monitor of a query that belongs to the current statement, but has its own budget.
    pub fn for_query(budget: usize) -> Arc<Monitor> {
        Monitor::with_footprint(
            budget,
            scope::with_current(|it| it.footprint.clone()).unwrap_or_default(),
        )
    }

    fn with_footprint(budget: usize, footprint: Arc<Footprint>) -> Arc<Monitor> {
        Arc::new(Monitor {
            stop: AtomicU8::new(0),
            deadline: AtomicU64::new(u64::MAX),
            is_shielded: AtomicBool::new(false),
            budget: AtomicUsize::new(budget),
            allocated: AtomicIsize::new(0),
            reserved: Mutex::default(),
            is_listed: AtomicBool::new(false),
            waker: AtomicWaker::new(),
            footprint,
        })
    }

    /// Returns the monitor of the task that is being polled.
    pub fn current() -> Option<Arc<Monitor>> {
        scope::current()
    }

    /// Clears the state for a session's next statement.
    pub fn restart(&self) {
        scope::flush();
        self.allocated.store(0, Ordering::Relaxed);
        self.set_timeout(None);
        self.stop.store(0, Ordering::SeqCst);
    }

    pub fn set_timeout(&self, timeout: Option<Duration>) {
        let millis = |timeout: Duration| u64::try_from(timeout.as_millis()).unwrap_or(u64::MAX);
        let deadline = timeout.map_or(u64::MAX, |it| clock::exact().saturating_add(millis(it)));
        self.deadline.store(deadline, Ordering::Relaxed);
    }

    pub fn set_budget(&self, bytes: usize) {
        self.budget.store(bytes, Ordering::Relaxed);
    }

    /// Returns the bytes that the statement may use, which is at most a part of the process's.
    pub fn budget(&self) -> usize {
        self.budget.load(Ordering::Relaxed).min(process::budget_max())
    }

    /// Suspends or resumes interruption. A statement that has begun to commit must not fail.
    pub fn shield(&self, is_shielded: bool) {
        self.is_shielded.store(is_shielded, Ordering::Relaxed);
    }

    pub(crate) fn is_shielded(&self) -> bool {
        self.is_shielded.load(Ordering::Relaxed)
    }

    /// Makes every later check fail. The first reason is kept.
    pub fn stop(&self, reason: Interrupt) {
        let _ = self.stop.compare_exchange(0, reason as u8, Ordering::SeqCst, Ordering::SeqCst);
        self.waker.wake();
    }

    /// Returns the reason for which the statement must end, if there is one.
    pub fn stopped(&self) -> Option<Interrupt> {
        if self.is_shielded() {
            return None;
        }
        let is_late = || clock::now() >= self.deadline.load(Ordering::Relaxed);
        Interrupt::from_code(self.stop.load(Ordering::SeqCst))
            .or_else(|| is_late().then_some(Interrupt::Timeout))
    }

    pub fn reserved(&self) -> MutexGuard<'_, Reserved> {
        self.reserved.lock()
    }

    pub(crate) fn add_allocated(&self, bytes: isize) {
        self.allocated.fetch_add(bytes, Ordering::Relaxed);
    }

    /// Returns the estimated memory of the statement in bytes.
    pub fn size(&self) -> usize {
        let allocated = self.allocated.load(Ordering::Relaxed).max(0).unsigned_abs();
        let reserved = self.reserved();
        allocated.max(reserved.spillable + reserved.unspillable)
    }

    /// Runs a future under this monitor.
    pub fn over<F: Future>(self: &Arc<Self>, future: F) -> Monitored<F> {
        Monitored::new(self.clone(), future)
    }

    /// Runs a future under this monitor, and drops it if the monitor is stopped while it waits.
    /// This frees the memory of a cursor that is not being read. One task at a time may call it.
    pub async fn until_stopped<T>(
        self: &Arc<Self>,
        future: impl Future<Output = T>,
    ) -> Result<T, Interrupt> {
        let mut future = pin!(self.over(future));
        poll_fn(|context| {
            if let Poll::Ready(output) = future.as_mut().poll(context) {
                return Poll::Ready(Ok(output));
            }
            self.waker.register(context.waker());
            self.stopped().map_or(Poll::Pending, |reason| Poll::Ready(Err(reason)))
        })
        .await
    }
}

/// Stops a monitor when the result of its tasks is no longer wanted.
#[derive(Debug)]
pub struct StopOnDrop(pub Arc<Monitor>);

impl Drop for StopOnDrop {
    fn drop(&mut self) {
        self.0.stop(Interrupt::Canceled);
    }
}

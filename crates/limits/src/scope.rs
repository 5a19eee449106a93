//! The checks that running code makes, and the thread's state during one poll of a task.

use std::{
    cell::{Cell, RefCell},
    future::poll_fn,
    panic::{AssertUnwindSafe, catch_unwind, resume_unwind},
    pin::{Pin, pin},
    sync::Arc,
    task::{Context, Poll},
};

use crate::{Interrupt, Monitor, clock, process, threads};

/// One guarded computation may always allocate this much, so a small budget still plans a query.
const COMPUTATION_BYTES_MIN: usize = 64 << 20;

/// Smaller buffers are left to the next check.
const RESERVE_BYTES_MIN: usize = 1 << 20;

/// A large buffer is usually copied twice: into a value, and into a batch or message.
const COPIES: usize = 3;

/// `poll_at` checks at every multiple of this.
const STEPS_PER_POLL: usize = 1 << 10;

/// A poll that has run for so many milliseconds leaves its worker thread.
const LONG_POLL_MILLIS: u64 = 5;

/// The value of `State::next_check` outside of a monitor.
const NEVER: u64 = u64::MAX;

/// The state of the poll that is running on a thread.
#[derive(Clone, Copy)]
struct State {
    /// The time from which a check consults the monitor.
    next_check: u64,
    /// The time of the first check, or of the last attempt to leave the worker thread.
    busy_since: Option<u64>,
    is_long: bool,
    /// Bytes of `reserve` that the process has set aside until the guard ends.
    promised: usize,
}

const IDLE: State = State { next_check: NEVER, busy_since: None, is_long: false, promised: 0 };

thread_local! {
    static MONITOR: RefCell<Option<Arc<Monitor>>> = const { RefCell::new(None) };
    static STATE: Cell<State> = const { Cell::new(IDLE) };
    /// The value of `ALLOCATED` when the outermost guard began.
    static GUARD: Cell<Option<isize>> = const { Cell::new(None) };
    /// Bytes that this thread has allocated minus those it has freed.
    static ALLOCATED: Cell<isize> = const { Cell::new(0) };
    /// The value of `ALLOCATED` when it was last added to a monitor.
    static FLUSHED: Cell<isize> = const { Cell::new(0) };
}

/// Charges bytes to the running statement. The allocator calls it, and so does a task that takes
/// over a buffer from another task or hands one over.
#[inline]
pub fn count_bytes(bytes: isize) {
    ALLOCATED.set(ALLOCATED.get().wrapping_add(bytes));
}

/// Runs work on shared memory, such as an eviction, without charging the running statement.
#[inline]
pub fn uncounted<T>(work: impl FnOnce() -> T) -> T {
    let (before, result) = (ALLOCATED.get(), work());
    ALLOCATED.set(before);
    result
}

pub(crate) fn current() -> Option<Arc<Monitor>> {
    MONITOR.with_borrow(Clone::clone)
}

pub(crate) fn with_current<T>(read: impl FnOnce(&Monitor) -> T) -> Option<T> {
    MONITOR.with_borrow(|monitor| monitor.as_deref().map(read))
}

/// Adds the thread's allocations to its monitor.
pub(crate) fn flush() {
    let allocated = ALLOCATED.get();
    let bytes = allocated.wrapping_sub(FLUSHED.replace(allocated));
    if bytes != 0 {
        MONITOR.with_borrow(|monitor| monitor.iter().for_each(|it| it.add_allocated(bytes)));
    }
}

/// Fails if the running statement must end. It costs a few nanoseconds.
#[inline]
pub fn check() -> Result<(), Interrupt> {
    let next = STATE.get().next_check;
    if next == NEVER || clock::now() < next { Ok(()) } else { consult(0) }
}

/// Like `check`, for code that cannot return an error. It unwinds to the outermost `guard`, so the
/// caller must not be changing shared state. Without a guard it returns.
#[inline]
pub fn poll() {
    check().unwrap_or_else(unwind);
}

/// Calls `poll` for a few of the steps of a loop whose steps are very short.
#[inline]
pub fn poll_at(step: usize) {
    if step % STEPS_PER_POLL == STEPS_PER_POLL - 1 {
        poll();
    }
}

/// Like `poll`, before an allocation of so many bytes.
#[inline]
pub fn reserve(bytes: usize) {
    if bytes >= RESERVE_BYTES_MIN && GUARD.get().is_some() {
        consult(bytes).unwrap_or_else(unwind);
    }
}

/// Fails if the process cannot afford so many more bytes. The statement's budget does not apply.
#[inline]
pub fn check_process(bytes: usize) -> Result<(), Interrupt> {
    if bytes < RESERVE_BYTES_MIN {
        return Ok(());
    }
    let Some(monitor) = current().filter(|it| !it.is_shielded()) else { return Ok(()) };
    flush();
    process::promise(bytes, 0);
    process::enforce(&monitor, bytes);
    process::promise(0, bytes);
    monitor.stopped().map_or(Ok(()), Err)
}

#[cold]
fn unwind(reason: Interrupt) {
    if GUARD.get().is_some() && !std::thread::panicking() {
        resume_unwind(Box::new(reason));
    }
}

#[cold]
fn consult(more: usize) -> Result<(), Interrupt> {
    let Some(monitor) = current() else { return Ok(()) };
    flush();
    let mut state = State { next_check: 0, ..STATE.get() };
    let now = clock::now();
    let since = *state.busy_since.get_or_insert(now);
    if now - since >= LONG_POLL_MILLIS && monitor.stopped().is_none() {
        threads::leave_worker(!std::mem::replace(&mut state.is_long, true));
        state.busy_since = Some(clock::now());
    }
    if !monitor.is_shielded() {
        let grown = GUARD.get().map_or(0, |base| ALLOCATED.get().wrapping_sub(base).max(0));
        if grown.unsigned_abs().saturating_add(more) > monitor.budget().max(COMPUTATION_BYTES_MIN) {
            monitor.stop(Interrupt::QueryMemory);
        } else {
            let more = more.saturating_mul(COPIES);
            process::promise(more, std::mem::replace(&mut state.promised, more));
            process::enforce(&monitor, more);
        }
    }
    // A failed check stays due, so that an error that a caller ignores is raised again.
    let stopped = monitor.stopped();
    if stopped.is_none() {
        state.next_check = clock::now() + 1;
    }
    STATE.set(state);
    stopped.map_or(Ok(()), Err)
}

/// Runs a computation that `poll` and `reserve` may end. Its allocations must fit the statement's
/// budget. Only the outermost guard returns the error, so inner code cannot ignore or cache it.
#[inline]
pub fn guard<T>(work: impl FnOnce() -> T) -> Result<T, Interrupt> {
    if GUARD.get().is_some() {
        poll();
        return Ok(work());
    }
    check()?;
    GUARD.set(Some(ALLOCATED.get()));
    let result = catch_unwind(AssertUnwindSafe(work));
    GUARD.set(None);
    let state = STATE.get();
    if state.promised > 0 {
        process::promise(0, state.promised);
        STATE.set(State { promised: 0, ..state });
    }
    result.map_err(|payload| match payload.downcast::<Interrupt>() {
        Ok(reason) => *reason,
        Err(panic) => resume_unwind(panic),
    })
}

/// Runs each poll of a future in a `guard`.
pub async fn guard_future<T>(future: impl Future<Output = T>) -> Result<T, Interrupt> {
    let mut future = pin!(future);
    poll_fn(|context| match guard(|| future.as_mut().poll(context)) {
        Ok(poll) => poll.map(Ok),
        Err(reason) => Poll::Ready(Err(reason)),
    })
    .await
}

/// A future that runs under a monitor.
#[derive(Debug)]
pub struct Monitored<F> {
    /// During a poll, the thread's previous monitor.
    monitor: Option<Arc<Monitor>>,
    future: Pin<Box<F>>,
}

impl<F> Monitored<F> {
    pub(crate) fn new(monitor: Arc<Monitor>, future: F) -> Monitored<F> {
        Monitored { monitor: Some(monitor), future: Box::pin(future) }
    }
}

impl<F: Future> Future for Monitored<F> {
    type Output = F::Output;

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<F::Output> {
        let Monitored { monitor, future } = &mut *self;
        let _entered = Entered::new(monitor);
        future.as_mut().poll(context)
    }
}

/// Restores the thread's state after a poll, also after a panic.
struct Entered<'a> {
    other: &'a mut Option<Arc<Monitor>>,
    state: State,
    guard: Option<isize>,
}

impl Entered<'_> {
    fn new(other: &mut Option<Arc<Monitor>>) -> Entered<'_> {
        flush();
        MONITOR.with_borrow_mut(|current| std::mem::swap(current, other));
        Entered {
            other,
            state: STATE.replace(State { next_check: 0, ..IDLE }),
            guard: GUARD.take(),
        }
    }
}

impl Drop for Entered<'_> {
    fn drop(&mut self) {
        flush();
        MONITOR.with_borrow_mut(|current| std::mem::swap(current, self.other));
        GUARD.set(self.guard);
        if STATE.replace(self.state).is_long {
            threads::end_long_poll();
        }
    }
}

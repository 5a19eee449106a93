//! Runtimes whose worker threads are never held by long work.
//!
//! A short statement runs on the worker that read it. A poll that turns out to be long keeps its
//! thread, and a new thread becomes the worker.

use std::{
    num::NonZero,
    sync::{
        LazyLock, OnceLock,
        atomic::{AtomicUsize, Ordering},
        mpsc,
    },
    thread,
    time::Duration,
};

use tokio::runtime::{Builder, Handle, RuntimeFlavor};

/// Binding and planning recurse over the statement. Only the used part of a stack takes memory.
const STACK_BYTES: usize = 32 << 20;

/// Each long poll and each function that waits, such as `pg_sleep`, takes a thread.
const THREADS_MAX: usize = 4096;

/// How long a thread waits for its successor before it goes on and tries again later.
const HANDOVER_WAIT: Duration = Duration::from_millis(2);

/// A long poll pauses this long for each further core's worth of long polls.
const PAUSE_STEP: Duration = Duration::from_millis(4);
const PAUSE_MAX: Duration = Duration::from_millis(100);

/// On a busy core, long work still gets about a quarter of the time.
#[cfg(target_os = "linux")]
const LONG_WORK_NICENESS: i32 = 5;

static N_LONG_POLLS: AtomicUsize = AtomicUsize::new(0);

/// Functions that every thread of a runtime calls first and last.
static HOOKS: OnceLock<[fn(); 2]> = OnceLock::new();

/// Sets the functions that the threads of later runtimes call when they start and stop.
pub fn set_hooks(start: fn(), stop: fn()) {
    let _ = HOOKS.set([start, stop]);
}

/// Returns a builder for a runtime that runs statements.
pub fn runtime(name: impl Into<String>) -> Builder {
    let mut builder = Builder::new_multi_thread();
    builder.enable_all().thread_name(name.into()).thread_stack_size(STACK_BYTES);
    builder.max_blocking_threads(THREADS_MAX);
    if let Some([start, stop]) = HOOKS.get() {
        builder.on_thread_start(start).on_thread_stop(stop);
    }
    builder
}

/// Like `runtime`, for long work. On Linux, the threads of other runtimes go first.
#[doc(hidden)]
pub fn low_priority_runtime(name: impl Into<String>) -> Builder {
    let mut builder = runtime(name);
    builder.on_thread_start(|| {
        HOOKS.get().inspect(|[start, _]| start());
        lower_priority();
    });
    builder
}

/// Only Linux has a priority for each thread. A new thread inherits it, so this sets an absolute one.
#[cfg_attr(
    target_os = "linux",
    expect(unsafe_code, reason = "the standard library has no priorities")
)]
fn lower_priority() {
    // SAFETY: the calls take no pointers. A failure leaves the thread at its normal priority.
    #[cfg(target_os = "linux")]
    unsafe {
        let normal = libc::getpriority(libc::PRIO_PROCESS, std::process::id());
        libc::setpriority(libc::PRIO_PROCESS, 0, normal + LONG_WORK_NICENESS);
    }
}

/// Makes another thread the worker, before a long step that has no checks.
pub fn hand_over() {
    let Some(runtime) = multi_thread() else { return };
    // `block_in_place` takes the worker's role back unless the successor has started. A task that
    // has run shows that some worker is free.
    tokio::task::block_in_place(|| {
        let (ran, has_run) = mpsc::sync_channel(1);
        runtime.spawn(async move { ran.send(()) });
        let _ = has_run.recv_timeout(HANDOVER_WAIT);
    });
}

fn multi_thread() -> Option<Handle> {
    Handle::try_current().ok().filter(|it| it.runtime_flavor() == RuntimeFlavor::MultiThread)
}

/// Hands the worker's role over. If long polls outnumber the cores, they also take turns, so that
/// the kernel schedules the workers promptly.
pub(crate) fn leave_worker(is_first: bool) {
    static CORES: LazyLock<usize> =
        LazyLock::new(|| thread::available_parallelism().map_or(1, NonZero::get));
    let n_long = N_LONG_POLLS.fetch_add(is_first.into(), Ordering::Relaxed);
    hand_over();
    let steps = u32::try_from(n_long / *CORES).unwrap_or(u32::MAX).saturating_sub(1);
    if steps > 0 && multi_thread().is_some() {
        tokio::task::block_in_place(|| thread::sleep((PAUSE_STEP * steps).min(PAUSE_MAX)));
    }
}

pub(crate) fn end_long_poll() {
    N_LONG_POLLS.fetch_sub(1, Ordering::Relaxed);
}

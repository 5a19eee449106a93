//! The simulated time, which also replaces the clocks of the operating system.

#![allow(unsafe_code)]

use std::{
    cell::Cell,
    time::{Duration, Instant},
};

/// What `CLOCK_MONOTONIC` and `CLOCK_REALTIME` return when the simulation begins.
const UPTIME_AT_START: Duration = Duration::from_secs(1_000_000);
const UNIX_SECONDS_AT_START: u64 = 1_800_000_000;

thread_local! {
    /// Time since the simulation began; `None` on threads that run no simulation.
    static NOW: Cell<Option<Duration>> = const { Cell::new(None) };
}

pub const fn millis(n: u64) -> Duration {
    Duration::from_millis(n)
}

/// Returns the time since the simulation began.
pub fn now() -> Duration {
    NOW.get().unwrap_or_default()
}

pub(super) fn set(now: Duration) {
    NOW.set(Some(now));
}

/// Converts a simulated time to what `Instant::now` returns at that time.
pub(super) fn instant(time: Duration) -> tokio::time::Instant {
    (Instant::now() - now() + time).into()
}

/// Adopts the time of the current runtime, whose paused clock jumps from timer to timer.
pub(super) fn follow_runtime() {
    set(tokio::time::Instant::now() - instant(Duration::ZERO));
}

/// Overrides glibc's function, so that `Instant` and `SystemTime` return the simulated time.
#[unsafe(no_mangle)]
unsafe extern "C" fn clock_gettime(clock: libc::clockid_t, out: *mut libc::timespec) -> i32 {
    let time = match (NOW.get(), clock) {
        (Some(now), libc::CLOCK_MONOTONIC) => UPTIME_AT_START + now,
        (Some(now), libc::CLOCK_REALTIME) => {
            let error = super::process::current().map_or(0, |it| it.clock_error_seconds.get());
            Duration::from_secs(UNIX_SECONDS_AT_START.saturating_add_signed(error)) + now
        }
        // SAFETY: the system call has the same contract as this function.
        _ => return unsafe { libc::syscall(libc::SYS_clock_gettime, clock, out) } as i32,
    };
    let time = libc::timespec { tv_sec: time.as_secs() as _, tv_nsec: time.subsec_nanos() as _ };
    // SAFETY: the caller passes a pointer that is valid for writing.
    unsafe { out.write(time) };
    0
}

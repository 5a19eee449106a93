//! A clock that is cheap enough to read for every row.

#![expect(unsafe_code, reason = "the standard library has no coarse clock")]

/// Its resolution is the kernel's tick, 1 to 10 ms.
#[cfg(target_os = "linux")]
const COARSE: libc::clockid_t = libc::CLOCK_MONOTONIC_COARSE;
#[cfg(not(target_os = "linux"))]
const COARSE: libc::clockid_t = libc::CLOCK_MONOTONIC;

/// Returns milliseconds since an arbitrary time.
#[inline]
pub(crate) fn now() -> u64 {
    read(COARSE)
}

/// Returns a time that `now` has not reached yet, however far its tick lags.
pub(crate) fn exact() -> u64 {
    read(libc::CLOCK_MONOTONIC) + 1
}

#[inline]
fn read(clock: libc::clockid_t) -> u64 {
    let mut time = libc::timespec { tv_sec: 0, tv_nsec: 0 };
    // SAFETY: the call only writes to `time`. It cannot fail for these two clocks.
    unsafe { libc::clock_gettime(clock, &raw mut time) };
    time.tv_sec as u64 * 1000 + time.tv_nsec as u64 / 1_000_000
}

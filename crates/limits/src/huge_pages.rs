//! Turns transparent huge pages off and on for this process.
//!
//! mimalloc requests them, which saves page faults and TLB misses. But one touched byte then makes
//! 2 MB resident, and the kernel fills the ranges that a purge has returned.

use std::sync::atomic::{AtomicBool, Ordering::Relaxed};

static ARE_ALLOWED: AtomicBool = AtomicBool::new(true);

pub(crate) fn allow(are_allowed: bool) {
    if ARE_ALLOWED.load(Relaxed) != are_allowed {
        ARE_ALLOWED.store(are_allowed, Relaxed);
        #[cfg(target_os = "linux")]
        apply(are_allowed);
    }
}

/// Does nothing in a process that was started without huge pages.
#[cfg(target_os = "linux")]
#[expect(unsafe_code, reason = "the standard library has no prctl")]
fn apply(are_allowed: bool) {
    const UNUSED: libc::c_ulong = 0;
    static INITIAL: std::sync::OnceLock<libc::c_int> = std::sync::OnceLock::new();
    // SAFETY: both operations take only integers.
    let prctl = |operation, value: libc::c_ulong| unsafe {
        libc::prctl(operation, value, UNUSED, UNUSED, UNUSED)
    };
    if *INITIAL.get_or_init(|| prctl(libc::PR_GET_THP_DISABLE, UNUSED)) == 0 {
        prctl(libc::PR_SET_THP_DISABLE, libc::c_ulong::from(!are_allowed));
    }
}

//! The disk space that the compactions of a process may use.

use std::{
    path::Path,
    sync::atomic::{AtomicU64, Ordering},
};

use crate::space::log_reserve;

/// What the running compactions may still write. It assumes that they share one volume.
static RESERVED: AtomicU64 = AtomicU64::new(0);

/// Returns the free bytes that neither the log nor a running compaction needs.
pub(super) fn spare(directory: &Path) -> u64 {
    let volume = rustix::fs::statvfs(directory).ok().filter(|it| it.f_blocks > 0);
    volume.map_or(u64::MAX, |it| {
        let needed = log_reserve(it.f_blocks * it.f_frsize) + RESERVED.load(Ordering::Relaxed);
        (it.f_bavail * it.f_frsize).saturating_sub(needed)
    })
}

pub(super) struct Reservation(u64);

impl Reservation {
    pub(super) fn new(bytes: u64) -> Reservation {
        RESERVED.fetch_add(bytes, Ordering::Relaxed);
        Reservation(bytes)
    }
}

impl Drop for Reservation {
    fn drop(&mut self) {
        RESERVED.fetch_sub(self.0, Ordering::Relaxed);
    }
}

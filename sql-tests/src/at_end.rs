//! Drop guards that stop a test's background threads and processes, even if the test fails.

use std::{
    process::Child,
    sync::atomic::{AtomicBool, Ordering},
};

/// Guard that sets a flag when it is dropped.
///
/// A scope joins its threads even after an error or a panic, and would otherwise wait forever.
pub struct SetAtEnd<'a>(pub &'a AtomicBool);

impl Drop for SetAtEnd<'_> {
    fn drop(&mut self) {
        self.0.store(true, Ordering::SeqCst);
    }
}

/// Guard that kills a process when it is dropped.
pub struct KillAtEnd(pub Child);

impl Drop for KillAtEnd {
    fn drop(&mut self) {
        // The process may have exited already.
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

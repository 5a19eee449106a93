//! Returns the disk space of large deleted files gradually, on another thread.
//!
//! The file system frees a deleted file when it is closed. For gigabytes that takes seconds, and
//! delays the syncs of commits.

use std::{thread, time::Duration};

/// About the bytes that one step should free.
pub(crate) const STEP_BYTES: u64 = 16 << 20;

const STEP_PAUSE: Duration = Duration::from_millis(20);

/// Less space is freed at once.
const BYTES_MIN: u64 = 64 << 20;

/// Calls `step`, which owns deleted files of this size, until it returns false.
pub(crate) fn release(bytes: u64, mut step: impl FnMut() -> bool + Send + 'static) {
    if bytes >= BYTES_MIN {
        // If no thread starts, the files are closed here.
        let _ = thread::Builder::new().name("cortexdb-release".into()).spawn(move || {
            while step() {
                thread::sleep(STEP_PAUSE);
            }
        });
    }
}

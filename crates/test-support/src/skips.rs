//! Reports a test that cannot run on this machine, so that no skip is silent.
//!
//! The test harness hides the output of passing tests. `.ci/test` therefore names a file in
//! `CORTEX_TEST_SKIPS`, and prints it at the end.

use std::{fmt::Display, fs::OpenOptions, io::Write};

/// Records that the running test, or a part of it, is skipped.
pub fn note_skip(reason: impl Display) {
    println!("skipped: {reason}");
    let Some(path) = std::env::var_os("CORTEX_TEST_SKIPS") else { return };
    let thread = std::thread::current();
    let reason = reason.to_string().replace('\n', " ");
    // One write, because several test processes append to the file.
    let line = format!("{}: {reason}\n", thread.name().unwrap_or("unnamed test"));
    let file = OpenOptions::new().create(true).append(true).open(path);
    file.and_then(|mut file| file.write_all(line.as_bytes()))
        .expect("CORTEX_TEST_SKIPS is writable");
}

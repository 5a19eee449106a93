//! The history of a run: faults, statements, and the log lines of all processes.
//!
//! Each line goes to a file at once, so the history survives a crash of the run.

use std::{
    cell::{Cell, RefCell},
    fmt::Display,
    fs::File,
    io::{self, Write},
};

use tracing_subscriber::EnvFilter;

use super::{clock, process};

pub const FILE: &str = "history";

/// Marks the lines that fail a run.
pub const VIOLATION: &str = "VIOLATION";

/// Leaves out the line for each connection.
const LOG_FILTER: &str = "info,cortex_shard_rpc::server=warn";

thread_local! {
    static OUTPUT: RefCell<Option<File>> = const { RefCell::new(None) };
    static HAS_VIOLATION: Cell<bool> = const { Cell::new(false) };
}

/// Begins an empty history in the working directory.
pub fn begin() -> io::Result<()> {
    OUTPUT.set(Some(File::create(FILE)?));
    Ok(())
}

/// Records log events (`RUST_LOG` chooses which) and panics from now on.
pub(super) fn capture() {
    let filter = EnvFilter::try_from_default_env().unwrap_or_else(|_| EnvFilter::new(LOG_FILTER));
    let format = tracing_subscriber::fmt().without_time().with_target(false).with_ansi(false);
    format.with_env_filter(filter).with_writer(|| LogWriter).init();
    std::panic::set_hook(Box::new(|panic| violation(panic.to_string().replace('\n', " "))));
}

pub fn note(line: impl Display) {
    let line = format!("{:8.3} {line}\n", clock::now().as_secs_f64());
    OUTPUT.with_borrow(|output| {
        // The exit code reports a violation even if the history is incomplete.
        let _ = output.as_ref().map(|mut output| output.write_all(line.as_bytes()));
    });
}

/// Records a line of the process that is running. A killed process has no output.
pub(super) fn say(line: &str) {
    match process::current() {
        Some(process) if process.is_up() => note(format_args!("{process}: {}", line.trim())),
        Some(_) => {}
        None => note(line.trim()),
    }
}

/// Fails the run.
pub fn violation(what: impl Display) {
    HAS_VIOLATION.set(true);
    note(format_args!("{VIOLATION}: {what}"));
}

pub fn has_violation() -> bool {
    HAS_VIOLATION.get()
}

struct LogWriter;

impl Write for LogWriter {
    fn write(&mut self, event: &[u8]) -> io::Result<usize> {
        say(&String::from_utf8_lossy(event));
        Ok(event.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

//! Progress on standard error: a bar on a terminal, otherwise an occasional plain line.

use std::{
    io::{IsTerminal, Write},
    sync::Arc,
    time::{Duration, Instant},
};

use indicatif::{HumanBytes, HumanCount, ProgressBar, ProgressFinish, ProgressStyle};
use parking_lot::Mutex;

/// Time between plain lines. Short commands print none, and the log of a long one stays small.
const LINE_INTERVAL: Duration = Duration::from_secs(10);

/// The unit in which work is counted.
#[derive(Clone, Copy, Debug)]
pub enum Unit {
    Bytes,
    Rows,
}

/// Progress of one step. Clones share the count, and the bar disappears with the last clone.
#[derive(Clone)]
pub struct Progress {
    bar: ProgressBar,
    unit: Unit,
    /// Time of the latest plain line, or `None` if no lines are printed.
    printed: Option<Arc<Mutex<Instant>>>,
}

impl Progress {
    /// Starts a step. Without a `total`, only the amount and the rate are shown.
    pub fn new(label: &str, unit: Unit, total: Option<u64>) -> Progress {
        let is_terminal = std::io::stderr().is_terminal();
        let bar = if is_terminal { ProgressBar::no_length() } else { ProgressBar::hidden() };
        let template = match (unit, total) {
            (Unit::Bytes, Some(_)) => "{msg} [{bar:30}] {bytes} of {total_bytes}, {eta} left",
            (Unit::Rows, Some(_)) => "{msg} [{bar:30}] {human_pos} of {human_len} rows, {eta} left",
            (Unit::Bytes, None) => "{msg} {bytes}, {bytes_per_sec}",
            (Unit::Rows, None) => "{msg} {human_pos} rows, {per_sec}",
        };
        if let Ok(style) = ProgressStyle::with_template(template) {
            bar.set_style(style.progress_chars("=> "));
        }
        if let Some(total) = total {
            bar.set_length(total);
        }
        let bar = bar.with_message(label.to_owned()).with_finish(ProgressFinish::AndClear);
        let printed = (!is_terminal).then(|| Arc::new(Mutex::new(Instant::now())));
        Progress { bar, unit, printed }
    }

    /// Returns a step that shows nothing.
    pub fn hidden() -> Progress {
        Progress { bar: ProgressBar::hidden(), unit: Unit::Bytes, printed: None }
    }

    /// Adds completed work.
    pub fn advance(&self, amount: u64) {
        self.bar.inc(amount);
        let Some(printed) = &self.printed else { return };
        let mut printed = printed.lock();
        if printed.elapsed() >= LINE_INTERVAL {
            *printed = Instant::now();
            let line = line(self.unit, self.bar.position(), self.bar.length());
            let _ = writeln!(std::io::stderr(), "{}: {line}", self.bar.message());
        }
    }

    /// Removes the bar, so that other output can follow.
    pub fn finish(&self) {
        self.bar.finish_and_clear();
    }
}

fn line(unit: Unit, done: u64, total: Option<u64>) -> String {
    let amount = |n| match unit {
        Unit::Bytes => HumanBytes(n).to_string(),
        Unit::Rows => format!("{} rows", HumanCount(n)),
    };
    match total {
        Some(total) if total > 0 => {
            let percent = u128::from(done) * 100 / u128::from(total);
            format!("{} of {} ({percent}%)", amount(done), amount(total))
        }
        _ => amount(done),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn plain_line_has_a_percentage_only_with_a_total() {
        assert_eq!(line(Unit::Rows, 1500, Some(6000)), "1,500 rows of 6,000 rows (25%)");
        assert_eq!(line(Unit::Bytes, 2048, None), "2.00 KiB");
    }
}

//! Collects the results of a benchmark for its table and its chart.

use std::{
    fmt::{Display, Write},
    fs,
    path::Path,
    sync::Mutex,
};

use anyhow::{Context, Result, anyhow, ensure};

use crate::chart::{self, Axis};

/// A process runs one benchmark, so its measurements share one list.
static RESULTS: Mutex<Vec<Measurement>> = Mutex::new(Vec::new());

struct Measurement {
    label: String,
    axis: Axis,
    /// The headings and texts of the table's middle columns.
    cells: Vec<(String, String)>,
    value: f64,
}

/// The direction in which a figure improves.
#[derive(Clone, Copy)]
pub enum Better {
    Higher,
    Lower,
}

/// Records the figures of a baseline and of the measured side, in this order.
pub fn compare(label: &str, names: [&str; 2], figures: [f64; 2], better: Better) {
    let value = match better {
        Better::Higher => figures[1] / figures[0],
        Better::Lower => figures[0] / figures[1],
    };
    let cells = [1, 0].map(|side| (names[side].to_owned(), rounded(figures[side])));
    let ratio = ("ratio".to_owned(), chart::short(value));
    let cells = cells.into_iter().chain([ratio]).collect();
    record(Measurement { label: label.to_owned(), axis: Axis::Ratio, cells, value });
}

/// Records a time that has no baseline.
pub fn duration(label: &str, median: f64, maximum: f64) {
    let cells = [("median", median), ("maximum", maximum)];
    let cells = cells.map(|(name, seconds)| (name.to_owned(), format!("{seconds:.2} s"))).into();
    record(Measurement { label: label.to_owned(), axis: Axis::Seconds, cells, value: median });
}

/// Formats a number of clients for a label.
pub fn clients(n: impl Display) -> String {
    match n.to_string().as_str() {
        "1" => "1 client".to_owned(),
        n => format!("{n} clients"),
    }
}

fn record(measurement: Measurement) {
    if let Ok(mut results) = RESULTS.lock() {
        results.push(measurement);
    }
}

/// Formats a figure with three significant digits, and separates thousands.
fn rounded(figure: f64) -> String {
    let magnitude = figure.abs().max(1e-3).log10().floor() as i32;
    let unit = 10_f64.powi(magnitude - 2);
    let mut text =
        format!("{:.*}", (2 - magnitude).max(0) as usize, (figure / unit).round() * unit);
    if magnitude > 2 {
        (1..text.len()).rev().skip(2).step_by(3).for_each(|at| text.insert(at, ','));
    }
    text
}

/// Prints the results as a Markdown table, and draws them into an SVG file. If the benchmark has
/// both ratios and times, the kind of its first result is used.
pub fn publish(path: &Path) -> Result<()> {
    let results = RESULTS.lock().map_err(|_| anyhow!("a measurement panicked"))?;
    let first = results.first().context("this benchmark has no results for a chart")?;
    let shown: Vec<_> = results.iter().filter(|it| it.axis == first.axis).collect();
    ensure!(
        shown.iter().all(|it| it.value.is_finite() && it.value > 0.0),
        "a run was too short to measure"
    );
    let mut table = String::from("| measurement |");
    first.cells.iter().try_for_each(|(heading, _)| write!(table, " {heading} |"))?;
    write!(table, "\n|{}", "---|".repeat(first.cells.len() + 1))?;
    for row in &shown {
        write!(table, "\n| {} |", row.label)?;
        row.cells.iter().try_for_each(|(_, text)| write!(table, " {text} |"))?;
    }
    println!("\n{table}");
    let caption = match first.axis {
        Axis::Ratio => format!("Speed of {} relative to {}", first.cells[0].0, first.cells[1].0),
        Axis::Seconds => "Median time in seconds".to_owned(),
    };
    let bars: Vec<_> = shown.iter().map(|it| (it.label.as_str(), it.value)).collect();
    fs::write(path, chart::draw(&caption, first.axis, &bars)?)
        .with_context(|| format!("could not write {}", path.display()))
}

#[cfg(test)]
mod tests {
    #[test]
    fn figures_have_three_significant_digits() {
        let texts = [0.12345, 7.0, 58.27, 641.2, 58_827.0, 1_273_320.0].map(super::rounded);
        assert_eq!(texts, ["0.123", "7.00", "58.3", "641", "58,800", "1,270,000"]);
    }
}

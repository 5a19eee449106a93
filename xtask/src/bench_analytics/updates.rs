//! One writer at full speed, alone and while another connection scans the table.

use std::{
    fs,
    path::Path,
    sync::atomic::{AtomicBool, Ordering},
    thread,
};

use anyhow::{Context, Result, anyhow};
use cortex_sql_tests::{Client, client::Target, pgbench::rate};

use super::{Plan, side::Side};
use crate::bench::{POSTGRES_AND_US, pgbench, ratio};

const UPDATE: &str = r"\set id random(1, :rows)
UPDATE facts SET amount = amount + 1 WHERE id = :id;
";
const SCAN: &str = "SELECT category, count(*), sum(amount) FROM facts GROUP BY category";

pub fn run(bin: &Path, sides: &[Side; 2], place: &str, plan: &Plan) -> Result<()> {
    let directory = tempfile::tempdir()?;
    let script = directory.path().join("update.sql");
    fs::write(&script, UPDATE)?;
    let script = script.to_str().context("the path is not valid UTF-8")?;
    let mut alone = [Vec::new(), Vec::new()];
    let mut beside = [Vec::new(), Vec::new()];
    let mut scans = [Vec::new(), Vec::new()];
    for _ in 0..plan.runs {
        for (i, side) in sides.iter().enumerate() {
            let target = side.target()?;
            alone[i].push(write(bin, &target, script, plan)?);
            let (rate, n_scans) = write_beside_scans(bin, &target, script, plan)?;
            beside[i].push(rate);
            scans[i].push(n_scans * 60.0 / f64::from(plan.seconds));
        }
    }
    ratio(&format!("updates by key on {place} (per second)"), POSTGRES_AND_US, &mut alone);
    ratio(&format!("updates beside scans on {place} (per second)"), POSTGRES_AND_US, &mut beside);
    ratio(&format!("scans beside updates on {place} (per minute)"), POSTGRES_AND_US, &mut scans);
    Ok(())
}

/// Returns the updates per second, each in its own transaction.
fn write(bin: &Path, target: &Target, script: &str, plan: &Plan) -> Result<f64> {
    let (rows, seconds) = (format!("rows={}", plan.rows), plan.seconds.to_string());
    let options = ["-n", "-f", script, "-M", "prepared", "-D", &rows, "-T", &seconds];
    let said = pgbench(bin, target, &options)?;
    rate(&said).with_context(|| format!("no rate in {said}"))
}

/// Measures the update rate during concurrent scans, and counts the completed scans.
fn write_beside_scans(
    bin: &Path,
    target: &Target,
    script: &str,
    plan: &Plan,
) -> Result<(f64, f64)> {
    let is_over = AtomicBool::new(false);
    let scan = || -> Result<f64> {
        let mut client = Client::connect(target)?;
        let mut n = 0.0;
        while !is_over.load(Ordering::Relaxed) {
            client.simple(SCAN)?;
            n += 1.0;
        }
        Ok(n)
    };
    thread::scope(|scope| {
        let scans = scope.spawn(scan);
        let rate = write(bin, target, script, plan);
        is_over.store(true, Ordering::Relaxed);
        let n_scans = scans.join().map_err(|_| anyhow!("the scan panicked"))??;
        Ok((rate?, n_scans))
    })
}

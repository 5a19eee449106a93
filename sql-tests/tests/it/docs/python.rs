//! Runs the `python` blocks of the vector tutorial as one script, and checks its output.

use std::{
    fs::{self, File},
    process::Command,
};

use anyhow::{Context, Result, ensure};
use cortex_sql_tests::{CortexServer, KillAtEnd};

use super::{blocks, page, wait_for_exit};
use crate::clients::client;

/// The least recall that the tutorial's largest `hnsw.ef_search` must reach.
const RECALL_MIN: f64 = 0.9;

#[test]
fn vector_tutorial_prints_the_documented_output() -> Result<()> {
    let probe = Command::new("python3").args(["-c", "import psycopg"]).output();
    if !probe.is_ok_and(|out| out.status.success()) {
        return cortex_sql_tests::skip("python3 with psycopg is not installed");
    }
    let text = page("docs/vector-tutorial.md")?;
    let directory = tempfile::tempdir()?;
    let script = directory.path().join("tutorial.py");
    fs::write(&script, blocks(&text, "python").join("\n"))?;

    let server = CortexServer::start(4)?;
    let (stdout, stderr) = (directory.path().join("stdout"), directory.path().join("stderr"));
    let child = client("python3", &server.target)
        .arg(&script)
        .stdout(File::create(&stdout)?)
        .stderr(File::create(&stderr)?)
        .spawn()?;
    let status = wait_for_exit(KillAtEnd(child))?;
    ensure!(status.success(), "the tutorial failed: {}", fs::read_to_string(&stderr)?);

    // Recall and timings vary between runs, so the page does not show those lines.
    let output = fs::read_to_string(&stdout)?;
    let (measured, printed): (Vec<&str>, Vec<&str>) =
        output.lines().partition(|line| line.starts_with("ef_search="));
    let documented = blocks(&text, "text").concat();
    let documented: Vec<&str> = documented.lines().collect();
    ensure!(printed == documented, "the page has {documented:?}, the script printed {printed:?}");

    let last = measured.last().context("the tutorial measured no recall")?;
    let recall = last.split(' ').find_map(|field| field.strip_prefix("recall="));
    let recall: f64 = recall.context("the line has no recall")?.parse()?;
    ensure!(recall >= RECALL_MIN, "recall is too low: {last}");
    Ok(())
}

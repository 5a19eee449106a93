//! Tests `cargo xtask cluster` as documented: a cluster starts, answers queries and is stopped from
//! another terminal.

use std::{
    io::{self, BufRead, BufReader},
    path::Path,
    process::{Command, Stdio},
};

use anyhow::{Context, Result, ensure};
use cortex_sql_tests::{Client, KillAtEnd, client::Target, cluster::free_ports, server};

/// Part of the last line that `up` prints before it waits.
const UP: &str = "Ctrl-C ends it";

fn xtask(arguments: &[&str]) -> Result<Command> {
    let mut command = Command::new(env!("CARGO_BIN_EXE_xtask"));
    command.args(arguments).env("CORTEX_TEST_BIN", server::binary()?).stdin(Stdio::null());
    Ok(command)
}

/// Stops the processes that `up` has started, even if the test fails.
struct Down<'a>(&'a str);

impl Drop for Down<'_> {
    fn drop(&mut self) {
        let _ = xtask(&["cluster", "down", "--dir", self.0]).map(|mut down| down.output());
    }
}

fn comes_up_and_down(arguments: &str) -> Result<()> {
    let directory = tempfile::tempdir()?;
    let directory = directory.path().display().to_string();
    // Meta followers use the preceding ports; shards and gateways use the following ones.
    let meta = free_ports(8)?.start + 2;
    let port = meta + 4;
    let (meta, first) = (meta.to_string(), port.to_string());
    let mut words: Vec<&str> = arguments.split(' ').collect();
    words.extend(["--dir", &directory, "--meta-port", &meta, "--port", &first]);
    let mut up = KillAtEnd(xtask(&words)?.stdout(Stdio::piped()).spawn()?);
    let _down = Down(&directory);
    // Read all output, because the process needs a reader for its pipe.
    let mut said = BufReader::new(up.0.stdout.take().context("output")?).lines();
    let mut lines = Vec::new();
    while !lines.last().is_some_and(|line: &String| line.contains(UP)) {
        let line = said.next().with_context(|| format!("it ended: {lines:?}"))?;
        lines.push(line?);
    }
    Client::connect(&Target::local(port))?.simple(
        "CREATE TABLE t (id int PRIMARY KEY) WITH (shard_by = 'hash(id)');
         INSERT INTO t SELECT generate_series(1, 100)",
    )?;
    let shown = xtask(&["cluster", "status", "--dir", &directory])?.output()?.stdout;
    let shown = String::from_utf8(shown)?;
    let n_running = shown.lines().filter(|line| line.ends_with(", running")).count();
    ensure!(n_running > 5 && n_running == shown.lines().count(), "{shown}");
    let down = xtask(&["cluster", "down", "--dir", &directory])?.output()?;
    ensure!(down.status.success(), "{}", String::from_utf8_lossy(&down.stderr));
    let rest: io::Result<Vec<String>> = said.collect();
    ensure!(up.0.wait()?.success(), "{rest:?}");
    Ok(())
}

#[test]
fn clusters_come_up_as_the_pages_say() -> Result<()> {
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("..");
    for (page, arguments) in [
        ("README.md", "cluster up --shards 3 --gateways 2"),
        ("docs/operations.md", "cluster up --replicas 3 --replication raft"),
    ] {
        let text = std::fs::read_to_string(root.join(page))?;
        let words: Vec<&str> = text.split_whitespace().collect();
        ensure!(words.join(" ").contains(&format!("cargo xtask {arguments}")), "{page}");
        comes_up_and_down(arguments).with_context(|| arguments.to_owned())?;
    }
    Ok(())
}

//! Runs pgbench's built-in scripts for every table placement, and checks for errors and
//! inconsistent balances.
//!
//! Shared by the test (small scale) and `cargo xtask bench pgbench` (full scale, release build).

use std::{
    path::{Path, PathBuf},
    process::{Command, Stdio},
};

use anyhow::{Context, Result, bail, ensure};

use crate::{
    client::{Client, Target},
    postgres,
};

/// The size of a run.
#[derive(Clone, Copy, Debug)]
pub struct Load {
    pub seconds: u32,
    pub clients: u32,
    pub scale: u32,
}

/// Placement of pgbench's tables.
#[derive(Clone, Copy, Debug)]
struct Placement {
    name: &'static str,
    /// Runs before pgbench makes its tables, in each of its sessions.
    options: &'static str,
    /// Custom DDL, for placements that pgbench's own DDL cannot express.
    tables: Option<&'static str>,
    /// Steps of `pgbench -i`: `g` sends rows with COPY, `G` makes them in the server.
    steps: &'static str,
}

/// Co-locates all rows of a branch. pgbench's script is unaware of this and finds rows by index.
const BY_BRANCH: &str = "
    CREATE TABLE pgbench_accounts (aid int NOT NULL, bid int, abalance int, filler char(84),
        PRIMARY KEY (bid, aid)) WITH (shard_by = 'hash(bid)');
    CREATE INDEX pgbench_accounts_aid ON pgbench_accounts (aid);
    CREATE TABLE pgbench_tellers (tid int NOT NULL, bid int, tbalance int, filler char(84),
        PRIMARY KEY (bid, tid)) WITH (shard_by = 'hash(bid)', colocate_with = 'pgbench_accounts');
    CREATE INDEX pgbench_tellers_tid ON pgbench_tellers (tid);
    CREATE TABLE pgbench_branches (bid int NOT NULL PRIMARY KEY, bbalance int, filler char(88));
    CREATE TABLE pgbench_history (tid int, bid int, aid int, delta int, mtime timestamp,
        filler char(22)) WITH (shard_by = 'hash(bid)', colocate_with = 'pgbench_accounts')";

const PLACEMENTS: &[Placement] = &[
    Placement { name: "home", options: "", tables: None, steps: "dtgvpf" },
    Placement {
        name: "default_shard_by = primary_key",
        options: "-c cortex.default_shard_by=primary_key",
        tables: None,
        steps: "dtGvp",
    },
    Placement { name: "hash(bid)", options: "", tables: Some(BY_BRANCH), steps: "gv" },
];

/// Returns the path of pgbench, if it is installed.
pub fn program() -> Option<PathBuf> {
    let in_path = std::env::var_os("PATH");
    let dirs: Vec<PathBuf> = in_path.iter().flat_map(std::env::split_paths).collect();
    postgres::bin_dir()
        .into_iter()
        .chain(dirs)
        .map(|dir| dir.join("pgbench"))
        .find(|it| it.exists())
}

/// Runs all scripts and placements. Fails if a transaction fails or the balances differ.
pub fn run(pgbench: &Path, target: &Target, load: &Load) -> Result<()> {
    for placement in PLACEMENTS {
        let name = placement.name;
        let scale = load.scale.to_string();
        let mut client = Client::connect(target)?;
        client.simple(
            "DROP TABLE IF EXISTS pgbench_accounts, pgbench_branches, pgbench_history, pgbench_tellers",
        )?;
        if let Some(tables) = placement.tables {
            client.simple(tables).with_context(|| format!("{name}: tables"))?;
        }
        call(pgbench, target, placement, &["-i", "-q", "-I", placement.steps, "-s", &scale])
            .with_context(|| format!("{name}: pgbench -i"))?;
        let n = client.simple("SELECT count(*) FROM pgbench_accounts")?.text();
        let expected = (u64::from(load.scale) * 100_000).to_string();
        ensure!(n[0][0].as_ref() == Some(&expected), "{name}: {n:?} accounts, not {expected}");
        let (seconds, clients) = (load.seconds.to_string(), load.clients.to_string());
        for script in ["tpcb-like", "select-only"] {
            for protocol in ["simple", "extended", "prepared"] {
                let options =
                    ["-n", "-b", script, "-M", protocol, "-c", &clients, "-j", "2", "-T", &seconds];
                let said = call(pgbench, target, placement, &options)
                    .with_context(|| format!("{name}: {script}, {protocol}"))?;
                let rate = rate(&said).with_context(|| format!("no rate in {said}"))?;
                ensure!(rate > 0.0, "{name}: {script}, {protocol}: no transaction");
                println!("{name}: {script}, {protocol}: {rate:.0} transactions/s");
            }
        }
        balances(&mut client).with_context(|| name.to_owned())?;
    }
    Ok(())
}

/// Creates and fills pgbench's tables on the home shard.
pub fn fill(pgbench: &Path, target: &Target, scale: u32) -> Result<()> {
    call(pgbench, target, &PLACEMENTS[0], &["-i", "-q", "-s", &scale.to_string()]).map(drop)
}

/// Returns the TPC-B transactions per second with prepared statements.
pub fn tpcb(pgbench: &Path, target: &Target, clients: u32, seconds: u32) -> Result<f64> {
    let (clients, seconds) = (clients.to_string(), seconds.to_string());
    let options = ["-n", "-M", "prepared", "-c", &clients, "-j", "2", "-T", &seconds];
    let said = call(pgbench, target, &PLACEMENTS[0], &options)?;
    rate(&said).with_context(|| format!("no rate in {said}"))
}

/// Checks TPC-B's consistency condition: all balance totals are equal.
fn balances(client: &mut Client) -> Result<()> {
    let sums = client.simple(
        "SELECT (SELECT sum(abalance) FROM pgbench_accounts), (SELECT sum(tbalance) FROM pgbench_tellers),
                (SELECT sum(bbalance) FROM pgbench_branches), (SELECT sum(delta) FROM pgbench_history),
                (SELECT count(*) FROM pgbench_history)",
    )?;
    let sums = sums.text();
    let row = sums.first().context("no row")?;
    ensure!(row[..4].iter().all(|sum| *sum == row[0] && sum.is_some()), "balances differ: {row:?}");
    let branches = client.simple(
        "SELECT count(*) FROM pgbench_branches b WHERE bbalance <> coalesce(
            (SELECT sum(delta) FROM pgbench_history h WHERE h.bid = b.bid), 0)",
    )?;
    ensure!(branches.text()[0][0].as_deref() == Some("0"), "a branch's balance differs");
    println!("balances agree after {} bookings", row[4].as_deref().unwrap_or("?"));
    Ok(())
}

/// Parses the transactions per second from pgbench's output.
pub fn rate(said: &str) -> Option<f64> {
    said.lines().find_map(|line| line.strip_prefix("tps = ")?.split(' ').next()?.parse().ok())
}

fn call(
    pgbench: &Path,
    target: &Target,
    placement: &Placement,
    options: &[&str],
) -> Result<String> {
    let out = Command::new(pgbench)
        .args(["-h", &target.host, "-p", &target.port.to_string(), "-U", &target.user])
        .args(options)
        .arg(&target.database)
        .env("PGOPTIONS", placement.options)
        .stdin(Stdio::null())
        .output()
        .context("starting pgbench")?;
    let said = String::from_utf8_lossy(&out.stderr);
    // A client that meets an error stops, and pgbench goes on with the others.
    if !out.status.success() || said.to_lowercase().contains("error") {
        bail!("pgbench {options:?}: {said}");
    }
    Ok(String::from_utf8_lossy(&out.stdout).into_owned())
}

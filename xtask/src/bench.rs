//! `cargo xtask bench pg`: compares pgbench point reads and a COPY of the package table with
//! PostgreSQL.
//!
//! Runs alternate because a machine's speed drifts, and medians remove outliers. Both servers use
//! their durable defaults. These measurements are quick to repeat; docs/benchmarks.md has the
//! results.

use std::{
    path::{Path, PathBuf},
    process::{Command, Stdio},
    time::Instant,
};

use anyhow::{Context, Result, bail, ensure};
use cortex_sql_tests::{
    Client, CortexServer,
    client::Target,
    packages, pgbench,
    postgres::{self, Postgres},
    server,
};

use crate::{
    bench_cluster, bench_cortexql, bench_elections, bench_replicas, bench_vector,
    measure::{ServerProcesses, median},
    results::{self, Better},
};

pub const POSTGRES_AND_US: [&str; 2] = ["PostgreSQL", "CortexDB"];

/// Number of pgbench clients, as specified by the target figure.
const CLIENTS: &str = "4";

pub struct Plan {
    pub seconds: u32,
    pub runs: u32,
    pub scale: u32,
    pub copies: u32,
}

pub fn against_postgres(plan: &Plan) -> Result<()> {
    let bin = postgres::bin_dir().context("no PostgreSQL is installed")?;
    let cortex = CortexServer::start_binary(&measured_binary()?, 4)?;
    let postgres = Postgres::start_with(&bin, &[])?;
    let both = [("PostgreSQL", &postgres.target), ("CortexDB", &cortex.target)];
    let servers = [
        ServerProcesses::of_postgres(&mut postgres.connect()?)?,
        ServerProcesses::of(cortex.process_id()),
    ];
    point_reads(&bin, &both, servers, plan)?;
    copies(&both, plan)
}

/// Runs pgbench with every placement of its tables.
pub fn over_placements(load: &pgbench::Load) -> Result<()> {
    let bin = pgbench::program().context("pgbench is not installed")?;
    let server = CortexServer::start_binary(&measured_binary()?, 4)?;
    pgbench::run(&bin, &server.target, load)
}

/// Compares shard processes with embedded shards.
pub fn over_processes(plan: &bench_cluster::Plan) -> Result<()> {
    bench_cluster::run(&measured_binary()?, plan)
}

/// Measures the cost of followers.
pub fn of_replicas(plan: &bench_replicas::Plan) -> Result<()> {
    bench_replicas::run(&measured_binary()?, plan)
}

/// Measures Raft elections.
pub fn of_elections(plan: &bench_elections::Plan) -> Result<()> {
    bench_elections::run(&measured_binary()?, pgbench::program().as_deref(), plan)
}

/// Compares CortexQL commands with SQL.
pub fn of_languages(plan: &bench_cortexql::Plan) -> Result<()> {
    let bin = postgres::bin_dir().context("pgbench is not installed")?;
    bench_cortexql::run(&bin, &measured_binary()?, plan)
}

/// Measures vector searches.
pub fn of_vectors(plan: &bench_vector::Plan) -> Result<()> {
    bench_vector::run(&measured_binary()?, plan)
}

/// Runs a benchmark with the directory of PostgreSQL's programs and the measured binary.
pub fn beside_postgres<P>(run: fn(&Path, &Path, &P) -> Result<()>, plan: &P) -> Result<()> {
    let bin = postgres::bin_dir().context("no PostgreSQL is installed")?;
    run(&bin, &measured_binary()?, plan)
}

/// Measures a baseline (0) and another side (1) in alternating runs, and records the medians of
/// their CPU times in microseconds.
pub fn compare_cpu(
    what: &str,
    names: [&str; 2],
    runs: u32,
    mut measure: impl FnMut(usize) -> Result<f64>,
) -> Result<()> {
    let mut times = [Vec::new(), Vec::new()];
    for side in (0..runs).flat_map(|_| [0, 1]) {
        times[side].push(measure(side)?);
    }
    let medians = times.clone().map(|mut it| median(&mut it));
    println!("{what}: ratio {:.2}; us of CPU of {names:?}: {times:.2?}", medians[0] / medians[1]);
    results::compare(
        &format!("{what} (µs of CPU)"),
        ["baseline", "CortexDB"],
        medians,
        Better::Lower,
    );
    Ok(())
}

/// Runs the microbenchmarks whose names start with `benchmark_` and `name`. They use the private
/// fixtures of the unit tests, so the test harness runs them.
pub fn of_internals(name: &str) -> Result<()> {
    let features =
        ["gateway", "shard-node", "shard-rpc"].map(|it| format!("cortex-{it}/benchmarks"));
    let status = server::cargo()
        .args(["test", "--workspace", "--locked", "--release", "--lib", "--features"])
        .arg(features.join(","))
        .args(["--", "--nocapture", "--test-threads=1", &format!("benchmark_{name}")])
        .status()?;
    ensure!(status.success(), "a benchmark failed");
    Ok(())
}

/// The program that `CORTEX_TEST_BIN` names, or else a release build.
pub fn measured_binary() -> Result<PathBuf> {
    if let Some(path) = std::env::var_os("CORTEX_TEST_BIN").map(PathBuf::from) {
        println!("measuring {}", path.display());
        return Ok(path);
    }
    println!("building the release binary");
    server::build(true)?;
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("..");
    let target = std::env::var_os("CARGO_TARGET_DIR").map_or(root.join("target"), Into::into);
    Ok(target.join("release/cortexdb"))
}

type Both<'a> = [(&'static str, &'a Target); 2];

fn point_reads(
    bin: &Path,
    both: &Both<'_>,
    servers: [ServerProcesses; 2],
    plan: &Plan,
) -> Result<()> {
    let scale = plan.scale.to_string();
    for (name, target) in both {
        println!("pgbench -i -s {scale} on {name}");
        pgbench(bin, target, &["-i", "-q", "-I", "dtGvp", "-s", &scale])?;
    }
    // Adding the primary keys rewrites the tables, and the old rows are deleted in the background.
    for server in servers {
        server.wait_until_idle()?;
    }
    for protocol in ["prepared", "extended", "simple"] {
        let mut rates = [Vec::new(), Vec::new()];
        for _ in 0..plan.runs {
            for ((name, target), rates) in both.iter().zip(&mut rates) {
                let rate = point_read_rate(bin, target, protocol, plan.seconds)?;
                println!("{name}, {protocol}: {rate:.0} transactions/s");
                rates.push(rate);
            }
        }
        let what = format!("point SELECT, {CLIENTS} clients, {protocol} (transactions/s)");
        ratio(&what, POSTGRES_AND_US, &mut rates);
    }
    Ok(())
}

fn point_read_rate(bin: &Path, target: &Target, protocol: &str, seconds: u32) -> Result<f64> {
    let seconds = seconds.to_string();
    let options = ["-n", "-S", "-M", protocol, "-c", CLIENTS, "-T", &seconds];
    let out = pgbench(bin, target, &options)?;
    let rate = out.lines().find_map(|line| line.strip_prefix("tps = ")?.split(' ').next());
    rate.and_then(|it| it.parse().ok()).with_context(|| format!("pgbench printed no rate: {out}"))
}

fn copies(both: &Both<'_>, plan: &Plan) -> Result<()> {
    let (csv, n_rows) = copied_table(plan.copies)?;
    let mut rates = [Vec::new(), Vec::new()];
    for _ in 0..plan.runs {
        for (i, (name, target)) in both.iter().enumerate() {
            let mut client = Client::connect(target)?;
            client.simple("DROP TABLE IF EXISTS packages")?;
            client.simple(&format!("CREATE TABLE packages ({})", packages::COLUMNS))?;
            let since = Instant::now();
            let reply = client.copy_in("COPY packages FROM STDIN (FORMAT csv)", csv.as_bytes())?;
            let rate = n_rows as f64 / since.elapsed().as_secs_f64();
            if reply.n_rows() != n_rows {
                bail!("{name} copied {} of {n_rows} rows", reply.n_rows());
            }
            println!("{name}: {rate:.0} rows/s");
            rates[i].push(rate);
        }
    }
    ratio(&format!("COPY of {n_rows} packages (rows/s)"), POSTGRES_AND_US, &mut rates);
    Ok(())
}

/// Returns the package table repeated `copies` times, with consecutive IDs.
fn copied_table(copies: u32) -> Result<(String, u64)> {
    let csv = packages::csv()?;
    let body = csv.split_once('\n').context("the package table is empty")?.1;
    let mut records = Vec::new();
    let (mut from, mut quoted) = (0, false);
    for (at, byte) in body.bytes().enumerate() {
        quoted ^= byte == b'"';
        if byte == b'\n' && !quoted {
            records.push(&body[from..=at]);
            from = at + 1;
        }
    }
    let mut out = String::with_capacity(body.len() * copies as usize + body.len());
    let mut id = 0_u64;
    for _ in 0..copies {
        for record in &records {
            id += 1;
            let rest = record.split_once(',').context("a record of one field")?.1;
            out += &format!("{id},{rest}");
        }
    }
    Ok((out, id))
}

/// Prints the medians of both sides and the ratio of the second to the first.
pub fn ratio(what: &str, names: [&str; 2], rates: &mut [Vec<f64>; 2]) {
    let [first, second] = rates.each_mut().map(|rates| median(rates));
    results::compare(what, names, [first, second], Better::Higher);
    let [one, other] = names;
    println!("{what}: {other} {second:.0}, {one} {first:.0}, ratio {:.2}", second / first);
}

/// Runs pgbench and returns its output. Fails if pgbench fails.
pub fn pgbench(bin: &Path, target: &Target, options: &[&str]) -> Result<String> {
    let out = Command::new(bin.join("pgbench"))
        .args(["-h", &target.host, "-p", &target.port.to_string(), "-U", &target.user])
        .args(options)
        .arg(&target.database)
        .stdin(Stdio::null())
        .output()
        .context("starting pgbench")?;
    if !out.status.success() {
        bail!("pgbench {options:?}: {}", String::from_utf8_lossy(&out.stderr));
    }
    Ok(String::from_utf8_lossy(&out.stdout).into_owned())
}

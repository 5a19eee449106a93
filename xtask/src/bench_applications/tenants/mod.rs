//! `cargo xtask bench tenants`: a multi-tenant shop on a cluster of processes.

mod shop;

use std::{
    fmt::Write,
    path::Path,
    sync::atomic::{AtomicBool, Ordering},
    thread,
    time::{Duration, Instant},
};

use anyhow::{Result, anyhow, ensure};
use clap::{Args, ValueEnum, value_parser};
use cortex_sql_tests::cluster::Node;

use self::shop::N_TENANTS;
use super::{
    clients::{Session, Transaction, run_for},
    servers::{Side, start_cluster, start_postgres},
};
use crate::{
    bench::POSTGRES_AND_US,
    measure::{Usage, median},
    results::{self, Better},
};

const N_SHARDS: usize = 3;
const N_CLIENTS: u64 = 16;

/// The numbers of shard processes that `scale-out` compares.
const SIZES: [usize; 2] = [2, 16];

/// They follow a COPY, and each writes all of its rows.
const BULK_WRITES: [(&str, &str); 3] = [
    ("INSERT ... SELECT", "INSERT INTO archive SELECT * FROM readings"),
    ("large UPDATE", "UPDATE readings SET value = value + 1"),
    ("large DELETE", "DELETE FROM archive WHERE value >= 0"),
];

const SCAN: &str = "SELECT value, count(*), max(note) FROM readings GROUP BY value";

#[derive(Clone, Copy, ValueEnum)]
enum Part {
    /// CPU time of each operation, beside one PostgreSQL
    Speed,
    /// CPU time of each process type for one checkout, on 2 and on 16 shard processes
    ScaleOut,
    /// Median latency of one client, alone and while another client scans a table
    Scans,
}

#[derive(Args)]
pub struct Plan {
    part: Part,
    /// Gives each shard three replicas with Raft
    #[arg(long)]
    raft: bool,
    /// Clients for each shard process in `scale-out`
    #[arg(long, default_value_t = 8, value_parser = value_parser!(u64).range(1..=8))]
    clients: u64,
    /// Seconds of each run
    #[arg(long, default_value_t = 3, value_parser = value_parser!(u32).range(1..))]
    seconds: u32,
    /// Alternating runs of each side
    #[arg(long, default_value_t = 3, value_parser = value_parser!(u32).range(1..))]
    runs: u32,
    /// Rows of the bulk writes and of the scanned table
    #[arg(long, default_value_t = 1_000_000, value_parser = value_parser!(u64).range(1..))]
    rows: u64,
}

pub fn run(bin: &Path, binary: &Path, plan: &Plan) -> Result<()> {
    match plan.part {
        Part::Speed => speed(bin, binary, plan),
        Part::ScaleOut => scale_out(binary, plan),
        Part::Scans => beside_scans(binary, plan),
    }
}

/// Measures two sides in alternating runs. Returns the medians of each of their figures.
fn alternate<const N: usize>(
    plan: &Plan,
    mut measure: impl FnMut(usize) -> Result<[f64; N]>,
) -> Result<[[f64; 2]; N]> {
    let mut runs = [Vec::new(), Vec::new()];
    for side in (0..plan.runs).flat_map(|_| [0, 1]) {
        runs[side].push(measure(side)?);
    }
    let of =
        |side: usize, at: usize| median(&mut Vec::from_iter(runs[side].iter().map(|it| it[at])));
    Ok(std::array::from_fn(|at| [of(0, at), of(1, at)]))
}

fn record(label: &str, names: [&str; 2], figures: [f64; 2]) {
    println!("{label}: {figures:.2?} for {names:?}, ratio {:.2}", figures[0] / figures[1]);
    results::compare(label, names, figures, Better::Lower);
}

/// Returns the microseconds of CPU for each of the operations that `work` counts.
fn cpu_micros(side: &Side, work: impl FnOnce() -> Result<u64>) -> Result<f64> {
    let before = side.cpu_seconds()?;
    let n_operations = work()?;
    Ok((side.cpu_seconds()? - before) * 1e6 / n_operations as f64)
}

fn speed(bin: &Path, binary: &Path, plan: &Plan) -> Result<()> {
    let (_postgres, baseline) = start_postgres(bin, &["autovacuum=off", "jit=off"])?;
    shop::create(&baseline)?;
    let (_cluster, side) = start_cluster(binary, N_SHARDS, plan.raft, shop::create)?;
    let sides = [baseline, side];
    let mut sessions =
        [Session::open_all(&sides[0], N_CLIENTS)?, Session::open_all(&sides[1], N_CLIENTS)?];
    for (name, operation) in shop::OPERATIONS {
        // PostgreSQL settles on a plan with the sixth execution.
        for session in sessions.iter_mut().flatten() {
            (0..6).try_for_each(|_| operation(session))?;
        }
        for n_clients in [N_CLIENTS as usize, 1] {
            let [micros] = alternate(plan, |at| {
                let run = || run_for(&mut sessions[at][..n_clients], plan.seconds, operation);
                Ok([cpu_micros(&sides[at], run)?])
            })?;
            let label = format!("{name}, {} (µs of CPU)", results::clients(n_clients));
            record(&label, POSTGRES_AND_US, micros);
        }
    }
    let input = readings(plan.rows)?;
    let names = ["COPY"].into_iter().chain(BULK_WRITES.map(|it| it.0));
    for (name, micros) in names.zip(alternate(plan, |at| bulk_writes(&sides[at], &input, plan))?) {
        record(&format!("{name} (µs of CPU per row)"), POSTGRES_AND_US, micros);
    }
    Ok(())
}

fn readings(n_rows: u64) -> Result<String> {
    let mut input = String::new();
    for id in 0..n_rows {
        writeln!(input, "{}\t{id}\t{}\treading number {id}", id % N_TENANTS + 1, id % 1_000)?;
    }
    Ok(input)
}

/// Each write includes the background work that follows it at once.
fn bulk_writes(side: &Side, input: &str, plan: &Plan) -> Result<[f64; 4]> {
    side.execute(&["TRUNCATE readings, archive"])?;
    side.wait_until_idle()?;
    let (mut client, mut micros) = (side.connect()?, [0.0; 4]);
    for (at, micros) in micros.iter_mut().enumerate() {
        let sample = side.measure(&[], || {
            let reply = match at.checked_sub(1) {
                None => client.copy_in("COPY readings FROM STDIN", input.as_bytes())?,
                Some(at) => client.simple(BULK_WRITES[at].1)?,
            };
            ensure!(reply.n_rows() == plan.rows, "expected {} rows: {}", plan.rows, reply.tag);
            Ok(plan.rows)
        })?;
        *micros = sample.cpu_seconds * 1e6 / plan.rows as f64;
    }
    Ok(micros)
}

fn scale_out(binary: &Path, plan: &Plan) -> Result<()> {
    let mut clusters = Vec::new();
    for n_shards in SIZES {
        let (cluster, side) = start_cluster(binary, n_shards, plan.raft, shop::create)?;
        let mut sessions = Session::open_all(&side, plan.clients * n_shards as u64)?;
        run_for(&mut sessions, 1, &shop::checkout)?;
        clusters.push((cluster, sessions));
    }
    let figures = alternate(plan, |at| {
        let (cluster, sessions) = &mut clusters[at];
        let usage = || -> Result<Vec<Usage>> {
            let of = |node| Usage::of(&Vec::from_iter(cluster.process_id(node)?));
            cluster.nodes().map(of).collect()
        };
        let before = usage()?;
        let n_checkouts = run_for(sessions, plan.seconds, &shop::checkout)?;
        let (mut busiest, mut shards, mut meta, mut gateways) = (0.0, 0.0, 0.0, 0.0);
        for ((node, after), before) in cluster.nodes().zip(usage()?).zip(before) {
            let micros = after.since(&before) * 1e6 / n_checkouts as f64;
            match node {
                Node::Gateway(_) => gateways += micros,
                Node::Meta | Node::MetaFollower(_) => meta += micros,
                Node::Shard(_) | Node::Replica(_) => {
                    (busiest, shards) = (micros.max(busiest), shards + micros);
                }
            }
        }
        Ok([busiest, meta, shards, gateways])
    })?;
    let names = SIZES.map(|it| format!("{it} shards"));
    let processes = ["busiest shard process", "meta process", "all shard processes", "gateways"];
    for (process, micros) in processes.into_iter().zip(figures) {
        record(&format!("{process} (µs of CPU per checkout)"), [&names[0], &names[1]], micros);
    }
    Ok(())
}

fn beside_scans(binary: &Path, plan: &Plan) -> Result<()> {
    let (_cluster, side) = start_cluster(binary, N_SHARDS, plan.raft, shop::create)?;
    let mut scanner = side.connect()?;
    scanner.copy_in("COPY readings FROM STDIN", readings(plan.rows)?.as_bytes())?;
    scanner.simple(SCAN)?;
    side.wait_until_idle()?;
    let session = &mut Session::open_all(&side, 1)?[0];
    let operations: [(&str, Transaction); 2] =
        [("read by key", &shop::read_by_key), ("update by key", &shop::update_by_key)];
    for (name, operation) in operations {
        let [micros] = alternate(plan, |at| {
            let is_scanning = AtomicBool::new(at == 1);
            thread::scope(|scope| {
                let scans = scope.spawn(|| -> Result<()> {
                    while is_scanning.load(Ordering::Relaxed) {
                        scanner.simple(SCAN)?;
                    }
                    Ok(())
                });
                let latency = median_latency(session, operation, plan);
                is_scanning.store(false, Ordering::Relaxed);
                scans.join().map_err(|_| anyhow!("the scan panicked"))??;
                Ok([latency?])
            })
        })?;
        record(&format!("{name} (median µs)"), ["alone", "beside scans"], micros);
    }
    Ok(())
}

fn median_latency(session: &mut Session, operation: Transaction, plan: &Plan) -> Result<f64> {
    let (end, mut micros) = (Instant::now() + Duration::from_secs(plan.seconds.into()), Vec::new());
    while Instant::now() < end {
        let since = Instant::now();
        operation(session)?;
        micros.push(since.elapsed().as_secs_f64() * 1e6);
    }
    Ok(median(&mut micros))
}

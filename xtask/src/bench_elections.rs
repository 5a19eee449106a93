//! `cargo xtask bench elections`: failover and rejoin times of a Raft shard, large commits, the
//! cost of a quorum for transactions, and the cost of idle Raft groups.
//!
//! The shard has three replicas, each in its own process on loopback.

use std::{
    path::Path,
    thread,
    time::{Duration, Instant},
};

use anyhow::{Context, Result, ensure};
use cortex_sql_tests::{
    Client, ClusterServer,
    client::Target,
    cluster::{ClusterOptions, Node},
    pgbench,
    raft::{Fault, REPLICAS, RaftCluster, replicate},
};

use crate::{
    measure::{Times, median},
    results,
};

#[derive(clap::Args)]
pub struct Plan {
    /// Kills of the shard leader alone
    #[arg(long, default_value_t = 100)]
    kills: u32,
    /// Repetitions of each other fault: a frozen leader, and faults together with the meta leader
    #[arg(long, default_value_t = 10)]
    faults: u32,
    /// Kills of a loaded leader, whose rejoin is timed
    #[arg(long, default_value_t = 20)]
    rejoins: u32,
    /// Data in the shard during those kills
    #[arg(long, default_value_t = 300)]
    megabytes: usize,
    /// Rows of one INSERT, which are then indexed
    #[arg(long, default_value_t = 5_000_000)]
    rows: u32,
    /// Seconds of each pgbench run
    #[arg(long, default_value_t = 10)]
    seconds: u32,
    /// Alternating runs with and without replicas
    #[arg(long, default_value_t = 3)]
    runs: u32,
    /// Scale of pgbench's tables
    #[arg(long, default_value_t = 10)]
    scale: u32,
    #[arg(long, default_value_t = 16)]
    clients: u32,
    /// Idle shards that one process follows, each with a process of its own
    #[arg(long, default_value_t = 100)]
    groups: u32,
    /// Seconds for which the idle shards are measured
    #[arg(long, default_value_t = 20)]
    idle_seconds: u32,
}

/// Runs each measurement whose count is not zero.
pub fn run(binary: &Path, pgbench: Option<&Path>, plan: &Plan) -> Result<()> {
    if plan.kills + plan.faults > 0 {
        let mut raft = RaftCluster::start(binary, 3)?;
        failovers(&mut raft, plan).with_context(|| raft.cluster.logs())?;
    }
    if plan.rejoins > 0 {
        let mut raft = RaftCluster::start(binary, 1)?;
        rejoins(&mut raft, plan).with_context(|| raft.cluster.logs())?;
    }
    if plan.rows > 0 {
        let mut raft = RaftCluster::start(binary, 1)?;
        let [insert, index] =
            raft.insert_and_index(plan.rows).with_context(|| raft.cluster.logs())?;
        println!("{} rows: INSERT {insert:.1?}, CREATE INDEX {index:.1?}, no election", plan.rows);
    }
    match pgbench {
        Some(_) if plan.runs == 0 => {}
        Some(pgbench) => transactions(binary, pgbench, plan)?,
        None => println!("transactions: skipped, pgbench is not installed"),
    }
    if plan.groups > 0 {
        idle(binary, plan)?;
    }
    Ok(())
}

fn start(binary: &Path, n_shards: u32) -> Result<(ClusterServer, Target)> {
    let options =
        ClusterOptions { binary: binary.into(), ..ClusterOptions::new(n_shards as usize, 1)? };
    let cluster = ClusterServer::start_with(options)?;
    let target = cluster.target(1)?;
    Ok((cluster, target))
}

/// Records some times, and returns their median and maximum as text.
fn summary(what: &str, times: &[Duration]) -> String {
    let mut seconds: Vec<f64> = times.iter().map(Duration::as_secs_f64).collect();
    let maximum = seconds.iter().copied().fold(0.0, f64::max);
    let median = median(&mut seconds);
    results::duration(what, median, maximum);
    format!("median {median:.2} s, maximum {maximum:.2} s of {}", times.len())
}

fn failovers(raft: &mut RaftCluster, plan: &Plan) -> Result<()> {
    for (name, fault, with_meta, n_times) in [
        ("shard leader killed", Fault::Kill, false, plan.kills),
        ("shard leader frozen", Fault::Freeze, false, plan.faults),
        ("shard leader and meta leader killed", Fault::Kill, true, plan.faults),
        ("shard leader and meta leader frozen", Fault::Freeze, true, plan.faults),
    ] {
        let waits = (0..n_times).map(|_| raft.fail_over(fault, with_meta));
        let waits = waits.collect::<Result<Vec<_>>>().context(name)?;
        if !waits.is_empty() {
            println!("{name}, until the next acknowledged write: {}", summary(name, &waits));
        }
    }
    Ok(())
}

fn rejoins(raft: &mut RaftCluster, plan: &Plan) -> Result<()> {
    raft.fill(plan.megabytes)?;
    let rejoins = raft.kill_loaded_leader(plan.rejoins)?;
    println!(
        "rejoin of a loaded leader with {} MB: {}; {} full copies",
        plan.megabytes,
        summary("rejoin of a killed leader under load", &rejoins.times),
        rejoins.n_full_copies
    );
    Ok(())
}

/// Waits until the processes are idle. After a load or a new replica they compact for seconds,
/// which would count as a cost of the next run.
fn await_idle(cluster: &ClusterServer) -> Result<()> {
    const IDLE_CORES: f64 = 0.1;
    const WAIT_MAX: Duration = Duration::from_secs(120);
    let cpu_seconds = || -> Result<f64> {
        let of_node = |node| Ok(Times::of(cluster.process_id(node)?.context("it runs")?)?.own);
        cluster.nodes().map(of_node).sum()
    };
    let begun = Instant::now();
    loop {
        let before = cpu_seconds()?;
        thread::sleep(Duration::from_secs(1));
        if cpu_seconds()? - before < IDLE_CORES {
            return Ok(());
        }
        ensure!(begun.elapsed() < WAIT_MAX, "the cluster is still busy after {WAIT_MAX:?}");
    }
}

fn transactions(binary: &Path, pgbench: &Path, plan: &Plan) -> Result<()> {
    let (cluster, target) = start(binary, REPLICAS as u32)?;
    let mut client = Client::connect(&target)?;
    pgbench::fill(pgbench, &target, plan.scale)?;
    let mut rates = [Vec::new(), Vec::new()];
    let measure = || {
        await_idle(&cluster)?;
        pgbench::tpcb(pgbench, &target, plan.clients, plan.seconds)
    };
    for _ in 0..plan.runs {
        rates[0].push(measure()?);
        replicate(&mut client)?;
        rates[1].push(measure()?);
        client.simple("SELECT cortex.set_replication(1, 'async')")?;
        let leader = client.simple("SELECT leader FROM cortex.shards WHERE shard_id = 1")?.text();
        ensure!(leader == [[Some("1".to_owned())]], "unexpected leader: {leader:?}");
        for node in 2..=REPLICAS {
            client.simple(&format!("SELECT cortex.remove_replica(1, {node})"))?;
        }
    }
    let [alone, together] = rates.each_mut().map(|rates| median(rates));
    results::compare(
        "TPC-B (transactions/s)",
        ["one replica", "three replicas"],
        [alone, together],
        results::Better::Higher,
    );
    println!(
        "TPC-B, {} clients: {alone:.0}/s without replicas, {together:.0}/s with {REPLICAS}; ratio {:.2}",
        plan.clients,
        together / alone
    );
    Ok(())
}

/// Measures one process that follows one shard of each other process.
fn idle(binary: &Path, plan: &Plan) -> Result<()> {
    let (cluster, target) = start(binary, plan.groups + 1)?;
    let mut client = Client::connect(&target)?;
    let node = plan.groups + 1;
    let process = cluster.process_id(Node::Shard(node as usize))?.context("it runs")?;
    let used = || -> Result<f64> {
        thread::sleep(Duration::from_secs(2));
        let (since, before) = (Instant::now(), Times::of(process)?.own);
        thread::sleep(Duration::from_secs(plan.idle_seconds.into()));
        Ok((Times::of(process)?.own - before) / since.elapsed().as_secs_f64())
    };
    let alone = used()?;
    for shard in 1..=plan.groups {
        client.simple(&format!("SELECT cortex.add_replica({shard}, {node})"))?;
        client.simple(&format!("SELECT cortex.set_replication({shard}, 'raft')"))?;
    }
    let with_groups = used()?;
    println!(
        "{} idle groups cost their process {:.1} % of a core ({:.1} % without them)",
        plan.groups,
        with_groups * 100.0,
        alone * 100.0
    );
    Ok(())
}

//! `cargo xtask bench shuffle`: the CPU time of each process in a join on a non-shard key.

use std::{
    fs,
    path::Path,
    time::{Duration, Instant},
};

use anyhow::{Context, Result, ensure};
use clap::{Args, value_parser};
use cortex_sql_tests::{
    Client, ClusterServer,
    cluster::{ClusterOptions, Node},
};

use crate::{
    measure::{ServerProcesses, Usage, median},
    results::{self, Better},
};

const JOIN: &str = "SELECT count(*), sum(a.id - b.id) FROM a JOIN b USING (k)";

#[derive(Args)]
pub struct Plan {
    /// Rows of each of the two tables
    #[arg(long, default_value_t = 10_000_000, value_parser = value_parser!(u32).range(1..=i32::MAX.into()))]
    rows: u32,
    /// Numbers of shard processes
    #[arg(long, value_delimiter = ',', default_value = "2,4,8")]
    shards: Vec<usize>,
    /// Alternating runs of each cluster
    #[arg(long, default_value_t = 5, value_parser = value_parser!(u32).range(1..))]
    runs: u32,
}

struct Loaded {
    client: Client,
    /// The gateway, then the shards.
    processes: Vec<u32>,
    _cluster: ClusterServer,
}

/// One run of the join. Times are in seconds.
#[derive(Clone)]
struct Run {
    busiest: f64,
    gateway: f64,
    total: f64,
    wall: f64,
}

pub fn run(binary: &Path, plan: &Plan) -> Result<()> {
    let mut clusters = plan
        .shards
        .iter()
        .map(|n| Loaded::new(binary, *n, plan.rows))
        .collect::<Result<Vec<_>>>()?;
    // The gateway's peak memory covers the shuffles only if no other join ran before.
    let shuffled = measure(&mut clusters, "auto", plan)?;
    let gathered = measure(&mut clusters, "off", plan)?;
    for (at, n_shards) in plan.shards.iter().enumerate() {
        let label = format!("busiest process, {n_shards} shards (s of CPU)");
        results::compare(
            &label,
            ["in the gateway", "shuffled"],
            [gathered[at], shuffled[at]],
            Better::Lower,
        );
    }
    Ok(())
}

/// Prints the medians of each cluster, and returns those of their busiest processes.
fn measure(clusters: &mut [Loaded], mode: &str, plan: &Plan) -> Result<Vec<f64>> {
    let mut runs = vec![Vec::new(); clusters.len()];
    for _ in 0..plan.runs {
        for (cluster, runs) in clusters.iter_mut().zip(&mut runs) {
            runs.push(cluster.join(mode, plan.rows)?);
        }
    }
    let medians = clusters.iter().zip(runs).map(|(cluster, runs)| {
        let of = |figure: fn(&Run) -> f64| median(&mut Vec::from_iter(runs.iter().map(figure)));
        println!(
            "{} shards, cortex.shuffle = {mode}: {:.2} s; CPU {:.2} s, busiest process {:.2} s; gateway {:.1} % and at most {}",
            cluster.processes.len() - 1, of(|it| it.wall), of(|it| it.total), of(|it| it.busiest), of(|it| 100.0 * it.gateway / it.total), peak_memory(cluster.processes[0])?
        );
        Ok(of(|it| it.busiest))
    });
    medians.collect()
}

fn peak_memory(process: u32) -> Result<String> {
    let status = fs::read_to_string(format!("/proc/{process}/status"))?;
    Ok(status
        .lines()
        .find_map(|it| it.strip_prefix("VmHWM:"))
        .context("no peak memory")?
        .trim()
        .to_owned())
}

impl Loaded {
    fn new(binary: &Path, n_shards: usize, n_rows: u32) -> Result<Loaded> {
        let cluster = ClusterServer::start_with(ClusterOptions {
            binary: binary.to_owned(),
            ..ClusterOptions::new(n_shards, 1)?
        })?;
        let mut client = cluster.connect(1)?;
        client.set_read_timeout(Duration::from_secs(600))?;
        for (table, shift) in [("a", 0), ("b", n_rows / 3)] {
            client.simple(&format!(
                "CREATE TABLE {table} (id int, k bigint) WITH (shard_by = 'hash(id)')"
            ))?;
            // Each row has one match. Sparse keys need a real hash table.
            let rows = (0..n_rows)
                .map(|id| format!("{id}\t{}", u64::from((id + shift) % n_rows) * 1_000_003));
            client.copy_lines(&format!("COPY {table} FROM STDIN"), rows)?;
        }
        client.simple("SET cortex.column_memory = '1GB'; ANALYZE")?;
        let nodes = [Node::Gateway(1)].into_iter().chain((1..=n_shards).map(Node::Shard));
        let processes = nodes
            .map(|it| cluster.process_id(it)?.context("a process has ended"))
            .collect::<Result<_>>()?;
        let mut loaded = Loaded { client, processes, _cluster: cluster };
        // The first scans fill the column cache.
        for _ in 0..2 {
            loaded.join("auto", n_rows)?;
        }
        for process in &loaded.processes {
            ServerProcesses::of(*process).wait_until_idle()?;
        }
        Ok(loaded)
    }

    fn join(&mut self, mode: &str, n_rows: u32) -> Result<Run> {
        self.client.simple(&format!("SET cortex.shuffle = {mode}"))?;
        let usage =
            || self.processes.iter().map(|it| Usage::of(&[*it])).collect::<Result<Vec<_>>>();
        let (before, since) = (usage()?, Instant::now());
        let found = self.client.simple(JOIN)?.text();
        let wall = since.elapsed().as_secs_f64();
        ensure!(
            found == [[Some(n_rows.to_string()), Some("0".to_owned())]],
            "the join returned {found:?}"
        );
        let times =
            Vec::from_iter(usage()?.iter().zip(&before).map(|(after, before)| after.since(before)));
        Ok(Run {
            busiest: times.iter().copied().fold(0.0, f64::max),
            gateway: times[0],
            total: times.iter().sum(),
            wall,
        })
    }
}

//! Kills all processes at once during load and moves, and restarts them in any order. The cluster
//! must recover without data loss or operator action.

use std::{
    thread,
    time::{Duration, Instant},
};

use anyhow::{Context, Result, ensure};
use cortex_sql_tests::{
    ClusterServer,
    cluster::{Node, terminate},
    patience::await_value,
    transfers::Bank,
};
use rand::{RngExt, SeedableRng, rngs::StdRng, seq::SliceRandom};

use super::chaos::last_move;

const BANK: Bank = Bank { branches: 30 };
const ROUNDS: u64 = 3;
/// Maximum time for an interrupted move to finish, on a busy machine.
const MOVE_TIMEOUT: Duration = Duration::from_secs(60);
/// Longer than a process attempts a switchover at shutdown.
const STOP_TIMEOUT: Duration = Duration::from_secs(30);
const POLL: Duration = Duration::from_millis(100);

#[test]
fn a_cluster_that_lost_its_power_comes_back_by_itself() -> Result<()> {
    let _alone = super::alone();
    let seed: u64 = rand::random::<u16>().into();
    let seed =
        std::env::var("CORTEX_CHAOS_SEED").ok().and_then(|it| it.parse().ok()).unwrap_or(seed);
    println!("CORTEX_CHAOS_SEED={seed}");
    let mut random = StdRng::seed_from_u64(seed);
    let mut cluster = ClusterServer::start(3, 2)?;
    super::under_load(&mut cluster, BANK, |cluster| {
        for round in 0..ROUNDS {
            let (from, to) = (round % 3 + 1, (round + 1) % 3 + 1);
            let slots = BANK.slots(&mut cluster.connect(1)?, from)?;
            let sql =
                format!("SELECT cortex.move_slots('accounts', {from}, {to}, '{slots}', false)");
            cluster.connect(1)?.simple(&sql)?;
            thread::sleep(Duration::from_millis(random.random_range(0..900)));
            let mut nodes: Vec<Node> = cluster.nodes().collect();
            nodes.shuffle(&mut random);
            for node in &nodes {
                cluster.kill(*node)?;
            }
            nodes.shuffle(&mut random);
            println!("back in this order: {nodes:?}");
            for node in &nodes {
                cluster.launch(*node)?;
                thread::sleep(Duration::from_millis(random.random_range(0..150)));
            }
            for node in &nodes {
                cluster.wait_ready(*node)?;
            }
            ends(cluster).with_context(|| format!("round {round}"))?;
        }
        Ok(())
    })?;
    cluster.stop_all()
}

/// Simulates a shutdown of all hosts: each process attempts a switchover to processes that are also
/// stopping.
#[test]
#[ignore = "slow: part of .ci/nightly"]
fn a_cluster_that_is_stopped_at_once_comes_back() -> Result<()> {
    let _alone = super::alone();
    let mut cluster = ClusterServer::start(3, 1)?;
    let mut client = cluster.connect(1)?;
    client.simple("CREATE TABLE t (id serial PRIMARY KEY) WITH (shard_by = 'hash(id)')")?;
    for (shard, node) in [(1, 2), (2, 1), (3, 1), (3, 2)] {
        client.simple(&format!("SELECT cortex.add_replica({shard}, {node})"))?;
    }
    client.simple("SELECT cortex.set_replication(3, 'raft')")?;
    for round in 1..=ROUNDS {
        client.simple("INSERT INTO t SELECT FROM generate_series(1, 50)")?;
        let nodes: Vec<Node> = cluster.nodes().collect();
        for node in &nodes {
            terminate(cluster.process_id(*node)?.context("it runs")?)?;
        }
        for _ in &nodes {
            let since = Instant::now();
            let (node, status) = loop {
                match cluster.ended()? {
                    Some(ended) => break ended,
                    None => ensure!(since.elapsed() < STOP_TIMEOUT, "{}", cluster.logs()),
                }
                thread::sleep(POLL);
            };
            ensure!(status.success(), "{node}: {status}: {}", cluster.logs());
        }
        for node in &nodes {
            cluster.launch(*node)?;
        }
        for node in &nodes {
            cluster.wait_ready(*node)?;
        }
        client = cluster.connect(1)?;
        let expected = (round * 50).to_string();
        await_value(&mut client, "SELECT count(*) FROM t", &expected)
            .with_context(|| cluster.logs())?;
    }
    Ok(())
}

/// Checks that the last move finishes without operator action.
fn ends(cluster: &ClusterServer) -> Result<()> {
    let since = Instant::now();
    loop {
        let last = last_move(cluster);
        match &last {
            Ok(last) if last.phase == "done" => return Ok(()),
            Ok(last) => {
                let is_over = matches!(last.phase.as_str(), "failed" | "aborted" | "stopped");
                ensure!(!is_over, "it ended as {last:?}");
            }
            Err(_) => {}
        }
        ensure!(since.elapsed() < MOVE_TIMEOUT, "it does not end: {last:?}");
        thread::sleep(POLL);
    }
}

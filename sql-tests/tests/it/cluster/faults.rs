//! Tests of failover after leaders are killed, paused and partitioned. With synchronous followers,
//! no acknowledged write is lost, duplicated or reordered, and all replicas converge.
//!
//! `CORTEX_FAULTS` sets the repetitions of each fault. Needs network namespaces, like `network`.

use std::{
    sync::atomic::{AtomicBool, Ordering},
    thread,
    time::{Duration, Instant},
};

use anyhow::{Context, Result, anyhow, ensure};
use cortex_sql_tests::{
    Client, ClusterServer, SetAtEnd,
    client::Target,
    cluster::Node,
    histories::{self, History},
    patience::await_value,
    transfers::Bank,
};
use rand::{RngExt, SeedableRng, rngs::StdRng};

use super::network::{Cut, Network};

const BANK: Bank = Bank { branches: 12 };
const SHARDS: u32 = 3;
const WRITERS: i64 = 3;

/// Load before and during a fault.
const RUN: Duration = Duration::from_millis(700);

/// Until replicas have elected another leader, on a busy machine.
const ELECTION_MAX: Duration = Duration::from_secs(15);

#[derive(Clone, Copy, Debug)]
enum Fault {
    Kill,
    /// The process is paused and later resumes unaware.
    Stop,
    Cut(Cut),
    /// No fault: a switchover.
    HandOver,
}

const FAULTS: [Fault; 6] = [
    Fault::Kill,
    Fault::Stop,
    Fault::Cut(Cut::Both),
    Fault::Cut(Cut::ToNode),
    Fault::Cut(Cut::FromNode),
    Fault::HandOver,
];

/// The process that leads a shard.
pub(super) fn leader(client: &mut Client, shard: u32) -> Result<Node> {
    let sql = format!(
        "SELECT node_id FROM cortex.replicas WHERE shard_id = {shard} AND role <> 'follower'"
    );
    let rows = client.simple(&sql)?.text();
    let node = rows.first().and_then(|row| row[0].as_deref()).context("a leader")?;
    Ok(Node::Shard(node.parse()?))
}

/// How the next leader is chosen.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Mode {
    /// An operator promotes it.
    Async,
    /// The replicas elect it.
    Raft,
}

/// Waits until a shard has another leader.
fn await_leader(client: &mut Client, shard: u32, before: Node) -> Result<()> {
    let since = Instant::now();
    // During the change, no replica reports itself as leader.
    while leader(client, shard).map_or(true, |now| now == before) {
        ensure!(since.elapsed() < ELECTION_MAX, "shard {shard} has no other leader");
        thread::sleep(Duration::from_millis(20));
    }
    println!("another one leads after {:?}", since.elapsed());
    Ok(())
}

/// Injects one fault, waits for the promotion, and restores the affected process.
fn disturb(
    cluster: &mut ClusterServer,
    network: &Network,
    (fault, mode): (Fault, Mode),
    shard: u32,
) -> Result<()> {
    let mut client = cluster.connect(1)?;
    let node = leader(&mut client, shard)?;
    println!("{fault:?}: {node}, which leads shard {shard}");
    match fault {
        Fault::Kill => cluster.kill(node)?,
        Fault::Stop => cluster.signal(node, "STOP")?,
        Fault::Cut(cut) => network.cut(node, Some(cut))?,
        Fault::HandOver => {}
    }
    match (mode, fault) {
        (Mode::Async, _) | (Mode::Raft, Fault::HandOver) => {
            let promoted = client.simple(&format!("SELECT cortex.promote({shard})"));
            promoted.with_context(|| format!("{fault:?} of {node}"))?;
        }
        (Mode::Raft, _) => await_leader(&mut client, shard, node)?,
    }
    thread::sleep(RUN);
    match fault {
        Fault::Kill => cluster.restart(node)?,
        Fault::Stop => cluster.signal(node, "CONT")?,
        Fault::Cut(_) => network.cut(node, None)?,
        Fault::HandOver => {}
    }
    // Under load, followers apply in batches, so all of them may never be current together.
    let lagging = "SELECT count(*) FROM cortex.replicas WHERE lag_seconds > 0.3 OR lag_bytes IS NULL \
                   AND role = 'follower' OR state <> 'up'";
    let since = Instant::now();
    await_value(&mut client, lagging, "0")?;
    println!("all follow after {:?}", since.elapsed());
    Ok(())
}

#[test]
#[ignore = "slow: part of .ci/nightly"]
fn what_followers_confirmed_outlives_every_fault() -> Result<()> {
    survive(Mode::Async)
}

#[test]
fn replicas_elect_a_leader_after_every_fault() -> Result<()> {
    survive(Mode::Raft)
}

fn survive(mode: Mode) -> Result<()> {
    let _alone = super::alone();
    let name = if mode == Mode::Raft { "r" } else { "f" };
    let Some(network) = Network::make(name, SHARDS as usize)? else { return Ok(()) };
    let mut cluster = network.start(2)?;
    let mut client = cluster.connect(1)?;
    for shard in 1..=SHARDS {
        for behind in 0..SHARDS - 1 {
            let node = (shard + behind) % SHARDS + 1;
            client.simple(&format!("SELECT cortex.add_replica({shard}, {node})"))?;
        }
    }
    match mode {
        Mode::Async => {
            client.simple("ALTER SYSTEM SET synchronous_standby_names = 'ANY 1 (*)'")?;
        }
        Mode::Raft => {
            for shard in 1..=SHARDS {
                client.simple(&format!("SELECT cortex.set_replication({shard}, 'raft')"))?;
            }
        }
    }
    histories::create(&mut client)?;
    let gateways: Vec<Target> = (1..=2).map(|n| cluster.target(n)).collect::<Result<_>>()?;
    let n_times: usize = match std::env::var("CORTEX_FAULTS") {
        Ok(text) => text.parse().context("CORTEX_FAULTS is not a number")?,
        Err(_) => 1,
    };
    let seed = std::env::var("CORTEX_CHAOS_SEED").ok().and_then(|it| it.parse().ok());
    let seed: u64 = seed.unwrap_or_else(rand::random);
    println!("CORTEX_CHAOS_SEED={seed}");
    let mut random = StdRng::seed_from_u64(seed);
    let mut written: Vec<History> = (0..WRITERS).map(|_| History::default()).collect();
    let stop = AtomicBool::new(false);
    thread::scope(|scope| -> Result<()> {
        let _end = SetAtEnd(&stop);
        let writers: Vec<_> = written
            .iter_mut()
            .zip(1..)
            .map(|(history, n)| {
                let (gateways, stop) = (&gateways, &stop);
                scope.spawn(move || histories::write(gateways, n, stop, history))
            })
            .collect();
        let disturbed = super::under_load(&mut cluster, BANK, |cluster| {
            for fault in FAULTS.repeat(n_times) {
                thread::sleep(RUN);
                disturb(cluster, &network, (fault, mode), random.random_range(1..=SHARDS))?;
            }
            Ok(())
        });
        stop.store(true, Ordering::Relaxed);
        for writer in writers {
            writer.join().map_err(|_| anyhow!("a writer panicked"))??;
        }
        disturbed.map(drop)
    })?;
    let n_done: usize = written.iter().map(History::n_done).sum();
    println!("{n_done} writes of registers, lists and the set acknowledged");
    ensure!(n_done > 100, "{n_done} writes");
    for gateway in 1..=2 {
        let checked = histories::check(&mut cluster.connect(gateway)?, &written);
        checked.with_context(|| format!("gateway {gateway}: {}", cluster.logs()))?;
    }
    for shard in 1..=SHARDS {
        let equal = format!("SELECT count(*) FROM cortex.verify_replicas({shard}) WHERE is_equal");
        await_value(&mut client, &equal, &SHARDS.to_string())?;
    }
    Ok(())
}

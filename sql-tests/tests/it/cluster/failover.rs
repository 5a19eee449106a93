//! Clients and starting processes during a failover: a frozen leader costs as little as a dead one.

use std::{
    thread,
    time::{Duration, Instant},
};

use anyhow::{Context, Result, ensure};
use cortex_sql_tests::{
    Client, ClusterServer,
    cluster::Node,
    patience::{await_value, insist},
};

use super::fencing::{META_FOLLOWERS, await_followers, start, value};

/// Allows for a busy machine, and is far below the transport's keep-alive timeout of 22 s.
const FAILOVER_MAX: Duration = Duration::from_secs(12);

/// The promised time to the next write, on a machine that is not overloaded.
const FAILOVER_TARGET: Duration = Duration::from_secs(5);

#[derive(Clone, Copy, Debug)]
enum Fault {
    Kill,
    Freeze,
}

/// Returns the process that leads a shard.
fn leader(cluster: &ClusterServer, client: &mut Client, shard: u32) -> Result<Node> {
    let sql =
        format!("SELECT address FROM cortex.replicas WHERE shard_id = {shard} AND role = 'leader'");
    let address = value(client, &sql)?;
    let mut nodes = cluster.nodes();
    nodes.find(|node| cluster.address(*node).is_ok_and(|it| it == address)).context(address)
}

/// Fails the leaders of `shards` at the same time. Returns the time to the next write.
fn fail_over(cluster: &mut ClusterServer, fault: Fault, shards: &[u32]) -> Result<Duration> {
    let mut client = cluster.connect(1)?;
    let leaders = shards.iter().map(|shard| leader(cluster, &mut client, *shard));
    let leaders: Vec<Node> = leaders.collect::<Result<_>>()?;
    let since = Instant::now();
    for node in &leaders {
        match fault {
            Fault::Kill => cluster.kill(*node)?,
            Fault::Freeze => cluster.signal(*node, "STOP")?,
        }
    }
    insist(&mut client, "INSERT INTO t DEFAULT VALUES", FAILOVER_MAX)?;
    let elapsed = since.elapsed();
    client.simple("COMMENT ON TABLE t IS 'x'; COMMENT ON TABLE t IS NULL")?;
    println!("{fault:?} {leaders:?}: write after {elapsed:?}, DDL after {:?}", since.elapsed());
    ensure!(since.elapsed() < FAILOVER_MAX, "{fault:?} {leaders:?}: {:?}", since.elapsed());
    for node in leaders {
        match fault {
            Fault::Kill => cluster.restart(node)?,
            Fault::Freeze => cluster.signal(node, "CONT")?,
        }
    }
    shards.iter().try_for_each(|shard| await_followers(&mut client, *shard))?;
    Ok(elapsed)
}

#[test]
#[ignore = "slow: part of .ci/nightly"]
fn frozen_meta_and_shard_leaders_are_replaced_and_advisory_locks_survive() -> Result<()> {
    let _alone = super::alone();
    let mut cluster = start(3, 3, 2)?;
    let (mut holder, mut other) = (cluster.connect(1)?, cluster.connect(2)?);
    holder.simple("CREATE TABLE t (id serial PRIMARY KEY)")?;
    holder.simple("SELECT pg_advisory_lock(7)")?;
    fail_over(&mut cluster, Fault::Freeze, &[0, 1]).with_context(|| cluster.logs())?;
    // The other gateway sees the lock only if the new leader has it.
    let held = "SELECT count(*) FROM pg_locks WHERE locktype = 'advisory' AND granted";
    await_value(&mut other, held, "1")?;
    ensure!(value(&mut holder, "SELECT pg_advisory_unlock(7)")? == "t");
    Ok(())
}

#[test]
#[ignore = "measures time, so it needs an idle machine"]
fn next_write_follows_every_failover_within_five_seconds() -> Result<()> {
    let _alone = super::alone();
    let mut cluster = start(3, 3, 1)?;
    cluster.connect(1)?.simple("CREATE TABLE t (id serial PRIMARY KEY)")?;
    for fault in [Fault::Kill, Fault::Freeze] {
        for shards in [&[1][..], &[0, 1], &[0, 1]] {
            let elapsed = fail_over(&mut cluster, fault, shards).with_context(|| cluster.logs())?;
            ensure!(elapsed < FAILOVER_TARGET, "{fault:?} {shards:?}: {elapsed:?}");
        }
    }
    Ok(())
}

#[test]
fn ddl_waits_through_elections() -> Result<()> {
    let _alone = super::alone();
    let mut cluster = start(3, 3, 1)?;
    let mut client = cluster.connect(1)?;
    client.simple("CREATE TABLE t (id int PRIMARY KEY)")?;
    cluster.kill(Node::Shard(1))?;
    client.simple("CREATE INDEX ON t (id)").context("without a shard leader")?;
    cluster.kill(Node::Meta)?;
    client.simple("ALTER TABLE t ADD COLUMN v int").context("without a meta leader")?;
    client.simple("INSERT INTO t VALUES (1, 2)")?;
    Ok(())
}

#[test]
fn starting_gateway_waits_through_a_meta_election() -> Result<()> {
    let _alone = super::alone();
    let mut cluster = start(3, 1, 1)?;
    let gateway = Node::Gateway(1);
    cluster.stop(gateway)?;
    let count_joins = |cluster: &ClusterServer| cluster.log(gateway).matches("of cluster").count();
    let n_joins = count_joins(&cluster);
    // The frozen shard delays the gateway's start for 2 s after it has joined.
    cluster.signal(Node::Shard(1), "STOP")?;
    cluster.launch(gateway)?;
    let since = Instant::now();
    while count_joins(&cluster) == n_joins {
        ensure!(since.elapsed() < FAILOVER_MAX, "the gateway did not join: {}", cluster.logs());
        thread::sleep(Duration::from_millis(10));
    }
    // The election cannot end before the gateway needs the meta leader again.
    cluster.signal(META_FOLLOWERS[0], "STOP")?;
    cluster.kill(Node::Meta)?;
    thread::sleep(Duration::from_millis(2500));
    cluster.signal(META_FOLLOWERS[0], "CONT")?;
    cluster.signal(Node::Shard(1), "CONT")?;
    cluster.wait_ready(gateway)?;
    cluster.connect(1)?.simple("CREATE TABLE t (id int PRIMARY KEY)")?;
    Ok(())
}

//! A cluster of the release before becomes one of this, process by process, while clients go on.
//!
//! `CORTEX_RELEASE_BEFORE` names the binary of that release, which `.ci/nightly` builds. Without it
//! these tests say that they were skipped.

use std::{
    path::{Path, PathBuf},
    sync::atomic::{AtomicBool, Ordering},
    thread,
};

use anyhow::{Context, Result, anyhow, ensure};
use cortex_sql_tests::{
    Client, ClusterServer,
    client::Target,
    cluster::{ClusterOptions, Node},
    patience::await_value,
    server,
    transfers::Bank,
};

use super::{chaos::move_slots, kills::eventually, recovery::replicate};

const BANK: Bank = Bank { branches: 20 };
const N_SHARDS: usize = 3;

/// As docs/operations.md says.
const ORDER: [Node; 8] = [
    Node::MetaFollower(1),
    Node::MetaFollower(2),
    Node::Meta,
    Node::Shard(1),
    Node::Shard(2),
    Node::Shard(3),
    Node::Gateway(1),
    Node::Gateway(2),
];

/// Followers of each shard. Shard 3 is always asynchronous.
const FOLLOWERS: [&[u32]; N_SHARDS] = [&[2, 3], &[1, 3], &[1]];

/// Whoever restarts the next process waits for that.
const LAGGING: &str = "SELECT count(*) FROM cortex.replicas WHERE state <> 'up' OR \
                       role = 'follower' AND lag_bytes IS DISTINCT FROM 0";

fn release_before() -> Option<PathBuf> {
    let binary = std::env::var_os("CORTEX_RELEASE_BEFORE").map(PathBuf::from);
    if binary.is_none() {
        println!("skipped: CORTEX_RELEASE_BEFORE names no binary of the release before");
    }
    binary
}

#[test]
fn a_cluster_is_upgraded_while_it_serves() -> Result<()> {
    let Some(before) = release_before() else { return Ok(()) };
    let _alone = super::alone();
    let mut cluster = upgrade(&before, &ORDER, "raft")?;
    // What only this release knows may be stored by now, so the one before is told to stay away.
    let refused = cluster.replace(Node::Shard(1), &before);
    let reason = format!("{:#}", refused.err().context("the release before has joined")?);
    ensure!(reason.contains("the cluster is at version 11 of the shard protocol"), "{reason}");
    cluster.replace(Node::Shard(1), &server::binary()?)?;
    await_value(&mut cluster.connect(1)?, LAGGING, "0").with_context(|| cluster.logs())
}

/// Any order works, and until the last process is replaced each can go back.
#[test]
fn a_cluster_is_upgraded_in_the_reverse_order() -> Result<()> {
    let Some(before) = release_before() else { return Ok(()) };
    let _alone = super::alone();
    let mut order = ORDER;
    order.reverse();
    upgrade(&before, &order, "async").map(drop)
}

/// Replaces each process of a cluster of the release before. Statements go on meanwhile.
fn upgrade(before: &Path, order: &[Node], mode: &str) -> Result<ClusterServer> {
    let binary = before.to_owned();
    let options = ClusterOptions { binary, n_metas: 3, ..ClusterOptions::new(N_SHARDS, 2)? };
    let mut cluster = ClusterServer::start_with(options)?;
    let mut client = cluster.connect(1)?;
    for (shard, followers) in (1..).zip(FOLLOWERS) {
        replicate(&mut client, shard, followers, if followers.len() > 1 { mode } else { "async" })?;
    }
    replicate(&mut client, 0, &[], mode)?;
    client.simple("CREATE TABLE t (id serial PRIMARY KEY, c int) WITH (shard_by = 'hash(id)')")?;
    await_value(&mut client, LAGGING, "0").with_context(|| cluster.logs())?;
    drop(client);
    let mut written = 0;
    super::under_load(&mut cluster, BANK, |cluster| {
        for (n, node) in order.iter().enumerate() {
            written += replace(cluster, *node, &server::binary()?)
                .with_context(|| format!("replacing {node}"))?;
            if n == 3 {
                // The release before once more: nothing is there yet that it does not know.
                written += replace(cluster, *node, before).context("going back")?;
                written += replace(cluster, *node, &server::binary()?)?;
                let slots = BANK.slots(&mut cluster.connect(1)?, 1)?;
                move_slots(cluster, "accounts", 1, 2, Some(&slots), None)?;
            }
            let create = format!("CREATE TABLE made_{n} (id int PRIMARY KEY)");
            eventually(&mut cluster.connect(2)?, &create)?;
            eventually(&mut cluster.connect(1)?, &format!("INSERT INTO made_{n} VALUES (1)"))?;
        }
        Ok(())
    })?;
    let mut client = cluster.connect(1)?;
    await_value(&mut client, "SELECT count(*) FROM t", &written.to_string())?;
    let agreed = "SELECT count(*) FROM cortex.nodes WHERE newest_protocol = 11 AND \
                  cluster_protocol = 11 AND state = 'up'";
    await_value(&mut client, agreed, &order.len().to_string()).with_context(|| cluster.logs())?;
    for (shard, followers) in (1..).zip(FOLLOWERS) {
        let equal = format!("SELECT count(*) FROM cortex.verify_replicas({shard}) WHERE is_equal");
        await_value(&mut client, &equal, &(followers.len() + 1).to_string())?;
    }
    Ok(cluster)
}

/// Replaces one process. No statement of a client fails meanwhile whose own gateway stays; returns
/// how many rows they wrote.
fn replace(cluster: &mut ClusterServer, node: Node, binary: &Path) -> Result<usize> {
    println!("{node} becomes {}", binary.display());
    let gateway = if node == Node::Gateway(1) { 2 } else { 1 };
    let (target, is_over) = (cluster.target(gateway)?, AtomicBool::new(false));
    thread::scope(|scope| {
        let writer = scope.spawn(|| write(&target, &is_over));
        let replaced = cluster
            .replace(node, binary)
            .and_then(|()| await_value(&mut Client::connect(&target)?, LAGGING, "0"));
        is_over.store(true, Ordering::Relaxed);
        let written = writer.join().map_err(|_| anyhow!("the writer panicked"))?;
        replaced.and(written)
    })
}

fn write(target: &Target, is_over: &AtomicBool) -> Result<usize> {
    let mut client = Client::connect(target)?;
    let mut n = 0;
    while !is_over.load(Ordering::Relaxed) {
        client.simple("INSERT INTO t (c) VALUES (1)")?;
        client.simple("SELECT count(*), max(c) FROM t WHERE c > 0")?;
        n += 1;
    }
    Ok(n)
}

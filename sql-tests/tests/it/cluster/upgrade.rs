//! Tests a rolling upgrade from the previous release under load.
//!
//! `CORTEX_RELEASE_BEFORE` names the binary of that release, which `.ci/nightly` builds.

use std::{
    path::{Path, PathBuf},
    sync::atomic::{AtomicBool, Ordering},
    thread,
};

use anyhow::{Context, Result, anyhow, ensure};
use cortex_shard_api::version::VERSION;
use cortex_sql_tests::{
    Client, ClusterServer,
    client::Target,
    cluster::{ClusterOptions, Node},
    patience::{await_value, insist},
    raft::RaftCluster,
    server,
    transfers::Bank,
};

use super::{
    chaos::move_slots,
    fencing::META_FOLLOWERS,
    kills::eventually,
    recovery::{PATIENCE, replicate},
};
use crate::{
    locks::refused,
    logical_replication::pgoutput::{create_slot, get_changes, row_changes},
};

const BANK: Bank = Bank { branches: 20 };
const N_SHARDS: usize = 3;

const PUBLISH: &str = "CREATE PUBLICATION p FOR TABLE t";

/// The upgrade order of docs/operations.md.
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

/// Counts lagging replicas. The next restart waits until there are none.
const LAGGING: &str = "SELECT count(*) FROM cortex.replicas WHERE state <> 'up' OR \
                       role = 'follower' AND lag_bytes IS DISTINCT FROM 0";

fn release_before() -> Result<PathBuf> {
    let binary = std::env::var_os("CORTEX_RELEASE_BEFORE").map(PathBuf::from);
    binary.context("set CORTEX_RELEASE_BEFORE to the binary of the previous release")
}

#[test]
#[ignore = "needs the previous release: part of .ci/nightly"]
fn a_cluster_is_upgraded_while_it_serves() -> Result<()> {
    let before = release_before()?;
    let _alone = super::alone();
    let mut cluster = upgrade(&before, &ORDER, "raft")?;
    // Data in the new format may exist by now, so the previous release is rejected.
    let refused = cluster.replace(Node::Shard(1), &before);
    let reason = format!("{:#}", refused.err().context("the release before has joined")?);
    ensure!(
        reason.contains(&format!("the cluster is at version {VERSION} of the shard protocol")),
        "{reason}"
    );
    cluster.replace(Node::Shard(1), &server::binary()?)?;
    await_value(&mut cluster.connect(1)?, LAGGING, "0").with_context(|| cluster.logs())
}

/// Any order works, and each process can be downgraded until the last one is upgraded.
#[test]
#[ignore = "needs the previous release: part of .ci/nightly"]
fn a_cluster_is_upgraded_in_the_reverse_order() -> Result<()> {
    let before = release_before()?;
    let _alone = super::alone();
    let mut order = ORDER;
    order.reverse();
    upgrade(&before, &order, "async").map(drop)
}

/// A leader of the previous release may hold an uncommitted entry. That entry is no acknowledged
/// commit, so the old leader must give it up, and not report its new leader as outdated.
#[test]
#[ignore = "needs the previous release: part of .ci/nightly"]
fn old_leaders_with_uncommitted_entries_rejoin_after_an_upgrade() -> Result<()> {
    let _alone = super::alone();
    let mut raft = RaftCluster::start(&release_before()?, 1)?;
    raft.client.simple("BEGIN; INSERT INTO events VALUES (-1)")?;
    let shards = [Node::Shard(2), Node::Shard(3), Node::Shard(1)];
    shards[..2].iter().try_for_each(|node| raft.cluster.kill(*node))?;
    ensure!(raft.client.simple("COMMIT").is_err(), "a commit succeeded without a quorum");
    raft.cluster.kill(Node::Shard(1))?;
    for node in [Node::Meta, Node::Gateway(1), shards[0], shards[1]] {
        raft.cluster.replace(node, &server::binary()?)?;
    }
    rejoin(&mut raft.cluster, Node::Shard(1), 1, "INSERT INTO events DEFAULT VALUES")?;
    drop(raft);

    let binary = release_before()?;
    let options = ClusterOptions { binary, n_metas: 3, ..ClusterOptions::new(1, 1)? };
    let mut cluster = ClusterServer::start_with(options)?;
    let mut client = cluster.connect(1)?;
    replicate(&mut client, 0, &[], "raft")?;
    await_value(&mut client, LAGGING, "0")?;
    META_FOLLOWERS.into_iter().try_for_each(|node| cluster.kill(node))?;
    // The previous release may acknowledge this statement.
    drop(client.simple("CREATE TABLE uncommitted (id int PRIMARY KEY)"));
    for node in [Node::Meta, Node::Gateway(1), Node::Shard(1)] {
        cluster.kill(node)?;
    }
    for node in META_FOLLOWERS.into_iter().chain([Node::Shard(1), Node::Gateway(1)]) {
        cluster.replace(node, &server::binary()?)?;
    }
    rejoin(&mut cluster, Node::Meta, 0, "CREATE TABLE IF NOT EXISTS t (id int PRIMARY KEY)")
}

/// Upgrades the old leader of a shard after its new leader has committed `write`.
fn rejoin(cluster: &mut ClusterServer, old_leader: Node, shard: u32, write: &str) -> Result<()> {
    let mut client = cluster.connect(1)?;
    insist(&mut client, write, PATIENCE).with_context(|| cluster.logs())?;
    cluster.replace(old_leader, &server::binary()?)?;
    await_value(&mut client, LAGGING, "0").with_context(|| cluster.logs())?;
    let voters = format!("SELECT count(*) FROM cortex.replicas WHERE shard_id = {shard} AND votes");
    await_value(&mut client, &voters, "3")?;
    ensure!(!cluster.logs().contains("is outdated"), "{}", cluster.logs());
    Ok(())
}

/// Upgrades each process of a cluster of the previous release under load.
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
                refuse_replication(&mut cluster.connect(2)?)?;
                // Downgrade again: no data in the new format exists yet.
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
    let agreed = &format!(
        "SELECT count(*) FROM cortex.nodes WHERE newest_protocol = {VERSION} AND \
         cluster_protocol = {VERSION} AND state = 'up'"
    );
    await_value(&mut client, agreed, &order.len().to_string()).with_context(|| cluster.logs())?;
    for (shard, followers) in (1..).zip(FOLLOWERS) {
        let equal = format!("SELECT count(*) FROM cortex.verify_replicas({shard}) WHERE is_equal");
        await_value(&mut client, &equal, &(followers.len() + 1).to_string())?;
    }
    client.simple(PUBLISH)?;
    create_slot(&mut client, "s")?;
    client.simple("UPDATE t SET c = 2")?;
    ensure!(row_changes(&get_changes(&mut client, "s", "p")?).len() == written);
    Ok(cluster)
}

/// Processes of the previous release would ignore publications and slots, and run no worker.
fn refuse_replication(client: &mut Client) -> Result<()> {
    for sql in [
        PUBLISH,
        "SELECT pg_create_logical_replication_slot('s', 'pgoutput')",
        "CREATE SUBSCRIPTION s CONNECTION 'host=127.0.0.1' PUBLICATION p WITH (connect = false)",
    ] {
        // Only a gateway of the previous release gives the last two codes.
        let code = refused(client, sql)?;
        ensure!(["55000", "0A000", "42883"].contains(&code.as_str()), "{sql}: {code}");
    }
    Ok(())
}

/// Replaces one process. No statement may fail on the other gateways. Returns the number of rows
/// written meanwhile.
fn replace(cluster: &mut ClusterServer, node: Node, binary: &Path) -> Result<usize> {
    println!("{node} becomes {}", binary.display());
    let gateway = if node == Node::Gateway(1) { 2 } else { 1 };
    let (target, is_over) = (cluster.target(gateway)?, AtomicBool::new(false));
    thread::scope(|scope| {
        let writer = scope.spawn(|| write(&target, &is_over));
        let replaced = cluster.replace(node, binary).and_then(|()| {
            let mut client = Client::connect(&target)?;
            await_value(&mut client, LAGGING, "0").with_context(|| {
                format!("{:?}", client.simple("SELECT * FROM cortex.replicas").map(|it| it.text()))
            })
        });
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

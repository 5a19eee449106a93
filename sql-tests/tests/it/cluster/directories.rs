//! A missing or outdated directory stops its replica and erases no other one.

use std::{fs, path::Path, process::Command, thread, time::Duration};

use anyhow::{Context, Result, ensure};
use cortex_sql_tests::{
    Client, ClusterServer,
    cluster::{ClusterOptions, Node},
    patience::{await_value, insist},
};

use super::recovery::{PATIENCE, await_log, follow_runbook, replicate, value};

/// Longer than a process takes to store the positions of its replicas.
const REPORTED: Duration = Duration::from_millis(1500);

/// Longer than an election.
const ELECTION: Duration = Duration::from_millis(3500);

const SHARDS: [Node; 3] = [Node::Shard(1), Node::Shard(2), Node::Shard(3)];
const COUNT: &str = "SELECT count(*) FROM t";

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Damage {
    Missing,
    CopiedWhileStopped,
    CopiedWhileRunning,
}

fn insert(client: &mut Client, n_rows: usize) -> Result<()> {
    let sql = format!("INSERT INTO t SELECT FROM generate_series(1, {n_rows})");
    insist(client, &sql, PATIENCE)
}

/// Copies the directory of a running process, which is frozen meanwhile as for a disk snapshot.
pub(super) fn snapshot(cluster: &ClusterServer, node: Node, from: &Path) -> Result<()> {
    cluster.signal(node, "STOP")?;
    let copied = copy(from);
    cluster.signal(node, "CONT")?;
    copied
}

fn copy(from: &Path) -> Result<()> {
    let status = Command::new("cp").arg("-a").arg(from).arg(from.with_extension("copy")).status();
    ensure!(status?.success(), "could not copy {}", from.display());
    Ok(())
}

/// Replaces a directory by its copy; without a copy the directory is missing afterwards.
pub(super) fn roll_back(directory: &Path) -> Result<()> {
    fs::remove_dir_all(directory)?;
    let copy = directory.with_extension("copy");
    if copy.exists() {
        fs::rename(copy, directory)?;
    }
    Ok(())
}

fn start_together(cluster: &mut ClusterServer, nodes: &[Node]) -> Result<()> {
    nodes.iter().try_for_each(|node| cluster.launch(*node))?;
    nodes.iter().try_for_each(|node| cluster.wait_ready(*node))
}

/// Waits until all replicas of shard 1 have caught up.
fn await_replicas(client: &mut Client) -> Result<()> {
    await_value(client, "SELECT count(*) FROM cortex.verify_replicas(1) WHERE is_equal", "3")
}

fn leader_with_damaged_directory(mode: &str, damage: Damage, folder: &str) -> Result<()> {
    let mut cluster = ClusterServer::start(3, 1)?;
    let mut client = cluster.connect(1)?;
    client.simple("CREATE TABLE t (id serial PRIMARY KEY)")?;
    replicate(&mut client, 1, &[2, 3], mode)?;
    insert(&mut client, 1000)?;
    await_replicas(&mut client)?;
    let directory = cluster.data_dir(Node::Shard(2)).join(folder);
    let directory = directory.components().as_path();
    match damage {
        Damage::Missing => {}
        Damage::CopiedWhileRunning => snapshot(&cluster, Node::Shard(2), directory)?,
        Damage::CopiedWhileStopped => {
            cluster.stop(Node::Shard(2))?;
            copy(directory)?;
            cluster.restart(Node::Shard(2))?;
        }
    }
    insert(&mut client, 1000)?;
    await_replicas(&mut client)?;
    client.simple("SELECT cortex.transfer(1, 2)")?;
    SHARDS.into_iter().try_for_each(|node| cluster.kill(node))?;
    roll_back(directory)?;
    start_together(&mut cluster, &SHARDS)?;
    let mut checked = || {
        // A query that is answered must not miss rows.
        client.simple("SET statement_timeout = '3s'")?;
        if let Ok(count) = value(&mut client, COUNT) {
            ensure!(count == "2000", "{count} of 2000 rows");
        }
        client.simple("RESET statement_timeout")?;
        await_log(&cluster, Node::Shard(2), "the replica of shard 1 is stopped")?;
        let states = "SELECT string_agg(state, ' ' ORDER BY shard_id) FROM cortex.replicas \
                      WHERE node_id = 2";
        await_value(&mut client, states, "down up")?;
        if mode == "async" {
            client.simple("SELECT cortex.promote(1)")?;
        }
        await_value(&mut client, COUNT, "2000")?;
        follow_runbook(&mut client, "A replica is stopped", &[])?;
        await_replicas(&mut client)?;
        client.simple("SELECT cortex.transfer(1, 2)")?;
        await_value(&mut client, COUNT, "2000")
    };
    checked().with_context(|| format!("{mode}, {damage:?}, {folder:?}: {}", cluster.logs()))
}

#[test]
fn raft_leader_with_missing_directory_erases_no_replica() -> Result<()> {
    let _alone = super::alone();
    leader_with_damaged_directory("raft", Damage::Missing, "replicas")
}

#[test]
fn async_leader_with_older_directory_erases_no_replica() -> Result<()> {
    let _alone = super::alone();
    leader_with_damaged_directory("async", Damage::CopiedWhileRunning, "replicas/1")
}

#[test]
#[ignore = "slow: part of .ci/nightly"]
fn leader_with_any_damaged_directory_erases_no_replica() -> Result<()> {
    let _alone = super::alone();
    for mode in ["raft", "async"] {
        leader_with_damaged_directory(mode, Damage::Missing, "replicas/1")?;
        leader_with_damaged_directory(mode, Damage::CopiedWhileStopped, "")?;
        leader_with_damaged_directory(mode, Damage::CopiedWhileRunning, "replicas")?;
    }
    Ok(())
}

/// Node 1 has lost the commits that only it and the leader had. Node 3 must not win with its vote.
#[test]
fn follower_with_missing_or_older_directory_does_not_vote() -> Result<()> {
    let _alone = super::alone();
    let mut cluster = ClusterServer::start(3, 1)?;
    let mut client = cluster.connect(1)?;
    client.simple("CREATE TABLE t (id serial PRIMARY KEY)")?;
    replicate(&mut client, 1, &[2, 3], "raft")?;
    client.simple("SELECT cortex.transfer(1, 2)")?;
    insert(&mut client, 1)?;
    let directory = cluster.data_dir(Node::Shard(1)).join("shard");
    snapshot(&cluster, Node::Shard(1), &directory)?;
    cluster.kill(Node::Shard(3))?;
    insert(&mut client, 1000)?;
    thread::sleep(REPORTED);
    cluster.kill(Node::Shard(2))?;
    cluster.restart(Node::Shard(3))?;
    for cause in ["is outdated", "is missing"] {
        cluster.kill(Node::Shard(1))?;
        roll_back(&directory)?;
        cluster.restart(Node::Shard(1))?;
        thread::sleep(ELECTION);
        let leader = "SELECT node_id FROM cortex.replicas WHERE shard_id = 1 AND role = 'leader'";
        let leader = value(&mut client, leader)?;
        ensure!(leader == "2", "{cause}: node {leader} was elected: {}", cluster.logs());
        await_log(&cluster, Node::Shard(1), cause)?;
    }
    cluster.restart(Node::Shard(2))?;
    await_value(&mut client, COUNT, "1001").with_context(|| cluster.logs())
}

#[test]
fn only_replica_with_older_directory_leads_only_by_force() -> Result<()> {
    let _alone = super::alone();
    let mut cluster = ClusterServer::start(1, 1)?;
    let mut client = cluster.connect(1)?;
    client.simple("CREATE TABLE t (id serial PRIMARY KEY)")?;
    insert(&mut client, 10)?;
    let directory = cluster.data_dir(Node::Shard(1));
    snapshot(&cluster, Node::Shard(1), &directory)?;
    insert(&mut client, 10)?;
    cluster.stop(Node::Shard(1))?;
    roll_back(&directory)?;
    cluster.restart(Node::Shard(1))?;
    await_log(&cluster, Node::Shard(1), "cortex.promote(1, 1, force => true)")?;
    let count = value(&mut client, COUNT);
    ensure!(count.is_err(), "{count:?}");
    client.simple("SELECT cortex.promote(1, 1, force => true)").with_context(|| cluster.logs())?;
    await_value(&mut client, COUNT, "10").with_context(|| cluster.logs())
}

/// The leading meta process comes back with a directory that lacks a table. Its followers, or a
/// shard process if it has none, reveal that.
fn meta_leader_with_older_directory(n_metas: usize, mode: &str) -> Result<()> {
    let options = ClusterOptions { n_metas, ..ClusterOptions::new(1, 1)? };
    let mut cluster = ClusterServer::start_with(options)?;
    let mut client = cluster.connect(1)?;
    replicate(&mut client, 0, &[], mode)?;
    let directory = cluster.data_dir(Node::Meta);
    snapshot(&cluster, Node::Meta, &directory)?;
    insist(&mut client, "CREATE TABLE t (id serial PRIMARY KEY)", PATIENCE)?;
    insert(&mut client, 10)?;
    thread::sleep(REPORTED);
    let metas: Vec<Node> = cluster.nodes().filter(|node| node.role() == "meta").collect();
    metas.iter().try_for_each(|node| cluster.kill(*node))?;
    roll_back(&directory)?;
    start_together(&mut cluster, &metas[1..])?;
    if mode == "raft" {
        insist(&mut client, "CREATE TABLE elected (id int PRIMARY KEY)", PATIENCE)?;
    }
    cluster.launch(Node::Meta)?;
    await_log(&cluster, Node::Meta, "could not serve the meta shard")?;
    cluster.kill(Node::Meta)?;
    if n_metas == 1 {
        follow_runbook(&mut client, "The meta quorum is lost", &[&directory])?;
        cluster.restart(Node::Meta)?;
    } else if mode == "async" {
        client.simple("SELECT cortex.promote(0)").with_context(|| cluster.logs())?;
    }
    insist(&mut client, "ALTER TABLE t ADD COLUMN v int", PATIENCE)?;
    await_value(&mut client, COUNT, "10").with_context(|| cluster.logs())
}

#[test]
fn only_meta_process_with_older_directory_stops_until_it_is_recovered() -> Result<()> {
    let _alone = super::alone();
    meta_leader_with_older_directory(1, "async")
}

/// The older copy does not know the term of the first recovery, which the shard process has seen.
#[test]
fn meta_directory_from_before_a_recovery_can_be_recovered() -> Result<()> {
    let _alone = super::alone();
    let mut cluster = ClusterServer::start(1, 1)?;
    let mut client = cluster.connect(1)?;
    let directory = cluster.data_dir(Node::Meta);
    snapshot(&cluster, Node::Meta, &directory)?;
    for table in ["first", "second"] {
        cluster.kill(Node::Meta)?;
        if table == "second" {
            roll_back(&directory)?;
        }
        follow_runbook(&mut client, "The meta quorum is lost", &[&directory])?;
        cluster.restart(Node::Meta)?;
        thread::sleep(REPORTED);
        let create = format!("CREATE TABLE IF NOT EXISTS {table} (id int PRIMARY KEY)");
        insist(&mut client, &create, PATIENCE).with_context(|| cluster.logs())?;
        // The second table must not get the storage of the first one.
        client.simple(&format!("INSERT INTO {table} VALUES (1)"))?;
        thread::sleep(REPORTED);
    }
    await_value(&mut client, "SELECT count(*) FROM first", "1")
}

#[test]
fn async_meta_leader_with_older_directory_erases_no_replica() -> Result<()> {
    let _alone = super::alone();
    meta_leader_with_older_directory(2, "async")
}

#[test]
fn raft_meta_process_with_older_directory_stops() -> Result<()> {
    let _alone = super::alone();
    meta_leader_with_older_directory(3, "raft")
}

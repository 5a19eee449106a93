//! A damaged replica is copied again automatically, but only when that is safe.

use std::{fs, path::Path};

use anyhow::{Result, ensure};
use cortex_sql_tests::{
    Client, ClusterServer,
    cluster::{ClusterOptions, Node},
    patience::{await_value, insist},
};

use super::recovery::{PATIENCE, await_log, replicate};

const ROWS: &str = "state/keyspaces/1/tables/0";
const COUNT: &str = "SELECT count(*) FROM t WHERE v = md5(id::text)";
const EQUAL: &str = "SELECT count(*) FROM cortex.verify_replicas(1) WHERE is_equal";

fn flip(path: &Path) -> Result<()> {
    let mut bytes = fs::read(path)?;
    let middle = bytes.len() / 2;
    bytes[middle] ^= 1;
    Ok(fs::write(path, bytes)?)
}

/// The followers are copied after the insert, so they have the rows in a file.
fn start(followers: &[u32], mode: &str) -> Result<(ClusterServer, Client)> {
    let cluster = ClusterServer::start(followers.len() + 1, 1)?;
    let mut client = cluster.connect(1)?;
    client.simple(
        "CREATE TABLE t (id int PRIMARY KEY, v text); \
         INSERT INTO t SELECT n, md5(n::text) FROM generate_series(1, 1000) n",
    )?;
    replicate(&mut client, 1, followers, mode)?;
    Ok((cluster, client))
}

#[test]
fn damaged_leader_switches_over_and_is_copied_again() -> Result<()> {
    let (cluster, mut client) = start(&[2], "async")?;
    flip(&cluster.data_dir(Node::Shard(2)).join("replicas/1").join(ROWS))?;
    insist(&mut client, "SELECT cortex.transfer(1, 2)", PATIENCE)?;
    let error = client.simple(COUNT).expect_err("damage").to_string();
    let parts = ["XX001", "tables/0 on node 2", "table \"public.t\""];
    ensure!(parts.iter().all(|it| error.contains(it)), "{error}");
    await_log(&cluster, Node::Shard(2), "shard 1 is copied again")?;
    await_value(&mut client, COUNT, "1000")?;
    await_value(&mut client, EQUAL, "2")
}

#[test]
fn damaged_voter_is_copied_again_and_a_lost_vote_needs_all_other_voters() -> Result<()> {
    let (mut cluster, mut client) = start(&[2, 3], "raft")?;
    let (node, other) = (Node::Shard(2), Node::Shard(3));
    let directory = cluster.data_dir(node).join("replicas/1");
    flip(&directory.join(ROWS))?;
    let error = client.simple(EQUAL).expect_err("damage").to_string();
    ensure!(error.contains("XX001") && error.contains("the replica on node 2"), "{error}");
    await_value(&mut client, EQUAL, "3")?;

    cluster.kill(node)?;
    insist(&mut client, "DELETE FROM t WHERE id = 1", PATIENCE)?;
    cluster.kill(other)?;
    flip(&directory.join("log/meta"))?;
    cluster.restart(node)?;
    await_log(&cluster, node, "could not copy a damaged replica again")?;
    cluster.restart(other)?;
    await_log(&cluster, node, "the damaged replica is in")?;
    ensure!(directory.with_extension("damaged").join(ROWS).exists());
    await_value(&mut client, EQUAL, "3")?;
    await_value(&mut client, COUNT, "999")
}

#[test]
fn damaged_meta_follower_is_copied_again() -> Result<()> {
    let mut cluster =
        ClusterServer::start_with(ClusterOptions { n_metas: 2, ..ClusterOptions::new(1, 1)? })?;
    let (mut client, node) = (cluster.connect(1)?, Node::MetaFollower(1));
    // A follower does not read these comments, which fill the middle of the file.
    for n in 1..6_u64 {
        let text = Vec::from_iter((0..999).map(|it| (it * n * 2_654_435_761).to_string())).concat();
        client.simple(&format!("CREATE SCHEMA s{n}; COMMENT ON SCHEMA s{n} IS '{text}'"))?;
    }
    let equal = EQUAL.replace("(1)", "(0)");
    await_value(&mut client, &equal, "2")?;
    cluster.stop(node)?;
    flip(&cluster.data_dir(node).join("meta/state/keyspaces/3/tables/1"))?;
    cluster.restart(node)?;
    await_value(&mut client, &equal, "2")?;
    await_log(&cluster, node, "a storage file is damaged")
}

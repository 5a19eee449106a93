//! `cortex.promote` on shards that lack a quorum, or whose leader lacks commits.

use anyhow::{Context, Result};
use cortex_sql_tests::{
    ClusterServer,
    cluster::Node,
    patience::{await_value, insist},
};

use super::{
    directories::{roll_back, snapshot},
    fencing::expect_error,
    recovery::{PATIENCE, await_log, await_voters, replicate},
};

const CREATE: &str = "CREATE TABLE t (id int PRIMARY KEY)";
const COUNT: &str = "SELECT count(*) FROM t";

#[test]
fn forced_promotion_demotes_lost_voters_while_the_idle_leader_lives() -> Result<()> {
    let _alone = super::alone();
    let mut cluster = ClusterServer::start(4, 1)?;
    let mut client = cluster.connect(1)?;
    client.simple(CREATE)?;
    replicate(&mut client, 1, &[2, 3, 4], "raft")?;
    let mut checked = || {
        await_voters(&mut client, 1, "1 2 3 4")?;
        cluster.kill(Node::Shard(3))?;
        cluster.kill(Node::Shard(4))?;
        expect_error(&mut client, "SELECT cortex.promote(1)", &["55000"])?;
        client.simple("SELECT cortex.promote(1, force => true)")?;
        await_voters(&mut client, 1, "1 2")?;
        insist(&mut client, "INSERT INTO t VALUES (1) ON CONFLICT DO NOTHING", PATIENCE)
    };
    checked().with_context(|| cluster.logs())
}

#[test]
fn replica_without_a_vote_is_not_promoted_without_force() -> Result<()> {
    let _alone = super::alone();
    let mut cluster = ClusterServer::start(2, 1)?;
    let mut client = cluster.connect(1)?;
    client.simple(CREATE)?;
    replicate(&mut client, 1, &[2], "async")?;
    let mut checked = || {
        cluster.kill(Node::Shard(2))?;
        await_value(&mut client, "SELECT state FROM cortex.nodes WHERE node_id = 2", "down")?;
        client.simple("INSERT INTO t VALUES (1)")?;
        client.simple("SELECT cortex.set_replication(1, 'raft')")?;
        await_voters(&mut client, 1, "1")?;
        insist(&mut client, "INSERT INTO t VALUES (2) ON CONFLICT DO NOTHING", PATIENCE)?;
        cluster.kill(Node::Shard(1))?;
        expect_error(&mut client, "SELECT cortex.promote(1, force => true)", &["55000"])?;
        cluster.restart(Node::Shard(2))?;
        expect_error(&mut client, "SELECT cortex.promote(1)", &["55000"])?;
        cluster.restart(Node::Shard(1))?;
        await_value(&mut client, COUNT, "2")
    };
    checked().with_context(|| cluster.logs())
}

#[test]
fn follower_ahead_of_its_leader_keeps_its_commits_and_leads_by_force() -> Result<()> {
    let _alone = super::alone();
    let mut cluster = ClusterServer::start(2, 1)?;
    let mut client = cluster.connect(1)?;
    client.simple(CREATE)?;
    replicate(&mut client, 1, &[2], "async")?;
    let directory = cluster.data_dir(Node::Shard(1));
    let mut checked = || {
        client.simple("SET synchronous_standby_names = 'shard-1@node-2'")?;
        client.simple("SET synchronous_commit = remote_apply")?;
        client.simple("INSERT INTO t VALUES (1)")?;
        // Without the meta process no position is stored, so the older directory passes as current.
        cluster.kill(Node::Meta)?;
        snapshot(&cluster, Node::Shard(1), &directory)?;
        client.simple("INSERT INTO t VALUES (2)")?;
        cluster.kill(Node::Shard(1))?;
        cluster.kill(Node::Shard(2))?;
        roll_back(&directory)?;
        cluster.restart(Node::Meta)?;
        cluster.restart(Node::Shard(1))?;
        await_value(&mut client, COUNT, "1")?;
        cluster.restart(Node::Shard(2))?;
        await_log(&cluster, Node::Shard(2), "it lacks commits of this replica")?;
        client.simple("SELECT cortex.promote(1, 2, force => true)")?;
        await_value(&mut client, COUNT, "2")
    };
    checked().with_context(|| cluster.logs())
}

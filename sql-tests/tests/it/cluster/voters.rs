//! Changes of the voters keep the commits and the quorum of a shard.

use anyhow::{Context, Result, ensure};
use cortex_sql_tests::{cluster::Node, patience::await_value};

use super::{
    fencing::expect_error,
    recovery::{await_log, await_voters, three_replicas},
};

#[test]
fn removal_without_quorum_needs_force_and_keeps_the_newer_directory() -> Result<()> {
    let _alone = super::alone();
    let (mut cluster, mut client) = three_replicas()?;
    let mut checked = || {
        await_voters(&mut client, 1, "1 2 3")?;
        cluster.kill(Node::Replica(2))?;
        client.simple("INSERT INTO t VALUES (0)")?;
        expect_error(&mut client, "SELECT cortex.remove_replica(1, 2)", &["55000"])?;

        // Only node 3 is left, which lacks the row.
        cluster.kill(Node::Shard(1))?;
        cluster.kill(Node::Replica(1))?;
        cluster.restart(Node::Replica(2))?;
        for call in ["remove_replica(1, 2)", "remove_replica(1, 3)", "set_replication(1, 'async')"]
        {
            expect_error(&mut client, &format!("SELECT cortex.{call}"), &["55000"])?;
        }
        client.simple("SELECT cortex.remove_replica(1, 2, force => true)")?;
        ensure!(client.notices.concat().contains("may lose commits"), "{:?}", client.notices);
        client.simple("SELECT cortex.promote(1, force => true)")?;
        client.simple("SELECT cortex.remove_replica(1, 1)")?;
        cluster.restart(Node::Shard(1))?;
        await_log(&cluster, Node::Shard(1), "shard.removed-")?;

        // The leader of two voters has every commit.
        client.simple("SELECT cortex.add_replica(1, 1)")?;
        await_voters(&mut client, 1, "1 3")?;
        cluster.kill(Node::Shard(1))?;
        client.simple("SELECT cortex.remove_replica(1, 1)")?;
        await_value(&mut client, "SELECT count(*) FROM t", "100")?;

        // The follower of an unreachable asynchronous leader may be the last copy.
        client.simple("SELECT cortex.set_replication(1, 'async')")?;
        client.simple("SELECT cortex.add_replica(1, 1, wait => false)")?;
        cluster.kill(Node::Replica(2))?;
        expect_error(&mut client, "SELECT cortex.remove_replica(1, 1)", &["55000"])
    };
    checked().with_context(|| cluster.logs())
}

//! A shard that joins a replicated cluster takes no rows before it is replicated.

use anyhow::{Context, Result, ensure};
use cortex_sql_tests::{cluster::Node, patience::await_value};

use super::{
    fencing::expect_error,
    recovery::{await_voters, replicate, three_replicas, value},
};

const STATES: &str = "SELECT string_agg(state, ' ' ORDER BY shard_id) FROM cortex.shards";

#[test]
fn new_shard_takes_rows_only_with_the_voters_of_the_others() -> Result<()> {
    let _alone = super::alone();
    let (mut cluster, mut client) = three_replicas()?;
    let mut checked = || {
        await_voters(&mut client, 1, "1 2 3")?;
        cluster.add_shard()?;
        await_value(&mut client, "SELECT count(*) FROM cortex.shards WHERE state <> 'down'", "2")?;
        client.simple("CREATE TABLE h (id int PRIMARY KEY) WITH (shard_by = 'hash(id)')")?;
        let planned = "SELECT count(*) FROM cortex.rebalance_plan('by_slots')";
        let placed = "SELECT count(*) FROM cortex.placements WHERE shard_id = 4";
        ensure!(value(&mut client, placed)? == "0" && value(&mut client, planned)? == "0");
        expect_error(&mut client, "SELECT cortex.move_slots('h', 1, 4)", &["22023"])?;
        await_value(&mut client, STATES, "up joining")?;
        let fix =
            value(&mut client, "SELECT fix FROM cortex.problems WHERE kind = 'shard_joining'")?;
        client.simple(&fix)?;
        await_voters(&mut client, 4, "1 2 4")?;
        ensure!(value(&mut client, planned)? == "1");

        // Replicas that the operator adds have the same effect.
        let last = cluster.add_shard()?;
        await_value(&mut client, STATES, "up up joining")?;
        replicate(&mut client, 5, &[2, 3], "async")?;
        await_value(&mut client, STATES, "up up joining")?;
        replicate(&mut client, 5, &[], "raft")?;
        await_value(&mut client, STATES, "up up up")?;

        for node in [Node::Replica(1), Node::Replica(2), Node::Shard(2), last] {
            cluster.kill(node)?;
        }
        let node = cluster.add_shard()?;
        let state = "SELECT state FROM cortex.shards WHERE shard_id = 6";
        await_value(&mut client, state, "joining")?;
        let add = format!("SELECT cortex.add_shard('{}'", cluster.address(node)?);
        expect_error(&mut client, &format!("{add})"), &["55000"])?;
        client.simple(&format!("{add}, force => true)"))?;
        await_value(&mut client, state, "up")
    };
    checked().with_context(|| cluster.logs())
}

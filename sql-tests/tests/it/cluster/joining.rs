//! Starting processes find their cluster, and no other cluster.

use anyhow::{Context, Result, ensure};
use cortex_sql_tests::{
    ClusterServer,
    cluster::{Node, free_port},
    patience::await_value,
};

use super::recovery::{await_voters, restart_on_new_disk, three_metas, three_replicas, value};
use crate::backup::{program, refused};

#[test]
fn any_live_address_serves_for_joining() -> Result<()> {
    let _alone = super::alone();
    let (mut cluster, mut client) = three_metas()?;
    let (shard, gateway, follower) = (Node::Shard(1), Node::Gateway(1), Node::MetaFollower(1));
    let mut checked = || {
        await_voters(&mut client, 0, "0 2 3")?;
        for (node, through) in [(shard, follower), (gateway, shard)] {
            cluster.kill(node)?;
            cluster.add_flags(node, &["--join", &cluster.address(through)?])?;
            cluster.restart(node)?;
        }
        // Only the stored addresses are left.
        cluster.kill(follower)?;
        cluster.kill(shard)?;
        cluster.restart(shard)?;
        await_value(&mut cluster.connect(1)?, "SELECT count(*) FROM t", "100")
    };
    checked().with_context(|| cluster.logs())
}

#[test]
fn gateway_with_addresses_of_two_clusters_does_not_start() -> Result<()> {
    let (one, other) = (ClusterServer::start(0, 0)?, ClusterServer::start(0, 0)?);
    let join = [one.address(Node::Meta)?, other.address(Node::Meta)?].join(",");
    let listen = format!("127.0.0.1:{}", free_port()?);
    refused(program("gateway")?.args(["--listen", &listen, "--join", &join]), &["Correct --join"])
}

#[test]
fn first_meta_process_on_an_empty_disk_rejoins_its_cluster() -> Result<()> {
    let _alone = super::alone();
    let (mut cluster, mut client) = three_metas()?;
    let mut checked = || {
        await_voters(&mut client, 0, "0 2 3")?;
        restart_on_new_disk(&mut cluster, Node::Meta)?;
        cluster.kill(Node::Gateway(1))?;
        cluster.add_flags(Node::Gateway(1), &["--join", &cluster.address(Node::Meta)?])?;
        cluster.restart(Node::Gateway(1))?;
        client = cluster.connect(1)?;
        client.simple("TABLE t")?;
        client.simple("SELECT cortex.remove_replica(0, 0)")?;
        await_voters(&mut client, 0, "2 3 4")?;
        cluster.kill(Node::Meta)?;
        cluster.restart(Node::Meta)?;
        await_value(
            &mut client,
            "SELECT count(*) FROM cortex.verify_replicas(0) WHERE is_equal",
            "3",
        )
    };
    checked().with_context(|| cluster.logs())
}

#[test]
fn only_meta_process_on_an_empty_disk_creates_no_cluster() -> Result<()> {
    let mut cluster = ClusterServer::start(1, 0)?;
    let error = restart_on_new_disk(&mut cluster, Node::Meta).err().context("it has started")?;
    ensure!(error.to_string().contains("could not create a cluster"), "{error}");
    Ok(())
}

#[test]
fn shard_process_on_an_empty_disk_creates_no_shard() -> Result<()> {
    let _alone = super::alone();
    let (mut cluster, mut client) = three_replicas()?;
    let mut checked = || {
        await_voters(&mut client, 1, "1 2 3")?;
        restart_on_new_disk(&mut cluster, Node::Shard(1))?;
        ensure!(value(&mut client, "SELECT max(shard_id) FROM cortex.replicas")? == "1");
        await_value(&mut client, "SELECT count(*) FROM t", "100")?;
        client.simple("SELECT cortex.add_replica(1, 4)")?;
        client.simple("SELECT cortex.remove_replica(1, 1)")?;
        await_voters(&mut client, 1, "2 3 4")?;
        for node in [Node::Meta, Node::Shard(1)] {
            cluster.kill(node)?;
            cluster.restart(node)?;
            await_value(&mut client, "SELECT state FROM cortex.replicas WHERE node_id = 4", "up")?;
        }
        anyhow::Ok(())
    };
    checked().with_context(|| cluster.logs())
}

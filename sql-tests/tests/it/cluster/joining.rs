//! Starting processes find their cluster, and no other cluster.

use anyhow::{Context, Result};
use cortex_sql_tests::{
    ClusterServer,
    cluster::{Node, free_port},
    patience::await_value,
};

use super::recovery::{await_voters, three_metas};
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

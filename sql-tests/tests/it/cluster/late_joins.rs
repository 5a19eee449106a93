//! A join that a partition has delayed does not end the session of its process.

use std::time::Duration;

use anyhow::{Result, ensure};
use cortex_cluster::{new_gateway, remote::RemoteMeta};
use cortex_shard_api::cluster::{Join, MemberState, MetaClient, Report};
use cortex_shard_rpc::ClientConfig;
use cortex_sql_tests::{ClusterServer, cluster::Node};

use super::recovery::PATIENCE;

#[tokio::test]
async fn member_stays_up_after_its_abandoned_join_arrives() -> Result<()> {
    let cluster = ClusterServer::start(0, 0)?;
    let address = cluster.address(Node::Meta)?;
    let connect = || RemoteMeta::new(&address, &ClientConfig::default());
    let (live, abandoned, join) = (connect()?, connect()?, new_gateway("test".to_owned()));
    let member = Some(live.join(join.clone()).await?.member);
    live.report(Report::Up).await?;
    abandoned.join(Join { member, ..join }).await?;
    let revision = live.members(0, Duration::ZERO).await?.revision;
    drop(abandoned);
    let members = live.members(revision, PATIENCE).await?;
    let states: Vec<_> = members.gateways().map(|it| it.state).collect();
    ensure!(states == [MemberState::Up], "{states:?}");
    Ok(())
}

//! Fixed scenarios in which a gateway misses a schema change.

use std::time::Duration;

use anyhow::{Context, Result, ensure};
use cortex_shard_api::ShardId;

use crate::{
    client::Client,
    world::{
        network,
        process::{self, Kind},
        tasks::sleep,
    },
};

pub async fn run() -> Result<()> {
    let gateways = process::of_kind(Kind::Gateway);
    let mut stale = Client::new("stale", gateways[0]);
    let mut other = Client::new("other", gateways[1]);
    after_pause(&mut stale, &mut other).await?;
    after_one_way_partition(&mut stale, &mut other).await
}

/// The first statement after a pause finds a table that was created meanwhile.
async fn after_pause(stale: &mut Client, other: &mut Client) -> Result<()> {
    stale.run("SELECT 1").await?;
    stale.gateway.pause(Duration::from_secs(12));
    other.run("CREATE TABLE during_pause (id int PRIMARY KEY)").await?;
    stale.run("SELECT id FROM during_pause WHERE id = 1").await?;
    stale.gateway.pause(Duration::from_secs(12));
    other.run("CREATE TABLE in_string (id int)").await?;
    stale.run("SELECT 'in_string'::regclass").await?;
    Ok(())
}

/// The meta leader gives up its connections during the partition, without the gateway noticing.
async fn after_one_way_partition(stale: &mut Client, other: &mut Client) -> Result<()> {
    let leader = process::leader_of(ShardId::META).context("the meta shard has no leader")?;
    let partition = Duration::from_secs(10);
    network::block(leader, stale.gateway, partition);
    sleep(partition).await;
    other.run("CREATE TABLE after_partition (id int PRIMARY KEY)").await?;
    sleep(Duration::from_secs(3)).await;
    // Reading `pg_class` does not reload the catalog.
    let rows = stale.run("SELECT 1 FROM pg_class WHERE relname = 'after_partition'").await?;
    ensure!(rows.len() == 1, "the gateway still has its old catalog");
    Ok(())
}

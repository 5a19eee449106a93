//! Removes followers and adds them again, beside the other workloads, whose invariants must hold.

use anyhow::{Result, ensure};
use async_trait::async_trait;
use cortex_shard_api::ShardId;

use super::Workload;
use crate::{
    client::Client,
    cluster::{self, DATA_SHARDS},
    world::{random, tasks::sleep},
};

pub const NAME: &str = "membership";

pub struct Membership;

/// Adds the replicas that a shard lacks. Returns false if it has all.
async fn add_missing(client: &mut Client, shard: ShardId) -> Result<bool> {
    let nodes = cluster::nodes(client, &format!("shard_id = {shard}")).await?;
    for node in (1..=3).filter(|node| !nodes.contains(node)) {
        client.run(format!("SELECT cortex.add_replica({shard}, {node})")).await?;
    }
    Ok(nodes.len() < 3)
}

#[async_trait(?Send)]
impl Workload for Membership {
    fn name(&self) -> &'static str {
        NAME
    }

    fn critical_shards(&self) -> &'static [ShardId] {
        &cluster::ALL_SHARDS
    }

    fn n_clients(&self) -> usize {
        1
    }

    async fn step(&self, client: &mut Client) -> Result<()> {
        sleep(random::millis(0..1000)).await;
        let shard = random::pick(&DATA_SHARDS);
        if !add_missing(client, shard).await? {
            let followers = format!("shard_id = {shard} AND role = 'follower'");
            let followers = cluster::nodes(client, &followers).await?;
            ensure!(!followers.is_empty(), "shard {shard} has no follower");
            let node = random::pick(&followers);
            client.run(format!("SELECT cortex.remove_replica({shard}, {node})")).await?;
        }
        Ok(())
    }

    async fn check(&self, client: &mut Client) -> Result<()> {
        for shard in DATA_SHARDS {
            add_missing(client, shard).await?;
            let voters = cluster::nodes(client, &format!("shard_id = {shard} AND votes")).await?;
            ensure!(voters.len() == 3, "shard {shard} has the voters {voters:?}");
        }
        Ok(())
    }
}

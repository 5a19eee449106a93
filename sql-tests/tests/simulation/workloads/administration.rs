//! Transfers of leadership and comparisons of replicas, beside the other workloads.

use anyhow::{Result, ensure};
use async_trait::async_trait;
use cortex_shard_api::{Datum, ShardId};

use super::Workload;
use crate::{
    client::Client,
    cluster::{self, ALL_SHARDS},
    world::{history::violation, random, tasks::sleep},
};

pub struct Administration;

/// Transfers the leadership of a shard to one of its followers.
pub async fn transfer(client: &mut Client, shard: ShardId) -> Result<()> {
    let followers = format!("shard_id = {shard} AND role = 'follower'");
    let followers = cluster::nodes(client, &followers).await?;
    ensure!(!followers.is_empty(), "shard {shard} has no follower");
    client.run(format!("SELECT cortex.transfer({shard}, {})", random::pick(&followers))).await?;
    Ok(())
}

pub async fn verify_replicas(client: &mut Client, shard: ShardId) -> Result<()> {
    let rows = client.run(format!("SELECT * FROM cortex.verify_replicas({shard})")).await?;
    if rows.iter().any(|row| matches!(row[3], Datum::Bool(false))) {
        violation(format_args!("the replicas of shard {shard} differ: {rows:?}"));
    }
    Ok(())
}

#[async_trait(?Send)]
impl Workload for Administration {
    fn name(&self) -> &'static str {
        "admin"
    }

    fn critical_shards(&self) -> &'static [ShardId] {
        &ALL_SHARDS
    }

    fn n_clients(&self) -> usize {
        1
    }

    async fn step(&self, client: &mut Client) -> Result<()> {
        sleep(random::millis(0..1000)).await;
        let shard = random::pick(&ALL_SHARDS);
        match random::one_in(3) {
            true => verify_replicas(client, shard).await,
            false => transfer(client, shard).await,
        }
    }

    async fn check(&self, client: &mut Client) -> Result<()> {
        transfer(client, ShardId(2)).await
    }
}

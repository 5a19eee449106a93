//! Fixed scenarios in which a gateway misses a schema change.

use std::time::Duration;

use anyhow::{Context, Result, ensure};
use cortex_shard_api::{Oid, ShardId, client::ShardClient, descriptor::Fence};
use futures::channel::oneshot;

use crate::{
    client::{Client, integers},
    cluster::{self, eventually},
    faults,
    partial_partitions::separate,
    world::{
        network,
        process::{self, Kind},
        tasks::{sleep, spawn_in},
    },
};

pub async fn run() -> Result<()> {
    let gateways = process::of_kind(Kind::Gateway);
    let mut stale = Client::new("stale", gateways[0]);
    let mut other = Client::new("other", gateways[1]);
    after_pause(&mut stale, &mut other).await?;
    after_one_way_partition(&mut stale, &mut other).await?;
    without_meta_service(&mut stale, &mut other).await?;
    after_retried_deletion(&mut other).await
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

/// A snapshot never omits a table, and a revoked privilege is not used.
async fn without_meta_service(stale: &mut Client, other: &mut Client) -> Result<()> {
    for sql in ["CREATE ROLE reader", "GRANT SELECT ON probes TO reader", "SET ROLE reader"] {
        stale.run(sql).await?;
    }
    separate(&[stale.gateway], &process::of_kind(Kind::Meta));
    sleep(Duration::from_secs(4)).await;
    let read = async |client: &mut Client, level: &str| {
        client.run(format!("BEGIN ISOLATION LEVEL {level}, READ ONLY")).await?;
        let is_served = client.run("SELECT n FROM probes WHERE id = 1").await.is_ok();
        client.run("ROLLBACK").await.map(|_| is_served)
    };
    ensure!(read(stale, "REPEATABLE READ").await?, "a current catalog is rejected");
    other.run("CREATE TABLE unseen (id int PRIMARY KEY)").await?;
    ensure!(!read(stale, "REPEATABLE READ").await?, "the snapshot lacks a table");
    other.run("REVOKE SELECT ON probes FROM reader").await?;
    ensure!(!read(stale, "READ COMMITTED").await?, "a revoked privilege is used");
    faults::heal();
    cluster::check_serving().await
}

/// The shards are unreachable when the storage of a dropped table is due for deletion.
async fn after_retried_deletion(client: &mut Client) -> Result<()> {
    let oid = client.run("SELECT 'in_string'::regclass::oid::int8").await?;
    let fence = Fence::Shape { table: Oid(integers(&oid, 0)[0] as u32), version: u32::MAX };
    client.run("DROP TABLE in_string").await?;
    process::of_kind(Kind::Shard).iter().for_each(|it| it.kill(Duration::from_secs(15)));
    eventually("fence the dropped table", async || {
        let leader = process::leader_of(ShardId(1)).context("shard 1 has no leader")?;
        let shard = leader.replica(ShardId(1)).context("shard 1 is closed")?;
        let (done, fences) = oneshot::channel();
        spawn_in(leader, async move { drop(done.send(shard.fences().await)) });
        ensure!(fences.await??.contains(&fence), "the fence is missing");
        Ok(())
    })
    .await
}

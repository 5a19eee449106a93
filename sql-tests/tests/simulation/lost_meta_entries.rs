//! A meta follower is promoted without the entries of a change that a shard has just committed.

use anyhow::{Context, Result, ensure};
use cortex_shard_api::{ShardId, client::ShardClient, descriptor::Fence};
use futures::{FutureExt, future::join};

use crate::{
    cluster::eventually,
    faults,
    scripts::{HOME, SETTLE, UNTIL_HEALED, clients, leader_of, read},
    workloads::migrations,
    world::{
        clock::millis,
        disk, network,
        tasks::{sleep, timeout},
    },
};

pub async fn during_rewrite() -> Result<()> {
    interrupt(&["ALTER TABLE probes ALTER n TYPE bigint"]).await
}

pub async fn during_cutover() -> Result<()> {
    interrupt(&["SELECT cortex.move_slots('probes', 1, 2)"]).await
}

pub async fn during_migration() -> Result<()> {
    interrupt(&[
        "BEGIN",
        "CREATE TABLE migrated0 ()",
        "ALTER TABLE versions ADD note text",
        "INSERT INTO versions VALUES (0, 'new')",
        "COMMIT",
    ])
    .await
}

fn fences() -> Result<Vec<Fence>> {
    let leader = leader_of(HOME)?.replica(HOME).context("the leader has no replica")?;
    Ok(leader.fences().now_or_never().context("the fences are late")??)
}

async fn interrupt(statements: &[&str]) -> Result<()> {
    let [mut client, mut other] = clients();
    disk::end_slow_syncs();
    client.run("SELECT cortex.set_replication(0, 'async')").await?;
    let (meta, gateway) = (leader_of(ShardId::META)?, client.gateway);
    sleep(SETTLE).await;
    faults::cut_replica(meta, ShardId::META, UNTIL_HEALED);
    sleep(4 * SETTLE).await;
    let before = fences()?;
    let fault = async {
        while fences()? == before {
            sleep(millis(1)).await;
        }
        gateway.cut_power(SETTLE);
        meta.cut_power(UNTIL_HEALED);
        anyhow::Ok(())
    };
    let change = async {
        for sql in statements {
            drop(client.run(*sql).await);
        }
    };
    join(timeout(5 * SETTLE, fault), change).await.0.context("no fence was raised")??;
    network::heal();
    eventually("promote", async || Ok(other.run("SELECT cortex.promote(0)").await?)).await?;
    let [recorded, tables] =
        eventually("read", async || migrations::read(&mut other).await).await?;
    ensure!(recorded == tables, "versions {recorded:?} are recorded, but {tables:?} exist");
    ensure!(read(&mut other, "SELECT id FROM probes").await?.len() == 8);
    Ok(())
}

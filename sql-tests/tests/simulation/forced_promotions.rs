//! Forced promotions of replicas that lack a shard move or a table rewrite.

use anyhow::{Result, ensure};
use cortex_shard_api::ShardId;
use futures::future::join;

use crate::{
    client::Client,
    cluster::eventually,
    promotions,
    scripts::{HOME, SETTLE, UNTIL_HEALED, clients, leader_of, read},
    world::{clock::millis, disk, process, random, tasks::sleep},
};

const FORCE: &str = "SELECT cortex.promote(1, force => true)";

/// The only survivor of a Raft shard has missed a move.
pub async fn after_missed_move() -> Result<()> {
    let [mut client, _] = clients();
    let peers = leader_of(HOME)?.peers();
    let lagging = random::pick(&peers);
    lagging.kill(UNTIL_HEALED);
    sleep(SETTLE).await;
    client.run("SELECT cortex.move_slots('probes', 2, 1)").await?;
    lagging.peers().iter().for_each(|peer| peer.kill(UNTIL_HEALED));
    lagging.start_in(millis(100));
    sleep(SETTLE).await;
    client.run(FORCE).await?;
    ensure!(read(&mut client, "SELECT id FROM counters").await? == [1]);
    expect_loss(&mut client, "probes").await
}

/// The gateway dies at one of the entries that its forced promotion logs in the meta shard.
pub async fn with_killed_gateway() -> Result<()> {
    let [mut client, mut other] = clients();
    promotions::end_raft(&mut client).await?;
    let (leader, meta) = (leader_of(HOME)?, leader_of(ShardId::META)?);
    leader.peers().iter().for_each(|peer| peer.kill(UNTIL_HEALED));
    client.run("ALTER TABLE counters ALTER n TYPE bigint").await?;
    leader.kill(UNTIL_HEALED);
    leader.peers().iter().for_each(|peer| peer.start_in(millis(100)));
    sleep(2 * SETTLE).await;

    let (gateway, mut n_left) = (client.gateway, random::within(1..4));
    disk::set_trap(Some(Box::new(move |writer, _, _| {
        n_left -= u64::from(writer.index == meta.index);
        if n_left == 0 {
            gateway.kill(UNTIL_HEALED);
        }
        n_left == 0
    })));
    drop(join(client.run(FORCE), sleep(2 * SETTLE)).await);
    if process::leader_of(HOME).is_none() {
        let retried = other.run("SELECT cortex.promote(1)").await;
        ensure!(retried.is_err_and(|it| it.code == "55000"), "the retry needs no force");
        other.run(FORCE).await?;
    }
    expect_loss(&mut other, "counters").await
}

async fn expect_loss(client: &mut Client, table: &str) -> Result<()> {
    let is_rejected = async || match client.run(format!("SELECT id FROM {table}")).await {
        Err(failure) if failure.code != "XX001" => Err(failure.into()),
        answer => Ok(answer.is_err()),
    };
    ensure!(eventually("read", is_rejected).await?, "{table} is read without its lost rows");
    Ok(())
}

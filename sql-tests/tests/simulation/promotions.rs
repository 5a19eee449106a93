//! The run of one seed without Raft: a leader is lost during rewrites, index builds and moves.
//!
//! A promotion may lose recent commits. Unless it is forced, it never loses older rows.

use std::cell::Cell;

use anyhow::{Result, ensure};
use cortex_shard_api::ShardId;
use futures::future::{join, join3};

use crate::{
    client::Client,
    cluster::{self, check_converged, eventually},
    faults,
    scripts::{HOME, SETTLE, UNTIL_HEALED, at_next_entry, clients, leader_of, read},
    workloads::{Workload, migrations, partial_commits::PartialCommits, sequences::Sequences},
    world::{clock::millis, history, random, tasks::sleep},
};

/// Switches the home shard to asynchronous replication.
pub async fn end_raft(client: &mut Client) -> Result<()> {
    // The setup has just paused the writes of all shards.
    sleep(millis(600)).await;
    client.run(format!("SELECT cortex.set_replication({HOME}, 'async')")).await?;
    sleep(millis(500)).await;
    eventually("bring all replicas up to date", async || check_converged(HOME)).await
}

pub async fn run() -> Result<()> {
    let [mut client, mut operator] = clients();
    client.run("UPDATE probes SET n = id").await?;
    end_raft(&mut operator).await?;
    if random::one_in(3) {
        client.run("SET synchronous_standby_names = 'ANY 1 (*)'").await?;
    }
    let (leader, is_lost) = (leader_of(HOME)?, Cell::new(false));
    let changes = async {
        for step in (0..).take_while(|_| !is_lost.get()) {
            if change(&mut client, step).await.is_err() {
                drop(client.run("ROLLBACK").await);
            }
            sleep(random::millis(0..200)).await;
        }
    };
    let failover = async {
        sleep(random::millis(0..1000)).await;
        history::note(format_args!("FAULT the followers of {leader} lag, and it loses power"));
        faults::cut_replica(leader, HOME, random::millis(0..8000));
        sleep(random::millis(random::pick(&[0..500, 0..5000]))).await;
        leader.cut_power(UNTIL_HEALED);
        is_lost.set(true);
        // If the promotion is refused, the old leader continues after its restart.
        drop(operator.run(format!("SELECT cortex.promote({HOME})")).await);
        faults::heal();
    };
    let workloads: [&dyn Workload; 2] = [&PartialCommits::without_raft(), &Sequences::default()];
    let writes = async {
        let mut writer = Client::of_any_gateway("writer");
        while !is_lost.get() {
            drop(random::pick(&workloads).step(&mut writer).await);
            sleep(random::millis(0..200)).await;
        }
    };
    join3(changes, writes, failover).await;
    for workload in workloads {
        eventually("check the data", async || workload.check(&mut operator).await).await?;
    }

    let [recorded, tables] =
        eventually("read", async || migrations::read(&mut operator).await).await?;
    ensure!(recorded == tables, "versions {recorded:?} are recorded, but {tables:?} exist");
    for id in 1..=8 {
        let found = read(&mut operator, &format!("SELECT id FROM probes WHERE n = {id}")).await?;
        ensure!(found == [id], "the search for the old row {id} finds {found:?}");
    }
    cluster::check_serving().await
}

/// The synchronous followers fail after a migration has begun to commit.
pub async fn with_lost_synchronous_followers() -> Result<()> {
    let [mut client, mut other] = clients();
    end_raft(&mut client).await?;
    client.run("SET synchronous_standby_names = 'ANY 1 (*)'").await?;
    migrations::prepare(&mut client, 0).await?;
    sleep(SETTLE).await;
    let leader = leader_of(HOME)?;
    let cut = at_next_entry(ShardId::META, || faults::cut_replica(leader, HOME, UNTIL_HEALED));
    join(cut, client.run("COMMIT")).await.0?;
    sleep(8 * SETTLE).await;
    ensure!(other.run("TABLE migrated0").await.is_err(), "the table is published unconfirmed");
    faults::heal();
    ensure!(read(&mut other, "SELECT id FROM migrated0").await? == [1]);
    Ok(())
}

async fn change(client: &mut Client, step: i64) -> Result<()> {
    let sql = random::pick(&[
        "ALTER TABLE probes ALTER n TYPE bigint USING n + 0",
        "CREATE INDEX ON probes (n)",
        "SELECT cortex.move_slots('probes', 2, 1)",
        "SELECT cortex.move_slots('probes', 1, 2)",
        "COMMIT",
    ]);
    if sql == "COMMIT" {
        migrations::prepare(client, step).await?;
    }
    Ok(client.run(sql).await.map(drop)?)
}

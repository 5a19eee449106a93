//! The `scripts` whose faults strike between the commits of two logs (docs/adr/0038).

use std::{cell::Cell, time::Duration};

use anyhow::{Result, ensure};
use cortex_shard_api::ShardId;
use futures::{
    FutureExt,
    future::{join, join_all},
};

use crate::{
    client::{Client, integers},
    cluster::{eventually, separate_leaders},
    faults, promotions,
    scripts::{
        DAMAGE, HOME, SETTLE, UNTIL_HEALED, at_entry_with, at_next_entry, clients, leader_of, read,
    },
    workloads::{
        administration::{transfer, verify_replicas},
        migrations,
    },
    world::{clock::millis, disk, history::violation, network, random, tasks::sleep},
};

/// Identifies the commit's log entry. Background work can log other entries at any time.
const MARK: &str = "the rows of the migration";

/// Runs a migration up to its commit, with a row that contains `MARK`.
async fn prepare_marked(client: &mut Client) -> Result<()> {
    client.run("CREATE TABLE marks (mark text)").await?;
    migrations::prepare(client, 0).await?;
    client.run(format!("INSERT INTO marks VALUES ('{MARK}')")).await?;
    sleep(SETTLE).await;
    Ok(())
}

/// The gateway dies while the shard commits the rows. No later statement triggers the recovery.
pub async fn migration_with_killed_gateway() -> Result<()> {
    let [mut client, mut other] = clients();
    let gateway = client.gateway;
    disk::end_slow_syncs();
    prepare_marked(&mut client).await?;
    join(at_entry_with(HOME, MARK, || gateway.kill(UNTIL_HEALED)), client.run("COMMIT")).await.0?;
    sleep(SETTLE).await;
    ensure!(read(&mut other, "SELECT id FROM versions").await? == [0], "the fault was too early");
    let rows = other.run("SELECT id FROM migrated0").await;
    ensure!(rows.is_ok_and(|it| it.len() == 1), "{DAMAGE}: a recorded migration has no table");
    Ok(())
}

/// The meta leader dies while the shard commits the rows.
pub async fn migration_with_new_meta_leader() -> Result<()> {
    let [mut client, mut other] = clients();
    let leader = leader_of(ShardId::META)?;
    prepare_marked(&mut client).await?;
    let (killed, committed) =
        join(at_entry_with(HOME, MARK, || leader.kill(UNTIL_HEALED)), client.run("COMMIT")).await;
    killed?;
    let [recorded, tables] =
        eventually("read", async || migrations::read(&mut other).await).await?;
    ensure!(recorded == tables, "{DAMAGE}: a recorded migration has no table");
    Ok(committed.map(drop)?)
}

/// Clients write to both shards during a verification, a transfer, a move and a restart.
pub async fn planned_operations_under_commits() -> Result<()> {
    let [mut operator, _] = clients();
    // The setup has just paused the writes of all shards.
    sleep(millis(600)).await;
    let (is_over, n_writes) = (Cell::new(false), Cell::new(0));
    let write = async |mut client: Client| {
        while !is_over.get() {
            let first = 8 * n_writes.replace(n_writes.get() + 1);
            let rows: Vec<_> = (first..first + 8).map(|id| format!("({id})")).collect();
            let answer = client.run(format!("INSERT INTO items VALUES {}", rows.join(", "))).await;
            if let Some(failure) = answer.err().filter(|it| it.code == "CX001" || it.is_ambiguous())
            {
                violation(format_args!("{DAMAGE}: a planned operation has caused {failure}"));
            }
            sleep(random::millis(0..10)).await;
        }
    };
    let operate = async {
        for shard in [HOME, ShardId(2)] {
            sleep(millis(100)).await;
            transfer(&mut operator, shard).await?;
            sleep(millis(100)).await;
            verify_replicas(&mut operator, shard).await?;
            sleep(millis(500)).await;
        }
        leader_of(HOME)?.terminate();
        sleep(millis(500)).await;
        operator.run("SELECT cortex.move_slots('items', 1, 2)").await?;
        anyhow::Ok(())
    };
    let operate = operate.inspect(|_| is_over.set(true));
    join(operate, join_all(clients().into_iter().chain(clients()).map(&write))).await.0
}

/// The followers lag briefly during a table rewrite, and the leader is lost right after it.
pub async fn rewrite_before_promotion() -> Result<()> {
    // The lag must outlast the rewrite, which takes up to 800 ms.
    let mut client = lag_without_raft(millis(2000)).await?;
    client.run("ALTER TABLE counters ALTER n TYPE bigint").await?;
    fail_over(&mut client).await?;
    let rows = read(&mut client, "SELECT id FROM counters").await?;
    ensure!(rows == [1], "{DAMAGE}: a rewritten table has lost its row");
    Ok(())
}

/// The followers lag briefly during a reservation of sequence values.
pub async fn sequence_before_promotion() -> Result<()> {
    const NEXT: &str = "nextval('fresh')";
    Client::of_any_gateway("setup").run("CREATE SEQUENCE fresh").await?;
    let mut client = lag_without_raft(millis(700)).await?;
    let first = integers(&client.call(NEXT, "int8").await?, 0);
    fail_over(&mut client).await?;
    let second = integers(&client.call(NEXT, "int8").await?, 0);
    ensure!(first != second, "{DAMAGE}: the sequence has returned {first:?} twice");
    Ok(())
}

async fn lag_without_raft(time: Duration) -> Result<Client> {
    let [mut client, _] = clients();
    promotions::end_raft(&mut client).await?;
    faults::cut_replica(leader_of(HOME)?, HOME, time);
    Ok(client)
}

async fn fail_over(client: &mut Client) -> Result<()> {
    leader_of(HOME)?.cut_power(UNTIL_HEALED);
    Ok(client.run("SELECT cortex.promote(1)").await.map(drop)?)
}

/// `HOME` carries the notification and commits last. The other shard answers after the first
/// validation has expired, and a switchover of `HOME` waits meanwhile.
pub async fn switchover_during_slow_stage() -> Result<()> {
    let [mut client, mut operator] = clients();
    // The slow process must not delay the validations of `HOME` too.
    separate_leaders(&mut operator).await?;
    let (slow, gateway) = (leader_of(ShardId(2))?, client.gateway);
    sleep(3 * SETTLE).await;
    // The shard of the last write carries the notification.
    let on_home = "UPDATE counters SET n = n WHERE id = 1";
    for sql in ["BEGIN", "UPDATE probes SET n = -1", on_home, "NOTIFY probed"] {
        client.run(sql).await?;
    }
    let operate = async {
        at_next_entry(ShardId(2), move || network::block(slow, gateway, millis(4500))).await?;
        transfer(&mut operator, HOME).await
    };
    let (transferred, committed) = join(operate, client.run("COMMIT")).await;
    ensure!(committed.is_ok(), "{DAMAGE}: {committed:?}");
    transferred
}

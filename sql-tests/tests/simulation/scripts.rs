//! Scripted faults. Each script corrupts data unless one `Protection` of the product prevents it.
//!
//! A random seed meets such a fault only until the code changes. A script meets it under any seed,
//! and its ignored test proves that: with the protection off, the script must find the damage.

use std::{cell::Cell, fs, path::Path, rc::Rc, time::Duration};

use anyhow::{Context, Result, ensure};
use cortex_shard_api::{ShardId, client::ShardClient};
use cortex_shard_node::simulation::Protection;
use futures::future::{join, join_all};

use crate::{
    client::{Client, integers},
    cluster::{self, check_converged, eventually},
    commit_order::{child_of_new_parent, key_passes_between_tenants, parent_of_deleted_child},
    faults, runner,
    two_logs::{
        migration_with_killed_gateway, migration_with_new_meta_leader,
        planned_operations_under_commits, rewrite_before_promotion, sequence_before_promotion,
        switchover_during_slow_stage,
    },
    world::{
        clock::millis,
        disk, history, network,
        process::{self, Kind, Process},
        tasks::{self, sleep, timeout},
    },
};

/// The shard of undistributed tables, and of the primary copies of reference tables.
pub const HOME: ShardId = ShardId(1);

/// Marks the final check of a script. Any other failure is no proof of a protection.
pub const DAMAGE: &str = "damaged data";

/// Long enough for an election, for the reports of log positions, and for a poll of the members.
pub const SETTLE: Duration = Duration::from_secs(3);

pub const UNTIL_HEALED: Duration = Duration::from_secs(600);

macro_rules! scripts {
    ($($script:ident: $protection:expr,)*) => {$(
        mod $script {
            use super::*;

            #[test]
            fn keeps_the_data() -> Result<()> {
                crate::check(super::$script, &crate::seeds(0..1)?)
            }

            #[test]
            #[ignore = "tests the script, not the product"]
            fn fails_without_its_protection() -> Result<()> {
                async fn unprotected() -> Result<()> {
                    disk::disable($protection);
                    super::$script().await
                }
                expect_damage(unprotected)
            }
        }
    )*};
}

scripts! {
    ddl_on_isolated_meta_leader: Protection::CommitIndex(ShardId::META),
    election_with_outdated_directory: Protection::DirectoryCheck,
    commit_after_leader_returns: Protection::TransactionTenure,
    insert_after_refused_row_id_reservation: Protection::RowIdReservation,
    children_of_uncommitted_reference_row: Protection::CommitIndex(HOME),
    migration_with_killed_gateway: Protection::PendingCommits,
    migration_with_new_meta_leader: Protection::PendingCommits,
    planned_operations_under_commits: Protection::ValidatedCommits,
    switchover_during_slow_stage: Protection::ValidatedCommits,
    rewrite_before_promotion: Protection::ReplicatedDependencies,
    sequence_before_promotion: Protection::ReplicatedDependencies,
    key_passes_between_tenants: Protection::CommitOrder,
    child_of_new_parent: Protection::CommitOrder,
    parent_of_deleted_child: Protection::CommitOrder,
}

fn expect_damage(script: impl runner::Scenario) -> Result<()> {
    for run in runner::run(process::Layout::Processes, script, &crate::seeds(0..3)?, true)? {
        let damage = run.violation().filter(|violation| violation.contains(DAMAGE));
        let missed = || format!("seed {} found no damage:\n{}", run.seed, run.history);
        println!("seed {}: {}", run.seed, damage.with_context(missed)?);
    }
    Ok(())
}

/// The meta leader loses its followers while it logs a schema change, and is then killed.
async fn ddl_on_isolated_meta_leader() -> Result<()> {
    let [mut client, _] = clients();
    sleep(SETTLE).await;
    let leader = leader_of(ShardId::META)?;
    let isolate = at_next_entry(ShardId::META, move || {
        faults::cut_replica(leader, ShardId::META, UNTIL_HEALED);
        // A shard process that stored the entry's position would stop the next leader.
        for shard in process::of_kind(Kind::Shard) {
            network::block(leader, shard, UNTIL_HEALED);
        }
    });
    let (isolated, created) = join(isolate, client.run("CREATE ROLE survivor")).await;
    isolated?;
    leader.kill(UNTIL_HEALED);
    // A gateway that kept running would answer from its cached catalog.
    process::of_kind(Kind::Gateway).iter().for_each(|gateway| gateway.kill(SETTLE));
    sleep(SETTLE).await;
    let roles = read(&mut client, "SELECT 1 FROM pg_roles WHERE rolname = 'survivor'").await?;
    ensure!(created.is_err() || roles == [1], "{DAMAGE}: an acknowledged CREATE ROLE is lost");
    Ok(())
}

/// Two replicas commit a row. One of them restarts with an older directory while the other is down,
/// and could form a quorum with the third replica.
async fn election_with_outdated_directory() -> Result<()> {
    let [mut client, _] = clients();
    let leader = leader_of(HOME)?;
    let (lagging, outdated) = (leader.peers()[0], leader.peers()[1]);
    let backup = Path::new("backup");
    disk::back_up(outdated, backup)?;
    lagging.kill(UNTIL_HEALED);
    sleep(SETTLE).await;
    client.run("INSERT INTO claims VALUES (1, 1)").await?;
    sleep(SETTLE).await;

    history::note(format_args!("FAULT {leader} stops, and {outdated} gets an outdated directory"));
    leader.kill(UNTIL_HEALED);
    outdated.kill(millis(100));
    outdated.may_fail.set(true);
    fs::remove_dir_all(outdated.data_directory())?;
    fs::rename(backup, outdated.data_directory())?;
    lagging.start_in(millis(100));
    sleep(3 * SETTLE).await;

    faults::heal();
    let claims = read(&mut client, "SELECT id FROM claims").await?;
    ensure!(claims == [1], "{DAMAGE}: an acknowledged row is lost");
    Ok(())
}

/// A transaction stays open while another leader changes the row that the transaction has locked.
async fn commit_after_leader_returns() -> Result<()> {
    const INCREMENT: &str = "UPDATE counters SET n = n + 1 WHERE id = 1";
    let [mut paused, mut other] = clients();
    let leader = leader_of(HOME)?;
    // Staging would reject the transaction even without the protection.
    disk::end_slow_syncs();
    paused.run("BEGIN").await?;
    paused.run(INCREMENT).await?;
    // A gateway that hears of the other leader closes its connection, which ends the transaction.
    // So the gateway's last poll of the members must time out before the switchover.
    paused.gateway.pause(UNTIL_HEALED);
    sleep(SETTLE).await;
    switch_over(&mut other, leader.peers()[0]).await?;
    other.run(INCREMENT).await?;
    switch_over(&mut other, leader).await?;

    faults::heal();
    let n_commits = 1 + i64::from(paused.run("COMMIT").await.is_ok());
    let counter = read(&mut other, "SELECT n FROM counters").await?;
    ensure!(counter == [n_commits], "{DAMAGE}: {n_commits} increments have led to {counter:?}");
    Ok(())
}

/// A leader refuses its first reservation of row IDs. It inserts a row, and so does its successor.
async fn insert_after_refused_row_id_reservation() -> Result<()> {
    let [mut client, mut locker] = clients();
    let leader = leader_of(HOME)?;
    // The lock holds the insert after the check for paused writes, and before the reservation.
    locker.run("BEGIN").await?;
    locker.run("LOCK TABLE events").await?;
    let pause_and_unlock = async {
        sleep(millis(500)).await;
        let replica = leader.replica(HOME).context("the leader has closed its replica")?;
        history::note(format_args!("FAULT {leader} pauses its writes"));
        tasks::spawn_in(leader, async move { drop(replica.pause_writes(millis(800)).await) });
        sleep(millis(100)).await;
        anyhow::Ok(locker.run("ROLLBACK").await?)
    };
    client.run("BEGIN").await?;
    // The gateway may retry the insert or report the refusal.
    join(client.run("INSERT INTO events VALUES (0)"), pause_and_unlock).await.1?;
    client.run("ROLLBACK").await?;
    sleep(millis(1000)).await;

    // Two rows each, because a retry has used up the first ID.
    client.run("INSERT INTO events VALUES (1), (2)").await?;
    switch_over(&mut client, leader.peers()[0]).await?;
    client.run("INSERT INTO events VALUES (3), (4)").await?;
    let events = read(&mut client, "SELECT id FROM events ORDER BY id").await?;
    ensure!(events == [1, 2, 3, 4], "{DAMAGE}: four inserted rows have left {events:?}");
    Ok(())
}

/// A row of a reference table reaches only the leader's log. Clients reference the row on the other
/// shard, before and after the leader gives up on its quorum.
async fn children_of_uncommitted_reference_row() -> Result<()> {
    let [mut client, mut reader] = clients();
    let (leader, gateway) = (leader_of(HOME)?, reader.gateway);
    // Each shard gets some of the IDs. The inserts on the isolated shard do not return.
    let insert_child = |id: i32| async move {
        let sql = format!("INSERT INTO children VALUES ({id}, 1)");
        timeout(SETTLE, Client::new("child", gateway).run(sql)).await
    };
    let fault = async {
        let isolate = || {
            for replica in process::of_kind(Kind::Shard) {
                faults::cut_replica(replica, HOME, UNTIL_HEALED);
            }
        };
        at_next_entry(HOME, isolate).await?;
        sleep(millis(500)).await;
        join(join_all((1..=6).map(insert_child)), sleep(SETTLE)).await;
        join_all((7..=12).map(insert_child)).await;
        // The leader's packets with the entry are still in flight, and must not arrive.
        leader.cut_power(UNTIL_HEALED);
        for peer in leader.peers() {
            faults::cut_replica(peer, HOME, Duration::ZERO);
        }
        anyhow::Ok(())
    };
    join(fault, client.run("INSERT INTO parents VALUES (1)")).await.0?;
    sleep(SETTLE).await;

    let children = read(&mut reader, "SELECT id FROM children").await?;
    // The lock selects the primary copy. The copy of the other shard may keep the lost row.
    let parents = read(&mut reader, "SELECT id FROM parents FOR SHARE").await?;
    ensure!(children.is_empty() || parents == [1], "{DAMAGE}: rows {children:?} have no parent");
    Ok(())
}

/// Returns a client of each gateway.
pub fn clients() -> [Client; 2] {
    [0, 1].map(|index| Client::new("client", process::of_kind(Kind::Gateway)[index]))
}

pub fn leader_of(shard: ShardId) -> Result<&'static Process> {
    process::leader_of(shard).with_context(|| format!("shard {shard} has no leader"))
}

/// Returns the first column of a query, as soon as the cluster answers.
pub async fn read(client: &mut Client, sql: &str) -> Result<Vec<i64>> {
    eventually("read the data", async || Ok(integers(&client.run(sql).await?, 0))).await
}

/// Makes a process the leader of `HOME`.
async fn switch_over(client: &mut Client, to: &Process) -> Result<()> {
    eventually("bring all replicas up to date", async || check_converged(HOME)).await?;
    let nodes = cluster::nodes(client, &format!("address = '{}'", to.address())).await?;
    let node = nodes.first().with_context(|| format!("{to} has no replica"))?;
    client.run(format!("SELECT cortex.transfer({HOME}, {node})")).await?;
    Ok(())
}

/// Injects a fault when the leader has logged its next entry, and no follower has received it.
pub async fn at_next_entry(shard: ShardId, inject: impl Fn() + 'static) -> Result<()> {
    at_entry_with(shard, "", inject).await
}

/// Like `at_next_entry`, at the leader's next entry that contains `text`.
pub async fn at_entry_with(
    shard: ShardId,
    text: &'static str,
    inject: impl Fn() + 'static,
) -> Result<()> {
    let (leader, has_fired) = (leader_of(shard)?, Rc::new(Cell::new(false)));
    let fired = has_fired.clone();
    disk::end_slow_syncs();
    disk::set_trap(Some(Box::new(move |writer, written, bytes| {
        if written == shard
            && writer.index == leader.index
            && String::from_utf8_lossy(bytes).contains(text)
        {
            history::note(format_args!("FAULT {leader} is alone with an entry of shard {shard}"));
            inject();
            fired.set(true);
        }
        fired.get()
    })));
    let logged = async || has_fired.get().then_some(()).context("the leader has logged nothing");
    eventually("inject the fault", logged).await
}

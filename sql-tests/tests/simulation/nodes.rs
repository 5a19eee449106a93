//! A cluster of four nodes, of which the last holds no replica at first.

use std::time::Duration;

use anyhow::{Context, Result, ensure};
use cortex_server::{config::InitConfig, process::init};
use cortex_shard_api::ShardId;
use futures::{channel::oneshot, future::join};

use crate::{
    client::{Client, integers, is_true},
    cluster::{self, DATA_SHARDS, eventually},
    faults,
    partial_partitions::separate,
    runner, scenario,
    workloads::administration::transfer,
    world::{
        clock::{self, millis},
        history,
        process::{self, Layout, Process},
        random,
        tasks::{sleep, spawn_in},
    },
};

pub async fn start() -> Result<()> {
    let [first, .., spare] = process::all() else { unreachable!("there are four nodes") };
    process::all()[..3].iter().for_each(|node| node.start_in(Duration::ZERO));
    sleep(millis(500)).await;
    let config = InitConfig::local(first.address().to_string(), DATA_SHARDS.len() as u32);
    let (done, result) = oneshot::channel();
    spawn_in(first, async { drop(done.send(init::run(config).await)) });
    result.await??;
    spare.start_in(Duration::ZERO);
    await_service(spare).await
}

async fn await_service(node: &Process) -> Result<()> {
    eventually("start a node", async || node.service().map(drop).context("it is starting")).await
}

/// Restarts a node on an empty disk.
async fn wipe(node: &Process) -> Result<()> {
    history::note(format_args!("FAULT {node} loses its disk"));
    node.kill(random::millis(100..3000));
    std::fs::remove_dir_all(node.data_directory())?;
    await_service(node).await
}

/// Grows the cluster, or removes or replaces a node, beside the workloads and faults.
pub async fn under_faults() -> Result<()> {
    scenario::run_beside(Layout::Nodes, async |_| {
        sleep(random::millis(0..4000)).await;
        let victim = &process::all()[random::within(0..3) as usize];
        let mut client = Client::new("operator", random::pick(&victim.peers()));
        match random::within(0..3) {
            0 => {
                // A decommissioned node refuses to start.
                victim.may_fail.set(true);
                let sql = format!("SELECT cortex.decommission('{victim}')");
                eventually("decommission", async || Ok(client.run(&sql).await?)).await?;
                wipe(victim).await?;
                victim.may_fail.set(false);
            }
            1 => wipe(victim).await?,
            _ => {}
        }
        let sql = "SELECT count(*) = 9 AND bool_and(votes AND node_name NOT LIKE '%~%') \
                   FROM cortex.replicas";
        // Nothing is planned while the nodes that could take a replica are down.
        eventually("plan", async || {
            let moves =
                is_true(&client.run("SELECT n > 0 FROM cortex.rebalance_start() AS it (n)").await?);
            ensure!(moves || is_true(&client.run(sql).await?), "no node can take a replica");
            Ok(())
        })
        .await?;
        let open = "SELECT subject, error FROM cortex.rebalance_status() \
                    WHERE subject LIKE '%replica%' AND phase NOT IN ('done', 'aborted')";
        eventually("move the replicas", async || {
            ensure!(client.run(open).await?.is_empty(), "a move is open");
            ensure!(is_true(&client.run(sql).await?), "a voter is missing");
            Ok(())
        })
        .await
    })
    .await
}

/// Makes the spare node a meta voter and the leader, while another voter is unreachable. The new
/// leader is neither in the log, the members nor `--join` of the absent node.
///
/// Returns the old leader, the absent node and the node that is being decommissioned.
async fn replace_meta_leader_during_outage() -> Result<[&'static Process; 3]> {
    let leader = process::leader_of(ShardId::META).context("there is no meta leader")?;
    let [absent, leaving, spare] = leader.peers()[..] else { unreachable!("there are four nodes") };
    let [mut operator, mut client] = ["operator", "client"].map(|it| Client::new(it, leader));
    let decommission = format!("SELECT cortex.decommission('{leaving}')");
    let voter = format!("shard_id = 0 AND votes AND node_name = '{spare}'");
    // The moves start because the cluster notices these faults only after some seconds.
    match runner::SEED.get() % 2 {
        0 => absent.cut_power(Duration::MAX),
        _ => separate(&[absent], &absent.peers()),
    }
    let transfer = eventually("transfer the meta leadership", async || {
        let node = *cluster::nodes(&mut client, &voter).await?.first().context("no new voter")?;
        // The decommission may already have made it the leader.
        if process::leader_of(ShardId::META).is_none_or(|it| it.index != spare.index) {
            client.run(format!("SELECT cortex.transfer(0, {node})")).await?;
        }
        Ok(())
    });
    join(operator.run(&decommission), transfer).await.1?;
    // The open connections of the absent node time out, and lose their packets.
    sleep(millis(10_000)).await;
    Ok([leader, absent, leaving])
}

pub async fn new_meta_leader_during_outage() -> Result<()> {
    let [leader, _, leaving] = replace_meta_leader_during_outage().await?;
    faults::heal();
    let mut operator = Client::new("operator", leader);
    let decommission = format!("SELECT cortex.decommission('{leaving}')");
    eventually("decommission", async || Ok(operator.run(&decommission).await?)).await?;
    cluster::check_serving().await
}

/// The returning voter and the new voter are a majority. The first knows only dead processes.
pub async fn majority_of_returning_and_new_voter() -> Result<()> {
    let [leader, absent, leaving] = replace_meta_leader_during_outage().await?;
    let mut operator = Client::new("operator", leader);
    let of_leaving = format!("shard_id = 0 AND node_name = '{leaving}'");
    for node in cluster::nodes(&mut operator, &of_leaving).await? {
        operator.run(format!("SELECT cortex.remove_replica(0, {node}, force => true)")).await?;
    }
    faults::heal();
    leaving.may_fail.set(true);
    for dead in [leader, leaving] {
        dead.kill(Duration::MAX);
    }
    await_service(absent).await?;
    let mut client = Client::new("client", absent);
    eventually("reach the meta leader", async || {
        ensure!(is_true(&client.call("pg_try_advisory_lock(1)", "bool").await?));
        Ok(())
    })
    .await?;
    faults::heal();
    let decommission = format!("SELECT cortex.decommission('{leaving}')");
    eventually("decommission", async || Ok(operator.run(&decommission).await?)).await.map(drop)
}

pub async fn planned_switchovers() -> Result<()> {
    let [mut holder, mut other] = ["holder", "other"].map(Client::of_any_gateway);
    let lock = async |client: &mut Client, key: u32| {
        anyhow::Ok(is_true(&client.call(&format!("pg_try_advisory_lock({key})"), "bool").await?))
    };
    ensure!(lock(&mut holder, 1).await?);
    let begun = clock::now();
    transfer(&mut other, ShardId::META).await?;
    ensure!(!lock(&mut other, 1).await? && lock(&mut other, 2).await?, "the locks differ");
    ensure!(clock::now() - begun < millis(3000), "the locks have waited for their lease");

    let n_leading = async |client: &mut Client| {
        anyhow::Ok(cluster::nodes(client, "shard_id > 0 AND role <> 'follower'").await?.len())
    };
    while n_leading(&mut other).await? > 1 {
        transfer(&mut other, ShardId(2)).await?;
    }
    holder.run("BEGIN").await?;
    holder.run("UPDATE probes SET n = -1").await?;
    sleep(millis(10_000)).await;
    holder.run("COMMIT").await?;
    eventually("balance the leaders", async || {
        ensure!(n_leading(&mut other).await? == 2, "one node leads both shards");
        Ok(())
    })
    .await?;
    ensure!(integers(&other.run("SELECT max(n) FROM probes").await?, 0) == [-1]);
    Ok(())
}

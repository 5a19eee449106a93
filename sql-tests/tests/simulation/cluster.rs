//! The cluster as an operator sees it: setting it up, waiting for it, and checking that it serves.

use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use cortex_shard_api::{Datum, ShardId, client::ShardClient, replica::ReplicaRole};
use futures::FutureExt;

use crate::{
    client::{Client, integers},
    workloads,
    world::{
        clock::{self, millis},
        process::{self, Kind, Layout},
        tasks::sleep,
    },
};

/// The shards that hold rows. Each shard process has a replica of both.
pub const DATA_SHARDS: [ShardId; 2] = [ShardId(1), ShardId(2)];

pub const ALL_SHARDS: [ShardId; 3] = [ShardId::META, ShardId(1), ShardId(2)];

/// Longest time that one step of the recovery may take after the faults have ended.
const RECOVERY_MAX: Duration = Duration::from_secs(60);

const RETRY_PAUSE: Duration = millis(300);

/// Starts the processes, and makes all shards use Raft.
async fn start_processes() -> Result<()> {
    process::of_kind(Kind::Shard)[2].replica_of.set(Some(1));
    // The first shard gets ID 1 in any order. The second gets 2 only if it joins next.
    let (founder, followers) = process::all()[..3].split_at(1);
    for process in founder.iter().chain(&process::all()[3..]).chain(followers) {
        process.start_in(Duration::ZERO);
        // The founder first listens for an existing cluster.
        sleep(millis(if process.index == 0 { 3000 } else { 500 })).await;
    }
    let mut client = Client::of_any_gateway("setup");
    for (shard, node) in [(1, 2), (2, 1), (2, 3)] {
        client.run(format!("SELECT cortex.add_replica({shard}, {node})")).await?;
    }
    for shard in ALL_SHARDS {
        client.run(format!("SELECT cortex.set_replication({shard}, 'raft')")).await?;
    }
    Ok(())
}

/// Creates the cluster and its tables.
pub async fn set_up(layout: Layout) -> Result<()> {
    match layout {
        Layout::Processes => start_processes().await?,
        Layout::Nodes => crate::nodes::start().await?,
    }
    let mut client = Client::of_any_gateway("setup");
    client.run("CREATE TABLE probes (id int PRIMARY KEY, n int)").await?;
    client.run("SELECT create_distributed_table('probes', 'id', colocate_with => 'none')").await?;
    client.run("INSERT INTO probes SELECT id, 0 FROM generate_series(1, 8) AS id").await?;
    for workload in workloads::of(layout) {
        for statement in workload.schema() {
            client.run(*statement).await?;
        }
    }
    // Every seed then finds caches and lazily built tables ready.
    for workload in workloads::of(layout) {
        workload.check(&mut client).await?;
    }
    check_serving().await
}

/// Repeats `attempt` until it succeeds. Fails with its last error after `RECOVERY_MAX`.
pub async fn eventually<T>(what: &str, mut attempt: impl AsyncFnMut() -> Result<T>) -> Result<T> {
    let deadline = clock::now() + RECOVERY_MAX;
    loop {
        match attempt().await {
            Err(_) if clock::now() < deadline => sleep(RETRY_PAUSE).await,
            result => return result.with_context(|| format!("could not {what} in time")),
        }
    }
}

/// Makes the first shard process lead the first shard, and the second one the second.
pub async fn separate_leaders(client: &mut Client) -> Result<()> {
    for (shard, node) in DATA_SHARDS.into_iter().zip(process::of_kind(Kind::Shard)) {
        eventually("separate the leaders", async || {
            let leader = process::leader_of(shard).context("the shard has no leader")?;
            if leader.index != node.index {
                client.run(format!("SELECT cortex.promote({shard}, {shard})")).await?;
            }
            Ok(())
        })
        .await?;
    }
    Ok(())
}

/// Returns the first shard key from 100 that belongs to a shard.
pub async fn new_tenant_on(client: &mut Client, table: &str, shard: ShardId) -> Result<i64> {
    let locate =
        |tenant| format!("SELECT shard_id FROM cortex.locate_tenant('{table}', '{tenant}')");
    let mut tenant = 100;
    while integers(&client.run(locate(tenant)).await?, 0) != [i64::from(shard.0)] {
        tenant += 1;
    }
    Ok(tenant)
}

/// Succeeds if a shard has one leader and all three replicas have the same log at this moment.
pub fn check_converged(shard: ShardId) -> Result<()> {
    let mut statuses = Vec::new();
    for replica in process::all().iter().filter_map(|process| process.replica(shard)) {
        statuses.push(replica.replica_status().now_or_never().context("the status is late")??);
    }
    ensure!(statuses.len() == 3, "shard {shard} has {} open replicas", statuses.len());
    let n_leaders = statuses.iter().filter(|it| it.role != ReplicaRole::Follower).count();
    ensure!(n_leaders == 1, "shard {shard} has {n_leaders} leaders");
    let logs: Vec<_> = statuses.iter().map(|status| (status.term, status.rank())).collect();
    ensure!(logs.iter().all(|log| *log == logs[0]), "the logs of shard {shard} differ: {logs:?}");
    Ok(())
}

/// Checks that both gateways write rows and change the schema, and that all replicas are equal.
pub async fn check_serving() -> Result<()> {
    for shard in ALL_SHARDS {
        eventually("bring all replicas up to date", async || check_converged(shard)).await?;
    }
    for gateway in process::of_kind(Kind::Gateway) {
        let mut client = Client::new("probe", gateway);
        for sql in ["UPDATE probes SET n = n + 1", "COMMENT ON TABLE probes IS 'probed'"] {
            eventually("serve", async || Ok(client.run(sql).await?)).await?;
        }
    }
    let mut client = Client::of_any_gateway("probe");
    for shard in ALL_SHARDS {
        let sql = format!("SELECT * FROM cortex.verify_replicas({shard})");
        let rows = eventually("verify the replicas", async || {
            let rows = client.run(&sql).await?;
            ensure!(rows.len() == 3, "shard {shard} has {} replicas", rows.len());
            Ok(rows)
        })
        .await?;
        if !rows.iter().all(|row| matches!(row[3], Datum::Bool(true))) {
            bail!("the replicas of shard {shard} differ: {rows:?}");
        }
    }
    Ok(())
}

/// Returns the IDs of the nodes that match a condition on `cortex.replicas`.
pub async fn nodes(client: &mut Client, condition: &str) -> Result<Vec<i64>> {
    let rows = client.run(format!("SELECT node_id FROM cortex.replicas WHERE {condition}")).await?;
    let mut nodes = integers(&rows, 0);
    nodes.sort_unstable();
    nodes.dedup();
    Ok(nodes)
}

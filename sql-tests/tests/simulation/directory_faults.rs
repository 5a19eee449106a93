//! Lost and outdated directories, and their repair as docs/operations.md describes it.
//!
//! One directory is damaged per run. Raft tolerates a replica that forgets acknowledged entries
//! only while both others have them, so an outdated copy is put in place at a moment when all logs
//! are equal. A lost directory can be recognized, and is lost at any moment.

use std::{fs, path::Path, time::Duration};

use anyhow::{Context, Result, ensure};
use cortex_shard_api::ShardId;

use crate::{
    client::{Client, integers},
    cluster::{self, ALL_SHARDS, DATA_SHARDS, check_converged, eventually},
    world::{
        clock::millis,
        disk, history,
        process::{self, Kind, Process},
        random,
        tasks::sleep,
    },
};

const BACKUP: &str = "backup";

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Damage {
    /// The whole data directory is empty.
    NewDisk,
    /// The directories of the replicas are missing, as if their volume were not mounted.
    MissingReplicas,
    /// The data directory is a copy from a few seconds ago.
    Outdated,
}

pub async fn damage_and_repair() -> Result<()> {
    let shard = random::pick(&[ShardId::META, ShardId(1), ShardId(1), ShardId(2)]);
    let leader = process::leader_of(shard).context("the cluster begins without a leader")?;
    let victim = if random::one_in(3) { random::pick(&leader.peers()) } else { leader };
    let shards: &[ShardId] =
        if victim.kind == Kind::Meta { &ALL_SHARDS[..1] } else { &DATA_SHARDS };
    let damage = random::pick(&[Damage::NewDisk, Damage::MissingReplicas, Damage::Outdated]);
    history::note(format_args!("planned: {damage:?} of {victim}"));
    let mut client = Client::of_any_gateway("operator");
    let at_victim = format!("address = '{}'", victim.address());
    let node = eventually("find the node", async || {
        cluster::nodes(&mut client, &at_victim).await?.pop().context("it has no replica")
    })
    .await?;

    disk::back_up(victim, Path::new(BACKUP))?;
    sleep(random::millis(500..4000)).await;
    if damage == Damage::Outdated {
        let converged = async || shards.iter().copied().try_for_each(check_converged);
        eventually("bring all replicas up to date", converged).await?;
    }
    inject(damage, victim)?;
    sleep(random::millis(3000..6000)).await;

    history::note(format_args!("repairing {victim}"));
    let is_new_node = match (damage, victim.kind) {
        (Damage::NewDisk, _) => true,
        (_, Kind::Meta) if check_converged(ShardId::META).is_err() => {
            victim.kill(millis(100));
            fs::remove_dir_all(victim.data_directory())?;
            true
        }
        _ => false,
    };
    for &shard in shards {
        let repair = async || match is_new_node {
            true => replace_node(&mut client, victim, shard, node).await,
            false => copy_again(&mut client, victim, shard, node).await,
        };
        eventually("repair the replica", repair).await?;
    }
    Ok(())
}

fn inject(damage: Damage, victim: &'static Process) -> Result<()> {
    history::note(format_args!("FAULT {damage:?} of {victim}"));
    victim.kill(random::millis(0..1000));
    victim.may_fail.set(true);
    if random::one_in(2) {
        history::note(format_args!("FAULT Kill of the peers of {victim}"));
        victim.peers().iter().for_each(|peer| peer.kill(random::millis(0..2500)));
    }
    let directory = victim.data_directory();
    match damage {
        Damage::NewDisk => {
            fs::remove_dir_all(directory)?;
            // Without the flag, the new process would create a shard of its own.
            victim.replica_of.set((victim.kind == Kind::Shard).then_some(1));
        }
        Damage::MissingReplicas => {
            let paths = ["meta", "shard", "replicas"].map(|name| directory.join(name));
            paths.iter().filter(|path| path.exists()).try_for_each(fs::remove_dir_all)?;
        }
        Damage::Outdated => {
            fs::remove_dir_all(&directory)?;
            fs::rename(BACKUP, directory)?;
        }
    }
    Ok(())
}

async fn holds(client: &mut Client, shard: ShardId, node: i64) -> Result<bool> {
    Ok(cluster::nodes(client, &format!("shard_id = {shard}")).await?.contains(&node))
}

/// Replaces the replica of node `old` by one on the node that the process is now.
async fn replace_node(
    client: &mut Client,
    victim: &Process,
    shard: ShardId,
    old: i64,
) -> Result<()> {
    if holds(client, shard, old).await? {
        client.run(format!("SELECT cortex.remove_replica({shard}, {old})")).await?;
    }
    let address = victim.address();
    let sql = format!("SELECT node_id FROM cortex.nodes WHERE address = '{address}'");
    let nodes = integers(&client.run(sql).await?, 0);
    let new = nodes.into_iter().find(|node| *node != old).context("the process has not joined")?;
    if !holds(client, shard, new).await? {
        client.run(format!("SELECT cortex.add_replica({shard}, {new})")).await?;
    }
    Ok(())
}

/// Removes and adds a replica if it has stopped. An outdated follower may just catch up.
async fn copy_again(
    client: &mut Client,
    victim: &Process,
    shard: ShardId,
    node: i64,
) -> Result<()> {
    let stopped = format!("shard_id = {shard} AND state <> 'up'");
    if cluster::nodes(client, &stopped).await?.contains(&node) {
        client.run(format!("SELECT cortex.remove_replica({shard}, {node})")).await?;
    }
    if !holds(client, shard, node).await? {
        // A meta process that was removed joins again by itself, as a new node.
        if shard == ShardId::META {
            replace_node(client, victim, shard, node).await?;
            return check_converged(shard);
        }
        client.run(format!("SELECT cortex.add_replica({shard}, {node})")).await?;
    }
    sleep(Duration::from_secs(1)).await;
    ensure!(holds(client, shard, node).await?, "node {node} has no replica of shard {shard}");
    check_converged(shard)
}

//! Failovers while the voters of a shard cannot reach the meta leader.

use std::time::Duration;

use anyhow::{Context, Result, ensure};
use cortex_shard_api::ShardId;

use crate::{
    client::{Client, integers},
    cluster::{self, eventually},
    faults,
    world::{
        clock, network,
        process::{self, Kind, Process},
        random,
        tasks::sleep,
    },
};

const UNTIL_HEALED: Duration = Duration::from_secs(600);

pub fn separate(these: &[&Process], those: &[&Process]) {
    for one in these {
        for other in those {
            network::block(one, other, UNTIL_HEALED);
            network::block(other, one, UNTIL_HEALED);
        }
    }
}

pub async fn with_relays() -> Result<()> {
    let mut client = Client::of_any_gateway("client");
    // First only meta followers can relay, then only a shard process.
    for cuts_all_metas in [false, true] {
        let leader = process::leader_of(ShardId(1)).context("shard 1 has no leader")?;
        let meta = process::leader_of(ShardId::META).context("there is no meta leader")?;
        let (voters, metas) = match cuts_all_metas {
            false => (leader.peers(), vec![meta]),
            true => (vec![leader.peers()[0]], process::of_kind(Kind::Meta)),
        };
        separate(&voters, &metas);
        leader.kill(UNTIL_HEALED);
        eventually("write", async || Ok(client.run("UPDATE probes SET n = n + 1").await?)).await?;
        faults::heal();
        cluster::check_serving().await?;
    }
    Ok(())
}

/// Two leaders fail in turn, while the meta processes are dead, frozen or only reach the gateways.
pub async fn without_meta_service() -> Result<()> {
    let (mut client, mut ids) = (Client::of_any_gateway("client"), 100..);
    client.run("CREATE SEQUENCE outage").await?;
    let metas = process::of_kind(Kind::Meta);
    let outage = random::within(0..3);
    match outage {
        0 => metas.iter().for_each(|meta| meta.kill(UNTIL_HEALED)),
        1 => metas[1..].iter().for_each(|meta| meta.pause(UNTIL_HEALED)),
        _ => separate(&metas, &process::of_kind(Kind::Shard)),
    }
    for is_killed in [false, true] {
        let leader = process::leader_of(ShardId(1)).context("shard 1 has no leader")?;
        if is_killed {
            leader.kill(UNTIL_HEALED)
        } else {
            leader.pause(UNTIL_HEALED)
        }
        let begun = clock::now();
        // A meta leader that shows all voters as down makes statements fail at once.
        if is_killed && outage < 2 {
            client.call("nextval('outage')", "int8").await?;
        }
        for id in ids.by_ref().take(8) {
            let sql = format!("INSERT INTO probes VALUES ({id}, 0) ON CONFLICT DO NOTHING");
            eventually("write", async || Ok(client.run(&sql).await?)).await?;
        }
        ensure!(clock::now() - begun < Duration::from_secs(15), "the failover is late");
        for sql in ["BEGIN ISOLATION LEVEL REPEATABLE READ", "UPDATE probes SET n = 1", "COMMIT"] {
            client.run(sql).await?;
        }
        leader.pause(Duration::ZERO);
        sleep(Duration::from_secs(3)).await;
    }
    faults::heal();
    cluster::check_serving().await?;
    let rows = client.run("SELECT count(*) FROM probes WHERE id >= 100").await?;
    ensure!(integers(&rows, 0) == [16], "rows are lost");
    Ok(())
}

/// Voters that missed a change could confirm a second leader, so the change must fail.
pub async fn with_change_of_voters() -> Result<()> {
    let mut client = Client::of_any_gateway("operator");
    let followers = cluster::nodes(&mut client, "shard_id = 1 AND role = 'follower'").await?;
    let (voters, metas) = (process::of_kind(Kind::Shard), process::of_kind(Kind::Meta));
    separate(&voters, &metas);
    let removal = format!("SELECT cortex.remove_replica(1, {})", followers[0]);
    let sql = random::pick(&[&*removal, "SELECT cortex.set_replication(1, 'async')"]);
    let refused = client.run(sql).await.err().context("the voters have changed")?;
    ensure!(refused.to_string().contains("could not change the voters"), "{refused}");
    faults::heal();
    cluster::check_serving().await
}

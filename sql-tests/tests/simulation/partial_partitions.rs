//! A shard fails over although its surviving voters cannot reach the meta leader.

use std::time::Duration;

use anyhow::{Context, Result};
use cortex_shard_api::ShardId;

use crate::{
    client::Client,
    cluster::{self, eventually},
    faults,
    world::{
        network,
        process::{self, Kind},
    },
};

const UNTIL_HEALED: Duration = Duration::from_secs(600);

pub async fn run() -> Result<()> {
    let mut client = Client::of_any_gateway("client");
    // First only meta followers can relay, then only a shard process.
    for cuts_all_metas in [false, true] {
        let leader = process::leader_of(ShardId(1)).context("shard 1 has no leader")?;
        let meta = process::leader_of(ShardId::META).context("there is no meta leader")?;
        let (voters, metas) = match cuts_all_metas {
            false => (leader.peers(), vec![meta]),
            true => (vec![leader.peers()[0]], process::of_kind(Kind::Meta)),
        };
        for voter in voters {
            for meta in &metas {
                network::block(voter, meta, UNTIL_HEALED);
                network::block(meta, voter, UNTIL_HEALED);
            }
        }
        leader.kill(UNTIL_HEALED);
        eventually("write", async || Ok(client.run("UPDATE probes SET n = n + 1").await?)).await?;
        faults::heal();
        cluster::check_serving().await?;
    }
    Ok(())
}

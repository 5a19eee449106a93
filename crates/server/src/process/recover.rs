//! `cortexdb recover`: makes a stopped meta process the only voter of its cluster.

use anyhow::{Context, Result, bail};
use cortex_cluster::recovery::{Recovered, recover};
use cortex_shard_api::ShardId;
use cortex_shard_node::{Shard, ShardConfig, blocking, put_in_place};
use cortex_telemetry::say;

use crate::{config::RecoverFlags, data_dir::NodeDir};

/// Recovers the data directory and reports what may be lost.
pub async fn run(flags: RecoverFlags) -> Result<()> {
    let shown = flags.data_dir.display();
    let path = flags.data_dir.join("meta");
    // `NodeDir::open` would create a data directory.
    if !path.exists() && !path.with_extension("new").exists() {
        bail!("could not recover \"{shown}\": it is not the data directory of a meta process");
    }
    let directory = NodeDir::open_meta(&flags.data_dir)?;
    let Some(cluster) = directory.identity.cluster else {
        bail!("could not recover \"{shown}\": it belongs to no cluster");
    };
    put_in_place(&path).with_context(|| path.display().to_string())?;
    let config = ShardConfig::new(ShardId::META, directory.shard_directory("meta")?);
    let opened = blocking(move || Shard::open_follower(config)).await?;
    let (shard, _) = opened.context("could not open the meta shard")?;
    let recovered = recover(&shard, directory.identity.node).await;
    let closed = shard.shutdown().await;
    let recovered = recovered.with_context(|| format!("could not recover \"{shown}\""))?;
    closed?;
    let Recovered { node, term, last: (last_term, last), catalog_version, .. } = recovered;
    say(format_args!("node {node} is the only meta process of cluster {cluster}, in term {term}"));
    for (node, address) in &recovered.removed {
        say(format_args!("removed meta process {node} at {address}"));
    }
    say(format_args!(
        "kept the log up to entry {last} of term {last_term}, with catalog version \
         {catalog_version}"
    ));
    say("gateways restore later schema changes from the shards; changes of replicas may be lost");
    say("unreferenced storage is kept until you call cortex.confirm_recovery()");
    for open in &recovered.open_moves {
        say(format_args!(
            "move {} from shard {} to shard {} was in phase {} and may have passed its cutover: \
             do not abort it",
            open.id,
            open.from,
            open.to,
            open.phase.name()
        ));
    }
    say("start this meta process now, and do not recover another one");
    Ok(())
}

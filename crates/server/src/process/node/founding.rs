//! Makes a node the first of a cluster, with new shards or with those of `cortexdb start`.

use anyhow::{Context, Result};
use cortex_cluster::topology::{self, Founding, Stage};
use cortex_shard_api::{ShardId, cluster::Identity, ids::Term};
use cortex_shard_node::{Shard, ShardConfig, blocking, release_shard};
use cortex_telemetry::say;

use crate::{
    config::lease_seconds,
    data_dir::{NodeDir, node::write_meta_identity, shard_name},
    process::meta::{create_catalog, open_shard},
};

/// Gives three or six nodes equally many leaders.
const SHARDS_DEFAULT: u32 = 6;

pub(super) fn shard_config(directory: &NodeDir, shard: ShardId) -> ShardConfig {
    ShardConfig::new(shard, directory.path.join(shard_name(shard)))
}

pub(super) async fn create(
    directory: &mut NodeDir,
    n_shards: Option<u32>,
    verifier: Option<String>,
) -> Result<Identity> {
    let shards = Vec::from_iter((1..=n_shards.unwrap_or(SHARDS_DEFAULT)).map(ShardId));
    directory.begin_creation()?;
    for shard in &shards {
        let config = shard_config(directory, *shard);
        let created = blocking(move || Shard::open_follower(config)).await?;
        release_shard(created.with_context(|| format!("could not create shard {shard}"))?.0)
            .await?;
    }
    let cluster = found(directory, shards, Stage::Created, verifier).await?;
    directory.end_creation()?;
    Ok(cluster)
}

pub(super) async fn adopt(
    directory: &mut NodeDir,
    shards: Vec<ShardId>,
    verifier: Option<String>,
) -> Result<Identity> {
    directory.adopt(&shards)?;
    say("this database becomes the first node of a cluster. To replicate it, run: cortexdb init");
    found(directory, shards, Stage::Adopted, verifier).await
}

async fn found(
    directory: &mut NodeDir,
    shards: Vec<ShardId>,
    stage: Stage,
    verifier: Option<String>,
) -> Result<Identity> {
    let founding = Founding {
        // Copies of one directory of `cortexdb start` must not become one cluster.
        cluster: Identity(rand::random()),
        node: directory.identity.node,
        meta: Identity(rand::random()),
        shards,
        stage,
        lease_seconds: lease_seconds()?,
    };
    let meta = open_shard(&shard_config(directory, ShardId::META)).await?;
    meta.lead(Term(meta.term().0 + 1)).await?;
    let node = topology::found(&*meta, &founding).await?;
    create_catalog(&meta, verifier).await?;
    release_shard(meta).await?;
    write_meta_identity(&directory.path, founding.meta)?;
    directory.joined(founding.cluster, Some(node.0), false)?;
    Ok(founding.cluster)
}

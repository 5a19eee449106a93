//! Tests the hold that precedes a change of voters.

use std::{sync::Arc, time::Duration};

use anyhow::{Result, ensure};
use cortex_gateway::cluster::MetaService;
use cortex_shard_api::{
    ShardId,
    client::ShardClient,
    cluster::{MetaClient, ReplicaChange, Role},
    ids::{NodeId, Term},
    version::Versions,
};
use cortex_shard_node::{Shard, ShardConfig, StorageKind};
use futures::FutureExt;

use super::releases::{join, serve};

#[test]
fn interrupted_change_of_voters_ends_its_hold() -> Result<()> {
    super::runtime()?.block_on(async {
        let data = tempfile::tempdir()?;
        let mut config = ShardConfig::new(ShardId::META, data.path().join("meta"));
        config.storage = StorageKind::Memory;
        let meta: Arc<dyn ShardClient> = Shard::open(config)?.0;
        MetaService::open(meta.clone()).await?;
        let (service, shard) = (serve(&meta).await?, ShardId(1));
        let session = join(&service, Role::Shard, 2, Versions::OURS).await?;
        let change = |change| session.change_replicas(shard, change);
        change(ReplicaChange::Elect(true)).await?;
        for id in [2, 3] {
            join(&service, Role::Shard, id + 1, Versions::OURS).await?;
            change(ReplicaChange::Add(NodeId(id.into()))).await?;
            change(ReplicaChange::Admit(NodeId(id.into()))).await?;
        }
        let mut interrupted = change(ReplicaChange::Elect(false));
        ensure!((&mut interrupted).now_or_never().is_none());
        let hold = session.members(0, Duration::ZERO).await?.holds[0].1;
        for node in [1, 2].map(NodeId) {
            change(ReplicaChange::Acknowledge { hold, node, term: Term(0) }).await?;
        }
        // One poll begins the write. It rarely completes it.
        let n_voters = if interrupted.now_or_never().is_some() { 0 } else { 3 };
        service.end_abandoned_holds().await?;
        for session in [session.clone(), serve(&meta).await?.connect()] {
            let members = session.members(0, Duration::ZERO).await?;
            ensure!(members.holds.is_empty() && members.voters_of(shard).len() == n_voters);
        }
        Ok(())
    })
}

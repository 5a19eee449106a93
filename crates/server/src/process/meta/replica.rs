//! Starts and stops a replica of the meta shard, in a meta process or in a node.

use std::{
    sync::{Arc, atomic::AtomicBool},
    time::Duration,
};

use anyhow::Result;
use cortex_cluster::remote::{LeaderSlot, LockHandover};
use cortex_shard_api::{ShardId, cluster::Identity, ids::Term};
use cortex_shard_node::{Shard, ShardConfig, release_shard};
use cortex_shard_rpc::server::Shards;
use parking_lot::Mutex;
use tokio::time::{Instant, sleep};
use tokio_util::task::AbortOnDropHandle;

use super::{MetaProcess, Peers, RemoteShards, TICK, copy, follower};
use crate::config::NodeTls;

/// A replacement of the shard has failed after this time, and the copy does not open.
const REPLACEMENT_WAIT: Duration = Duration::from_secs(40);

/// The parts of its process that a meta replica uses. `MetaProcess` describes the fields.
#[derive(Clone)]
pub(in crate::process) struct MetaSetup {
    pub cluster: Identity,
    pub run: u64,
    pub address: String,
    pub join_addresses: Vec<String>,
    pub seeds: Vec<String>,
    pub tls: Option<NodeTls>,
    pub config: ShardConfig,
    pub server: Shards,
    pub leader_slot: LeaderSlot,
    pub locks: Arc<LockHandover>,
}

impl MetaSetup {
    /// Registers a new replica, and copies it from the leader among `metas`.
    pub async fn copy(&self, identity: Identity, metas: &str) -> Result<()> {
        let request = follower((identity, self.run), Some(self.cluster), &self.address, Term(0));
        copy(metas, self.tls.as_ref(), request, &self.config).await.map(drop)
    }
}

/// A meta replica that leads or follows in the background.
pub(in crate::process) struct MetaReplica {
    pub(super) process: Arc<MetaProcess>,
    holding: AbortOnDropHandle<anyhow::Error>,
    watching: AbortOnDropHandle<()>,
}

impl MetaReplica {
    pub async fn start(
        setup: MetaSetup,
        identity: Identity,
        is_first: bool,
        shard: Arc<Shard>,
    ) -> Result<MetaReplica> {
        let MetaSetup {
            cluster,
            run,
            address,
            join_addresses,
            seeds,
            tls,
            config,
            server,
            leader_slot,
            locks,
        } = setup;
        let caller = format!("meta process at {address}");
        let process = Arc::new(MetaProcess {
            identity,
            run,
            cluster,
            is_first,
            address,
            join_addresses,
            seeds,
            discovered: Mutex::default(),
            peers: Peers::new(RemoteShards::new(cluster, caller, tls.as_ref())),
            joined_as: Mutex::default(),
            has_followed: AtomicBool::new(false),
            logged: Mutex::default(),
            tls,
            config,
            shard: Mutex::new(Some(shard.clone())),
            server,
            leader_slot,
            locks,
        });
        process.begin().await?;
        process.server.add(shard);
        Ok(MetaReplica {
            holding: AbortOnDropHandle::new(tokio::spawn(process.clone().hold())),
            watching: AbortOnDropHandle::new(tokio::spawn(process.clone().watch_damage())),
            process,
        })
    }

    /// Returns when the replica has stopped because its directory is outdated.
    pub async fn failure(&mut self) -> anyhow::Error {
        (&mut self.holding).await.unwrap_or_else(anyhow::Error::from)
    }

    pub async fn hand_over(&self) {
        if let Err(error) = self.process.hand_over().await {
            tracing::warn!(error = format!("{error:#}"), "could not switch over before shutdown");
        }
    }

    /// Like `close`, and waits until the directory may be moved.
    pub async fn release(self) -> Result<()> {
        // A copy that replaces the shard uses the directory while the process has no shard.
        let begun = Instant::now();
        let shard = loop {
            let shard = self.process.shard.lock().clone();
            if shard.is_some() || begun.elapsed() > REPLACEMENT_WAIT {
                break shard;
            }
            sleep(TICK).await;
        };
        self.close().await?;
        if let Some(shard) = shard {
            release_shard(shard).await?;
        }
        Ok(())
    }

    pub async fn close(self) -> Result<()> {
        let MetaReplica { process, holding, watching } = self;
        drop((holding, watching));
        if let Some(service) = process.leader_slot.service()
            && let Err(error) = service.end().await
        {
            tracing::debug!(%error, "the next start waits for advisory locks");
        }
        process.leader_slot.leave();
        process.server.remove(ShardId::META);
        let shard = process.shard.lock().take();
        if let Some(shard) = shard {
            shard.shutdown().await?;
        }
        Ok(())
    }
}

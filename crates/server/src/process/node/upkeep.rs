//! The background task of a node: it follows the topology and decides the node's readiness.

use std::{
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

use anyhow::Result;
use cortex_cluster::{
    Cluster,
    topology::{NodeState, Topology, has_caught_up, is_up},
};
use cortex_shard_api::{cluster::Members, ids::NodeId};
use cortex_telemetry::say;
use tokio_util::sync::CancellationToken;

use super::{formation::Formation, meta_slot::MetaSlot};

/// Interval between two reads of the topology.
const INTERVAL: Duration = Duration::from_millis(500);

pub(super) struct Upkeep {
    pub formation: Arc<Formation>,
    pub meta: MetaSlot,
    pub is_ready: Arc<AtomicBool>,
}

impl Upkeep {
    /// Runs until `stop`, and returns the meta replica for the shutdown.
    pub async fn run(mut self, stop: CancellationToken) -> MetaSlot {
        while let Some(done) = stop.run_until_cancelled(self.turn()).await {
            if let Err(error) = done {
                let error = format!("{error:#}");
                tracing::warn!(error, "could not apply the assigned meta replica; retrying");
            }
        }
        self.meta
    }

    async fn turn(&mut self) -> Result<()> {
        self.meta.retry_start().await;
        let formation = &self.formation;
        let read = async {
            tokio::time::sleep(INTERVAL).await;
            let (cluster, node) = formation.registered.get()?;
            Some((cluster, *node, cluster.fresh_topology().await.ok()?))
        };
        let read = tokio::select! {
            () = self.meta.await_failure() => return self.meta.close().await,
            read = read => read,
        };
        // The health checks report an unreachable meta leader.
        let Some((cluster, node, topology)) = read else { return Ok(()) };
        let members = cluster.members();
        self.meta.apply(&topology, &members, node).await?;
        if topology.nodes.get(&node).is_some_and(|it| it.state == NodeState::Decommissioned) {
            if self.is_ready.swap(false, Ordering::Relaxed) {
                say("this node is decommissioned: stop it, and delete its data directory");
            }
        } else if !self.is_ready.load(Ordering::Relaxed) {
            // It stays ready, or a rebalancing would take all nodes out of their load balancer.
            let is_ready = are_replicas_ready(cluster, &topology, &members, node).await;
            self.is_ready.store(is_ready, Ordering::Relaxed);
        }
        Ok(())
    }
}

async fn are_replicas_ready(
    cluster: &Cluster,
    topology: &Topology,
    members: &Members,
    node: NodeId,
) -> bool {
    for it in &members.replicas {
        let is_own = topology.node_of(it.node).is_some_and(|(id, _)| id == node);
        let awaits_vote = !it.votes && cluster.elects(it.shard);
        if is_own && (awaits_vote || !has_caught_up(cluster, it).await) {
            return false;
        }
    }
    // A rolling restart must not continue while the replicas of a lost disk are missing.
    is_up(members, node) && !topology.awaits_refill(node)
}

//! The declared layout of a cluster of nodes: names, zones, replication factor and replica moves.
//!
//! It is one entry of the meta shard, which any member changes with a guarded write. `plan` chooses
//! moves, `requests` stores them for the operator, and `coordinator` runs them (docs/adr/0041).

mod coordinator;
mod founding;
mod plan;
mod requests;

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use cortex_errors::PgError;
use cortex_shard_api::{
    ShardId,
    client::ShardClient,
    cluster::{Identity, MemberState, Members, Replica},
    ids::NodeId,
};
use serde::{Deserialize, Serialize};

pub use self::{
    coordinator::{coordinate, has_caught_up},
    founding::{Founding, found},
    requests::{declare, decommission, planned_moves, register, start_moves, stop_moves},
};
use crate::{
    Cluster,
    elections::RetryingMeta,
    meta_keys::{self, TOPOLOGY},
    records::{Records, encode},
};

/// Least number of meta replicas that survives the loss of one.
const META_REPLICAS_MIN: usize = 3;

#[derive(Clone, Debug, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Topology {
    pub stage: Stage,
    /// `None` until `cortexdb init` has declared it.
    pub replication_factor: Option<u8>,
    pub nodes: BTreeMap<NodeId, Node>,
    /// The moves of the last plan.
    pub moves: Vec<ReplicaMove>,
    /// True if that plan also evens out the nodes and zones.
    is_balancing: bool,
    /// IDs of the registered meta replicas, from the membership records.
    #[serde(skip)]
    pub metas: BTreeMap<Identity, NodeId>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Stage {
    /// The shards are new, and take no rows before they are replicated.
    Created,
    /// The shards come from `cortexdb start`, and keep serving.
    Adopted,
    Initialized,
}

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct Node {
    pub name: String,
    pub zone: Option<String>,
    pub state: NodeState,
    /// ID of the node's gateway since its last start.
    #[serde(default)]
    pub gateway: Option<u32>,
    /// Identity of the node's last meta replica. Each assignment has a new one, and so a new vote.
    meta: Option<Identity>,
    keeps_meta: bool,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum NodeState {
    #[default]
    Active,
    /// A node with another data directory has taken the name.
    Replaced,
    Decommissioning,
    Decommissioned,
}

/// Adds a replica on `to`, and then removes the replica on `from`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct ReplicaMove {
    pub shard: ShardId,
    pub from: Option<NodeId>,
    pub to: Option<NodeId>,
    pub reason: String,
    pub phase: Phase,
    pub created_micros: i64,
    pub ended_micros: Option<i64>,
    /// The error of the last attempt. The move is retried.
    pub error: Option<String>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Phase {
    Planned,
    Copying,
    Done,
    Aborted,
}

impl ReplicaMove {
    pub fn is_open(&self) -> bool {
        matches!(self.phase, Phase::Planned | Phase::Copying)
    }
}

impl Node {
    /// Returns the identity of the meta replica that the node must run.
    pub fn assigned_meta(&self) -> Option<Identity> {
        self.meta.filter(|_| self.keeps_meta)
    }
}

pub fn is_up(members: &Members, node: NodeId) -> bool {
    members.processes().any(|it| it.node == node && it.state == MemberState::Up)
}

impl Topology {
    pub(crate) async fn read(meta: &dyn ShardClient) -> Result<Option<Topology>, PgError> {
        let Some(stored) = meta_keys::read(meta, &TOPOLOGY).await? else { return Ok(None) };
        let mut topology: Topology = meta_keys::decode(&stored)?;
        topology.metas = Records::meta_ids(meta).await?;
        Ok(Some(topology))
    }

    /// Returns the node with this ID, or the node whose meta replica has this ID.
    pub fn node_of(&self, id: NodeId) -> Option<(NodeId, &Node)> {
        let mut nodes = self.nodes.iter().map(|(node, it)| (*node, it));
        nodes.find(|(node, _)| *node == id || self.meta_id(*node) == Some(id))
    }

    fn meta_id(&self, node: NodeId) -> Option<NodeId> {
        self.metas.get(&self.nodes.get(&node)?.meta?).copied()
    }

    /// Returns a node's registered replica of a shard.
    pub fn replica<'a>(
        &self,
        members: &'a Members,
        shard: ShardId,
        node: NodeId,
    ) -> Option<&'a Replica> {
        let id = if shard == ShardId::META { self.meta_id(node)? } else { node };
        members.replicas_of(shard).find(|it| it.node == id)
    }

    /// Returns the nodes that have or are assigned a replica, for each shard and the meta shard.
    pub fn holders(&self, members: &Members) -> BTreeMap<ShardId, BTreeSet<NodeId>> {
        let mut holders = BTreeMap::<_, BTreeSet<_>>::new();
        for it in &members.replicas {
            holders.entry(it.shard).or_default().extend(self.node_of(it.node).map(|it| it.0));
        }
        let assigned = self.nodes.iter().filter(|(_, it)| it.keeps_meta).map(|(id, _)| *id);
        holders.entry(ShardId::META).or_default().extend(assigned);
        holders
    }

    /// True if a plan moves all replicas off the node.
    pub fn is_leaving(&self, members: &Members, node: NodeId) -> bool {
        match self.nodes.get(&node).map(|it| it.state) {
            Some(NodeState::Active) => false,
            Some(NodeState::Replaced) => !is_up(members, node),
            Some(NodeState::Decommissioning | NodeState::Decommissioned) | None => true,
        }
    }

    /// Returns the number of replicas that a shard should have.
    pub fn n_wanted(&self, members: &Members, shard: ShardId) -> usize {
        let factor = usize::from(self.replication_factor.unwrap_or(1));
        let staying = self.nodes.keys().filter(|it| !self.is_leaving(members, **it));
        match shard {
            ShardId::META if staying.count() >= META_REPLICAS_MIN => factor.max(META_REPLICAS_MIN),
            _ => factor,
        }
    }

    /// Returns a shard that has fewer voters than it should have.
    pub fn lacking_voters(&self, members: &Members) -> Option<ShardId> {
        let mut shards = members.replicas.iter().filter(|it| it.leads).map(|it| it.shard);
        shards.find(|it| members.voters_of(*it).len().max(1) < self.n_wanted(members, *it))
    }

    /// True if the node's replica votes or leads, and so has finished its copy.
    fn counts(&self, members: &Members, shard: ShardId, node: NodeId) -> bool {
        self.replica(members, shard, node).is_some_and(|it| it.votes || it.leads)
    }

    /// True if the node has replaced a node whose replicas have not all been copied again.
    pub fn awaits_refill(&self, node: NodeId) -> bool {
        self.nodes.iter().any(|(id, it)| {
            it.state != NodeState::Decommissioned && it.name == replaced_name(self.name(node), *id)
        })
    }

    pub fn name(&self, node: NodeId) -> &str {
        self.node_of(node).map_or("", |(_, it)| &it.name)
    }

    /// Returns a text such as `replica of shard 2 from node a to node d`.
    pub fn describe(&self, planned: &ReplicaMove) -> String {
        let part = |word, node: Option<NodeId>| {
            node.map(|it| format!(" {word} node {}", self.name(it))).unwrap_or_default()
        };
        let (from, to) = (part("from", planned.from), part("to", planned.to));
        format!("replica of shard {}{from}{to}", planned.shard)
    }
}

/// Returns the new name of a node whose name another node has taken.
fn replaced_name(name: &str, node: NodeId) -> String {
    format!("{name}~{node}")
}

fn no_nodes() -> PgError {
    PgError::unsupported(
        "this database is not a cluster of nodes",
        "Use cortex.remove_replica and cortex.drain_shard, or run \"cortexdb node\".",
    )
}

impl Cluster {
    /// Returns the cached topology, if the cluster consists of nodes.
    pub fn topology(&self) -> Option<Arc<Topology>> {
        self.topology.load_full()
    }

    /// Returns the factor that `cortexdb init` has declared.
    pub fn replication_factor(&self) -> Option<u8> {
        self.topology()?.replication_factor
    }

    /// Reads the topology into the cache.
    pub async fn load_topology(self: &Arc<Cluster>) -> Result<Option<Arc<Topology>>, PgError> {
        let topology = Topology::read(&*RetryingMeta::client(self)?).await?.map(Arc::new);
        self.topology.store(topology.clone());
        Ok(topology)
    }

    /// Reads the topology. Fails with 0A000 unless the cluster consists of nodes.
    pub async fn fresh_topology(self: &Arc<Cluster>) -> Result<Arc<Topology>, PgError> {
        self.load_topology().await?.ok_or_else(no_nodes)
    }

    /// Changes the topology atomically. `change` must be idempotent, because it is retried.
    async fn update_topology(
        self: &Arc<Cluster>,
        change: &mut (dyn FnMut(&mut Topology) -> Result<(), PgError> + Send),
    ) -> Result<(), PgError> {
        let known = self.fresh_topology().await?;
        meta_keys::update(&*RetryingMeta::client(self)?, &TOPOLOGY, |stored| {
            let mut topology: Topology = meta_keys::decode(stored.ok_or_else(no_nodes)?)?;
            topology.metas.clone_from(&known.metas);
            change(&mut topology)?;
            Ok(Some(encode(&topology)?))
        })
        .await
    }
}

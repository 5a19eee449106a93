//! Allocates IDs for joining processes: one per identity for shards and nodes, one per start for
//! gateways.

use std::time::{Duration, Instant};

use cortex_shard_api::{
    ShardId,
    backend::process_prefix,
    cluster::{ClusterError, Join, Role},
    ids::NodeId,
};

use super::{GATEWAYS_MAX, MetaService, MetaSession};
use crate::{
    records::{Change, NodeRecord, ShardRecord},
    replica_set::{ReplicaSet, refused},
};

/// How long a process waits for another one with the same identity to disconnect. A lost host is
/// detected by then. A cluster with a shorter lease waits for one lease.
const TWIN_WAIT: Duration = Duration::from_secs(8);

/// Reserved for the first shard, whichever process joins before it: schema `public` lives there.
const HOME: u32 = ShardId::HOME.0;

/// First protocol version whose shard processes accept an ID without a shard.
const REPLACEMENTS_SINCE: u32 = 14;

impl MetaSession {
    /// Keeps `cortexdb meta` and `cortexdb shard`, and removed meta replicas, out of a cluster of
    /// nodes. A registered member needs no read, which could wait for that member's vote.
    pub(super) async fn check_process_type(&self, join: &Join) -> Result<(), ClusterError> {
        let records = self.service.records.lock().await;
        if !records.head.has_nodes
            || matches!(join.role, Role::Gateway | Role::Node)
            || records.nodes.values().any(|it| it.node == join.node)
            || self.service.is_assigned(join.node).await?
        {
            return Ok(());
        }
        Err(refused(
            "could not join: the cluster consists of nodes. Use \"cortexdb node\"".to_owned(),
        ))
    }

    /// Returns the type under which a process joins. A new shard process at the address of a
    /// replica has lost that replica's disk, and creates no shard.
    pub(super) async fn role_of(&self, join: &Join) -> Role {
        let records = self.service.records.lock().await;
        if join.role != Role::Shard
            || records.head.version < REPLACEMENTS_SINCE
            || records.shards.values().any(|it| it.node == join.node)
        {
            return join.role;
        }
        let replicas = self.service.state.lock().show_replicas();
        let is_taken =
            replicas.iter().any(|it| it.shard != ShardId::META && it.address == join.address);
        let is_node = records.nodes.values().any(|it| it.node == join.node);
        if is_node || is_taken && join.member.is_none() { Role::Node } else { Role::Shard }
    }

    /// Waits until no other process with the same identity is connected. Detecting a lost host
    /// takes a moment.
    pub(super) async fn refuse_twins(&self, join: &Join) -> Result<(), ClusterError> {
        let begun = Instant::now();
        let mut changes = self.service.changes.subscribe();
        loop {
            let twin = self.service.state.lock().twin_of(join);
            let Some((id, address)) = twin else { return Ok(()) };
            let left = TWIN_WAIT.min(self.service.advisory.lease).saturating_sub(begun.elapsed());
            if left.is_zero() && address == join.address {
                // A host that hung before it lost its power leaves its connection open for longer.
                let reason = format!("the previous process at {address} is still connected");
                return Err(ClusterError::Unavailable { reason });
            }
            if left.is_zero() {
                return Err(refused(format!(
                    "{} {id} is already running at {address}: two processes cannot share a data \
                     directory (or a copy of it)",
                    join.role
                )));
            }
            MetaService::wait(&mut changes, left).await;
        }
    }

    /// Returns the shard ID registered for the node, or allocates one.
    pub(super) async fn register_shard(&self, join: &Join) -> Result<u32, ClusterError> {
        let mut records = self.service.records.lock().await;
        let found = records.shards.iter().find(|(_, record)| record.node == join.node);
        let (id, record) = match found.map(|(id, record)| (*id, record.clone())) {
            Some((id, record)) if record.is_removed => {
                return Err(refused(format!(
                    "shard {id} was removed from the cluster: start with a new data directory to \
                     add a shard"
                )));
            }
            Some((id, _)) if join.member.is_some_and(|member| member != id.0) => {
                return Err(refused(format!(
                    "the data directory is for shard {}, but it is registered as shard {id}",
                    join.member.unwrap_or_default()
                )));
            }
            Some((id, record)) if record.address == join.address => return Ok(id.0),
            Some((id, record)) => (id, ShardRecord { address: join.address.clone(), ..record }),
            None if join.member.is_some() => {
                return Err(refused(format!(
                    "the data directory is for shard {}, which the cluster does not know: was the \
                     meta data directory replaced?",
                    join.member.unwrap_or_default()
                )));
            }
            None => {
                let mut record = ShardRecord::new(join.node, join.address.clone());
                if records.head.version >= REPLACEMENTS_SINCE {
                    record.update_joining(&records);
                }
                let is_first =
                    records.shards.is_empty() && !records.nodes.contains_key(&NodeId(HOME));
                (ShardId(if is_first { HOME } else { records.head.next_shard }), record)
            }
        };
        let mut head = records.head.clone();
        head.next_shard = head.next_shard.max(id.0 + 1);
        let held = ReplicaSet::of(id, &record);
        let change = Some(Change::Shard(id, record));
        records.change(&*self.service.meta, head, change).await?;
        self.service.state.lock().replicas.insert(id, held);
        Ok(id.0)
    }

    /// Returns or allocates the ID of a process that has not created a shard.
    pub(super) async fn register_node(&self, join: &Join) -> Result<u32, ClusterError> {
        let mut records = self.service.records.lock().await;
        let found = records.nodes.iter().find(|(_, record)| record.node == join.node);
        let position = found.and_then(|(_, record)| record.position);
        // The record was removed, or lost in a recovery. IDs are never allocated twice.
        let is_free = |id: &u32| {
            *id < records.head.next_shard
                && !records.nodes.contains_key(&NodeId(*id))
                && (records.head.has_nodes || !records.shards.contains_key(&ShardId(*id)))
        };
        let id = match found {
            Some((id, record)) if record.address == join.address => return Ok(id.0),
            Some((id, _)) => *id,
            None if join.member.is_some_and(|id| !is_free(&id)) => {
                return Err(refused(format!(
                    "the data directory is for node {}, which the cluster does not know: was the \
                     meta data directory replaced?",
                    join.member.unwrap_or_default()
                )));
            }
            None => NodeId(join.member.unwrap_or(records.head.next_shard.max(HOME + 1))),
        };
        let mut head = records.head.clone();
        head.next_shard = head.next_shard.max(id.0 + 1);
        let is_meta = join.role == Role::Meta;
        let record =
            NodeRecord { node: join.node, address: join.address.clone(), is_meta, position };
        let change = Some(Change::Node(id, record));
        records.change(&*self.service.meta, head, change).await?;
        Ok(id.0)
    }

    /// Allocates a unique ID for a gateway start.
    pub(super) async fn number_gateway(&self, join: &Join) -> Result<u32, ClusterError> {
        let mut records = self.service.records.lock().await;
        let mut next = records.head.next_gateway;
        match join.member {
            // The gateway is reconnecting and keeps its ID.
            Some(number) if number < next => return Ok(number),
            Some(number) => {
                return Err(refused(format!("gateway {number} is from another cluster")));
            }
            None => {}
        }
        while next < GATEWAYS_MAX && self.has_gateway_with(process_prefix(next)) {
            next += 1;
        }
        if next >= GATEWAYS_MAX {
            let limit = format!("gateways were started more than {GATEWAYS_MAX} times");
            return Err(refused(limit));
        }
        let mut head = records.head.clone();
        head.next_gateway = next + 1;
        records.change(&*self.service.meta, head, None).await?;
        Ok(next)
    }
}

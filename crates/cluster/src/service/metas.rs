//! Changes the replicas and voters of the meta shard.

use std::collections::BTreeSet;

use cortex_shard_api::{
    cluster::{ClusterError, Identity, ReplicaChange, Role},
    ids::NodeId,
};

use super::{MetaService, MetaSession, state::MemberEntry};
use crate::{
    records::Change,
    replica_set::{admit, refused},
    topology::Topology,
};

impl MetaService {
    /// True if the topology assigns the meta replica with this identity to a node.
    pub(super) async fn is_assigned(&self, replica: Identity) -> Result<bool, ClusterError> {
        let topology = Topology::read(&*self.meta).await;
        let topology =
            topology.map_err(|it| ClusterError::Unavailable { reason: it.to_string() })?;
        Ok(topology
            .is_some_and(|it| it.nodes.values().any(|it| it.assigned_meta() == Some(replica))))
    }

    /// True if the cached records lack a write. The service then fails every change of them.
    pub async fn is_stale(&self) -> bool {
        matches!(self.records.lock().await.is_current(&*self.meta).await, Ok(false))
    }
}

impl MetaSession {
    /// Removes an unreachable meta process, or changes which meta processes vote.
    pub(super) async fn change_meta_replicas(
        &self,
        change: ReplicaChange,
    ) -> Result<(), ClusterError> {
        let node = match change {
            ReplicaChange::Remove(node) => node,
            ReplicaChange::Elect(votes) => {
                return self
                    .change_meta_voters(|voters, leader| {
                        match votes {
                            true if voters.is_empty() => *voters = BTreeSet::from([leader]),
                            true => {}
                            false => voters.clear(),
                        }
                        Ok(())
                    })
                    .await;
            }
            ReplicaChange::While(counted, change) => {
                let ReplicaChange::Admit(node) = *change else {
                    return Err(refused("this change does not apply to meta processes".to_owned()));
                };
                return self
                    .change_meta_voters(|voters, _| {
                        if *voters != counted {
                            return Err(refused(
                                "the voters of the meta shard have changed".to_owned(),
                            ));
                        }
                        admit(voters, node);
                        Ok(())
                    })
                    .await;
            }
            ReplicaChange::Add(_)
            | ReplicaChange::Lead(..)
            | ReplicaChange::Admit(_)
            | ReplicaChange::AdmitCopy { .. }
            | ReplicaChange::Renew(..)
            | ReplicaChange::Promote(_)
            | ReplicaChange::Acknowledge { .. }
            | ReplicaChange::AcceptOutdated(_) => {
                return Err(refused(
                    "to add a meta process, run: cortexdb meta --join META".to_owned(),
                ));
            }
        };
        let mut records = self.service.records.lock().await;
        let known = {
            let state = self.service.state.lock();
            state.members.get(&(Role::Meta, node.0)).map(MemberEntry::is_live)
        };
        // A running replica would join again, unless its node has been told to give it up.
        let is_withdrawn = match records.nodes.get(&node) {
            Some(it) if records.head.has_nodes => !self.service.is_assigned(it.node).await?,
            _ => false,
        };
        match known {
            None => return Err(refused(format!("node {node} is not a meta follower"))),
            Some(true) if !is_withdrawn => {
                return Err(refused(format!("node {node} is up: stop its process first")));
            }
            Some(_) => {}
        }
        let mut head = records.head.clone();
        head.meta_voters.remove(&node);
        records.change(&*self.service.meta, head, Some(Change::NoNode(node))).await?;
        drop(records);
        {
            let mut state = self.service.state.lock();
            state.members.remove(&(Role::Meta, node.0));
            state.meta_voters.remove(&node);
            state.meta_positions.remove(&node);
            state.revision += 1;
        }
        self.service.changed();
        Ok(())
    }

    /// Changes the voters of the meta shard. `change` receives the current leader.
    async fn change_meta_voters(
        &self,
        change: impl FnOnce(&mut BTreeSet<NodeId>, NodeId) -> Result<(), ClusterError>,
    ) -> Result<(), ClusterError> {
        let mut records = self.service.records.lock().await;
        let leader =
            self.service.state.lock().own_replica.as_ref().map(|own_replica| own_replica.node);
        let leader = leader.ok_or_else(|| refused("the meta shard has no replicas".to_owned()))?;
        let mut head = records.head.clone();
        change(&mut head.meta_voters, leader)?;
        let voters = head.meta_voters.clone();
        if voters == records.head.meta_voters {
            return Ok(());
        }
        records.change(&*self.service.meta, head, None).await?;
        drop(records);
        {
            let mut state = self.service.state.lock();
            state.revision += 1;
            if let Some(own_replica) = &mut state.own_replica {
                own_replica.votes = voters.contains(&leader);
            }
            state.meta_voters = voters;
        }
        self.service.changed();
        Ok(())
    }
}

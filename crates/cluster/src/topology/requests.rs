//! Changes of the topology that an operator or a starting node requests.

use std::{collections::BTreeSet, sync::Arc, time::Duration};

use cortex_errors::{PgError, SqlState, client::LOST_QUORUM_HINT};
use cortex_shard_api::{
    cluster::{MemberState, Members},
    ids::{NodeId, ShardId},
};

use super::{
    NodeState, Phase, ReplicaMove, Stage, Topology, is_up,
    plan::{Candidate, Layout},
    replaced_name,
};
use crate::{Cluster, clock::now_micros, elections::is_failover, promotion::not_now};

const POLL: Duration = Duration::from_millis(250);

impl Topology {
    fn target_layout(&self, members: &Members, is_balancing: bool) -> Layout<'_> {
        let staying = self.nodes.iter().filter(|(id, _)| !self.is_leaving(members, **id));
        let candidates = staying.map(|(id, it)| {
            (*id, Candidate { zone: it.zone.as_deref(), is_up: is_up(members, *id) })
        });
        let mut layout = Layout { candidates: candidates.collect(), shards: self.holders(members) };
        // An unfinished copy on a node that is down is no replica.
        for (shard, nodes) in &mut layout.shards {
            nodes.retain(|it| is_up(members, *it) || self.counts(members, *shard, *it));
        }
        layout.repair(|shard| self.n_wanted(members, shard));
        if is_balancing {
            layout.balance();
        }
        layout
    }

    /// Returns the moves to the target layout, those off unreachable nodes first.
    pub fn plan(&self, members: &Members, is_balancing: bool) -> Vec<ReplicaMove> {
        let mut moves = Vec::new();
        if self.replication_factor.is_none() {
            return moves;
        }
        let layout = self.target_layout(members, is_balancing);
        let zone = |node: &NodeId| &self.nodes[node].zone;
        for (shard, now) in self.holders(members) {
            let target = &layout.shards[&shard];
            let mut sources = Vec::from_iter(now.difference(target).copied());
            let mut targets = Vec::from_iter(target.difference(&now).copied());
            sources.sort_by_key(|it| (is_up(members, *it), self.counts(members, shard, *it)));
            // A replica without a successor stays.
            sources.truncate(
                (now.len() + targets.len()).saturating_sub(self.n_wanted(members, shard)),
            );
            let mut pairs = Vec::new();
            for from in sources {
                // A move within its zone keeps the shard spread between two moves.
                targets.sort_by_key(|to| zone(to) == zone(&from));
                let to = targets.pop();
                let reason = match to {
                    _ if self.is_leaving(members, from) => "the node leaves the cluster",
                    _ if !is_up(members, from) => "the node is down",
                    None => "the shard has too many replicas",
                    Some(to) if now.iter().all(|it| zone(it) != zone(&to)) => {
                        "the target zone has no replica"
                    }
                    Some(_) => "the target node or zone has fewer replicas",
                };
                pairs.push((Some(from), to, reason));
            }
            pairs.extend(targets.into_iter().map(|to| (None, Some(to), "a replica is missing")));
            moves.extend(pairs.into_iter().map(|(from, to, reason)| ReplicaMove {
                shard,
                from,
                to,
                reason: reason.to_owned(),
                phase: Phase::Planned,
                created_micros: now_micros(),
                ended_micros: None,
                error: None,
            }));
        }
        moves.sort_by_key(|it| (it.from.is_none_or(|it| is_up(members, it)), it.from.is_some()));
        moves
    }

    /// Replaces the moves. A replica that an earlier move has added counts like any other.
    pub(super) fn replan(&mut self, members: &Members, is_balancing: bool) {
        self.moves = self.plan(members, is_balancing);
        self.is_balancing = is_balancing;
    }

    /// Returns the zone that has most of these nodes.
    fn majority_zone(&self, nodes: &BTreeSet<NodeId>) -> Option<&str> {
        let zones = || nodes.iter().map(|it| self.nodes[it].zone.as_deref().unwrap_or_default());
        zones().find(|zone| 2 * zones().filter(|it| it == zone).count() > nodes.len())
    }

    /// Fails unless every replica of a leaving node can move.
    fn check_can_leave(
        &self,
        members: &Members,
        node: NodeId,
        is_forced: bool,
    ) -> Result<(), PgError> {
        let failed = |cause: String, hint: &str| {
            let message = format!("could not decommission node \"{}\": {cause}", self.name(node));
            Err(not_now(message).with_hint(hint))
        };
        if self.replication_factor.is_none() {
            return failed("the cluster is not initialized".to_owned(), "Run \"cortexdb init\".");
        }
        let layout = self.target_layout(members, false);
        for (shard, now) in self.holders(members).into_iter().filter(|it| it.1.contains(&node)) {
            let voters = || members.replicas_of(shard).filter(|it| it.votes || it.leads);
            if 2 * voters().filter(|it| it.state != MemberState::Down).count() <= voters().count() {
                return failed(format!("shard {shard} has lost its quorum"), LOST_QUORUM_HINT);
            }
            let (target, n_wanted) = (&layout.shards[&shard], self.n_wanted(members, shard));
            if target.len() < n_wanted {
                let cause = format!("no other node can take its replica of shard {shard}");
                return failed(cause, "Start another node first.");
            }
            if let Some(zone) = self.majority_zone(target)
                && self.majority_zone(&now).is_none()
                && is_up(members, node)
                && !is_forced
            {
                let cause = format!("zone \"{zone}\" would have most replicas of shard {shard}");
                return failed(cause, "Start a node in another zone first, or pass force => true.");
            }
            let down = now.intersection(target).find(|it| !is_up(members, **it));
            if let Some(down) = down.filter(|_| is_up(members, node)) {
                let cause =
                    format!("node \"{}\" is down and shares shard {shard}", self.name(*down));
                return failed(cause, "Restart or decommission that node first.");
            }
        }
        Ok(())
    }
}

/// Returns the members once they have had time to rejoin a new meta leader.
pub(super) async fn settled_members(cluster: &Cluster) -> Result<Arc<Members>, PgError> {
    loop {
        let members = cluster.fresh_members().await?;
        if !cluster.contact.are_members_rejoining() {
            return Ok(members);
        }
        tokio::time::sleep(POLL).await;
    }
}

/// Stores the name and the zone of a starting node. It takes the name of a node that is down.
pub async fn register(
    cluster: &Arc<Cluster>,
    id: NodeId,
    name: &str,
    zone: Option<&str>,
) -> Result<(), PgError> {
    let members = settled_members(cluster).await?;
    let process =
        |id| members.processes().find(|it| it.node == id && it.state != MemberState::Down);
    let mut change = |topology: &mut Topology| {
        for (other, node) in topology.nodes.iter_mut().filter(|it| *it.0 != id && it.1.name == name)
        {
            // The connection of a lost host stays open for a while.
            if let Some((running, this)) = process(*other).zip(process(id))
                && running.address != this.address
                && node.state != NodeState::Decommissioned
            {
                return Err(not_now(format!(
                    "the node at {} is named \"{name}\": choose another --name",
                    running.address
                )));
            }
            node.name = replaced_name(name, *other);
            if node.state == NodeState::Active {
                node.state = NodeState::Replaced;
            }
        }
        let node = topology.nodes.entry(id).or_default();
        match node.state {
            NodeState::Decommissioned => {
                return Err(not_now(format!(
                    "node \"{name}\" was decommissioned: start it with an empty data directory"
                )));
            }
            NodeState::Replaced => node.state = NodeState::Active,
            NodeState::Active | NodeState::Decommissioning => {}
        }
        (node.name, node.zone) = (name.to_owned(), zone.map(str::to_owned));
        node.gateway = Some(cluster.number());
        Ok(())
    };
    cluster.update_topology(&mut change).await
}

/// Declares the replication factor and plans the first replicas, unless the cluster is initialized.
pub async fn declare(cluster: &Arc<Cluster>, factor: u8) -> Result<(), PgError> {
    let members = settled_members(cluster).await?;
    let mut change = |topology: &mut Topology| {
        let is_running = topology.replication_factor == Some(factor)
            && topology.moves.iter().any(ReplicaMove::is_open)
            && topology.moves.iter().all(|it| it.error.is_none());
        if topology.stage != Stage::Initialized && !is_running {
            topology.replication_factor = Some(factor);
            topology.replan(&members, true);
        }
        Ok(())
    };
    cluster.update_topology(&mut change).await
}

/// Returns the moves that `start_moves` would start, with their descriptions.
pub async fn planned_moves(cluster: &Arc<Cluster>) -> Result<Vec<(String, ReplicaMove)>, PgError> {
    let members = settled_members(cluster).await?;
    let topology = cluster.fresh_topology().await?;
    Ok(topology.plan(&members, true).into_iter().map(|it| (topology.describe(&it), it)).collect())
}

/// Starts to repair and balance the replicas. Returns the number of moves, and the shards that no
/// running node can give all their replicas.
pub async fn start_moves(cluster: &Arc<Cluster>) -> Result<(usize, Vec<ShardId>), PgError> {
    let (members, mut n_moves, mut short) = (settled_members(cluster).await?, 0, Vec::new());
    let mut change = |topology: &mut Topology| {
        topology.replan(&members, true);
        n_moves = topology.moves.len();
        let is_short = |(shard, nodes): &(ShardId, BTreeSet<NodeId>)| {
            let staying = nodes.iter().filter(|it| !topology.is_leaving(&members, **it));
            staying.count() < topology.n_wanted(&members, *shard)
        };
        let planned = topology.target_layout(&members, true).shards.into_iter();
        short = planned.filter(is_short).map(|it| it.0).collect();
        Ok(())
    };
    cluster.update_topology(&mut change).await?;
    Ok((n_moves, short))
}

/// Cancels the moves that have not begun or are failing, and all decommissions. Returns the number
/// of moves.
pub async fn stop_moves(cluster: &Arc<Cluster>) -> Result<usize, PgError> {
    let members = cluster.fresh_members().await?;
    let (now, mut n_moves) = (Some(now_micros()), 0);
    let mut change = |topology: &mut Topology| {
        for mut planned in std::mem::take(&mut topology.moves) {
            let is_failing = planned.is_open() && planned.error.is_some();
            if is_failing
                && planned.to.is_some_and(|to| !topology.counts(&members, planned.shard, to))
            {
                let (from, reason) = (planned.to, "the copy was cancelled".to_owned());
                topology.moves.push(ReplicaMove {
                    from,
                    to: None,
                    reason,
                    error: None,
                    ..planned.clone()
                });
            }
            if is_failing || planned.phase == Phase::Planned {
                (planned.phase, planned.ended_micros) = (Phase::Aborted, now);
            }
            topology.moves.push(planned);
        }
        for it in topology.nodes.values_mut().filter(|it| it.state == NodeState::Decommissioning) {
            it.state = NodeState::Active;
        }
        topology.is_balancing = false;
        n_moves = topology.moves.iter().filter(|it| it.ended_micros == now).count();
        Ok(())
    };
    cluster.update_topology(&mut change).await?;
    Ok(n_moves)
}

/// Moves all replicas off a node and removes it. The moves continue if the future is dropped.
pub async fn decommission(
    cluster: &Arc<Cluster>,
    name: &str,
    waits: bool,
    is_forced: bool,
) -> Result<(), PgError> {
    let known = cluster.fresh_topology().await?;
    let Some(id) = known.nodes.iter().find(|(_, it)| it.name == name).map(|(id, _)| *id) else {
        let message = format!("node \"{name}\" does not exist");
        return Err(PgError::new(SqlState::UNDEFINED_OBJECT, message)
            .with_hint("Query cortex.nodes to list the names."));
    };
    let members = settled_members(cluster).await?;
    let mut change = |topology: &mut Topology| {
        match topology.nodes.get_mut(&id) {
            Some(it) if it.state != NodeState::Decommissioned => {
                it.state = NodeState::Decommissioning
            }
            _ => return Ok(()),
        }
        topology.check_can_leave(&members, id, is_forced)?;
        let is_running = topology.moves.iter().any(ReplicaMove::is_open);
        topology.replan(&members, is_running && topology.is_balancing);
        Ok(())
    };
    cluster.update_topology(&mut change).await?;
    loop {
        let state = match cluster.fresh_topology().await {
            // The next meta leader continues the moves.
            Err(error) if is_failover(&error) => Some(NodeState::Decommissioning),
            read => read?.nodes.get(&id).map(|it| it.state),
        };
        match state {
            Some(NodeState::Decommissioning) if waits => tokio::time::sleep(POLL).await,
            Some(NodeState::Decommissioning | NodeState::Decommissioned) => return Ok(()),
            _ => {
                let message = format!("the decommission of node \"{name}\" was stopped");
                return Err(PgError::new(SqlState::QUERY_CANCELED, message)
                    .with_hint("Call cortex.decommission again."));
            }
        }
    }
}

//! Runs replica moves and balances leaders, on the node that leads the meta shard.
//!
//! Each action follows from the stored state, so the next meta leader continues the work. The meta
//! service rejects a removal if the voters have changed, which makes an overlap harmless.

use std::{collections::BTreeSet, sync::Arc, time::Duration};

use cortex_errors::PgError;
use cortex_shard_api::{
    LogIndex, ShardId,
    cluster::{Identity, MemberState, Members, Replica, ReplicaChange},
    ids::NodeId,
};
use tokio::time::{Instant, sleep, timeout};
use tokio_util::sync::CancellationToken;

use super::{
    NodeState, Phase, ReplicaMove, Stage, Topology, is_up,
    plan::{Leadership, next_switchover},
    requests::settled_members,
};
use crate::{
    Cluster,
    clock::now_micros,
    promotion::{ANSWER_WAIT, POLL, not_now, promote},
    redundancy::defers_admission,
    voters::{check_quorum, checked_removal},
};

/// Shards that are copied at a time. Copies compete with statements for disks and the network.
const COPIES_MAX: usize = 3;

const BUSY_PAUSE: Duration = Duration::from_millis(100);
const IDLE_PAUSE: Duration = Duration::from_millis(500);

/// Leaders move only after an imbalance has lasted this long, so not to a node that keeps failing.
const IMBALANCE_MIN: Duration = Duration::from_secs(3);

/// The balancer aborts no older transaction or read, because its retry would be expensive.
const ABORTED_AGE_MAX: Duration = Duration::from_secs(2);

/// Pause after a failed switchover, which may have delayed writers for seconds.
const SWITCHOVER_BACKOFF: Duration = Duration::from_secs(15);

/// Time for gateways to leave an old leader before its replica is deleted.
const REDIRECT_WAIT: Duration = Duration::from_secs(1);

/// A follower that lags by less has caught up.
const LAG_MAX: Duration = Duration::from_secs(1);

struct Coordinator {
    cluster: Arc<Cluster>,
    unbalanced_since: Option<Instant>,
    /// The last switchover that failed, with its time.
    failure: Option<(Instant, PgError)>,
}

/// Coordinates whenever `node` leads the meta shard. `stop` does not interrupt a switchover.
pub async fn coordinate(cluster: Arc<Cluster>, node: NodeId, stop: CancellationToken) {
    let mut coordinator = Coordinator { cluster, unbalanced_since: None, failure: None };
    while !stop.is_cancelled() {
        let is_busy = coordinator.turn(node).await.unwrap_or_else(|error| {
            tracing::debug!(%error, "could not place the replicas; retrying");
            false
        });
        stop.run_until_cancelled(sleep(if is_busy { BUSY_PAUSE } else { IDLE_PAUSE })).await;
    }
}

/// True for a leader with a lease, and for a follower that has applied its leader's current log.
pub async fn has_caught_up(cluster: &Cluster, replica: &Replica) -> bool {
    let check = async {
        let leader = cluster.shards.get(replica.shard).ok()?;
        leader.confirm_lead(Duration::ZERO).await.ok()?;
        let status = leader.replica_status().await.ok()?;
        if status.node == Some(replica.node) {
            return Some(());
        }
        let target = status.progress.applied.index;
        let seen = status.followers.iter().find(|it| it.node == replica.node)?;
        // Nothing is applied during the initial copy.
        if seen.lag >= LAG_MAX || seen.progress.applied.index < target.min(LogIndex(1)) {
            return None;
        }
        // The leader's record may be from before a restart of the follower.
        let follower = cluster.replica(replica.shard, &replica.address).ok()?;
        loop {
            let status = follower.replica_status().await.ok()?;
            if status.leader.is_some() && status.progress.applied.index >= target {
                return Some(());
            }
            sleep(4 * POLL).await;
        }
    };
    matches!(timeout(ANSWER_WAIT, check).await, Ok(Some(())))
}

impl Coordinator {
    /// Takes the next actions. Returns true if more are expected soon.
    async fn turn(&mut self, node: NodeId) -> Result<bool, PgError> {
        let leads = |topology: &Topology, members: &Members| {
            topology.replica(members, ShardId::META, node).is_some_and(|it| it.leads)
        };
        if !self.cluster.topology().is_some_and(|it| leads(&it, &self.cluster.members())) {
            return Ok(false);
        }
        let members = settled_members(&self.cluster).await?;
        let topology = self.cluster.fresh_topology().await?;
        if !leads(&topology, &members) || topology.replication_factor.is_none() {
            return Ok(false);
        }
        let (mut shards, mut n_copies) = (BTreeSet::new(), 0);
        for planned in &topology.moves {
            if planned.is_open() && n_copies < COPIES_MAX && shards.insert(planned.shard) {
                n_copies += usize::from(self.run(planned).await?);
                if !leads(&topology, &self.cluster.members()) {
                    return Ok(false);
                }
            }
        }
        if n_copies > 0 {
            return Ok(true);
        }
        let is_balanced =
            self.balance_leaders(&topology, &members, shards).await.unwrap_or_else(|error| {
                tracing::debug!(%error, "could not balance the leaders");
                true
            });
        if topology.stage != Stage::Initialized
            || topology
                .nodes
                .values()
                .any(|it| matches!(it.state, NodeState::Replaced | NodeState::Decommissioning))
        {
            let mut change = |topology: &mut Topology| {
                finish_plan(topology, &members, is_balanced);
                Ok(())
            };
            self.cluster.update_topology(&mut change).await?;
        }
        Ok(!is_balanced)
    }

    /// Advances a move and stores its state. Returns false after an error of the move.
    async fn run(&mut self, planned: &ReplicaMove) -> Result<bool, PgError> {
        let mut next = ReplicaMove { phase: Phase::Copying, error: None, ..planned.clone() };
        // The phase is stored first, so that a cancelled move has done nothing.
        if planned.phase == Phase::Copying {
            match self.advance(planned).await {
                Ok(true) => (next.phase, next.ended_micros) = (Phase::Done, Some(now_micros())),
                Ok(false) => {}
                Err(error) => next.error = Some(error.message.clone()),
            }
        }
        if next != *planned {
            let mut change = |topology: &mut Topology| {
                if let Some(stored) = topology.moves.iter_mut().find(|it| **it == *planned) {
                    stored.clone_from(&next);
                }
                Ok(())
            };
            self.cluster.update_topology(&mut change).await?;
        }
        Ok(next.error.is_none())
    }

    /// Takes the next action of a move. Returns true if the move is complete.
    async fn advance(&mut self, planned: &ReplicaMove) -> Result<bool, PgError> {
        let members = settled_members(&self.cluster).await?;
        let (topology, shard) = (self.cluster.fresh_topology().await?, planned.shard);
        if !topology.moves.contains(planned) {
            return Ok(false);
        }
        let Some(holders) = topology.holders(&members).remove(&shard) else { return Ok(true) };
        if let Some(to) = planned.to {
            if !is_up(&members, to) {
                return Err(not_now(format!("node \"{}\" is down", topology.name(to))));
            }
            if members.voters_of(shard).is_empty() {
                self.cluster.meta().change_replicas(shard, ReplicaChange::Elect(true)).await?;
            }
            // Two voters tolerate no failure, so a single voter gets all missing replicas at once.
            let is_alone = shard != ShardId::META && members.voters_of(shard).len() < 2;
            let missing = topology
                .moves
                .iter()
                .filter(|it| is_alone && it.shard == shard && it.is_open() && it.from.is_none());
            let mut targets = Vec::from_iter(missing.filter_map(|it| it.to).chain([to]));
            targets.retain(|it| !holders.contains(it) && is_up(&members, *it));
            if let Some(&to) = targets.first() {
                match shard {
                    ShardId::META => self.assign_meta(to, true).await?,
                    _ => self.cluster.meta().change_replicas(shard, ReplicaChange::Add(to)).await?,
                }
                return Ok(false);
            }
        }
        let from = planned.from.filter(|it| holders.contains(it));
        let source = from.and_then(|it| topology.replica(&members, shard, it));
        let is_source_live = source.is_some_and(|it| it.votes && it.state != MemberState::Down);
        // A plan that replaces another plan may rely on a new replica without naming it.
        for node in holders.iter().copied() {
            if Some(node) == from || !is_up(&members, node) {
                continue;
            }
            let Some(replica) = topology.replica(&members, shard, node) else { return Ok(false) };
            if replica.votes {
                continue;
            }
            if replica.state == MemberState::Down && shard != ShardId::META {
                let name = topology.name(node);
                return Err(not_now(format!(
                    "node \"{name}\" could not copy shard {shard}: see its log"
                )));
            }
            if from.is_some() && !is_source_live {
                // The successor of a lost voter is admitted only after the removal.
                if has_caught_up(&self.cluster, replica).await {
                    continue;
                }
            } else if defers_admission(&members.replicas, shard) {
                return Err(not_now(format!("a voter of shard {shard} is down")));
            }
            return Ok(false);
        }
        let Some(from) = from else { return Ok(true) };
        let n_wanted = topology.n_wanted(&members, shard);
        if is_source_live && holders.len() <= n_wanted {
            // The plan has counted on a replica that an earlier plan was just removing.
            let mut change = |topology: &mut Topology| {
                if topology.moves.contains(planned) {
                    topology.replan(&members, topology.is_balancing);
                }
                Ok(())
            };
            return self.cluster.update_topology(&mut change).await.map(|_| false);
        }
        if is_source_live && members.voters_of(shard).len() <= n_wanted {
            return Err(not_now(format!("shard {shard} would have too few voters")));
        }
        match source {
            Some(source) => self.remove(&members, from, source).await?,
            None => self.assign_meta(from, false).await?,
        }
        Ok(false)
    }

    /// Removes a node's replica, or takes its leadership away first.
    async fn remove(
        &mut self,
        members: &Members,
        node: NodeId,
        replica: &Replica,
    ) -> Result<(), PgError> {
        let (shard, id) = (replica.shard, replica.node);
        if replica.leads && replica.state == MemberState::Down {
            return Err(not_now(format!("shard {shard} has no leader")));
        }
        if replica.leads {
            self.switch_over(members, shard, None).await?;
            sleep(REDIRECT_WAIT).await;
            return Ok(());
        }
        if shard == ShardId::META {
            check_quorum(&self.cluster, members, shard, Some(id), "remove a replica").await?;
            self.assign_meta(node, false).await?;
        }
        let change = checked_removal(&self.cluster, members, shard, id).await?;
        Ok(self.cluster.meta().change_replicas(shard, change).await?)
    }

    async fn assign_meta(&self, node: NodeId, keeps: bool) -> Result<(), PgError> {
        let mut change = |topology: &mut Topology| {
            if let Some(node) = topology.nodes.get_mut(&node) {
                if keeps && !node.keeps_meta {
                    node.meta = Some(Identity(rand::random()));
                }
                node.keeps_meta = keeps;
            }
            Ok(())
        };
        self.cluster.update_topology(&mut change).await
    }

    async fn switch_over(
        &mut self,
        members: &Members,
        shard: ShardId,
        to: Option<NodeId>,
    ) -> Result<(), PgError> {
        if let Some((at, error)) = &self.failure
            && at.elapsed() < SWITCHOVER_BACKOFF
        {
            return Err(error.clone());
        }
        let cluster = &self.cluster;
        let reach = |shard, address: &str| cluster.replica(shard, address);
        let promoted = promote(&reach, &**cluster.meta(), members, shard, to, false).await;
        self.failure = promoted.as_ref().err().map(|error| (Instant::now(), error.clone()));
        promoted.map(drop)
    }

    /// Moves at most one leader, of no `busy` shard. Returns true if no leader needs to move.
    async fn balance_leaders(
        &mut self,
        topology: &Topology,
        members: &Members,
        mut busy: BTreeSet<ShardId>,
    ) -> Result<bool, PgError> {
        let successor = loop {
            let Some(successor) = next_leader(topology, members, &busy) else {
                self.unbalanced_since = None;
                return Ok(true);
            };
            let leader = self.cluster.shards.get(successor.shard)?;
            let activity = timeout(ANSWER_WAIT, leader.longest_activity()).await;
            if matches!(activity, Ok(Ok(age)) if age < ABORTED_AGE_MAX) {
                break successor;
            }
            busy.insert(successor.shard);
        };
        let since = *self.unbalanced_since.get_or_insert_with(Instant::now);
        let is_due = topology.stage != Stage::Initialized || since.elapsed() >= IMBALANCE_MIN;
        if is_due && has_caught_up(&self.cluster, successor).await {
            // A node may have begun to stop meanwhile.
            if self.cluster.fresh_members().await?.revision == members.revision {
                self.switch_over(members, successor.shard, Some(successor.node)).await?;
            }
        }
        Ok(false)
    }
}

/// Returns a follower whose promotion evens out the leaders. The `busy` shards keep theirs.
fn next_leader<'a>(
    topology: &Topology,
    members: &'a Members,
    busy: &BTreeSet<ShardId>,
) -> Option<&'a Replica> {
    // A stopping node runs its own switchovers.
    if members.processes().any(|it| it.state == MemberState::Leaving) {
        return None;
    }
    let voters = || members.replicas.iter().filter(|it| it.votes && it.state == MemberState::Up);
    let shards = voters().filter(|it| it.leads && it.shard != ShardId::META).map(|leader| {
        let followers =
            voters().filter(|it| it.shard == leader.shard && !it.leads).map(|it| it.node);
        let followers = followers
            .filter(|it| !busy.contains(&leader.shard) && !topology.is_leaving(members, *it))
            .collect();
        Leadership { shard: leader.shard, leader: leader.node, followers }
    });
    let (shard, node) = next_switchover(&Vec::from_iter(shards))?;
    topology.replica(members, shard, node)
}

/// Completes the initialization and the decommissions once no move is open.
fn finish_plan(topology: &mut Topology, members: &Members, are_leaders_balanced: bool) {
    if topology.moves.iter().any(ReplicaMove::is_open) {
        return;
    }
    if are_leaders_balanced && topology.lacking_voters(members).is_none() {
        topology.stage = Stage::Initialized;
    }
    let holders = BTreeSet::from_iter(topology.holders(members).into_values().flatten());
    let mut has_leftovers = false;
    for (id, node) in &mut topology.nodes {
        match (node.state, holders.contains(id)) {
            (NodeState::Decommissioning, true) => has_leftovers = true,
            (NodeState::Replaced, false) if is_up(members, *id) => {}
            (NodeState::Decommissioning | NodeState::Replaced, false) => {
                node.state = NodeState::Decommissioned
            }
            _ => {}
        }
    }
    // A replica was added to the node while its decommission was planned.
    if has_leftovers {
        topology.replan(members, false);
    }
}

//! The meta service's in-memory state: the members and what each of them holds.

use std::{
    collections::{BTreeMap, BTreeSet, VecDeque},
    time::{Duration, Instant},
};

use cortex_shard_api::{
    ShardId,
    cluster::{
        ClusterLock, Identity, Join, LockId, Member, MemberState, Process, Replica, Role, Speaker,
    },
    ids::{NodeId, Term},
    position::LogPosition,
    version::{VERSION, Versions},
};

use crate::{clock::now_micros, metas::epoch_of, replica_set::ReplicaSet};

/// How long a disconnected gateway is still shown.
pub(super) const GONE_SHOWN: Duration = Duration::from_secs(600);

#[derive(Debug, Default)]
pub(super) struct State {
    pub(super) revision: u64,
    pub(super) members: BTreeMap<(Role, u32), MemberEntry>,
    pub(super) replicas: BTreeMap<ShardId, ReplicaSet>,
    /// The meta shard's replica in this process.
    pub(super) own_replica: Option<Replica>,
    pub(super) meta_voters: BTreeSet<NodeId>,
    /// `Replica::position` of the meta processes.
    pub(super) meta_positions: BTreeMap<NodeId, LogPosition>,
    /// Replicas that do not serve although their process is up.
    pub(super) stopped: BTreeMap<NodeId, BTreeSet<ShardId>>,
    /// `Members::version`
    pub(super) version: u32,
    /// `Head::has_nodes`
    pub(super) has_nodes: bool,
    /// The terms that replicas have acknowledged, for each of `Members::holds`.
    pub(super) holds: BTreeMap<(ShardId, u64), BTreeMap<NodeId, Term>>,
    /// The holds whose change may or may not be stored.
    pub(super) abandoned_holds: Vec<(ShardId, u64)>,
    pub(super) copy_leases: super::copy_leases::CopyLeases,
    pub(super) locks: BTreeMap<ClusterLock, Holder>,
    pub(super) queues: BTreeMap<ClusterLock, VecDeque<u64>>,
    pub(super) next: u64,
}

/// The service's state of a member.
#[derive(Debug)]
pub(super) struct MemberEntry {
    pub(super) node: Option<Identity>,
    pub(super) run: u64,
    pub(super) address: String,
    pub(super) is_draining: bool,
    /// The last reported state. The displayed state also depends on the connection.
    pub(super) state: MemberState,
    /// Its connections. A join that the process has abandoned can arrive after the join that it
    /// uses, so no session replaces another.
    pub(super) sessions: BTreeSet<u64>,
    /// The last time that the member was connected.
    pub(super) seen: Instant,
    pub(super) seen_micros: i64,
    pub(super) catalog_version: u64,
    /// `None`: it has not joined yet.
    pub(super) speaks: Option<Versions>,
}

impl MemberEntry {
    pub(super) fn is_live(&self) -> bool {
        !self.sessions.is_empty()
    }

    /// Returns true for a gateway that is no longer expected to return.
    pub(super) fn has_left(&self) -> bool {
        !self.is_live() && (self.state == MemberState::Leaving || self.seen.elapsed() >= GONE_SHOWN)
    }

    pub(super) fn shown(&self) -> MemberState {
        if self.is_live() { self.state } else { MemberState::Down }
    }
}

#[derive(Debug)]
pub(super) struct Holder {
    pub(super) id: LockId,
    pub(super) session: u64,
    pub(super) name: String,
}

impl State {
    pub(super) fn number(&mut self) -> u64 {
        self.next += 1;
        self.next
    }

    /// Returns the ID and address of another connected process with the same identity.
    pub(super) fn twin_of(&self, join: &Join) -> Option<(u32, String)> {
        let twin = self.members.iter().find(|((role, _), known)| {
            *role == join.role
                && known.node == Some(join.node)
                && known.run != join.run
                && known.is_live()
        });
        twin.map(|((_, id), known)| (*id, known.address.clone()))
    }

    /// Returns the process with this node ID.
    pub(super) fn process(&self, node: NodeId) -> Option<&MemberEntry> {
        let of = |role| self.members.get(&(role, node.0));
        of(Role::Node).or_else(|| of(Role::Shard))
    }

    /// Returns the state of a replica: that of its process, unless it is stopped.
    fn replica_state(&self, shard: ShardId, node: NodeId) -> MemberState {
        let is_stopped = self.stopped.get(&node).is_some_and(|shards| shards.contains(&shard));
        self.process(node).filter(|_| !is_stopped).map_or(MemberState::Down, MemberEntry::shown)
    }

    /// True for a shard process that is down and holds no replica. It is not shown and does not
    /// hold back the cluster's version. It keeps its ID and may return.
    fn is_retired(&self, role: Role, id: u32, known: &MemberEntry) -> bool {
        let holds = |held: &ReplicaSet| held.nodes().any(|node| node.0 == id);
        matches!(role, Role::Shard | Role::Node)
            && !known.is_live()
            && !self.replicas.values().any(holds)
    }

    /// Returns the members without retired processes.
    fn current_members(&self) -> impl Iterator<Item = (&(Role, u32), &MemberEntry)> {
        let processes =
            self.members.iter().filter(|((role, _), _)| !self.has_nodes || *role != Role::Shard);
        processes.filter(|((role, id), known)| !self.is_retired(*role, *id, known))
    }

    /// Returns a member for display. A shard is shown at its leader's address.
    pub(super) fn show(&self, role: Role, id: u32, known: &MemberEntry) -> Member {
        let leader = self.replicas.get(&ShardId(id)).filter(|_| role == Role::Shard);
        let at = leader.and_then(|held| self.process(held.leader)).unwrap_or(known);
        let is_joining = leader.is_some_and(|held| held.is_joining);
        let state = leader.map_or(at.shown(), |held| self.replica_state(ShardId(id), held.leader));
        Member {
            role,
            id,
            address: at.address.clone(),
            state: if is_joining && state == MemberState::Up {
                MemberState::Joining
            } else {
                state
            },
            is_draining: known.is_draining || is_joining,
            seen_micros: if at.is_live() { now_micros() } else { at.seen_micros },
            catalog_version: known.catalog_version,
        }
    }

    pub(super) fn show_replicas(&self) -> Vec<Replica> {
        let of_shard = |(shard, held): (&ShardId, &ReplicaSet)| {
            let (shard, term, leader) = (*shard, held.term, held.leader);
            let show = move |node: NodeId| {
                let process = self.process(node);
                Replica {
                    shard,
                    node,
                    address: process.map_or_else(String::new, |it| it.address.clone()),
                    state: self.replica_state(shard, node),
                    leads: node == leader,
                    term,
                    votes: held.voters.contains(&node),
                    position: held.positions.get(&node).copied(),
                    lossless_since: held.lossless_since(),
                }
            };
            held.nodes().map(show).collect::<Vec<_>>()
        };
        self.show_meta_replicas().chain(self.replicas.iter().flat_map(of_shard)).collect()
    }

    /// Returns the meta shard's replicas, the leader first.
    fn show_meta_replicas(&self) -> impl Iterator<Item = Replica> {
        let followers = self.members.iter().filter(|((role, _), _)| *role == Role::Meta);
        let term = self.own_replica.as_ref().map_or(Term(0), |own_replica| own_replica.term);
        let show = move |((_, id), known): (&(Role, u32), &MemberEntry)| Replica {
            shard: ShardId::META,
            node: NodeId(*id),
            address: known.address.clone(),
            state: known.shown(),
            leads: false,
            term,
            votes: self.meta_voters.contains(&NodeId(*id)),
            position: self.meta_positions.get(&NodeId(*id)).copied(),
            lossless_since: epoch_of(term).max(Term(1)),
        };
        self.own_replica.clone().into_iter().chain(followers.map(show))
    }

    pub(super) fn show_processes(&self) -> Vec<Process> {
        let holds_shards = |role: Role| matches!(role, Role::Shard | Role::Node);
        let processes = self.current_members().filter(|((role, _), _)| holds_shards(*role));
        let show = |((_, id), known): (&(Role, u32), &MemberEntry)| Process {
            node: NodeId(*id),
            address: known.address.clone(),
            state: known.shown(),
        };
        processes.map(show).collect()
    }

    /// Returns the newest protocol version that every process supports; `None` if unknown.
    pub(super) fn spoken_by_all(&self) -> Option<u32> {
        let counts = |role: Role, known: &MemberEntry| role != Role::Gateway || !known.has_left();
        let counted = self.current_members().filter(|((role, _), known)| counts(*role, known));
        let mut newest = counted.map(|(_, known)| known.speaks.map(|it| it.newest));
        newest.try_fold(VERSION, |lowest, newest| Some(lowest.min(newest?)))
    }

    pub(super) fn show_speakers(&self) -> Vec<Speaker> {
        let here = self.own_replica.as_ref().map(|own_replica| Speaker {
            role: Role::Meta,
            id: own_replica.node.0,
            address: own_replica.address.clone(),
            state: own_replica.state,
            speaks: Some(Versions::OURS),
        });
        let show = |((role, id), known): (&(Role, u32), &MemberEntry)| Speaker {
            role: *role,
            id: *id,
            address: known.address.clone(),
            state: known.shown(),
            speaks: known.speaks,
        };
        here.into_iter().chain(self.current_members().map(show)).collect()
    }

    pub(super) fn of_session(&self, session: u64) -> Option<(&(Role, u32), &MemberEntry)> {
        self.members.iter().find(|(_, known)| known.sessions.contains(&session))
    }

    /// Releases everything that a session holds.
    pub(super) fn end(&mut self, session: u64) {
        self.locks.retain(|_, holder| holder.session != session);
        for known in self.members.values_mut().filter(|known| known.sessions.contains(&session)) {
            known.sessions.remove(&session);
            known.seen = Instant::now();
            known.seen_micros = now_micros();
            self.revision += 1;
        }
    }
}

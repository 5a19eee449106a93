//! A small model of the meta shard's record of a shard: its replicas, voters, leader and term. It
//! stands in for the `cluster` crate's `replica_set`.

use std::{collections::BTreeSet, fmt, sync::Arc};

use cortex_shard_api::{
    cluster::ReplicaChange,
    ids::{NodeId, Term},
};

use super::network::Network;

#[derive(Clone, Debug)]
pub(super) struct Held {
    pub leader: NodeId,
    pub term: Term,
    pub followers: BTreeSet<NodeId>,
    pub voters: BTreeSet<NodeId>,
    pub n_removals: u64,
}

impl Held {
    /// False if it is refused.
    fn change(&mut self, change: ReplicaChange) -> bool {
        match change {
            ReplicaChange::While(voters, change) => voters == self.voters && self.change(*change),
            ReplicaChange::Add(node) => node != self.leader && self.followers.insert(node),
            ReplicaChange::Remove(node) => {
                self.voters.retain(|it| *it != node || node == self.leader);
                self.n_removals += 1;
                self.followers.remove(&node)
            }
            ReplicaChange::AdmitCopy { node, n_removals }
                if self.holds(node) && n_removals == self.n_removals =>
            {
                self.voters.insert(node);
                true
            }
            ReplicaChange::Lead(node, term) if term > self.term && self.holds(node) => {
                self.followers.insert(self.leader);
                self.followers.remove(&node);
                (self.leader, self.term) = (node, term);
                true
            }
            _ => false,
        }
    }

    pub fn holds(&self, node: NodeId) -> bool {
        node == self.leader || self.followers.contains(&node)
    }

    pub fn voters_besides(&self, node: NodeId) -> Vec<NodeId> {
        self.voters.iter().copied().filter(|it| *it != node).collect()
    }
}

/// The meta shard, and an event history for debugging a failed seed.
pub(super) struct Meta {
    pub held: Held,
    network: Arc<Network>,
    /// Changes that arrive then.
    late: Vec<(u64, ReplicaChange)>,
    history: Vec<(u64, String)>,
}

impl Meta {
    pub fn new(held: Held, network: Arc<Network>) -> Meta {
        Meta { held, network, late: Vec::new(), history: Vec::new() }
    }

    pub fn note(&mut self, what: impl fmt::Display) {
        self.history.push((self.network.now(), what.to_string()));
    }

    pub fn print(&self) {
        self.history.iter().for_each(|(at, what)| println!("{at:7} ms  {what}"));
    }

    pub fn change(&mut self, change: ReplicaChange) {
        let told = format!("{change:?}");
        let is_done = self.held.change(change);
        self.note(format_args!("meta {} {told}", if is_done { "does" } else { "refuses" }));
    }

    /// Submits a change, which may arrive late, twice or never.
    pub fn ask(&mut self, from: usize, change: ReplicaChange) {
        let (now, meta) = (self.network.now(), self.network.meta());
        let fate = self.network.fate(from, meta);
        if fate.question_is_lost || self.network.is_cut(from, meta) {
            return;
        }
        if let Some(after) = fate.again_after {
            self.late.push((now + after, change.clone()));
        }
        match fate.question_takes {
            0 => self.change(change),
            takes => self.late.push((now + takes, change)),
        }
    }

    /// Delivers the delayed changes.
    pub fn hear(&mut self) {
        let now = self.network.now();
        let (due, later): (Vec<_>, _) =
            std::mem::take(&mut self.late).into_iter().partition(|(then, _)| *then <= now);
        self.late = later;
        due.into_iter().for_each(|(_, change)| self.change(change));
    }

    pub fn has_heard_all(&self) -> bool {
        self.late.is_empty()
    }
}

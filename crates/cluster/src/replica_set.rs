//! The meta process's state of each shard's replicas and leader.

use std::collections::{BTreeMap, BTreeSet};

use cortex_shard_api::{
    ShardId,
    cluster::{ClusterError, Promotion, ReplicaChange},
    ids::{NodeId, Term},
    position::{LogPosition, POSITIONS_SINCE},
};

use super::records::{Records, ShardRecord};

/// Limit on followers per shard. The leader sends its whole log to each.
const FOLLOWERS_MAX: usize = 8;

/// The replicas of a shard.
#[derive(Clone, Debug)]
pub(super) struct ReplicaSet {
    /// `ShardRecord::is_joining`
    pub is_joining: bool,
    pub leader: NodeId,
    pub term: Term,
    pub followers: Vec<NodeId>,
    /// Replicas that elect the leader; empty without elections.
    pub voters: BTreeSet<NodeId>,
    /// `None`: the current term.
    lossless_since: Option<Term>,
    pub positions: BTreeMap<NodeId, LogPosition>,
    /// The shard's number in `Members::removals`.
    pub n_removals: u64,
}

impl ReplicaSet {
    /// Returns the state of a shard that has one replica.
    pub fn alone(leader: NodeId) -> ReplicaSet {
        ReplicaSet {
            is_joining: false,
            leader,
            term: Term(1),
            followers: Vec::new(),
            voters: BTreeSet::new(),
            lossless_since: None,
            positions: BTreeMap::new(),
            n_removals: 0,
        }
    }

    pub fn of(shard: ShardId, record: &ShardRecord) -> ReplicaSet {
        ReplicaSet {
            is_joining: record.is_joining,
            leader: record.leader.unwrap_or(NodeId(shard.0)),
            // The stored term is 0 if the shard never changed its leader.
            term: Term(record.term.max(1)),
            followers: record.followers.clone(),
            voters: record.voters.clone(),
            lossless_since: record.lossless_since.map(Term),
            positions: record.positions.clone(),
            n_removals: record.n_removals,
        }
    }

    /// Writes this state into the shard's record.
    pub fn store(self, record: &mut ShardRecord) {
        record.leader = Some(self.leader);
        record.term = self.term.0;
        record.followers = self.followers;
        record.voters = self.voters;
        record.lossless_since = self.lossless_since.map(|term| term.0);
        record.positions = self.positions;
        record.n_removals = self.n_removals;
    }

    /// Returns `Replica::lossless_since`.
    pub fn lossless_since(&self) -> Term {
        self.lossless_since.unwrap_or(self.term)
    }

    /// True if `position` is newer than the stored one, and no promotion may have discarded it.
    pub fn accepts(&self, node: NodeId, position: &LogPosition) -> bool {
        self.nodes().any(|it| it == node)
            && position.term >= self.lossless_since()
            && self.positions.get(&node).is_none_or(|stored| stored.index < position.index)
    }

    pub fn nodes(&self) -> impl Iterator<Item = NodeId> {
        std::iter::once(self.leader).chain(self.followers.iter().copied())
    }

    pub fn change(
        &mut self,
        shard: ShardId,
        change: ReplicaChange,
        records: &Records,
    ) -> Result<(), ClusterError> {
        let is_node = |node: NodeId| {
            let made = records.shards.get(&ShardId(node.0));
            records.nodes.contains_key(&node)
                || made.is_some_and(|it| !it.is_removed && !it.address.is_empty())
        };
        match change {
            ReplicaChange::Add(node) if records.nodes.get(&node).is_some_and(|it| it.is_meta) => {
                return Err(refused(format!(
                    "node {node} is a meta process: choose a shard process from cortex.nodes"
                )));
            }
            ReplicaChange::Add(node) if !is_node(node) => {
                return Err(refused(format!("node {node} does not exist")));
            }
            ReplicaChange::Add(node) if self.nodes().any(|it| it == node) => {
                return Err(refused(format!("node {node} already has a replica of shard {shard}")));
            }
            ReplicaChange::Add(_) if self.followers.len() >= FOLLOWERS_MAX => {
                let limit = format!("a shard has at most {FOLLOWERS_MAX} followers");
                return Err(refused(limit));
            }
            ReplicaChange::Add(node) => self.followers.push(node),
            ReplicaChange::Remove(node) if node == self.leader => {
                return Err(refused(format!(
                    "node {node} leads shard {shard}: promote another replica first"
                )));
            }
            ReplicaChange::Renew(node, _) if node != self.leader => {
                return Err(refused(format!("the leader of shard {shard} has changed")));
            }
            ReplicaChange::Promote(Promotion { node, .. })
            | ReplicaChange::AcceptOutdated(node)
            | ReplicaChange::Remove(node)
            | ReplicaChange::Lead(node, _)
            | ReplicaChange::Admit(node)
                if node != self.leader && !self.followers.contains(&node) =>
            {
                return Err(refused(format!("node {node} does not follow shard {shard}")));
            }
            ReplicaChange::Remove(node) => {
                self.followers.retain(|it| *it != node);
                self.voters.remove(&node);
                self.positions.remove(&node);
                self.n_removals += 1;
            }
            ReplicaChange::AcceptOutdated(node) => drop(self.positions.remove(&node)),
            ReplicaChange::Lead(_, term)
            | ReplicaChange::Renew(_, term)
            | ReplicaChange::Promote(Promotion { term, .. })
                if term <= self.term =>
            {
                return Err(refused(format!("the leader of shard {shard} has changed")));
            }
            ReplicaChange::Elect(false) => self.voters.clear(),
            ReplicaChange::Elect(true) if self.voters.is_empty() => {
                self.voters.insert(self.leader);
                if records.head.version >= POSITIONS_SINCE {
                    self.lossless_since = Some(self.lossless_since());
                }
            }
            ReplicaChange::Elect(true) | ReplicaChange::Acknowledge { .. } => {}
            ReplicaChange::Admit(node) => admit(&mut self.voters, node),
            ReplicaChange::AdmitCopy { n_removals, .. } if n_removals != self.n_removals => {
                return Err(refused(format!("the replicas of shard {shard} have changed")));
            }
            ReplicaChange::AdmitCopy { node, .. } => {
                return self.change(shard, ReplicaChange::Admit(node), records);
            }
            ReplicaChange::While(voters, _) if voters != self.voters => {
                return Err(refused(format!("the voters of shard {shard} have changed")));
            }
            ReplicaChange::While(_, change) => return self.change(shard, *change, records),
            ReplicaChange::Lead(node, term) | ReplicaChange::Renew(node, term) => {
                self.lead(node, term, node != self.leader && self.voters.is_empty());
                // Processes of earlier versions send `Lead` for forced promotions, too.
                if records.head.version < POSITIONS_SINCE {
                    self.lossless_since = None;
                }
            }
            ReplicaChange::Promote(Promotion { node, term, position, is_lossy, demoted }) => {
                self.lead(node, term, is_lossy);
                self.voters.retain(|it| *it == node || !demoted.contains(it));
                let position = LogPosition { term, ..position };
                if self.accepts(node, &position) {
                    self.positions.insert(node, position);
                }
            }
        }
        Ok(())
    }

    fn lead(&mut self, node: NodeId, term: Term, is_lossy: bool) {
        // A Raft leader of an earlier release may have applied entries that were not committed.
        let is_lossy = is_lossy || self.lossless_since.is_none() && !self.voters.is_empty();
        self.lossless_since = Some(if is_lossy { term } else { self.lossless_since() });
        if is_lossy {
            self.positions.clear();
        }
        if node != self.leader {
            self.followers.retain(|it| *it != node);
            self.followers.push(self.leader);
        }
        (self.leader, self.term) = (node, term);
        admit(&mut self.voters, node);
    }
}

/// Adds a voter, if the shard has elections.
pub(super) fn admit(voters: &mut BTreeSet<NodeId>, node: NodeId) {
    if !voters.is_empty() {
        voters.insert(node);
    }
}

pub(super) fn refused(message: String) -> ClusterError {
    ClusterError::Refused { message }
}

#[cfg(test)]
mod tests {
    use cortex_shard_api::{LogIndex, cluster::Identity};

    use super::*;
    use crate::records::Head;

    fn records() -> Records {
        let head = Head {
            lease_seconds: None,
            has_nodes: false,
            format: 1,
            cluster: Identity([1; 16]),
            next_shard: 4,
            next_gateway: 1,
            is_unlocked: false,
            meta_voters: BTreeSet::new(),
            version: 9,
        };
        Records { head, stored: Vec::new(), shards: BTreeMap::new(), nodes: BTreeMap::new() }
    }

    fn held() -> ReplicaSet {
        let followers = vec![NodeId(2), NodeId(3)];
        ReplicaSet { followers, ..ReplicaSet::alone(NodeId(1)) }
    }

    #[test]
    fn voters_change_one_by_one() {
        let (mut held, records) = (held(), records());
        let mut change = |change| {
            let changed = held.change(ShardId(1), change, &records).is_ok();
            (changed, held.voters.iter().map(|it| it.0).collect::<Vec<_>>())
        };
        let voters = |nodes: &[u32]| nodes.iter().map(|node| NodeId(*node)).collect();
        let admit = |node| ReplicaChange::Admit(NodeId(node));
        assert_eq!(change(admit(2)), (true, vec![]));
        assert_eq!(change(ReplicaChange::Elect(true)), (true, vec![1]));
        assert_eq!(change(admit(2).only_while(voters(&[1]))), (true, vec![1, 2]));
        assert_eq!(change(admit(3).only_while(voters(&[1]))), (false, vec![1, 2]));
        assert_eq!(change(admit(4)), (false, vec![1, 2]));
        // A promoted replica becomes a voter.
        assert_eq!(change(ReplicaChange::Lead(NodeId(3), Term(2))), (true, vec![1, 2, 3]));
        assert_eq!(change(ReplicaChange::Remove(NodeId(1))), (true, vec![2, 3]));
        assert_eq!(change(ReplicaChange::Elect(false)), (true, vec![]));
    }

    #[test]
    fn delayed_admission_does_not_apply_to_a_replica_that_was_added_again() {
        let (shard, node, mut records) = (ShardId(1), NodeId(2), records());
        let mut record = ShardRecord::new(Identity([2; 16]), "process".to_owned());
        records.shards.insert(ShardId(node.0), record.clone());
        ReplicaSet { voters: [NodeId(1)].into(), ..held() }.store(&mut record);
        let mut change = |change| {
            let mut held = ReplicaSet::of(shard, &record);
            let is_done = held.change(shard, change, &records).is_ok();
            held.store(&mut record);
            (is_done, record.voters.contains(&node))
        };
        let admit = |n_removals| {
            ReplicaChange::AdmitCopy { node, n_removals }.only_while([NodeId(1)].into())
        };
        assert_eq!(change(admit(0)), (true, true));
        assert_eq!(change(ReplicaChange::Remove(node)), (true, false));
        assert_eq!(change(admit(1)), (false, false));
        assert_eq!(change(ReplicaChange::Add(node)), (true, false));
        assert_eq!(change(admit(0)), (false, false));
        assert_eq!(change(admit(1)), (true, true));
    }

    #[test]
    fn forced_promotion_demotes_voters_and_rejects_their_old_positions() {
        let mut held = ReplicaSet { voters: [1, 2, 3].map(NodeId).into(), ..held() };
        let at = |term, index| LogPosition { term: Term(term), index: LogIndex(index), opening: 7 };
        held.positions.insert(NodeId(1), at(1, 90));
        let (node, term, demoted) = (NodeId(3), Term(2), vec![NodeId(1), NodeId(2)]);
        let promotion = Promotion { node, term, position: at(1, 50), is_lossy: true, demoted };
        held.change(ShardId(1), ReplicaChange::Promote(promotion), &records()).expect("promotes");
        assert_eq!(held.voters, [node].into());
        assert_eq!(held.positions, [(node, at(2, 50))].into());
        assert!(!held.accepts(NodeId(1), &at(1, 90)) && held.accepts(NodeId(1), &at(2, 51)));
        let renew = ReplicaChange::Renew(NodeId(1), Term(3));
        assert!(held.change(ShardId(1), renew, &records()).is_err());
    }

    #[test]
    fn each_term_has_one_leader() {
        let (mut held, records) = (held(), records());
        let mut lead = |node, term| {
            let change = ReplicaChange::Lead(NodeId(node), Term(term));
            let changed = held.change(ShardId(1), change, &records).is_ok();
            (changed, held.leader.0, held.term.0, held.followers.iter().map(|it| it.0).collect())
        };
        assert_eq!(lead(2, 2), (true, 2, 2, vec![3, 1]));
        assert_eq!(lead(3, 2), (false, 2, 2, vec![3, 1]));
        assert_eq!(lead(4, 3), (false, 2, 2, vec![3, 1]));
        // The replicas have promised term 3, and the caller that asked for it has failed.
        assert_eq!(lead(2, 2), (false, 2, 2, vec![3, 1]));
        assert_eq!(lead(2, 4), (true, 2, 4, vec![3, 1]));
        assert_eq!(lead(3, 3), (false, 2, 4, vec![3, 1]));
    }
}

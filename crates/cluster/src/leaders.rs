//! Leaders that their voters have confirmed, and that the meta shard has not recorded yet.
//!
//! Each process applies them to its cached members, so other code treats them like recorded leaders
//! (docs/adr/0045). `remote::leaders` carries them between processes.

use std::collections::{BTreeMap, BTreeSet};

use cortex_shard_api::{
    ShardId,
    cluster::{MemberState, Members, Role},
    ids::{NodeId, Term},
};
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use tokio::sync::Notify;

/// The meta service of an earlier protocol version changes voters without a hold.
const HOLDS_SINCE: u32 = 14;

/// True if these voters may confirm a leader. Fewer than three tolerate no failure anyway.
pub(crate) fn can_confirm(version: u32, voters: &BTreeSet<NodeId>) -> bool {
    version >= HOLDS_SINCE && voters.len() >= 3
}

/// The result of an election.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Leader {
    pub shard: ShardId,
    pub node: NodeId,
    pub term: Term,
    pub voters: BTreeSet<NodeId>,
}

impl Leader {
    /// Returns the leaders of the data shards whose voters can confirm a successor.
    pub(crate) fn all(members: &Members) -> Vec<Leader> {
        let shards = members.replicas.chunk_by(|one, other| one.shard == other.shard);
        let leaders = shards.filter_map(|replicas| {
            let leader = replicas.iter().find(|it| it.leads && it.shard != ShardId::META)?;
            let voters = replicas.iter().filter(|it| it.votes).map(|it| it.node).collect();
            Some(Leader { shard: leader.shard, node: leader.node, term: leader.term, voters })
        });
        leaders.filter(|it| can_confirm(members.version, &it.voters)).collect()
    }

    /// True if the members have the same voters and an earlier term.
    pub(crate) fn supersedes(&self, members: &Members) -> bool {
        members.replicas_of(self.shard).all(|it| it.term < self.term)
            && members.voters_of(self.shard) == self.voters
    }

    /// True if a voter with these members confirms the election.
    pub fn is_confirmed_by(&self, members: &Members) -> bool {
        can_confirm(members.version, &self.voters)
            && self.supersedes(members)
            && members.holds.iter().all(|(shard, _)| *shard != self.shard)
    }

    fn apply(&self, members: &mut Members) {
        let mut shards = members.replicas.chunk_by_mut(|one, other| one.shard == other.shard);
        let Some(replicas) = shards.find(|it| it[0].shard == self.shard) else { return };
        // The old leader has probably failed, so readers choose it last.
        replicas.sort_by_key(|it| (it.node != self.node, it.leads));
        for replica in &mut *replicas {
            (replica.leads, replica.term) = (replica.node == self.node, self.term);
        }
        replicas[0].state = MemberState::Up;
        let key = (Role::Shard, self.shard.0);
        if let Some(member) = members.members.iter_mut().find(|it| (it.role, it.id) == key) {
            member.address.clone_from(&replicas[0].address);
            member.state = MemberState::Up;
        }
    }
}

/// The unrecorded leaders that one member has learned.
#[derive(Debug, Default)]
pub struct UnrecordedLeaders {
    leaders: Mutex<BTreeMap<ShardId, Leader>>,
    added: Notify,
}

impl UnrecordedLeaders {
    /// Adds a leader that a majority of its voters has confirmed.
    pub fn add(&self, leader: Leader) {
        let mut leaders = self.leaders.lock();
        if leaders.get(&leader.shard).is_none_or(|known| known.term < leader.term) {
            leaders.insert(leader.shard, leader);
        }
        self.added.notify_one();
    }

    /// Waits for `add`. Only the task that caches the members may call this.
    pub async fn added(&self) {
        self.added.notified().await;
    }

    pub(crate) fn contains(&self, shard: ShardId) -> bool {
        self.leaders.lock().contains_key(&shard)
    }

    pub fn of_node(&self, node: NodeId) -> Vec<Leader> {
        self.leaders.lock().values().filter(|it| it.node == node).cloned().collect()
    }

    /// Returns cached members with these leaders.
    pub fn apply(&self, mut members: Members) -> Members {
        for leader in self.leaders.lock().values() {
            if leader.supersedes(&members) {
                leader.apply(&mut members);
            }
        }
        members
    }

    /// Like `apply`, for an answer of the meta service. Forgets the leaders that it outdates.
    pub fn reconcile(&self, recorded: Members) -> Members {
        self.leaders.lock().retain(|_, leader| leader.supersedes(&recorded));
        self.apply(recorded)
    }
}

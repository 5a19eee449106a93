//! Rules that keep new shards and new voters from lowering the fault tolerance (docs/adr/0039).

use cortex_shard_api::{
    ShardId,
    cluster::{MemberState, Members, Replica},
};

/// The replicas of a shard, counted.
#[derive(Clone, Copy, Debug, Default)]
pub struct Redundancy {
    pub n_replicas: usize,
    /// 0 without elections.
    pub n_voters: usize,
}

impl Redundancy {
    pub fn of(members: &Members, shard: ShardId) -> Redundancy {
        Redundancy {
            n_replicas: members.replicas_of(shard).count(),
            n_voters: members.voters_of(shard).len(),
        }
    }

    /// Returns the redundancy that a shard needs before it takes rows.
    pub fn required(members: &Members, shard: ShardId) -> Redundancy {
        let others = members.shards().filter(|it| it.id != shard.0 && !it.is_draining);
        Redundancy::least(others.map(|it| Redundancy::of(members, ShardId(it.id))))
    }

    /// Returns the redundancy that all of these shards have.
    pub(crate) fn least(shards: impl Iterator<Item = Redundancy>) -> Redundancy {
        let least = shards.reduce(|one, other| Redundancy {
            n_replicas: one.n_replicas.min(other.n_replicas),
            n_voters: one.n_voters.min(other.n_voters),
        });
        least.filter(|it| it.n_replicas > 1).unwrap_or_default()
    }

    pub fn meets(self, required: Redundancy) -> bool {
        self.n_replicas >= required.n_replicas && self.n_voters >= required.n_voters
    }
}

/// Returns true if a shard admits no voter until a lost voter returns or is removed.
///
/// An even number of voters needs a larger majority. The newcomer often runs on the lost voter's
/// machine, whose next failure would then cost two votes.
pub fn defers_admission(replicas: &[Replica], shard: ShardId) -> bool {
    let replicas = replicas.iter().filter(|it| it.shard == shard);
    // The connection of a lost host stays open for a while.
    let is_replaced = |voter: &Replica| {
        replicas.clone().any(|it| {
            it.address == voter.address && it.node != voter.node && it.state != MemberState::Down
        })
    };
    let mut voters = replicas.clone().filter(|it| it.votes);
    voters.clone().count() % 2 == 1
        && voters.any(|it| it.state == MemberState::Down || is_replaced(it))
}

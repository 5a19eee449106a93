//! Tests each guarantee that a leader relies on, in cases that the simulation reaches only by
//! chance.

use std::{sync::Arc, time::Duration};

use cortex_async_impl::async_impl;
use cortex_shard_api::{
    ShardError, ShardId,
    client::ShardClient,
    ids::{NodeId, Term},
    replica::{SILENCE_MIN, VoteRequest},
};

use crate::{
    Shard,
    replica::{clock::Clock, follow::step},
    tests::crash_replica::{CrashReplica, SHARD},
};

/// A voter. While it is asked, the candidate hears of its leader again.
#[derive(Debug)]
struct Voter {
    voter: Arc<Shard>,
    candidate: Arc<Shard>,
    leader: Arc<Shard>,
}

#[async_impl]
impl ShardClient for Voter {
    fn id(&self) -> ShardId {
        SHARD
    }

    async fn vote(&self, request: VoteRequest) -> Result<bool, ShardError> {
        step(&self.candidate, NodeId(2), &*self.leader, Duration::ZERO).await?;
        self.voter.vote(request).await
    }
}

/// Its leader would go on answering reads, and a voter that had been cut off would not know better.
#[tokio::test]
async fn a_candidate_that_hears_of_its_leader_is_not_elected() {
    let clock = Clock::by_hand();
    let replicas = [1, 2, 3].map(|node| CrashReplica::new(NodeId(node), clock.clone()));
    let [leader, candidate, voter] = replicas.each_ref().map(|replica| replica.shard.clone());
    for (shard, others) in [(&leader, [2, 3]), (&candidate, [1, 3]), (&voter, [1, 2])] {
        shard.set_voters(Some(&others.map(NodeId)));
    }
    leader.lead(Term(1)).await.expect("leads");
    clock.advance(SILENCE_MIN);
    let asked = Voter { voter: voter.clone(), candidate: candidate.clone(), leader };
    let elected = candidate.campaign(&[Arc::new(asked)]).await.expect("asks");
    assert_eq!(elected, None);
    clock.advance(SILENCE_MIN);
    let elected = candidate.campaign(&[voter]).await.expect("asks");
    assert!(elected.is_some(), "now nobody counts on it");
}

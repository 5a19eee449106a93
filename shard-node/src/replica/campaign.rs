//! Raft elections, with a pre-vote.
//!
//! A replica votes once per term, and only for a log that is at least as new as its own. The winner
//! therefore has every committed entry. The process decides when to campaign.

use std::{
    sync::{Arc, atomic::Ordering},
    time::Duration,
};

use cortex_shard_api::{
    ShardError,
    client::ShardClient,
    ids::{NodeId, Term},
    replica::{SILENCE_MIN, VoteRequest, followers_needed},
};
use futures::{StreamExt, stream::FuturesUnordered};
use tokio::time::{Instant, timeout_at};

use super::election::Voter;
use crate::shard::Shard;

/// Timeout of a pre-vote.
const PRE_VOTE_WAIT: Duration = Duration::from_millis(500);

/// Timeout of a vote, which includes a sync on the voter.
const VOTE_WAIT: Duration = Duration::from_secs(1);

/// How long a candidate waits for the others once one voter has refused. A frozen voter must not
/// delay the next attempt.
const STRAGGLER_WAIT: Duration = Duration::from_millis(100);

impl Shard {
    /// Sets the node that holds this replica. The replica votes only in that node's name.
    pub fn set_node(&self, node: NodeId) {
        *self.core.election.node.lock() = Some(node);
        self.core.storage.set_node(node);
    }

    /// Rejects entries of earlier terms from now on, durably.
    pub(crate) async fn promise_term(&self, term: Term) -> Result<(), ShardError> {
        let core = self.core.clone();
        let promise = move || {
            let mut log = core.log_writer()?;
            if term <= core.replica_state.term() {
                return Err(ShardError::NotLeader { shard: core.id });
            }
            log.enter_term(term, false)
        };
        crate::blocking(promise).await.map_err(|_| self.stopped())?
    }

    /// True while a leader's lease may rest on this replica.
    fn hears_leader(&self) -> bool {
        self.leader_silence() < SILENCE_MIN
    }

    fn would_vote(&self, request: &VoteRequest) -> bool {
        let (core, end) = (&self.core, self.core.tail.flushed());
        request.voter.is_none_or(|voter| Some(voter) == *core.election.node.lock())
            && core.check_readable().is_err()
            && !self.hears_leader()
            && request.term > core.replica_state.term()
            && request.rank >= (end.term, end.place.index)
    }

    /// Answers `vote`.
    pub(crate) async fn vote_for(&self, request: VoteRequest) -> Result<bool, ShardError> {
        let would_vote = self.would_vote(&request);
        if request.is_trial || !would_vote {
            return Ok(would_vote);
        }
        let Ok(status) = self.pledge(request.term).await else { return Ok(false) };
        // Entries or a heartbeat may have arrived before the promise, and the leader counts on them.
        let is_granted = status.rank() <= request.rank && !self.hears_leader();
        if is_granted {
            // Gives the winner time to send its first heartbeat.
            self.core.quorum.hear();
        }
        Ok(is_granted)
    }

    /// Runs one election among the other voters. Returns the term if this replica wins.
    pub async fn campaign(
        &self,
        others: &[Arc<dyn ShardClient>],
    ) -> Result<Option<Term>, ShardError> {
        let voters: Vec<Voter> = others.iter().map(|other| (None, &**other)).collect();
        self.run_election(&voters, others.len()).await
    }

    /// Runs one election like `campaign`, but asks only `asked` of the `n_others` other voters.
    pub async fn campaign_among(
        &self,
        asked: &[(NodeId, Arc<dyn ShardClient>)],
        n_others: usize,
    ) -> Result<Option<Term>, ShardError> {
        let voters: Vec<Voter> = asked.iter().map(|(node, it)| (Some(*node), &**it)).collect();
        self.run_election(&voters, n_others).await
    }

    async fn run_election(
        &self,
        voters: &[Voter<'_>],
        n_others: usize,
    ) -> Result<Option<Term>, ShardError> {
        let core = &self.core;
        let term =
            Term(core.replica_state.term().0.max(core.election.later.load(Ordering::Acquire)) + 1);
        let request = |is_trial| {
            let end = core.tail.flushed();
            VoteRequest { term, rank: (end.term, end.place.index), is_trial, voter: None }
        };
        let n_needed = followers_needed(n_others);
        if self.hears_leader() {
            return Ok(None);
        }
        // The pre-vote keeps a partitioned replica from raising the term of the others.
        if !poll(voters, request(true), n_needed).await {
            self.learn_terms(voters).await;
            return Ok(None);
        }
        self.pledge(term).await?;
        // The candidate's own vote follows the same rule as the others.
        let is_elected = !self.hears_leader() && poll(voters, request(false), n_needed).await;
        if is_elected {
            // It votes for no other candidate while it takes over.
            core.quorum.hear();
        }
        Ok(is_elected.then_some(term))
    }

    /// Learns the voters' terms: they refuse a candidate of an earlier one.
    async fn learn_terms(&self, voters: &[Voter<'_>]) {
        let mut answers = FuturesUnordered::new();
        for (_, client) in voters {
            answers.push(client.replica_status());
        }
        let mut deadline = Instant::now() + PRE_VOTE_WAIT;
        while let Ok(Some(answer)) = timeout_at(deadline, answers.next()).await {
            if let Ok(status) = answer {
                self.core.election.later.fetch_max(status.term.0, Ordering::AcqRel);
                deadline = deadline.min(Instant::now() + STRAGGLER_WAIT);
            }
        }
    }
}

/// Asks all voters at once. Returns true as soon as `n_needed` have granted their vote.
async fn poll(voters: &[Voter<'_>], request: VoteRequest, mut n_needed: usize) -> bool {
    let mut votes = FuturesUnordered::new();
    for (voter, client) in voters {
        votes.push(client.vote(VoteRequest { voter: *voter, ..request }));
    }
    let mut deadline = Instant::now() + if request.is_trial { PRE_VOTE_WAIT } else { VOTE_WAIT };
    while (1..=votes.len()).contains(&n_needed) {
        match timeout_at(deadline, votes.next()).await {
            Ok(Some(Ok(true))) => n_needed -= 1,
            // A split vote ends the same way, so that the next attempt comes soon.
            Ok(Some(Ok(false))) => deadline = deadline.min(Instant::now() + STRAGGLER_WAIT),
            Ok(Some(Err(_))) => {}
            Ok(None) | Err(_) => break,
        }
    }
    n_needed == 0
}

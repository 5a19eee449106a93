//! Shards whose replicas elect their leader: Raft's rules over the shard's own log.
//!
//! - A leader shows and answers a commit when more than half of the replicas have it on their
//!   disks.
//! - A replica votes once in a term, and not for one whose log lacks something of its own. So
//!   whoever is elected has all that was answered.
//! - It does not vote while it hears of a leader. So that leader, as long as it hears of more than
//!   half of them, knows that there is no other one, and answers reads by itself: it has a lease.
//!
//! Lives here: what a leader asks of its followers, its lease, and how one is elected. Not here:
//! who the replicas are, which the meta shard says.

use std::{
    collections::BTreeSet,
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicU64, Ordering},
    },
    time::{Duration, Instant},
};

use cortex_shard_api::{
    LogIndex, ShardError,
    client::ShardClient,
    ids::{NodeId, Term},
    replica::{ConfirmRequest, ReplicaRole, SILENCE_MIN, VoteRequest, followers_needed},
};
use futures::future::join_all;
use parking_lot::Mutex;
use tokio::sync::{oneshot, watch};

use crate::{
    core::Core,
    replica::{clock::Clock, source},
    shard::Shard,
    txn::request::Request,
};

/// How long a leader holds a question that it has nothing new for: so often followers are heard.
pub(crate) const HEARTBEAT: Duration = Duration::from_millis(200);

/// Counted from a leader's answer, and shorter than `SILENCE_MIN`: clocks may differ a little in
/// speed.
const LEASE: Duration = Duration::from_millis(700);

/// A leader that more than half of the replicas do not follow for so long steps down.
pub(crate) const CONFIRM_WAIT: Duration = Duration::from_millis(2000);

/// How long a follower may take to show that it has all.
const ADMIT_WAIT: Duration = Duration::from_millis(100);

/// A replica that does not vote within it does not vote.
const VOTE_WAIT: Duration = Duration::from_millis(500);

/// A leader whose disk takes longer for one write says nothing to its followers until it is done.
/// After `SILENCE_MIN` more another one is elected.
const DISK_WAIT_MAX: Duration = Duration::from_millis(300);

/// On whom a leader counts.
struct Voters {
    /// The other replicas.
    others: Vec<NodeId>,
    /// Where the log ended when they became these. Up to there others may have confirmed it.
    since: LogIndex,
}

/// See the module.
pub(crate) struct Quorum {
    clock: Clock,
    /// `None`: replicas do not vote.
    voters: Mutex<Option<Voters>>,
    is_on: AtomicBool,
    /// Nobody has said yet whether they vote. If so, this one may have been replaced.
    is_untold: AtomicBool,
    /// Tells those who wait by the other rules.
    switched: watch::Sender<bool>,
    begun: Instant,
    /// Microseconds from `begun`.
    lease_until: AtomicU64,
    /// Everything that the log had when this replica was elected is on more than half of them.
    is_settled: AtomicBool,
    /// The latest term for which somebody wants a pledge: whoever waits for followers stops.
    pub wanted: AtomicU64,
    /// The latest term that another replica knew when this one was not elected.
    later: AtomicU64,
    /// When this replica last heard of a leader, and the number of its last answer.
    heard: Mutex<Instant>,
    answer: AtomicU64,
    /// Since when a write to the disk goes on.
    writing: Mutex<Option<Instant>>,
}

impl Quorum {
    /// `leads`: a shard that opens as a leader has no other replicas, or is told of them.
    pub(crate) fn new(clock: Clock, leads: bool) -> Quorum {
        let now = clock.now();
        Quorum {
            clock,
            voters: Mutex::default(),
            is_on: AtomicBool::new(false),
            is_untold: AtomicBool::new(!leads),
            switched: watch::Sender::new(false),
            begun: now,
            lease_until: AtomicU64::new(0),
            is_settled: AtomicBool::new(false),
            wanted: AtomicU64::new(0),
            later: AtomicU64::new(0),
            heard: Mutex::new(now),
            answer: AtomicU64::new(0),
            writing: Mutex::default(),
        }
    }

    pub(crate) fn is_on(&self) -> bool {
        self.is_on.load(Ordering::Acquire)
    }

    /// `end`: where the log ends. `promised`: see `renew`.
    fn set(
        &self,
        others: Option<&[NodeId]>,
        end: impl FnOnce() -> LogIndex,
        promised: impl Fn(NodeId) -> Option<Instant>,
    ) {
        let is_on = others.is_some();
        let mut voters = self.voters.lock();
        if voters.as_ref().map(|voters| &voters.others[..]) != others {
            *voters = others.map(|others| Voters { others: others.to_vec(), since: end() });
            // What others have promised binds these only if they are the same.
            let followed = voters.as_ref().and_then(|voters| self.followed(voters, promised));
            let until = followed.map_or(0, |followed| self.lease(followed));
            self.lease_until.store(until, Ordering::Release);
        }
        drop(voters);
        self.is_on.store(is_on, Ordering::Release);
        self.is_untold.store(false, Ordering::Release);
        let has_switched =
            self.switched.send_if_modified(|before| std::mem::replace(before, is_on) != is_on);
        if is_on && has_switched {
            // Until now a leader that had nothing new said nothing for longer.
            self.hear();
        }
        if !is_on {
            self.is_settled.store(false, Ordering::Release);
        }
    }

    /// A replica that begins to lead knows only of itself what it has.
    pub(crate) fn unsettle(&self) {
        self.is_settled.store(false, Ordering::Release);
    }

    /// Returns when replicas begin to vote, or vote no more.
    pub(crate) async fn switched(&self) {
        let mut switched = self.switched.subscribe();
        // The sender is the shard's.
        let _ = switched.changed().await;
    }

    /// What followers must have before something is shown; `None`: nothing.
    pub(crate) fn request(&self) -> Option<ConfirmRequest> {
        let others = self.voters.lock().as_ref()?.others.clone();
        (!others.is_empty()).then(|| ConfirmRequest::quorum(others, CONFIRM_WAIT))
    }

    /// A leader heard a follower. `promised`: when the last answer was sent of which each follower
    /// said that it has arrived.
    ///
    /// Until when more than half of the replicas have followed.
    pub(crate) fn renew(&self, promised: impl Fn(NodeId) -> Option<Instant>) -> Option<Instant> {
        let voters = self.voters.lock();
        let followed = self.followed(voters.as_ref()?, promised)?;
        self.lease_until.fetch_max(self.lease(followed), Ordering::AcqRel);
        Some(followed)
    }

    fn followed(
        &self,
        voters: &Voters,
        promised: impl Fn(NodeId) -> Option<Instant>,
    ) -> Option<Instant> {
        let mut known: Vec<Instant> =
            voters.others.iter().filter_map(|node| promised(*node)).collect();
        known.sort_by(|one, other| other.cmp(one));
        match followers_needed(voters.others.len()) {
            0 => Some(self.clock.now()),
            needed => known.get(needed - 1).copied(),
        }
    }

    /// Until when those who have followed until then vote for nobody else.
    fn lease(&self, followed: Instant) -> u64 {
        (followed + LEASE).saturating_duration_since(self.begun).as_micros() as u64
    }

    fn has_lease(&self) -> bool {
        let is_alone = self.voters.lock().as_ref().is_some_and(|voters| voters.others.is_empty());
        let now = self.clock.since(self.begun).as_micros() as u64;
        is_alone || now < self.lease_until.load(Ordering::Acquire)
    }

    /// There is a leader.
    pub(crate) fn hear(&self) {
        *self.heard.lock() = self.clock.now();
    }

    /// A follower got an answer from its leader.
    pub(crate) fn hear_answer(&self, number: u64) {
        self.answer.store(number, Ordering::Release);
        self.hear();
    }

    /// The last answer that a follower got.
    pub(crate) fn last_answer(&self) -> u64 {
        self.answer.load(Ordering::Acquire)
    }

    pub(crate) fn begin_write(&self) {
        *self.writing.lock() = Some(self.clock.now());
    }

    pub(crate) fn end_write(&self) {
        *self.writing.lock() = None;
    }

    /// Whether the disk answers.
    pub(crate) fn can_write(&self) -> bool {
        !self.is_on()
            || self.writing.lock().is_none_or(|since| self.clock.since(since) < DISK_WAIT_MAX)
    }
}

impl Core {
    /// Whether reads that want the newest state may be answered here.
    pub(crate) fn check_readable(&self) -> Result<(), ShardError> {
        let quorum = &self.quorum;
        let is_led = || {
            self.standing.role() != ReplicaRole::Follower
                && quorum.is_settled.load(Ordering::Acquire)
                && quorum.has_lease()
        };
        let is_free = || match quorum.is_untold.load(Ordering::Acquire) {
            true => self.standing.role() != ReplicaRole::Follower,
            false => !quorum.is_on(),
        };
        match is_free() || is_led() {
            true => Ok(()),
            false => Err(ShardError::NotLeader { shard: self.id }),
        }
    }

    /// The others that a leader that answers counts on, once more than half of them have all that
    /// earlier ones may have confirmed. Until then no others may take their places: those who
    /// confirmed it could be a minority.
    pub(crate) fn voters(&self) -> Option<BTreeSet<NodeId>> {
        let quorum = &self.quorum;
        let (others, since) = {
            let voters = quorum.voters.lock();
            let voters = voters.as_ref()?;
            (voters.others.clone(), voters.since)
        };
        let have = ConfirmRequest::quorum(others.clone(), Duration::ZERO);
        let is_complete =
            quorum.is_settled.load(Ordering::Acquire) && self.followers.have(since, &have);
        is_complete.then(|| others.into_iter().collect())
    }

    /// Waits until more than half of the replicas have an entry, where they vote. False: nobody
    /// knows whether they will, and this replica leads no more.
    pub(crate) fn await_quorum(&self, index: LogIndex) -> bool {
        let Some(request) = self.quorum.request() else { return true };
        let is_deposed = || {
            self.quorum.wanted.load(Ordering::Acquire) > self.standing.term().0
                || self.standing.role() == ReplicaRole::Follower
        };
        let is_confirmed = self.followers.wait_for(index, &request, is_deposed);
        if !is_confirmed {
            tracing::warn!(shard = %self.id, "more than half of the replicas do not follow: this one leads no more");
            self.standing.follow(self.standing.term());
        }
        is_confirmed
    }
}

impl Shard {
    /// Says who the other replicas are, if they all vote; `None`: they do not.
    pub fn set_voters(&self, others: Option<&[NodeId]>) {
        let core = &self.core;
        core.quorum.set(others, || core.flushed.lock().index, |node| core.followers.promised(node));
    }

    /// Whether a follower may vote from now on: this replica leads, counts on those that vote now,
    /// and the follower has all that is committed.
    pub async fn can_admit(&self, node: NodeId) -> bool {
        let core = &self.core;
        let newcomer = ConfirmRequest::quorum(vec![node], ADMIT_WAIT);
        // Of one that is silent only what it once had is known: it may be deleted, and to be copied
        // anew.
        let heard = core.followers.promised(node);
        heard.is_some_and(|heard| core.quorum.clock.since(heard) < LEASE)
            && self.is_readable()
            && core.voters().is_some()
            && matches!(source::confirm(core, newcomer).await, Ok(true))
    }

    /// Whether reads that want the newest state are answered here.
    pub fn is_readable(&self) -> bool {
        self.core.check_readable().is_ok()
    }

    /// For how long this replica has heard of no leader.
    pub fn leader_silence(&self) -> Duration {
        let quorum = &self.core.quorum;
        quorum.clock.since(*quorum.heard.lock())
    }

    /// Whether it answers already, where replicas vote.
    pub fn is_settled(&self) -> bool {
        self.core.quorum.is_settled.load(Ordering::Acquire)
    }

    /// Begins to answer, once more than half of the replicas have all that this one had when it was
    /// elected.
    pub async fn settle(&self) -> Result<(), ShardError> {
        let quorum = &self.core.quorum;
        quorum.is_settled.store(false, Ordering::Release);
        let (reply, answer) = oneshot::channel();
        let request = Request::Open { reply };
        self.requests.send(request).await.map_err(|_closed| self.stopped())?;
        answer.await.map_err(|_closed| self.stopped())??;
        quorum.is_settled.store(true, Ordering::Release);
        Ok(())
    }

    /// Rejects entries of earlier terms from now on, durably.
    pub(crate) async fn promise_term(&self, term: Term) -> Result<(), ShardError> {
        self.core.quorum.wanted.fetch_max(term.0, Ordering::AcqRel);
        self.core.followers.wake();
        let (reply, answer) = oneshot::channel();
        let request = Request::Pledge { term, reply };
        self.requests.send(request).await.map_err(|_closed| self.stopped())?;
        answer.await.map_err(|_closed| self.stopped())?
    }

    /// Whether a leader may still count on this replica, which has answered it.
    fn hears_leader(&self) -> bool {
        self.leader_silence() < SILENCE_MIN
    }

    /// Whether this replica would vote for a candidate now.
    fn would_vote(&self, request: &VoteRequest) -> bool {
        let core = &self.core;
        let leads = core.standing.role() != ReplicaRole::Follower && core.check_readable().is_ok();
        let rank = (core.log.last_point().term, core.progress().flushed.index);
        !leads
            && !self.hears_leader()
            && request.term > core.standing.term()
            && request.rank >= rank
    }

    /// Answers `vote`.
    pub(crate) async fn vote_for(&self, request: VoteRequest) -> Result<bool, ShardError> {
        if request.is_trial || !self.would_vote(&request) {
            return Ok(self.would_vote(&request));
        }
        let Ok(status) = self.pledge(request.term).await else { return Ok(false) };
        // Something may have come before the pledge, and the leader may count on that. Behind it
        // nothing of an earlier leader does, and a question to it says so.
        let is_granted = status.rank() <= request.rank && !self.hears_leader();
        if is_granted {
            // Whoever is elected gets time to be heard of.
            self.core.quorum.hear();
        }
        Ok(is_granted)
    }

    /// Tries to be elected by the other replicas; the term in which it leads then.
    pub async fn campaign(
        &self,
        others: &[Arc<dyn ShardClient>],
    ) -> Result<Option<Term>, ShardError> {
        let known = self.core.standing.term().0.max(self.core.quorum.later.load(Ordering::Acquire));
        let term = Term(known + 1);
        let poll = async |is_trial: bool| -> Result<bool, ShardError> {
            let request = VoteRequest { term, rank: self.replica_status().await?.rank(), is_trial };
            let votes = others.iter().map(|other| other.vote(request));
            let votes = votes.map(|vote| tokio::time::timeout(VOTE_WAIT, vote));
            let votes = join_all(votes).await;
            let n_votes = votes.iter().filter(|vote| matches!(vote, Ok(Ok(true)))).count();
            Ok(n_votes >= followers_needed(others.len()))
        };
        if self.hears_leader() {
            return Ok(None);
        }
        // A replica that is cut off does not raise the term for the others.
        if !poll(true).await? {
            self.learn_terms(others).await;
            return Ok(None);
        }
        self.pledge(term).await?;
        // Its own vote is one like those of others.
        let is_elected = !self.hears_leader() && poll(false).await?;
        if is_elected {
            // Until it leads it votes for nobody else.
            self.core.quorum.hear();
        }
        Ok(is_elected.then_some(term))
    }

    /// Others may have voted in later terms, and refuse all earlier ones.
    async fn learn_terms(&self, others: &[Arc<dyn ShardClient>]) {
        let asked = others.iter().map(|other| other.replica_status());
        let asked = join_all(asked.map(|status| tokio::time::timeout(VOTE_WAIT, status))).await;
        for status in asked.into_iter().flatten().flatten() {
            self.core.quorum.later.fetch_max(status.term.0, Ordering::AcqRel);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn more_than_half_make_a_lease() {
        let (clock, nobody) = (Clock::by_hand(), |_| None);
        let quorum = Quorum::new(clock.clone(), false);
        let nodes = [2, 3, 4, 5].map(NodeId);
        quorum.set(Some(&nodes), LogIndex::default, nobody);
        clock.advance(Duration::from_secs(1));
        let now = clock.now();
        quorum.renew(|node| (node == NodeId(3)).then_some(now));
        assert!(!quorum.has_lease(), "one of four");
        let ago = |ms| now.checked_sub(Duration::from_millis(ms));
        quorum.renew(|node| if node.0 < 4 { ago(u64::from(node.0) * 300) } else { None });
        assert!(!quorum.has_lease(), "the second of them was heard too long ago");
        quorum.renew(|node| (node.0 > 3).then_some(now));
        assert!(quorum.has_lease());
        quorum.set(Some(&nodes[..3]), LogIndex::default, |node| (node.0 == 4).then_some(now));
        assert!(!quorum.has_lease(), "of those who promised it, one does not vote any more");
        quorum.set(Some(&[]), LogIndex::default, nobody);
        assert!(quorum.has_lease() && quorum.request().is_none());
    }
}

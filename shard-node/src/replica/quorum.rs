//! Raft's quorum commit and the leader's lease. The meta shard records the voters.
//!
//! - An entry is committed when a majority of the voters has it on disk, and it or a later
//!   committed entry is of the leader's own term.
//! - A replica does not vote while it hears from a leader (`campaign`). A leader that hears from a
//!   majority thus holds a lease, and serves reads locally.

use std::{
    collections::BTreeSet,
    sync::atomic::{AtomicBool, AtomicU64, Ordering},
    time::{Duration, Instant},
};

use cortex_shard_api::{
    LogIndex, ShardError,
    ids::NodeId,
    replica::{ConfirmRequest, ReplicaRole, followers_needed},
};
use parking_lot::Mutex;
use tokio::sync::watch;

use crate::{
    core::Core,
    replica::{clock::Clock, followers::Followers},
    simulation::Protection,
};

/// How long a leader holds a request when it has no new entries. This is the heartbeat interval.
pub(crate) const HEARTBEAT: Duration = Duration::from_millis(200);

/// Counted from a leader's answer, and shorter than `SILENCE_MIN`: clocks may differ a little in
/// speed.
pub(super) const LEASE: Duration = Duration::from_millis(700);

/// A leader that waits for a commit steps down when no majority has answered for this long.
pub(crate) const CONFIRM_WAIT: Duration = Duration::from_millis(2000);

/// The same limit while a majority answers heartbeats but stores no further entry. The limit on an
/// apply that makes no progress, too. Neither limits the total time of a commit.
const STALL_MAX: Duration = Duration::from_secs(10);

/// How often a waiting leader checks these limits.
const TICK: Duration = Duration::from_millis(100);

/// A leader stops answering followers while one log write takes longer than this. They elect
/// another leader after `SILENCE_MIN` more. A sync can take a second behind a large compaction.
const DISK_WAIT_MAX: Duration = Duration::from_secs(2);

/// The voters that a leader relies on.
struct Voters {
    /// The other replicas.
    others: Vec<NodeId>,
    /// The end of the log when this set took effect. Earlier voters may have confirmed entries up
    /// to there.
    since: LogIndex,
}

/// State of the quorum and the lease.
pub(crate) struct Quorum {
    pub(super) clock: Clock,
    /// `None` without Raft.
    voters: Mutex<Option<Voters>>,
    is_on: AtomicBool,
    /// Wakes waiters when Raft is switched on or off.
    switched: watch::Sender<bool>,
    begun: Instant,
    /// Microseconds from `begun`.
    lease_until: AtomicU64,
    /// True once a majority has every entry that the log had when this replica was elected.
    pub(super) is_settled: AtomicBool,
    /// The leader has applied all entries that earlier leaders left in its log.
    is_current: AtomicBool,
    /// When this replica last heard of a leader, and the number of its last answer.
    pub(super) heard: Mutex<Instant>,
    answer: AtomicU64,
    /// The start time of the running disk write.
    writing: Mutex<Option<Instant>>,
    /// When the running apply last made progress.
    applying: Mutex<Option<Instant>>,
}

impl Quorum {
    /// `leads`: a shard that opens as a leader has no other replicas, or is told of them.
    pub(crate) fn new(clock: Clock, leads: bool) -> Quorum {
        let now = clock.now();
        Quorum {
            clock,
            voters: Mutex::default(),
            is_on: AtomicBool::new(false),
            switched: watch::Sender::new(false),
            begun: now,
            lease_until: AtomicU64::new(0),
            is_settled: AtomicBool::new(false),
            is_current: AtomicBool::new(leads),
            heard: Mutex::new(now),
            answer: AtomicU64::new(0),
            writing: Mutex::default(),
            applying: Mutex::default(),
        }
    }

    pub(crate) fn is_on(&self) -> bool {
        self.is_on.load(Ordering::Acquire)
    }

    /// `end`: where the log ends. `promised`: see `renew`.
    pub(super) fn set(
        &self,
        others: Option<&[NodeId]>,
        end: impl FnOnce() -> LogIndex,
        promised: impl Fn(NodeId) -> Option<Instant>,
    ) {
        let is_on = others.is_some();
        let mut voters = self.voters.lock();
        if voters.as_ref().map(|voters| &voters.others[..]) != others {
            *voters = others.map(|others| Voters { others: others.to_vec(), since: end() });
            // Earlier promises count only if the voters are the same.
            let followed = voters.as_ref().and_then(|voters| self.followed(voters, promised));
            let until = followed.map_or(0, |followed| self.lease(followed));
            self.lease_until.store(until, Ordering::Release);
        }
        drop(voters);
        self.is_on.store(is_on, Ordering::Release);
        let has_switched =
            self.switched.send_if_modified(|before| std::mem::replace(before, is_on) != is_on);
        if is_on && has_switched {
            // Until now, an idle leader could stay silent for longer.
            self.hear();
        }
        if !is_on {
            self.is_settled.store(false, Ordering::Release);
        }
    }

    /// Resets what a leader must establish in each term before it serves.
    pub(crate) fn unsettle(&self) {
        self.is_settled.store(false, Ordering::Release);
        self.is_current.store(false, Ordering::Release);
    }

    pub(crate) fn is_current(&self) -> bool {
        self.is_current.load(Ordering::Acquire)
    }

    pub(crate) fn set_current(&self) {
        self.is_current.store(true, Ordering::Release);
    }

    /// Returns the other voters, or `None` without Raft.
    pub(crate) fn electors(&self) -> Option<BTreeSet<NodeId>> {
        Some(self.voters.lock().as_ref()?.others.iter().copied().collect())
    }

    /// Returns the last entry that a majority has stored, and when a majority last answered.
    /// `None`: the leader commits alone.
    pub(crate) fn majority(&self, followers: &Followers) -> Option<(LogIndex, Option<Instant>)> {
        let voters = self.voters.lock();
        let voters = voters.as_ref().filter(|voters| !voters.others.is_empty())?;
        let mut stored: Vec<_> = voters.others.iter().map(|it| followers.flushed(*it)).collect();
        stored.sort_by(|one, other| other.cmp(one));
        let answered = self.followed(voters, |node| followers.promised(node));
        Some((stored[followers_needed(stored.len()) - 1], answered))
    }

    /// Waits until Raft is switched on or off.
    pub(crate) async fn switched(&self) {
        let mut switched = self.switched.subscribe();
        // The sender lives as long as the shard.
        let _ = switched.changed().await;
    }

    /// Returns the confirmation that followers must give before a change becomes visible, if any.
    pub(crate) fn request(&self) -> Option<ConfirmRequest> {
        let others = self.voters.lock().as_ref()?.others.clone();
        (!others.is_empty()).then(|| ConfirmRequest::quorum(others, CONFIRM_WAIT))
    }

    /// Renews the lease after a follower's request. `promised` gives the send time of the last
    /// answer that each follower has confirmed.
    ///
    /// Returns the time until which a majority has followed.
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

    /// Returns the time until which replicas that followed at `followed` vote for no other
    /// candidate.
    fn lease(&self, followed: Instant) -> u64 {
        (followed + LEASE).saturating_duration_since(self.begun).as_micros() as u64
    }

    fn has_lease(&self) -> bool {
        let is_alone = self.voters.lock().as_ref().is_some_and(|voters| voters.others.is_empty());
        let now = self.clock.since(self.begun).as_micros() as u64;
        is_alone || now < self.lease_until.load(Ordering::Acquire)
    }

    /// Records contact with a leader.
    pub(crate) fn hear(&self) {
        *self.heard.lock() = self.clock.now();
    }

    /// A follower got an answer from its leader.
    pub(crate) fn hear_answer(&self, number: u64) {
        // In this order: the number promises the leader that this replica does not vote.
        self.hear();
        self.answer.store(number, Ordering::Release);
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

    /// Records that an apply has begun or advanced.
    pub(crate) fn advance_apply(&self) {
        *self.applying.lock() = Some(self.clock.now());
    }

    pub(crate) fn end_apply(&self) {
        *self.applying.lock() = None;
    }

    /// False while a log write or an apply is stalled.
    pub(crate) fn can_write(&self) -> bool {
        let is_within = |since: &Mutex<Option<Instant>>, limit| {
            since.lock().is_none_or(|since| self.clock.since(since) < limit)
        };
        !self.is_on()
            || is_within(&self.writing, DISK_WAIT_MAX) && is_within(&self.applying, STALL_MAX)
    }
}

impl Core {
    /// Fails unless this replica leads, has every committed entry in its state and, under Raft,
    /// holds the lease.
    pub(crate) fn check_readable(&self) -> Result<(), ShardError> {
        let quorum = &self.quorum;
        let is_leader = self.replica_state.role() != ReplicaRole::Follower && quorum.is_current();
        let has_lease = || quorum.is_settled.load(Ordering::Acquire) && quorum.has_lease();
        match is_leader && (!quorum.is_on() || has_lease()) {
            true => Ok(()),
            false => Err(ShardError::NotLeader { shard: self.id }),
        }
    }

    /// Returns the other voters of a serving leader, once a majority of them has every entry that
    /// earlier voters may have confirmed. Until then the voters must not change again, because the
    /// replicas that confirmed those entries could become a minority.
    pub(crate) fn voters(&self) -> Option<BTreeSet<NodeId>> {
        let quorum = &self.quorum;
        let (others, since) = {
            let voters = quorum.voters.lock();
            let voters = voters.as_ref()?;
            (voters.others.clone(), voters.since)
        };
        // The log may have been truncated since. An idle shard would never reach its old end.
        let since = since.min(self.tail.flushed().place.index);
        let have = ConfirmRequest::quorum(others.clone(), Duration::ZERO);
        let is_complete =
            quorum.is_settled.load(Ordering::Acquire) && self.followers.have(since, &have);
        is_complete.then(|| others.into_iter().collect())
    }

    /// Waits until a majority has stored an entry of this leader. Returns false if the tenure ends
    /// first: the entry may or may not be committed later.
    pub(crate) async fn await_quorum(&self, index: LogIndex, tenure: u64) -> bool {
        if !self.quorum.is_on() || Protection::CommitIndex(self.id).is_off() {
            return true;
        }
        let (mut heard, mut tenures) = (self.followers.subscribe(), self.replica_state.tenures());
        let clock = &self.quorum.clock;
        let begun = clock.now();
        let (mut best, mut advanced) = (LogIndex(0), begun);
        while self.replica_state.tenure() == tenure {
            let Some((stored, answered)) = self.quorum.majority(&self.followers) else {
                return true;
            };
            if stored >= index {
                return true;
            }
            if stored > best {
                (best, advanced) = (stored, clock.now());
            }
            let silence = clock.since(answered.map_or(advanced, |it| it.max(advanced)));
            if silence >= CONFIRM_WAIT || clock.since(advanced) >= STALL_MAX {
                tracing::warn!(shard = %self.id, %index, %stored, "could not replicate the log to a quorum; stepping down");
                self.replica_state.follow(self.replica_state.term());
                break;
            }
            tokio::select! {
                biased;
                _ = heard.changed() => {}
                _ = tenures.changed() => {}
                () = tokio::time::sleep(TICK) => {}
            }
        }
        false
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn majority_grants_a_lease() {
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

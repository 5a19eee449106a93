//! Replicas of a shard, of which one leads.
//!
//! This file has the replica's role and term (`ReplicaState`). The leader's side is in `followers`
//! (progress, log retention), `source` (answers to followers) and `pacing`. The follower's side is
//! in `follow`, `diverged` and `install`. Both write the log through `tail`. Raft is in `campaign`,
//! `quorum`, `voters` and `barrier`. The meta shard records which replica leads.
//!
//! ```text
//!   leader:   commit ─► log ─► quorum ─► commit index ─► state
//!                        │ read_log          │ in every answer
//!   follower:           log ─► ack      commit index ─► state
//! ```
//!
//! - Only committed entries are applied. Without Raft, an entry is committed once it is durable
//!   on the leader, and it is shipped after it is applied.
//! - Two logs that agree on the incarnation of an entry agree on all earlier entries
//!   (`incarnations`).

pub(crate) mod barrier;

pub(crate) mod clock;

pub(crate) mod commit_file;

pub(crate) mod diverged;

pub(crate) mod election;

pub(crate) mod follow;

pub(crate) mod followers;

pub(crate) mod install;

pub(crate) mod logged_meta;

pub(crate) mod pacing;

pub(crate) mod pipeline;

pub(crate) mod quorum;

mod log_part;

pub(crate) mod source;

pub(crate) mod campaign;
pub(crate) mod tail;
pub(crate) mod takeover;
pub(crate) mod voters;

use std::{
    sync::atomic::{AtomicBool, AtomicU64, Ordering},
    time::Duration,
};

use cortex_shard_api::{ids::Term, replica::ReplicaRole};
use parking_lot::Mutex;
use tokio::{sync::watch, time::Instant};

/// The term of a shard that never had another leader.
pub(crate) const FIRST_TERM: Term = Term(1);

/// This replica's role, and the newest term that it has seen.
#[derive(Debug)]
pub(crate) struct ReplicaState {
    is_following: AtomicBool,
    is_paused: AtomicBool,
    /// The time at which a paused leader resumes, unless it was replaced.
    paused_until: Mutex<Option<Instant>>,
    term: AtomicU64,
    tenure: AtomicU64,
    tenures: watch::Sender<u64>,
    /// Held while the role changes, so that a replica that has seen a later term never leads.
    changing: Mutex<()>,
}

impl ReplicaState {
    pub(crate) fn new(is_following: bool, term: Term) -> ReplicaState {
        ReplicaState {
            is_following: AtomicBool::new(is_following),
            is_paused: AtomicBool::new(false),
            paused_until: Mutex::default(),
            term: AtomicU64::new(term.0.max(FIRST_TERM.0)),
            tenure: AtomicU64::new(0),
            tenures: watch::Sender::new(0),
            changing: Mutex::default(),
        }
    }

    pub(crate) fn role(&self) -> ReplicaRole {
        if self.is_following.load(Ordering::Acquire) {
            return ReplicaRole::Follower;
        }
        if !self.is_paused.load(Ordering::Acquire) {
            return ReplicaRole::Leader;
        }
        let mut until = self.paused_until.lock();
        if until.is_some_and(|until| until > Instant::now()) {
            return ReplicaRole::Paused;
        }
        *until = None;
        self.is_paused.store(false, Ordering::Release);
        ReplicaRole::Leader
    }

    /// Rejects writes for this long.
    pub(crate) fn pause(&self, limit: Duration) {
        *self.paused_until.lock() = Some(Instant::now() + limit);
        self.is_paused.store(true, Ordering::Release);
    }

    /// Returns the tenure, or `None` if there is a later term by now.
    pub(crate) fn lead(&self, term: Term) -> Option<u64> {
        let _changing = self.changing.lock();
        if term < self.term() {
            return None;
        }
        if self.is_following.load(Ordering::Acquire) || term > self.term() {
            self.next_tenure();
        }
        self.term.store(term.0, Ordering::Release);
        // The reason for any pause is obsolete: the replica may have led, followed and been chosen
        // again since.
        self.is_paused.store(false, Ordering::Release);
        self.is_following.store(false, Ordering::Release);
        Some(self.tenure())
    }

    /// Becomes a follower of another replica, whichever that is.
    pub(crate) fn follow(&self, term: Term) {
        let _changing = self.changing.lock();
        if !self.is_following.swap(true, Ordering::AcqRel) {
            self.next_tenure();
        }
        self.term.fetch_max(term.0, Ordering::AcqRel);
    }

    /// Returns a counter that changes whenever this replica starts or stops leading. State that a
    /// leader holds in memory is valid for one tenure.
    pub(crate) fn tenure(&self) -> u64 {
        self.tenure.load(Ordering::Acquire)
    }

    /// Subscribes to changes of `tenure`.
    pub(crate) fn tenures(&self) -> watch::Receiver<u64> {
        self.tenures.subscribe()
    }

    fn next_tenure(&self) {
        self.tenures.send_replace(self.tenure.fetch_add(1, Ordering::AcqRel) + 1);
    }

    pub(crate) fn term(&self) -> Term {
        Term(self.term.load(Ordering::Acquire))
    }
}

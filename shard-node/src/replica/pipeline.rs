//! The leader's state for keeping several groups of commits in flight under Raft.
//!
//! That saves a commit the wait for the previous group. It also makes groups smaller, which costs
//! CPU time, so it is used only while the quorum is slow.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use cortex_shard_api::{LogIndex, ids::NodeId};
use parking_lot::Mutex;
use tokio::time::Instant;

pub(crate) const GROUPS_MAX: usize = 4;

/// The open requests of a follower. A group takes one for its entries, and one for its commit index.
pub(crate) const REQUESTS_MAX: usize = 2 * GROUPS_MAX;

/// A shorter wait for the quorum is not worth smaller groups.
const WAIT_MIN: Duration = Duration::from_millis(2);

/// After this time without a commit, followers return to a single request.
const IDLE_AFTER: Duration = Duration::from_secs(1);

#[derive(Default)]
pub(crate) struct Pipeline {
    /// The moving average of the time from a group's sync to its quorum, and the time of the last.
    wait: Mutex<Option<(Duration, Instant)>>,
    sent: Mutex<BTreeMap<NodeId, Arc<tokio::sync::Mutex<Sent>>>>,
}

/// What the answers to a follower have carried. Its pipelined requests take turns at the lock.
#[derive(Clone, Copy, Default)]
pub(crate) struct Sent {
    pub last: LogIndex,
    pub committed: Option<LogIndex>,
}

impl Pipeline {
    pub(crate) fn note_wait(&self, sample: Duration) {
        let mut wait = self.wait.lock();
        let average = wait.map_or(sample, |it| (it.0 * 7 + sample) / 8);
        *wait = Some((average, Instant::now()));
    }

    /// Returns the usual wait for the quorum, if it is long enough for pipelining.
    pub(crate) fn slow_wait(&self) -> Option<Duration> {
        self.wait.lock().map(|it| it.0).filter(|it| *it >= WAIT_MIN)
    }

    pub(crate) fn wants_requests(&self) -> bool {
        self.wait.lock().is_some_and(|it| it.0 >= WAIT_MIN && it.1.elapsed() < IDLE_AFTER + it.0)
    }

    pub(crate) fn sent_to(&self, node: NodeId) -> Arc<tokio::sync::Mutex<Sent>> {
        self.sent.lock().entry(node).or_default().clone()
    }

    /// Begins again after a plain request. Abandoned requests keep the old position.
    pub(crate) fn restart(&self, node: NodeId, sent: Sent) {
        self.sent.lock().insert(node, Arc::new(sent.into()));
    }
}

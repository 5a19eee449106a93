//! Batches the work of Raft followers that no commit waits for.
//!
//! - A follower that stores entries after a majority already has them is a *spare*. It receives
//!   entries at most every `BATCH_INTERVAL`, and stores them with one fsync. If the majority
//!   stalls, the spare is the first to store the next entries and is no longer delayed.
//! - While entries keep coming, a follower receives a newer commit index at most every
//!   `BATCH_INTERVAL`, and applies many groups at once.
//!
//! Neither delay applies while a caller waits for followers, as `synchronous_commit` does.

use std::{
    collections::BTreeMap,
    time::{Duration, Instant},
};

use cortex_shard_api::{LogIndex, ids::NodeId};
use parking_lot::Mutex;
use tokio::sync::watch;

/// Also the longest delay of a commit when the follower that completed the majority stalls.
const BATCH_INTERVAL: Duration = Duration::from_millis(20);

/// A spare that lacks more log than this is catching up, and is not delayed.
const BATCH_BYTES: u64 = 64 << 10;

/// The leader's state for batching.
#[derive(Default)]
pub(crate) struct Pacing {
    followers: Mutex<BTreeMap<NodeId, Pace>>,
    n_waiters: watch::Sender<usize>,
}

#[derive(Default)]
struct Pace {
    stored: LogIndex,
    is_spare: bool,
    commit_sent: Option<Instant>,
}

/// Suspends batching until it is dropped.
pub(crate) struct Waiter<'a>(&'a Pacing);

impl Drop for Waiter<'_> {
    fn drop(&mut self) {
        self.0.n_waiters.send_modify(|n| *n -= 1);
    }
}

impl Pacing {
    pub(crate) fn suspend(&self) -> Waiter<'_> {
        self.n_waiters.send_modify(|n| *n += 1);
        Waiter(self)
    }

    pub(crate) fn is_suspended(&self) -> bool {
        *self.n_waiters.borrow() > 0
    }

    pub(crate) async fn suspended(&self) {
        // The sender lives as long as `self`.
        let _ = self.n_waiters.subscribe().wait_for(|n| *n > 0).await;
    }

    /// Records an acknowledgement, and returns whether the follower is a spare. `by_majority` is
    /// the last entry that a majority had stored before this acknowledgement.
    pub(crate) fn acknowledge(
        &self,
        node: NodeId,
        stored: LogIndex,
        by_majority: LogIndex,
    ) -> bool {
        let mut followers = self.followers.lock();
        let pace = followers.entry(node).or_default();
        // On an idle shard all followers have every entry, and must not all become spares.
        if pace.stored != stored {
            (pace.stored, pace.is_spare) = (stored, by_majority >= stored);
        }
        pace.is_spare
    }

    /// Delays the answer to a spare that lacks `n_bytes` of the log.
    pub(crate) async fn delay_spare(&self, n_bytes: u64) {
        if n_bytes < BATCH_BYTES {
            let _ = tokio::time::timeout(BATCH_INTERVAL, self.suspended()).await;
        }
    }

    /// Returns whether an answer with entries also carries the newest commit index.
    pub(crate) fn is_commit_due(&self, node: NodeId) -> bool {
        let mut followers = self.followers.lock();
        let sent = &mut followers.entry(node).or_default().commit_sent;
        let is_due =
            sent.is_none_or(|sent| sent.elapsed() >= BATCH_INTERVAL) || self.is_suspended();
        if is_due {
            *sent = Some(Instant::now());
        }
        is_due
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const FAST: NodeId = NodeId(2);
    const SLOW: NodeId = NodeId(3);

    #[test]
    fn follower_is_a_spare_only_while_the_majority_is_ahead_of_it() {
        let pacing = Pacing::default();
        let is_spare = |node, stored, by_majority| {
            pacing.acknowledge(node, LogIndex(stored), LogIndex(by_majority))
        };
        assert!(!is_spare(FAST, 5, 4));
        assert!(is_spare(SLOW, 5, 5));
        assert!(!is_spare(FAST, 5, 5), "an idle follower keeps its role");
        assert!(!is_spare(SLOW, 6, 5), "the spare replaces a stalled follower");
    }

    #[tokio::test(start_paused = true)]
    async fn spare_is_not_delayed_while_it_catches_up_or_is_awaited() {
        let pacing = Pacing::default();
        let delay = async |n_bytes| {
            let start = tokio::time::Instant::now();
            pacing.delay_spare(n_bytes).await;
            start.elapsed()
        };
        assert!(delay(100).await >= BATCH_INTERVAL);
        assert_eq!(delay(BATCH_BYTES).await, Duration::ZERO);
        let waiter = pacing.suspend();
        assert_eq!(delay(100).await, Duration::ZERO);
        assert!(pacing.is_commit_due(SLOW) && pacing.is_commit_due(SLOW));
        drop(waiter);
        assert!(delay(100).await >= BATCH_INTERVAL);
    }
}

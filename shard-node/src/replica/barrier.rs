//! Quorum reads, which do not rely on clocks: after the read is requested, a majority of the
//! replicas confirms that it follows this leader.
//!
//! Followers confirm with their next request, and a leader holds requests while it has no new
//! entries. So a read that waits here makes the leader answer the held requests.

use std::time::{Duration, Instant};

use cortex_shard_api::ShardError;
use tokio::sync::watch;

use crate::{core::Core, replica::clock::Clock};

/// State of quorum reads.
#[derive(Debug)]
pub(crate) struct Barrier {
    clock: Clock,
    /// The time of the last request for confirmation.
    wanted: watch::Sender<Instant>,
    /// The latest time at which a majority is known to have followed this leader.
    followed: watch::Sender<Instant>,
}

fn advance(at: &watch::Sender<Instant>, to: Instant) {
    at.send_if_modified(|known| {
        let is_later = to > *known;
        *known = to.max(*known);
        is_later
    });
}

impl Barrier {
    pub(crate) fn new(clock: Clock) -> Barrier {
        let now = clock.now();
        Barrier { clock, wanted: watch::Sender::new(now), followed: watch::Sender::new(now) }
    }

    /// Records that a majority has followed until that time.
    pub(crate) fn follow(&self, until: Instant) {
        advance(&self.followed, until);
    }

    /// Waits for a confirmation request that is newer than the follower's last answer (`answered`,
    /// or now).
    pub(crate) async fn wanted_since(&self, answered: Option<Instant>) {
        let answered = answered.unwrap_or_else(|| self.clock.now());
        let mut wanted = self.wanted.subscribe();
        // The sender lives as long as the shard.
        let _ = wanted.wait_for(|wanted| *wanted > answered).await;
    }
}

/// Answers `confirm_lead`.
pub(crate) async fn confirm_lead(core: &Core, wait: Duration) -> Result<bool, ShardError> {
    core.check_readable()?;
    if core.quorum.request().is_none() {
        // There are no other voters.
        return Ok(true);
    }
    let asked = core.barrier.clock.now();
    let mut followed = core.barrier.followed.subscribe();
    advance(&core.barrier.wanted, asked);
    let confirmed = followed.wait_for(|until| *until >= asked);
    Ok(tokio::time::timeout(wait, confirmed).await.is_ok())
}

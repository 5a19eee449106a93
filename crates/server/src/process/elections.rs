//! Election timing and log comparison, shared by meta processes and shard processes.

use std::time::Duration;

use cortex_shard_api::{
    ids::Term,
    position::LogPosition,
    replica::{ReplicaStatus, SILENCE_MIN},
};
use cortex_shard_node::Shard;
use tokio::time::sleep;

/// Time that a restarted asynchronous leader waits for an unreachable follower.
pub(super) const FOLLOWER_WAIT: Duration = Duration::from_secs(3);

/// Range of the random delay that keeps candidates from splitting the vote.
const SPREAD: Duration = Duration::from_millis(400);

const POLL: Duration = Duration::from_millis(20);

/// Returns when the leader has been silent for a random election timeout.
pub(super) async fn await_timeout(shard: &Shard) {
    let timeout = SILENCE_MIN + rand::random_range(Duration::ZERO..SPREAD);
    while shard.leader_silence() < timeout {
        sleep(POLL).await;
    }
}

/// Waits for a random time between two campaigns.
pub(super) async fn back_off() {
    sleep(rand::random_range(POLL..SPREAD)).await;
}

/// True if a follower has applied entries that its leader must have and lacks. A promotion has
/// given up the entries of terms before `since`.
pub(super) fn is_ahead(follower: &ReplicaStatus, leader: &ReplicaStatus, since: Term) -> bool {
    follower.last_term >= since && !LogPosition::of(follower).is_in(leader)
}

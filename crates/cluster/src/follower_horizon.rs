//! The horizon of rekeys for reads from followers (docs/adr/0052).
//!
//! A follower can lack its half of a rekey that has ended. Such reads therefore carry an older
//! horizon, which rises once the followers have caught up with their leaders.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use cortex_shard_api::{
    LogIndex, ShardId, client::ShardClient, log_holds::LogStatus, rekeys::Ticket,
};
use futures::future::{join_all, try_join};
use parking_lot::Mutex;
use tokio::time::timeout;

use crate::{Cluster, clock::ANSWER_WAIT, followers::await_applied};

/// A follower usually lags by a few milliseconds. The caller delays other rekeys while it waits.
const CATCH_UP_WAIT: Duration = Duration::from_millis(100);

#[derive(Debug, Default)]
pub(crate) struct FollowerHorizon(Mutex<State>);

#[derive(Debug, Default)]
struct State {
    horizon: Ticket,
    n_resets: u64,
    /// A standby's connections to the leaders, with their addresses.
    leaders: BTreeMap<ShardId, (String, Arc<dyn ShardClient>)>,
}

impl FollowerHorizon {
    /// Called when the gateway may begin to read other followers.
    pub fn reset(&self) {
        let mut state = self.0.lock();
        (state.horizon, state.n_resets) = (Ticket(0), state.n_resets + 1);
    }
}

impl Cluster {
    /// Returns the ticket below which the followers that this gateway reads have all rekeys.
    #[doc(hidden)]
    pub fn follower_horizon(&self) -> Ticket {
        self.follower_horizon.0.lock().horizon
    }

    /// Like `confirm_followers`, on a gateway whose shard clients reach followers.
    pub(crate) async fn confirm_standby(&self) -> bool {
        let clients = || self.shards.data().into_iter().flat_map(|it| self.shards.client(it));
        self.confirm_followers(|| clients().collect()).await
    }

    /// Returns the status of a shard's leader, if a standby's follower reaches its position soon.
    pub(crate) async fn replayed_status(&self, shard: ShardId) -> Option<LogStatus> {
        let status = self.leader_client(shard)?.log_status().await.ok()?;
        let follower = self.shards.client(shard).ok()?;
        timeout(CATCH_UP_WAIT, await_applied(&*follower, status.end.index)).await.ok()?.ok()?;
        Some(status)
    }

    /// Raises the follower horizon to the current one. Returns false if a follower lags.
    pub(crate) async fn confirm_followers(
        &self,
        followers: impl FnOnce() -> Vec<Arc<dyn ShardClient>>,
    ) -> bool {
        // In this order: each leader then has the rekeys, and a reset notices any later follower.
        let (horizon, n_resets) = (self.rekey_horizon(), self.follower_horizon.0.lock().n_resets);
        if self.follower_horizon() >= horizon {
            return true;
        }
        let followers = followers();
        let caught_up = join_all(followers.iter().map(|it| self.has_caught_up(&**it))).await;
        let mut state = self.follower_horizon.0.lock();
        let is_confirmed = !caught_up.contains(&false) && state.n_resets == n_resets;
        if is_confirmed {
            state.horizon = state.horizon.max(horizon);
        }
        is_confirmed
    }

    async fn has_caught_up(&self, follower: &dyn ShardClient) -> bool {
        let shard = follower.id();
        match timeout(ANSWER_WAIT, self.leader_position(shard)).await {
            Ok(Some(end)) => {
                matches!(timeout(CATCH_UP_WAIT, await_applied(follower, end)).await, Ok(Ok(())))
            }
            // Without an election, the follower receives no more commits until an operator acts.
            _ => !self.elects(shard) || self.missing_voters(shard).is_some(),
        }
    }

    async fn leader_position(&self, shard: ShardId) -> Option<LogIndex> {
        let leader = self.leader_client(shard)?;
        let answers = try_join(leader.confirm_lead(Duration::ZERO), leader.status()).await;
        Some(answers.ok()?.1.applied)
    }

    fn leader_client(&self, shard: ShardId) -> Option<Arc<dyn ShardClient>> {
        if !self.is_standby() {
            return self.shards.client(shard).ok();
        }
        let members = self.members();
        let address = &members.replicas_of(shard).find(|it| it.leads)?.address;
        let leaders = &mut self.follower_horizon.0.lock().leaders;
        if leaders.get(&shard).is_none_or(|it| it.0 != *address) {
            leaders.insert(shard, (address.clone(), self.replica(shard, address).ok()?));
        }
        leaders.get(&shard).map(|it| it.1.clone())
    }
}

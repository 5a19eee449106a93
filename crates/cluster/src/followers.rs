//! Selects the follower of each shard that sessions read from.
//!
//! `SET cortex.read_from = 'replica'` routes a session's reads here. The leader reports the
//! follower's lag, and the report is reused for as long as `cortex.max_lag` allows. A shard without
//! a sufficiently current follower is read from its leader.

use std::{
    collections::BTreeMap,
    fmt,
    sync::Arc,
    time::{Duration, Instant},
};

use cortex_errors::PgError;
use cortex_shard_api::{
    LogIndex, ShardError, ShardId,
    client::ShardClient,
    cluster::{MemberState, Members},
    ids::NodeId,
};
use futures::future::join_all;
use parking_lot::Mutex;

use super::{Cluster, Shards, clock::ANSWER_WAIT, watched_follower::WatchedFollower};

/// Interval between two requests for the position of a follower that is awaited.
const POLL: Duration = Duration::from_millis(5);

/// Waits until a follower has applied its leader's log up to `index`.
pub(crate) async fn await_applied(
    follower: &dyn ShardClient,
    index: LogIndex,
) -> Result<(), ShardError> {
    while follower.status().await?.applied < index {
        tokio::time::sleep(POLL).await;
    }
    Ok(())
}

/// The minimum log position required of each shard.
pub type Position = BTreeMap<ShardId, LogIndex>;

/// A session's requirements for the followers that it reads.
pub struct Wanted<'a> {
    /// The catalog version of the statement's plan. The follower must have its tables.
    pub catalog: u64,
    /// `None` allows any lag.
    pub max_lag: Option<Duration>,
    pub at_least: &'a Position,
}

/// The selected follower of each shard.
#[derive(Debug, Default)]
pub struct Followers(Mutex<BTreeMap<ShardId, Follower>>);

/// The follower of a shard that is read from.
#[derive(Clone)]
struct Follower {
    address: String,
    client: Arc<WatchedFollower>,
    state: State,
}

impl fmt::Debug for Follower {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Follower").field("address", &self.address).finish_non_exhaustive()
    }
}

/// The cached status of a follower.
#[derive(Clone, Copy, Debug, Default)]
struct State {
    applied: LogIndex,
    /// The lag, and when the leader reported it.
    lag: Option<(Duration, Instant)>,
    /// The follower has all tables of this catalog version.
    catalog: u64,
    /// A later catalog version, and the log position at which the follower has its tables.
    next_catalog: Option<(u64, LogIndex)>,
}

impl State {
    fn is_enough(&self, shard: ShardId, wanted: &Wanted<'_>) -> bool {
        let is_near = wanted.max_lag.is_none_or(|max| {
            self.lag.is_some_and(|(lag, since)| lag.saturating_add(since.elapsed()) <= max)
        });
        let at_least = wanted.at_least.get(&shard).copied().unwrap_or_default();
        self.catalog >= wanted.catalog && self.applied >= at_least && is_near
    }

    /// Records that the leader was at `end` while this catalog version was in use.
    fn note(&mut self, catalog: u64, end: LogIndex) {
        if self.next_catalog.is_none_or(|(next, _)| next < catalog) && self.catalog < catalog {
            self.next_catalog = Some((catalog, end));
        }
    }

    fn advance(&mut self, applied: LogIndex) {
        self.applied = self.applied.max(applied);
        if let Some((catalog, _)) = self.next_catalog.filter(|(_, end)| applied >= *end) {
            self.catalog = catalog;
            self.next_catalog = None;
        }
    }
}

impl Followers {
    /// Returns a client for each shard: of a follower that meets `wanted`, or else of the leader.
    pub async fn readable(&self, cluster: &Cluster, wanted: &Wanted<'_>) -> Shards {
        let members = cluster.members();
        let leaders = cluster.shards.all();
        let chosen = leaders.iter().map(async |(shard, leader)| {
            match self.follower_of(cluster, &members, *shard, wanted).await {
                Ok(Some(follower)) => follower,
                Ok(None) | Err(_) => leader.clone(),
            }
        });
        cluster.shards.reached_by(join_all(chosen).await)
    }

    /// Raises `Cluster::follower_horizon` to the current horizon. Returns false if a follower that
    /// this gateway reads has not caught up.
    #[doc(hidden)]
    pub async fn confirm(&self, cluster: &Cluster) -> bool {
        if cluster.is_standby() {
            return cluster.confirm_standby().await;
        }
        let selected = || self.0.lock().values().map(|it| it.client.clone() as _).collect();
        cluster.confirm_followers(selected).await
    }

    async fn follower_of(
        &self,
        cluster: &Cluster,
        members: &Members,
        shard: ShardId,
        wanted: &Wanted<'_>,
    ) -> Result<Option<Arc<dyn ShardClient>>, PgError> {
        if shard == ShardId::META {
            return Ok(None);
        }
        let followers = members.replicas_of(shard).filter(|it| !it.leads);
        let followers: Vec<_> = followers.filter(|it| it.state == MemberState::Up).collect();
        let known = self.0.lock().get(&shard).cloned();
        let known = known.filter(|it| followers.iter().any(|there| there.address == it.address));
        let is_new = known.is_none();
        let mut follower = match (known, followers.first()) {
            (Some(known), _) if known.client.is_avoided() => return Ok(None),
            (Some(known), _) => known,
            (None, Some(first)) => Follower {
                address: first.address.clone(),
                client: WatchedFollower::new(cluster.replica(shard, &first.address)?),
                state: State::default(),
            },
            (None, None) => {
                self.0.lock().remove(&shard);
                return Ok(None);
            }
        };
        if !follower.state.is_enough(shard, wanted) {
            let node = followers.iter().find(|it| it.address == follower.address);
            follower.ask(cluster, shard, node.map(|it| it.node), wanted.catalog).await?;
            let mut selected = self.0.lock();
            selected.insert(shard, follower.clone());
            if is_new {
                cluster.follower_horizon.reset();
            }
        }
        Ok(follower.state.is_enough(shard, wanted).then_some(follower.client))
    }
}

impl Follower {
    /// Queries the positions of the follower and its leader. If the leader is unreachable, the
    /// newest position known to the follower counts as the leader's.
    async fn ask(
        &mut self,
        cluster: &Cluster,
        shard: ShardId,
        node: Option<NodeId>,
        catalog: u64,
    ) -> Result<(), PgError> {
        let leader = cluster.shards.get(shard)?;
        let leader = tokio::time::timeout(ANSWER_WAIT, leader.replica_status()).await;
        if let Ok(Ok(leader)) = &leader {
            let follower = leader.followers.iter().find(|it| Some(it.node) == node);
            self.state.lag = follower.map(|it| (it.lag, Instant::now()));
            self.state.note(catalog, leader.progress.applied.index);
        }
        let status = tokio::time::timeout(ANSWER_WAIT, self.client.replica_status()).await;
        if let Ok(status) = status {
            let status = status?;
            if let (true, Some(seen)) = (!matches!(leader, Ok(Ok(_))), status.leader) {
                self.state.note(catalog, seen.place.index);
            }
            self.state.advance(status.progress.applied.index);
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn follower_is_read_when_it_meets_the_requirements() {
        let shard = ShardId(1);
        let (nothing, position) = (Position::new(), Position::from([(shard, LogIndex(30))]));
        let wanted = |catalog, max_lag: Option<u64>, at_least| Wanted {
            catalog,
            max_lag: max_lag.map(Duration::from_millis),
            at_least,
        };
        let mut state = State::default();
        state.note(5, LogIndex(20));
        state.advance(LogIndex(19));
        assert!(!state.is_enough(shard, &wanted(5, None, &nothing)), "it lacks a table");
        state.advance(LogIndex(20));
        assert!(state.is_enough(shard, &wanted(5, None, &nothing)));
        assert!(!state.is_enough(shard, &wanted(6, None, &nothing)));
        assert!(!state.is_enough(shard, &wanted(5, None, &position)));
        state.advance(LogIndex(31));
        assert!(state.is_enough(shard, &wanted(5, None, &position)));
        assert!(!state.is_enough(shard, &wanted(5, Some(1000), &nothing)), "nobody knows its lag");
        state.lag = Some((Duration::from_millis(900), Instant::now()));
        assert!(state.is_enough(shard, &wanted(5, Some(60_000), &nothing)));
        assert!(!state.is_enough(shard, &wanted(5, Some(900), &nothing)), "time has passed");
    }
}

//! Protects the log entries that a catalog version depends on from an asynchronous promotion.
//!
//! A rewritten table, a new index or moved rows exist only in recent entries of their shard. Before
//! the publication, a follower gets time to store those entries, and the meta shard records their
//! position. A replica without that position is promoted only by force (docs/adr/0038).

use std::time::Duration;

use cortex_catalog::format::encode;
use cortex_errors::{PgError, SqlState};
use cortex_shard_api::{
    LogIndex, ShardError, ShardId, TxnId,
    client::ShardClient,
    cluster::MemberState,
    ids::Term,
    position::LogPosition,
    replica::{ConfirmRequest, Confirmers, ReplicaRole, ReplicaStatus},
    takeover::Reservation,
};
use cortex_shard_node::simulation::Protection;
use futures::future::try_join_all;
use serde::{Deserialize, Serialize};
use tokio::time::Instant;

use crate::{Cluster, catalog::CatalogStore, meta_keys, standby_names::Standbys};

/// A follower whose log does not grow for this long counts as unreachable.
const STALL_MAX: Duration = Duration::from_secs(3);

/// Time limit for a follower that lags but makes progress. The caller may hold the DDL lock.
const FOLLOWER_WAIT_MAX: Duration = Duration::from_secs(5);

/// A publication fails if its synchronous followers store nothing for this long.
const SYNCHRONOUS_STALL_MAX: Duration = Duration::from_secs(10);

/// Duration of one poll for a follower's confirmation.
const CONFIRM_WAIT: Duration = Duration::from_millis(50);

/// The position that every later leader of a shard must have.
#[derive(Default, Serialize, Deserialize)]
struct Required {
    /// Leaders of earlier terms have been replaced, and cannot set the position.
    term: Term,
    position: LogPosition,
    /// For each sequence, the last reservation that was used before a follower had it.
    #[serde(default)]
    reservations: Vec<Reservation>,
}

impl Required {
    fn of(stored: Option<&[u8]>) -> Result<Required, PgError> {
        stored.map_or(Ok(Required::default()), meta_keys::decode)
    }
}

/// The synchronous followers that must store the entries of each shard.
pub(crate) type Confirmations = Vec<(ShardId, ConfirmRequest)>;

/// The asynchronously replicated shards that a publication depends on.
#[derive(Debug, Default)]
pub struct Dependencies {
    /// Each shard with the connection to its leader.
    shards: Vec<(ShardId, u64)>,
    pub(crate) confirmations: Confirmations,
}

/// True only in a simulation that proves that constraints need their order of commits.
#[doc(hidden)]
pub fn reverses_commit_order() -> bool {
    Protection::CommitOrder.is_off()
}

impl Dependencies {
    /// Notes the current leaders. Call this before the shards write or report the entries.
    pub fn on(cluster: &Cluster, shards: impl IntoIterator<Item = ShardId>) -> Dependencies {
        let connection = |shard| cluster.shards.client(shard).map_or(0, |it| it.connection());
        let shards = shards.into_iter().filter(|shard| is_asynchronous(cluster, *shard));
        let shards = shards.map(|shard| (shard, connection(shard))).collect();
        Dependencies { shards, confirmations: Vec::new() }
    }

    /// Also requires the followers of `synchronous_standby_names`.
    pub fn with_standbys(self, cluster: &Cluster, standbys: Option<&Standbys>) -> Dependencies {
        let confirmation =
            |it: &(ShardId, u64)| Some((it.0, cluster.confirmation(it.0, standbys?)?));
        Dependencies {
            confirmations: self.shards.iter().filter_map(confirmation).collect(),
            ..self
        }
    }

    pub fn is_empty(&self) -> bool {
        self.shards.is_empty()
    }

    /// Adds other shards. A shard keeps the leader that was noted first.
    pub fn merge(&mut self, other: Dependencies) {
        for (shard, connection) in other.shards {
            if self.shards.iter().all(|it| it.0 != shard) {
                self.shards.push((shard, connection));
            }
        }
    }

    /// Returns the dependencies on these shards.
    pub fn among(&self, shards: &[ShardId]) -> Dependencies {
        let shards = self.shards.iter().copied().filter(|it| shards.contains(&it.0)).collect();
        Dependencies { shards, confirmations: self.confirmations.clone() }
    }

    /// Waits without a time limit until the synchronous followers store new entries. Call this
    /// before `txn` takes the DDL lock, which would block the removal of a failed follower.
    pub async fn await_standbys(&self, store: &CatalogStore, txn: TxnId) -> Result<(), PgError> {
        for (shard, request) in &self.confirmations {
            let leader = store.shard(*shard)?;
            // A dead follower has the whole log of an idle shard, so log an entry without effect.
            leader.forget_commit(txn).await.map_err(|error| match error {
                ShardError::OutcomeUnknown { shard } => ShardError::TransactionLost { shard },
                error => error,
            })?;
            while !leader.confirm(request.clone()).await? {}
        }
        Ok(())
    }

    /// Protects all entries that the shards have committed. Fails if a leader may have changed, or
    /// if the synchronous followers do not store the entries.
    pub async fn secure(&self, store: &CatalogStore) -> Result<(), PgError> {
        let secured = self.shards.iter().map(|&(shard, connection)| async move {
            if let Some((_, request)) = self.confirmations.iter().find(|it| it.0 == shard) {
                await_synchronous(&*store.shard(shard)?, request).await?;
            }
            secure(store, shard, connection).await
        });
        try_join_all(secured).await.map(drop)
    }
}

/// Waits for the synchronous followers for as long as they make progress.
async fn await_synchronous(
    leader: &dyn ShardClient,
    request: &ConfirmRequest,
) -> Result<(), PgError> {
    let end = leader.status().await?.applied;
    let (mut reached, mut since) = (None, Instant::now());
    while !leader.confirm(request.clone()).await? {
        let followers = leader.replica_status().await?.followers;
        let stored: u64 = followers.iter().map(|it| it.progress.flushed.index.min(end).0).sum();
        if reached.replace(stored).is_some_and(|before| stored > before) {
            since = Instant::now();
        } else if since.elapsed() >= SYNCHRONOUS_STALL_MAX {
            let message =
                format!("the synchronous followers of shard {} do not respond", leader.id());
            return Err(PgError::new(SqlState::SYSTEM_ERROR, message)
                .with_hint("Start the followers, or change synchronous_standby_names."));
        }
    }
    Ok(())
}

pub(crate) fn is_asynchronous(cluster: &Cluster, shard: ShardId) -> bool {
    cluster.is_replicated(shard)
        && !cluster.elects(shard)
        && !Protection::ReplicatedDependencies.is_off()
}

async fn secure(store: &CatalogStore, shard: ShardId, connection: u64) -> Result<(), PgError> {
    let client = store.shard(shard)?;
    let status = client.replica_status().await?;
    if status.role == ReplicaRole::Follower || client.connection() != connection {
        return Err(ShardError::NotLeader { shard }.into());
    }
    let position = LogPosition::of(&status);
    await_follower(store.cluster(), &*client, position.index).await?;
    update_as_leader(&**store.meta(), shard, status.term, |required| {
        if required.position.term != status.term || required.position.index < position.index {
            required.position = position;
        }
    })
    .await
}

/// Changes a shard's entry, unless the leader of `term` has been replaced.
async fn update_as_leader(
    meta: &dyn ShardClient,
    shard: ShardId,
    term: Term,
    change: impl Fn(&mut Required),
) -> Result<(), PgError> {
    meta_keys::update(meta, &meta_keys::required_position(shard), |old| {
        let mut required = Required::of(old)?;
        if required.term > term {
            return Err(ShardError::NotLeader { shard }.into());
        }
        required.term = term;
        change(&mut required);
        encode(&required).map(Some)
    })
    .await
}

/// Makes every later leader of a shard skip the values of a reservation.
pub(crate) async fn store_reservation(
    meta: &dyn ShardClient,
    shard: ShardId,
    new: Reservation,
) -> Result<(), PgError> {
    let age = |it: &Reservation| (it.position.term, it.position.index);
    update_as_leader(meta, shard, new.position.term, |required| {
        match required.reservations.iter_mut().find(|it| it.storage == new.storage) {
            Some(old) if age(old) >= age(&new) => {}
            Some(old) => *old = new,
            None => required.reservations.push(new),
        }
    })
    .await
}

/// Returns the stored reservations that a replica lacks. They are final after `admit_leader`.
pub(crate) async fn lost_reservations(
    meta: &dyn ShardClient,
    shard: ShardId,
    replica: &ReplicaStatus,
) -> Result<Vec<Reservation>, PgError> {
    let stored = meta_keys::read(meta, &meta_keys::required_position(shard)).await?;
    let mut reservations = Required::of(stored.as_deref())?.reservations;
    reservations.retain(|it| !it.position.is_in(replica));
    Ok(reservations)
}

/// Waits until a follower has an entry. Returns false if all followers are down or too slow.
async fn await_follower(
    cluster: &Cluster,
    leader: &dyn ShardClient,
    index: LogIndex,
) -> Result<bool, ShardError> {
    let begun = Instant::now();
    let (mut reached, mut since) = (None, begun);
    let is_any_up = || {
        cluster
            .members()
            .replicas_of(leader.id())
            .any(|it| !it.leads && it.state != MemberState::Down)
    };
    while is_any_up() && since.elapsed() < STALL_MAX && begun.elapsed() < FOLLOWER_WAIT_MAX {
        let any =
            ConfirmRequest { count: 1, by: Confirmers::Any, is_applied: false, wait: CONFIRM_WAIT };
        if leader.confirm(any).await? {
            return Ok(true);
        }
        // Under load, a distant follower never has the newest entry, which `confirm` asks for.
        let followers = leader.replica_status().await?.followers;
        let newest = followers.iter().map(|it| it.progress.flushed.index).max();
        if newest >= Some(index) {
            return Ok(true);
        }
        if newest > reached {
            (reached, since) = (newest, Instant::now());
        }
    }
    Ok(false)
}

/// Returns false if a shard has asynchronous followers and none catches up with its commits.
pub(crate) async fn is_followed(cluster: &Cluster, shard: ShardId) -> Result<bool, ShardError> {
    if !is_asynchronous(cluster, shard) {
        return Ok(true);
    }
    let leader = cluster.shards.client(shard)?;
    let applied = leader.status().await?.applied;
    await_follower(cluster, &*leader, applied).await
}

/// Returns true if a replica has all entries that the catalog depends on.
pub(crate) async fn has_required(
    meta: &dyn ShardClient,
    shard: ShardId,
    replica: &ReplicaStatus,
) -> Result<bool, PgError> {
    let stored = meta_keys::read(meta, &meta_keys::required_position(shard)).await?;
    Ok(Required::of(stored.as_deref())?.position.is_in(replica))
}

/// Like `has_required`, for the leader of a new term. If the replica has the entries or is forced,
/// the same write excludes publications that depend on later entries of the old leader.
pub(crate) async fn admit_leader(
    meta: &dyn ShardClient,
    shard: ShardId,
    replica: &ReplicaStatus,
    is_forced: bool,
) -> Result<bool, PgError> {
    let mut has_all = true;
    meta_keys::update(meta, &meta_keys::required_position(shard), |old| {
        let mut required = Required::of(old)?;
        if !required.position.is_in(replica) {
            has_all = false;
            if !is_forced {
                return Ok(old.map(Vec::from));
            }
        }
        required.term = required.term.max(replica.term);
        encode(&required).map(Some)
    })
    .await?;
    Ok(has_all)
}

/// Lowers the required position to that of a leader whose forced promotion is recorded.
pub(crate) async fn accept_loss(
    meta: &dyn ShardClient,
    shard: ShardId,
    leader: &ReplicaStatus,
) -> Result<(), PgError> {
    meta_keys::update(meta, &meta_keys::required_position(shard), |old| {
        let mut required = Required::of(old)?;
        // A publication may already depend on an entry of the new leader.
        if required.position.term < leader.term {
            required.position = LogPosition::of(leader);
        }
        encode(&required).map(Some)
    })
    .await
}

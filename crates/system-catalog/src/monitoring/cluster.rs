//! Asks the members of the cluster for their state. A member that is late is left out.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};

use cortex_cluster::{catalog::CatalogStore, clock::ANSWER_WAIT, topology::Topology};
use cortex_shard_api::{
    ShardError, ShardId, StorageId, TableDescriptor,
    client::ShardClient,
    cluster::Members,
    replica::{FollowerStatus, ReplicaStatus},
    usage::StorageUsage,
};
use futures::future::join_all;
use tokio::time::timeout;

/// The status of each leader that answered.
pub(crate) type Leaders = BTreeMap<ShardId, ReplicaStatus>;

pub(crate) async fn members(store: &CatalogStore) -> Arc<Members> {
    store.cluster().observed_members().await
}

/// Returns the topology of a cluster of nodes: the cached one if the meta leader is unreachable.
pub(crate) async fn topology(store: &CatalogStore) -> Option<Arc<Topology>> {
    let cached = store.cluster().topology()?;
    let fresh = timeout(ANSWER_WAIT, store.cluster().fresh_topology()).await;
    Some(fresh.ok().and_then(Result::ok).unwrap_or(cached))
}

/// Sends a request to some shards at once, and returns the answers.
pub(crate) async fn ask_shards<T, F: Future<Output = Result<T, ShardError>>>(
    store: &CatalogStore,
    shards: Vec<ShardId>,
    ask: impl Fn(Arc<dyn ShardClient>) -> F,
) -> BTreeMap<ShardId, T> {
    let asked = shards.into_iter().filter_map(|id| {
        let answer = timeout(ANSWER_WAIT, ask(store.shard(id).ok()?));
        Some(async move { Some((id, answer.await.ok()?.ok()?)) })
    });
    let asked: Vec<_> = asked.collect();
    join_all(asked).await.into_iter().flatten().collect()
}

pub(crate) async fn leaders(store: &CatalogStore) -> Leaders {
    let shards = std::iter::once(ShardId::META).chain(store.data_shards()).collect();
    ask_shards(store, shards, |shard| async move { shard.replica_status().await }).await
}

/// Returns the shards whose leader serves. A leader without a quorum still reports its status.
pub(crate) async fn serving(store: &CatalogStore) -> BTreeSet<ShardId> {
    let shards = std::iter::once(ShardId::META).chain(store.data_shards()).collect();
    let (cluster, members) = (store.cluster(), store.cluster().members());
    let check_lease = |shard: Arc<dyn ShardClient>| {
        // The clients of a standby reach followers.
        let leader = members.replicas_of(shard.id()).find(|it| it.leads && cluster.is_standby());
        let leader = leader.and_then(|it| cluster.replica(it.shard, &it.address).ok());
        async move { leader.unwrap_or(shard).confirm_lead(Duration::ZERO).await }
    };
    ask_shards(store, shards, check_lease).await.into_keys().collect()
}

/// Returns the bytes of the leader's log that a follower has not applied.
pub(crate) fn lag_bytes(leader: &ReplicaStatus, follower: &FollowerStatus) -> u64 {
    leader.progress.applied.lsn.0.saturating_sub(follower.progress.applied.lsn.0)
}

/// The reads and writes of each table and index, summed over the shards that answered.
pub(crate) struct Usage {
    sums: BTreeMap<StorageId, StorageUsage>,
    answered: BTreeSet<ShardId>,
}

impl Usage {
    pub async fn collect(store: &CatalogStore) -> Usage {
        let answers =
            ask_shards(
                store,
                store.data_shards(),
                |shard| async move { shard.storage_usage().await },
            )
            .await;
        let mut found =
            Usage { sums: BTreeMap::new(), answered: answers.keys().copied().collect() };
        for (storage, usage) in answers.into_values().flatten() {
            *found.sums.entry(storage).or_default() += usage;
        }
        found
    }

    /// Returns the sum over some storages of a table, or `None` if one of its shards did not answer.
    /// A partial sum would look like a reset of the counters.
    pub fn of(
        &self,
        table: &TableDescriptor,
        storages: impl IntoIterator<Item = StorageId>,
    ) -> Option<StorageUsage> {
        let mut sum = StorageUsage::default();
        storages.into_iter().filter_map(|it| self.sums.get(&it)).for_each(|it| sum += *it);
        table.shards().iter().all(|it| self.answered.contains(it)).then_some(sum)
    }
}

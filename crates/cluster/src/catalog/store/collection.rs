//! Deletes the storage that no catalog object refers to.

use std::{collections::BTreeSet, sync::Arc, time::Duration};

use cortex_errors::PgError;
use cortex_shard_api::{
    Oid, ShardError, ShardId, StorageId,
    client::{RequestContext, ShardClient},
    cluster::ClusterLock,
};

use super::{CatalogStore, DROP_DELAY, FENCES_PER_REQUEST, PAUSE, TIDY_WAIT};
use crate::{
    catalog::{
        dropped_fences, mirror, objects, placement_changes::PlacementChange,
        storage_hold::StorageHold,
    },
    clock::ANSWER_WAIT,
    elections::RetryingMeta,
    moves::record::Records,
};

/// The pause between attempts to delete storage doubles. The attempts end at this limit.
const DROP_PAUSE_MAX: Duration = Duration::from_secs(3600);

impl CatalogStore {
    /// Deletes storage on every shard after a delay. After a failure, the next start collects it.
    pub fn drop_storages(&self, storages: Vec<StorageId>) {
        if !storages.is_empty() {
            drop_later(self, storages, Vec::new(), DROP_DELAY);
        }
    }

    /// Like `drop_storages`, and also updates the fences of dropped tables.
    pub fn drop_with_fences(&self, storages: Vec<StorageId>, tables: Vec<Oid>) {
        if !storages.is_empty() || !tables.is_empty() {
            drop_later(self, storages, tables, DROP_DELAY);
        }
    }

    /// Deletes unreferenced storage in the background, once no schema change is under way.
    #[doc(hidden)]
    pub fn collect_soon(self: &Arc<CatalogStore>) {
        let store = Arc::downgrade(self);
        tokio::spawn(async move {
            let mut pause = PAUSE;
            // A wait for the lock would block later schema changes.
            while let Some(store) = store.upgrade()
                && !matches!(store.tidy(Duration::ZERO, false).await, Ok(true))
            {
                drop(store);
                tokio::time::sleep(pause).await;
                pause = TIDY_WAIT.min(2 * pause);
            }
        });
    }

    /// Deletes what crashes left behind. False if a schema change was under way for all of `wait`.
    /// `is_starting` is true if this gateway runs no statement yet.
    pub(super) async fn tidy(&self, wait: Duration, is_starting: bool) -> Result<bool, PgError> {
        // After a failover, any attempt waits for the earlier leases. That must not delay a start.
        let alone = self.advisory.hold_objects([objects::catalog(false)], wait);
        let Some(_alone) =
            tokio::time::timeout(wait + ANSWER_WAIT, alone).await.unwrap_or(Ok(None))?
        else {
            return Ok(false);
        };
        let Some(_guard) = self.cluster.lock(ClusterLock::Ddl, wait).await? else {
            return Ok(false);
        };
        self.undo_left_behind().await?;
        self.collect_storages(is_starting).await?;
        Ok(true)
    }

    /// Deletes storage that no object refers to.
    ///
    /// The storage of a running CREATE INDEX also looks unreferenced. The caller's exclusive lock
    /// does not rule that out, because the other gateway may have lost its lock unknowingly. So a
    /// version is published first. A change that began earlier notices the lost lock
    /// (`Session::commit`) or fails its guard, and never refers to the storage. A later change uses
    /// IDs that were not yet allocated when the shards were queried.
    async fn collect_storages(&self, is_starting: bool) -> Result<(), PgError> {
        let base = self.current();
        let referenced = base.storages();
        let mut orphans = BTreeSet::new();
        for id in self.data_shards() {
            let found = match self.shard(id)?.storages().await {
                Ok(found) => found,
                Err(ShardError::Unavailable { reason, .. }) => {
                    tracing::info!(shard = %id, reason, "postponed storage clean-up to the next start");
                    continue;
                }
                Err(error) => return Err(error.into()),
            };
            orphans.extend(
                found.into_iter().filter(|storage| {
                    storage.0 >= Oid::FIRST_USER.0 && !referenced.contains(storage)
                }),
            );
        }
        // Storage that a move fills belongs to a table only when the move completes. Read the moves
        // after the shards: a move is recorded before it fills anything, and a completed one has
        // published a version.
        let moves = Records(self.meta.clone()).all().await?;
        for record in moves.iter().filter(|record| record.is_open()) {
            orphans.retain(|orphan| record.storages.iter().all(|(_, new)| new != orphan));
        }
        for change in PlacementChange::all(self).await? {
            for storage in change.storages() {
                orphans.remove(storage);
            }
        }
        if orphans.is_empty() {
            return Ok(());
        }
        if StorageHold::read(&*self.meta).await?.is_some() {
            tracing::warn!(
                count = orphans.len(),
                "keeping unreferenced storage until cortex.confirm_recovery() is called"
            );
            return Ok(());
        }
        self.publish(&base, &base, &[]).await?;
        tracing::info!(count = orphans.len(), "deleting unreferenced storage");
        let orphans: Vec<StorageId> = orphans.into_iter().collect();
        if !is_starting || self.cluster.has_other_gateways() {
            self.drop_storages(orphans);
            return Ok(());
        }
        for id in self.data_shards() {
            match drop_on(&*self.meta, &*self.shard(id)?, self.version(), orphans.clone()).await {
                Ok(()) => {}
                Err(ShardError::Unavailable { .. } | ShardError::NotLeader { .. }) => {}
                Err(error) => return Err(error.into()),
            }
        }
        Ok(())
    }
}

/// Deletes storage that is unreferenced since a catalog version.
async fn drop_on(
    meta: &dyn ShardClient,
    shard: &dyn ShardClient,
    version: u64,
    storages: Vec<StorageId>,
) -> Result<(), ShardError> {
    mirror::catch_up(meta, shard, version).await?;
    shard.drop_storage(storages).await
}

/// Deletes storage on every data shard after a delay, then updates the fences of dropped tables.
pub(in crate::catalog) fn drop_later(
    store: &CatalogStore,
    storages: Vec<StorageId>,
    tables: Vec<Oid>,
    delay: Duration,
) {
    let (cluster, version) = (Arc::downgrade(&store.cluster), store.version());
    tokio::spawn(async move {
        let (mut pause, mut rotated, mut done) = (delay, None, BTreeSet::from([ShardId::META]));
        while pause < DROP_PAUSE_MAX {
            tokio::time::sleep(pause).await;
            pause = Duration::from_secs(1).max(2 * pause);
            let Some(cluster) = cluster.upgrade() else { return };
            let Ok(meta) = RetryingMeta::client(&cluster) else { return };
            let Ok(hold) = StorageHold::read(&*meta).await else { continue };
            if hold.is_some_and(|hold| hold.version >= version) {
                break;
            }
            if rotated.is_none() {
                rotated = Some(dropped_fences::rotate(&cluster, &*meta, version, &tables).await);
            }
            let (shards, fences) = (cluster.shards.all(), rotated.as_deref().unwrap_or_default());
            for (id, shard) in shards.iter() {
                if done.contains(id) {
                    continue;
                }
                let deleted = async {
                    drop_on(&*meta, &**shard, version, storages.clone()).await?;
                    for fences in fences.chunks(FENCES_PER_REQUEST) {
                        shard.fence(&RequestContext::default(), fences.to_vec()).await?;
                    }
                    Ok::<_, ShardError>(())
                };
                match deleted.await {
                    Ok(()) => _ = done.insert(*id),
                    Err(error) => tracing::debug!(shard = %id, %error, "could not delete storage"),
                }
            }
            if shards.keys().all(|id| done.contains(id)) {
                return;
            }
        }
        tracing::warn!("postponed the deletion of dropped storage to the next start");
    });
}

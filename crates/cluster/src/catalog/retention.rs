//! Deletes retained tables when they expire, or when a replica needs their space (docs/adr/0043).
//!
//! Every gateway runs this task. A record leaves the catalog before any shard deletes its storage,
//! so `cortex.undrop` finds all rows or no record.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};

use cortex_catalog::{Catalog, dropped::DroppedTable};
use cortex_errors::PgError;
use cortex_shard_api::{
    Oid, ShardError, ShardId, StorageId, advisory::AdvisoryLock, client::ShardClient,
    cluster::MemberState,
};
use futures::future::join_all;
use tokio::time::{Instant, sleep, timeout};

use super::{
    CatalogStore, objects,
    store::{DROP_DELAY, drop_later},
};
use crate::clock::{ANSWER_WAIT, now_micros};

/// Interval between checks while any table is retained.
const INTERVAL: Duration = Duration::from_millis(500);

/// Time for the shards to return the space of deleted tables, before more tables are deleted.
const DELETION_TIME: Duration = Duration::from_secs(2);

/// A gateway sees a record for this time, or for its retention, before it lets the record expire.
/// A restored backup would otherwise lose its retained tables at the first start.
const SEEN_MIN: Duration = Duration::from_secs(3600);

/// A table is spared this long after its restore was seen, because a failed copy still takes space.
const RESTORE_GRACE: Duration = Duration::from_secs(30);

/// Clients by shard and address. Each has a connection, so they are reused.
type Replicas = BTreeMap<(ShardId, String), Arc<dyn ShardClient>>;

impl CatalogStore {
    /// Returns true if `cortex.undrop_retention` is one day by default, and false if it is off.
    pub fn retains_tables_by_default(&self) -> bool {
        self.cluster().replication_factor().is_some()
    }
}

/// Starts the task, which ends with the store.
pub(super) fn start(store: &Arc<CatalogStore>) {
    let (store, mut versions) = (Arc::downgrade(store), store.versions());
    tokio::spawn(async move {
        let mut retention = Retention::default();
        while let Some(store) = store.upgrade() {
            let is_idle = store.current().dropped.is_empty();
            if !is_idle
                && !store.cluster().is_standby()
                && let Err(error) = retention.check(&store).await
            {
                tracing::debug!(%error, "could not delete retained tables; retrying");
            }
            drop(store);
            if is_idle {
                retention = Retention::default();
                if versions.changed().await.is_err() {
                    return;
                }
            } else {
                sleep(INTERVAL).await;
            }
        }
    });
}

/// The state of one gateway's task.
#[derive(Default)]
struct Retention {
    replicas: Replicas,
    /// The catalog of the last check.
    catalog: Arc<Catalog>,
    first_seen: BTreeMap<Oid, Instant>,
    last_restored: BTreeMap<Oid, Instant>,
    /// The storage of records that any gateway has removed lately.
    deleting: BTreeMap<StorageId, Instant>,
    /// The end of the last deletion under a shortage.
    deleted_micros: i64,
}

impl Retention {
    fn observe(&mut self, catalog: Arc<Catalog>) {
        let now = Instant::now();
        let removed = self.catalog.dropped.changes(&catalog.dropped).filter_map(|it| it.1);
        // A job that truncates in a loop displaces its own records all the time, and frees nothing.
        let added = Vec::from_iter(
            catalog.dropped.values().filter(|it| !self.first_seen.contains_key(&it.id)),
        );
        let removed = removed.filter(|old| added.iter().all(|new| new.name != old.name));
        let removed = Vec::from_iter(removed.flat_map(|it| it.storages.clone()));
        if !removed.is_empty() {
            let [unused, _] = self.catalog.changed_storages(&catalog);
            self.deleting
                .extend(removed.into_iter().filter(|it| unused.contains(it)).map(|it| (it, now)));
        }
        self.deleting.retain(|_, since| since.elapsed() < DROP_DELAY + DELETION_TIME);
        self.last_restored.retain(|_, since| since.elapsed() < RESTORE_GRACE);
        let first_seen =
            catalog.dropped.keys().map(|id| (*id, *self.first_seen.get(id).unwrap_or(&now)));
        self.first_seen = first_seen.collect();
        self.catalog = catalog;
    }

    fn has_expired(&self, record: &DroppedTable) -> bool {
        let retention =
            Duration::from_micros(record.expires_micros.abs_diff(record.dropped_micros));
        record.expires_micros <= now_micros()
            && self.first_seen[&record.id].elapsed() >= retention.min(SEEN_MIN)
    }

    async fn check(&mut self, store: &CatalogStore) -> Result<(), PgError> {
        self.observe(store.current());
        let expired = self.catalog.dropped.values().filter(|it| self.has_expired(it));
        let expired = expired.cloned().collect();
        self.purge(store, expired, DROP_DELAY).await?;
        let records = self.choose_for_shortage(store).await?;
        // Storage that is given up already may cover the shortage.
        if !records.is_empty() && !self.deleting.is_empty() {
            let storages = std::mem::take(&mut self.deleting).into_keys().collect();
            drop_later(store, storages, Vec::new(), Duration::ZERO);
            sleep(DELETION_TIME).await;
            self.deleted_micros = now_micros();
            return Ok(());
        }
        for record in self.purge(store, records, Duration::ZERO).await? {
            let (schema, table) = (record.schema_name(&self.catalog), &record.name);
            tracing::warn!(
                schema,
                table,
                "deleted a retained table early, because a disk is nearly full"
            );
        }
        Ok(())
    }

    /// Returns the bytes that a replica lacks, if a deletion can free them.
    async fn shortage(&self, replica: &dyn ShardClient) -> Result<u64, ShardError> {
        let bytes = replica.offer_space().await?;
        // A reader that holds the files of the last deletion would also hold those of the next.
        let is_held = bytes > 0
            && replica
                .status()
                .await?
                .oldest_read_micros
                .is_some_and(|it| it < self.deleted_micros);
        Ok(if is_held { 0 } else { bytes })
    }

    /// Returns the oldest records that cover the largest shortage of any replica.
    async fn choose_for_shortage(
        &mut self,
        store: &CatalogStore,
    ) -> Result<Vec<Arc<DroppedTable>>, PgError> {
        let clients = connect(store, &mut self.replicas)?;
        let asked =
            Vec::from_iter(clients.iter().map(|it| timeout(ANSWER_WAIT, self.shortage(&**it))));
        let (mut short, mut missing) = (BTreeMap::new(), 0);
        for (client, answer) in clients.iter().zip(join_all(asked).await) {
            if let Ok(Ok(bytes @ 1..)) = answer {
                missing = bytes.max(missing);
                short.insert(client.id(), client);
            }
        }
        let mut records = Vec::from_iter(self.catalog.dropped.values().cloned());
        records.sort_by_key(|it| (self.last_restored.contains_key(&it.id), it.order()));
        let mut chosen = Vec::new();
        for record in records {
            if missing == 0 {
                break;
            }
            let mut bytes = 0;
            for shard in &record.shards {
                let Some(client) = short.get(shard) else { continue };
                for storage in &record.storages {
                    bytes += client.storage_stats(*storage).await?.bytes;
                }
            }
            missing = missing.saturating_sub(bytes);
            chosen.extend((bytes > 0).then_some(record));
        }
        Ok(chosen)
    }

    /// Removes the records that are not being restored, and returns them.
    async fn purge(
        &mut self,
        store: &CatalogStore,
        candidates: Vec<Arc<DroppedTable>>,
        delay: Duration,
    ) -> Result<Vec<Arc<DroppedTable>>, PgError> {
        let (mut records, mut locks) = (Vec::new(), Vec::new());
        for record in candidates {
            // Shared, so that another gateway's purge does not look like a restore.
            let lock = AdvisoryLock { is_shared: true, ..objects::dropped_table(record.id) };
            match store.advisory().hold_objects([lock], Duration::ZERO).await? {
                None => _ = self.last_restored.insert(record.id, Instant::now()),
                Some(_) if self.last_restored.contains_key(&record.id) => {}
                Some(lock) => {
                    locks.push(lock);
                    records.push(record);
                }
            }
        }
        if records.is_empty() {
            return Ok(records);
        }
        let _publishing = store.lock_ddl(None).await?;
        let base = store.current();
        // A table that was restored and dropped again has the same ID. If another gateway has
        // removed one of the records, it has handled the same shortage.
        let remains = |record: &Arc<DroppedTable>| {
            base.dropped.get(&record.id).is_some_and(|it| it.order() == record.order())
        };
        if !records.iter().all(remains) {
            return Ok(Vec::new());
        }
        let mut next = Catalog::clone(&base);
        records.iter().for_each(|it| _ = next.dropped.remove(&it.id));
        store.publish(&base, &next, &[]).await?;
        let [unused, _] = base.changed_storages(&next);
        drop_later(store, unused.into_iter().collect(), base.vanished_tables(&next), delay);
        Ok(records)
    }
}

/// Returns clients of the leaders and of the running followers of the shards with retained rows.
fn connect(
    store: &CatalogStore,
    replicas: &mut Replicas,
) -> Result<Vec<Arc<dyn ShardClient>>, PgError> {
    let (members, mut known) = (store.cluster().members(), std::mem::take(replicas));
    let mut clients = Vec::new();
    let holders =
        BTreeSet::from_iter(store.current().dropped.values().flat_map(|it| it.shards.clone()));
    for shard in store.data_shards().into_iter().filter(|it| holders.contains(it)) {
        clients.push(store.shard(shard)?);
        for follower in
            members.replicas_of(shard).filter(|it| !it.leads && it.state == MemberState::Up)
        {
            let key = (shard, follower.address.clone());
            let client =
                known.remove(&key).map_or_else(|| store.cluster().replica(shard, &key.1), Ok)?;
            clients.push(client.clone());
            replicas.insert(key, client);
        }
    }
    Ok(clients)
}

//! Deletes retained tables when they expire, or when a replica needs their space (docs/adr/0043).
//!
//! Every gateway runs this task. A record leaves the catalog before any shard deletes its storage,
//! so `cortex.undrop` finds all rows or no record.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use cortex_catalog::{Catalog, dropped::DroppedTable};
use cortex_errors::PgError;
use cortex_shard_api::{ShardId, client::ShardClient, cluster::MemberState};
use futures::future::join_all;
use tokio::time::{sleep, timeout};

use super::{
    CatalogStore,
    store::{DROP_DELAY, drop_later},
};
use crate::clock::{ANSWER_WAIT, now_micros};

/// Interval between checks while any table is retained.
const INTERVAL: Duration = Duration::from_millis(500);

/// Time for the shards to return the space of deleted tables, before more tables are deleted.
const DELETION_TIME: Duration = Duration::from_secs(2);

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
        let mut replicas = Replicas::new();
        while let Some(store) = store.upgrade() {
            let is_idle = store.current().dropped.is_empty();
            if !is_idle
                && !store.cluster().is_standby()
                && let Err(error) = check(&store, &mut replicas).await
            {
                tracing::debug!(%error, "could not delete retained tables; retrying");
            }
            drop(store);
            if is_idle {
                replicas.clear();
                if versions.changed().await.is_err() {
                    return;
                }
            } else {
                sleep(INTERVAL).await;
            }
        }
    });
}

async fn check(store: &CatalogStore, replicas: &mut Replicas) -> Result<(), PgError> {
    let (catalog, now) = (store.current(), now_micros());
    let expired = catalog.dropped.values().filter(|it| it.expires_micros <= now);
    purge(store, expired.cloned().collect(), DROP_DELAY).await?;
    let purged = purge(store, to_give_up(store, replicas).await?, Duration::ZERO).await?;
    for record in &purged {
        let (schema, table) = (record.schema_name(&catalog), &record.name);
        tracing::warn!(
            schema,
            table,
            "deleted a retained table early, because a disk is nearly full"
        );
    }
    if !purged.is_empty() {
        sleep(DELETION_TIME).await;
    }
    Ok(())
}

/// Returns the oldest records that cover the largest shortage of any replica.
async fn to_give_up(
    store: &CatalogStore,
    replicas: &mut Replicas,
) -> Result<Vec<Arc<DroppedTable>>, PgError> {
    let clients = connect(store, replicas)?;
    let answers = join_all(Vec::from_iter(
        clients.iter().map(|it| timeout(ANSWER_WAIT, it.storage_health())),
    ))
    .await;
    let (mut short, mut missing) = (BTreeMap::new(), 0);
    for (client, answer) in clients.into_iter().zip(answers) {
        if let Ok(Ok(health)) = answer
            && health.shortage_bytes > 0
        {
            missing = health.shortage_bytes.max(missing);
            short.insert(client.id(), client);
        }
    }
    let mut records = Vec::from_iter(store.current().dropped.values().cloned());
    records.sort_by_key(|it| it.order());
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

/// Returns clients of the leaders and of the running followers of all data shards.
fn connect(
    store: &CatalogStore,
    replicas: &mut Replicas,
) -> Result<Vec<Arc<dyn ShardClient>>, PgError> {
    let (members, mut known) = (store.cluster().members(), std::mem::take(replicas));
    let mut clients = Vec::new();
    for shard in store.data_shards() {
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

/// Removes the records that still exist, and returns them.
async fn purge(
    store: &CatalogStore,
    mut records: Vec<Arc<DroppedTable>>,
    delay: Duration,
) -> Result<Vec<Arc<DroppedTable>>, PgError> {
    if records.is_empty() {
        return Ok(records);
    }
    let _publishing = store.lock_ddl(None).await?;
    let base = store.current();
    // A table that was restored and dropped again has the same ID.
    records.retain(|record| {
        base.dropped.get(&record.id).is_some_and(|it| it.order() == record.order())
    });
    if !records.is_empty() {
        let mut next = Catalog::clone(&base);
        records.iter().for_each(|it| _ = next.dropped.remove(&it.id));
        store.publish(&base, &next, &[]).await?;
        let [unused, _] = base.changed_storages(&next);
        drop_later(store, unused.into_iter().collect(), base.vanished_tables(&next), delay);
    }
    Ok(records)
}

//! Sends shards the list of tables that have a TTL.
//!
//! A shard deletes expired rows automatically, but has no catalog. Gateways send the list with each
//! new catalog version. They also send it periodically, because a restarted shard has forgotten it.

use std::{collections::HashMap, sync::Arc, time::Duration};

use cortex_catalog::{Catalog, links::Link};
use cortex_shard_api::{
    ShardId, TableDescriptor,
    expiry::{EXPIRING_TABLES_MAX, ExpiryStatus},
};
use futures::future::join_all;

use crate::{catalog::CatalogStore, clock::ANSWER_WAIT};

/// Interval at which the list is resent.
const SEND_INTERVAL: Duration = Duration::from_secs(10);

/// Versions published within this time are sent together.
const SEND_PAUSE: Duration = Duration::from_millis(200);

/// The TTL status of a table on one shard.
pub struct Expiring {
    pub table: Arc<TableDescriptor>,
    pub shard: ShardId,
    /// `None` if the shard did not answer, or if the TTL is not committed.
    pub status: Option<ExpiryStatus>,
}

/// Sends each shard its TTL tables and returns its progress: one row per table and shard, in the
/// order of each shard's tables.
pub async fn ask(catalog: &Catalog, store: &CatalogStore) -> Vec<Expiring> {
    let tables = Vec::from_iter(catalog.linked_tables(Link::Ttl).map(|table| &table.descriptor));
    let asked = store.data_shards().into_iter().map(|shard| {
        let here = tables.iter().filter(|table| table.written_shards().contains(&shard));
        let here: Vec<Arc<TableDescriptor>> = here.map(|table| Arc::clone(table)).collect();
        ask_shard(store, shard, here)
    });
    join_all(asked).await.into_iter().flatten().collect()
}

async fn ask_shard(
    store: &CatalogStore,
    shard: ShardId,
    tables: Vec<Arc<TableDescriptor>>,
) -> Vec<Expiring> {
    // The caller's definitions may be rolled back, and the shard would go on deleting with them.
    let catalog = store.current();
    let committed = tables.iter().filter_map(|it| Some(&catalog.tables.get(&it.oid)?.descriptor));
    let committed = committed.filter(|it| it.ttl.is_some() && it.written_shards().contains(&shard));
    let (committed, mut statuses) = (Vec::from_iter(committed.cloned()), HashMap::new());
    for part in committed.chunks(EXPIRING_TABLES_MAX) {
        let answer = async { store.shard(shard).ok()?.expiry(part.to_vec()).await.ok() };
        let answer = tokio::time::timeout(ANSWER_WAIT, answer).await.ok().flatten();
        statuses.extend(part.iter().map(|it| it.oid).zip(answer.unwrap_or_default()));
    }
    let row = |table: Arc<TableDescriptor>| Expiring {
        status: statuses.remove(&table.oid),
        table,
        shard,
    };
    tables.into_iter().map(row).collect()
}

/// Starts a task that sends the TTL tables to the shards until the store is dropped.
pub fn tell(store: &Arc<CatalogStore>) {
    let (store, mut versions) = (Arc::downgrade(store), store.versions());
    tokio::spawn(async move {
        while let Some(store) = store.upgrade() {
            // A shard that does not answer receives the list in the next round.
            ask(&store.current(), &store).await;
            drop(store);
            tokio::time::sleep(SEND_PAUSE).await;
            if let Ok(Err(_closed)) = tokio::time::timeout(SEND_INTERVAL, versions.changed()).await
            {
                return;
            }
        }
    });
}

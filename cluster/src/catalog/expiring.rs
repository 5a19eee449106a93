//! Tables whose rows expire, as their shards look after them. A shard deletes what has expired by itself, but has no catalog: gateways tell
//! it of the tables, when there is a new version and from time to time, for a shard that was restarted knows none.

use std::{sync::Arc, time::Duration};

use cortex_catalog::Catalog;
use cortex_shard_api::{
    ShardId, TableDescriptor,
    expiry::{EXPIRING_TABLES_MAX, ExpiryStatus},
};
use futures::future::join_all;

use crate::{catalog::CatalogStore, clock::ANSWER_WAIT};

/// How often shards are told without a reason.
const TELL_EVERY: Duration = Duration::from_secs(10);

/// Versions that follow each other faster are told of together.
const TELL_PAUSE: Duration = Duration::from_millis(200);

/// What a shard says of a table.
pub struct Expiring {
    pub table: Arc<TableDescriptor>,
    pub shard: ShardId,
    /// `None`: it did not answer.
    pub status: Option<ExpiryStatus>,
}

/// Tells every shard of the tables that it deletes expired rows of, and asks how far it is: a row for each table and shard, in the order of
/// the tables of each shard.
pub async fn ask(catalog: &Catalog, store: &CatalogStore) -> Vec<Expiring> {
    let tables = catalog.tables.values().map(|table| &table.descriptor);
    let tables: Vec<_> = tables.filter(|table| table.ttl.is_some()).collect();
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
    let mut answers = Vec::with_capacity(tables.len());
    for part in tables.chunks(EXPIRING_TABLES_MAX) {
        let answer = async { store.shard(shard).ok()?.expiry(part.to_vec()).await.ok() };
        let answer = tokio::time::timeout(ANSWER_WAIT, answer).await.ok().flatten();
        for (n, table) in part.iter().enumerate() {
            let status = answer.as_ref().and_then(|all| all.get(n).copied());
            answers.push(Expiring { table: table.clone(), shard, status });
        }
    }
    answers
}

/// Tells shards of the tables for as long as the store lives.
pub fn tell(store: &Arc<CatalogStore>) {
    let (store, mut versions) = (Arc::downgrade(store), store.versions());
    tokio::spawn(async move {
        while let Some(store) = store.upgrade() {
            // Who does not answer is told again.
            ask(&store.current(), &store).await;
            drop(store);
            tokio::time::sleep(TELL_PAUSE).await;
            if let Ok(Err(_closed)) = tokio::time::timeout(TELL_EVERY, versions.changed()).await {
                return;
            }
        }
    });
}

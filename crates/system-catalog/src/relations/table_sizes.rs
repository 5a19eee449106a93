//! Fetches the current row counts and sizes of tables from their shards.
//!
//! Shards that do not answer in time are omitted, so an unreachable shard never blocks or fails a
//! view. Commits maintain the counts (`shard-node/src/stats.rs`), so they are exact and need no
//! scan.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use cortex_cluster::{catalog::CatalogStore, clock::ANSWER_WAIT};
use cortex_planner::catalog::Table;
use cortex_shard_api::{Datum, Oid, ShardId, client::StorageStats};
use futures::future::join_all;

use super::rows::count;

/// Statistics by table: first its rows, then its indexes in order.
type Answer = BTreeMap<Oid, Vec<StorageStats>>;

/// The statistics from each shard; `None` if the shard did not answer.
pub struct TableSizes(BTreeMap<ShardId, Option<Answer>>);

impl TableSizes {
    /// Queries all shards of the tables concurrently.
    pub async fn by(tables: &[&Arc<Table>], store: &CatalogStore) -> TableSizes {
        let shards = tables.iter().flat_map(|table| table.descriptor.shards());
        TableSizes::on(shards.collect(), tables, store).await
    }

    /// Queries the given shards for their parts of the tables.
    pub async fn on(
        shards: BTreeSet<ShardId>,
        tables: &[&Arc<Table>],
        store: &CatalogStore,
    ) -> TableSizes {
        let asked = shards.into_iter().map(|id| async move {
            let answer = tokio::time::timeout(ANSWER_WAIT, ask(id, tables, store)).await;
            (id, answer.unwrap_or_default())
        });
        TableSizes(join_all(asked).await.into_iter().collect())
    }

    /// The shards that were asked, and whether they answered.
    pub fn shards(&self) -> impl Iterator<Item = (ShardId, bool)> {
        self.0.iter().map(|(id, answer)| (*id, answer.is_some()))
    }

    /// Rows of a table on a shard, with the bytes that they and their index entries take.
    pub fn of(&self, table: Oid, shard: ShardId) -> Option<StorageStats> {
        let parts = self.0.get(&shard)?.as_ref()?.get(&table)?;
        let bytes = parts.iter().map(|part| part.bytes).sum();
        Some(StorageStats { rows: parts.first()?.rows, bytes })
    }

    /// Returns a table's totals over all its shards. Rows of a reference table count once, but the
    /// bytes of every copy count. Returns `None` if a shard did not answer.
    pub fn in_all(&self, table: &Table) -> Option<StorageStats> {
        let descriptor = &table.descriptor;
        let mut sum = StorageStats::default();
        for shard in descriptor.shards() {
            let held = self.of(descriptor.oid, shard)?;
            sum.bytes += held.bytes;
            if descriptor.primary_copy().is_none_or(|primary| primary == shard) {
                sum.rows += held.rows;
            }
        }
        Some(sum)
    }

    /// Entries of an index on all shards.
    pub fn index(&self, table: &Table, position: usize) -> Option<StorageStats> {
        self.part(table.descriptor.oid, &table.descriptor.shards(), position + 1)
    }

    /// Returns the sum over some shards of a table's rows (part 0) or of one of its indexes.
    pub fn part(&self, table: Oid, shards: &[ShardId], part: usize) -> Option<StorageStats> {
        let mut sum = StorageStats::default();
        for shard in shards {
            let part = self.0.get(shard)?.as_ref()?.get(&table)?.get(part)?;
            sum.rows += part.rows;
            sum.bytes += part.bytes;
        }
        Some(sum)
    }
}

async fn ask(id: ShardId, tables: &[&Arc<Table>], store: &CatalogStore) -> Option<Answer> {
    let client = store.shard(id).ok()?;
    // Contact a shard without tables too, because views show whether it answers.
    client.status().await.ok()?;
    let here = tables.iter().filter(|table| table.descriptor.shards().contains(&id));
    let held = here.map(|table| {
        let client = &client;
        async move {
            let storages = table.storages();
            let parts = join_all(storages.iter().map(|storage| client.storage_stats(*storage)));
            let parts: Result<Vec<_>, _> = parts.await.into_iter().collect();
            Some((table.descriptor.oid, parts.ok()?))
        }
    });
    join_all(held).await.into_iter().collect()
}

/// Returns the row count and the bytes as datums, NULL if unknown.
pub fn rows_and_bytes(held: Option<StorageStats>) -> (Datum, Datum) {
    held.map_or((Datum::Null, Datum::Null), |held| (count(held.rows), count(held.bytes)))
}

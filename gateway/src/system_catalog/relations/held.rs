//! What tables hold on their shards, asked now.
//!
//! Who does not answer in time is left out: a view never waits for a shard that is away, and never fails because of it. Rows are
//! counted by the commits themselves (`shard-node/src/stats.rs`), so nothing is scanned, and nothing is estimated.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use cortex_planner::catalog::Table;
use cortex_shard_api::{Datum, Oid, ShardId, client::StorageStats};
use futures::future::join_all;

use super::rows::count;
use crate::cluster::{catalog::CatalogStore, clock::ANSWER_WAIT};

/// By table: its rows, then its indexes in their order.
type Answer = BTreeMap<Oid, Vec<StorageStats>>;

/// What each shard said; `None`: nothing.
pub struct Held(BTreeMap<ShardId, Option<Answer>>);

impl Held {
    /// Asks the shards that have the tables, all at once.
    pub async fn by(tables: &[&Arc<Table>], store: &CatalogStore) -> Held {
        let shards = tables.iter().flat_map(|table| table.descriptor.shards());
        Held::on(shards.collect(), tables, store).await
    }

    /// Asks these shards for what they have of the tables.
    pub async fn on(
        shards: BTreeSet<ShardId>,
        tables: &[&Arc<Table>],
        store: &CatalogStore,
    ) -> Held {
        let asked = shards.into_iter().map(|id| async move {
            let answer = tokio::time::timeout(ANSWER_WAIT, ask(id, tables, store)).await;
            (id, answer.unwrap_or_default())
        });
        Held(join_all(asked).await.into_iter().collect())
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

    /// The same on all of its shards; rows of a reference table count once, its copies take their bytes. `None` while a shard does
    /// not answer: a part is not the whole.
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
    // Also when it has no tables: whether it answers is shown.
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

/// Rows and bytes; NULL for what is not known.
pub fn rows_and_bytes(held: Option<StorageStats>) -> (Datum, Datum) {
    held.map_or((Datum::Null, Datum::Null), |held| (count(held.rows), count(held.bytes)))
}

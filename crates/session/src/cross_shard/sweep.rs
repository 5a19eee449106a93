//! Removes the directory entries of deleted and rolled back rows, so that a delete does no remote
//! work.

use std::{
    collections::BTreeSet,
    sync::{Arc, Weak},
    time::Duration,
};

use cortex_cluster::{catalog::CatalogStore, clock::now_micros};
use cortex_errors::PgError;
use cortex_shard_api::{
    Oid, ShardId, StorageId, TableDescriptor, TxnId,
    client::{Access, Arbiter, RequestContext, RowLock},
    key,
};

use super::{
    directory::{Directory, Entry},
    fill::{after, read_page},
    prober::Prober,
};

/// Interval between two rounds of a gateway.
const INTERVAL: Duration = Duration::from_secs(20);

/// Tables whose counts one round reads.
const TABLES_PER_ROUND: usize = 100;

/// A directory is swept when it has this many needless entries, plus a quarter of the table's rows.
const GARBAGE_MIN: u64 = 1000;

/// Sweeps directories with much garbage until the store is dropped. `txn` is an unused ID.
pub(crate) async fn sweep_periodically(store: Weak<CatalogStore>, txn: TxnId) {
    let mut last = Oid::INVALID;
    loop {
        tokio::time::sleep(INTERVAL).await;
        let Some(store) = store.upgrade() else { return };
        let catalog = store.current();
        let tables = catalog.tables.values().map(|table| table.descriptor.clone());
        let tables = tables.filter(|it| it.oid > last && it.global_indexes().next().is_some());
        let tables = Vec::from_iter(tables.take(TABLES_PER_ROUND));
        last = tables.get(TABLES_PER_ROUND - 1).map_or(Oid::INVALID, |table| table.oid);
        for table in tables {
            if let Err(error) = sweep_table(&store, txn, &table, GARBAGE_MIN).await {
                tracing::debug!(table = table.name, %error, "could not sweep a global index");
            }
        }
    }
}

/// Sweeps the directories of a table. With a `garbage_min` above 0, skips those with less.
pub(crate) async fn sweep_table(
    store: &Arc<CatalogStore>,
    txn: TxnId,
    table: &Arc<TableDescriptor>,
    garbage_min: u64,
) -> Result<(), PgError> {
    let base = RequestContext { statement_micros: now_micros(), ..RequestContext::default() };
    let prober = Prober::new(store.clone(), base, (txn, BTreeSet::new()));
    let n_rows = if garbage_min > 0 { count(&prober, table, table.storage).await? } else { 0 };
    for position in Vec::from_iter(table.global_indexes()) {
        if garbage_min > 0 {
            // The count of an index includes its directory, so it has two keys for each row.
            let n_keys = count(&prober, table, table.indexes[position].storage).await?;
            if n_keys < 2 * n_rows + n_rows / 4 + garbage_min {
                continue;
            }
        }
        Directory::new(table, position, false)?.sweep(&prober).await?;
    }
    Ok(())
}

async fn count(prober: &Prober, table: &TableDescriptor, id: StorageId) -> Result<u64, PgError> {
    let mut n_keys = 0;
    for shard in table.shards() {
        n_keys += prober.client(shard)?.storage_stats(id).await?.rows;
    }
    Ok(n_keys)
}

impl Directory {
    async fn sweep(&self, prober: &Prober) -> Result<(), PgError> {
        for shard in self.entries.shards() {
            let mut ranges = key::storage_ranges(self.entries.storage);
            loop {
                let access = Access::KeyRanges(ranges.clone());
                let page = read_page(prober, (shard, &self.entries), access).await?;
                let Some(last) = page.last() else { break };
                ranges[0].0 = after(&last.key);
                let entries = page.into_iter().map(|row| self.decode(row));
                self.sweep_page(prober, shard, entries.collect::<Result<_, _>>()?).await?;
            }
        }
        Ok(())
    }

    /// A page with an entry that has changed meanwhile is left to the next sweep.
    async fn sweep_page(
        &self,
        prober: &Prober,
        shard: ShardId,
        entries: Vec<Entry>,
    ) -> Result<(), PgError> {
        let each = |entry: &Entry| {
            Vec::from_iter(self.owners(entry).into_iter().map(|it| (it, entry.key.clone())))
        };
        let wanted = Vec::from_iter(entries.iter().flat_map(each));
        let index = (&self.table, Arbiter::Index(self.position));
        let mut found =
            prober.find_rows(index, &wanted, (RowLock::Share, false)).await?.into_iter();
        let (mut empty, mut shrunk) = (Vec::new(), Vec::new());
        for entry in &entries {
            let (mut slots, mut is_locked) = (entry.slots.clone(), false);
            for (owner, found) in self.owners(entry).into_iter().zip(&mut found) {
                let used = found.row.map(|row| key::slot_of_row(&self.table, &row.key).0);
                slots.retain(|it| self.owner(*it) != owner || Some(*it) == used);
                is_locked |= found.is_locked;
            }
            // The writer may be a restore, which needs all slots in case it fails.
            if is_locked {
                continue;
            }
            if slots.is_empty() {
                empty.push(entry);
            } else if slots != entry.slots {
                shrunk.push((entry, slots));
            }
        }
        if empty.iter().any(|entry| self.owners(entry).len() > 1) {
            // Without the list, those entries are left to the next sweep.
            let reserved = Box::pin(self.reserved_keys(prober)).await;
            let is_free = |key| reserved.as_ref().is_ok_and(|it| !it.contains(key));
            empty.retain(|entry| self.owners(entry).len() == 1 || is_free(&entry.key));
        }
        if empty.is_empty() && shrunk.is_empty() {
            return Ok(());
        }
        // A promotion could otherwise restore a row without its entry.
        prober.secure().await?;
        if !empty.is_empty() {
            self.write(prober, shard, Directory::deletion(empty.into_iter())).await?;
        }
        if !shrunk.is_empty() {
            self.write(prober, shard, Directory::replacement(&shrunk)).await?;
        }
        Ok(())
    }
}

//! Finds the tables and indexes that a replica lacks when it is promoted by force (docs/adr/0038).
//!
//! A shard's catalog mirror follows the data of its version in the log. So a replica can lack only
//! storage and key ranges that the catalog has given its shard since that version.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use cortex_catalog::{Catalog, format};
use cortex_errors::PgError;
use cortex_shard_api::{
    ShardError, ShardId, StorageId, TableDescriptor,
    client::ShardClient,
    cross_shard::directory_mark,
    descriptor::{IndexDescriptor, Placement, RangeMap},
    key::range_of,
    version::is_spoken_by_all,
};
use futures::future::join_all;
use tokio::time::timeout;

use super::{CatalogStore, head::LOCKS_SINCE, pending::blocked};
use crate::promotion::{ANSWER_WAIT, not_now};

/// Returns the storages of the catalog whose data a replica may lack.
pub(crate) async fn find(
    meta: &dyn ShardClient,
    replica: &dyn ShardClient,
) -> Result<Vec<StorageId>, PgError> {
    let mirror = format::load(&replica.replica_scan(vec![format::PREFIX]).await?)?;
    let catalog = format::load(&meta.meta_scan(&[format::PREFIX]).await?)?;
    let (mirror, catalog) = (mirror.unwrap_or_default(), catalog.unwrap_or_default());
    Ok(added_since(&stored_tables(&mirror)?, &stored_tables(&catalog)?, replica.id()))
}

type Tables = BTreeMap<StorageId, Arc<TableDescriptor>>;

/// Includes the tables that `cortex.undrop` can restore.
fn stored_tables(catalog: &Catalog) -> Result<Tables, PgError> {
    let mut tables = Vec::from_iter(catalog.tables.values().cloned());
    for record in catalog.dropped.values() {
        tables.extend(record.definitions()?.tables.get(&record.table).cloned());
    }
    Ok(tables.iter().map(|it| (it.descriptor.storage, it.descriptor.clone())).collect())
}

fn added_since(mirror: &Tables, tables: &Tables, shard: ShardId) -> Vec<StorageId> {
    let mut added = Vec::new();
    for new in tables.values().filter(|table| table.written_shards().contains(&shard)) {
        // The lost commits may have listed rows that other shards still have.
        added.extend(directory_marks(new));
        let Some(old) = mirror.get(&new.storage) else {
            added.push(new.storage);
            continue;
        };
        if gains_rows(old, new, shard) {
            added.push(new.storage);
        }
        let is_new = |index: &&IndexDescriptor| {
            !old.indexes.iter().any(|it| it.storage == index.storage && it.state == index.state)
        };
        added.extend(new.stored_indexes().map(|it| it.1).filter(is_new).map(|it| it.storage));
    }
    added
}

fn directory_marks(table: &TableDescriptor) -> impl Iterator<Item = StorageId> {
    table.global_indexes().map(|at| directory_mark(table.indexes[at].oid))
}

/// Returns the first of these tables whose rows or directories a shard has lost.
pub(crate) async fn first_incomplete<'t>(
    shard: &dyn ShardClient,
    tables: &'t [Arc<TableDescriptor>],
) -> Result<Option<&'t Arc<TableDescriptor>>, ShardError> {
    if !is_spoken_by_all(LOCKS_SINCE) {
        return Ok(None);
    }
    let missing = shard.missing_storages().await?;
    let is_missing = |storage| missing.contains(&storage);
    Ok(tables.iter().find(|it| directory_marks(it).chain([it.storage]).any(is_missing)))
}

/// Returns true if a shard owns keys in `new` that it does not own in `old`.
fn gains_rows(old: &TableDescriptor, new: &TableDescriptor, shard: ShardId) -> bool {
    match (&old.placement, &new.placement) {
        (Placement::Hash { map: old, .. }, Placement::Hash { map: new, .. }) => {
            old.owner.iter().zip(&new.owner).any(|(old, new)| *new == shard && *old != shard)
        }
        (Placement::Range { map: old, .. }, Placement::Range { map: new, .. }) => {
            let owns =
                |map: &RangeMap, key: &[u8]| map.owner.get(range_of(map, key)) == Some(&shard);
            let starts = old.splits.iter().chain(&new.splits).map(Vec::as_slice);
            starts.chain([&[][..]]).any(|key| owns(new, key) && !owns(old, key))
        }
        _ => !old.written_shards().contains(&shard),
    }
}

impl CatalogStore {
    /// Marks the copies of the reference tables that a shard has lost. They follow the loss.
    #[doc(hidden)]
    pub async fn mark_missing_copies(&self, shard: ShardId) -> Result<(), PgError> {
        let (missing, catalog) = (self.missing_on(shard).await?, self.current());
        for table in catalog.tables.values() {
            let mut lost = table.storages();
            lost.retain(|storage| missing.contains(storage));
            if table.descriptor.primary_copy() == Some(shard) && !lost.is_empty() {
                let copies = table.descriptor.shards().into_iter().map(|copy| {
                    let lost = lost.clone();
                    async move { Ok::<_, PgError>(self.shard(copy)?.set_missing(lost, true).await?) }
                });
                join_all(copies).await.into_iter().collect::<Result<(), _>>()?;
            }
        }
        Ok(())
    }

    async fn missing_on(&self, shard: ShardId) -> Result<Vec<StorageId>, PgError> {
        if !is_spoken_by_all(LOCKS_SINCE) {
            return Ok(Vec::new());
        }
        let client = self.led_shard(shard).await?;
        let silent = |_| not_now(format!("shard {shard} does not answer"));
        Ok(timeout(ANSWER_WAIT, client.missing_storages()).await.map_err(silent)??)
    }

    /// Returns the missing storages of each shard. `is_forced` skips unreachable shards.
    #[doc(hidden)]
    pub async fn missing_by_shard(
        &self,
        is_forced: bool,
    ) -> Result<Vec<(ShardId, Vec<StorageId>)>, PgError> {
        let mut found = Vec::new();
        for shard in self.data_shards() {
            match self.missing_on(shard).await {
                Ok(missing) => found.push((shard, missing)),
                Err(_) if is_forced => {}
                Err(error) => return Err(blocked("confirm the recovery", &error)),
            }
        }
        Ok(found)
    }

    /// Lets the shards serve their incomplete tables. `is_forced` skips unreachable shards, and
    /// also accepts incomplete indexes. A directory stays marked until it is repaired.
    pub(super) async fn accept_missing(&self, is_forced: bool) -> Result<(), PgError> {
        let (mut found, catalog) = (self.missing_by_shard(is_forced).await?, self.current());
        let stored = stored_tables(&catalog)?;
        let directories = BTreeSet::from_iter(stored.values().flat_map(|it| directory_marks(it)));
        for (_, missing) in &mut found {
            if !is_forced {
                check_no_index(&catalog, missing)?;
            }
            // The operator has not seen these losses. They show after `cortex.undrop`.
            let is_dropped = |it: &StorageId| {
                catalog.dropped.values().any(|record| record.storages.contains(it))
            };
            missing.retain(|it| !is_dropped(it) && !directories.contains(it));
        }
        for (shard, missing) in found.into_iter().filter(|it| !it.1.is_empty()) {
            self.shard(shard)?.set_missing(missing, false).await?;
        }
        Ok(())
    }
}

/// Fails if an index is missing. It would hide rows that still exist, and accept duplicates.
fn check_no_index(catalog: &Catalog, missing: &[StorageId]) -> Result<(), PgError> {
    let mut indexes = catalog.tables.values().flat_map(|table| &table.descriptor.indexes);
    let Some(index) = indexes.find(|it| missing.contains(&it.storage)) else { return Ok(()) };
    Err(not_now(format!("could not confirm the recovery: index \"{}\" lacks entries", index.name))
        .with_hint("Drop the index first, or the primary key for the index \"primary key order\"."))
}

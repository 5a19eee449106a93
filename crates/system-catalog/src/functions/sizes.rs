//! Computes the sizes of relations by summing the sizes that the shards report.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use cortex_shard_api::{
    Datum, Oid, ShardError, StorageId, TableDescriptor, ValueError, ValueErrorKind, ids::ShardId,
};

use super::{Call, Result, ask, shard_error};

/// Wait limit for a size. `\d+` and dashboards request sizes and should not be held up.
const SIZE_WAIT_MAX: Duration = Duration::from_secs(1);

fn shown(bytes: Option<i64>) -> Datum {
    bytes.map_or(Datum::Null, Datum::Int8)
}

/// The parts of a relation that use space on a shard.
#[derive(Default)]
struct Parts {
    storages: Vec<StorageId>,
    /// Vector indexes by table and position. They are in memory, and each shard reports their size.
    vector_indexes: Vec<(Arc<TableDescriptor>, usize)>,
}

impl Parts {
    fn add_index(&mut self, table: &Arc<TableDescriptor>, position: usize) {
        match table.indexes.get(position) {
            Some(index) if index.vector().is_some() => {
                self.vector_indexes.push((table.clone(), position));
            }
            Some(index) => self.storages.push(index.storage),
            None => {}
        }
    }

    fn add_indexes(&mut self, table: &Arc<TableDescriptor>) {
        (0..table.indexes.len()).for_each(|position| self.add_index(table, position));
    }
}

impl Call<'_> {
    pub(super) fn relation_size(&self, name: &str) -> Result<Datum> {
        match self.text(1) {
            None | Some("main") => {}
            // Relations have only the main fork.
            Some("fsm" | "vm" | "init") => return Ok(Datum::Int8(0)),
            Some(_) => {
                return Err(ValueError::new(ValueErrorKind::InvalidParameter, "invalid fork name")
                    .with_hint("Valid fork names are \"main\", \"fsm\", \"vm\", and \"init\"."));
            }
        }
        let oid = self.oid(0).unwrap_or_default();
        let catalog = self.session.catalog();
        let mut parts = Parts::default();
        if let Some((table, position)) = catalog.index(oid) {
            // The primary key is the table itself and uses no extra space.
            if let Some(position) = position {
                parts.add_index(&table.descriptor, position);
            }
            return self.bytes(&table.descriptor.shards(), parts).map(shown);
        }
        let Some(table) = catalog.tables.get(&oid) else {
            let known = catalog.relation_by_oid(oid).is_some()
                || crate::relations::facts::relation_by_oid(oid).is_some();
            return Ok(if known { Datum::Int8(0) } else { Datum::Null });
        };
        if name != "pg_indexes_size" {
            parts.storages.push(table.descriptor.storage);
        }
        if !matches!(name, "pg_relation_size" | "pg_table_size") {
            parts.add_indexes(&table.descriptor);
        }
        self.bytes(&table.descriptor.shards(), parts).map(shown)
    }

    pub(super) fn database_size(&self) -> Result<Datum> {
        let mut catalog = self.session.catalog();
        if let Some(oid) = self.oid(0).filter(|oid| *oid != Oid(1663)) {
            if catalog.database_name(oid).is_none() {
                return Ok(Datum::Null);
            }
            let store = self.session.store();
            if oid != catalog.current_database() {
                catalog = store.seen_from(oid, store.current());
            }
        }
        let mut by_shards: BTreeMap<Vec<ShardId>, Parts> = BTreeMap::new();
        for table in catalog.tables.values() {
            let parts = by_shards.entry(table.descriptor.shards()).or_default();
            parts.storages.push(table.descriptor.storage);
            parts.add_indexes(&table.descriptor);
        }
        let mut total = 0;
        for (shards, parts) in by_shards {
            let Some(bytes) = self.bytes(&shards, parts)? else { return Ok(Datum::Null) };
            total += bytes;
        }
        Ok(Datum::Int8(total))
    }

    /// Returns the total size, or `None` if a shard is down, because a partial sum would be wrong.
    fn bytes(&self, shards: &[ShardId], parts: Parts) -> Result<Option<i64>> {
        let parts = Arc::new(parts);
        let mut bytes = 0;
        for shard in shards {
            let Ok(client) = self.session.store().shard(*shard) else { return Ok(None) };
            let parts = parts.clone();
            let sum = ask(*shard, SIZE_WAIT_MAX, async move {
                let mut sum = 0;
                for storage in &parts.storages {
                    sum += client.storage_stats(*storage).await?.bytes;
                }
                for (table, index) in &parts.vector_indexes {
                    sum += match client.vector_index(table.clone(), *index).await {
                        // A failed index has released its memory.
                        Err(ShardError::LimitExceeded { .. } | ShardError::Value(_)) => 0,
                        status => status?.bytes,
                    };
                }
                Ok(sum)
            });
            match sum {
                Ok(sum) => bytes += sum as i64,
                Err(ShardError::Unavailable { .. }) => return Ok(None),
                Err(error) => return Err(shard_error(error)),
            }
        }
        Ok(Some(bytes))
    }

    pub(super) fn relation_filenode(&self) -> Result<Datum> {
        let oid = self.oid(0).unwrap_or_default();
        let catalog = self.session.catalog();
        if let Some(table) = catalog.tables.get(&oid) {
            return Ok(Datum::Oid(table.descriptor.storage.0));
        }
        let index = catalog
            .index(oid)
            .and_then(|(table, position)| Some(table.descriptor.indexes.get(position?)?.storage));
        Ok(index.map_or(Datum::Null, |storage| Datum::Oid(storage.0)))
    }
}

//! Maps the rows of a table to the storage of its new placement, which no catalog version has yet.

use std::{collections::BTreeMap, sync::Arc};

use bytes::Bytes;
use cortex_cluster::catalog::placement_changes::TableCopy;
use cortex_errors::PgError;
use cortex_planner::bind::ddl::plan::with_storages;
use cortex_shard_api::{
    Oid, ShardId, TableDescriptor,
    client::{Arbiter, Key, Row, StoredRow},
    cross_shard::entry_row,
    descriptor::Placement,
    key::{self, STORAGE_LEN, terms::hash},
    moves::{MovedRow, TableRanges},
    row,
};

use crate::{cross_shard::directory::Directory, write::global_conflict::key_of};

/// Returns a hash of all that decides the keys, index entries and shards of a copy. IDs that each
/// plan allocates anew are no part of it.
pub(super) fn layout(from: &TableDescriptor, to: &TableDescriptor) -> u64 {
    let mut numbers = vec![from.epoch(), to.omits_slot.into(), to.indexes.len() as u64];
    numbers.extend(
        from.indexes.iter().map(|it| it.storage).chain([from.storage]).map(|it| u64::from(it.0)),
    );
    numbers.extend(to.shard_key().iter().map(|it| *it as u64));
    let (kind, owners, splits) = match &to.placement {
        Placement::Home(shard) => (0, std::slice::from_ref(shard), &[][..]),
        Placement::Reference(shards) => (1, &shards[..1], &[][..]),
        Placement::Hash { map, .. } => (2, &map.owner[..], &[][..]),
        Placement::Range { map, .. } => (3, &map.owner[..], &map.splits[..]),
    };
    numbers.extend(owners.iter().map(|it| u64::from(it.0)));
    let bytes = Vec::from_iter(numbers.iter().flat_map(|it| it.to_be_bytes()));
    splits.iter().fold(hash(kind, &bytes), |seed, split| hash(seed, split))
}

pub(super) fn whole(table: &Arc<TableDescriptor>) -> TableRanges {
    TableRanges { table: table.clone(), ranges: key::storage_ranges(table.storage) }
}

/// True if a row key has more than the primary key or row ID.
pub(super) fn has_prefix(table: &TableDescriptor) -> bool {
    table.has_slot() || key::has_shard_key_prefix(table)
}

/// A table under its old and its new placement.
pub(super) struct Shadow {
    pub from: Arc<TableDescriptor>,
    pub to: Arc<TableDescriptor>,
    directories: Vec<Directory>,
    /// For each target shard, a table whose keys are an old row key and the new key of that row. The
    /// log has only the old key of a deleted row. Empty if the old key implies the new one.
    pub origins: BTreeMap<ShardId, Arc<TableDescriptor>>,
}

impl Shadow {
    pub fn new(
        [from, to]: &[Arc<TableDescriptor>; 2],
        copy: &TableCopy,
    ) -> Result<Shadow, PgError> {
        let adopted = with_storages(to, &copy.storages);
        let adopted = adopted.ok_or_else(|| PgError::internal("the copy has other indexes"))?;
        // The fence of the cutover then rejects requests that arrive late.
        let to = Arc::new(TableDescriptor { version: from.version, published: None, ..adopted });
        let directories = to.global_indexes().map(|at| Directory::new(&to, at, true));
        let origins = |shard| {
            let (oid, name) = (Oid(copy.origins.0), (&*to.schema, &*to.name));
            (
                shard,
                Arc::new(TableDescriptor::empty(oid, name, copy.origins, Placement::Home(shard))),
            )
        };
        let needs_origins = has_prefix(&to) || key::has_shard_key_prefix(from);
        Ok(Shadow {
            from: from.clone(),
            directories: directories.collect::<Result<_, _>>()?,
            origins: to
                .written_shards()
                .into_iter()
                .filter(|_| needs_origins)
                .map(origins)
                .collect(),
            to,
        })
    }

    /// Returns the tables that a request to a target shard writes.
    pub fn parts(&self, shard: ShardId) -> impl Iterator<Item = TableRanges> {
        let directories = self.directories.iter().map(|it| &it.entries);
        [&self.to].into_iter().chain(directories).chain(self.origins.get(&shard)).map(whole)
    }

    /// Returns the new key of a row, if `origins` is empty.
    pub fn implied_key(&self, old: &[u8]) -> Key {
        [&key::storage_prefix(self.to.storage)[..], &old[key::row_key_header(&self.from)..]]
            .concat()
            .into()
    }

    /// Returns the old key of a copied row.
    pub fn old_key(&self, copied: &StoredRow) -> Result<Key, PgError> {
        rekey(&self.from, &copied.key, &row::decode(&self.to, &copied.value)?)
    }

    /// Adds the writes that copy a row, and returns its new key.
    pub fn copy(
        &self,
        stored: StoredRow,
        writes: &mut Vec<(ShardId, MovedRow)>,
    ) -> Result<Key, PgError> {
        let row = row::decode(&self.from, &stored.value)?;
        let (key, shard) = (rekey(&self.to, &stored.key, &row)?, key::shard_of_row(&self.to, &row));
        for directory in &self.directories {
            // The source enforces the key, so the row that was read last is its only holder.
            if let Some(unique) = key_of(&self.to, Arbiter::Index(directory.position), &row)? {
                let entry = entry_row(&unique, &[key::slot_of_row(&self.to, &key).0]);
                let value = Some(row::encode(&directory.entries, &entry).into());
                let moved =
                    MovedRow { key: key::row_key(&directory.entries, &entry, None)?, value };
                writes.push((key::shard_of_row(&directory.entries, &entry), moved));
            }
        }
        if let Some(origins) = self.origins.get(&shard) {
            let key =
                [&origin_prefix(origins, &stored.key)[..], &key[STORAGE_LEN..]].concat().into();
            writes.push((shard, MovedRow { key, value: Some(row::encode(origins, &[]).into()) }));
        }
        writes.push((shard, MovedRow { key: key.clone(), value: Some(stored.value) }));
        Ok(key)
    }
}

/// Returns the start of the keys in `Shadow::origins` for an old row key.
pub(super) fn origin_prefix(origins: &TableDescriptor, old: &[u8]) -> Bytes {
    [&key::storage_prefix(origins.storage)[..], &old[STORAGE_LEN..]].concat().into()
}

/// Returns the key of a row in a table. A row without a primary key keeps the ID in its other key.
fn rekey(table: &TableDescriptor, other: &[u8], row: &Row) -> Result<Key, PgError> {
    Ok(key::row_key(table, row, other.last_chunk().map(|id| u64::from_be_bytes(*id)))?)
}

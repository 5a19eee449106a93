//! Decides which unique keys and foreign keys may cross shards, and locks the tables at their other
//! ends (docs/adr/0046).

use std::{collections::BTreeSet, sync::Arc};

use cortex_query_planner::{PlanError, catalog::Catalog};
use cortex_shard_api::{
    Oid, StorageId, TableDescriptor,
    cross_shard::{self, crosses_shards, index_of, referenced_key},
    descriptor::{ForeignKeyDescriptor, Placement},
    version::is_spoken_by_all,
};

use super::{Ddl, Work};

/// False while processes of an earlier release run, which would enforce only a part.
pub(crate) fn may_cross_shards() -> bool {
    is_spoken_by_all(cross_shard::SINCE)
}

/// Fails unless the shards can enforce the table's unique keys, alone or with a global index.
pub(crate) fn check_keys(table: &TableDescriptor) -> Result<(), PlanError> {
    let is_hash = matches!(table.placement, Placement::Hash { .. });
    if is_hash && table.ttl.is_none() && may_cross_shards() {
        return check_shard_key(table);
    }
    check_local_keys(table)
}

fn check_shard_key(table: &TableDescriptor) -> Result<(), PlanError> {
    crate::exclusion::check_shard_key(table)?;
    match table.shard_key().iter().find(|column| table.generation(**column).is_some()) {
        None => Ok(()),
        Some(column) => Err(PlanError::unsupported(
            format!("generated column \"{}\" cannot be a shard key", table.columns[*column].name),
            "Shard by a column that it is computed from.",
        )),
    }
}

/// Fails unless each unique key contains the shard key, so that one shard enforces it.
pub(crate) fn check_local_keys(table: &TableDescriptor) -> Result<(), PlanError> {
    check_shard_key(table)?;
    let key = table.shard_key();
    let missing = |columns: &[usize]| key.iter().find(|column| !columns.contains(column)).copied();
    if !table.primary_key.is_empty()
        && let Some(column) = missing(&table.primary_key)
    {
        let name = table.primary_key_name.as_deref().unwrap_or_default();
        return Err(must_contain(table, "PRIMARY KEY", name, column));
    }
    for index in table.indexes.iter().filter(|index| index.is_distinct()) {
        let columns: Vec<usize> = index.columns.iter().filter_map(|column| column.column).collect();
        if let Some(column) = missing(&columns) {
            let what = if index.constraint { "UNIQUE" } else { "UNIQUE INDEX" };
            return Err(must_contain(table, what, &index.name, column));
        }
    }
    Ok(())
}

fn must_contain(table: &TableDescriptor, what: &str, name: &str, column: usize) -> PlanError {
    let hint = match table.placement {
        Placement::Range { .. } => "Add the column to the key, or shard the table by hash.",
        _ if table.ttl.is_some() => "Add the column to the key, or omit the parameter \"ttl\".",
        _ => "Add the column to the key, or finish the upgrade of the cluster.",
    };
    PlanError::unsupported(
        format!("{what} \"{name}\" of sharded table \"{}\" must contain the shard key", table.name),
        hint,
    )
    .with_detail(format!("Column \"{}\" is part of the shard key.", table.columns[column].name))
}

/// Returns the storage whose ID begins the lock keys of a foreign key.
fn locked_storage(parent: &TableDescriptor, key: &ForeignKeyDescriptor) -> Option<StorageId> {
    let index = index_of(parent, referenced_key(parent, key)?);
    Some(index.map_or(parent.storage, |at| parent.indexes[at].storage))
}

/// Returns the `locked_storage` on which the writers of both tables must agree. It is `None` for a key
/// that does not exist, or that one shard enforces with its own locks.
fn agreement(catalog: &Catalog, child: Oid, key: Oid) -> Option<StorageId> {
    let child = &catalog.tables.get(&child)?.descriptor;
    let key = child.foreign_keys.iter().find(|it| it.oid == key)?;
    let parent = &catalog.tables.get(&key.parent)?.descriptor;
    let is_shared = crosses_shards(child, key, parent) || parent.primary_copy().is_some();
    locked_storage(parent, key).filter(|_| is_shared)
}

impl Ddl<'_> {
    /// Fails if a foreign key needs checks on other shards, and the cluster cannot do them yet.
    pub(crate) fn check_foreign_key(
        &self,
        child: &TableDescriptor,
        key: &ForeignKeyDescriptor,
    ) -> Result<(), PlanError> {
        if may_cross_shards() { Ok(()) } else { self.foreign_key_fits(child, key) }
    }

    /// Locks both tables of each foreign key across shards that the command adds or relocates. A
    /// writer of one table holds no lock on the other, and would miss the rows of later writers.
    pub(crate) fn lock_across_shards(&mut self, before: &Catalog) {
        let mut tables = BTreeSet::new();
        for table in before.tables.changes(&self.catalog.tables).filter_map(|(_, _, new)| new) {
            let (oid, children) = (table.descriptor.oid, &table.descriptor.referenced_by);
            for child in children.iter().chain([&oid]).filter_map(|it| self.catalog.tables.get(it))
            {
                let child = &child.descriptor;
                for key in
                    child.foreign_keys.iter().filter(|it| [child.oid, it.parent].contains(&oid))
                {
                    let [old, new] =
                        [before, &self.catalog].map(|it| agreement(it, child.oid, key.oid));
                    if old != new {
                        tables.extend([key.parent, child.oid]);
                    }
                }
            }
        }
        let is_locked = |table: &&Arc<TableDescriptor>| {
            self.work.iter().any(|it| matches!(it, Work::Lock(other) if other.oid == table.oid))
        };
        let tables = tables.iter().filter_map(|oid| Some(&before.tables.get(oid)?.descriptor));
        let locks = Vec::from_iter(tables.filter(|it| !is_locked(it)).cloned().map(Work::Lock));
        // The command's own first lock stays first, so that commands on one table queue there.
        let n_first = self.work.iter().take_while(|it| matches!(it, Work::Lock(_))).count();
        self.work.splice(n_first..n_first, locks);
    }
}

//! Dropped and truncated tables whose storage is retained for `cortex.undrop` (docs/adr/0043).

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use bytes::Bytes;
use cortex_errors::PgError;
use cortex_shard_api::{
    Oid, ShardId, StorageId, client::SequenceState, descriptor::ForeignKeyDescriptor,
};
use serde::{Deserialize, Serialize};

use crate::{
    Catalog, CommentKey, Deferral, Table,
    dependencies::{Graph, Object},
    edit::{Grouped, class},
    format,
};

/// Records for one table name, so that a job that truncates in a loop displaces no other table.
const PER_NAME_MAX: usize = 8;

/// Records besides those of the largest statement. Gateways load all records with each version.
const RECORDS_MAX: usize = 1000;

/// A table as it was before one DROP or TRUNCATE.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct DroppedTable {
    /// The storage ID of the rows, which no other record has.
    pub id: Oid,
    pub table: Oid,
    pub database: Oid,
    pub name: String,
    schema: (Oid, String),
    owner: Oid,
    pub is_truncated: bool,
    /// The catalog version of the statement, because the clocks of gateways differ.
    version: u64,
    pub dropped_micros: i64,
    pub expires_micros: i64,
    /// The rows, and then the indexes. Vector indexes occupy memory, so they are not retained.
    pub storages: Vec<StorageId>,
    pub shards: Vec<ShardId>,
    /// The shards that have each row once: `shards` without the copies of a reference table.
    pub sources: Vec<ShardId>,
    /// The states of the owned sequences that were used.
    pub counters: Vec<(Oid, SequenceState)>,
    /// The foreign keys from and to a dropped table.
    pub foreign_keys: Vec<DroppedKey>,
    /// The columns of a truncated table whose values ALTER TYPE ... USING has changed since.
    #[serde(default)]
    pub converted: BTreeSet<usize>,
    /// The roles whose privileges DROP OWNED has revoked since.
    #[serde(default)]
    pub disowned: BTreeSet<Oid>,
    /// The entries of `definitions`.
    entries: Vec<(Bytes, Bytes)>,
}

/// A foreign key that was dropped with one of its tables.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct DroppedKey {
    pub child: Oid,
    pub key: ForeignKeyDescriptor,
    pub deferral: Option<Deferral>,
    pub is_not_valid: bool,
    #[serde(default)]
    pub comment: Option<String>,
}

impl DroppedTable {
    /// Records a table of `catalog`, without its `counters`.
    pub fn new(
        catalog: &Catalog,
        table: &Table,
        is_truncated: bool,
        (dropped_micros, expires_micros): (i64, i64),
    ) -> Result<DroppedTable, PgError> {
        let descriptor = &table.descriptor;
        let indexes = descriptor.indexes.iter().filter(|it| it.vector().is_none());
        let writes = format::difference(&Catalog::default(), &excerpt(catalog, table))?;
        let entries = writes.into_iter().filter_map(|it| Some((it.key, it.value?)));
        let entries = entries.chain([format::head(catalog.version)]);
        Ok(DroppedTable {
            id: Oid(descriptor.storage.0),
            table: descriptor.oid,
            database: catalog.current_database(),
            name: descriptor.name.clone(),
            schema: (table.schema, descriptor.schema.clone()),
            owner: table.owner,
            is_truncated,
            version: catalog.version,
            dropped_micros,
            expires_micros,
            storages: [descriptor.storage]
                .into_iter()
                .chain(indexes.map(|it| it.storage))
                .collect(),
            shards: descriptor.shards(),
            sources: descriptor.written_shards(),
            counters: Vec::new(),
            foreign_keys: if is_truncated { Vec::new() } else { foreign_keys(catalog, table) },
            converted: BTreeSet::new(),
            disowned: BTreeSet::new(),
            entries: entries.map(|(key, value)| (key.into(), value.into())).collect(),
        })
    }

    /// Returns a catalog with only the table and the objects that it used.
    pub fn definitions(&self) -> Result<Catalog, PgError> {
        format::load(&self.entries)?
            .ok_or_else(|| PgError::internal("a dropped table has no definition"))
    }

    /// Returns a key that orders records by their statements.
    pub fn order(&self) -> (u64, i64) {
        (self.version, self.dropped_micros)
    }

    /// Returns the role that may restore the rows. Truncated rows follow the owner of their table.
    pub fn owner(&self, catalog: &Catalog) -> Oid {
        catalog.authoritative().tables.get(&self.table).map_or(self.owner, |it| it.owner)
    }

    /// Returns the current name of the schema, or its last name if it was dropped.
    pub fn schema_name<'a>(&'a self, catalog: &'a Catalog) -> &'a str {
        catalog.schemas.get(&self.schema.0).map_or(&self.schema.1, |it| &it.name)
    }
}

fn foreign_keys(catalog: &Catalog, table: &Table) -> Vec<DroppedKey> {
    let (oid, mut found) = (table.descriptor.oid, Vec::new());
    for child in BTreeSet::from_iter(table.descriptor.referenced_by.iter().copied().chain([oid])) {
        let Some(table) = catalog.tables.get(&child) else { continue };
        for key in table.own_foreign_keys().filter(|it| child == oid || it.parent == oid) {
            let crate::ConstraintProperties { deferral, is_not_valid, .. } =
                table.constraint_properties(key.oid);
            let comment = CommentKey { class: class::CONSTRAINT, object: key.oid, column: 0 };
            let comment = catalog.comments.get(&comment).map(|it| it.to_string());
            found.push(DroppedKey { child, key: key.clone(), deferral, is_not_valid, comment });
        }
    }
    found
}

/// Returns the part of a catalog that gives the rows and expressions of a table their meaning.
fn excerpt(catalog: &Catalog, table: &Table) -> Catalog {
    let mut part = Catalog::default();
    let owned = catalog.sequences_of(table.descriptor.oid);
    let mut pending = Vec::from_iter(owned.map(|it| it.oid).chain([table.descriptor.oid]));
    let mut seen = BTreeSet::new();
    while let Some(oid) = pending.pop() {
        if !seen.insert(oid) {
            continue;
        }
        copy(&catalog.schemas, &mut part.schemas, oid);
        copy(&catalog.tables, &mut part.tables, oid);
        copy(&catalog.views, &mut part.views, oid);
        copy(&catalog.sequences, &mut part.sequences, oid);
        copy(&catalog.types, &mut part.types, oid);
        copy(&catalog.routines, &mut part.routines, oid);
        copy(&catalog.schema_objects, &mut part.schema_objects, oid);
        copy(&catalog.groups, &mut part.groups, oid);
        let found = catalog.tables.get(&oid).map(|it| &it.descriptor);
        pending.extend(found.and_then(|it| it.group()));
        let keys = found.map_or(&[][..], |it| &it.foreign_keys);
        let lineage = catalog.tables.get(&oid).map(|it| &it.lineage);
        let is_parent = |on: Object| lineage.is_some_and(|it| it.parents.contains(&on.owner()));
        let graph =
            Graph::of_records(catalog, &|it| it.uses.clone().unwrap_or_default(), [oid].into());
        // Foreign keys and trigger functions are only looked up by OID, and can lead far.
        let needed = graph.edges().iter().filter(|edge| match edge.dependent {
            Object::Constraint(_, key) => keys.iter().all(|it| it.oid != key),
            // A restored table has no parents.
            Object::Relation(_) if is_parent(edge.on) => false,
            _ => catalog.triggers_of(oid).iter().all(|it| edge.on != Object::Routine(it.function)),
        });
        pending.extend(needed.map(|it| it.on.owner()));
    }
    for (key, text) in catalog.comments_on(table) {
        part.comments.insert(key, text);
    }
    part
}

fn copy<T>(from: &crate::Objects<T>, to: &mut crate::Objects<T>, oid: Oid) {
    if let Some(object) = from.get(&oid) {
        to.insert(oid, object.clone());
    }
}

impl Catalog {
    /// Returns the comments on a table and on all its parts.
    pub fn comments_on(&self, table: &Table) -> Vec<(CommentKey, Arc<str>)> {
        let owned = self.sequences_of(table.descriptor.oid);
        let parts = (table.relation_names().into_iter().map(|it| (class::RELATION, it.0)))
            .chain(owned.map(|it| (class::RELATION, it.oid)))
            .chain(table.constraint_oids().into_iter().map(|it| (class::CONSTRAINT, it)))
            .chain(table.triggers.iter().map(|it| (class::TRIGGER, it.oid)))
            .chain(table.hints.statistics.iter().map(|it| (class::STATISTICS, it.oid)))
            .chain(table.row_security.policies.iter().map(|it| (class::POLICY, it.oid)));
        let comments = parts.flat_map(|(class, object)| {
            let from = self.comments.iter_from(CommentKey { class, object, column: i32::MIN });
            from.take_while(move |(key, _)| (key.class, key.object) == (class, object))
        });
        comments.map(|(key, text)| (*key, text.clone())).collect()
    }

    /// Returns the records of the current database.
    pub fn dropped_tables(&self) -> impl Iterator<Item = &Arc<DroppedTable>> {
        self.dropped.values().filter(|it| it.database == self.current_database())
    }

    /// Gives the selected records of the current database to a role.
    pub fn reassign_dropped(&mut self, is_selected: impl Fn(&DroppedTable) -> bool, owner: Oid) {
        self.edit_dropped(|it| it.owner != owner && is_selected(it), |it| it.owner = owner);
    }

    /// Changes the selected records of the current database.
    pub fn edit_dropped(
        &mut self,
        is_selected: impl Fn(&DroppedTable) -> bool,
        edit: impl Fn(&mut DroppedTable),
    ) {
        for mut record in
            Vec::from_iter(self.dropped_tables().filter(|it| is_selected(it)).cloned())
        {
            edit(Arc::make_mut(&mut record));
            self.dropped.insert(record.id, record);
        }
    }

    /// Removes the records that exceed the limits.
    pub fn trim_dropped(&mut self) {
        let mut all = Vec::from_iter(self.dropped.values().cloned());
        all.sort_by_key(|it| it.order());
        for records in ids_by(&all, |it| (it.database, it.owner, &it.schema.1, &it.name)) {
            // The oldest record stays: it has the rows from before a loop that began by mistake.
            for id in records.iter().skip(1).rev().skip(PER_NAME_MAX - 1) {
                self.dropped.remove(id);
            }
        }
        all.retain(|it| self.dropped.contains_key(&it.id));
        let largest = ids_by(&all, DroppedTable::order).iter().map(Vec::len).max().unwrap_or(0);
        all.reverse();
        // A role that drops many tables displaces its own records first.
        let mut owners = ids_by(&all, |it| it.owner);
        while self.dropped.len() > RECORDS_MAX + largest
            && let Some(oldest) = owners.iter_mut().max_by_key(|it| it.len()).and_then(Vec::pop)
        {
            self.dropped.remove(&oldest);
        }
    }

    /// Returns the tables that exist or can be restored in this version, but not in `after`.
    pub fn vanished_tables(&self, after: &Catalog) -> Vec<Oid> {
        let records = self
            .dropped
            .changes(&after.dropped)
            .filter_map(|it| it.1)
            .filter(|it| !it.is_truncated);
        let changed =
            self.tables.changes(&after.tables).map(|it| *it.0).chain(records.map(|it| it.table));
        let mut vanished = BTreeSet::from_iter(changed.filter(|it| !after.tables.contains_key(it)));
        for record in after.dropped.values().filter(|it| !it.is_truncated) {
            vanished.remove(&record.table);
        }
        vanished.into_iter().collect()
    }
}

/// Groups the IDs of records, and keeps their order.
fn ids_by<'a, K: Ord>(
    records: &'a [Arc<DroppedTable>],
    key: impl Fn(&'a DroppedTable) -> K,
) -> Vec<Vec<Oid>> {
    let mut groups: BTreeMap<K, Vec<Oid>> = BTreeMap::new();
    records.iter().for_each(|it| groups.entry(key(it)).or_default().push(it.id));
    groups.into_values().collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{View, new_table::view_as_table};

    #[test]
    fn limit_spares_other_owners_and_the_largest_statement() {
        let mut catalog = Catalog::default();
        let table = view_as_table(&View::default());
        let record = DroppedTable::new(&catalog, &table, false, (0, 0)).expect("a record");
        let mut add = |ids: std::ops::Range<u32>, owner, version: fn(u32) -> u32| {
            for id in ids {
                let (name, version) = (id.to_string(), version(id).into());
                let record = DroppedTable {
                    id: Oid(id),
                    name,
                    owner: Oid(owner),
                    version,
                    ..record.clone()
                };
                catalog.dropped.insert(Oid(id), Arc::new(record));
            }
        };
        add(0..1, 1, |id| id);
        add(1..2000, 2, |id| id);
        add(2000..5000, 2, |_| 2000);
        catalog.trim_dropped();
        assert!(catalog.dropped.keys().map(|it| it.0).eq((0..1).chain(1001..5000)));
    }
}

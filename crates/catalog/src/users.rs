//! An index from each object to the records that use it, so that DROP does not read all records.
//!
//! A record is a table, a type, a sequence or a view. All versions of a catalog share one index,
//! which follows the differences between the versions that it is asked about.

use std::collections::{BTreeMap, BTreeSet};

use cortex_shard_api::Oid;
use parking_lot::Mutex;

use super::{
    Catalog, Objects, Sequence, Table, UserType, View,
    dependencies::{Graph, Object},
};

/// Placeholder for the dependencies of a view from an earlier release, which only binding can find.
const UNKNOWN: Oid = Oid::INVALID;

#[derive(Debug, Default)]
pub struct Users(Mutex<Index>);

#[derive(Debug, Default)]
struct Index {
    tables: Objects<Table>,
    types: Objects<UserType>,
    sequences: Objects<Sequence>,
    views: Objects<View>,
    routines: Objects<crate::routines::Routine>,
    schema_objects: Objects<crate::schema_objects::SchemaObject>,
    /// The owners of the objects that each record uses.
    uses: BTreeMap<Oid, BTreeSet<Oid>>,
    /// The same pairs, with the record second.
    used_by: BTreeSet<(Oid, Oid)>,
}

impl Users {
    /// Returns the records of `targets`, and all that use one of the returned records.
    pub fn reach(&self, catalog: &Catalog, targets: &[Object]) -> BTreeSet<Oid> {
        let mut index = self.0.lock();
        index.follow(catalog);
        let mut pending: Vec<Oid> = targets.iter().map(|it| it.owner()).chain([UNKNOWN]).collect();
        let mut reached = BTreeSet::new();
        while let Some(oid) = pending.pop() {
            if !reached.insert(oid) {
                continue;
            }
            pending.extend(catalog.index_tables.get(&oid));
            if let Some(table) = catalog.tables.get(&oid) {
                pending.extend(table.descriptor.indexes.iter().map(|index| index.oid));
                pending.extend(table.primary_key_oids.map(|(_, index)| index));
            }
            let users = index.used_by.range((oid, Oid(0))..=(oid, Oid(u32::MAX)));
            pending.extend(users.map(|(_, user)| *user));
        }
        reached
    }
}

impl Index {
    fn follow(&mut self, catalog: &Catalog) {
        let Catalog { tables, types, sequences, views, routines, .. } = catalog;
        let mut changed: BTreeSet<Oid> = BTreeSet::new();
        changed.extend(self.tables.changes(tables).map(|(oid, ..)| *oid));
        changed.extend(self.types.changes(types).map(|(oid, ..)| *oid));
        changed.extend(self.sequences.changes(sequences).map(|(oid, ..)| *oid));
        changed.extend(self.views.changes(views).map(|(oid, ..)| *oid));
        changed.extend(self.routines.changes(routines).map(|(oid, ..)| *oid));
        changed.extend(self.schema_objects.changes(&catalog.schema_objects).map(|it| *it.0));
        (self.routines, self.schema_objects) = (routines.clone(), catalog.schema_objects.clone());
        changed.into_iter().for_each(|oid| self.update(catalog, oid));
        (self.tables, self.types) = (tables.clone(), types.clone());
        (self.sequences, self.views) = (sequences.clone(), views.clone());
    }

    fn update(&mut self, catalog: &Catalog, record: Oid) {
        for used in self.uses.remove(&record).into_iter().flatten() {
            self.used_by.remove(&(used, record));
        }
        let mut graph = Graph::default();
        let unknown = || vec![Object::Relation(UNKNOWN)];
        graph.add_record(catalog, record, |view| view.uses.clone().unwrap_or_else(unknown));
        let mut uses: BTreeSet<Oid> = graph.edges().iter().map(|edge| edge.on.owner()).collect();
        // The graph leaves out a domain that is missing in this version, but another may have it.
        let columns = catalog.tables.get(&record).into_iter().flat_map(|table| &table.columns);
        let parent = catalog.types.get(&record).and_then(|ty| ty.domain()?.over);
        uses.extend(columns.filter_map(|it| it.domain).chain(parent).map(UserType::element_oid));
        self.used_by.extend(uses.iter().map(|used| (*used, record)));
        if !uses.is_empty() {
            self.uses.insert(record, uses);
        }
    }
}

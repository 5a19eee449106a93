//! Edits that produce the next version of a catalog.
//!
//! A version is cloned (its maps hold `Arc`s) and changed by these functions. They keep the derived
//! maps consistent: names and index owners follow tables, and `referenced_by` follows foreign keys.

use std::{cmp::Ordering, collections::BTreeSet, sync::Arc};

use cortex_errors::PlanError;
use cortex_shard_api::{
    Oid, ScalarExpr, StorageId,
    descriptor::{CheckDescriptor, ForeignKeyDescriptor, Placement, TableDescriptor},
};

use super::{
    Catalog, CommentKey, IdSource, Schema, Sequence, Table, View,
    built_in_extensions::BuiltInExtension,
    links::{Link, Links},
};

/// `pg_class`, `pg_namespace` and other catalogs' own OIDs, as `CommentKey::class` and `pg_depend` use them.
pub mod class {
    use cortex_shard_api::Oid;

    pub const TYPE: Oid = Oid(1247);
    pub const PROC: Oid = Oid(1255);
    pub const RELATION: Oid = Oid(1259);
    pub const ROLE: Oid = Oid(1260);
    pub const DATABASE: Oid = Oid(1262);
    pub const CONSTRAINT: Oid = Oid(2606);
    pub const DEFAULT: Oid = Oid(2604);
    pub const SCHEMA: Oid = Oid(2615);
    pub const REWRITE: Oid = Oid(2618);
    pub const SESSION_DEFAULTS: Oid = Oid(2964);
    pub const EXTENSION: Oid = Oid(3079);
    pub const POLICY: Oid = Oid(3256);
    pub const TRIGGER: Oid = Oid(2620);
    pub const DEFAULT_ACL: Oid = Oid(826);
    pub const STATISTICS: Oid = Oid(3381);
    pub const COLLATION: Oid = Oid(3456);
    #[doc(hidden)]
    pub const OPERATOR: Oid = Oid(2617);
    pub const SEARCH_DICTIONARY: Oid = Oid(3600);
    pub const SEARCH_CONFIGURATION: Oid = Oid(3602);
    pub const PUBLICATION: Oid = Oid(6104);
    pub const PUBLICATION_TABLE: Oid = Oid(6106);
    pub const PUBLICATION_SCHEMA: Oid = Oid(6237);
}

/// The schema with the tables of large objects. Tools skip it by its name (docs/adr/0059).
#[doc(hidden)]
pub const LARGE_OBJECT_SCHEMA: &str = "pg_toast";

/// The schema with the tables of offline sync (docs/adr/0064).
#[doc(hidden)]
pub const SYNC_SCHEMA: &str = "cortex_sync";

pub use crate::built_in_extensions::{EXTENSION_DESCRIPTIONS, EXTENSIONS, OPTIONAL_EXTENSIONS};

/// Returns the key of an extension's comment.
pub fn extension_comment(extension: Oid) -> CommentKey {
    CommentKey { class: class::EXTENSION, object: extension, column: 0 }
}

/// The extension of this name, if there is one.
pub fn extension(name: &str) -> Option<Oid> {
    BuiltInExtension::named(name).map(|it| it.oid)
}

pub use cortex_sql_parser::ddl::TEMPORARY_SCHEMA;

/// The initial role.
pub const SUPERUSER: Oid = Oid(10);
/// The first database.
pub const DATABASE: Oid = Oid(5);
/// All roles: `ALTER ROLE ALL SET`.
pub const EVERYBODY: Oid = Oid(0);
/// The cluster: `ALTER SYSTEM SET`.
pub const CLUSTER: Oid = Oid(1);
/// The name of the first database.
pub const DATABASE_NAME: &str = "postgres";
/// The first of the initial schemas, which have PostgreSQL's OIDs where it defines them.
pub const PG_CATALOG: Oid = Oid(11);
pub const PUBLIC: Oid = Oid(2200);
pub const INFORMATION_SCHEMA: Oid = Oid(13207);
pub const CORTEX: Oid = Oid(13208);

impl Catalog {
    /// Adds a table or replaces it with a changed one of the same OID.
    pub fn put_table(&mut self, mut table: Table) {
        table.refresh_key_defaults();
        self.take_table(table.descriptor.oid);
        self.insert_table(Arc::new(table));
    }

    pub(super) fn insert_table(&mut self, table: Arc<Table>) {
        let oid = table.descriptor.oid;
        self.links.add(&table);
        for (relation, name) in table.relation_names() {
            self.names.insert((table.schema, name), relation);
            if relation != oid {
                self.index_tables.insert(relation, oid);
            }
        }
        self.tables.insert(oid, table);
    }

    /// Removes a table and its entries in the derived maps, and changes nothing else.
    pub(super) fn take_table(&mut self, oid: Oid) -> Option<Arc<Table>> {
        let table = self.tables.remove(&oid)?;
        self.forget_names(&table);
        self.links.remove(&table);
        Some(table)
    }

    /// Removes a table with its indexes, constraints and comments, and its foreign key links in
    /// both directions.
    pub fn remove_table(&mut self, oid: Oid) {
        let Some(table) = self.take_table(oid) else { return };
        for parent in table.descriptor.foreign_keys.iter().map(|key| key.parent) {
            self.refresh_referenced_by(parent);
        }
        let related: BTreeSet<Oid> = table
            .relation_names()
            .into_iter()
            .map(|(relation, _)| relation)
            .chain(table.constraint_oids())
            .chain(table.triggers.iter().map(|it| it.oid))
            .chain(table.hints.statistics.iter().map(|it| it.oid))
            .collect();
        related.into_iter().for_each(|object| self.remove_comments(object));
        if let Some(group) = table.descriptor.group()
            && self.linked_tables(Link::Group(group)).next().is_none()
        {
            self.groups.remove(&group);
        }
    }

    /// Removes the names of a table that is about to move to another schema.
    pub fn forget_table_names(&mut self, oid: Oid) {
        if let Some(table) = self.tables.get(&oid).cloned() {
            self.forget_names(&table);
        }
    }

    fn forget_names(&mut self, table: &Table) {
        for (relation, name) in table.relation_names() {
            self.names.remove(&(table.schema, name));
            self.index_tables.remove(&relation);
        }
    }

    /// Recomputes a table's `referenced_by` from the foreign keys.
    pub fn refresh_referenced_by(&mut self, parent: Oid) {
        let children: Vec<Oid> =
            self.linked_tables(Link::Parent(parent)).map(|table| table.descriptor.oid).collect();
        let Some(table) = self.tables.get(&parent) else { return };
        if table.descriptor.referenced_by == children {
            return;
        }
        let mut table = Table::clone(table);
        let descriptor = Arc::make_mut(&mut table.descriptor);
        descriptor.referenced_by = children;
        descriptor.version += 1;
        self.put_table(table);
    }

    /// Removes co-location groups without tables, so that the next table starts with a fresh map.
    pub fn drop_unused_groups(&mut self) {
        for group in self.groups.clone().keys() {
            if self.linked_tables(Link::Group(*group)).next().is_none() {
                self.groups.remove(group);
            }
        }
    }

    /// Removes the comments on an object and its columns.
    pub fn remove_comments(&mut self, object: Oid) {
        for key in self.comment_keys(object) {
            self.comments.remove(&key);
        }
    }

    /// Returns the keys of the comments on an object, with one seek for each class of objects.
    #[doc(hidden)]
    pub fn comment_keys(&self, object: Oid) -> Vec<CommentKey> {
        let first_of = |class| CommentKey { class, object, column: i32::MIN };
        let (mut from, mut keys) = (first_of(Oid(0)), Vec::new());
        while let Some(&key) = self.comments.first_key_from(&from) {
            keys.extend((key.object == object).then_some(key));
            from = match key.object.cmp(&object) {
                Ordering::Less => first_of(key.class),
                Ordering::Equal => CommentKey { column: key.column + 1, ..key },
                Ordering::Greater => first_of(Oid(key.class.0 + 1)),
            };
        }
        keys
    }

    pub fn put_sequence(&mut self, sequence: Sequence) {
        self.take_sequence(sequence.oid);
        self.insert_sequence(Arc::new(sequence));
    }

    pub fn remove_sequence(&mut self, oid: Oid) {
        if self.sequences.contains_key(&oid) {
            self.take_sequence(oid);
            self.remove_comments(oid);
        }
    }

    pub(super) fn insert_sequence(&mut self, sequence: Arc<Sequence>) {
        self.names.insert((sequence.schema, sequence.name.clone()), sequence.oid);
        self.links.add_sequence(&sequence);
        self.sequences.insert(sequence.oid, sequence);
    }

    pub(super) fn take_sequence(&mut self, oid: Oid) {
        if let Some(old) = self.sequences.remove(&oid) {
            self.links.remove_sequence(&old);
            self.names.remove(&(old.schema, old.name.clone()));
        }
    }

    pub fn put_view(&mut self, view: View) {
        self.take_view(view.oid);
        self.insert_view(Arc::new(view));
    }

    pub fn remove_view(&mut self, oid: Oid) {
        if self.views.contains_key(&oid) {
            self.take_view(oid);
            self.remove_comments(oid);
        }
    }

    pub(super) fn insert_view(&mut self, view: Arc<View>) {
        self.names.insert((view.schema, view.name.clone()), view.oid);
        self.views.insert(view.oid, view);
    }

    pub(super) fn take_view(&mut self, oid: Oid) {
        if let Some(old) = self.views.remove(&oid) {
            self.names.remove(&(old.schema, old.name.clone()));
        }
    }

    pub fn put_schema(&mut self, schema: Schema) {
        self.insert_schema(Arc::new(schema));
    }

    pub(super) fn insert_schema(&mut self, schema: Arc<Schema>) {
        self.remove_schema(schema.oid);
        self.links.add_schema(&schema);
        self.schemas.insert(schema.oid, schema);
    }

    /// Removes a schema, and none of its objects.
    #[doc(hidden)]
    pub fn remove_schema(&mut self, oid: Oid) {
        if let Some(old) = self.schemas.remove(&oid) {
            self.links.remove_schema(&old);
        }
    }

    /// Rebuilds the derived maps after loading.
    pub fn rebuild_names(&mut self) {
        self.names.clear();
        self.index_tables.clear();
        self.links = Links::default();
        for table in self.tables.values() {
            self.links.add(table);
            for (relation, name) in table.relation_names() {
                self.names.insert((table.schema, name), relation);
                if relation != table.descriptor.oid {
                    self.index_tables.insert(relation, table.descriptor.oid);
                }
            }
        }
        for view in self.views.values() {
            self.names.insert((view.schema, view.name.clone()), view.oid);
        }
        self.schemas.values().for_each(|schema| self.links.add_schema(schema));
        for sequence in self.sequences.values() {
            self.links.add_sequence(sequence);
            self.names.insert((sequence.schema, sequence.name.clone()), sequence.oid);
        }
        self.routine_names =
            self.routines.values().map(|it| ((it.name.clone(), it.oid), it.schema)).collect();
        self.know_types();
    }

    /// Every storage id that a table, dropped table, index or sequence of this version refers to.
    pub fn storages(&self) -> BTreeSet<StorageId> {
        let tables = self.tables.values().flat_map(|table| table.storages());
        let tables = tables.chain(self.dropped.values().flat_map(|it| it.storages.iter().copied()));
        tables.chain(self.sequences.values().map(|sequence| sequence.spec.storage)).collect()
    }

    /// Removes the storage ids that this version refers to.
    pub fn keep_unused(&self, storages: &mut BTreeSet<StorageId>) {
        let descriptors = self.tables.values().map(|table| &table.descriptor);
        let tables =
            descriptors.flat_map(|it| it.indexes.iter().map(|it| it.storage).chain([it.storage]));
        let tables = tables.chain(self.dropped.values().flat_map(|it| it.storages.iter().copied()));
        for used in tables.chain(self.sequences.values().map(|sequence| sequence.spec.storage)) {
            storages.remove(&used);
        }
    }

    /// Returns the storage ids that only this version has, and those that only `after` has.
    pub fn changed_storages(&self, after: &Catalog) -> [BTreeSet<StorageId>; 2] {
        let (mut old, mut new) = (BTreeSet::new(), BTreeSet::new());
        for (_, before, after) in self.tables.changes(&after.tables) {
            old.extend(before.into_iter().flat_map(|table| table.storages()));
            new.extend(after.into_iter().flat_map(|table| table.storages()));
        }
        for (_, before, after) in self.sequences.changes(&after.sequences) {
            old.extend(before.map(|sequence| sequence.spec.storage));
            new.extend(after.map(|sequence| sequence.spec.storage));
        }
        for (_, before, after) in self.dropped.changes(&after.dropped) {
            old.extend(before.into_iter().flat_map(|it| it.storages.iter().copied()));
            new.extend(after.into_iter().flat_map(|it| it.storages.iter().copied()));
        }
        [&old - &new, &new - &old]
    }

    /// Returns an index's table and position. The position is `None` for the primary key.
    pub fn index(&self, oid: Oid) -> Option<(&Arc<Table>, Option<usize>)> {
        let table = self.tables.get(self.index_tables.get(&oid)?)?;
        Some((table, table.descriptor.indexes.iter().position(|index| index.oid == oid)))
    }
}

impl Table {
    /// Copies the columns' current defaults into the foreign keys with SET DEFAULT.
    fn refresh_key_defaults(&mut self) {
        for position in 0..self.descriptor.foreign_keys.len() {
            let key = &self.descriptor.foreign_keys[position];
            if !key.sets_default() {
                continue;
            }
            let defaults: Vec<ScalarExpr> =
                key.columns.iter().map(|column| self.default_of(*column)).collect();
            Arc::make_mut(&mut self.descriptor).foreign_keys[position].set_default = defaults;
        }
    }

    /// Returns the names that the table occupies in its schema: its own and those of all its
    /// indexes.
    pub fn relation_names(&self) -> Vec<(Oid, String)> {
        let mut names = vec![(self.descriptor.oid, self.descriptor.name.clone())];
        if let (Some((_, index)), Some(name)) =
            (self.primary_key_oids, &self.descriptor.primary_key_name)
        {
            names.push((index, name.clone()));
        }
        let indexes = self.descriptor.public_indexes();
        names.extend(indexes.map(|index| (index.oid, index.name.clone())));
        names
    }

    /// Returns the table's CHECK constraints, without those of domains, which have no OID here.
    pub fn own_checks(&self) -> impl Iterator<Item = &CheckDescriptor> {
        self.descriptor.checks.iter().filter(|check| check.oid != Oid::INVALID)
    }

    /// Returns the foreign keys without their hidden copies for the leaves of partitioned tables.
    #[doc(hidden)]
    pub fn own_foreign_keys(&self) -> impl Iterator<Item = &ForeignKeyDescriptor> {
        self.descriptor.foreign_keys.iter().filter(|key| key.part_of.is_none())
    }

    /// OIDs of all constraints.
    pub fn constraint_oids(&self) -> Vec<Oid> {
        let mut oids: Vec<Oid> = self.primary_key_oids.iter().map(|(oid, _)| *oid).collect();
        oids.extend(self.unique_constraints.iter().map(|(oid, _, _)| *oid));
        oids.extend(self.own_checks().map(|check| check.oid));
        oids.extend(self.own_foreign_keys().map(|key| key.oid));
        oids
    }

    /// Returns the name of the constraint with this OID.
    pub fn constraint_name(&self, oid: Oid) -> Option<&str> {
        let mut constraints = self.constraint_oids().into_iter().zip(self.constraint_names());
        constraints.find(|(other, _)| *other == oid).map(|(_, name)| name)
    }

    /// Names of all constraints: unique within the table.
    pub fn constraint_names(&self) -> Vec<&str> {
        let mut names: Vec<&str> =
            self.descriptor.primary_key_name.as_deref().into_iter().collect();
        names.extend(self.unique_constraints.iter().map(|(_, name, _)| name.as_str()));
        names.extend(self.own_checks().map(|check| check.name.as_str()));
        names.extend(self.own_foreign_keys().map(|key| key.name.as_str()));
        names
    }

    /// Storage ids of the rows and the indexes.
    pub fn storages(&self) -> Vec<StorageId> {
        let mut storages = vec![self.descriptor.storage];
        storages.extend(self.descriptor.indexes.iter().map(|index| index.storage));
        storages
    }

    /// Assigns fresh, empty storage to the table and its indexes.
    pub fn move_storage(&mut self, ids: &IdSource) -> Result<(), PlanError> {
        let descriptor = Arc::make_mut(&mut self.descriptor);
        descriptor.storage = ids.storage()?;
        for index in &mut descriptor.indexes {
            index.storage = ids.storage()?;
        }
        descriptor.version += 1;
        Ok(())
    }

    /// The value of a storage parameter.
    pub fn option(&self, name: &str) -> Option<&str> {
        self.options.iter().find(|(key, _)| key == name).map(|(_, value)| value.as_str())
    }
}

/// Access to the co-location group in a table's placement.
pub trait Grouped {
    /// The co-location group of a hash table.
    fn group(&self) -> Option<Oid>;
}

impl Grouped for TableDescriptor {
    fn group(&self) -> Option<Oid> {
        match &self.placement {
            Placement::Hash { map, .. } => Some(map.group),
            Placement::Home(_) | Placement::Range { .. } | Placement::Reference(_) => None,
        }
    }
}

//! Finds the column that names the tenant of a table's rows, and shards tables by it.
//!
//! A table without `shard_by` follows a foreign key to a hash table. `plan_schema` applies the same
//! rule to all tables at once.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use cortex_query_planner::{
    PlanError, PlanErrorKind,
    catalog::{Catalog, Table, deparse::quote, edit::Grouped, is_restore_path},
};
use cortex_shard_api::{
    Oid, ShardId, TableDescriptor,
    descriptor::{ForeignKeyDescriptor, Placement, ReferentialAction, SlotMap},
};

use super::{
    Ddl, Work,
    cross_shard::{check_keys, may_cross_shards},
    placement::{describe, hash_alike, key_types},
};

/// The placement that a plan gives to a table.
#[derive(Clone, Debug)]
pub struct PlannedTable {
    /// The table with its planned placement. Its shard map has no shards.
    pub table: TableDescriptor,
    /// The storage parameters to set. Empty if the table keeps its placement.
    pub options: Vec<(String, String)>,
    pub reason: String,
}

fn names(table: &TableDescriptor, columns: &[usize]) -> String {
    Vec::from_iter(columns.iter().map(|it| quote(&table.columns[*it].name))).join(", ")
}

/// Returns the columns of a foreign key that reference these columns of its parent.
fn referencing(key: &ForeignKeyDescriptor, referenced: &[usize]) -> Option<Vec<usize>> {
    let place = |column: &usize| key.parent_columns.iter().position(|it| it == column);
    referenced.iter().map(|column| Some(key.columns[place(column)?])).collect()
}

/// Returns the columns of a table with the names and types of a parent's shard key.
fn namesakes(
    table: &TableDescriptor,
    parent: &TableDescriptor,
    key: &[usize],
) -> Option<Vec<usize>> {
    // The name of the tenant table's own key, such as `id`, has another meaning in each table.
    if parent.primary_key == key {
        return None;
    }
    let found = key.iter().map(|it| table.column(&parent.columns[*it].name));
    let found = found.collect::<Option<Vec<_>>>()?;
    hash_alike(&key_types(table, &found), &key_types(parent, key)).then_some(found)
}

/// True if these columns name the owner of a row, and not just something that the row mentions.
fn name_owner(table: &TableDescriptor, columns: &[usize]) -> bool {
    let deletes_row = |key: &ForeignKeyDescriptor| {
        key.on_delete == ReferentialAction::Cascade && key.columns == columns
    };
    columns.iter().all(|it| table.columns[*it].not_null)
        || table.foreign_keys.iter().any(deletes_row)
}

/// Returns the shard key that keeps a table's rows with their parents, and that parent. `key_of`
/// returns the shard key of the tables that can be followed.
fn followed<'c>(
    catalog: &'c Catalog,
    table: &TableDescriptor,
    key_of: impl Fn(&Table) -> Option<Vec<usize>>,
) -> Option<(Vec<usize>, &'c Table)> {
    let mut candidates = Vec::new();
    for key in table.foreign_keys.iter().filter(|key| key.parent != table.oid) {
        let Some(parent) = catalog.tables.get(&key.parent) else { continue };
        let Some(theirs) = key_of(parent) else { continue };
        let named = namesakes(table, &parent.descriptor, &theirs);
        let is_named = named.is_some();
        if let Some(columns) = referencing(key, &theirs).or(named) {
            let is_required = columns.iter().all(|it| table.columns[*it].not_null);
            candidates.push(((!is_named, !is_required), columns, &**parent));
        }
    }
    let (_, columns, parent) = candidates.into_iter().min_by_key(|it| it.0)?;
    Some((columns, parent))
}

/// Returns the storage parameters that shard a table beside a hash table.
fn options_beside(
    catalog: &Catalog,
    (table, key): (&TableDescriptor, &[usize]),
    (parent, theirs): (&TableDescriptor, &[usize]),
) -> Vec<(String, String)> {
    let mut options = vec![("shard_by".to_owned(), format!("hash({})", names(table, key)))];
    let (ours, theirs) = (key_types(table, key), key_types(parent, theirs));
    let group = parent.group().and_then(|oid| catalog.groups.get(&oid));
    let is_default = group.is_none_or(|it| it.default && it.key_types == theirs) && ours == theirs;
    if !is_default && hash_alike(&ours, &theirs) {
        let name = format!("{}.{}", quote(&parent.schema), quote(&parent.name));
        options.push(("colocate_with".to_owned(), name));
    }
    options
}

/// Fails if the table cannot be sharded by these columns.
fn check_hashed(table: &TableDescriptor, key: &[usize]) -> Result<(), PlanError> {
    check_keys(&TableDescriptor { placement: hashed(key, Oid::INVALID), ..table.clone() })
}

fn hashed(key: &[usize], group: Oid) -> Placement {
    Placement::Hash {
        key: key.to_vec(),
        map: Arc::new(SlotMap { group, epoch: 0, owner: Vec::new() }),
    }
}

/// Returns the shard key of a table that its owner has sharded by hash.
fn chosen_key(table: &Table) -> Option<Vec<usize>> {
    let is_chosen = table.option("shard_by").is_some() && table.descriptor.group().is_some();
    is_chosen.then(|| table.descriptor.shard_key().to_vec())
}

impl Ddl<'_> {
    /// Gives a table without `shard_by` the parameters that keep its rows with their parents.
    /// Returns false if it has no such parent.
    pub(crate) fn follow_parent(&mut self, table: &mut Table) -> bool {
        let descriptor = table.descriptor.clone();
        // A dump has the placements that its tables had.
        let is_placed = table.option("shard_by").is_some() || is_restore_path(self.env.search_path);
        if is_placed || !may_cross_shards() {
            return false;
        }
        let Some((key, parent)) = followed(&self.catalog, &descriptor, chosen_key) else {
            return false;
        };
        // Such a table is shared by tenants, like users with the tenant of their last visit.
        let is_shared = !name_owner(&descriptor, &key)
            && descriptor.referenced_by.iter().filter_map(|it| self.catalog.tables.get(it)).any(
                |child| {
                    chosen_key(child)
                        .is_some_and(|it| namesakes(&descriptor, &child.descriptor, &it).is_none())
                },
            );
        if is_shared || check_hashed(&descriptor, &key).is_err() {
            return false;
        }
        let theirs = (&*parent.descriptor, parent.descriptor.shard_key());
        table.options.extend(options_beside(&self.catalog, (&descriptor, &key), theirs));
        let message = format!(
            "table \"{}\" is sharded by hash({}), with table \"{}\"",
            descriptor.name,
            names(&descriptor, &key),
            parent.descriptor.name
        );
        self.notice("00000", message);
        true
    }

    /// Moves a table to the shards of its parent, and then the tables that follow it in turn.
    pub(crate) fn follow_foreign_keys(&mut self, start: Oid) -> Result<(), PlanError> {
        let mut queue = vec![start];
        while let Some(oid) = queue.pop() {
            let mut table = self.next_version(oid)?;
            if self.authority().require_owner(oid).is_err() || !self.follow_parent(&mut table) {
                continue;
            }
            let from = self.table_by_oid(oid)?.descriptor.clone();
            self.work.push(Work::Lock(from.clone()));
            self.place(&mut table)?;
            queue.extend(&from.referenced_by);
            self.move_rows(from, table)?;
        }
        Ok(())
    }
}

/// Chooses placements for the tables in the schema of the tenant table, and for those that foreign
/// keys connect with them. The tables must be placed in the returned order.
pub fn plan_schema(catalog: &Catalog, tenants: Oid) -> Result<Vec<PlannedTable>, PlanError> {
    let refusal = |message: String, hint: &str| {
        PlanError::new(PlanErrorKind::InvalidParameterValue, message).with_hint(hint)
    };
    let is_plain = |it: &&Arc<Table>| {
        !catalog.views.contains_key(&it.descriptor.oid)
            && it.descriptor.shards() != [ShardId::TEMPORARY]
    };
    let Some(root) = catalog.tables.get(&tenants).filter(is_plain) else {
        let message = format!("relation with OID {tenants} is not a permanent table");
        return Err(refusal(message, "Name the table that has one row for each tenant."));
    };
    let mut tables = BTreeMap::new();
    let in_schema = catalog.tables.values().filter(|it| it.schema == root.schema);
    let mut queue = Vec::from_iter(in_schema.filter(is_plain));
    while let Some(table) = queue.pop() {
        if tables.insert(table.descriptor.oid, &**table).is_none() {
            let parents = table.descriptor.foreign_keys.iter().map(|key| &key.parent);
            let linked = parents.chain(&table.descriptor.referenced_by);
            queue.extend(linked.filter_map(|oid| catalog.tables.get(oid)));
        }
    }
    let mut planner =
        SchemaPlanner { catalog, root, tables, keys: BTreeMap::new(), planned: Vec::new() };
    let Some(key) = planner.tenant_key() else {
        let message = format!("table \"{}\" has no key for its tenants", root.descriptor.name);
        return Err(refusal(message, "Add a primary key, or shard the table by hash first."));
    };
    check_hashed(&root.descriptor, &key)?;
    planner.place_tenants(key);
    planner.place_others();
    Ok(planner.planned)
}

struct SchemaPlanner<'c> {
    catalog: &'c Catalog,
    root: &'c Table,
    /// The tables that have no placement yet.
    tables: BTreeMap<Oid, &'c Table>,
    /// The shard keys of the tables that hold the rows of tenants.
    keys: BTreeMap<Oid, Vec<usize>>,
    planned: Vec<PlannedTable>,
}

impl<'c> SchemaPlanner<'c> {
    /// Returns the foreign keys that reference the tenant table.
    fn references(&self) -> impl Iterator<Item = (&'c TableDescriptor, &'c ForeignKeyDescriptor)> {
        let (catalog, root) = (self.catalog, &*self.root.descriptor);
        let children = root.referenced_by.iter().filter(|it| **it != root.oid);
        let children = children.filter_map(|it| catalog.tables.get(it)).map(|it| &*it.descriptor);
        let keys =
            children.flat_map(|child| child.foreign_keys.iter().map(move |key| (child, key)));
        keys.filter(|(_, key)| key.parent == root.oid)
    }

    /// Returns the key of the tenant table that most tables reference.
    fn tenant_key(&self) -> Option<Vec<usize>> {
        let referenced = most_common(self.references().map(|(_, key)| key.parent_columns.clone()));
        let primary = Some(self.root.descriptor.primary_key.clone()).filter(|it| !it.is_empty());
        chosen_key(self.root).or(referenced).or(primary)
    }

    /// Returns the usual names of the tenant columns in other tables.
    fn column_names(&self, key: &[usize]) -> Vec<String> {
        let used = self.references().filter_map(|(child, it)| {
            Some(Vec::from_iter(
                referencing(it, key)?.iter().map(|at| child.columns[*at].name.clone()),
            ))
        });
        let root = &self.root.descriptor;
        // Without foreign keys, `tenants.id` is `tenant_id`.
        let guessed = |at: &usize| match root.columns[*at].name.as_str() {
            "id" => format!("{}_id", singular(&root.name)),
            name => name.to_owned(),
        };
        let used = used.filter(|names| *names != ["id"]);
        // A name also counts in tables without the foreign key.
        let used = BTreeSet::from_iter(used);
        let has = |table: &Table, names: &[String]| {
            names.iter().all(|it| table.descriptor.column(it).is_some())
        };
        let uses =
            self.tables.values().flat_map(|table| used.iter().filter(|names| has(table, names)));
        most_common(uses.cloned()).unwrap_or_else(|| key.iter().map(guessed).collect())
    }

    fn add(&mut self, oid: Oid, options: Vec<(String, String)>, mut reason: String) {
        let Some(current) = self.tables.remove(&oid) else { return };
        let mut table = TableDescriptor::clone(&current.descriptor);
        let home = self.catalog.schemas.get(&current.schema).map_or(ShardId::HOME, |it| it.home);
        table.placement = match (options.first().map(|it| it.1.as_str()), self.keys.get(&oid)) {
            (None, _) => table.placement,
            (_, Some(key)) => {
                let root = &self.root.descriptor;
                let theirs = key_types(root, &self.keys[&root.oid]);
                let is_beside = hash_alike(&key_types(&table, key), &theirs);
                if !is_beside {
                    reason += ", but with another type, so it is not co-located";
                }
                let group = chosen_key(self.root).and(root.group()).unwrap_or(root.oid);
                hashed(key, if is_beside { group } else { oid })
            }
            (Some(_), None) => Placement::Reference(vec![home]),
        };
        self.planned.push(PlannedTable { table, options, reason });
    }

    fn place_tenants(&mut self, key: Vec<usize>) {
        let (root, column_names) = (&*self.root.descriptor, self.column_names(&key));
        let mut options = options_beside(self.catalog, (root, &key), (root, &key));
        options.truncate(usize::from(chosen_key(self.root).is_none()));
        self.keys.insert(root.oid, key.clone());
        self.add(root.oid, options, "is the tenant table".to_owned());
        for table in Vec::from_iter(self.tables.values().copied()) {
            let descriptor = &table.descriptor;
            if table.option("shard_by").is_some() {
                self.keys.extend(chosen_key(table).map(|key| (descriptor.oid, key)));
                self.add(descriptor.oid, Vec::new(), format!("{} by choice", describe(descriptor)));
            }
        }
        // The tables that tenants belong to, such as their owners, are shared.
        let above = self.ancestors();
        loop {
            let n_unplaced = self.tables.len();
            for table in Vec::from_iter(self.tables.values().map(|it| &*it.descriptor)) {
                let named =
                    column_names.iter().map(|name| table.column(name)).collect::<Option<Vec<_>>>();
                let is_alike = |it: &Vec<usize>| {
                    hash_alike(&key_types(table, it), &key_types(root, &key))
                        || table
                            .foreign_keys
                            .iter()
                            .any(|fk| fk.parent == root.oid && fk.columns == *it)
                };
                let found = match named.filter(is_alike) {
                    Some(columns) => Some((columns, "has the tenant column".to_owned())),
                    None => self.by_parent(table),
                };
                let found =
                    found.filter(|it| name_owner(table, &it.0) || !above.contains(&table.oid));
                let Some((columns, reason)) = found else { continue };
                if let Err(error) = check_hashed(table, &columns) {
                    self.add(
                        table.oid,
                        Vec::new(),
                        format!("cannot be sharded: {}", error.message),
                    );
                    continue;
                }
                self.keys.insert(table.oid, columns.clone());
                self.add(
                    table.oid,
                    options_beside(self.catalog, (table, &columns), (root, &key)),
                    reason,
                );
            }
            if self.tables.len() == n_unplaced {
                return;
            }
        }
    }

    fn by_parent(&self, table: &TableDescriptor) -> Option<(Vec<usize>, String)> {
        let key_of = |parent: &Table| self.keys.get(&parent.descriptor.oid).cloned();
        let (columns, parent) = followed(self.catalog, table, key_of)?;
        // A table such as `users (id, last_tenant)` or `pages (id, owner)` does not belong to one tenant.
        let is_shared = !name_owner(table, &columns) && !table.referenced_by.is_empty();
        (!is_shared)
            .then(|| (columns, format!("follows its parent {}", quote(&parent.descriptor.name))))
    }

    /// Returns the tables that the tenant table references, directly or not.
    fn ancestors(&self) -> BTreeSet<Oid> {
        let (mut found, mut queue) = (BTreeSet::new(), vec![self.root]);
        while let Some(table) = queue.pop() {
            let parents = table.descriptor.foreign_keys.iter().map(|key| key.parent);
            let parents = parents.filter(|oid| found.insert(*oid));
            queue.extend(parents.filter_map(|oid| self.catalog.tables.get(&oid).map(|it| &**it)));
        }
        found
    }

    fn place_others(&mut self) {
        let name = |oid: &Oid| {
            self.catalog.tables.get(oid).map_or(String::new(), |it| quote(&it.descriptor.name))
        };
        let mut others = Vec::new();
        for table in self.tables.values().map(|it| &it.descriptor) {
            let mut parents = table.foreign_keys.iter().map(|key| &key.parent);
            let child = table.referenced_by.iter().find(|it| self.keys.contains_key(it));
            others.push(match (child, parents.find(|it| self.keys.contains_key(it))) {
                (Some(child), _) => {
                    let options = vec![("shard_by".to_owned(), "reference".to_owned())];
                    (table.oid, options, format!("is shared: {} references it", name(child)))
                }
                (None, Some(parent)) => {
                    let key_of = |it: &Table| self.keys.get(&it.descriptor.oid).cloned();
                    let reason = match followed(self.catalog, table, key_of) {
                        Some(_) => {
                            "is referenced, and only a nullable column ties it to its parent"
                        }
                        None => "has no tenant column, so its rows cannot follow its parent",
                    };
                    (table.oid, Vec::new(), format!("{reason} {}", name(parent)))
                }
                (None, None) => (table.oid, Vec::new(), "has no relation to a tenant".to_owned()),
            });
        }
        // A home table gets no `shard_by`, so that it can follow a later foreign key.
        for (table, options, reason) in others {
            self.add(table, options, reason);
        }
    }
}

fn most_common<T: Ord>(values: impl Iterator<Item = T>) -> Option<T> {
    let mut counts: BTreeMap<T, usize> = BTreeMap::new();
    values.for_each(|value| *counts.entry(value).or_default() += 1);
    counts.into_iter().rev().max_by_key(|it| it.1).map(|it| it.0)
}

fn singular(name: &str) -> String {
    match name.strip_suffix("ies") {
        Some(stem) => format!("{stem}y"),
        None => name.strip_suffix('s').unwrap_or(name).to_owned(),
    }
}

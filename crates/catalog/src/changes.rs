//! Carries the changes between two catalog versions to a third, in time proportional to them.

use std::collections::BTreeSet;

use cortex_shard_api::Oid;

use super::{
    Catalog,
    edit::{CORTEX, Grouped, INFORMATION_SCHEMA, PG_CATALOG},
    links::Link,
    shared_map::{Shared, SharedMap},
};

fn carry<K: Ord + Clone, V: Shared>(
    before: &SharedMap<K, V>,
    after: &SharedMap<K, V>,
    to: &mut SharedMap<K, V>,
) {
    for (key, _, value) in before.changes(after) {
        match value {
            Some(value) => to.insert(key.clone(), value.clone()),
            None => to.remove(key),
        };
    }
}

impl Catalog {
    /// Applies the changes from `before` to `after` that concern this catalog's schemas. It reads no
    /// derived map of those two, and looks for no conflict.
    pub(crate) fn with_changes(&self, before: &Catalog, after: &Catalog) -> Catalog {
        let mut next = self.clone();
        for (oid, _, schema) in before.schemas.changes(&after.schemas) {
            next.remove_schema(*oid);
            let is_system = matches!(*oid, PG_CATALOG | INFORMATION_SCHEMA | CORTEX);
            if let Some(schema) =
                schema.filter(|it| is_system || self.view_of.is_none_or(|own| own == it.database))
            {
                next.insert_schema(schema.clone());
            }
        }
        let schemas = next.schemas.clone();
        let is_visible = |schema: Oid| self.view_of.is_none() || schemas.contains_key(&schema);
        next.carry_relations(before, after, &is_visible);
        for (oid, _, routine) in before.routines.changes(&after.routines) {
            next.take_routine(*oid);
            routine
                .filter(|it| is_visible(it.schema))
                .into_iter()
                .for_each(|it| next.insert_routine(it.clone()));
        }
        for (oid, _, ty) in before.types.changes(&after.types) {
            next.types.remove(oid);
            next.types.extend(ty.filter(|it| is_visible(it.schema)).map(|it| (*oid, it.clone())));
        }
        for (oid, _, object) in before.schema_objects.changes(&after.schema_objects) {
            next.schema_objects.remove(oid);
            let own = object.filter(|it| is_visible(it.schema));
            next.schema_objects.extend(own.map(|it| (*oid, it.clone())));
        }
        for (oid, _, publication) in before.publications.changes(&after.publications) {
            next.publications.remove(oid);
            let own = publication.filter(|it| self.view_of.is_none_or(|own| own == it.database));
            next.publications.extend(own.map(|it| (*oid, it.clone())));
        }
        if !before.types.is_same(&after.types) {
            next.know_enums();
        }
        carry(&before.dropped, &after.dropped, &mut next.dropped);
        carry(&before.comments, &after.comments, &mut next.comments);
        carry(&before.roles, &after.roles, &mut next.roles);
        carry(&before.databases, &after.databases, &mut next.databases);
        carry(&before.database_access, &after.database_access, &mut next.database_access);
        carry(&before.session_defaults, &after.session_defaults, &mut next.session_defaults);
        if before.restricts_new_roles != after.restricts_new_roles {
            next.restricts_new_roles = after.restricts_new_roles;
        }
        next
    }

    fn carry_relations(
        &mut self,
        before: &Catalog,
        after: &Catalog,
        is_visible: &dyn Fn(Oid) -> bool,
    ) {
        let changed_groups =
            BTreeSet::from_iter(before.groups.changes(&after.groups).map(|it| *it.0));
        let mut groups = changed_groups.clone();
        let tables = Vec::from_iter(before.tables.changes(&after.tables));
        let views = Vec::from_iter(before.views.changes(&after.views));
        let sequences = Vec::from_iter(before.sequences.changes(&after.sequences));
        // All removals come first, because a relation may take the name that another one had.
        for (oid, ..) in &tables {
            groups.extend(self.take_table(**oid).and_then(|old| old.descriptor.group()));
        }
        views.iter().for_each(|(oid, ..)| self.take_view(**oid));
        sequences.iter().for_each(|(oid, ..)| self.take_sequence(**oid));
        for table in tables.iter().filter_map(|it| it.2).filter(|it| is_visible(it.schema)) {
            groups.extend(table.descriptor.group());
            self.insert_table(table.clone());
        }
        for view in views.iter().filter_map(|it| it.2).filter(|it| is_visible(it.schema)) {
            self.insert_view(view.clone());
        }
        for sequence in sequences.iter().filter_map(|it| it.2).filter(|it| is_visible(it.schema)) {
            self.insert_sequence(sequence.clone());
        }
        for oid in groups {
            // This catalog may have a newer map of a group that has not changed.
            let is_replaced = changed_groups.contains(&oid) || !self.groups.contains_key(&oid);
            if self.linked_tables(Link::Group(oid)).next().is_none() {
                self.groups.remove(&oid);
            } else if let Some(group) = after.groups.get(&oid).filter(|_| is_replaced) {
                self.groups.insert(oid, group.clone());
            }
        }
    }
}

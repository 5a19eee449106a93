//! Foreign keys from and to partitioned tables.
//!
//! Each partition has a copy of its parent's keys. A key to a partitioned table has a hidden part for
//! each leaf of that table (`ForeignKeyDescriptor::part_of`), so shards check only ordinary tables.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use cortex_query_planner::{
    PlanError,
    catalog::{Catalog, naming},
};
use cortex_shard_api::{Oid, descriptor::ForeignKeyDescriptor};

use super::{follow::Pair, name};
use crate::{Ddl, constraint::referenced_columns, ttl::refers_to_expiring};

fn is_same_key(ours: &ForeignKeyDescriptor, theirs: &ForeignKeyDescriptor) -> bool {
    let columns = |it: &ForeignKeyDescriptor| {
        [&it.columns, &it.parent_columns, &it.delete_sets].map(Vec::clone)
    };
    let rules = |it: &ForeignKeyDescriptor| (it.parent, it.on_delete, it.on_update, it.match_full);
    rules(ours) == rules(theirs) && columns(ours) == columns(theirs)
}

impl Ddl<'_> {
    /// Gives a partition the foreign keys of its parent. It keeps an equal key that it has already.
    pub(super) fn follow_parent_keys(&mut self, pair: &Pair<'_>) -> Result<(), PlanError> {
        let parent = &pair.parent;
        for origin in parent.own_foreign_keys() {
            let (child, deferral) =
                (self.table_by_oid(pair.child)?, parent.deferrable.get(&origin.oid).copied());
            let moved = |columns: &[usize]| {
                Vec::from_iter(columns.iter().filter_map(|it| parent.position_in(&child, *it)))
            };
            let wanted = ForeignKeyDescriptor {
                columns: moved(&origin.columns),
                delete_sets: moved(&origin.delete_sets),
                ..origin.clone()
            };
            let can_adopt = |it: &&ForeignKeyDescriptor| {
                is_same_key(it, &wanted)
                    && !child.lineage.origins.contains_key(&it.oid)
                    && !child.not_valid.contains(&it.oid)
                    && child.deferrable.get(&it.oid).copied() == deferral
            };
            let known = child.lineage.copy_of(origin.oid);
            let own =
                match known.or_else(|| child.own_foreign_keys().find(can_adopt).map(|it| it.oid)) {
                    Some(own) => own,
                    None => self.add_key_copy(pair.child, wanted)?,
                };
            if known.is_none() || child.deferrable.get(&own).copied() != deferral {
                self.edit_table(pair.child, |it| {
                    it.lineage.origins.insert(own, origin.oid);
                    it.deferrable.remove(&own);
                    it.deferrable.extend(deferral.map(|deferral| (own, deferral)));
                })?;
            }
        }
        Ok(())
    }

    fn add_key_copy(
        &mut self,
        child: Oid,
        mut key: ForeignKeyDescriptor,
    ) -> Result<Oid, PlanError> {
        let mut table = self.next_locked(child)?;
        let names = table.constraint_names();
        if names.contains(&key.name.as_str()) {
            let columns = naming::joined_columns(
                key.columns.iter().map(|it| table.descriptor.columns[*it].name.as_str()),
            );
            key.name =
                naming::choose(name(&table), Some(&columns), "fkey", |it| names.contains(&it));
        }
        let (oid, referenced) = (self.catalog.ids.oid()?, key.parent);
        Arc::make_mut(&mut table.descriptor).foreign_keys.push(ForeignKeyDescriptor { oid, ..key });
        self.verify_foreign_key(&table, table.descriptor.foreign_keys.len() - 1)?;
        self.catalog.put_table(table);
        self.catalog.refresh_referenced_by(referenced);
        self.early_locks.insert(referenced);
        Ok(oid)
    }

    /// Updates the parts of all keys whose tables or whose referenced leaves have changed.
    pub(super) fn follow_referenced_leaves(&mut self, before: &Catalog) -> Result<(), PlanError> {
        let changed = self
            .changed_tables(before)
            .into_iter()
            .filter(|it| !it.descriptor.foreign_keys.is_empty());
        let mut tables = BTreeSet::from_iter(changed.map(|it| it.descriptor.oid));
        for parent in self.regrouped(before) {
            let parent = self.table_by_oid(parent)?;
            let above = self.catalog.ancestors(&parent).into_iter().chain([&parent]);
            tables.extend(above.flat_map(|it| &it.descriptor.referenced_by));
        }
        tables.into_iter().try_for_each(|it| self.update_parts(it))
    }

    fn update_parts(&mut self, oid: Oid) -> Result<(), PlanError> {
        let old = self.table_by_oid(oid)?;
        let parts = old.descriptor.foreign_keys.iter();
        let mut unused =
            BTreeMap::from_iter(parts.filter_map(|it| Some(((it.part_of?, it.parent), it))));
        let (mut keys, mut deferrable) =
            (Vec::from_iter(old.own_foreign_keys().cloned()), old.deferrable.clone());
        let (mut leaves, mut is_renamed) = (BTreeSet::new(), false);
        for key in old.own_foreign_keys() {
            let Some(root) = self.catalog.tables.get(&key.parent).filter(|it| it.is_partitioned())
            else {
                continue;
            };
            let names = Vec::from_iter(
                key.parent_columns.iter().map(|it| root.descriptor.columns[*it].name.clone()),
            );
            for leaf in self.catalog.leaves(key.parent).into_iter().map(|it| &it.descriptor) {
                if leaf.ttl.is_some() {
                    return Err(refers_to_expiring(&leaf.name));
                }
                let known = unused.remove(&(key.oid, leaf.oid));
                leaves.extend(known.is_none().then_some(leaf.oid));
                is_renamed |= known.is_some_and(|it| it.name != key.name);
                let own = known.map_or_else(|| self.catalog.ids.oid(), |it| Ok(it.oid))?;
                let parent_columns = referenced_columns(leaf, &names)?;
                keys.push(ForeignKeyDescriptor {
                    oid: own,
                    parent: leaf.oid,
                    parent_columns,
                    part_of: Some(key.oid),
                    ..key.clone()
                });
                deferrable.remove(&own);
                deferrable.extend(old.deferrable.get(&key.oid).map(|it| (own, *it)));
            }
        }
        for part in unused.values() {
            deferrable.remove(&part.oid);
            leaves.insert(part.parent);
        }
        if leaves.is_empty() && !is_renamed && deferrable == old.deferrable {
            return Ok(());
        }
        let mut table = self.next_locked(oid)?;
        (Arc::make_mut(&mut table.descriptor).foreign_keys, table.deferrable) = (keys, deferrable);
        self.catalog.put_table(table.clone());
        leaves.iter().for_each(|it| self.catalog.refresh_referenced_by(*it));
        self.early_locks.extend(leaves);
        // No row may reference a partition that is detached.
        let shrunk = BTreeSet::from_iter(unused.keys().map(|it| it.0));
        table.not_valid.clear();
        let keys = table.descriptor.foreign_keys.iter().enumerate();
        keys.filter(|it| shrunk.contains(&it.1.oid))
            .try_for_each(|it| self.verify_foreign_key(&table, it.0))
    }
}

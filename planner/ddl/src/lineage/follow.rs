//! Makes children and partitions agree with their parents after any command.

use std::{
    collections::{BTreeSet, VecDeque},
    sync::Arc,
};

use cortex_catalog::ConstraintProperties;
use cortex_query_planner::{
    PlanError, PlanErrorKind,
    catalog::{Catalog, Table, edit::Grouped},
};
use cortex_shard_api::{Oid, descriptor::CheckDescriptor, partition::Bound};

use super::{
    ANCESTORS_MAX,
    create::{check_same_type, copy_placement_options, inherited_definition},
    invalid_object, invalid_table, mismatch, name,
};
use crate::{Ddl, Work};

/// A parent and one of its children, which the command has changed or linked.
pub(super) struct Pair<'c> {
    pub parent: Arc<Table>,
    pub child: Oid,
    /// The parent before the command, or `None` if the link is new.
    pub old: Option<&'c Table>,
    /// True if the command creates the child.
    pub is_empty: bool,
}

impl Ddl<'_> {
    pub(crate) fn follow_lineage(&mut self, before: &Catalog) -> Result<(), PlanError> {
        self.mark_incomplete_indexes(before)?;
        let mut links = VecDeque::new();
        for table in self.changed_tables(before) {
            let oid = table.descriptor.oid;
            links.extend(table.lineage.parents.iter().map(|parent| (*parent, oid)));
            links.extend(self.children_of(oid).into_iter().map(|child| (oid, child)));
        }
        while let Some((parent, child)) = links.pop_front() {
            let (unchanged, old) = (self.table_by_oid(child)?, before.tables.get(&child));
            let was_linked = old.is_some_and(|it| it.lineage.parents.contains(&parent));
            self.follow_pair(&Pair {
                parent: self.table_by_oid(parent)?,
                child,
                old: before.tables.get(&parent).filter(|_| was_linked).map(|it| &**it),
                is_empty: old.is_none(),
            })?;
            if !Arc::ptr_eq(&unchanged, &self.table_by_oid(child)?) {
                links.extend(self.children_of(child).into_iter().map(|below| (child, below)));
            }
        }
        self.spread_incomplete_indexes(before)?;
        self.follow_referenced_leaves(before)?;
        self.derive_bounds(before)?;
        let changed = self.changed_tables(before);
        changed
            .iter()
            .filter(|it| !it.lineage.is_default())
            .try_for_each(|it| self.check_member(it))
    }

    pub(super) fn changed_tables(&self, before: &Catalog) -> Vec<Arc<Table>> {
        before.tables.changes(&self.catalog.tables).filter_map(|it| it.2.cloned()).collect()
    }

    fn follow_pair(&mut self, pair: &Pair<'_>) -> Result<(), PlanError> {
        let (n_work, child) = (self.work.len(), self.table_by_oid(pair.child)?);
        self.check_columns(&pair.parent, &child)?;
        self.follow_checks(pair)?;
        if child.is_partition() {
            self.drop_lost_copies(pair)?;
            self.follow_options(pair)?;
            self.follow_indexes(pair)?;
            self.follow_parent_keys(pair)?;
            self.follow_triggers(pair)?;
        }
        if pair.is_empty {
            // A new table has no rows to verify or to index, and no other users.
            let added = self.work.split_off(n_work).into_iter();
            self.work.extend(
                added.filter(|it| matches!(it, Work::Lock(table) if table.oid != pair.child)),
            );
        }
        Ok(())
    }

    /// Fails unless the child has each column of the parent. All statements rely on that.
    pub(super) fn check_columns(&self, parent: &Table, child: &Table) -> Result<(), PlanError> {
        let subject = format!("child table \"{}\"", name(child));
        parent.descriptor.live_columns().try_for_each(|(position, column)| {
            let own = parent.position_in(child, position);
            let own = own.ok_or_else(|| {
                mismatch(format!("child table is missing column \"{}\"", column.name))
            })?;
            check_same_type(
                &inherited_definition(child, own),
                &inherited_definition(parent, position),
                &subject,
            )
        })
    }

    fn follow_checks(&mut self, pair: &Pair<'_>) -> Result<(), PlanError> {
        let parent = &pair.parent;
        for (check, sql) in parent.descriptor.checks.iter().zip(&parent.check_sql) {
            if check.oid != Oid::INVALID && !parent.no_inherit.contains(&check.oid) {
                self.follow_check(pair, check, sql)?;
            }
        }
        let child = self.table_by_oid(pair.child)?;
        for oid in &child.lineage.inherited_checks {
            let own = child.own_checks().find(|it| it.oid == *oid);
            if own.is_some_and(|it| self.catalog.n_check_parents(&child, &it.name) > 0) {
                continue;
            }
            self.edit_table(pair.child, |it| _ = it.lineage.inherited_checks.remove(oid))?;
            if let Some(own) = own.filter(|_| self.only != Some(parent.descriptor.oid)) {
                self.early_locks.insert(pair.child);
                self.drop_constraint(pair.child, &own.name, false, false)?;
            }
        }
        Ok(())
    }

    fn follow_check(
        &mut self,
        pair: &Pair<'_>,
        check: &CheckDescriptor,
        sql: &str,
    ) -> Result<(), PlanError> {
        let (parent, child) = (&pair.parent, self.table_by_oid(pair.child)?);
        let is_valid = pair.is_empty || !parent.not_valid.contains(&check.oid);
        let Some(own) = child.own_checks().find(|it| it.name == check.name) else {
            self.check_constraint_name(&child, &check.name)?;
            let (mut table, oid) = (self.next_locked(pair.child)?, self.catalog.ids.oid()?);
            let copy = CheckDescriptor {
                oid,
                name: check.name.clone(),
                expr: parent.expr_in(&table, &check.expr),
            };
            Arc::make_mut(&mut table.descriptor).checks.push(copy);
            table.check_sql.push(sql.to_owned());
            table.lineage.inherited_checks.insert(oid);
            table.set_constraint_properties(
                oid,
                ConstraintProperties { is_not_valid: !is_valid, ..Default::default() },
            );
            self.verify_check(&table, table.check_sql.len() - 1);
            self.catalog.put_table(table);
            return Ok(());
        };
        let lags = is_valid && child.not_valid.contains(&own.oid);
        if pair.old.is_some_and(|old| old.own_checks().any(|it| it.oid == check.oid)) {
            return if lags { self.validate_constraint(pair.child, &own.name) } else { Ok(()) };
        }
        let conflict = |kind: &str| {
            invalid_object(format!(
                "constraint \"{}\" conflicts with {kind} constraint on relation \"{}\"",
                own.name,
                name(&child)
            ))
        };
        if self.by_names(&child, &own.expr) != self.by_names(parent, &check.expr) {
            return self.check_constraint_name(&child, &check.name);
        } else if child.no_inherit.contains(&own.oid) {
            return Err(conflict("non-inherited"));
        } else if lags {
            return Err(conflict("NOT VALID"));
        } else if child.is_partition() && !child.lineage.inherited_checks.contains(&own.oid) {
            self.edit_table(pair.child, |it| _ = it.lineage.inherited_checks.insert(own.oid))?;
        }
        Ok(())
    }

    /// Drops the indexes, foreign keys and triggers whose origins the parent has lost. Fails if the
    /// partition has lost one whose origin remains.
    fn drop_lost_copies(&mut self, pair: &Pair<'_>) -> Result<(), PlanError> {
        let child = self.table_by_oid(pair.child)?;
        for (&own, &origin) in &child.lineage.origins {
            match (part_of(&child, own), part_of(&pair.parent, origin)) {
                (Some(_), Some(_)) => continue,
                (None, Some((kind @ "constraint", origin))) => {
                    return Err(invalid_table(format!(
                        "cannot drop inherited {kind} \"{origin}\" of relation \"{}\"",
                        name(&child)
                    )));
                }
                (None, Some((kind, origin))) => {
                    let message = format!(
                        "cannot drop {kind} of partition {} because {kind} {origin} requires it",
                        name(&child)
                    );
                    return Err(PlanError::new(PlanErrorKind::DependentObjects, message)
                        .with_hint(format!(
                            "You can drop {kind} {origin} of table {} instead.",
                            name(&pair.parent)
                        )));
                }
                (Some(("constraint", name)), None) => {
                    self.drop_constraint(pair.child, &name, false, false)?
                }
                (Some(("index", _)), None) => {
                    if let Some((_, Some(position))) = self.catalog.index(own) {
                        self.edit_table(pair.child, |it| it.remove_index(position))?;
                    }
                }
                (Some(_), None) => {
                    self.edit_triggers(pair.child, |all| all.retain(|it| it.oid != own))?
                }
                (None, None) => {}
            }
            self.early_locks.insert(pair.child);
            self.edit_table(pair.child, |it| _ = it.lineage.origins.remove(&own))?;
        }
        Ok(())
    }

    /// Gives a partition the placement and the TTL column of its parent, when it gets either.
    fn follow_options(&mut self, pair: &Pair<'_>) -> Result<(), PlanError> {
        let parent = &*pair.parent;
        if pair.old.is_none_or(|old| {
            old.descriptor.storage != parent.descriptor.storage || old.options != parent.options
        }) {
            let child = self.table_by_oid(pair.child)?;
            let mut table = Table::clone(&child);
            if is_placed_like(&child, parent) {
                copy_placement_options(&mut table, parent);
                if table.options != child.options {
                    self.catalog.put_table(table);
                }
            } else {
                self.early_locks.insert(pair.child);
                self.place_like(&mut table, parent)?;
                self.move_rows(child.descriptor.clone(), table)?;
            }
        }
        let (ttl, child) = (parent.option("ttl"), self.table_by_oid(pair.child)?);
        if ttl == pair.old.and_then(|it| it.option("ttl")) || ttl == child.option("ttl") {
            return Ok(());
        }
        self.early_locks.insert(pair.child);
        match ttl {
            Some(column) => self.set_options(pair.child, &[("ttl".to_owned(), column.to_owned())]),
            None => self.reset_options(pair.child, &["ttl".to_owned()]),
        }
    }

    /// Computes the bounds that shards check, wherever the command can have changed them.
    fn derive_bounds(&mut self, before: &Catalog) -> Result<(), PlanError> {
        let changed = self.changed_tables(before).into_iter();
        let changed =
            changed.filter(|it| !it.lineage.is_default() || !it.descriptor.bounds.is_empty());
        let mut tables = BTreeSet::from_iter(changed.map(|it| it.descriptor.oid));
        let defaults =
            self.regrouped(before).into_iter().filter_map(|it| self.catalog.default_partition(it));
        tables.extend(defaults.map(|it| it.descriptor.oid));
        let mut pending = VecDeque::from_iter(tables);
        while let Some(oid) = pending.pop_front() {
            let bounds = self.catalog.bounds_of(&*self.table_by_oid(oid)?)?;
            if self.set_bounds(oid, bounds)? {
                pending.extend(self.children_of(oid));
            }
        }
        Ok(())
    }

    /// Stores the bounds that shards check. Returns true if they have changed.
    pub(crate) fn set_bounds(&mut self, oid: Oid, bounds: Vec<Bound>) -> Result<bool, PlanError> {
        // Expressions have no equality of their own.
        if format!("{bounds:?}") == format!("{:?}", self.table_by_oid(oid)?.descriptor.bounds) {
            return Ok(false);
        }
        let mut table = self.next_locked(oid)?;
        Arc::make_mut(&mut table.descriptor).bounds = bounds;
        self.catalog.put_table(table);
        Ok(true)
    }

    /// Returns the tables that have gained or lost a child.
    pub(super) fn regrouped(&self, before: &Catalog) -> BTreeSet<Oid> {
        let mut parents = BTreeSet::new();
        for (_, old, new) in before.tables.changes(&self.catalog.tables) {
            let [old, new] = [old, new]
                .map(|it| BTreeSet::from_iter(it.into_iter().flat_map(|it| &it.lineage.parents)));
            parents.extend(old.symmetric_difference(&new).copied());
        }
        parents.retain(|it| self.catalog.tables.contains_key(it));
        parents
    }

    /// Checks what a partitioned table or a child cannot have.
    fn check_member(&self, table: &Table) -> Result<(), PlanError> {
        let below = self.catalog.descendants(table.descriptor.oid).into_iter().last();
        if self.catalog.ancestors(below.map_or(table, |it| it)).len() > ANCESTORS_MAX {
            let message = format!("a table can have at most {ANCESTORS_MAX} ancestors");
            return Err(PlanError::new(PlanErrorKind::State("54000"), message));
        }
        let mut triggers = table.triggers.iter().filter(|it| it.is_for_each_row);
        if let Some(trigger) = triggers.find(|it| it.old_table.is_some() || it.new_table.is_some())
        {
            return Err(PlanError::unsupported(
                format!(
                    "row trigger \"{}\" of \"{}\" cannot have transition tables",
                    trigger.name,
                    name(table)
                ),
                "Partitioned tables, partitions and children can have them in statement triggers.",
            ));
        }
        if !table.is_partitioned() {
            return Ok(());
        } else if table.own_checks().any(|it| table.no_inherit.contains(&it.oid)) {
            return Err(invalid_table(format!(
                "cannot add NO INHERIT constraint to partitioned table \"{}\"",
                name(table)
            )));
        } else if table.lineage.key_inputs().iter().any(|it| table.descriptor.columns[*it].dropped)
        {
            return Err(invalid_table(format!(
                "cannot drop a column of the partition key of relation \"{}\"",
                name(table)
            )));
        }
        super::indexes::check_unique_keys(table)
    }
}

/// Returns the kind and the name of an index, a foreign key or a trigger.
fn part_of(table: &Table, oid: Oid) -> Option<(&'static str, String)> {
    let descriptor = &table.descriptor;
    let primary = descriptor
        .primary_key_name
        .as_ref()
        .filter(|_| table.primary_key_oids.is_some_and(|it| it.1 == oid));
    let key = descriptor.foreign_keys.iter().find(|it| it.oid == oid).map(|it| &it.name);
    let index = descriptor.indexes.iter().find(|it| it.oid == oid);
    (primary.or(key).map(|name| ("constraint", name.clone())))
        .or_else(|| {
            index.map(|it| {
                (
                    if it.constraint || it.is_exclusion() { "constraint" } else { "index" },
                    it.name.clone(),
                )
            })
        })
        .or_else(|| {
            table.triggers.iter().find(|it| it.oid == oid).map(|it| ("trigger", it.name.clone()))
        })
}

fn is_placed_like(table: &Table, parent: &Table) -> bool {
    let (ours, theirs) = (&table.descriptor, &parent.descriptor);
    let key = theirs.shard_key().iter().map(|it| parent.position_in(table, *it));
    std::mem::discriminant(&ours.placement) == std::mem::discriminant(&theirs.placement)
        && ours.group() == theirs.group()
        && key.eq(ours.shard_key().iter().copied().map(Some))
        && table.option("split_at") == parent.option("split_at")
}

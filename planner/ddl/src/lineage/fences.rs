//! Raises the versions by which shards reject statements that were planned with an outdated family.
//!
//! A scan sends the version of its root, and a write by key only that of one partition.

use std::{collections::BTreeSet, sync::Arc};

use cortex_query_planner::{PlanError, PlanErrorKind, catalog::Catalog};
use cortex_shard_api::Oid;

use super::name;
use crate::{Ddl, Work};

impl Ddl<'_> {
    /// Runs after all other changes of versions, except those for publications.
    pub(crate) fn fence_families(&mut self, before: &Catalog) -> Result<(), PlanError> {
        for table in self.changed_tables(before).iter().filter(|it| it.is_partitioned()) {
            let oid = table.descriptor.oid;
            if self.has_new_version(before, oid) {
                let below = self.descendants_of(oid);
                if self.is_locked(oid) {
                    self.early_locks.extend(&below);
                }
                below.into_iter().try_for_each(|it| self.raise_version(before, it))?;
            }
        }
        let mut above = Vec::new();
        for parent in self.regrouped(before) {
            let ancestors = self.catalog.ancestors(&self.catalog.tables[&parent]);
            above.extend(ancestors.iter().rev().map(|it| it.descriptor.oid).chain([parent]));
        }
        above.iter().try_for_each(|it| self.raise_version(before, *it))?;
        // Statements lock a parent before its children, and the rows are verified under all locks.
        let mut locked = BTreeSet::new();
        let leading = self
            .work
            .iter()
            .map_while(|it| if let Work::Lock(table) = it { Some(table.oid) } else { None });
        let (leading, early) = (Vec::from_iter(leading), std::mem::take(&mut self.early_locks));
        locked.extend(
            leading.iter().copied().chain(above.iter().copied().filter(|it| self.is_locked(*it))),
        );
        let mut locks = |tables: Vec<Oid>| {
            let tables = tables
                .into_iter()
                .filter(|it| locked.insert(*it))
                .filter_map(|it| before.tables.get(&it));
            Vec::from_iter(tables.map(|it| Work::Lock(it.descriptor.clone())))
        };
        let (first, then) = (locks(above), locks(early.into_iter().collect()));
        self.work.splice(leading.len()..leading.len(), then);
        self.work.splice(0..0, first);
        self.check_publications(before)
    }

    fn has_new_version(&self, before: &Catalog, table: Oid) -> bool {
        let [old, new] =
            [before, &self.catalog].map(|it| it.tables.get(&table).map(|it| it.descriptor.version));
        old != new
    }

    fn raise_version(&mut self, before: &Catalog, table: Oid) -> Result<(), PlanError> {
        if self.has_new_version(before, table) {
            return Ok(());
        }
        self.edit_table(table, |it| Arc::make_mut(&mut it.descriptor).version += 1)
    }

    /// Partitions are published under their own names, with their own filters and column lists.
    fn check_publications(&self, before: &Catalog) -> Result<(), PlanError> {
        if self.catalog.publications.is_empty() {
            return Ok(());
        }
        let tables = match before.publications.is_same(&self.catalog.publications) {
            true => self.changed_tables(before),
            false => {
                self.catalog.tables.values().filter(|it| it.is_partitioned()).cloned().collect()
            }
        };
        let database = self.catalog.current_database();
        for table in tables.iter().filter(|it| it.is_partitioned()) {
            let mut via_root = self
                .catalog
                .publications
                .values()
                .filter(|it| it.is_via_root && !it.is_sync && it.database == database);
            let is_sync =
                |oid: &Oid| self.catalog.publications.get(oid).is_some_and(|it| it.is_sync);
            if let Some(publication) = via_root
                .find(|it| self.catalog.is_publishable(table) && self.catalog.publishes(it, table))
            {
                return Err(PlanError::unsupported(
                    format!(
                        "publication \"{}\" cannot have partitioned table \"{}\" with publish_via_partition_root",
                        publication.name,
                        name(table)
                    ),
                    "Turn the option off, so that the partitions are published under their own names.",
                ));
            } else if table
                .replication
                .members
                .iter()
                .filter(|it| !is_sync(&it.publication))
                .any(|it| it.filter.is_some() || it.columns.is_some())
            {
                let message = format!(
                    "cannot use a WHERE clause or a column list for partitioned table \"{}\"",
                    name(table)
                );
                return Err(PlanError::new(PlanErrorKind::InvalidParameterValue, message)
                    .with_hint("Add its partitions to the publication instead."));
            }
        }
        Ok(())
    }
}

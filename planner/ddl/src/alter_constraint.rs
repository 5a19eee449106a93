//! Plans ADD and DROP CONSTRAINT on existing tables.

use std::sync::Arc;

use cortex_catalog::{ConstraintProperties, IndexProperties, publications::ReplicaIdentity};
use cortex_query_planner::{
    PlanError, PlanErrorKind,
    catalog::{Deferral, Table},
};
use cortex_shard_api::{
    Oid,
    cross_shard::crosses_shards,
    descriptor::{IndexDescriptor, Placement},
};
use cortex_sql_parser::ddl::{
    ConstraintDefinition, ConstraintKind, KeyColumns, SourceExpr, Triggers,
};

use super::{Ddl, DefaultShardBy, Work, cross_shard::check_keys, domain::is_of_domain};

impl Ddl<'_> {
    pub(crate) fn add_constraint(
        &mut self,
        oid: Oid,
        definition: &ConstraintDefinition,
    ) -> Result<(), PlanError> {
        let name = definition.name.as_deref();
        match &definition.kind {
            ConstraintKind::PrimaryKey(key) => self.add_primary_key(oid, name, key),
            ConstraintKind::Unique { key, deferral } => {
                self.add_unique_to(oid, name, key, *deferral)
            }
            ConstraintKind::Check { expr, no_inherit } => {
                self.add_check_to(oid, name, expr, *no_inherit)
            }
            ConstraintKind::Exclude { index, operators, deferral } => self
                .add_with_index(oid, |ddl, table| {
                    ddl.add_exclusion(table, name, (index, operators), *deferral)
                }),
            ConstraintKind::NotEnforced(kind) => {
                self.skip_foreign_key(&*self.table_by_oid(oid)?, definition, kind)
            }
            ConstraintKind::ForeignKey { .. } => self.add_foreign_key_to(oid, definition, true),
            ConstraintKind::UsingIndex { index, primary, deferral } => {
                self.add_using_index(oid, name, index, *primary, *deferral)
            }
        }
    }

    /// Adds a NOT VALID constraint, which applies only to later writes.
    pub(crate) fn add_not_valid(
        &mut self,
        oid: Oid,
        definition: &ConstraintDefinition,
    ) -> Result<(), PlanError> {
        let ConstraintKind::Check { expr, no_inherit } = &definition.kind else {
            return self.add_foreign_key_to(oid, definition, false);
        };
        let mut table = self.next_version(oid)?;
        let position = self.add_check(&mut table, definition.name.as_deref(), expr, *no_inherit)?;
        table.not_valid.insert(table.descriptor.checks[position].oid);
        self.catalog.put_table(table);
        Ok(())
    }

    fn add_unique_to(
        &mut self,
        oid: Oid,
        name: Option<&str>,
        key: &KeyColumns,
        deferral: Option<Deferral>,
    ) -> Result<(), PlanError> {
        self.add_with_index(oid, |ddl, table| ddl.add_unique(table, name, key, deferral))
    }

    /// Adds a constraint, and builds the index whose position `add` returns.
    fn add_with_index(
        &mut self,
        oid: Oid,
        add: impl FnOnce(&mut Self, &mut Table) -> Result<usize, PlanError>,
    ) -> Result<(), PlanError> {
        let mut table = self.next_version(oid)?;
        let index = add(self, &mut table)?;
        self.settle_keys(&mut table)?;
        self.work.push(Work::BuildIndex { table: table.descriptor.clone(), index });
        self.catalog.put_table(table);
        Ok(())
    }

    /// Adds a primary key. The row keys change, so the table is rewritten.
    fn add_primary_key(
        &mut self,
        oid: Oid,
        name: Option<&str>,
        key: &KeyColumns,
    ) -> Result<(), PlanError> {
        let mut table = self.next_version(oid)?;
        let from = table.descriptor.clone();
        let nullable: Vec<usize> = key
            .columns
            .iter()
            .filter_map(|name| table.descriptor.column(name))
            .filter(|position| !table.descriptor.columns[*position].not_null)
            .collect();
        self.set_primary_key(&mut table, name, key)?;
        for position in nullable {
            self.verify_not_null(&table, position);
        }
        let home = matches!(table.descriptor.placement, Placement::Home(_));
        if home
            && table.option("shard_by").is_none()
            && self.env.default_shard_by == DefaultShardBy::PrimaryKey
            && table.descriptor.referenced_by.is_empty()
        {
            self.place(&mut table)?;
            if !matches!(table.descriptor.placement, Placement::Home(_)) {
                return self.move_rows(from, table);
            }
        }
        check_keys(&table.descriptor)?;
        self.move_storage(&mut table)?;
        self.work.push(Work::Rewrite { from, to: table.descriptor.clone() });
        self.catalog.put_table(table);
        Ok(())
    }

    pub(crate) fn add_check_to(
        &mut self,
        oid: Oid,
        name: Option<&str>,
        check: &SourceExpr,
        no_inherit: bool,
    ) -> Result<(), PlanError> {
        let mut table = self.next_version(oid)?;
        let position = self.add_check(&mut table, name, check, no_inherit)?;
        self.verify_check(&table, position);
        self.catalog.put_table(table);
        Ok(())
    }

    fn add_foreign_key_to(
        &mut self,
        oid: Oid,
        definition: &ConstraintDefinition,
        is_valid: bool,
    ) -> Result<(), PlanError> {
        let mut table = self.next_version(oid)?;
        let position = self.add_foreign_key(&mut table, definition)?;
        let key = table.descriptor.foreign_keys[position].clone();
        if !is_valid {
            table.not_valid.insert(key.oid);
        }
        if key.parent != oid {
            let parent = self.table_by_oid(key.parent)?;
            self.work.push(Work::Lock(parent.descriptor.clone()));
        }
        self.catalog.put_table(table.clone());
        self.catalog.refresh_referenced_by(key.parent);
        self.follow_foreign_keys(oid)?;
        if self.foreign_key_fits(&self.table_by_oid(oid)?.descriptor, &key).is_err() {
            self.bring_family_home(oid)?;
        }
        let table = self.table_by_oid(oid)?;
        self.check_foreign_key(&table.descriptor, &key)?;
        self.verify_foreign_key(&table, position)
    }

    fn add_using_index(
        &mut self,
        oid: Oid,
        name: Option<&str>,
        index: &str,
        primary: bool,
        deferral: Option<Deferral>,
    ) -> Result<(), PlanError> {
        let table = self.table_by_oid(oid)?;
        let position = {
            let named = |other: &IndexDescriptor| !other.is_internal() && other.name == index;
            table.descriptor.indexes.iter().position(named)
        };
        let Some(position) = position else {
            return Err(PlanError::new(
                PlanErrorKind::UndefinedObject,
                format!("index \"{index}\" does not exist"),
            ));
        };
        let found = &table.descriptor.indexes[position];
        let is_plain = found.unique && !found.constraint;
        let plain = found.plain_columns().filter(|_| is_plain);
        let has_default_order = !found.columns.iter().any(|it| it.descending || it.nulls_first)
            && (0..found.columns.len()).all(|it| table.operator_class(found.oid, it).is_none())
            && !table.index_collations.contains_key(&found.oid);
        let Some(plain) = plain.filter(|_| has_default_order) else {
            return Err(PlanError::new(
                PlanErrorKind::WrongObjectType,
                format!("\"{index}\" is not a plain unique index"),
            )
            .with_detail("Cannot create a primary key or unique constraint using such an index."));
        };
        let name_of = |position: &usize| table.descriptor.columns[*position].name.clone();
        let key = KeyColumns {
            columns: plain.iter().map(name_of).collect(),
            included: table.included_in(found.oid).iter().map(name_of).collect(),
            nulls_not_distinct: found.nulls_not_distinct,
            parameters: table.storage_parameters(found.oid),
            tablespace: table.hints.tablespaces.get(&found.oid).cloned(),
        };
        let name = name.unwrap_or(index);
        if name != index {
            self.check_relation_free(&table, name)?;
        }
        if primary || deferral.is_some() {
            // Neither has the entries of a unique index.
            let mut without = Table::clone(&table);
            without.remove_index(position);
            self.catalog.put_table(without);
            if !primary {
                return self.add_unique_to(oid, Some(name), &key, deferral);
            }
            self.add_primary_key(oid, Some(name), &key)?;
            let mut new = Table::clone(&*self.table_by_oid(oid)?);
            if let Some((_, index)) = new.primary_key_oids
                && new.replication.identity == ReplicaIdentity::Index(found.oid)
            {
                new.replication.identity = ReplicaIdentity::Index(index);
                self.catalog.put_table(new);
            }
            return Ok(());
        }
        let mut table = self.next_version(oid)?;
        self.check_constraint_name(&table, name)?;
        Arc::make_mut(&mut table.descriptor).indexes[position].constraint = true;
        table.unique_constraints.push((self.catalog.ids.oid()?, name.to_owned(), position));
        self.catalog.put_table(table);
        if name != index {
            self.rename_index(oid, Some(position), name)?;
        }
        Ok(())
    }

    pub(crate) fn drop_constraint(
        &mut self,
        oid: Oid,
        name: &str,
        if_exists: bool,
        cascade: bool,
    ) -> Result<(), PlanError> {
        let table = self.table_by_oid(oid)?;
        let descriptor = &table.descriptor;
        if descriptor.primary_key_name.as_deref() == Some(name) {
            return self.drop_primary_key(&table, cascade);
        }
        if let Some((_, _, index)) = table.unique_constraints.iter().find(|(_, n, _)| n == name) {
            let index = *index;
            self.check_unreferenced_index(&table, index, cascade)?;
            let mut table = Table::clone(&*self.table_by_oid(oid)?);
            table.remove_index(index);
            self.catalog.put_table(table);
            return Ok(());
        }
        if let Some(position) =
            descriptor.checks.iter().position(|check| check.name == name && !is_of_domain(check))
        {
            let mut table = self.next_version(oid)?;
            let check = Arc::make_mut(&mut table.descriptor).checks.remove(position);
            table.set_constraint_properties(check.oid, ConstraintProperties::default());
            table.check_sql.remove(position);
            self.catalog.put_table(table);
            return Ok(());
        }
        if let Some(key) = descriptor.foreign_keys.iter().find(|key| key.name == name) {
            return self.remove_foreign_key(oid, key.oid);
        }
        let message =
            format!("constraint \"{name}\" of relation \"{}\" does not exist", descriptor.name);
        if if_exists {
            self.notice("00000", format!("{message}, skipping"));
            return Ok(());
        }
        Err(PlanError::new(PlanErrorKind::UndefinedObject, message))
    }

    fn drop_primary_key(&mut self, table: &Table, cascade: bool) -> Result<(), PlanError> {
        let oid = table.descriptor.oid;
        self.check_unreferenced_key(table, cascade)?;
        let mut table = self.next_version(oid)?;
        let from = table.descriptor.clone();
        let descriptor = Arc::make_mut(&mut table.descriptor);
        descriptor.primary_key.clear();
        descriptor.primary_key_name = None;
        if let Some((_, index)) = table.primary_key_oids.take() {
            table.set_index_properties(index, IndexProperties::default());
        }
        let by_default = table.option("shard_by").is_none()
            && matches!(table.descriptor.placement, Placement::Hash { .. });
        if by_default {
            // The table was sharded by the key being dropped.
            let home = self.home_of(&table)?;
            Arc::make_mut(&mut table.descriptor).placement = Placement::Home(home);
            return self.move_rows(from, table);
        }
        self.move_storage(&mut table)?;
        self.work.push(Work::Rewrite { from, to: table.descriptor.clone() });
        self.catalog.put_table(table);
        Ok(())
    }

    pub(crate) fn rename_constraint(
        &mut self,
        oid: Oid,
        name: &str,
        to: &str,
    ) -> Result<(), PlanError> {
        let mut table = self.next_version(oid)?;
        if table.descriptor.primary_key_name.as_deref() == Some(name) {
            self.check_relation_free(&table, to)?;
            return self.rename_index(oid, None, to);
        }
        if let Some((_, _, index)) = table.unique_constraints.iter().find(|(_, n, _)| n == name) {
            self.check_relation_free(&table, to)?;
            return self.rename_index(oid, Some(*index), to);
        }
        self.check_constraint_name(&table, to)?;
        let descriptor = Arc::make_mut(&mut table.descriptor);
        if let Some(check) =
            descriptor.checks.iter_mut().find(|check| check.name == name && !is_of_domain(check))
        {
            check.name = to.to_owned();
        } else if let Some(key) = descriptor.foreign_keys.iter_mut().find(|key| key.name == name) {
            key.name = to.to_owned();
        } else {
            return Err(PlanError::new(
                PlanErrorKind::UndefinedObject,
                format!("constraint \"{name}\" for table \"{}\" does not exist", descriptor.name),
            ));
        }
        self.catalog.put_table(table);
        Ok(())
    }

    fn check_relation_free(&self, table: &Table, name: &str) -> Result<(), PlanError> {
        if self.catalog.names.contains_key(&(table.schema, name.to_owned())) {
            return Err(PlanError::new(
                PlanErrorKind::DuplicateTable,
                format!("relation \"{name}\" already exists"),
            ));
        }
        self.check_constraint_name(table, name)
    }

    /// Sets when a foreign key is checked. Shards need no update, because each write carries the
    /// mode.
    pub(crate) fn set_deferral(
        &mut self,
        oid: Oid,
        name: &str,
        deferral: Option<Deferral>,
    ) -> Result<(), PlanError> {
        let mut table = Table::clone(&*self.table_by_oid(oid)?);
        let key = table.descriptor.foreign_keys.iter().find(|key| key.name == name);
        let Some(key) = key.map(|key| key.oid) else {
            self.check_has_constraint(oid, name)?;
            return Err(PlanError::new(
                PlanErrorKind::WrongObjectType,
                format!(
                    "constraint \"{name}\" of relation \"{}\" is not a foreign key constraint",
                    table.descriptor.name
                ),
            ));
        };
        table.deferrable.remove(&key);
        table.deferrable.extend(deferral.map(|deferral| (key, deferral)));
        self.catalog.put_table(table);
        Ok(())
    }

    /// PostgreSQL checks foreign keys with triggers, which tools disable to load tables in any
    /// order.
    pub(crate) fn set_triggers(
        &mut self,
        oid: Oid,
        which: &Triggers,
        enabled: bool,
    ) -> Result<(), PlanError> {
        use cortex_query_planner::catalog::triggers::TriggerMode;
        self.set_trigger_mode(
            oid,
            which,
            if enabled { TriggerMode::Origin } else { TriggerMode::Disabled },
        )?;
        if matches!(which, Triggers::All) {
            self.catalog.put_table(Table {
                triggers_disabled: !enabled,
                ..Table::clone(&*self.table_by_oid(oid)?)
            });
        }
        Ok(())
    }

    /// Validates the rows that predate a NOT VALID constraint.
    pub(crate) fn validate_constraint(&mut self, oid: Oid, name: &str) -> Result<(), PlanError> {
        self.check_has_constraint(oid, name)?;
        let mut table = Table::clone(&*self.table_by_oid(oid)?);
        let descriptor = table.descriptor.clone();
        let mut is_due = |other: &str, oid: Oid| other == name && table.not_valid.remove(&oid);
        if let Some(position) = descriptor.checks.iter().position(|it| is_due(&it.name, it.oid)) {
            self.verify_check(&table, position);
        } else if let Some(position) = descriptor.foreign_keys.iter().position(|it| it.name == name)
            && let key = &descriptor.foreign_keys[position]
            && let parent = self.table_by_oid(key.parent)?
            // A forced promotion or an unordered commit can break a valid key across shards.
            && (is_due(name, key.oid) || crosses_shards(&descriptor, key, &parent.descriptor))
        {
            self.verify_foreign_key(&table, position)?;
        } else {
            // A new version of the table would wait for its readers.
            return Ok(());
        }
        self.catalog.put_table(table);
        Ok(())
    }

    fn check_has_constraint(&self, oid: Oid, name: &str) -> Result<(), PlanError> {
        let table = self.table_by_oid(oid)?;
        if table.constraint_names().contains(&name) {
            return Ok(());
        }
        Err(PlanError::new(
            PlanErrorKind::UndefinedObject,
            format!(
                "constraint \"{name}\" of relation \"{}\" does not exist",
                table.descriptor.name
            ),
        ))
    }
}

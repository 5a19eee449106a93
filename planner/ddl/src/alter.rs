//! Plans ALTER TABLE and ALTER of other relations: resolves the object, then applies each action.

use std::{collections::BTreeMap, sync::Arc};

use cortex_functions::scalar;
use cortex_query_planner::{
    PlanError, PlanErrorKind,
    catalog::{Schema, Sequence, Table, View, dependencies::Object, edit::TEMPORARY_SCHEMA},
};
use cortex_shard_api::{
    Datum, Oid, ScalarExpr,
    cross_shard::crosses_shards,
    descriptor::{ForeignKeyDescriptor, Placement, TableDescriptor},
};
use cortex_sql_parser::ddl::{
    AlterAction, AlterTable, ColumnDefinition, ConstraintKind, ObjectKind, QualifiedName,
    lineage::LineageChange,
};

use super::{
    Ddl, Work,
    alter_column::TypeChanges,
    constraint::columns_of,
    cross_shard::{check_keys, check_local_keys},
    placement::{check_options, is_of_placement, is_same_kind, same_columns},
    table::column_position,
    vector_index::{check_metric, names_column},
};

impl Ddl<'_> {
    pub(crate) fn alter(&mut self, command: &AlterTable) -> Result<(), PlanError> {
        if command.kind == ObjectKind::Schema {
            return self.schema_owner(&command.name.name, &command.actions);
        }
        let oid = match self.lookup(&command.name) {
            Ok(Some(oid)) => oid,
            Ok(None) if command.if_exists => {
                self.notice(
                    "00000",
                    format!("relation \"{}\" does not exist, skipping", command.name.name),
                );
                return Ok(());
            }
            Ok(None) => return Err(super::undefined_relation(&command.name)),
            Err(error) => return Err(error),
        };
        let kind = self.kind_of(oid);
        // PostgreSQL lets ALTER INDEX rename any relation.
        let renames = command.kind == ObjectKind::Index
            && matches!(command.actions[..], [AlterAction::RenameTo(_)]);
        if command.kind != ObjectKind::Table && command.kind != kind && !renames {
            let article = if command.kind == ObjectKind::Index { "an" } else { "a" };
            return Err(PlanError::new(
                PlanErrorKind::WrongObjectType,
                format!("\"{}\" is not {article} {}", command.name.name, command.kind.word()),
            ));
        }
        if matches!(kind, ObjectKind::Table | ObjectKind::MaterializedView) {
            let table = self.table_by_oid(oid)?;
            self.only = command.is_only.then_some(oid);
            // ATTACH locks the parent only after it has scanned the new partition.
            let attaches =
                matches!(command.actions[..], [AlterAction::Lineage(LineageChange::Attach(..))]);
            if !attaches && !self.only_validates(&table, &command.actions) {
                self.work.push(Work::Lock(table.descriptor.clone()));
            }
        }
        // Both ends of a foreign key may change in one statement, so it is checked at the end.
        let (mut converted, mut type_changes) =
            (BTreeMap::<Oid, Vec<usize>>::new(), BTreeMap::new());
        for action in in_passes(&command.actions) {
            if !matches!(action, AlterAction::SetType { .. }) {
                type_changes.clear();
            }
            for oid in self.altered_members(oid, action)? {
                let before = self.catalog.tables.get(&oid).cloned();
                self.alter_action(oid, kind, action, type_changes.entry(oid).or_default())?;
                let Some(before) = before else { continue };
                self.pass_to_children(&before, action)?;
                if let AlterAction::SetType { column, .. } = action
                    && self.table_by_oid(oid)?.descriptor.storage != before.descriptor.storage
                {
                    converted.entry(oid).or_default().extend(before.descriptor.column(column));
                }
            }
        }
        if converted.is_empty() {
            return Ok(());
        }
        self.catalog.drop_unused_groups();
        converted.iter().try_for_each(|(oid, columns)| self.revalidate_foreign_keys(*oid, columns))
    }

    /// True if the actions can run beside writers. Those already enforce a NOT VALID constraint, so
    /// one snapshot of each shard decides, unless a referenced row may be read from another shard.
    fn only_validates(&self, table: &Table, actions: &[AlterAction]) -> bool {
        let is_remote = |key: &ForeignKeyDescriptor| {
            self.catalog.tables.get(&key.parent).map(|it| &it.descriptor).is_some_and(|parent| {
                parent.primary_copy().is_some() || crosses_shards(&table.descriptor, key, parent)
            })
        };
        let keys = || table.descriptor.foreign_keys.iter();
        actions.iter().all(|action| match action {
            AlterAction::ValidateConstraint { name, .. } => {
                !keys().any(|key| key.name == *name && is_remote(key))
            }
            _ => false,
        })
    }

    fn alter_action(
        &mut self,
        oid: Oid,
        kind: ObjectKind,
        action: &AlterAction,
        type_changes: &mut Option<TypeChanges>,
    ) -> Result<(), PlanError> {
        match action {
            AlterAction::RenameTo(to) => return self.rename(oid, to),
            AlterAction::OwnerTo(role) => return self.set_owner(oid, role),
            AlterAction::Lineage(change) => return self.change_lineage(oid, kind, change),
            AlterAction::SetSchema(schema) => {
                let from =
                    cortex_query_planner::catalog::deparse::relation_parts(&self.catalog, oid);
                if schema == TEMPORARY_SCHEMA || from.is_some_and(|it| self.is_temporary(it.0)) {
                    let message = "cannot move objects into or out of temporary schemas";
                    return Err(PlanError::new(PlanErrorKind::Unsupported, message));
                }
                return self.set_schema(oid, kind, schema);
            }
            AlterAction::RenameColumn { name, to } if kind == ObjectKind::View => {
                return self.rename_view_column(oid, name, to);
            }
            AlterAction::AddColumn { .. }
            | AlterAction::DropColumn { .. }
            | AlterAction::SetNotNull { .. }
            | AlterAction::SetType { .. }
            | AlterAction::AddConstraint { .. }
            | AlterAction::DropConstraint { .. }
                if kind != ObjectKind::Table =>
            {
                let name =
                    cortex_query_planner::catalog::deparse::relation_name(&self.catalog, oid);
                let message = format!("ALTER action cannot be performed on relation \"{name}\"");
                return Err(PlanError::new(PlanErrorKind::WrongObjectType, message)
                    .with_detail("This operation is supported only for tables."));
            }
            AlterAction::RenameColumn { name, to } if kind == ObjectKind::MaterializedView => {
                return self.rename_column(oid, name, to);
            }
            AlterAction::SetOptions(options) if kind == ObjectKind::View => {
                return self.set_view_options(
                    oid,
                    options.iter().map(|(name, value)| (&**name, Some(&**value))),
                );
            }
            AlterAction::ResetOptions(names) if kind == ObjectKind::View => {
                return self.set_view_options(oid, names.iter().map(|name| (&**name, None)));
            }
            AlterAction::SetOptions(options) if kind == ObjectKind::Index => {
                let options = options.iter().map(|(name, value)| (&**name, Some(&**value)));
                return self.set_index_parameters(oid, options);
            }
            AlterAction::ResetOptions(names) if kind == ObjectKind::Index => {
                return self.set_index_parameters(oid, names.iter().map(|name| (&**name, None)));
            }
            AlterAction::SetLogged(is_logged) if kind == ObjectKind::Sequence => {
                return self.set_logged(oid, *is_logged);
            }
            AlterAction::SetStatistics { .. }
            | AlterAction::SetTablespace(_)
            | AlterAction::AlreadySo
                if matches!(kind, ObjectKind::Index | ObjectKind::MaterializedView) => {}
            AlterAction::ReplicaIdentity(_)
            | AlterAction::ClusterOn(_)
            | AlterAction::SetStorage { .. }
            | AlterAction::SetDistinct { .. }
            | AlterAction::SetHints { .. }
                if kind == ObjectKind::MaterializedView => {}
            AlterAction::ReplicaIdentity(_) if kind != ObjectKind::Table => {
                let name =
                    cortex_query_planner::catalog::deparse::relation_name(&self.catalog, oid);
                let message = format!(
                    "ALTER action REPLICA IDENTITY cannot be performed on relation \"{name}\""
                );
                let plural = if kind == ObjectKind::Index { "es" } else { "s" };
                return Err(PlanError::new(PlanErrorKind::WrongObjectType, message).with_detail(
                    format!("This operation is not supported for {}{plural}.", kind.word()),
                ));
            }
            _ if kind != ObjectKind::Table => {
                let article = if kind == ObjectKind::Index { "an" } else { "a" };
                return Err(PlanError::unsupported(
                    format!("this change of {article} {} is not supported", kind.word()),
                    "Drop it and create it again.",
                ));
            }
            _ => {}
        }
        match action {
            AlterAction::AddColumn { column, if_not_exists } => {
                self.add_column(oid, column, *if_not_exists)
            }
            AlterAction::DropColumn { name, if_exists, cascade } => {
                self.drop_column(oid, name, *if_exists, *cascade)
            }
            AlterAction::RenameColumn { name, to } => self.rename_column(oid, name, to),
            AlterAction::RenameConstraint { name, to } => self.rename_constraint(oid, name, to),
            AlterAction::SetDefault { column, default } => {
                self.set_default(oid, column, default.as_ref())
            }
            AlterAction::SetNotNull { column, not_null } => {
                self.set_not_null(oid, column, *not_null)
            }
            AlterAction::SetType { column, ty, named_type, collation, named_collation, using } => {
                let (ty, domain) = match named_type {
                    Some(named) => self.named_type(named)?,
                    None => (*ty, None),
                };
                let collation = self.written_collation(*collation, named_collation.as_ref())?;
                let collation = self.column_collation(ty.ty, domain, collation)?;
                self.set_type(oid, column, (ty, domain, collation), using.as_ref(), type_changes)
            }
            AlterAction::SetHints { column, hints } => self.set_hints(oid, column, hints),
            AlterAction::SetDistinct { column } | AlterAction::SetStorage { column } => {
                self.set_hints(oid, column, &[])
            }
            AlterAction::AddIdentity { column, identity, options } => {
                self.add_identity(oid, column, *identity, options)
            }
            AlterAction::SetIdentity { column, identity, options } => {
                self.set_identity(oid, column, *identity, options)
            }
            AlterAction::DropIdentity { column, if_exists } => {
                self.drop_identity(oid, column, *if_exists)
            }
            AlterAction::DropExpression { column, if_exists } => {
                self.drop_expression(oid, column, *if_exists)
            }
            AlterAction::SetStatistics { column, target } => {
                self.set_statistics(oid, column, *target)
            }
            AlterAction::SetLogged(is_logged) => self.set_logged(oid, *is_logged),
            AlterAction::ReplicaIdentity(identity) => self.set_replica_identity(oid, identity),
            AlterAction::ClusterOn(index) => self.cluster_on(oid, index.as_deref()),
            AlterAction::SetTablespace(name) => self.set_tablespace(oid, name),
            AlterAction::AlreadySo => Ok(()),
            AlterAction::SetRowSecurity(is_on) => {
                self.edit_row_security(oid, |it| it.is_enabled = *is_on)
            }
            AlterAction::ForceRowSecurity(is_on) => {
                self.edit_row_security(oid, |it| it.is_forced = *is_on)
            }
            AlterAction::AddNotValid { constraint } => self.add_not_valid(oid, constraint),
            AlterAction::AddConstraint { constraint } => self.add_constraint(oid, constraint),
            AlterAction::DropConstraint { name, if_exists, cascade } => {
                self.drop_constraint(oid, name, *if_exists, *cascade)
            }
            AlterAction::ValidateConstraint { name } => self.validate_constraint(oid, name),
            AlterAction::SetTriggers { which, enabled } => self.set_triggers(oid, which, *enabled),
            AlterAction::SetTriggerMode { name, mode } => self.set_trigger_mode(
                oid,
                &cortex_sql_parser::ddl::Triggers::Named(name.clone()),
                *mode,
            ),
            AlterAction::AlterConstraint { name, deferral } => {
                self.set_deferral(oid, name, *deferral)
            }
            AlterAction::SetOptions(options) => self.set_options(oid, options),
            AlterAction::BringFamilyHome => self.undistribute_family(oid),
            AlterAction::ResetOptions(names) => self.reset_options(oid, names),
            AlterAction::RenameTo(_)
            | AlterAction::OwnerTo(_)
            | AlterAction::SetSchema(_)
            | AlterAction::Lineage(_) => Ok(()),
        }
    }

    /// Returns a copy of a table with its version incremented.
    pub(crate) fn next_version(&self, oid: Oid) -> Result<Table, PlanError> {
        let mut table = Table::clone(&*self.table_by_oid(oid)?);
        Arc::make_mut(&mut table.descriptor).version += 1;
        Ok(table)
    }

    fn add_column(
        &mut self,
        oid: Oid,
        column: &ColumnDefinition,
        if_not_exists: bool,
    ) -> Result<(), PlanError> {
        let mut table = self.next_version(oid)?;
        if if_not_exists && table.descriptor.column(&column.name).is_some() {
            self.notice(
                "42701",
                format!(
                    "column \"{}\" of relation \"{}\" already exists, skipping",
                    column.name, table.descriptor.name
                ),
            );
            return Ok(());
        }
        let from = table.descriptor.clone();
        let settled = self.settle_types(vec![column.clone()])?;
        let column = &settled[0];
        let position = self.append_column(&mut table, column)?;
        self.add_generated(&mut table, &settled)?;
        self.fill_new_column(from, table, position)?;
        column.constraints.iter().try_for_each(|it| self.add_constraint(oid, it))
    }

    /// Stores a table with a new last column, and gives the existing rows their values.
    pub(crate) fn fill_new_column(
        &mut self,
        from: Arc<TableDescriptor>,
        mut table: Table,
        position: usize,
    ) -> Result<(), PlanError> {
        self.add_domain_checks(&mut table);
        let (ty, domain) = (table.descriptor.columns[position].ty, table.columns[position].domain);
        let not_null = table.descriptor.columns[position].not_null;
        let default = table.columns[position].default.as_ref().map(|default| default.expr.clone());
        let default = table.descriptor.generation(position).cloned().or(default);
        let missing = match &default {
            None => Some(Datum::Null),
            Some(expr) => scalar::fold(expr, self.env.eval).transpose()?,
        };
        // A value outside of the domain is an error only if there are rows, so they are rewritten.
        let missing = missing.filter(|value| self.satisfies_domain(domain, value, ty));
        match (missing, default) {
            (Some(missing), _) => {
                let is_null = matches!(missing, Datum::Null);
                Arc::make_mut(&mut table.descriptor).columns[position].missing = missing;
                if not_null && is_null {
                    // Existing rows read NULL. Check for them while the column is still nullable,
                    // or the optimizer would assume that there are none.
                    let descriptor = Arc::make_mut(&mut table.descriptor);
                    descriptor.columns[position].not_null = false;
                    self.catalog.put_table(table.clone());
                    self.verify_not_null(&table, position);
                    let descriptor = Arc::make_mut(&mut table.descriptor);
                    descriptor.columns[position].not_null = true;
                }
                self.catalog.put_table(table);
            }
            // Each row has a value of its own: nextval, random().
            (None, default) => {
                self.move_storage(&mut table)?;
                let mut columns = same_columns(&from).to_vec();
                let null = ScalarExpr::Literal { value: Datum::Null, ty };
                columns.push(default.unwrap_or(null));
                self.work.push(Work::Convert {
                    from,
                    to: table.descriptor.clone(),
                    columns: columns.into(),
                });
                self.catalog.put_table(table);
            }
        }
        Ok(())
    }

    pub(crate) fn drop_column(
        &mut self,
        oid: Oid,
        name: &str,
        if_exists: bool,
        cascade: bool,
    ) -> Result<(), PlanError> {
        let table = self.table_by_oid(oid)?;
        let Some(position) = table.descriptor.column(name) else {
            let message = format!(
                "column \"{name}\" of relation \"{}\" does not exist",
                table.descriptor.name
            );
            if if_exists {
                self.notice("00000", format!("{message}, skipping"));
                return Ok(());
            }
            return Err(PlanError::new(PlanErrorKind::UndefinedColumn, message));
        };
        if table.descriptor.shard_key().contains(&position)
            && (table.option("shard_by").is_some()
                || !table.descriptor.primary_key.contains(&position))
        {
            return Err(PlanError::unsupported(
                format!("cannot drop column \"{name}\": it is the shard key"),
                "Change the table first: ALTER TABLE ... SET (shard_by = ...).",
            ));
        }
        if table.descriptor.ttl == Some(position) {
            return Err(PlanError::unsupported(
                format!("cannot drop column \"{name}\": it is the table's TTL column"),
                "Reset the parameter first: ALTER TABLE ... RESET (ttl).",
            ));
        }
        self.drop_with_dependents(&[Object::Column(oid, position)], cascade)?;
        self.drop_uses(oid, position, cascade)?;
        let mut table = self.next_version(oid)?;
        self.remove_statistics(&mut table, |it| it.used_columns().contains(&position));
        let descriptor = Arc::make_mut(&mut table.descriptor);
        descriptor.generated.retain(|generated| generated.column != position);
        let column = &mut descriptor.columns[position];
        column.name = format!("........pg.dropped.{}........", position + 1);
        column.dropped = true;
        column.not_null = false;
        table.columns[position] = Default::default();
        self.catalog.put_table(table);
        let comments = self.catalog.comment_keys(oid).into_iter();
        for key in comments.filter(|key| key.column == position as i32 + 1) {
            self.catalog.comments.remove(&key);
        }
        Ok(())
    }

    /// Drops the indexes and constraints on the column. Foreign keys of other tables need CASCADE.
    fn drop_uses(&mut self, oid: Oid, position: usize, cascade: bool) -> Result<(), PlanError> {
        let table = self.table_by_oid(oid)?;
        let primary_key = table.primary_key_oids.map(|(_, index)| index);
        let included = primary_key.map(|index| table.included_in(index)).unwrap_or_default();
        if (table.descriptor.primary_key.contains(&position) || included.contains(&position))
            && let Some(name) = table.descriptor.primary_key_name.clone()
        {
            self.drop_constraint(oid, &name, false, cascade)?;
        }
        loop {
            let table = self.table_by_oid(oid)?;
            let mut indexes = table.descriptor.indexes.iter();
            let index = indexes.position(|index| {
                names_column(&table, index, position)
                    || table.included_in(index.oid).contains(&position)
            });
            let Some(index) = index else { break };
            self.check_unreferenced_index(&table, index, cascade)?;
            let mut table = Table::clone(&*self.table_by_oid(oid)?);
            table.remove_index(index);
            self.catalog.put_table(table);
        }
        let table = self.table_by_oid(oid)?;
        let keys: Vec<Oid> = table
            .descriptor
            .foreign_keys
            .iter()
            .filter(|key| key.columns.contains(&position))
            .map(|key| key.oid)
            .collect();
        for key in keys {
            self.remove_foreign_key(oid, key)?;
        }
        let mut table = Table::clone(&*self.table_by_oid(oid)?);
        let uses = |expr: &ScalarExpr| {
            let mut used = std::collections::BTreeSet::new();
            columns_of(expr, &mut used);
            used.contains(&position)
        };
        let keep: Vec<bool> =
            table.descriptor.checks.iter().map(|check| !uses(&check.expr)).collect();
        let mut kept = keep.iter();
        Arc::make_mut(&mut table.descriptor)
            .checks
            .retain(|_| kept.next().copied().unwrap_or(true));
        let mut kept = keep.iter();
        table.check_sql.retain(|_| kept.next().copied().unwrap_or(true));
        self.catalog.put_table(table);
        Ok(())
    }

    fn rename_column(&mut self, oid: Oid, name: &str, to: &str) -> Result<(), PlanError> {
        let mut table = self.next_version(oid)?;
        let position = column_position(&table, name)?;
        if table.descriptor.column(to).is_some() {
            return Err(PlanError::new(
                PlanErrorKind::DuplicateColumn,
                format!("column \"{to}\" of relation \"{}\" already exists", table.descriptor.name),
            ));
        }
        if super::table::SYSTEM_COLUMNS.contains(&to) {
            let message = format!("column name \"{to}\" conflicts with a system column name");
            return Err(PlanError::new(PlanErrorKind::DuplicateColumn, message));
        }
        if let Some(view) = self.catalog.views.get(&oid) {
            let mut view = View::clone(view);
            view.columns[position].0 = to.to_owned();
            self.catalog.put_view(view);
        }
        Arc::make_mut(&mut table.descriptor).columns[position].name = to.to_owned();
        rename_in_options(&mut table, name, to);
        self.describe_indexes(&mut table);
        self.catalog.put_table(table);
        Ok(())
    }

    fn rename_view_column(&mut self, oid: Oid, name: &str, to: &str) -> Result<(), PlanError> {
        let Some(view) = self.catalog.views.get(&oid) else { return Ok(()) };
        let mut view = View::clone(view);
        if view.columns.iter().any(|(other, _)| other == to) {
            return Err(PlanError::new(
                PlanErrorKind::DuplicateColumn,
                format!("column \"{to}\" of relation \"{}\" already exists", view.name),
            ));
        }
        match view.columns.iter_mut().find(|(other, _)| other == name) {
            Some(column) => column.0 = to.to_owned(),
            None => {
                return Err(PlanError::new(
                    PlanErrorKind::UndefinedColumn,
                    format!("column \"{name}\" does not exist"),
                ));
            }
        }
        self.catalog.put_view(view);
        Ok(())
    }

    fn rename(&mut self, oid: Oid, to: &str) -> Result<(), PlanError> {
        let Some((schema, _)) =
            cortex_query_planner::catalog::deparse::relation_parts(&self.catalog, oid)
        else {
            return Ok(());
        };
        if self.catalog.names.contains_key(&(schema, to.to_owned())) {
            return Err(PlanError::new(
                PlanErrorKind::DuplicateTable,
                format!("relation \"{to}\" already exists"),
            ));
        }
        if self.catalog.tables.contains_key(&oid) {
            let mut table = self.next_version(oid)?;
            Arc::make_mut(&mut table.descriptor).name = to.to_owned();
            self.catalog.put_table(table);
        }
        if let Some(view) = self.catalog.views.get(&oid) {
            let view = View { name: to.to_owned(), ..View::clone(view) };
            self.catalog.put_view(view);
        } else if let Some(sequence) = self.catalog.sequences.get(&oid) {
            let sequence = Sequence { name: to.to_owned(), ..Sequence::clone(sequence) };
            self.catalog.put_sequence(sequence);
        } else if let Some((table, index)) = self.catalog.index(oid) {
            let table = table.descriptor.oid;
            self.rename_index(table, index, to)?;
        }
        Ok(())
    }

    /// Renames an index and the constraint it backs. `None` is the primary key.
    pub(crate) fn rename_index(
        &mut self,
        table: Oid,
        index: Option<usize>,
        to: &str,
    ) -> Result<(), PlanError> {
        let mut table = self.next_version(table)?;
        let descriptor = Arc::make_mut(&mut table.descriptor);
        match index {
            None => descriptor.primary_key_name = Some(to.to_owned()),
            Some(index) => {
                descriptor.indexes[index].name = to.to_owned();
                for (_, name, position) in &mut table.unique_constraints {
                    if *position == index {
                        *name = to.to_owned();
                    }
                }
            }
        }
        self.catalog.put_table(table);
        Ok(())
    }

    fn set_owner(&mut self, oid: Oid, role: &str) -> Result<(), PlanError> {
        let owner = self.role(role)?;
        for oid in self.owned_sequences(oid).into_iter().chain([oid]) {
            self.catalog.set_owner(oid, owner);
        }
        Ok(())
    }

    fn set_schema(&mut self, oid: Oid, kind: ObjectKind, to: &str) -> Result<(), PlanError> {
        let Some((from, name)) =
            cortex_query_planner::catalog::deparse::relation_parts(&self.catalog, oid)
        else {
            return Ok(());
        };
        let qualified =
            QualifiedName { schema: Some(to.to_owned()), name: name.clone(), position: None };
        let schema = self.creation_schema(&qualified)?;
        if schema.oid == from {
            return Ok(());
        }
        if kind == ObjectKind::Index {
            return Err(PlanError::unsupported(
                "cannot move an index out of its table's schema",
                "Move the table.",
            ));
        }
        if self.catalog.sequences.get(&oid).is_some_and(|sequence| sequence.owned_by.is_some()) {
            return Err(PlanError::unsupported(
                "cannot move an owned sequence into another schema",
                "Move its table, or use OWNED BY NONE first.",
            ));
        }
        self.check_free(oid, &schema)?;
        for sequence in self.owned_sequences(oid) {
            self.check_free(sequence, &schema)?;
        }
        self.check_home(oid, &schema)?;
        self.move_to_schema(oid, &schema)
    }

    /// Requires both schemas to have the same home shard for an object stored there, because a
    /// schema moves with all its objects.
    fn check_home(&self, oid: Oid, schema: &Schema) -> Result<(), PlanError> {
        let of_table =
            self.catalog.tables.get(&oid).and_then(|table| match &table.descriptor.placement {
                Placement::Home(home) => Some(*home),
                Placement::Reference(_) => table.descriptor.primary_copy(),
                Placement::Hash { .. } | Placement::Range { .. } => None,
            });
        let sequences = self.owned_sequences(oid).into_iter().chain([oid]);
        let sequences = sequences.filter_map(|oid| self.catalog.sequences.get(&oid));
        let mut homes = sequences.map(|sequence| sequence.home).chain(of_table);
        if homes.all(|home| home == schema.home) {
            return Ok(());
        }
        Err(PlanError::unsupported(
            format!("schema \"{}\" has a different home shard", schema.name),
            format!(
                "Move both schemas to one shard first: SELECT cortex.move_schema('{}', shard).",
                schema.name
            ),
        ))
    }

    /// None of the relation's names may be taken in the schema.
    fn check_free(&self, oid: Oid, schema: &Schema) -> Result<(), PlanError> {
        let names = match self.catalog.tables.get(&oid) {
            Some(table) => table.relation_names().into_iter().map(|(_, name)| name).collect(),
            None => cortex_query_planner::catalog::deparse::relation_parts(&self.catalog, oid)
                .map(|(_, name)| vec![name])
                .unwrap_or_default(),
        };
        for name in names {
            if self.catalog.names.contains_key(&(schema.oid, name.clone())) {
                return Err(PlanError::new(
                    PlanErrorKind::DuplicateTable,
                    format!("relation \"{name}\" already exists in schema \"{}\"", schema.name),
                ));
            }
        }
        Ok(())
    }

    pub(crate) fn move_to_schema(&mut self, oid: Oid, schema: &Schema) -> Result<(), PlanError> {
        if self.catalog.tables.contains_key(&oid) {
            let mut table = self.next_version(oid)?;
            // The old names are those of the old schema.
            self.catalog.forget_table_names(oid);
            table.schema = schema.oid;
            Arc::make_mut(&mut table.descriptor).schema.clone_from(&schema.name);
            self.catalog.put_table(table);
            for sequence in self.owned_sequences(oid) {
                self.move_to_schema(sequence, schema)?;
            }
        }
        if let Some(view) = self.catalog.views.get(&oid) {
            let view = View { schema: schema.oid, ..View::clone(view) };
            self.catalog.put_view(view);
        } else if let Some(sequence) = self.catalog.sequences.get(&oid) {
            let sequence = Sequence { schema: schema.oid, ..Sequence::clone(sequence) };
            self.catalog.put_sequence(sequence);
        }
        Ok(())
    }

    /// Applies SET (...). PostgreSQL's parameters are only stored; `shard_by` moves the rows.
    pub(crate) fn set_options(
        &mut self,
        oid: Oid,
        options: &[(String, String)],
    ) -> Result<(), PlanError> {
        check_options(options)?;
        let mut table = self.next_version(oid)?;
        let from = table.descriptor.clone();
        let mut moves = false;
        for (name, value) in options {
            moves |= is_of_placement(name);
            table.options.retain(|(other, _)| other != name);
            if name == "shard_by" {
                // Drop the options of the old placement, unless they are specified again.
                table.options.retain(|(other, _)| {
                    !matches!(other.as_str(), "colocate_with" | "split_at")
                        || options.iter().any(|(given, _)| given == other)
                });
            }
            table.options.push((name.clone(), value.clone()));
        }
        self.settle_ttl(&mut table)?;
        if options.iter().any(|(name, _)| name == "metric") {
            check_metric(&table)?;
        }
        if !moves {
            check_keys(&table.descriptor)?;
            return self.rebuild_for_ttl(from, table);
        }
        self.catalog.put_table(table.clone());
        self.place(&mut table)?;
        let splits = options.iter().any(|(name, _)| name == "split_at");
        if is_same_kind(&from, &table.descriptor, splits) {
            Arc::make_mut(&mut table.descriptor).placement = from.placement.clone();
            self.rebuild_for_ttl(from, table)?;
            self.catalog.drop_unused_groups();
            return Ok(());
        }
        self.move_rows(from, table)
    }

    /// Moves the rows to the table's new placement, under a new storage ID.
    pub(crate) fn move_rows(
        &mut self,
        from: Arc<TableDescriptor>,
        mut table: Table,
    ) -> Result<(), PlanError> {
        self.move_storage(&mut table)?;
        let oid = table.descriptor.oid;
        self.work.push(Work::Convert {
            from,
            to: table.descriptor.clone(),
            columns: same_columns(&table.descriptor),
        });
        self.catalog.put_table(table);
        self.catalog.drop_unused_groups();
        // Foreign keys that reference this table must remain enforceable.
        for child in self.table_by_oid(oid)?.descriptor.referenced_by.clone() {
            let child = self.table_by_oid(child)?;
            for key in child.descriptor.foreign_keys.iter().filter(|key| key.parent == oid) {
                self.check_foreign_key(&child.descriptor, key)?;
            }
        }
        Ok(())
    }

    pub(crate) fn reset_options(&mut self, oid: Oid, names: &[String]) -> Result<(), PlanError> {
        if names.iter().any(|name| is_of_placement(name)) {
            return Err(PlanError::unsupported(
                "the placement of a table cannot be reset",
                "SET (shard_by = 'none') moves the table to its home shard.",
            ));
        }
        let mut table = self.next_version(oid)?;
        let from = table.descriptor.clone();
        table.options.retain(|(name, _)| !names.contains(name));
        self.settle_ttl(&mut table)?;
        self.rebuild_for_ttl(from, table)
    }

    /// Checks that the keys fit the placement. If not, a table that was sharded by default moves to
    /// its home shard.
    pub(crate) fn settle_keys(&mut self, table: &mut Table) -> Result<(), PlanError> {
        let (oid, is_default) = (table.descriptor.oid, table.option("shard_by").is_none());
        if is_default
            && check_local_keys(&table.descriptor).is_err()
            && self.bring_family_home(oid)?
        {
            table.descriptor = self.with_storage_of(oid, &table.descriptor)?;
        }
        check_keys(&table.descriptor)
    }

    /// A changed descriptor with the placement and storage that the catalog's version of the table has now.
    fn with_storage_of(
        &self,
        oid: Oid,
        changed: &TableDescriptor,
    ) -> Result<Arc<TableDescriptor>, PlanError> {
        let now = self.table_by_oid(oid)?;
        let mut descriptor = changed.clone();
        descriptor.placement = now.descriptor.placement.clone();
        descriptor.storage = now.descriptor.storage;
        descriptor.omits_slot = now.descriptor.omits_slot;
        for (index, moved) in descriptor.indexes.iter_mut().zip(&now.descriptor.indexes) {
            index.storage = moved.storage;
        }
        descriptor.version = now.descriptor.version + 1;
        Ok(Arc::new(descriptor))
    }
}

/// Returns the actions in PostgreSQL's order: drops, type changes, new columns, NOT NULL, keys, and
/// then the rest. Actions that PostgreSQL does not have keep a statement in its written order.
fn in_passes(actions: &[AlterAction]) -> Vec<&AlterAction> {
    let mut ordered: Vec<&AlterAction> = actions.iter().collect();
    let is_positional = |action: &AlterAction| {
        matches!(
            action,
            AlterAction::SetOptions(_)
                | AlterAction::ResetOptions(_)
                | AlterAction::RenameColumn { .. }
                | AlterAction::RenameConstraint { .. }
        )
    };
    // A column that the statement adds can be changed only after it is added.
    let is_added = |name: &String| {
        let adds = |it: &AlterAction| matches!(it, AlterAction::AddColumn { column, .. } if column.name == *name);
        actions.iter().any(adds)
    };
    if !actions.iter().any(is_positional) {
        ordered.sort_by_cached_key(|action| match action {
            AlterAction::DropColumn { .. } | AlterAction::DropConstraint { .. } => 0,
            AlterAction::SetDefault { column, default: None }
            | AlterAction::SetNotNull { column, not_null: false }
            | AlterAction::DropIdentity { column, .. }
            | AlterAction::DropExpression { column, .. }
                if !is_added(column) =>
            {
                0
            }
            AlterAction::SetType { column, .. } if !is_added(column) => 1,
            AlterAction::AddColumn { .. } => 2,
            AlterAction::SetNotNull { .. } => 3,
            AlterAction::AddConstraint { constraint }
                if !matches!(
                    constraint.kind,
                    ConstraintKind::Check { .. } | ConstraintKind::ForeignKey { .. }
                ) =>
            {
                4
            }
            _ => 5,
        });
    }
    ordered
}

/// The options refer to the shard key and the TTL column by name.
fn rename_in_options(table: &mut Table, from: &str, to: &str) {
    let quote = cortex_query_planner::catalog::deparse::quote;
    let renamed = |column: &str| {
        let column = column.trim();
        let same = column.trim_matches('"') == from || column == quote(from);
        if same { quote(to) } else { column.to_owned() }
    };
    for (name, value) in &mut table.options {
        if name == "ttl" {
            *value = renamed(value);
        }
        if name != "shard_by" {
            continue;
        }
        let Some((kind, columns)) = value.split_once('(') else { continue };
        let columns: Vec<String> = columns.trim_end_matches(')').split(',').map(renamed).collect();
        *value = format!("{kind}({})", columns.join(", "));
    }
}

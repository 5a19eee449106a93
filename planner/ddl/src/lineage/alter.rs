//! ALTER TABLE on a table with parents or children: what is refused, and what its descendants repeat.

use std::collections::BTreeSet;

use cortex_query_planner::{PlanError, PlanErrorKind, catalog::Table};
use cortex_shard_api::Oid;
use cortex_sql_parser::ddl::{AlterAction, ColumnReference, ConstraintDefinition, ConstraintKind};

use super::{
    create::{check_partitioned_options, check_same_type, inherited_definition, placed_by_parent},
    invalid_table, name, wrong_type,
};
use crate::{Ddl, placement::is_of_placement};

fn needs_children(what: &str) -> PlanError {
    invalid_table(format!("{what} child tables too")).with_hint("Do not specify the ONLY keyword.")
}

impl Ddl<'_> {
    /// Returns the relations to which an action applies in the same way, the named one first.
    pub(crate) fn altered_members(
        &mut self,
        oid: Oid,
        action: &AlterAction,
    ) -> Result<Vec<Oid>, PlanError> {
        let table = self.catalog.tables.get(&oid).cloned();
        let Some(table) =
            table.filter(|it| !it.lineage.is_default() || self.catalog.has_children(oid))
        else {
            return Ok(vec![oid]);
        };
        let is_only = self.only == Some(oid);
        self.check_as_child(&table, action)?;
        if table.is_partitioned() {
            self.check_as_partitioned(&table, action)?;
        }
        if is_only && self.catalog.has_children(oid) {
            self.check_without_children(&table, action)?;
        }
        if self.merges_inherited_check(&table, action)? {
            return Ok(Vec::new());
        }
        let is_repeated = match action {
            AlterAction::RenameColumn { .. }
            | AlterAction::SetType { .. }
            | AlterAction::SetDefault { .. }
            | AlterAction::SetNotNull { .. }
            | AlterAction::DropExpression { .. }
            | AlterAction::SetStatistics { column: ColumnReference::Name(_), .. } => true,
            AlterAction::SetHints { hints, .. } => hints.iter().any(|it| it.0 == "storage"),
            AlterAction::RenameConstraint { name, .. } => is_inheritable_check(&table, name),
            _ => false,
        };
        let below = if is_repeated && !is_only { self.descendants_of(oid) } else { Vec::new() };
        let all = BTreeSet::from_iter(below.iter().copied().chain([oid]));
        for member in &below {
            self.authority().require_owner(*member)?;
            self.early_locks.insert(*member);
            let member = self.table_by_oid(*member)?;
            // What another parent also defines cannot change.
            let mut outside = Table::clone(&member);
            outside.lineage.parents.retain(|it| !all.contains(it));
            self.check_as_child(&outside, action)?;
            check_key_column(&member, action)?;
        }
        Ok([oid].into_iter().chain(below).collect())
    }

    /// Fails for a change of something that the parents define.
    fn check_as_child(&self, table: &Table, action: &AlterAction) -> Result<(), PlanError> {
        let is_inherited = |column: &str| self.catalog.n_column_parents(table, column) > 0;
        let is_required = |column: &str| {
            let required = |it: &Table| {
                it.descriptor.column(column).is_some_and(|at| it.descriptor.columns[at].not_null)
            };
            table.is_partition() && self.catalog.parents(table).any(|it| required(it))
        };
        Err(match action {
            AlterAction::AddColumn { .. } if table.is_partition() => {
                wrong_type("cannot add column to a partition")
            }
            AlterAction::DropColumn { name, .. } if is_inherited(name) => {
                invalid_table(format!("cannot drop inherited column \"{name}\""))
            }
            AlterAction::RenameColumn { name, .. } if is_inherited(name) => {
                invalid_table(format!("cannot rename inherited column \"{name}\""))
            }
            AlterAction::SetType { column, .. } if is_inherited(column) => {
                invalid_table(format!("cannot alter inherited column \"{column}\""))
            }
            AlterAction::DropExpression { column, .. } if is_inherited(column) => {
                invalid_table("cannot drop generation expression from inherited column")
            }
            AlterAction::SetNotNull { column, not_null: false } if is_required(column) => {
                invalid_table(format!("column \"{column}\" is marked NOT NULL in parent table"))
            }
            AlterAction::DropConstraint { name: check, .. }
                if self.catalog.n_check_parents(table, check) > 0 =>
            {
                invalid_table(format!(
                    "cannot drop inherited constraint \"{check}\" of relation \"{}\"",
                    name(table)
                ))
            }
            AlterAction::RenameConstraint { name, .. }
                if self.catalog.n_check_parents(table, name) > 0 =>
            {
                invalid_table(format!("cannot rename inherited constraint \"{name}\""))
            }
            AlterAction::AlterConstraint { name: key, .. }
                if table
                    .own_foreign_keys()
                    .any(|it| it.name == *key && table.lineage.origins.contains_key(&it.oid)) =>
            {
                let message =
                    format!("cannot alter constraint \"{key}\" on relation \"{}\"", name(table));
                PlanError::new(PlanErrorKind::WrongState, message)
                    .with_hint("You may alter the constraint it derives from instead.")
            }
            AlterAction::SetOptions(options)
                if table.is_partition() && options.iter().any(|it| is_of_placement(&it.0)) =>
            {
                placed_by_parent(table)
            }
            _ => return Ok(()),
        })
    }

    fn check_as_partitioned(&self, table: &Table, action: &AlterAction) -> Result<(), PlanError> {
        let is_key =
            |it: &ConstraintDefinition| matches!(it.kind, ConstraintKind::ForeignKey { .. });
        Err(match action {
            AlterAction::SetOptions(options) => return check_partitioned_options(options),
            AlterAction::AddNotValid { constraint } if is_key(constraint) => {
                wrong_type(format!("cannot add NOT VALID foreign key on partitioned table \"{}\"", name(table)))
                    .with_hint("Add and validate the key on each partition first. The partitioned table then adopts them.")
            }
            AlterAction::AddConstraint { constraint } if is_key(constraint) && self.only.is_some() => {
                wrong_type(format!("cannot use ONLY for foreign key on partitioned table \"{}\"", name(table)))
            }
            AlterAction::AddConstraint { constraint: ConstraintDefinition { kind: ConstraintKind::UsingIndex { .. }, .. } } => {
                PlanError::unsupported(
                    "ALTER TABLE / ADD CONSTRAINT USING INDEX is not supported on partitioned tables",
                    "Name the columns instead.",
                )
            }
            _ => return check_key_column(table, action),
        })
    }

    /// Fails for a change with ONLY after which the children would not fit their parent.
    fn check_without_children(&self, table: &Table, action: &AlterAction) -> Result<(), PlanError> {
        let is_partitioned = table.is_partitioned();
        let has_nullable = |column: &String| {
            let is_nullable = |it: &Table| {
                it.descriptor.column(column).is_some_and(|at| !it.descriptor.columns[at].not_null)
            };
            is_partitioned
                && self.catalog.descendants(table.descriptor.oid).iter().any(|it| is_nullable(it))
        };
        Err(match action {
            AlterAction::AddColumn { .. } => needs_children("column must be added to"),
            AlterAction::DropColumn { .. } if is_partitioned => {
                needs_children("column must be dropped from")
            }
            AlterAction::RenameColumn { name, .. } => {
                needs_children(&format!("inherited column \"{name}\" must be renamed in"))
            }
            AlterAction::SetType { column, .. } => {
                needs_children(&format!("type of inherited column \"{column}\" must be changed in"))
            }
            AlterAction::DropExpression { .. } => PlanError::unsupported(
                "ALTER TABLE / DROP EXPRESSION must be applied to child tables too",
                "Do not specify the ONLY keyword.",
            ),
            AlterAction::RenameConstraint { name, .. } if is_inheritable_check(table, name) => {
                needs_children(&format!("inherited constraint \"{name}\" must be renamed in"))
            }
            AlterAction::ValidateConstraint { name }
                if table
                    .own_checks()
                    .any(|it| it.name == *name && table.not_valid.contains(&it.oid))
                    && is_inheritable_check(table, name) =>
            {
                needs_children("constraint must be validated on")
            }
            AlterAction::SetNotNull { not_null: false, .. }
            | AlterAction::DropConstraint { .. }
                if is_partitioned =>
            {
                needs_children("constraint must be removed from")
            }
            AlterAction::SetNotNull { column, not_null: true } if has_nullable(column) => {
                needs_children("constraint must be added to")
            }
            AlterAction::AddConstraint { constraint } | AlterAction::AddNotValid { constraint } => {
                match &constraint.kind {
                    ConstraintKind::Check { no_inherit: false, .. } => {
                        needs_children("constraint must be added to")
                    }
                    ConstraintKind::PrimaryKey(key) if key.columns.iter().any(has_nullable) => {
                        needs_children("constraint must be added to")
                    }
                    _ => return Ok(()),
                }
            }
            _ => return Ok(()),
        })
    }

    /// Makes an inherited check the table's own if the action adds it again.
    fn merges_inherited_check(
        &mut self,
        table: &Table,
        action: &AlterAction,
    ) -> Result<bool, PlanError> {
        let (AlterAction::AddConstraint { constraint } | AlterAction::AddNotValid { constraint }) =
            action
        else {
            return Ok(false);
        };
        let ConstraintKind::Check { expr, no_inherit: false } = &constraint.kind else {
            return Ok(false);
        };
        let mut inherited =
            table.own_checks().filter(|it| table.lineage.inherited_checks.contains(&it.oid));
        let Some(check) = inherited
            .find(|it| constraint.name.as_ref() == Some(&it.name) && !table.is_partition())
        else {
            return Ok(false);
        };
        let bound = self.env.binder.check(&self.namespace(), table, &expr.expr)?;
        let is_weaker = table.not_valid.contains(&check.oid)
            && matches!(action, AlterAction::AddConstraint { .. });
        if is_weaker || self.by_names(table, &bound) != self.by_names(table, &check.expr) {
            return Ok(false);
        }
        self.notice(
            "00000",
            format!("merging constraint \"{}\" with inherited definition", check.name),
        );
        self.edit_table(table.descriptor.oid, |it| {
            _ = it.lineage.inherited_checks.remove(&check.oid)
        })?;
        Ok(true)
    }

    /// Passes added and dropped columns, and the NOT NULL of a new primary key, on to the children.
    /// `before` is the table without the action.
    pub(crate) fn pass_to_children(
        &mut self,
        before: &Table,
        action: &AlterAction,
    ) -> Result<(), PlanError> {
        let (oid, is_only) = (before.descriptor.oid, self.only.is_some());
        if !self.catalog.has_children(oid) {
            return Ok(());
        }
        match action {
            AlterAction::AddColumn { column, .. }
                if before.descriptor.column(&column.name).is_none() =>
            {
                if column.identity.is_some() {
                    return Err(invalid_table(
                        "cannot recursively add identity column to table that has child tables",
                    ));
                }
                self.pass_new_column(oid, &column.name)
            }
            AlterAction::DropColumn { name, cascade, .. }
                if before.descriptor.column(name).is_some() =>
            {
                self.pass_dropped_column(oid, name, (is_only, *cascade))
            }
            AlterAction::AddConstraint { .. } if !is_only && before.primary_key_oids.is_none() => {
                let table = self.table_by_oid(oid)?;
                for member in self
                    .descendants_of(oid)
                    .into_iter()
                    .filter(|_| table.primary_key_oids.is_some())
                {
                    self.early_locks.insert(member);
                    for position in &table.descriptor.primary_key {
                        self.set_not_null(member, &table.descriptor.columns[*position].name, true)?;
                    }
                }
                Ok(())
            }
            _ => Ok(()),
        }
    }

    fn pass_new_column(&mut self, oid: Oid, column: &str) -> Result<(), PlanError> {
        let parent = self.table_by_oid(oid)?;
        let position = crate::table::column_position(&parent, column)?;
        let definition = inherited_definition(&parent, position);
        for child in self.children_of(oid) {
            self.authority().require_owner(child)?;
            let mut table = self.next_locked(child)?;
            if let Some(own) = table.descriptor.column(column) {
                let subject = format!("child table \"{}\"", name(&table));
                check_same_type(&inherited_definition(&table, own), &definition, &subject)?;
                self.notice(
                    "00000",
                    format!(
                        "merging definition of column \"{column}\" for child \"{}\"",
                        name(&table)
                    ),
                );
                continue;
            }
            let from = table.descriptor.clone();
            let own = self.append_column(&mut table, &definition)?;
            table.lineage.inherited_columns.insert(own);
            self.inherit_value((&parent, position), &mut table, own)?;
            self.fill_new_column(from, table, own)?;
            self.pass_new_column(child, column)?;
        }
        Ok(())
    }

    fn pass_dropped_column(
        &mut self,
        oid: Oid,
        column: &str,
        (is_only, cascade): (bool, bool),
    ) -> Result<(), PlanError> {
        for child in self.children_of(oid) {
            let table = self.table_by_oid(child)?;
            let own = table
                .descriptor
                .column(column)
                .filter(|it| table.lineage.inherited_columns.contains(it));
            let Some(own) = own.filter(|_| self.catalog.n_column_parents(&table, column) == 0)
            else {
                continue;
            };
            self.authority().require_owner(child)?;
            self.edit_table(child, |it| _ = it.lineage.inherited_columns.remove(&own))?;
            if !is_only {
                check_key_column(
                    &table,
                    &AlterAction::DropColumn { name: column.to_owned(), if_exists: false, cascade },
                )?;
                self.early_locks.insert(child);
                self.drop_column(child, column, false, cascade)?;
                self.pass_dropped_column(child, column, (false, cascade))?;
            }
        }
        Ok(())
    }
}

fn is_inheritable_check(table: &Table, name: &str) -> bool {
    table.own_checks().any(|it| it.name == name && !table.no_inherit.contains(&it.oid))
}

/// Fails if the action drops or converts a column of the partition key.
fn check_key_column(table: &Table, action: &AlterAction) -> Result<(), PlanError> {
    let (verb, column) = match action {
        AlterAction::DropColumn { name, .. } => ("drop", name),
        AlterAction::SetType { column, .. } => ("alter", column),
        _ => return Ok(()),
    };
    if table.descriptor.column(column).is_none_or(|it| !table.lineage.key_inputs().contains(&it)) {
        return Ok(());
    }
    Err(invalid_table(format!(
        "cannot {verb} column \"{column}\" because it is part of the partition key of relation \"{}\"",
        name(table)
    )))
}

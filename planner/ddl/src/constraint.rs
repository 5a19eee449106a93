//! Plans PRIMARY KEY, UNIQUE, CHECK and FOREIGN KEY constraints of new and existing tables.

use std::{collections::BTreeSet, sync::Arc};

use cortex_functions::quoting::in_quotes;
use cortex_query_planner::{
    PlanError, PlanErrorKind,
    catalog::{Deferral, Table, deparse, naming, naming::joined_columns, require_upgrade},
};
use cortex_shard_api::{
    ScalarExpr, SqlType, TableDescriptor, ValueErrorKind,
    descriptor::{CheckDescriptor, ForeignKeyDescriptor, ReferentialAction},
    vector::VectorIndexSpec,
};
use cortex_sql_parser::ddl::{
    ConstraintDefinition, ConstraintKind, KeyColumns, QualifiedName, SourceExpr,
};

use super::{
    Ddl, Violation, Work,
    foreign_key_types::check_key_types,
    index::{include, included_columns, joined_names, set_null_treatment},
    table::{SYSTEM_COLUMNS, ascending, check_key_length, only, qualified},
    ttl::refers_to_expiring,
};

impl Ddl<'_> {
    /// PRIMARY KEY of a table that has no rows yet. Adding one to a filled table rewrites it (`alter`).
    pub(crate) fn set_primary_key(
        &mut self,
        table: &mut Table,
        name: Option<&str>,
        key: &KeyColumns,
    ) -> Result<(), PlanError> {
        if table.primary_key_oids.is_some() {
            return Err(PlanError::new(
                PlanErrorKind::InvalidTableDefinition,
                format!(
                    "multiple primary keys for table \"{}\" are not allowed",
                    table.descriptor.name
                ),
            ));
        }
        let (positions, included) = self.key_and_included(table, key, "primary key")?;
        let name = self.index_constraint_name(table, name, None, "pkey")?;
        let (constraint, index) = (self.catalog.ids.oid()?, self.catalog.ids.oid()?);
        table.primary_key_oids = Some((constraint, index));
        self.set_key_parameters(table, index, key);
        // The primary key leads to the whole row.
        table.included.extend((!included.is_empty()).then_some((index, included)));
        let descriptor = Arc::make_mut(&mut table.descriptor);
        for position in &positions {
            descriptor.columns[*position].not_null = true;
        }
        descriptor.primary_key = positions;
        descriptor.primary_key_name = Some(name);
        Ok(())
    }

    /// Adds a UNIQUE constraint with its index, not filled; returns the index's position.
    pub(crate) fn add_unique(
        &mut self,
        table: &mut Table,
        name: Option<&str>,
        key: &KeyColumns,
        deferral: Option<Deferral>,
    ) -> Result<usize, PlanError> {
        let (positions, included) = self.key_and_included(table, key, "unique")?;
        let joined = joined_names(key.columns.clone(), &key.included);
        let name = self.index_constraint_name(table, name, Some(&joined), "key")?;
        let columns = positions.into_iter().map(ascending).collect();
        let mut index = self.new_index(name.clone(), deferral.is_none(), true, columns)?;
        set_null_treatment(&mut index, key.nulls_not_distinct)?;
        table.deferrable.extend(deferral.map(|deferral| (index.oid, deferral)));
        include(table, &mut index, included);
        self.set_key_parameters(table, index.oid, key);
        let position = table.descriptor.indexes.len();
        Arc::make_mut(&mut table.descriptor).indexes.push(index);
        table.unique_constraints.push((self.catalog.ids.oid()?, name, position));
        Ok(position)
    }

    /// Positions of a key's columns, and of those that its index INCLUDEs.
    fn key_and_included(
        &self,
        table: &Table,
        key: &KeyColumns,
        what: &str,
    ) -> Result<(Vec<usize>, Vec<usize>), PlanError> {
        let positions = self.key_columns(table, &key.columns, what)?;
        check_key_length(key.columns.len() + key.included.len())?;
        Ok((positions, included_columns(table, &key.included, " named in key")?))
    }

    /// The given name, or a chosen one; 42P07 if a relation has it, 42710 if a constraint of the table has it.
    pub(crate) fn index_constraint_name(
        &self,
        table: &Table,
        name: Option<&str>,
        columns: Option<&str>,
        label: &str,
    ) -> Result<String, PlanError> {
        let relation_taken = |name: &str| {
            self.catalog.names.contains_key(&(table.schema, name.to_owned()))
                || table.relation_names().iter().any(|(_, other)| other == name)
        };
        let Some(name) = name else {
            return Ok(naming::choose(&table.descriptor.name, columns, label, relation_taken));
        };
        if relation_taken(name) {
            return Err(PlanError::new(
                PlanErrorKind::DuplicateTable,
                format!("relation \"{name}\" already exists"),
            ));
        }
        self.check_constraint_name(table, name)?;
        Ok(name.to_owned())
    }

    pub(crate) fn check_constraint_name(&self, table: &Table, name: &str) -> Result<(), PlanError> {
        if !table.constraint_names().contains(&name) {
            return Ok(());
        }
        Err(PlanError::new(
            PlanErrorKind::DuplicateObject,
            format!(
                "constraint \"{name}\" for relation \"{}\" already exists",
                table.descriptor.name
            ),
        ))
    }

    /// Adds a CHECK constraint without checking rows. Returns its position.
    pub(crate) fn add_check(
        &mut self,
        table: &mut Table,
        name: Option<&str>,
        check: &SourceExpr,
        no_inherit: bool,
    ) -> Result<usize, PlanError> {
        let expr = self.env.binder.check(&self.namespace(), table, &check.expr)?;
        let descriptor = &table.descriptor;
        let name = match name {
            Some(name) => {
                self.check_constraint_name(table, name)?;
                name.to_owned()
            }
            None => {
                let mut used = BTreeSet::new();
                columns_of(&expr, &mut used);
                let only = used.first().filter(|_| used.len() == 1);
                let only = only.map(|position| descriptor.columns[*position].name.clone());
                let names = table.constraint_names();
                naming::choose(&descriptor.name, only.as_deref(), "check", |name| {
                    names.contains(&name)
                })
            }
        };
        let oid = self.catalog.ids.oid()?;
        if no_inherit {
            require_upgrade("NO INHERIT")?;
            table.no_inherit.insert(oid);
        }
        Arc::make_mut(&mut table.descriptor).checks.push(CheckDescriptor { oid, name, expr });
        table.check_sql.push(check.sql.clone());
        Ok(table.check_sql.len() - 1)
    }

    /// Resolves and adds a FOREIGN KEY without checking rows or placement. Returns its position.
    pub(crate) fn add_foreign_key(
        &mut self,
        table: &mut Table,
        definition: &ConstraintDefinition,
    ) -> Result<usize, PlanError> {
        let ConstraintKind::ForeignKey {
            columns,
            parent,
            parent_columns,
            on_delete,
            on_update,
            deferral,
            match_full,
            delete_sets,
        } = &definition.kind
        else {
            return Err(PlanError::new(PlanErrorKind::Internal, "not a foreign key"));
        };
        let position_of = |name: &String| {
            table.descriptor.column(name).ok_or_else(|| {
                let message = format!(
                    "column \"{name}\" referenced in foreign key constraint does not exist"
                );
                PlanError::new(PlanErrorKind::UndefinedColumn, message).at(definition.position)
            })
        };
        if columns.iter().chain(parent_columns).any(|name| SYSTEM_COLUMNS.contains(&name.as_str()))
        {
            let message = "system columns cannot be used in foreign keys";
            return Err(PlanError::new(PlanErrorKind::Unsupported, message));
        }
        let positions = columns.iter().map(position_of).collect::<Result<Vec<_>, _>>()?;
        let mut set_positions = Vec::new();
        for name in delete_sets {
            let position = position_of(name)?;
            if !positions.contains(&position) {
                let message = format!(
                    "column \"{name}\" referenced in ON DELETE SET action must be part of foreign key"
                );
                return Err(PlanError::new(PlanErrorKind::InvalidColumnReference, message));
            }
            require_upgrade("a column list for ON DELETE")?;
            if !set_positions.contains(&position) {
                set_positions.push(position);
            }
        }
        if *match_full && positions.len() > 1 {
            require_upgrade("MATCH FULL")?;
        }
        check_key_length(positions.len())?;
        let parent_table = self.foreign_key_parent(table, parent)?;
        if let Some(parent) = &parent_table
            && self.is_temporary(parent.schema) != self.is_temporary(table.schema)
        {
            let kind = if self.is_temporary(table.schema) { "temporary" } else { "permanent" };
            let message = format!("constraints on {kind} tables may reference only {kind} tables");
            return Err(PlanError::new(PlanErrorKind::InvalidTableDefinition, message));
        }
        let parent_descriptor = match &parent_table {
            Some(parent) => parent.descriptor.clone(),
            None => table.descriptor.clone(),
        };
        if parent_descriptor.ttl.is_some() {
            return Err(refers_to_expiring(&parent_descriptor.name));
        }
        let parent_positions = referenced_columns(&parent_descriptor, parent_columns)?;
        if parent_positions.len() != positions.len() {
            return Err(PlanError::new(
                PlanErrorKind::InvalidForeignKey,
                "number of referencing and referenced columns for foreign key disagree",
            ));
        }
        let names = table.constraint_names();
        let name = match &definition.name {
            Some(name) => {
                self.check_constraint_name(table, name)?;
                name.clone()
            }
            None => {
                let joined = joined_columns(columns.iter().map(String::as_str));
                naming::choose(&table.descriptor.name, Some(&joined), "fkey", |name| {
                    names.contains(&name)
                })
            }
        };
        let key = ForeignKeyDescriptor {
            oid: self.catalog.ids.oid()?,
            name,
            columns: positions,
            parent: parent_descriptor.oid,
            parent_columns: parent_positions,
            on_delete: *on_delete,
            on_update: *on_update,
            set_default: Vec::new(),
            match_full: *match_full,
            delete_sets: set_positions,
            part_of: None,
        };
        check_actions(&table.descriptor, &key)?;
        check_key_types(&key, &table.descriptor, &parent_descriptor)?;
        table.deferrable.extend(deferral.map(|deferral| (key.oid, deferral)));
        Arc::make_mut(&mut table.descriptor).foreign_keys.push(key);
        check_key_defaults(table)?;
        Ok(table.descriptor.foreign_keys.len() - 1)
    }

    /// Checks the definition of a foreign key that is NOT ENFORCED, and reports that it is omitted.
    pub(crate) fn skip_foreign_key(
        &mut self,
        table: &Table,
        definition: &ConstraintDefinition,
        kind: &ConstraintKind,
    ) -> Result<(), PlanError> {
        let (mut copy, kind) = (table.clone(), kind.clone());
        let position =
            self.add_foreign_key(&mut copy, &ConstraintDefinition { kind, ..definition.clone() })?;
        let name = &copy.descriptor.foreign_keys[position].name;
        self.notice(
            "00000",
            format!("foreign key \"{name}\" is not enforced, so it is not stored"),
        );
        Ok(())
    }

    /// The parent; `None` is the table itself, which may not be in the catalog yet.
    fn foreign_key_parent(
        &self,
        table: &Table,
        parent: &QualifiedName,
    ) -> Result<Option<Arc<Table>>, PlanError> {
        let itself = parent.name == table.descriptor.name
            && parent.schema.as_ref().is_none_or(|schema| *schema == table.descriptor.schema);
        let found = self.lookup(parent)?;
        match found {
            Some(oid) if oid == table.descriptor.oid => Ok(None),
            // A new temporary table hides a permanent table of the same name.
            Some(_) if itself && self.is_temporary(table.schema) => Ok(None),
            Some(_) => Ok(Some(self.table(parent)?)),
            None if itself => Ok(None),
            None => Err(super::undefined_relation(parent)),
        }
    }

    /// Existing rows must pass a check.
    pub(crate) fn verify_check(&mut self, table: &Table, position: usize) {
        let check = &table.descriptor.checks[position];
        if table.not_valid.contains(&check.oid) {
            return;
        }
        let sql = format!(
            "SELECT 1 FROM {} WHERE NOT ({}) LIMIT 1",
            only(&table.descriptor),
            deparse::Deparser {
                catalog: &self.catalog,
                columns: &deparse::column_names(table),
                pretty: false
            }
            .rebindable(&cortex_query_planner::catalog::written_calls::unmarked(&check.expr))
        );
        let violation = Violation::Check {
            table: table.descriptor.name.clone(),
            constraint: check.name.clone(),
        };
        self.verify(sql, violation);
    }

    /// Evaluates the expressions of a new vector index for the existing rows. The build runs after
    /// the commit, so it cannot fail the statement.
    pub(crate) fn verify_vector_index(
        &mut self,
        table: &Table,
        name: &str,
        spec: &VectorIndexSpec,
    ) {
        let is_column = matches!(spec.vector, ScalarExpr::Column { .. });
        if is_column && spec.predicate.is_none() {
            return;
        }
        let columns = deparse::column_names(table);
        let deparser =
            deparse::Deparser { catalog: &self.catalog, columns: &columns, pretty: false };
        let text = |expr: &ScalarExpr| {
            deparser.rebindable(&cortex_query_planner::catalog::written_calls::unmarked(expr))
        };
        // The query finds no row, but can fail.
        let sql = format!(
            "SELECT 1 FROM {} WHERE {} HAVING count({}) < 0",
            only(&table.descriptor),
            spec.predicate.as_ref().map_or_else(|| "true".to_owned(), text),
            if is_column { "*".to_owned() } else { text(&spec.vector) },
        );
        let (table, constraint) = (table.descriptor.name.clone(), name.to_owned());
        self.verify(sql, Violation::Check { table, constraint });
    }

    pub(crate) fn verify_not_null(&mut self, table: &Table, position: usize) {
        let column = &table.descriptor.columns[position].name;
        let sql = format!(
            "SELECT 1 FROM {} WHERE {} IS NULL LIMIT 1",
            only(&table.descriptor),
            in_quotes(column)
        );
        let violation =
            Violation::NotNull { table: table.descriptor.name.clone(), column: column.clone() };
        self.verify(sql, violation);
    }

    pub(crate) fn verify_foreign_key(
        &mut self,
        table: &Table,
        position: usize,
    ) -> Result<(), PlanError> {
        let key = table.descriptor.foreign_keys[position].clone();
        if table.not_valid.contains(&key.oid) || key.part_of.is_some() {
            return Ok(());
        }
        let is_partitioned =
            self.catalog.tables.get(&key.parent).is_some_and(|it| it.is_partitioned());
        let parent = if key.parent == table.descriptor.oid {
            table.descriptor.clone()
        } else {
            self.table_by_oid(key.parent)?.descriptor.clone()
        };
        let name =
            |descriptor: &TableDescriptor, column: usize| descriptor.columns[column].name.clone();
        let child_columns: Vec<String> =
            key.columns.iter().map(|column| name(&table.descriptor, *column)).collect();
        let selected: Vec<String> =
            child_columns.iter().map(|column| format!("c.{}", in_quotes(column))).collect();
        let present: Vec<String> =
            selected.iter().map(|column| format!("{column} IS NOT NULL")).collect();
        let equal: Vec<String> = selected
            .iter()
            .zip(&key.parent_columns)
            .map(|(column, parent_column)| {
                // `varchar = char` would ignore the trailing spaces of the referenced value.
                let is_varchar = parent.columns[*parent_column].ty.ty == SqlType::Varchar;
                let cast = if is_varchar { "::text" } else { "" };
                format!("p.{} = {column}{cast}", in_quotes(&name(&parent, *parent_column)))
            })
            .collect();
        let sql = format!(
            "SELECT {} FROM {} c WHERE ({}) AND NOT EXISTS (SELECT 1 FROM {} p WHERE {}) LIMIT 1",
            selected.join(", "),
            only(&table.descriptor),
            // With MATCH FULL a key that is partly NULL needs a referenced row, and equals none.
            present.join(if key.match_full { " OR " } else { " AND " }),
            if is_partitioned { qualified(&parent) } else { only(&parent) },
            equal.join(" AND "),
        );
        let violation = Violation::ForeignKey {
            table: table.descriptor.name.clone(),
            constraint: key.name,
            columns: child_columns,
            parent: parent.name.clone(),
        };
        self.verify(sql, violation);
        Ok(())
    }

    pub(crate) fn verify(&mut self, sql: String, violation: Violation) {
        let catalog = Arc::new(self.catalog.clone());
        self.work.push(Work::Verify { catalog, sql, violation });
    }
}

/// Fails if a referential action would set a generated column, or a shard key before an upgrade.
pub(crate) fn check_actions(
    table: &TableDescriptor,
    key: &ForeignKeyDescriptor,
) -> Result<(), PlanError> {
    for (event, action) in [("UPDATE", key.on_update), ("DELETE", key.on_delete)] {
        let is_delete = event == "DELETE";
        let resets = matches!(action, ReferentialAction::SetNull | ReferentialAction::SetDefault);
        let assigns = resets || action == ReferentialAction::Cascade && !is_delete;
        if assigns && key.columns.iter().any(|column| table.generation(*column).is_some()) {
            let message = format!(
                "invalid ON {event} action for foreign key constraint containing generated column"
            );
            return Err(PlanError::new(PlanErrorKind::Syntax, message));
        }
        let shard_key = table.shard_key();
        let moves = resets && key.set_columns(is_delete).iter().any(|it| shard_key.contains(it));
        if moves && !crate::cross_shard::may_cross_shards() {
            return Err(PlanError::unsupported(
                "SET NULL and SET DEFAULT cannot change a shard key",
                "Name the other columns in ON DELETE SET NULL (...), or use CASCADE or NO ACTION.",
            ));
        }
    }
    Ok(())
}

/// ON ... SET DEFAULT happens in the shard, where there are no sequences and no sessions.
pub(crate) fn check_key_defaults(table: &Table) -> Result<(), PlanError> {
    for key in table.descriptor.foreign_keys.iter().filter(|key| key.sets_default()) {
        for position in &key.columns {
            if cortex_functions::scalar::is_immutable(&table.default_of(*position)) {
                continue;
            }
            return Err(PlanError::unsupported(
                format!(
                    "SET DEFAULT of foreign key \"{}\" needs a constant default of column \"{}\"",
                    key.name, table.descriptor.columns[*position].name
                ),
                "Give the column a constant default, or use SET NULL, CASCADE or NO ACTION.",
            ));
        }
    }
    Ok(())
}

/// Positions of the parent's columns: those named, which must be a key, or its primary key.
pub(crate) fn referenced_columns(
    parent: &TableDescriptor,
    names: &[String],
) -> Result<Vec<usize>, PlanError> {
    if names.is_empty() {
        if parent.primary_key.is_empty() {
            return Err(PlanError::new(
                PlanErrorKind::UndefinedObject,
                format!("there is no primary key for referenced table \"{}\"", parent.name),
            ));
        }
        return Ok(parent.primary_key.clone());
    }
    let mut positions = Vec::with_capacity(names.len());
    for name in names {
        positions.push(parent.column(name).ok_or_else(|| {
            PlanError::new(
                PlanErrorKind::UndefinedColumn,
                format!("column \"{name}\" referenced in foreign key constraint does not exist"),
            )
        })?);
    }
    let wanted: BTreeSet<usize> = positions.iter().copied().collect();
    let same = |columns: &[usize]| columns.iter().copied().collect::<BTreeSet<_>>() == wanted;
    let mut unique = parent.indexes.iter().filter(|index| index.unique);
    let is_key = (!parent.primary_key.is_empty() && same(&parent.primary_key))
        || unique.any(|index| index.plain_columns().is_some_and(|columns| same(&columns)));
    if is_key && wanted.len() == positions.len() {
        return Ok(positions);
    }
    let mut deferrable = parent.indexes.iter().filter(|index| index.is_deferrable());
    if deferrable.any(|index| index.plain_columns().is_some_and(|columns| same(&columns))) {
        return Err(PlanError::new(
            PlanErrorKind::Value(ValueErrorKind::NotInPrerequisiteState),
            format!(
                "cannot use a deferrable unique constraint for referenced table \"{}\"",
                parent.name
            ),
        ));
    }
    Err(PlanError::new(
        PlanErrorKind::InvalidForeignKey,
        format!(
            "there is no unique constraint matching given keys for referenced table \"{}\"",
            parent.name
        ),
    ))
}

/// Positions of the columns that an expression reads.
pub fn columns_of(expr: &ScalarExpr, used: &mut BTreeSet<usize>) {
    match expr {
        ScalarExpr::Column { position, .. } => {
            used.insert(*position);
        }
        ScalarExpr::Literal { .. } | ScalarExpr::Parameter { .. } => {}
        ScalarExpr::Call { args, .. }
        | ScalarExpr::And(args)
        | ScalarExpr::Or(args)
        | ScalarExpr::Coalesce { args, .. }
        | ScalarExpr::Array { elements: args, .. } => {
            args.iter().for_each(|arg| columns_of(arg, used));
        }
        ScalarExpr::Cast { arg, .. } | ScalarExpr::Not(arg) | ScalarExpr::IsNull(arg) => {
            columns_of(arg, used);
        }
        ScalarExpr::Case { branches, otherwise, .. } => {
            for (condition, value) in branches {
                columns_of(condition, used);
                columns_of(value, used);
            }
            if let Some(otherwise) = otherwise {
                columns_of(otherwise, used);
            }
        }
        ScalarExpr::IsDistinct { left, right, .. } => {
            columns_of(left, used);
            columns_of(right, used);
        }
    }
}

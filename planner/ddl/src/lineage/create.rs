//! CREATE TABLE with INHERITS, PARTITION OF or PARTITION BY.

use std::sync::Arc;

use cortex_query_planner::{PlanError, PlanErrorKind, catalog::Table};
use cortex_shard_api::{
    Oid,
    descriptor::{GeneratedColumn, Placement, RangeMap},
};
use cortex_sql_parser::ddl::{ColumnDefinition, CreateTable, STORAGE_HINTS};

use super::{invalid_object, mismatch, name, wrong_type};
use crate::{
    Ddl,
    cross_shard::check_keys,
    placement::{OWN_PARAMETERS, is_of_placement},
};

/// Returns the definition that a column of a parent has in its children, without the default.
pub(super) fn inherited_definition(parent: &Table, position: usize) -> ColumnDefinition {
    let (column, extra) = (&parent.descriptor.columns[position], &parent.columns[position]);
    let hints = parent.hints.columns.get(&position).into_iter().flatten();
    let hints = hints.filter(|it| STORAGE_HINTS.contains(&it.0.as_str()));
    ColumnDefinition {
        hints: hints.map(|(name, value)| (name.clone(), value.clone())).collect(),
        domain: extra.domain,
        collation: extra.collation,
        not_null: column.not_null.then_some(true),
        ..ColumnDefinition::plain(column.name.clone(), column.ty)
    }
}

/// SQLSTATE 42611.
fn invalid_column(message: String) -> PlanError {
    PlanError::new(PlanErrorKind::InvalidColumnDefinition, message)
}

/// Fails unless two definitions of a column have the same type and collation.
pub(super) fn check_same_type(
    ours: &ColumnDefinition,
    theirs: &ColumnDefinition,
    subject: &str,
) -> Result<(), PlanError> {
    let column = &ours.name;
    if (ours.ty, ours.domain) != (theirs.ty, theirs.domain) {
        let [ours, theirs] = [ours.ty, theirs.ty].map(cortex_shard_api::value::text::type_name);
        return Err(mismatch(format!("{subject} has different type for column \"{column}\""))
            .with_detail(format!("{ours} versus {theirs}")));
    } else if ours.collation != theirs.collation {
        let message = format!("{subject} has different collation for column \"{column}\"");
        return Err(PlanError::new(PlanErrorKind::State("42P21"), message));
    }
    Ok(())
}

/// Fails unless the table can have children by inheritance.
pub(super) fn check_inheritable(parent: &Table) -> Result<(), PlanError> {
    match name(parent) {
        name if parent.is_partitioned() => {
            Err(wrong_type(format!("cannot inherit from partitioned table \"{name}\"")))
        }
        name if parent.is_partition() => {
            Err(wrong_type(format!("cannot inherit from partition \"{name}\"")))
        }
        _ => Ok(()),
    }
}

pub(super) fn inherited_twice(parent: &Table) -> PlanError {
    let message = format!("relation \"{}\" would be inherited from more than once", name(parent));
    PlanError::new(PlanErrorKind::DuplicateTable, message)
}

/// Fails for the storage parameters of PostgreSQL, which a table without rows does not have.
pub(super) fn check_partitioned_options(options: &[(String, String)]) -> Result<(), PlanError> {
    match options.iter().find(|it| !OWN_PARAMETERS.contains(&it.0.as_str()) && it.0 != "oids") {
        Some((name, _)) => Err(cortex_sql_parser::ddl::unknown_parameter(name).into()),
        None => Ok(()),
    }
}

impl Ddl<'_> {
    /// Resolves the parents of a new table in this schema.
    pub(crate) fn new_parents(
        &self,
        command: &CreateTable,
        schema: Oid,
    ) -> Result<Vec<Arc<Table>>, PlanError> {
        let (clauses, mut parents) = (&command.lineage, Vec::<Arc<Table>>::new());
        if *clauses != Default::default() {
            self.require_lineage()?;
        }
        if clauses.key.is_some() && clauses.bound.is_none() && !clauses.parents.is_empty() {
            return Err(invalid_object("cannot create partitioned table as inheritance child"));
        }
        for parent in &clauses.parents {
            let parent = self.relative(parent)?;
            if clauses.bound.is_none() {
                check_inheritable(&parent)?;
            }
            self.check_persistence(schema, &parent)?;
            if parents.iter().any(|it| it.descriptor.oid == parent.descriptor.oid) {
                return Err(inherited_twice(&parent));
            }
            parents.push(parent);
        }
        Ok(parents)
    }

    /// Returns the columns of the parents, merged with the table's own and followed by the rest.
    pub(crate) fn merged_columns(
        &mut self,
        table: &mut Table,
        (parents, is_partition): (&[Arc<Table>], bool),
        own: Vec<ColumnDefinition>,
    ) -> Result<Vec<ColumnDefinition>, PlanError> {
        let (mut columns, subject) =
            (Vec::<ColumnDefinition>::new(), format!("table \"{}\"", name(table)));
        for parent in parents {
            table.lineage.parents.push(parent.descriptor.oid);
            for (position, _) in parent.descriptor.live_columns() {
                let column = inherited_definition(parent, position);
                let Some(known) = columns.iter_mut().find(|it| it.name == column.name) else {
                    columns.push(column);
                    continue;
                };
                self.notice(
                    "00000",
                    format!("merging multiple inherited definitions of column \"{}\"", column.name),
                );
                check_same_type(known, &column, &subject)?;
                known.not_null = known.not_null.or(column.not_null);
            }
        }
        let n_inherited = columns.len();
        table.lineage.inherited_columns = (0..n_inherited).collect();
        let mut merged = std::collections::BTreeSet::new();
        for (place, mut column) in own.into_iter().enumerate() {
            let found = columns[..n_inherited].iter().position(|it| it.name == column.name);
            // The caller reports a column that is named twice.
            let Some(at) = found.filter(|it| merged.insert(*it)) else {
                if is_partition && found.is_none() {
                    let message = format!("column \"{}\" does not exist", column.name);
                    return Err(PlanError::new(PlanErrorKind::UndefinedColumn, message));
                }
                columns.push(column);
                continue;
            };
            let inherited = &columns[at];
            if !is_partition {
                let moving = if place == at { "" } else { "moving and " };
                self.notice(
                    "00000",
                    format!("{moving}merging column \"{}\" with inherited definition", column.name),
                );
                let written =
                    self.written_collation(column.collation, column.named_collation.as_ref())?;
                column.collation = self.column_collation(column.ty.ty, column.domain, written)?;
                check_same_type(inherited, &column, &subject)?;
                table.lineage.inherited_columns.remove(&at);
            } else if column.identity.is_some() || column.generated.is_some() {
                return Err(PlanError::unsupported(
                    "identity and generated columns are not supported on partitions",
                    "Define the column in the partitioned table.",
                ));
            }
            columns[at] = ColumnDefinition {
                ty: inherited.ty,
                domain: inherited.domain,
                collation: inherited.collation,
                named_collation: None,
                not_null: inherited.not_null.or(column.not_null),
                hints: [inherited.hints.clone(), column.hints].concat(),
                ..column
            };
        }
        Ok(columns)
    }

    /// Gives the columns without a value of their own the defaults and generation expressions of
    /// the parents.
    pub(crate) fn inherit_values(
        &self,
        table: &mut Table,
        parents: &[Arc<Table>],
        columns: &[ColumnDefinition],
    ) -> Result<(), PlanError> {
        for (own, column) in columns.iter().enumerate() {
            let sources =
                parents.iter().filter_map(|it| Some((&**it, it.descriptor.column(&column.name)?)));
            let (sources, name) = (Vec::from_iter(sources), &column.name);
            let n_generated =
                sources.iter().filter(|it| it.0.descriptor.generation(it.1).is_some()).count();
            let has_own = column.default.is_some()
                || column.serial
                || column.identity.is_some()
                || column.generated.is_some();
            if n_generated > 0 && n_generated < sources.len() {
                return Err(mismatch(format!(
                    "inherited column \"{name}\" has a generation conflict"
                )));
            } else if has_own && n_generated > 0 {
                return Err(invalid_column(format!(
                    "column \"{name}\" inherits from generated column but specifies its own value"
                )));
            }
            let text = |&(parent, at): &(&Table, usize)| {
                let extra = &parent.columns[at];
                let default =
                    extra.own_default().filter(|_| extra.identity.is_none()).map(|it| &it.expr);
                Some((
                    self.by_names(parent, parent.descriptor.generation(at).or(default)?),
                    parent.descriptor.oid,
                    at,
                ))
            };
            let values = Vec::from_iter(sources.iter().filter(|_| !has_own).filter_map(text));
            let Some((first, parent, position)) = values.first() else { continue };
            if values.iter().any(|it| it.0 != *first) {
                return Err(invalid_column(format!(
                    "column \"{name}\" inherits conflicting default values"
                ))
                .with_hint("To resolve the conflict, specify a default explicitly."));
            }
            self.inherit_value((&*self.table_by_oid(*parent)?, *position), table, own)?;
        }
        Ok(())
    }

    /// Copies a default or a generation expression. An identity is not inherited.
    pub(super) fn inherit_value(
        &self,
        (parent, position): (&Table, usize),
        table: &mut Table,
        column: usize,
    ) -> Result<(), PlanError> {
        let extra = &parent.columns[position];
        if let Some(default) = extra.own_default().filter(|_| extra.identity.is_none()) {
            table.columns[column].default = Some(self.own_default(default.clone())?);
            table.columns[column].inherits_default = extra.inherits_default;
        }
        if let Some(expr) = parent.descriptor.generation(position) {
            let generated = GeneratedColumn { column, expr: parent.expr_in(table, expr) };
            Arc::make_mut(&mut table.descriptor).generated.push(generated);
        }
        Ok(())
    }

    /// Binds the partition key and the bound of a new table.
    pub(crate) fn partition_new(
        &mut self,
        table: &mut Table,
        command: &CreateTable,
        parents: &[Arc<Table>],
    ) -> Result<(), PlanError> {
        if let (Some(clause), [parent]) = (&command.lineage.bound, parents) {
            let bound = self.new_bound(parent, name(table), clause)?;
            self.verify_default_partition(parent, &bound);
            table.lineage.bound = Some(bound);
        }
        if let Some(key) = &command.lineage.key {
            check_partitioned_options(&command.options)?;
            table.lineage.key = Some(self.partition_key(table, key)?);
        }
        Ok(())
    }

    /// Places a new table. A partition follows its parent, and so does a child without `shard_by`.
    pub(crate) fn place_below(
        &mut self,
        table: &mut Table,
        parents: &[Arc<Table>],
    ) -> Result<(), PlanError> {
        match (parents.first(), table.option("shard_by")) {
            (Some(parent), own) if table.is_partition() => {
                if own.is_some_and(|own| Some(own) != parent.option("shard_by")) {
                    return Err(placed_by_parent(table));
                }
                self.place_like(table, parent)
            }
            (Some(parent), None) if parent.option("shard_by").is_some() => {
                self.place_like(table, parent)
            }
            _ => self.place(table),
        }
    }

    /// Gives a table the placement of its parent, and moves no rows.
    pub(super) fn place_like(&self, table: &mut Table, parent: &Table) -> Result<(), PlanError> {
        copy_placement_options(table, parent);
        let key = parent.descriptor.shard_key().iter();
        let key = key.filter_map(|it| parent.position_in(table, *it)).collect();
        let placement = match &parent.descriptor.placement {
            Placement::Home(_) => Placement::Home(self.home_of(table)?),
            Placement::Reference(_) => self.reference_placement(table)?,
            Placement::Hash { map, .. } => Placement::Hash { key, map: map.clone() },
            // Each range table has a map of its own.
            Placement::Range { map, .. } => {
                let map =
                    RangeMap { group: self.catalog.ids.oid()?, epoch: 1, ..RangeMap::clone(map) };
                Placement::Range { key, map: Arc::new(map) }
            }
        };
        Arc::make_mut(&mut table.descriptor).placement = placement;
        check_keys(&table.descriptor)
    }
}

pub(super) fn copy_placement_options(table: &mut Table, parent: &Table) {
    table.options.retain(|it| !is_of_placement(&it.0));
    table.options.extend(parent.options.iter().filter(|it| is_of_placement(&it.0)).cloned());
}

pub(super) fn placed_by_parent(partition: &Table) -> PlanError {
    wrong_type(format!("partition \"{}\" cannot have a placement of its own", name(partition)))
        .with_hint("Set shard_by on the partitioned table.")
}

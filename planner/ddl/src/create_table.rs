//! CREATE TABLE.

use cortex_catalog::new_table::empty_table;
use cortex_query_planner::{PlanError, PlanErrorKind, catalog::Table};
use cortex_sql_parser::ddl::{
    ColumnDefinition, ConstraintDefinition, ConstraintKind, CreateTable, LikeClause,
};

use super::{Ddl, placement::check_options, vector_index::check_metric};

impl Ddl<'_> {
    pub(crate) fn create_table(&mut self, command: &CreateTable) -> Result<(), PlanError> {
        let schema = self.creation_schema(&command.name)?;
        let name = &command.name.name;
        if self.name_taken_by(command.called, &schema, name, command.if_not_exists)? {
            return Ok(());
        }
        check_options(&command.options)?;
        let is_off = |value: &str| matches!(value.to_lowercase().as_str(), "false" | "off" | "0");
        if command.options.iter().any(|(name, value)| name == "oids" && !is_off(value)) {
            let message = "tables declared WITH OIDS are not supported";
            return Err(PlanError::new(PlanErrorKind::Unsupported, message));
        }
        let ids = self.catalog.ids.clone();
        let oid = ids.oid()?;
        let mut table = empty_table(oid, &schema, name, ids.storage()?, self.env.current_role);
        table.options = command.options.clone();
        table.unlogged = command.unlogged && self.declare_unlogged(schema.oid, name)?;
        let parents = self.new_parents(command, schema.oid)?;
        let (own, is_partition) = (self.create_columns(command)?, command.lineage.bound.is_some());
        let above = parents.first().filter(|_| is_partition);
        let inherited = above.and_then(|it| it.hints.tablespaces.get(&it.descriptor.oid));
        let tablespace = command.tablespace.as_ref().or(inherited);
        self.choose_tablespace(&mut table, oid, tablespace.map(String::as_str));
        let columns = self.merged_columns(&mut table, (&parents, is_partition), own)?;
        for (position, column) in columns.iter().enumerate() {
            if columns[..position].iter().any(|other| other.name == column.name) {
                return Err(PlanError::new(
                    PlanErrorKind::DuplicateColumn,
                    format!("column \"{}\" specified more than once", column.name),
                )
                .at(column.position));
            }
            self.append_column(&mut table, column)?;
        }
        self.inherit_values(&mut table, &parents, &columns)?;
        for like in &command.likes {
            self.copy_column_properties(like, &mut table)?;
        }
        self.add_generated(&mut table, &columns)?;
        self.add_domain_checks(&mut table);
        check_metric(&table)?;
        self.partition_new(&mut table, command, &parents)?;
        let of_columns = columns.iter().flat_map(|column| &column.constraints);
        let constraints = without_duplicate_keys(of_columns.chain(&command.constraints));
        self.create_constraints(&mut table, &constraints, &command.likes)?;
        self.settle_ttl(&mut table)?;
        self.place_below(&mut table, &parents)?;
        self.choose_row_keys(&mut table)?;
        let referenced: Vec<_> =
            table.descriptor.foreign_keys.iter().map(|key| key.parent).collect();
        self.catalog.put_table(table);
        for parent in referenced {
            self.catalog.refresh_referenced_by(parent);
        }
        if let (true, Some(definition)) = (command.materialized, &command.as_query) {
            // The query must not resolve a name to the view itself. Storing the view restores it.
            self.catalog.names.remove(&(schema.oid, name.clone()));
            self.put_definition(oid, definition)?;
        }
        self.created = Some(oid);
        Ok(())
    }

    /// Keys first: foreign keys may refer to them.
    fn create_constraints(
        &mut self,
        table: &mut Table,
        constraints: &[ConstraintDefinition],
        likes: &[LikeClause],
    ) -> Result<(), PlanError> {
        for constraint in constraints {
            if let ConstraintKind::PrimaryKey(key) = &constraint.kind {
                self.set_primary_key(table, constraint.name.as_deref(), key)
                    .map_err(|error| error.at(constraint.position))?;
            }
        }
        for constraint in constraints {
            match &constraint.kind {
                ConstraintKind::Unique { key, deferral } => {
                    self.add_unique(table, constraint.name.as_deref(), key, *deferral)
                        .map_err(|error| error.at(constraint.position))?;
                }
                ConstraintKind::Exclude { index, operators, deferral } => {
                    self.add_exclusion(
                        table,
                        constraint.name.as_deref(),
                        (index, operators),
                        *deferral,
                    )?;
                }
                ConstraintKind::UsingIndex { .. } => {
                    return Err(PlanError::unsupported(
                        "USING INDEX is not possible in CREATE TABLE",
                        "Name the columns instead.",
                    ));
                }
                _ => {}
            }
        }
        for constraint in constraints {
            if let ConstraintKind::Check { expr, no_inherit } = &constraint.kind {
                self.add_check(table, constraint.name.as_deref(), expr, *no_inherit)?;
            }
        }
        for like in likes {
            self.copy_constraints(like, table)?;
        }
        for constraint in constraints {
            if matches!(constraint.kind, ConstraintKind::ForeignKey { .. }) {
                self.add_foreign_key(table, constraint)?;
            } else if let ConstraintKind::NotEnforced(kind) = &constraint.kind {
                self.skip_foreign_key(table, constraint, kind)?;
            }
        }
        Ok(())
    }

    /// Returns the defined columns and the columns of LIKE, in the order of the statement.
    fn create_columns(&self, command: &CreateTable) -> Result<Vec<ColumnDefinition>, PlanError> {
        let (mut columns, mut taken) = (Vec::new(), 0);
        for like in &command.likes {
            columns.extend_from_slice(&command.columns[taken..like.columns_before]);
            taken = like.columns_before;
            columns.extend(self.liked_columns(like)?);
        }
        columns.extend_from_slice(&command.columns[taken..]);
        self.settle_types(columns)
    }
}

/// Leaves out each unnamed UNIQUE constraint that repeats the primary key or an earlier constraint.
fn without_duplicate_keys<'c>(
    constraints: impl Iterator<Item = &'c ConstraintDefinition> + Clone,
) -> Vec<ConstraintDefinition> {
    let key_of = |constraint: &'c ConstraintDefinition| {
        let (key, deferral) = match &constraint.kind {
            ConstraintKind::PrimaryKey(key) => (key, None),
            ConstraintKind::Unique { key, deferral } => (key, *deferral),
            _ => return None,
        };
        Some((&key.columns, &key.included, key.nulls_not_distinct, deferral))
    };
    let may_go = |constraint: &ConstraintDefinition| {
        constraint.name.is_none() && matches!(constraint.kind, ConstraintKind::Unique { .. })
    };
    let mut seen: Vec<_> =
        constraints.clone().filter(|it| !may_go(it)).filter_map(key_of).collect();
    let mut kept = Vec::new();
    for constraint in constraints {
        match key_of(constraint).filter(|_| may_go(constraint)) {
            Some(key) if seen.contains(&key) => continue,
            key => seen.extend(key),
        }
        kept.push(constraint.clone());
    }
    kept
}

/// Returns the CREATE TABLE command for the query columns of CREATE TABLE AS.
pub fn table_for_query(
    command: &CreateTable,
    columns: Vec<ColumnDefinition>,
) -> Result<CreateTable, PlanError> {
    let names = command.as_query.as_ref().map(|query| query.names.as_slice()).unwrap_or_default();
    if names.len() > columns.len() {
        return Err(PlanError::new(PlanErrorKind::Syntax, "too many column names were specified"));
    }
    let mut columns = columns;
    for (column, name) in columns.iter_mut().zip(names) {
        column.name.clone_from(name);
    }
    Ok(CreateTable { columns, name: command.name.clone(), ..command.clone() })
}

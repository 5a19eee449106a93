//! UNLOGGED, CLUSTER, SET STATISTICS, and the storage clauses and parameters of columns and indexes,
//! which tune PostgreSQL's storage and planner.
//!
//! They have no effect here. The catalog stores them, so that dumps and schema comparisons see the
//! schema that the client defined.

use cortex_query_planner::{
    PlanError, PlanErrorKind,
    catalog::{Sequence, Table, deparse::index_columns, hints, require_upgrade},
};
use cortex_shard_api::Oid;
use cortex_sql_parser::ddl::{ColumnReference, KeyColumns, QualifiedName, STORAGE_PARAMETERS};
use cortex_sync::merge::Rule;

use super::{Ddl, Work, table::column_position};

/// PostgreSQL lowers a larger statistics target to this value.
const STATISTICS_TARGET_MAX: i64 = 10_000;

/// The options of columns for offline sync.
const MERGE_OPTIONS: [&str; 2] = ["merge", "merge_group"];

const CLUSTER_NOTICE: &str = "CLUSTER has no effect: rows are stored in primary key order";

/// Returns the target to store, or `None` for a negative one, which restores the default.
pub(crate) fn statistics_target(given: i64) -> Option<i32> {
    (given >= 0).then_some(given.min(STATISTICS_TARGET_MAX) as i32)
}

/// True if no process of the cluster would drop these properties from a catalog record.
fn can_be_stored() -> bool {
    require_upgrade("UNLOGGED").is_ok()
}

impl Ddl<'_> {
    /// Returns the value of the field `unlogged` for a relation that is declared UNLOGGED.
    pub(crate) fn declare_unlogged(&mut self, schema: Oid, name: &str) -> Result<bool, PlanError> {
        if self.is_temporary(schema) {
            let message = "only temporary relations may be created in temporary schemas";
            return Err(PlanError::new(PlanErrorKind::InvalidTableDefinition, message));
        }
        self.notice("00000", format!("UNLOGGED has no effect: changes of \"{name}\" are logged"));
        Ok(can_be_stored())
    }

    /// Applies SET LOGGED or SET UNLOGGED to a sequence, or to a table and its sequences.
    pub(crate) fn set_logged(&mut self, oid: Oid, is_logged: bool) -> Result<(), PlanError> {
        let (schema, name) = match self.catalog.sequences.get(&oid) {
            Some(sequence) => (sequence.schema, sequence.name.clone()),
            None => self.table_by_oid(oid).map(|it| (it.schema, it.descriptor.name.clone()))?,
        };
        if !is_logged && self.is_temporary(schema) {
            let message =
                format!("cannot change logged status of table \"{name}\" because it is temporary");
            return Err(PlanError::new(PlanErrorKind::InvalidTableDefinition, message));
        }
        let unlogged = !is_logged && self.declare_unlogged(schema, &name)?;
        if let Some(table) = self.catalog.tables.get(&oid).cloned() {
            if table.unlogged == unlogged {
                return Ok(());
            }
            if unlogged && !table.replication.members.is_empty() {
                let message = format!(
                    "cannot change table \"{name}\" to unlogged because it is part of a publication"
                );
                return Err(PlanError::new(PlanErrorKind::WrongState, message)
                    .with_detail("Unlogged relations cannot be replicated."));
            }
            if unlogged {
                self.refuse_logged_references(&table)?;
            }
            self.catalog.put_table(Table { unlogged, ..Table::clone(&table) });
        }
        for oid in self.owned_sequences(oid).into_iter().chain([oid]) {
            if let Some(sequence) = self.catalog.sequences.get(&oid) {
                self.catalog.put_sequence(Sequence { unlogged, ..Sequence::clone(sequence) });
            }
        }
        Ok(())
    }

    /// Fails with 42P16 if another, logged table references the table.
    fn refuse_logged_references(&self, table: &Table) -> Result<(), PlanError> {
        let descriptor = &table.descriptor;
        let others = descriptor.referenced_by.iter().filter(|oid| **oid != descriptor.oid);
        let mut others = others.filter_map(|oid| self.catalog.tables.get(oid));
        let Some(other) = others.find(|other| !other.unlogged) else { return Ok(()) };
        let (name, other) = (&descriptor.name, &other.descriptor.name);
        let message = format!(
            "could not change table \"{name}\" to unlogged because it references logged table \"{other}\""
        );
        Err(PlanError::new(PlanErrorKind::InvalidTableDefinition, message)
            .with_hint(format!("Change table \"{other}\" first.")))
    }

    /// Returns a copy of a table, or of the table of an index.
    pub(crate) fn table_of(&self, relation: Oid) -> Result<Table, PlanError> {
        let owner = self.catalog.index_tables.get(&relation).copied().unwrap_or(relation);
        self.table_by_oid(owner).map(|it| Table::clone(&it))
    }

    /// Applies SET STORAGE, SET COMPRESSION, or SET or RESET of a column's options.
    pub(crate) fn set_hints(
        &mut self,
        oid: Oid,
        column: &str,
        hints: &[(String, Option<String>)],
    ) -> Result<(), PlanError> {
        let mut table = self.table_of(oid)?;
        let position = column_position(&table, column)?;
        for (name, value) in hints {
            if let Some(value) = value.as_ref().filter(|_| MERGE_OPTIONS.contains(&name.as_str())) {
                self.require_version(hints::SINCE, "the option merge")?;
                check_merge_option(&table, position, name, value)?;
            }
            self.set_hint(&mut table, position, name, value.as_deref());
        }
        self.catalog.put_table(table);
        Ok(())
    }

    /// Stores a hint of a column, or removes it for `None`.
    pub(crate) fn set_hint(
        &mut self,
        table: &mut Table,
        position: usize,
        name: &str,
        value: Option<&str>,
    ) {
        let mut own = table.hints.columns.remove(&position).unwrap_or_default();
        own.remove(name);
        if let Some(value) = value {
            let column = &table.descriptor.columns[position].name;
            if !MERGE_OPTIONS.contains(&name) {
                self.notice("00000", format!("the {name} of column \"{column}\" has no effect"));
            }
            if self.env.version >= hints::SINCE {
                own.insert(name.to_owned(), value.to_lowercase());
            }
        }
        table.hints.columns.extend((!own.is_empty()).then_some((position, own)));
    }

    /// Applies SET STATISTICS to a column of a table or to an expression of an index. A negative
    /// target restores the default.
    pub(crate) fn set_statistics(
        &mut self,
        relation: Oid,
        column: &ColumnReference,
        target: i64,
    ) -> Result<(), PlanError> {
        let mut table = self.table_of(relation)?;
        let position = match column {
            _ if table.descriptor.oid != relation => expression_position(&table, relation, column)?,
            ColumnReference::Name(name) => column_position(&table, name)?,
            ColumnReference::Number(_) => {
                return Err(PlanError::unsupported(
                    "cannot refer to non-index column by number",
                    "Name the column.",
                ));
            }
        };
        table.statistics_targets.remove(&(relation, position));
        if let Some(target) = statistics_target(target).filter(|_| can_be_stored()) {
            table.statistics_targets.insert((relation, position), target);
        }
        self.notice("00000", "SET STATISTICS has no effect: the statistics target is 100");
        self.catalog.put_table(table);
        Ok(())
    }

    /// Runs CLUSTER. Without an index, the table must have been clustered before.
    pub(crate) fn cluster(
        &mut self,
        table: Option<&QualifiedName>,
        index: Option<&str>,
    ) -> Result<(), PlanError> {
        let table = table.map(|it| self.table(it)).transpose()?;
        match (table, index) {
            (Some(table), Some(_)) => {
                self.work.push(Work::Lock(table.descriptor.clone()));
                return self.cluster_on(table.descriptor.oid, index);
            }
            (Some(table), None)
                if table.hints.clustered_on.and_then(|it| self.catalog.index(it)).is_none() =>
            {
                let name = &table.descriptor.name;
                let message =
                    format!("there is no previously clustered index for table \"{name}\"");
                return Err(PlanError::new(PlanErrorKind::UndefinedObject, message));
            }
            _ => self.notice("00000", CLUSTER_NOTICE),
        }
        Ok(())
    }

    /// Applies CLUSTER ON, or SET WITHOUT CLUSTER for `None`.
    pub(crate) fn cluster_on(&mut self, oid: Oid, index: Option<&str>) -> Result<(), PlanError> {
        let mut table = Table::clone(&*self.table_by_oid(oid)?);
        table.hints.clustered_on = None;
        if let Some(index) = index {
            self.require_version(hints::SINCE, "CLUSTER")?;
            let mut names = table.relation_names().into_iter();
            let Some((found, _)) = names.find(|it| it.0 != oid && it.1 == index) else {
                let name = &table.descriptor.name;
                let message = format!("index \"{index}\" for table \"{name}\" does not exist");
                return Err(PlanError::new(PlanErrorKind::UndefinedObject, message));
            };
            table.hints.clustered_on = Some(found);
            self.notice("00000", CLUSTER_NOTICE);
        }
        self.catalog.put_table(table);
        Ok(())
    }

    /// Applies SET or RESET of storage parameters to an index. RESET has no values.
    pub(crate) fn set_index_parameters<'a>(
        &mut self,
        index: Oid,
        parameters: impl Iterator<Item = (&'a str, Option<&'a str>)>,
    ) -> Result<(), PlanError> {
        let mut table = self.table_of(index)?;
        let descriptor = table.descriptor.indexes.iter().find(|it| it.oid == index);
        if let Some(engine) = descriptor.and_then(|it| it.vector()).map(|it| it.engine) {
            return self.set_vector_parameters(table, (index, engine), parameters);
        } else if descriptor.is_some_and(|it| it.bm25().is_some()) {
            return Err(PlanError::unsupported(
                "the parameters of a BM25 index cannot be changed",
                "Drop the index and create it again.",
            ));
        }
        for (name, value) in parameters {
            if value.is_some() && !STORAGE_PARAMETERS.contains(&name) {
                let message = format!("unrecognized parameter \"{name}\"");
                return Err(PlanError::new(PlanErrorKind::InvalidParameterValue, message));
            }
            self.set_index_parameter(&mut table, index, name, value);
        }
        self.catalog.put_table(table);
        Ok(())
    }

    /// Stores WITH (...) and the tablespace of a PRIMARY KEY or UNIQUE constraint. Earlier releases
    /// accept unknown names, which PostgreSQL would reject in a dump.
    pub(crate) fn set_key_parameters(&mut self, table: &mut Table, index: Oid, key: &KeyColumns) {
        self.choose_tablespace(table, index, key.tablespace.as_deref());
        for (name, value) in &key.parameters {
            match STORAGE_PARAMETERS.contains(&name.as_str()) {
                true => self.set_index_parameter(table, index, name, Some(value)),
                false => self.notice("00000", format!("parameter \"{name}\" is unknown, skipping")),
            }
        }
    }

    fn set_index_parameter(
        &mut self,
        table: &mut Table,
        index: Oid,
        name: &str,
        value: Option<&str>,
    ) {
        let mut properties = table.index_properties(index);
        properties.options.retain(|it| it.0 != name);
        if let Some(value) = value {
            properties.options.push((name.to_owned(), value.to_owned()));
            self.notice("00000", format!("storage parameter \"{name}\" has no effect"));
        }
        table.set_index_properties(index, properties);
    }
}

/// Returns the position of an index column. Fails with 0A000 unless it is an expression.
fn expression_position(
    table: &Table,
    index: Oid,
    column: &ColumnReference,
) -> Result<usize, PlanError> {
    let columns = index_columns(table, index);
    let index_name = table.relation_names().into_iter().find(|(oid, _)| *oid == index);
    let index_name = index_name.map(|(_, name)| name).unwrap_or_default();
    let (position, shown) = match column {
        ColumnReference::Name(name) => {
            (columns.iter().position(|(other, _)| other == name), format!("\"{name}\""))
        }
        ColumnReference::Number(number @ 1..=32767) => (
            Some(*number as usize - 1).filter(|it| *it < columns.len()),
            format!("number {number}"),
        ),
        ColumnReference::Number(_) => {
            let message = "column number must be in range from 1 to 32767";
            return Err(PlanError::new(PlanErrorKind::InvalidParameterValue, message));
        }
    };
    let Some(position) = position else {
        let message = format!("column {shown} of relation \"{index_name}\" does not exist");
        return Err(PlanError::new(PlanErrorKind::UndefinedColumn, message));
    };
    let index = table.descriptor.indexes.iter().find(|it| it.oid == index);
    if index.and_then(|it| it.columns.get(position)).is_some_and(|key| key.column.is_none()) {
        return Ok(position);
    }
    let name = &columns[position].0;
    Err(PlanError::unsupported(
        format!(
            "cannot alter statistics on non-expression column \"{name}\" of index \"{index_name}\""
        ),
        "Alter statistics on table column instead.",
    ))
}

/// Checks an option for offline sync. It is stored like a hint, but has an effect.
pub(crate) fn check_merge_option(
    table: &Table,
    position: usize,
    name: &str,
    value: &str,
) -> Result<(), PlanError> {
    let column = &table.descriptor.columns[position];
    let hint = match Rule::named(&value.to_lowercase()).map(|it| it.refuses(column.ty.ty)) {
        _ if table.descriptor.primary_key.contains(&position) => {
            "Columns of the primary key are not merged.".to_owned()
        }
        _ if name != "merge" => return Ok(()),
        None => "Available values: lww, sum, max, min, set, json.".to_owned(),
        Some(Some(needed)) => format!("This rule needs {needed}."),
        Some(None) => return Ok(()),
    };
    let message = format!("column \"{}\" cannot have {name} = '{value}'", column.name);
    Err(PlanError::new(PlanErrorKind::InvalidParameterValue, message).with_hint(hint))
}

//! Maps a relation of the publisher to a local table, and its values to rows.

use std::{collections::BTreeSet, sync::Arc};

use cortex_errors::{PgError, SqlState};
use cortex_pg_client::pgoutput::{Relation, Value};
use cortex_planner::catalog::{Catalog, Table};
use cortex_shard_api::{
    Datum, TableDescriptor,
    client::Row,
    expr::columns_of,
    value::{self, ValueSettings},
};

use crate::{
    catalog::oid_by_name,
    session::{Session, functions::SessionHandle},
};

/// Returns `None` if no relation has this name.
pub(super) fn find_table(
    catalog: &Catalog,
    schema: &str,
    name: &str,
) -> Result<Option<Arc<Table>>, PgError> {
    let Some(oid) = oid_by_name(catalog, schema, name) else { return Ok(None) };
    match catalog.tables.get(oid).filter(|_| !catalog.views.contains_key(oid)) {
        // A row could expire here before the update arrives that extends its life.
        Some(table) if table.descriptor.ttl.is_some() => Err(PgError::unsupported(
            format!("logical replication target relation \"{schema}.{name}\" has a TTL"),
            "Use ALTER TABLE ... RESET (ttl), and let the publisher delete the rows.",
        )),
        Some(table) if table.is_partitioned() => Err(PgError::unsupported(
            format!("logical replication target relation \"{schema}.{name}\" is partitioned"),
            "Publish the partitions under their own names, without publish_via_partition_root.",
        )),
        Some(table) => Ok(Some(table.clone())),
        None => {
            let message =
                format!("cannot use relation \"{schema}.{name}\" as logical replication target");
            Err(PgError::new(SqlState::WRONG_OBJECT_TYPE, message)
                .with_detail("Only tables are supported."))
        }
    }
}

/// Like `find_table`, for a relation of which the publisher has sent a change.
pub(super) fn require_table(catalog: &Catalog, relation: &Relation) -> Result<Arc<Table>, PgError> {
    let Relation { schema, name, .. } = relation;
    find_table(catalog, schema, name)?.ok_or_else(|| {
        let message =
            format!("logical replication target relation \"{schema}.{name}\" does not exist");
        PgError::new(SqlState::UNDEFINED_TABLE, message)
    })
}

/// Returns the local position of each published column. Fails if changes could not be applied.
pub(super) fn positions<'n>(
    table: &Table,
    names: impl Iterator<Item = &'n String>,
) -> Result<Vec<usize>, PgError> {
    let (descriptor, mut positions, mut missing) = (&table.descriptor, Vec::new(), Vec::new());
    let subject =
        format!("logical replication target relation \"{}\"", descriptor.qualified_name());
    for name in names {
        match descriptor.column(name).filter(|at| descriptor.generation(*at).is_none()) {
            Some(position) => positions.push(position),
            None => missing.push(format!("\"{name}\"")),
        }
    }
    if !missing.is_empty() {
        let plural = if missing.len() > 1 { "s" } else { "" };
        let message =
            format!("{subject} is missing replicated column{plural}: {}", missing.join(", "));
        return Err(PgError::new(SqlState::OBJECT_NOT_IN_PREREQUISITE_STATE, message)
            .with_hint("Add the column with ALTER TABLE."));
    }
    // After a partial commit, a change must go to the same shard again.
    if let Some(at) = descriptor.shard_key().iter().find(|it| !positions.contains(it)) {
        let name = &descriptor.columns[*at].name;
        return Err(PgError::unsupported(
            format!("{subject} is sharded by column \"{name}\", which is not replicated"),
            "Publish the column, or choose another shard key.",
        ));
    }
    refuse_triggers(table)?;
    Ok(positions)
}

pub(super) fn refuse_triggers(table: &Table) -> Result<(), PgError> {
    let Some(trigger) = table.triggers.iter().find(|it| it.is_enabled(true)) else { return Ok(()) };
    let (table, trigger) = (table.descriptor.qualified_name(), &trigger.name);
    Err(PgError::unsupported(
        format!(
            "logical replication target relation \"{table}\" has trigger \"{trigger}\", which \
             would fire on a replica"
        ),
        "Use ALTER TABLE ... ENABLE TRIGGER, without REPLICA or ALWAYS.",
    ))
}

pub(super) struct Target {
    pub table: Arc<Table>,
    /// The local position of each published column.
    pub positions: Vec<usize>,
    /// The live columns that are neither published nor generated.
    pub unpublished: Vec<usize>,
    /// The columns from which the shard, the row key or a unique key is computed.
    pub keyed: BTreeSet<usize>,
    settings: ValueSettings,
    functions: Arc<SessionHandle>,
}

impl Target {
    pub fn new(session: &Session, table: Arc<Table>, from: &Relation) -> Result<Target, PgError> {
        let positions = positions(&table, from.columns.iter().map(|it| &it.name))?;
        let descriptor = &table.descriptor;
        let mut unpublished = Vec::from_iter(descriptor.live_columns().map(|it| it.0));
        unpublished.retain(|at| !positions.contains(at) && descriptor.generation(*at).is_none());
        let unique = descriptor.indexes.iter().filter(|it| it.is_distinct());
        let mut keyed = BTreeSet::from_iter(unique.flat_map(|it| it.input_columns()));
        keyed.extend(descriptor.locating_columns());
        let generated = keyed.iter().filter_map(|at| descriptor.generation(*at));
        keyed.extend(Vec::from_iter(generated.flat_map(columns_of)));
        let settings = session.eval_context().settings;
        let functions = session.functions.clone();
        Ok(Target { table, positions, unpublished, keyed, settings, functions })
    }

    pub fn descriptor(&self) -> &Arc<TableDescriptor> {
        &self.table.descriptor
    }

    /// Returns a row with the sent values at the `wanted` positions, and NULL elsewhere.
    pub fn row(&self, values: &[Value], wanted: impl Fn(usize) -> bool) -> Result<Row, PgError> {
        if values.len() != self.positions.len() {
            return Err(PgError::protocol("the publisher has sent a row with other columns"));
        }
        let mut row = vec![Datum::Null; self.descriptor().columns.len()];
        for (value, at) in values.iter().zip(&self.positions).filter(|it| wanted(*it.1)) {
            if let Value::Text(bytes) = value {
                row[*at] = self.parse(*at, bytes)?;
            }
        }
        Ok(row)
    }

    fn parse(&self, position: usize, bytes: &[u8]) -> Result<Datum, PgError> {
        let (ty, text) =
            (self.descriptor().columns[position].ty, value::binary::check_text(bytes)?);
        match value::text::parse_with_typmod(ty, text, &self.settings) {
            Err(_) if ty.ty.is_oid_like() => {
                Ok(Datum::Oid(self.functions.object_oid(ty.ty, text)?))
            }
            parsed => Ok(parsed?),
        }
    }
}

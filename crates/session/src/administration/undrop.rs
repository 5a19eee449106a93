//! Implements `cortex.undrop` and `cortex.purge_dropped`.

use std::sync::Arc;

use cortex_cluster::catalog::CatalogStore;
use cortex_errors::{PgError, SqlState};
use cortex_planner::catalog::{
    Catalog,
    deparse::quote,
    dropped::DroppedTable,
    naming::{NAME_BYTES_MAX, split_qualified},
};
use cortex_shard_api::{
    Datum, ShardId,
    client::{Row, SequenceState},
};
use cortex_sql_parser::ddl::{DdlCommand, Undrop};

use super::Arguments;
use crate::{
    ddl::{begin_schema_change, change_schema},
    session::Session,
};

pub(super) async fn undrop(
    session: &mut Session,
    arguments: &Arguments,
) -> Result<Vec<Row>, PgError> {
    let new_name = arguments.maybe_text(1).map(plain_name).transpose()?;
    let (name, validates) = (arguments.text(0)?, arguments.boolean(3)?);
    let records = own_records(session, Some(name), arguments.int8(2).ok()).await?;
    let Some(record) = records.into_iter().max_by_key(|it| it.order()) else {
        let message =
            format!("could not restore table \"{name}\": no such table of this role is retained");
        return Err(PgError::new(SqlState::UNDEFINED_TABLE, message)
            .with_detail("A table is retained for cortex.undrop_retention, unless it is purged or a disk is nearly full.")
            .with_hint("Look for the table in cortex.dropped_tables, or restore a backup."));
    };
    let shards = session.gateway.shards.data();
    if let Some(shard) = record.sources.iter().find(|it| !shards.contains(it)) {
        let message = format!("could not restore table \"{name}\": shard {shard} was removed");
        return Err(PgError::new(SqlState::OBJECT_NOT_IN_PREREQUISITE_STATE, message)
            .with_hint("Restore a backup."));
    }
    let moves = session.gateway.moves.records.all().await?;
    let must_copy = moves.iter().any(|it| it.is_open() || it.ended_micros >= record.dropped_micros);
    let command = DdlCommand::Undrop(Undrop { id: record.id, new_name, validates, must_copy });
    let outcome = change_schema(session, &command).await.map_err(|it| with_remedy(it, &record))?;
    session.notices.extend(outcome.notices);
    let catalog = session.catalog();
    let table = outcome.created.and_then(|it| catalog.tables.get(&it));
    let table =
        &table.ok_or_else(|| PgError::internal("the restored table is missing"))?.descriptor;
    if table.oid == record.table {
        advance_sequences(&session.gateway.store, &catalog, &record).await?;
    }
    Ok(vec![vec![Datum::Text(format!("{}.{}", quote(&table.schema), quote(&table.name)).into())]])
}

pub(super) async fn purge_dropped(
    session: &mut Session,
    arguments: &Arguments,
) -> Result<Vec<Row>, PgError> {
    let name = Some(arguments.text(0)?).filter(|it| *it != "*");
    let records = own_records(session, name, arguments.int8(1).ok()).await?;
    if let Some(ddl) = session.ddl.as_mut().filter(|_| !records.is_empty()) {
        ddl.edit(|catalog| {
            records.iter().for_each(|it| _ = catalog.dropped.remove(&it.id));
            Ok(())
        })?;
    }
    Ok(vec![vec![Datum::Int8(records.len() as i64)]])
}

/// Fails with 55000 if the removal of a shard would lose retained rows.
pub(super) fn refuse_retained(catalog: &Catalog, shard: ShardId) -> Result<(), PgError> {
    let Some(record) = catalog.dropped.values().find(|it| it.sources.contains(&shard)) else {
        return Ok(());
    };
    let database = catalog.database_name(record.database).unwrap_or_default();
    let message = format!("shard {shard} holds rows of dropped table \"{}\"", record.name);
    Err(PgError::new(SqlState::OBJECT_NOT_IN_PREREQUISITE_STATE, message).with_hint(format!(
        "Call cortex.undrop or cortex.purge_dropped in database \"{database}\"."
    )))
}

/// Begins a schema change, and returns the matching records that the role owns.
async fn own_records(
    session: &mut Session,
    name: Option<&str>,
    id: Option<i64>,
) -> Result<Vec<Arc<DroppedTable>>, PgError> {
    session.ensure_transaction();
    begin_schema_change(session).await?;
    let catalog = session.catalog();
    let authority = catalog.authority(session.settings.current_role());
    let mut records = Vec::from_iter(catalog.dropped_tables().cloned());
    records.retain(|it| {
        authority.acts_as(it.owner(&catalog)) && id.is_none_or(|id| id == i64::from(it.id.0))
    });
    let Some(text) = name else { return Ok(records) };
    let parts = split_qualified(text).unwrap_or_default();
    let (path, name) = match &parts[..] {
        [name] => (&session.settings.search_path()[..], name),
        [_, name] => (&parts[..1], name),
        _ => return Err(invalid_name(text, "Write the name as table or schema.table.")),
    };
    records.retain(|it| it.name == *name);
    let schema =
        path.iter().find(|schema| records.iter().any(|it| it.schema_name(&catalog) == *schema));
    records.retain(|it| schema.is_some_and(|schema| it.schema_name(&catalog) == schema));
    Ok(records)
}

fn plain_name(text: &str) -> Result<String, PgError> {
    match split_qualified(text).as_deref() {
        Some([name]) if (1..=NAME_BYTES_MAX).contains(&name.len()) => Ok(name.clone()),
        _ => Err(invalid_name(text, "Pass a name of at most 63 bytes, without a schema.")),
    }
}

fn invalid_name(text: &str, hint: &str) -> PgError {
    PgError::new(SqlState("42602"), format!("invalid table name \"{text}\"")).with_hint(hint)
}

/// Adds a hint to the violation of a constraint.
fn with_remedy(error: PgError, record: &DroppedTable) -> PgError {
    let hint = match error.code.0 {
        "23503" => "Restore the referenced rows first, or pass validate => false.",
        "23505" if record.is_truncated => "Restore the rows as a separate table with new_name.",
        "23502" | "23514" if record.is_truncated => {
            "Restore the rows as a separate table with new_name and validate => false."
        }
        "23502" | "23514" => "Pass validate => false, and correct the rows afterwards.",
        _ => return error,
    };
    error.with_hint(hint)
}

/// Moves the table's sequences past the values of the restored rows.
async fn advance_sequences(
    store: &CatalogStore,
    catalog: &Catalog,
    record: &DroppedTable,
) -> Result<(), PgError> {
    for (oid, recorded) in &record.counters {
        let Some(sequence) = catalog.sequences.get(oid) else { continue };
        if sequence.owned_by.is_none_or(|it| it.0 != record.table) {
            continue;
        }
        let (shard, spec) = (store.led_shard(sequence.home).await?, &sequence.spec);
        let progress = |it: &SequenceState| {
            (i128::from(it.last_value) * i128::from(spec.increment), it.is_called)
        };
        if shard.sequence_get(spec).await?.is_none_or(|it| progress(&it) < progress(recorded)) {
            shard
                .sequence_set(spec, SequenceState { is_gone: false, turn: 0, ..*recorded })
                .await?;
        }
    }
    Ok(())
}

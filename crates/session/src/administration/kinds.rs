//! Implements Citus's `create_distributed_table`, `alter_distributed_table`,
//! `create_reference_table` and `undistribute_table`.
//!
//! Each runs `ALTER TABLE ... SET (shard_by = ...)`.

use cortex_errors::{PgError, SqlState};
use cortex_planner::{
    bind::ddl::{AlterAction, AlterTable, DdlCommand, ObjectKind, QualifiedName},
    catalog::deparse,
};
use cortex_shard_api::descriptor::Placement;

use super::Arguments;
use crate::{
    ddl::{
        change_schema,
        online_placement::{change_online, request_of},
    },
    session::Session,
};

pub(super) async fn create_distributed_table(
    session: &mut Session,
    arguments: &Arguments,
) -> Result<(), PgError> {
    let column = deparse::quote(arguments.text(1)?);
    let kind = match arguments.text(2)? {
        kind @ ("hash" | "range") => kind,
        other => {
            return Err(PgError::new(
                SqlState::INVALID_PARAMETER_VALUE,
                format!("invalid distribution type \"{other}\""),
            )
            .with_hint("Available values: hash, range."));
        }
    };
    let mut options = vec![("shard_by".to_owned(), format!("{kind}({column})"))];
    match arguments.text(3)? {
        "default" => {}
        other => options.push(("colocate_with".to_owned(), other.to_owned())),
    }
    note_shard_count(session, arguments, 4);
    change_kind(session, arguments, AlterAction::SetOptions(options)).await
}

fn note_shard_count(session: &mut Session, arguments: &Arguments, position: usize) {
    if !arguments.values[position].is_null() {
        let detail = "A hash table has 1,024 slots, which are spread over all shards.";
        session.notices.notice("shard_count has no effect".to_owned(), detail, None);
    }
}

pub(super) async fn alter_distributed_table(
    session: &mut Session,
    arguments: &Arguments,
) -> Result<(), PgError> {
    let (oid, catalog) = (arguments.oid(0)?, session.catalog());
    let table = catalog.tables.get(&oid).map(|it| &it.descriptor);
    let Some(table) = table.filter(|it| matches!(it.placement, Placement::Hash { .. })) else {
        return Err(PgError::new(SqlState::WRONG_OBJECT_TYPE, "the table is not sharded by hash")
            .with_hint("Call create_distributed_table."));
    };
    note_shard_count(session, arguments, 2);
    let key = match (arguments.maybe_text(1), arguments.maybe_text(3)) {
        (None, None) => return Ok(()),
        (Some(column), _) => deparse::quote(column),
        (None, _) => Vec::from_iter(
            table.shard_key().iter().map(|it| deparse::quote(&table.columns[*it].name)),
        )
        .join(", "),
    };
    let mut options = vec![("shard_by".to_owned(), format!("hash({key})"))];
    let other = arguments.maybe_text(3).filter(|it| *it != "default");
    options.extend(other.map(|it| ("colocate_with".to_owned(), it.to_owned())));
    change_kind(session, arguments, AlterAction::SetOptions(options)).await
}

pub(super) async fn create_reference_table(
    session: &mut Session,
    arguments: &Arguments,
) -> Result<(), PgError> {
    let options = vec![("shard_by".to_owned(), "reference".to_owned())];
    change_kind(session, arguments, AlterAction::SetOptions(options)).await
}

pub(super) async fn undistribute_table(
    session: &mut Session,
    arguments: &Arguments,
) -> Result<(), PgError> {
    let action = if arguments.boolean(1)? {
        AlterAction::BringFamilyHome
    } else {
        AlterAction::SetOptions(vec![("shard_by".to_owned(), "none".to_owned())])
    };
    change_kind(session, arguments, action).await
}

async fn change_kind(
    session: &mut Session,
    arguments: &Arguments,
    action: AlterAction,
) -> Result<(), PgError> {
    let (table, catalog) = (arguments.oid(0)?, session.catalog());
    let Some((schema, name)) = deparse::relation_parts(&catalog, table) else {
        return Err(PgError::new(
            SqlState::UNDEFINED_TABLE,
            format!("relation with OID {table} does not exist"),
        ));
    };
    if catalog.views.contains_key(&table) {
        return Err(PgError::new(
            SqlState::FEATURE_NOT_SUPPORTED,
            format!("cannot change the placement of view \"{name}\""),
        )
        .with_hint("Change the placement of the tables that the view reads."));
    }
    let schema = catalog.schemas.get(&schema).map(|schema| schema.name.clone());
    let alter = AlterTable {
        is_only: false,
        kind: ObjectKind::Table,
        name: QualifiedName { schema, name, position: None },
        if_exists: false,
        actions: vec![action],
    };
    if let Some(request) = request_of(session, &alter).filter(|_| arguments.may_commit)
        && Box::pin(change_online(session, vec![request])).await?
    {
        return Ok(());
    }
    let outcome = change_schema(session, &DdlCommand::AlterTable(alter)).await?;
    session.notices.extend(outcome.notices);
    Ok(())
}

//! Creates the tables of large objects, and runs statements on them as their owner.

use std::sync::Arc;

use cortex_errors::PgError;
use cortex_functions::quoting::in_quotes;
use cortex_planner::catalog::{
    Catalog,
    edit::{EVERYBODY, LARGE_OBJECT_SCHEMA, SUPERUSER},
    schema_objects::SINCE,
};
use cortex_session_api::{parse::parse_sql_text, statement::Prepared};
use cortex_shard_api::{Datum, SqlType, client::Row, version::is_spoken_by_all};
use cortex_sql_parser::Ast;

use crate::{
    ddl::change_schema,
    plans::prepare::{prepare_now, refreshed},
    routines::nested::{Rows, run_nested},
    session::Session,
};

/// A statement on the tables, with the types of its parameters.
pub(super) struct Statement(pub &'static str, pub &'static [SqlType]);

/// True if the database has had a large object.
pub(super) fn exist(session: &Session) -> bool {
    let catalog = session.catalog();
    let last = |schema| (schema, "pg_largeobject_metadata".to_owned());
    catalog
        .schema_by_name(LARGE_OBJECT_SCHEMA)
        .is_some_and(|it| catalog.names.contains_key(&last(it.oid)))
}

/// The session's search path could hide a built-in function, and its settings could shard a table.
fn fix_settings(session: &mut Session) -> Result<(), PgError> {
    session.settings.set("search_path", Some("pg_catalog"), true)?;
    session.settings.set("cortex.default_shard_by", Some("none"), true)?;
    session.sync_settings();
    Ok(())
}

/// Creates the tables in the session's transaction, unless they exist.
pub(super) async fn create(session: &mut Session) -> Result<(), PgError> {
    if exist(session) {
        return Ok(());
    } else if !is_spoken_by_all(SINCE) {
        return Err(PgError::unsupported(
            "large objects cannot be used until the whole cluster is upgraded",
            "Upgrade the processes that cortex.nodes lists with the earlier release.",
        ));
    }
    let outer = session.act_as_owner(SUPERUSER);
    let created = create_as_owner(session).await;
    session.stop_acting(outer);
    created
}

async fn create_as_owner(session: &mut Session) -> Result<(), PgError> {
    fix_settings(session)?;
    // An object then commits atomically with the rows of unsharded tables that refer to it.
    let home =
        session.catalog().schema_by_name("public").map(|it| format!("WITH (home = {})", it.home.0));
    change(session, &format!("CREATE SCHEMA IF NOT EXISTS pg_toast {}", home.unwrap_or_default()))
        .await?;
    change(session, include_str!("tables.sql")).await?;
    // Default privileges must not open the content of other roles' objects.
    let roles = grantees_in(&session.catalog(), LARGE_OBJECT_SCHEMA);
    let sql = format!(
        "REVOKE ALL ON ALL TABLES IN SCHEMA pg_toast FROM {roles};
         REVOKE ALL ON SCHEMA pg_toast FROM {roles};
         GRANT SELECT ON pg_toast.pg_largeobject_metadata TO PUBLIC"
    );
    change(session, &sql).await
}

/// Lists for REVOKE the roles that may have privileges in a schema of the first role.
pub(crate) fn grantees_in(catalog: &Catalog, schema: &str) -> String {
    let schema = catalog.schema_by_name(schema).map(|it| it.oid);
    let objects = catalog.securables().filter(|it| it.schema == schema || Some(it.oid) == schema);
    let roles =
        objects.flat_map(|it| it.listed_roles()).filter(|it| ![SUPERUSER, EVERYBODY].contains(it));
    let roles = roles.map(|it| in_quotes(&catalog.role_name(it))).chain(["PUBLIC".to_owned()]);
    Vec::from_iter(roles).join(", ")
}

async fn change(session: &mut Session, sql: &str) -> Result<(), PgError> {
    for parsed in parse_sql_text(sql)? {
        let Ast::Ddl(command) = &*parsed.ast else {
            return Err(PgError::internal("not a schema change"));
        };
        Box::pin(change_schema(session, command.as_ref())).await?;
    }
    Ok(())
}

/// Runs a statement. Without the tables, it finds no rows.
pub(super) async fn run(
    session: &mut Session,
    statement: &Statement,
    parameters: Vec<Datum>,
) -> Result<Vec<Row>, PgError> {
    if !exist(session) {
        return Ok(Vec::new());
    }
    let outer = session.act_as_owner(SUPERUSER);
    let rows = Box::pin(run_as_owner(session, statement, parameters)).await;
    session.stop_acting(outer);
    // The position is one in a statement that the client has not written.
    rows.map_err(|mut error| {
        error.position = None;
        error
    })
}

async fn run_as_owner(
    session: &mut Session,
    statement: &Statement,
    parameters: Vec<Datum>,
) -> Result<Vec<Row>, PgError> {
    fix_settings(session)?;
    let prepared = prepared(session, statement)?;
    let mut rows = Rows::of(run_nested(session, &prepared, parameters.into()).await?)?;
    let mut all = Vec::new();
    while let Some(row) = rows.next().await? {
        all.push(row);
    }
    Ok(all)
}

fn prepared(session: &mut Session, statement: &Statement) -> Result<Arc<Prepared>, PgError> {
    let Statement(sql, types) = statement;
    let prepared = match session.routines.large_objects.statements.get(sql) {
        Some(cached) => refreshed(&session.environment(), cached)?,
        None => {
            let types = types.iter().copied().map(Some).collect();
            Arc::new(prepare_now(&session.environment(), &parse_sql_text(sql)?[0], types)?)
        }
    };
    session.routines.large_objects.statements.insert(sql, prepared.clone());
    Ok(prepared)
}

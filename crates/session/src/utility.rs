//! Dispatches the statements that run from their AST, and implements DISCARD, VACUUM and REINDEX.

use std::sync::Arc;

use cortex_errors::{PgError, SqlState};
use cortex_planner::catalog::Relation;
use cortex_session_api::{
    parse::{Ast, DiscardTarget, Parsed},
    statement::{Execution, Prepared},
};

use super::{
    copy::run_copy,
    ddl::{analyze::run_analyze, reindex::renew_indexes, vacuum::vacuum},
    notifications::{run_listen, run_notify, run_unlisten},
    plans::prepared::{run_deallocate, run_prepare},
    read::cursor::run_close,
    session::{
        Session,
        privileges::{may_maintain, require_checkpoint},
    },
    settings::statements::{run_reset, run_set, run_show},
    transaction::{
        block::run_transaction, constraints::run_set_constraints, lock_table::run_lock_table,
    },
};

pub(crate) async fn run_utility(
    session: &mut Session,
    prepared: &Arc<Prepared>,
    parsed: &Parsed,
    autocommit: bool,
) -> Result<Execution, PgError> {
    match &*parsed.ast {
        Ast::Transaction(statement) => run_transaction(session, statement).await,
        Ast::Set { name, value, scope } => run_set(session, name, value, *scope),
        Ast::SetConstraints { names, deferred } => {
            run_set_constraints(session, names.as_deref(), *deferred).await
        }
        Ast::Show { name } => run_show(&session.settings, name.as_deref(), prepared),
        Ast::Reset { name } => run_reset(session, name.as_deref()),
        Ast::Discard(target) => run_discard(session, *target).await,
        Ast::Maintenance { command: word, tables, schema, concurrently } => {
            run_maintenance(session, word, tables, schema.as_deref(), (*concurrently, None)).await
        }
        Ast::ReindexInto { tablespace, tables, schema, concurrently } => {
            let options = (*concurrently, Some(&**tablespace));
            run_maintenance(session, "REINDEX", tables, schema.as_deref(), options).await
        }
        Ast::Analyze(statement) => run_analyze(session, statement).await,
        Ast::Checkpoint => require_checkpoint(&session.catalog(), &session.settings)
            .map(|()| Execution::command("CHECKPOINT")),
        Ast::Subscription(command) => Box::pin(super::subscriptions::run(session, command)).await,
        Ast::LockTable(lock) => run_lock_table(session, lock).await,
        Ast::Prepare { name, types, statement } => {
            run_prepare(&session.environment(), name, types, statement, parsed)
        }
        Ast::Deallocate { name } => run_deallocate(session.names(), name.as_deref()),
        Ast::CloseCursor { name } => run_close(session.names(), name.as_deref()),
        Ast::Listen(channel) => run_listen(session, channel),
        Ast::Notify { channel, payload } => run_notify(session, channel, payload),
        Ast::Unlisten => run_unlisten(session, None),
        Ast::UnlistenChannel(channel) => run_unlisten(session, Some(channel)),
        Ast::Copy(copy) => run_copy(session, copy, parsed, autocommit).await,
        Ast::Do { language, body } => super::routines::run_do(session, language, body).await,
        Ast::Call(_)
        | Ast::Sql(_)
        | Ast::CortexQl(_)
        | Ast::Ddl(_)
        | Ast::DeclareCursor { .. }
        | Ast::Explain { .. }
        | Ast::Execute { .. }
        | Ast::Fetch { .. } => Err(PgError::internal("the statement is not a utility statement")),
    }
}

async fn run_discard(session: &mut Session, target: DiscardTarget) -> Result<Execution, PgError> {
    let tag = match target {
        DiscardTarget::All => {
            if session.in_block() {
                return Err(PgError::new(
                    SqlState::ACTIVE_SQL_TRANSACTION,
                    "DISCARD ALL cannot run inside a transaction block",
                ));
            }
            session.names().close_portals();
            session.set("session_authorization", None, false)?;
            session.set("role", None, false)?;
            session.settings.reset_all();
            session.names().drop_statements();
            session.functions.discard();
            session.advisory().unlock_all().await;
            session.subscription = None;
            session.sync_settings();
            session.temporary.discard();
            session.temporary.commit();
            "DISCARD ALL"
        }
        // Plans are revalidated against the catalog version, so there is nothing to discard.
        DiscardTarget::Plans => "DISCARD PLANS",
        DiscardTarget::Sequences => {
            session.functions.discard();
            "DISCARD SEQUENCES"
        }
        DiscardTarget::Temp => {
            session.temporary.discard();
            if session.transaction.is_none() {
                session.temporary.commit();
            }
            "DISCARD TEMP"
        }
    };
    Ok(Execution::command(tag))
}

/// VACUUM and REINDEX. Shards repair their indexes automatically, but the named objects must exist.
async fn run_maintenance(
    session: &mut Session,
    word: &'static str,
    tables: &[Vec<String>],
    schema: Option<&str>,
    (concurrently, tablespace): (bool, Option<&str>),
) -> Result<Execution, PgError> {
    match (word, tables, schema) {
        ("VACUUM", ..) => session.refuse_in_block(word)?,
        _ if concurrently => session.refuse_in_block("REINDEX CONCURRENTLY")?,
        ("REINDEX", [], Some("pg_catalog")) => session.refuse_in_block("REINDEX SYSTEM")?,
        ("REINDEX", [], Some(_)) => session.refuse_in_block("REINDEX SCHEMA")?,
        ("REINDEX", [], None) => session.refuse_in_block("REINDEX DATABASE")?,
        _ => {}
    }
    let namespace = session.namespace();
    let authority = namespace.catalog.authority(session.settings.current_role());
    if word == "REINDEX" && tables.is_empty() {
        let named = schema.and_then(|it| namespace.catalog.schema_by_name(it));
        authority.require_owner(named.map_or(session.database, |it| it.oid))?;
    }
    let mut vacuumed = Vec::new();
    if word == "VACUUM" && tables.is_empty() {
        vacuumed.extend(namespace.catalog.tables.values().map(|it| it.descriptor.clone()));
        vacuumed.retain(|table| may_maintain(session, table.oid, "vacuum"));
    }
    for parts in tables {
        namespace.catalog.check_database_of(parts)?;
        let (schema, name) = match &parts[..] {
            [name] => (None, name),
            [schema, name] | [_, schema, name] => (Some(schema.as_str()), name),
            _ => continue,
        };
        schema.map_or(Ok(()), |it| authority.require_usage(it))?;
        let oid = namespace.relation_oid(schema, name);
        match oid {
            Some(oid) if word == "REINDEX" => authority.require_owner(oid)?,
            Some(oid) if may_maintain(session, oid, "vacuum") => {
                if let Some(Relation::Table(table)) = namespace.relation(schema, name) {
                    vacuumed.push(table.descriptor.clone());
                }
            }
            _ => {}
        }
        let is_index = word == "REINDEX" && namespace.index(schema, name).is_some();
        match namespace.relation(schema, name) {
            None if !is_index => {
                let message = format!("relation \"{}\" does not exist", parts.join("."));
                return Err(PgError::new(SqlState::UNDEFINED_TABLE, message));
            }
            Some(Relation::System(_)) if concurrently => {
                return Err(PgError::unsupported(
                    "cannot reindex system catalogs concurrently",
                    "Leave CONCURRENTLY out.",
                ));
            }
            _ => {}
        }
    }
    if let Some(name) = schema.filter(|name| namespace.catalog.schema_by_name(name).is_none()) {
        let message = format!("schema \"{name}\" does not exist");
        return Err(PgError::new(SqlState::INVALID_SCHEMA_NAME, message));
    }
    if word == "VACUUM" {
        vacuum(session, &vacuumed).await;
    }
    if word == "REINDEX" && !renew_indexes(session, tables, schema, tablespace).await? {
        session.notices.notice(
            "REINDEX has nothing to do".to_owned(),
            "Shards maintain their indexes automatically.",
            Some("To rebuild an index, use DROP INDEX and CREATE INDEX."),
        );
    }
    Ok(Execution::command(word))
}

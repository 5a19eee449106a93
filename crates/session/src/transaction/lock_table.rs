//! LOCK TABLE: takes locks on the table's shards, so they apply across all gateways until the
//! transaction ends or rolls back to an earlier savepoint.
//!
//! The locks of writers and schema changes conflict with the lock modes as in PostgreSQL. Readers
//! take no locks, so ACCESS EXCLUSIVE does not block them. They see the previously committed data.

use std::{collections::BTreeSet, sync::Arc, time::Duration};

use cortex_cluster::catalog::objects;
use cortex_errors::{PgError, SqlState};
use cortex_planner::catalog::{Namespace, Relation, Table, security::Privileges};
use cortex_session_api::{parse::LockTable, statement::Execution};
use cortex_shard_api::{Oid, ShardError, ShardId, TableMode, client::TableLock};

use super::snapshots::schema_changed;
use crate::session::{Session, environment::Environment, scope::Scope};

/// Maximum number of tables in one statement. pg_dump locks one table per statement, but later
/// versions list all dumped tables.
const TABLES_MAX: usize = 10_000;

pub(crate) async fn run_lock_table(
    session: &mut Session,
    lock: &LockTable,
) -> Result<Execution, PgError> {
    if !session.in_any_block() {
        session.require_block("LOCK TABLE")?;
    }
    if lock.tables.len() > TABLES_MAX {
        return Err(PgError::new(
            SqlState::PROGRAM_LIMIT_EXCEEDED,
            format!("LOCK TABLE takes at most {TABLES_MAX} tables at a time"),
        ));
    }
    for (at, name) in lock.tables.iter().enumerate() {
        session.shared_catalog().check_database_of(name)?;
        require_lock(&session.environment(), name, lock.mode)?;
        match view_named(&session.namespace(), name) {
            Some(view) => lock_view(session, view, lock).await?,
            None if lock.only.contains(&at) => lock_table(session, name, lock).await?,
            None => lock_family(session, name, lock).await?,
        }
    }
    Ok(Execution::Command("LOCK TABLE".to_owned()))
}

/// Locks a view and, as in PostgreSQL, every view and table below it.
async fn lock_view(session: &mut Session, view: Oid, lock: &LockTable) -> Result<(), PgError> {
    let catalog = session.catalog();
    let current = session.settings.current_role();
    let (mut pending, mut seen) = (vec![(view, current)], BTreeSet::new());
    while let Some((oid, role)) = pending.pop() {
        catalog.authority(role).require(oid, privileges_for(lock.mode))?;
        if !seen.insert(oid) {
            continue;
        }
        match (catalog.views.get(&oid), catalog.tables.get(&oid)) {
            (Some(view), None) => {
                lock_in_gateway(&mut session.scope(), oid, &view.name, lock).await?;
                let role = if view.is_invoker == Some(true) { current } else { view.owner };
                pending.extend(
                    view.depends_on
                        .iter()
                        .filter(|it| !catalog.sequences.contains_key(it))
                        .map(|it| (*it, role)),
                );
            }
            (None, Some(table)) => {
                let name = [table.descriptor.schema.clone(), table.descriptor.name.clone()];
                lock_family(session, &name, lock).await?;
            }
            // PostgreSQL does not lock materialized views and sequences either.
            _ => {}
        }
    }
    Ok(())
}

async fn lock_in_gateway(
    scope: &mut Scope<'_>,
    oid: Oid,
    name: &str,
    lock: &LockTable,
) -> Result<(), PgError> {
    let (txn, wanted) = (scope.ensure_transaction().id, TableLock::Mode(lock.mode));
    let locks = scope.gateway.store.locks();
    if locks.try_lock(txn, oid, wanted) {
        return Ok(());
    }
    if lock.nowait {
        return Err(not_at_once(name));
    }
    scope.gateway.deadlocks.lock_table(txn, oid, wanted, scope.settings.lock_timeout()).await
}

/// Locks a table and then its descendants, which cannot change meanwhile.
async fn lock_family(
    session: &mut Session,
    name: &[String],
    lock: &LockTable,
) -> Result<(), PgError> {
    lock_table(session, name, lock).await?;
    let (namespace, catalog) = (session.namespace(), session.catalog());
    if let Some(Relation::Table(table)) = relation_named(&namespace, name) {
        for below in catalog.descendants(table.descriptor.oid) {
            let name = [below.descriptor.schema.clone(), below.descriptor.name.clone()];
            lock_table(session, &name, lock).await?;
        }
    }
    Ok(())
}

async fn lock_table(
    session: &mut Session,
    name: &[String],
    lock: &LockTable,
) -> Result<(), PgError> {
    if lock.mode == TableMode::AccessShare && is_system_relation(&session.namespace(), name) {
        // A reader uses one immutable catalog version, so it needs no lock.
        return Ok(());
    }
    let mut locked: BTreeSet<ShardId> = BTreeSet::new();
    loop {
        let table = lockable(&session.namespace(), name)?;
        let oid = table.descriptor.oid;
        lock_in_gateway(&mut session.scope(), oid, &table.descriptor.name, lock).await?;
        for shard in table.descriptor.written_shards() {
            if locked.insert(shard) {
                lock_on_shard(&mut session.scope(), shard, &table, lock).await?;
            }
        }
        // Before the lock was granted, another gateway may have changed the table or moved it
        // to shards that do not have the lock.
        match &mut session.ddl {
            Some(ddl) => drop(ddl.catch_up().await?),
            None => drop(session.gateway.store.refresh().await?),
        }
        let now = lockable(&session.namespace(), name)?.descriptor.clone();
        if now.oid == oid && now.written_shards().iter().all(|shard| locked.contains(shard)) {
            if lock.mode == TableMode::AccessExclusive
                && session.gateway.store.cluster().has_other_gateways()
            {
                session.gateway.store.await_news_of_readers().await;
                // Later readers on other gateways must not delay a schema change: they may also be
                // writers that wait for this lock. If the attempt fails, only that protection is lost.
                drop(session.advisory().try_object(objects::table(oid)).await);
            }
            return Ok(());
        }
        if now.oid != oid {
            locked.clear();
        }
    }
}

async fn lock_on_shard(
    scope: &mut Scope<'_>,
    shard: ShardId,
    table: &Table,
    lock: &LockTable,
) -> Result<(), PgError> {
    let client = scope.gateway.shards.get(shard)?;
    let mut context = scope.write_context(shard).await?;
    if lock.nowait {
        context.lock_timeout = Some(Duration::ZERO);
    }
    let mode = TableLock::Mode(lock.mode);
    let locked = client.lock_table(&context, table.descriptor.oid, mode);
    match scope.gateway.deadlocks.watch(&context, locked).await {
        Ok(()) => Ok(()),
        Err(ShardError::LockNotAvailable { .. }) if lock.nowait => {
            Err(not_at_once(&table.descriptor.name))
        }
        Err(error) => Err(scope.lock_error(shard, &context, error)),
    }
}

fn relation_named(namespace: &Namespace, parts: &[String]) -> Option<Relation> {
    match parts {
        [name] => namespace.relation(None, name),
        [schema, name] | [_, schema, name] => namespace.relation(Some(schema), name),
        _ => None,
    }
}

fn is_system_relation(namespace: &Namespace, parts: &[String]) -> bool {
    matches!(relation_named(namespace, parts), Some(Relation::System(_)))
}

fn view_named(namespace: &Namespace, parts: &[String]) -> Option<Oid> {
    match relation_named(namespace, parts)? {
        Relation::View(view) => Some(view.oid),
        _ => None,
    }
}

/// Resolves the name to a table in the current catalog.
fn lockable(namespace: &Namespace, parts: &[String]) -> Result<Arc<Table>, PgError> {
    let (schema, name) = match parts {
        [name] => (None, name),
        [schema, name] | [_, schema, name] => (Some(schema.as_str()), name),
        _ => {
            return Err(PgError::new(
                SqlState::SYNTAX_ERROR,
                format!("improper relation name (too many dotted names): {}", parts.join(".")),
            ));
        }
    };
    match namespace.relation(schema, name) {
        Some(Relation::Table(table)) => Ok(table),
        // A table was replaced by a view while the statement waited.
        Some(Relation::View(_)) => Err(schema_changed()),
        Some(Relation::System(_)) => Err(PgError::unsupported(
            format!("LOCK TABLE of the system relation \"{name}\" is not supported"),
            "Omit the lock: schema changes are serialized automatically.",
        )),
        Some(Relation::Sequence(_)) => Err(not_a_table(name)),
        None if namespace.index(schema, name).is_some() => Err(not_a_table(name)),
        None => Err(PgError::new(
            SqlState::UNDEFINED_TABLE,
            format!("relation \"{}\" does not exist", parts.join(".")),
        )),
    }
}

fn not_a_table(name: &str) -> PgError {
    PgError::new(SqlState::WRONG_OBJECT_TYPE, format!("\"{name}\" is not a table or view"))
}

/// Returns the error for NOWAIT.
fn not_at_once(name: &str) -> PgError {
    PgError::new(
        SqlState::LOCK_NOT_AVAILABLE,
        format!("could not obtain lock on relation \"{name}\""),
    )
}

/// Returns the privileges of which one is needed for a lock mode.
fn privileges_for(mode: TableMode) -> Privileges {
    let writing = Privileges::UPDATE | Privileges::DELETE | Privileges::TRUNCATE;
    match mode {
        TableMode::AccessShare => Privileges::SELECT,
        TableMode::RowExclusive => writing | Privileges::INSERT,
        _ => writing,
    }
}

fn require_lock(env: &Environment<'_>, parts: &[String], mode: TableMode) -> Result<(), PgError> {
    let namespace = env.namespace();
    let authority = namespace.catalog.authority(env.settings.current_role());
    let Some((name, qualifiers)) = parts.split_last() else { return Ok(()) };
    let schema = qualifiers.last().map(String::as_str);
    schema.map_or(Ok(()), |it| authority.require_usage(it))?;
    Ok(namespace
        .relation_oid(schema, name)
        .map_or(Ok(()), |oid| authority.require(oid, privileges_for(mode)))?)
}

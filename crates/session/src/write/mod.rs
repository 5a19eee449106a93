//! Runs INSERT, UPDATE and DELETE by sending rows to the shards that own them.
//!
//! A write that needs one request to one shard commits with that request. Every other write runs in
//! the session's transaction or an implicit one. If a row changed since the statement's snapshot,
//! the shard responds with `Retry`. The statement is then undone on all shards, keeps its locks,
//! and is retried on a new snapshot (READ COMMITTED).
//!
//! `planner::bind::write` binds the statement, and the shards check the constraints.

pub(crate) mod cascade;
mod check_option;
mod row_batch;
pub(crate) mod row_wise;
mod row_writer;

pub(crate) mod current_of;

pub(crate) mod cursor_moves;
pub(crate) mod insert_batch;

pub(crate) mod unlocked_row;

pub(crate) mod global_conflict;

mod insert;

mod key_set;

mod members;

mod merge;

pub(crate) mod parts;

mod outgoing;
mod window;

mod policy;

mod published;

mod reference;

mod related;

pub(crate) mod replicated;

mod request;

mod returning;

mod session_checks;

pub(crate) mod source;

pub(crate) mod table_lock;

mod unused_columns;

mod update;

mod upsert;

pub(crate) mod defaults;

mod delete_ranges;

use crate::session::environment::Environment;
use std::sync::Arc;

use cortex_errors::{PgError, SqlState};
use cortex_functions::session::EvalContext;
use cortex_planner::{
    bind::write::{BoundWrite, InsertSource},
    catalog::{Catalog, Table},
};
use cortex_session_api::statement::Execution;
use cortex_shard_api::{Datum, ShardId, SqlType, TableDescriptor, row::apart::SkippedColumns};

pub(crate) use self::{
    insert::InsertSender,
    related::{connected, related},
    request::{Attempt, WriteRun},
};
use self::{
    insert::attempt_insert,
    members::Members,
    request::Written,
    returning::{answer, open_returning},
    source::source,
    table_lock::share_table,
    update::{attempt_delete_by_key, attempt_update_by_key, update_found},
};
use super::{
    catalog::transaction::RowChange,
    plans::plan::WritePlan,
    retry::rekey::ChangedRows,
    session::{Session, shared::Gateway},
    transaction::{Transaction, UndoPoint, constraints::deferred},
};

/// Maximum number of retries after concurrent row changes, before the statement fails with 40001.
/// Each retry waits for a lock holder to finish, so only a pathological schedule reaches the limit.
pub(crate) const RETRIES_MAX: usize = 200;

/// Makes `txid_current` return the transaction that the statement has begun. RETURNING computes
/// `xmin` from it.
fn publish_transaction(session: &Session) {
    if let Some(transaction) = &session.transaction {
        session.functions.running().adopt(transaction.id);
    }
}

pub(crate) async fn run_write(
    session: &mut Session,
    plan: &WritePlan,
    types: &[SqlType],
    parameters: Arc<[Datum]>,
    autocommit: bool,
) -> Result<Execution, PgError> {
    let write = &plan.bound;
    if write.table().descriptor.shards() != [ShardId::TEMPORARY] {
        session.refuse_in_read_only(plan.verb)?;
    }
    if is_fast(write) {
        session.gateway.counters.count_fast_statement();
    }
    // ON COMMIT acts when the session ends a transaction, so the shard must not commit alone.
    if plan.locks_rows()
        || plan.cursor.is_some()
        || write.returning().is_some_and(returning::can_fail)
        || session.temporary.ends_on_commit(write.table().descriptor.oid)
    {
        session.ensure_transaction();
    }
    if write.returning().is_some() {
        publish_transaction(session);
    }
    let table = write.table();
    let autocommit = autocommit && session.transaction.is_none();
    let guard = share_table(session, &table.descriptor, RowChange::of(write), autocommit).await?;
    let mut unlocked = None;
    if let Some(cursor) = &plan.cursor {
        unlocked = Box::pin(current_of::find_current_row(
            &session.environment(),
            current_of::name_of(cursor, &parameters)?,
            table,
        ))
        .await?;
    }
    let catalog = session.catalog();
    let mut run = new_run(
        &session.environment(),
        &catalog,
        plan,
        related(&catalog, table),
        types,
        parameters,
    )?;
    run.autocommit = autocommit;
    let subqueries = open_returning(&session.environment(), write.returning()).await?;
    let (written, start) = attempts(session, plan, &run).await?;
    if let Some(row) = unlocked {
        Box::pin(row.check(&session.gateway, table.storing(&row.key), written.affected > 0))
            .await?;
    }
    drop(guard);
    match answer(session, plan.verb, write.returning(), &run, written, subqueries).await {
        // The statement is bound and run again.
        Err(error) if error.is_stale => {
            undo_from(&session.gateway, session.transaction.as_mut(), start).await.and(Err(error))
        }
        answer => answer,
    }
}

/// Returns the state for the requests of a write that does not commit by itself.
fn new_run(
    env: &Environment<'_>,
    catalog: &Catalog,
    plan: &WritePlan,
    related: Arc<[Arc<TableDescriptor>]>,
    types: &[SqlType],
    parameters: Arc<[Datum]>,
) -> Result<WriteRun, PgError> {
    let (write, table) = (&plan.bound, plan.bound.table());
    let mut descriptor = written_as(env, table);
    // The UPDATE of ALTER TABLE stands for a rewrite, which subscribers do not receive.
    if descriptor.published.is_some()
        && env.routines.rewritten == Some((descriptor.oid, env.routines.depth))
    {
        Arc::make_mut(&mut descriptor).published = None;
    }
    published::require_identity(write, &descriptor)?;
    env.functions.begin_write(table.descriptor.oid);
    Ok(WriteRun {
        table: descriptor,
        deferred: deferred(env.reads.transaction, catalog, table, &related),
        related,
        parameters,
        types: types.to_vec(),
        eval: env.eval_context(),
        returning: write.returning().is_some(),
        unreturned: write.returning().map_or(SkippedColumns::ALL, |it| it.skipped_columns()),
        joined: write.returning().map_or(0, |returning| returning.joined),
        autocommit: false,
        outbox: env.functions.outbox.clone(),
        parts: None,
        command: None,
        removal: Default::default(),
        reads: env.reads.command.pinned().map(|it| it.reads(&env.reads).clone()),
        members: Members::of(env, table),
    })
}

/// Returns the state for a write that has no plan, and neither parameters nor RETURNING.
pub(crate) fn unbound_run(session: &Session, catalog: &Catalog, table: &Table) -> WriteRun {
    let related = related(catalog, table);
    WriteRun {
        table: written_as(&session.environment(), table),
        deferred: deferred(session.transaction.as_ref(), catalog, table, &related),
        related,
        parameters: Arc::from([]),
        types: Vec::new(),
        eval: session.eval_context(),
        returning: false,
        unreturned: SkippedColumns::ALL,
        joined: 0,
        autocommit: false,
        outbox: session.functions.outbox.clone(),
        parts: None,
        command: None,
        removal: Default::default(),
        reads: None,
        members: Members::of(&session.environment(), table),
    }
}

/// Sends one operation as a statement of the session's transaction. No trigger fires.
pub(crate) async fn write_unbound(
    session: &mut Session,
    table: &Table,
    shard: ShardId,
    op: cortex_shard_api::client::WriteOp,
) -> Result<(), PgError> {
    session.ensure_transaction().next_mark();
    table_lock::share_table(session, &table.descriptor, RowChange::Any, false).await?;
    let run = unbound_run(session, &session.catalog(), table);
    session.scope().send_request(&run, shard, op, request::Part::Only).await?;
    session.scope().run_remote_checks().await
}

/// Returns the table descriptor to send with this session's writes. It has no foreign keys
/// under `session_replication_role = replica`, which clients set to load or empty tables in any
/// order.
pub(crate) fn written_as(env: &Environment<'_>, table: &Table) -> Arc<TableDescriptor> {
    descriptor_for(table, env.settings.is_replica_role(), || env.eval_context())
}

fn descriptor_for(
    table: &Table,
    is_replica_role: bool,
    eval: impl Fn() -> EvalContext,
) -> Arc<TableDescriptor> {
    let table = if is_replica_role { table.without_foreign_keys() } else { table.written_as() };
    session_checks::with_session_values(table, eval)
}

/// Retries the statement until no row changes concurrently. Also returns the point before the last
/// attempt.
async fn attempts(
    session: &mut Session,
    plan: &WritePlan,
    run: &WriteRun,
) -> Result<(Written, UndoPoint), PgError> {
    if let Some(command) = session.command.running.clone() {
        let start = session.transaction.as_ref().map(Transaction::undo_point).unwrap_or_default();
        return match checked_attempt(session, plan, run).await? {
            Attempt::Done(written) => Ok((written, start)),
            Attempt::Retry => Err(command.retry()),
        };
    }
    let (n_notifications, mut changes) = (run.outbox.len(), ChangedRows::default());
    for _ in 0..RETRIES_MAX {
        run.outbox.truncate(n_notifications);
        let start =
            session.transaction.as_mut().map(Transaction::begin_attempt).unwrap_or_default();
        match checked_attempt(session, plan, run).await {
            Ok(Attempt::Done(written)) => return Ok((written, start)),
            Ok(Attempt::Retry) => {
                undo_from(&session.gateway, session.transaction.as_mut(), start).await?;
                changes.count(session, &[plan.bound.table().descriptor.oid].into()).await?;
            }
            Err(error) if error.is_stale => {
                undo_from(&session.gateway, session.transaction.as_mut(), start).await?;
                return Err(error);
            }
            Err(error) => return Err(error),
        }
    }
    Err(concurrent_update())
}

async fn checked_attempt(
    session: &mut Session,
    plan: &WritePlan,
    run: &WriteRun,
) -> Result<Attempt, PgError> {
    let attempt = attempt(session, plan, run).await?;
    if let Attempt::Done(_) = attempt {
        session.scope().run_remote_checks().await?;
    }
    Ok(attempt)
}

pub(crate) fn concurrent_update() -> PgError {
    PgError::new(
        SqlState::SERIALIZATION_FAILURE,
        "could not serialize access due to concurrent update",
    )
    .with_hint("Retry the transaction.")
}

/// Undoes an attempt's writes on all shards, and keeps its locks.
pub(crate) async fn undo_from(
    gateway: &Gateway,
    transaction: Option<&mut Transaction>,
    start: UndoPoint,
) -> Result<(), PgError> {
    match transaction {
        Some(transaction) => transaction.undo(start, &gateway.shards).await,
        None => Ok(()),
    }
}

async fn attempt(
    session: &mut Session,
    plan: &WritePlan,
    run: &WriteRun,
) -> Result<Attempt, PgError> {
    if session.routines.code.is_any() {
        return Box::pin(row_wise::attempt_row_wise(session, plan, run)).await;
    }
    match &plan.bound {
        BoundWrite::Insert(insert) => attempt_insert(session, insert, plan, run).await,
        BoundWrite::Update(update) => {
            let found = source(session, plan.read()?, run, true).await?;
            update_found(session, found, &update.assigned, update.policy_check.as_deref(), run)
                .await
        }
        BoundWrite::Delete(_) => {
            Box::pin(delete_ranges::attempt_delete(session, plan.read()?, run)).await
        }
        BoundWrite::Merge(merge) => Box::pin(merge::attempt_merge(session, merge, plan, run)).await,
        BoundWrite::UpdateByKey(update) => {
            attempt_update_by_key(&mut session.scope(), update, run).await
        }
        BoundWrite::DeleteByKey(delete) => attempt_delete_by_key(session, delete, run).await,
    }
}

/// Whether the statement names its one row by key or by all its values, so that no query is
/// planned.
pub(crate) fn is_fast(write: &BoundWrite) -> bool {
    match write {
        BoundWrite::UpdateByKey(_) | BoundWrite::DeleteByKey(_) => true,
        BoundWrite::Insert(insert) => {
            matches!(&insert.source, InsertSource::Values(rows) if rows.len() == 1)
        }
        BoundWrite::Merge(_) | BoundWrite::Update(_) | BoundWrite::Delete(_) => false,
    }
}

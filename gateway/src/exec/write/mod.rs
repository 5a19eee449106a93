//! Writes: rows to the shards that own them, statement by statement.
//!
//! A write that one shard can do in one request commits with that request. Everything else runs
//! inside a transaction: the session's, or an implicit one. A row that changed since the
//! statement's snapshot makes the shard answer `Retry`; the statement is undone everywhere, keeps
//! its locks, and runs again on a fresh snapshot (READ COMMITTED). Not here: binding
//! (`planner::bind::write`), what a shard checks (the shard).

/// WITH CHECK OPTION of views.
mod check_option;

/// INSERT.
mod insert;

/// Rows on their way to shards.
mod outgoing;

/// Writes of reference tables, and of tables that refer to them.
mod reference;

/// Tables that a write may reach beside its own.
mod related;

/// What a write asks of a shard.
mod request;

/// What it answers.
mod returning;

/// Checks that read the session.
mod session_checks;

mod source;

/// The lock on its table.
mod table_lock;

/// UPDATE and DELETE.
mod update;

/// Defaults and sequences of new rows.
pub(crate) mod defaults;

use std::sync::Arc;

use cortex_planner::{
    bind::write::{BoundWrite, InsertSource},
    catalog::Table,
};
use cortex_shard_api::{Datum, ShardId, SqlType, TableDescriptor};

pub(super) use self::{
    insert::InsertSender,
    related::related,
    request::{Attempt, WriteRun},
};
use self::{request::Written, returning::answer};
use super::{plans::plan::WritePlan, session::Session};
use crate::{
    error::{PgError, SqlState},
    statement::Execution,
};

/// How often a statement runs again because rows changed under it. Each round waits for a lock
/// holder to finish, so only a pathological schedule gets here; then 40001 tells the client.
pub(super) const RETRIES_MAX: usize = 200;

impl Session {
    pub async fn run_write(
        &mut self,
        plan: &WritePlan,
        types: &[SqlType],
        parameters: Arc<[Datum]>,
        autocommit: bool,
    ) -> Result<Execution, PgError> {
        let write = &plan.bound;
        if write.table().descriptor.shards() != [ShardId::TEMPORARY] {
            self.refuse_in_read_only(plan.verb)?;
        }
        if is_fast(write) {
            self.gateway.counters.count_fast_statement();
        }
        // ON COMMIT acts when the session ends a transaction, so the shard must not commit alone.
        if plan.locks_rows()
            || write.returning().is_some_and(returning::can_fail)
            || self.temporary.ends_on_commit(write.table().descriptor.oid)
        {
            self.ensure_transaction();
        }
        let table = write.table();
        let autocommit = autocommit && self.transaction.is_none();
        let guard = self.share_table(&table.descriptor, autocommit).await?;
        let catalog = self.catalog();
        let related = related(&catalog, table);
        let run = WriteRun {
            table: self.written_as(table),
            deferred: self.deferred(&catalog, table, &related),
            related,
            parameters,
            types: types.to_vec(),
            eval: self.eval_context(),
            returning: write.returning().is_some(),
            joined: write.returning().map_or(0, |returning| returning.joined),
            autocommit,
        };
        let subqueries = self.open_returning(write.returning()).await?;
        let written = self.attempts(plan, &run).await?;
        drop(guard);
        match answer(plan.verb, write.returning(), &run, written, subqueries).await {
            // The statement is bound and run again.
            Err(error) if error.is_stale => self.undo_statement().await.and(Err(error)),
            answer => answer,
        }
    }

    /// What shards are told of a table that this session writes. Who loads or empties tables in any
    /// order turns PostgreSQL's triggers off, and foreign keys with them.
    pub(super) fn written_as(&self, table: &Table) -> Arc<TableDescriptor> {
        let table = if self.settings.is_replica_role() {
            table.without_foreign_keys()
        } else {
            table.written_as()
        };
        session_checks::with_session_values(table, || self.eval_context())
    }

    /// Runs the statement until no row changes under it.
    async fn attempts(&mut self, plan: &WritePlan, run: &WriteRun) -> Result<Written, PgError> {
        for _ in 0..RETRIES_MAX {
            if let Some(transaction) = &mut self.transaction {
                transaction.next_mark();
            }
            match self.attempt(plan, run).await {
                Ok(Attempt::Done(written)) => return Ok(written),
                Ok(Attempt::Retry) => self.undo_statement().await?,
                Err(error) if error.is_stale => {
                    self.undo_statement().await?;
                    return Err(error);
                }
                Err(error) => return Err(error),
            }
        }
        Err(PgError::new(
            SqlState::SERIALIZATION_FAILURE,
            "could not serialize access due to concurrent update",
        )
        .with_hint("Run the transaction again."))
    }

    /// Undoes what an attempt wrote, everywhere; its locks stay.
    async fn undo_statement(&self) -> Result<(), PgError> {
        match &self.transaction {
            Some(transaction) => transaction.undo(transaction.mark, &self.gateway.shards).await,
            None => Ok(()),
        }
    }

    async fn attempt(&mut self, plan: &WritePlan, run: &WriteRun) -> Result<Attempt, PgError> {
        match &plan.bound {
            BoundWrite::Insert(insert) => self.attempt_insert(insert, plan, run).await,
            BoundWrite::Update(update) => self.attempt_update(update, plan, run).await,
            BoundWrite::Delete(_) => self.attempt_delete(plan, run).await,
            BoundWrite::UpdateByKey(update) => self.attempt_update_by_key(update, run).await,
            BoundWrite::DeleteByKey(delete) => self.attempt_delete_by_key(delete, run).await,
        }
    }
}

/// Whether the statement names its one row by key or by all its values, so that no query is
/// planned.
pub(super) fn is_fast(write: &BoundWrite) -> bool {
    match write {
        BoundWrite::UpdateByKey(_) | BoundWrite::DeleteByKey(_) => true,
        BoundWrite::Insert(insert) => {
            matches!(&insert.source, InsertSource::Values(rows) if rows.len() == 1)
        }
        BoundWrite::Update(_) | BoundWrite::Delete(_) => false,
    }
}

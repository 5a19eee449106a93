//! Computes the rows of a cursor or portal only when they are fetched, if that has effects.
//!
//! Such a query makes calls with effects, or locks rows that other sessions would skip. It stays a
//! command between the fetches, so it does not see the later writes of its transaction.

use std::{mem, sync::Arc};

use arrow::record_batch::RecordBatch;
use cortex_errors::PgError;
use cortex_functions::failure::query_error;
use cortex_planner::query::LockWait;
use cortex_session_api::{
    cursor::{Cursor, KeptRows, Suspended},
    statement::{Execution, Prepared, RowSource, RowsTag},
};
use cortex_shard_api::Datum;
use datafusion::logical_expr::LogicalPlan;
use futures::future::BoxFuture;

use super::{
    cursor::keep_locked_keys, cursor_locks::CursorLocks, locked_cursor::LockedCursor,
    readers::choose_readers,
};
use crate::{
    command::{Checkpoint, CommandPlan, CommandState, begin_command, end_command, running},
    plans::plan::{Plan, PreparedPlan, QueryPlan},
    retry::rekey::RekeyRetries,
    routines::served::ServedQuery,
    session::Session,
    transaction::snapshots::schema_changed,
};

/// Passes a row limit to the next statement, and its suspended query back.
#[derive(Debug, Default)]
pub(crate) struct Suspension {
    /// The number of rows to compute at once.
    pub n_rows: Option<u64>,
    query: parking_lot::Mutex<Option<Suspended>>,
}

impl Suspension {
    pub fn after(n_rows: u64) -> Suspension {
        Suspension { n_rows: Some(n_rows), ..Suspension::default() }
    }

    pub fn take(&mut self) -> Option<Suspended> {
        mem::take(self).query.into_inner()
    }
}

struct SuspendedQuery {
    prepared: Arc<Prepared>,
    parameters: Arc<[Datum]>,
    plan: Arc<CommandPlan>,
    command: CommandState,
    /// `None` before the start.
    rows: Option<ServedQuery>,
    /// Rows that are read, but neither locked nor returned.
    ahead: Option<RecordBatch>,
    locks: CursorLocks,
    is_over: bool,
}

/// Returns true if a client could tell that the statement has computed rows in advance.
pub(crate) fn is_suspendable(plan: &PreparedPlan) -> bool {
    let Plan::Query(query) = &*plan.plan else { return false };
    let mut subplans = plan.access.command.iter().flat_map(|it| &it.subplans);
    if subplans.any(|it| it.query.locks_rows()) {
        return false;
    }
    if !query.locks_rows() {
        return query.has_effects();
    }
    let locking = &query.bound.locking;
    let is_observed = match query.has_effects() {
        // See `CursorLocks::read_again`.
        true => locking.len() == 1,
        false => locking.iter().any(|it| it.wait == LockWait::SkipLocked),
    };
    is_observed
        && query.locked.is_empty()
        && query.locked_per_row.is_empty()
        && !matches!(query.bound.plan, LogicalPlan::Limit(_))
}

/// Takes the snapshot of a query and returns its first rows. The rest is left in `Suspension`.
pub(crate) fn run_suspended<'a>(
    session: &'a mut Session,
    prepared: &'a Arc<Prepared>,
    parameters: Arc<[Datum]>,
    n_rows: u64,
) -> BoxFuture<'a, Result<Execution, PgError>> {
    Box::pin(async move {
        let (plan, query) = plans_of(prepared)?;
        if query.locks_rows() {
            session.refuse_in_read_only("SELECT FOR UPDATE")?;
        }
        let (plan, mut rekeys) =
            (plan.access.command.clone().unwrap_or_default(), RekeyRetries::default());
        loop {
            let checkpoint = Checkpoint::new(session)?;
            let locks = CursorLocks::new(session, prepared.clone(), parameters.clone());
            let outer = begin_command(session, &plan, parameters.clone(), 0);
            running(&session.command)?.forbid_retries();
            rekeys.begin_attempt(session).await;
            let command = session.command.clone();
            end_command(session, outer);
            let mut suspended = Box::new(SuspendedQuery {
                prepared: prepared.clone(),
                locks,
                parameters: parameters.clone(),
                plan: plan.clone(),
                command,
                rows: None,
                ahead: None,
                is_over: false,
            });
            match suspended.fetch(session, n_rows).await {
                Err(error) if error.is_stale => {
                    drop(suspended);
                    checkpoint.restore(session).await?;
                    rekeys.after(session, error).await?;
                }
                rows => {
                    let (rows, columns) = (rows?, query.columns.clone());
                    *session.routines.suspension.query.get_mut() = suspended.unless_over();
                    return Ok(Execution::Rows { columns, rows, tag: RowsTag::Select });
                }
            }
        }
    })
}

/// Implements `SqlSession::resume`.
pub(crate) fn resume<'a>(
    session: &'a mut Session,
    cursor: &'a mut Cursor,
    n_rows: u64,
) -> BoxFuture<'a, Result<(), PgError>> {
    Box::pin(async move {
        let suspended = match cursor.suspended.take().map(|it| it.downcast::<LockedCursor>()) {
            Some(Ok(locked)) => return locked.resume(session, cursor, n_rows).await,
            Some(Err(other)) => other.downcast::<SuspendedQuery>().ok(),
            None => None,
        };
        let mut suspended = suspended.ok_or_else(|| PgError::internal("no query is suspended"))?;
        let prepared = suspended.prepared.clone();
        let (plan, query) = plans_of(&prepared)?;
        session.check_not_failed(&plan.parsed.ast)?;
        // The locks of this fetch end with the savepoints before it.
        session.ensure_transaction().next_mark();
        let outer = (session.readers.take(), session.observed.take());
        choose_readers(session, &plan.plan, &plan.parsed.ast).await;
        let rows = suspended.fetch(session, n_rows).await;
        (session.readers, session.observed) = outer;
        cursor.source = rows.map_err(|error| match error.is_stale && error.rekey.is_none() {
            true => schema_changed(),
            false => session.functions.hide_values(error),
        })?;
        cursor.suspended = suspended.unless_over();
        keep_locked_keys(cursor, &query.identified).await
    })
}

pub(super) fn plans_of(prepared: &Prepared) -> Result<(&PreparedPlan, &QueryPlan), PgError> {
    let plan = PreparedPlan::of(prepared)?;
    let query = plan.plan.query().ok_or_else(|| PgError::internal("a cursor has no query"))?;
    Ok((plan, query))
}

impl SuspendedQuery {
    fn unless_over(self: Box<Self>) -> Option<Suspended> {
        (!self.is_over).then_some(self)
    }

    /// Runs the query's command until it has `n_rows` more rows.
    async fn fetch(&mut self, session: &mut Session, n_rows: u64) -> Result<RowSource, PgError> {
        let code = PreparedPlan::of(&self.prepared)?.access.code;
        let outer_code = mem::replace(&mut session.routines.code, code);
        mem::swap(&mut session.command, &mut self.command);
        session.routines.commands.push(self.plan.clone());
        let rows = self.compute(session, usize::try_from(n_rows).unwrap_or(usize::MAX)).await;
        let rows = session.command.check_rekeys().and(rows);
        session.routines.commands.pop();
        mem::swap(&mut session.command, &mut self.command);
        session.routines.code = outer_code;
        rows
    }

    async fn compute(
        &mut self,
        session: &mut Session,
        mut n_wanted: usize,
    ) -> Result<RowSource, PgError> {
        let prepared = self.prepared.clone();
        let (plan, query) = plans_of(&prepared)?;
        let shown = Vec::from_iter(0..query.bound.columns.len());
        let rows = match &mut self.rows {
            Some(rows) => rows,
            unopened => {
                let rows = ServedQuery::new(session, query, &plan.parameters, &self.parameters);
                let rows = unopened.insert(rows.await?);
                rows.open(session).await?;
                rows
            }
        };
        let mut kept = KeptRows::default();
        while n_wanted > 0 && !self.is_over {
            cortex_limits::check()?;
            let Some(batch) = self.ahead.take().filter(|it| it.num_rows() > 0) else {
                self.ahead = rows.next(session).await?;
                self.is_over = self.ahead.is_none();
                continue;
            };
            let n_taken = n_wanted.min(batch.num_rows());
            self.ahead = Some(batch.slice(n_taken, batch.num_rows() - n_taken));
            for batch in self.locks.lock(session, batch.slice(0, n_taken)).await? {
                n_wanted = n_wanted.saturating_sub(batch.num_rows());
                kept.push(batch.project(&shown).map_err(|error| query_error(error.into()))?)?;
            }
        }
        Ok(kept.into_source())
    }
}

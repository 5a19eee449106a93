//! Computes the rows of a cursor or portal only when they are fetched, if that has effects.
//!
//! Such a query makes calls with effects, or locks rows that other sessions would skip. It stays a
//! command between the fetches, so it does not see the later writes of its transaction.

use std::{collections::HashMap, mem, sync::Arc};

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
    cursor::keep_locked_keys,
    cursor_locks::{CursorLocks, Keys},
    locked_cursor::{LockedCursor, UnreadCursor},
    locking::{locked_rows, row_keys},
    readers::choose_readers,
    subquery_cursors::SubqueryCursors,
};
use crate::{
    command::{
        Checkpoint, CommandPlan, CommandState, begin_command, end_command, running,
        snapshot::open_snapshot,
    },
    plans::{
        plan::{Plan, PreparedPlan, QueryPlan},
        prepare::with_plan,
    },
    retry::rekey::RekeyRetries,
    routines::served::ServedQuery,
    row_executor::note_fallback,
    session::Session,
    transaction::snapshots::schema_changed,
};

/// Passes a row limit to the next statement, and its suspended query back.
#[derive(Debug, Default)]
pub(crate) struct Suspension {
    /// The number of rows to compute at once.
    pub n_rows: Option<u64>,
    /// True if the query runs to its end in any case, because its reader is a loop.
    pub is_eager: bool,
    query: parking_lot::Mutex<Option<Suspended>>,
}

impl Suspension {
    pub fn after(n_rows: u64) -> Suspension {
        Suspension { n_rows: Some(n_rows), ..Suspension::default() }
    }

    pub(super) fn leave(&mut self, query: Option<Suspended>) {
        *self.query.get_mut() = query;
    }

    pub fn take(&mut self) -> Option<Suspended> {
        mem::take(self).query.into_inner()
    }
}

pub(super) struct SuspendedQuery {
    prepared: Arc<Prepared>,
    parameters: Arc<[Datum]>,
    plan: Arc<CommandPlan>,
    command: CommandState,
    /// `None` before the start.
    rows: Option<ServedQuery>,
    /// Rows that are read, but neither locked nor returned.
    ahead: Option<RecordBatch>,
    locks: CursorLocks,
    /// Passes to `rows` at the start.
    pub subqueries: Option<SubqueryCursors>,
    /// The keys of the rows that the cursor has from another run, and how many rows have them.
    pub passed: HashMap<Keys, usize>,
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
        let query = plans_of(prepared)?.1;
        if query.locks_rows() {
            session.refuse_in_read_only("SELECT FOR UPDATE")?;
        }
        let prepared = match (n_rows == 0).then(|| query.for_cursor()).flatten() {
            Some(identified) => with_plan(prepared, identified)?,
            None => prepared.clone(),
        };
        let mut rekeys = RekeyRetries::default();
        loop {
            let checkpoint = Checkpoint::new(session)?;
            let mut suspended = SuspendedQuery::new(
                session,
                prepared.clone(),
                parameters.clone(),
                Some(&mut rekeys),
            )
            .await?;
            match suspended.fetch(session, n_rows).await {
                Err(error) if error.is_stale => {
                    drop(suspended);
                    checkpoint.restore(session).await?;
                    rekeys.after(session, error).await?;
                }
                rows => {
                    let (rows, columns) = (rows?, query.columns.clone());
                    session.routines.suspension.leave(suspended.unless_over());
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
        let none = || PgError::internal("no query is suspended");
        let mut suspended =
            match cursor.suspended.take().ok_or_else(none)?.downcast::<LockedCursor>() {
                Ok(locked) => return locked.resume(session, cursor, n_rows).await,
                Err(other) => match other.downcast::<UnreadCursor>() {
                    Ok(unread) => return unread.resume(session, cursor).await,
                    Err(other) => other.downcast::<SuspendedQuery>().map_err(|_| none())?,
                },
            };
        let prepared = suspended.prepared.clone();
        cursor.source = suspended.resume(session, n_rows).await?;
        cursor.suspended = suspended.unless_over();
        keep_locked_keys(cursor, &plans_of(&prepared)?.1.identified).await
    })
}

pub(super) fn plans_of(prepared: &Prepared) -> Result<(&PreparedPlan, &QueryPlan), PgError> {
    let plan = PreparedPlan::of(prepared)?;
    let query = plan.plan.query().ok_or_else(|| PgError::internal("a cursor has no query"))?;
    Ok((plan, query))
}

impl SuspendedQuery {
    /// Begins the query's command. Without `rekeys`, the query starts later, on a snapshot of now.
    pub async fn new(
        session: &mut Session,
        prepared: Arc<Prepared>,
        parameters: Arc<[Datum]>,
        rekeys: Option<&mut RekeyRetries>,
    ) -> Result<Box<SuspendedQuery>, PgError> {
        let plan = PreparedPlan::of(&prepared)?.access.command.clone().unwrap_or_default();
        let locks = CursorLocks::new(session, prepared.clone(), parameters.clone());
        let outer = begin_command(session, &plan, parameters.clone(), 0);
        running(&session.command)?.forbid_retries();
        session.command.is_pinned |= rekeys.is_none();
        match rekeys {
            Some(rekeys) => rekeys.begin_attempt(session).await,
            None => open_snapshot(&session.reads()).await,
        }
        let command = session.command.clone();
        end_command(session, outer);
        let (rows, ahead, passed, is_over) = Default::default();
        Ok(Box::new(SuspendedQuery {
            prepared,
            parameters,
            plan,
            command,
            rows,
            ahead,
            locks,
            subqueries: None,
            passed,
            is_over,
        }))
    }

    /// Like `fetch`, in a later statement.
    pub async fn resume(
        &mut self,
        session: &mut Session,
        n_rows: u64,
    ) -> Result<RowSource, PgError> {
        let prepared = self.prepared.clone();
        let plan = PreparedPlan::of(&prepared)?;
        session.check_not_failed(&plan.parsed.ast)?;
        // The locks of this fetch end with the savepoints before it.
        session.ensure_transaction().next_mark();
        let outer = (session.readers.take(), session.observed.take());
        choose_readers(session, &plan.plan, &plan.parsed.ast).await;
        let rows = self.fetch(session, n_rows).await;
        (session.readers, session.observed) = outer;
        rows.map_err(|error| match error.is_stale && error.rekey.is_none() {
            true => schema_changed(),
            false => session.functions.shown_error(error),
        })
    }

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
        note_fallback(session, query);
        if !query.locked.is_empty() || !query.locked_per_row.is_empty() {
            self.is_over = true;
            return locked_rows(session, query, &plan.parameters, &self.parameters)
                .await
                .map(RowSource::Batches);
        }
        let shown = Vec::from_iter(0..query.bound.columns.len());
        let rows = match &mut self.rows {
            Some(rows) => rows,
            unopened => {
                let rows = ServedQuery::new(session, query, &plan.parameters, &self.parameters);
                let rows = unopened.insert(rows.await?);
                rows.subqueries = self.subqueries.take();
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
            let n_taken = if self.passed.is_empty() { n_wanted.min(batch.num_rows()) } else { 1 };
            self.ahead = Some(batch.slice(n_taken, batch.num_rows() - n_taken));
            if !self.passed.is_empty()
                && let Some(keys) = row_keys(&query.identified, &batch.slice(0, 1))?.pop()
                && let Some(count) = self.passed.remove(&keys)
            {
                self.passed.extend((count > 1).then_some((keys, count - 1)));
                continue;
            }
            for batch in self.locks.lock(session, batch.slice(0, n_taken)).await? {
                n_wanted = n_wanted.saturating_sub(batch.num_rows());
                kept.push(batch.project(&shown).map_err(|error| query_error(error.into()))?)?;
            }
        }
        Ok(kept.into_source())
    }
}

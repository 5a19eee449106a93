//! Returns the rows of a cursor, portal or loop that has locked them all when it opened.
//!
//! As in PostgreSQL, a fetch omits the rows that the transaction has changed or deleted since. They
//! do not count for OFFSET and LIMIT.

use std::{collections::VecDeque, sync::Arc};

use arrow::{array::BooleanArray, compute::filter_record_batch, record_batch::RecordBatch};
use cortex_errors::PgError;
use cortex_functions::failure::query_error;
use cortex_planner::query::Locking;
use cortex_session_api::{
    cursor::{Cursor, Suspended, batch_of},
    statement::{Execution, Prepared, RowSource, RowsTag},
};
use cortex_shard_api::{Datum, client::RequestContext};
use datafusion::logical_expr::{Expr, LogicalPlan};
use futures::{TryStreamExt, future::BoxFuture, stream};

use super::{
    cursor::keep_locked_keys,
    lock_requests::{Targets, by_table, unwritten_since},
    locking::{count_in, count_query, counted, row_keys, targets},
    subquery_cursors::open_over_cursors,
    suspended::{SuspendedQuery, plans_of},
};
use crate::{
    plans::{
        plan::{Plan, QueryPlan},
        prepare::with_plan,
    },
    retry::schema_change::{Attempts, next_attempt},
    session::Session,
    transaction::snapshots::schema_changed,
    write::RETRIES_MAX,
};

/// Runs a locking query of which `n_rows` are read for now. The rest is left in `Suspension`.
pub(crate) fn run_locked<'a>(
    session: &'a mut Session,
    prepared: &'a Arc<Prepared>,
    parameters: Arc<[Datum]>,
    n_rows: u64,
) -> BoxFuture<'a, Result<Execution, PgError>> {
    Box::pin(async move {
        let prepared = match plans_of(prepared)?.1.for_cursor() {
            Some(identified) => {
                with_fixed_counts(session, with_plan(prepared, identified)?, &parameters).await?
            }
            None => match open_over_cursors(session, prepared, &parameters).await? {
                Some(outer) => return suspend(session, prepared, outer),
                None => prepared.clone(),
            },
        };
        let (plan, query) = plans_of(&prepared)?;
        let execution = session.run_bound(&prepared, plan, parameters.clone(), false).await?;
        let Execution::Rows { columns, mut rows, .. } = execution else { return Ok(execution) };
        let tag = RowsTag::Select;
        let suspended: Suspended = if query.identified.is_empty() {
            if n_rows > 0 {
                return Ok(Execution::Rows { columns, rows, tag });
            }
            let again = repeatable(session, prepared.clone(), parameters).await?;
            Box::new(UnreadCursor {
                rows,
                again,
                n_writes: session.ensure_transaction().n_writes(),
            })
        } else if let RowSource::Rows(all) = &mut rows
            && n_rows >= all.len().max(1) as u64
        {
            all.as_mut_slice().iter_mut().for_each(|row| row.truncate(columns.len()));
            return Ok(Execution::Rows { columns, rows, tag });
        } else {
            Box::new(LockedCursor::new(session, prepared.clone(), parameters, rows, n_rows).await?)
        };
        suspend(session, &prepared, suspended)
    })
}

/// Computes a LIMIT or OFFSET with calls once, because the query and the fetches both need it.
async fn with_fixed_counts(
    session: &mut Session,
    prepared: Arc<Prepared>,
    parameters: &Arc<[Datum]>,
) -> Result<Arc<Prepared>, PgError> {
    let (plan, query) = plans_of(&prepared)?;
    let LogicalPlan::Limit(limit) = &query.bound.plan else { return Ok(prepared) };
    let with_query = |query| with_plan(&prepared, Arc::new(Plan::Query(Box::new(query))));
    let mut fixed = limit.clone();
    for count in [&mut fixed.skip, &mut fixed.fetch].into_iter().flatten() {
        let is_plain = matches!(**count, Expr::Literal(..) | Expr::Placeholder(_));
        if plan.access.code.calls && !is_plain || count.is_volatile() {
            session.require_gateway()?;
            let value = with_query(count_query(query, count)?)?;
            let mut run =
                SuspendedQuery::new(session, value.clone(), parameters.clone(), None).await?;
            let rows =
                batches_of(plans_of(&value)?.1, run.resume(session, u64::MAX).await?).await?;
            **count = count_in(rows.into())?;
        }
    }
    if (&fixed.skip, &fixed.fetch) == (&limit.skip, &limit.fetch) {
        return Ok(prepared);
    }
    let mut fixed = query.with_plan(LogicalPlan::Limit(fixed));
    fixed.columns = query.columns.clone();
    with_query(fixed)
}

/// Leaves all rows to later fetches.
fn suspend(
    session: &mut Session,
    prepared: &Prepared,
    query: Suspended,
) -> Result<Execution, PgError> {
    session.routines.suspension.leave(Some(query));
    let rows = RowSource::Batches(Box::pin(stream::empty()));
    Ok(Execution::Rows {
        columns: plans_of(prepared)?.1.columns.clone(),
        rows,
        tag: RowsTag::Select,
    })
}

/// Prepares a later run of a query on the snapshot of now, unless that would repeat effects.
async fn repeatable(
    session: &mut Session,
    prepared: Arc<Prepared>,
    parameters: Arc<[Datum]>,
) -> Result<Option<Box<SuspendedQuery>>, PgError> {
    let gateway = &session.gateway;
    if plans_of(&prepared)?.1.has_effects()
        || gateway.is_delegate
        || !gateway.supports(RequestContext::COMMANDS_SINCE)
    {
        return Ok(None);
    }
    SuspendedQuery::new(session, prepared, parameters, None).await.map(Some)
}

async fn batches_of(query: &QueryPlan, rows: RowSource) -> Result<VecDeque<RecordBatch>, PgError> {
    match rows {
        RowSource::Batches(batches) => batches.try_collect().await,
        RowSource::Rows(rows) => Ok([batch_of(&query.bound.columns, rows.collect())?].into()),
    }
}

/// A cursor that sorts, groups or joins the rows of a locking subquery. Its first fetch reads them.
pub(super) struct UnreadCursor {
    rows: RowSource,
    again: Option<Box<SuspendedQuery>>,
    /// The transaction's write requests up to the query.
    n_writes: u64,
}

impl UnreadCursor {
    pub async fn resume(self, session: &mut Session, cursor: &mut Cursor) -> Result<(), PgError> {
        cursor.source = self.rows;
        match self.again {
            _ if session.ensure_transaction().n_writes() == self.n_writes => {}
            Some(mut again) => cursor.source = again.resume(session, u64::MAX).await?,
            None => session.notices.warning(
                "01000",
                "the cursor includes any rows that its transaction has changed since it opened",
            ),
        }
        Ok(())
    }
}

pub(super) struct LockedCursor {
    prepared: Arc<Prepared>,
    /// The remaining rows, with their keys and versions.
    rows: VecDeque<RecordBatch>,
    /// The first mark after the query.
    mark: u32,
    /// The transaction's write requests up to that mark.
    n_writes: u64,
    /// The remainder of OFFSET.
    offset: usize,
    /// The remainder of LIMIT and OFFSET, if the query has more rows than these allow. Otherwise 0.
    n_owed: usize,
    /// The rows beyond the LIMIT.
    spare: Option<Box<SuspendedQuery>>,
}

impl LockedCursor {
    async fn new(
        session: &mut Session,
        prepared: Arc<Prepared>,
        parameters: Arc<[Datum]>,
        rows: RowSource,
        n_first: u64,
    ) -> Result<LockedCursor, PgError> {
        let (plan, query) = plans_of(&prepared)?;
        let rows = batches_of(query, rows).await?;
        let n_rows: usize = rows.iter().map(RecordBatch::num_rows).sum();
        let limit = counted(session, query, &plan.parameters, &parameters).await?;
        let (offset, mut n_owed, mut spare) = (limit.as_ref().map_or(0, |it| it.offset), 0, None);
        if let Some(limit) =
            limit.filter(|it| it.n_wanted == n_rows && (n_rows - offset) as u64 > n_first)
        {
            n_owed = n_rows;
            if query.locked.is_empty() && query.locked_per_row.is_empty() {
                let all = Plan::Query(Box::new(query.with_plan(LogicalPlan::clone(&limit.rows))));
                spare =
                    repeatable(session, with_plan(&prepared, Arc::new(all))?, parameters).await?;
            }
        }
        if query.skips_inside() {
            n_owed = n_rows;
        }
        if let Some(spare) = &mut spare {
            for batch in &rows {
                for keys in row_keys(&query.identified, batch)? {
                    *spare.passed.entry(keys).or_default() += 1;
                }
            }
        }
        let transaction = session.ensure_transaction();
        let (mark, n_writes) = (transaction.next_mark(), transaction.n_writes());
        Ok(LockedCursor { prepared, rows, mark, n_writes, offset, n_owed, spare })
    }

    /// Passes up to `n_rows` rows to the cursor.
    pub async fn resume(
        mut self: Box<Self>,
        session: &mut Session,
        cursor: &mut Cursor,
        n_rows: u64,
    ) -> Result<(), PgError> {
        let prepared = self.prepared.clone();
        let (plan, query) = plans_of(&prepared)?;
        session.check_not_failed(&plan.parsed.ast)?;
        let n_wanted = usize::try_from(n_rows).unwrap_or(usize::MAX).saturating_add(self.offset);
        if self.rows.is_empty() && self.n_owed > 0 {
            self.refill(session, query, n_wanted.min(self.n_owed)).await?;
        }
        let Some(batch) = self.rows.pop_front() else { return Ok(()) };
        let n_taken = n_wanted.min(batch.num_rows());
        if n_taken < batch.num_rows() {
            self.rows.push_front(batch.slice(n_taken, batch.num_rows() - n_taken));
        }
        let mut rows = batch.slice(0, n_taken);
        if session.ensure_transaction().n_writes() != self.n_writes
            && session.gateway.supports(RequestContext::COMMANDS_SINCE)
        {
            for locking in &query.identified {
                rows = self.unchanged(session, locking, rows).await?;
            }
        }
        let n_skipped = self.offset.min(rows.num_rows());
        (self.offset, self.n_owed) =
            (self.offset - n_skipped, self.n_owed.saturating_sub(rows.num_rows()));
        let rows = rows.slice(n_skipped, rows.num_rows() - n_skipped);
        cursor.source = RowSource::Batches(Box::pin(stream::iter([Ok(rows)])));
        cursor.suspended = Some(self);
        keep_locked_keys(cursor, &query.identified).await
    }

    /// Locks rows in place of omitted ones.
    async fn refill(
        &mut self,
        session: &mut Session,
        query: &QueryPlan,
        n_rows: usize,
    ) -> Result<(), PgError> {
        session.require_gateway()?;
        match &mut self.spare {
            Some(spare) => self.rows = batches_of(query, spare.resume(session, n_rows as u64).await?).await?,
            None => session.notices.warning(
                "01000",
                "the cursor omits rows that its transaction has changed, and they count toward its LIMIT",
            ),
        }
        Ok(())
    }

    async fn unchanged(
        &mut self,
        session: &mut Session,
        locking: &Locking,
        rows: RecordBatch,
    ) -> Result<RecordBatch, PgError> {
        let mut mask = vec![true; rows.num_rows()];
        let stored = by_table(|key| locking.table.storing_member(key), targets(locking, &rows)?);
        self.mask_written(session, stored, &mut mask).await?;
        filter_record_batch(&rows, &BooleanArray::from(mask))
            .map_err(|error| query_error(error.into()))
    }

    async fn mask_written(
        &mut self,
        session: &mut Session,
        stored: Targets<'_>,
        mask: &mut [bool],
    ) -> Result<(), PgError> {
        let mut attempts =
            Attempts::new(session.catalog().version, stored.iter().map(|it| it.0.oid).collect());
        for _ in 0..RETRIES_MAX {
            let (catalog, mut current) = (session.catalog(), Vec::new());
            for (read, rows) in &stored {
                let table = catalog.tables.get(&read.oid).map(|it| &it.descriptor);
                // A cursor keeps the rows of a dropped or rewritten table.
                let table = table.filter(|it| it.storage == read.storage);
                current.extend(table.map(|it| (it, rows.clone())));
            }
            match unwritten_since(session, current, self.mark, mask).await {
                Err(error) if error.is_stale => {
                    next_attempt(session, &mut attempts).await?;
                    session.look_at_catalog();
                }
                done => return done,
            }
        }
        Err(schema_changed())
    }
}

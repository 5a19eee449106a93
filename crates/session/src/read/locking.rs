//! SELECT ... FOR UPDATE and FOR SHARE: finds rows with a query, then locks them on their shards.
//!
//! If a row changed between the statement's snapshot and its lock, the statement is retried on a
//! new snapshot and keeps its locks (READ COMMITTED). Rows that SKIP LOCKED skips do not count for
//! LIMIT and OFFSET, so this module applies both clauses in that case.

use std::sync::Arc;

use arrow::{
    array::{Array, BinaryArray, BooleanArray, Int64Array, UInt64Array},
    compute::{concat_batches, filter_record_batch},
    record_batch::RecordBatch,
};
use cortex_errors::PgError;
use cortex_functions::failure::query_error;
use cortex_planner::{
    bind::{OutputColumn, parameters::param_values},
    query::{
        BoundQuery, LockWait, Locking,
        locked::LockedSubquery,
        locked_per_row::recording_all,
        row_count::{RowCounts, compute_row_counts},
    },
};
use cortex_session_api::statement::{Execution, RowSource, RowsTag};
use cortex_shard_api::{
    Datum, LogIndex, SqlType,
    client::{Key, LockedRow},
};
use datafusion::{
    common::{ParamValues, ScalarValue},
    logical_expr::{Expr, FetchType, LogicalPlan, LogicalPlanBuilder, SkipType, lit},
};
use futures::{future::BoxFuture, stream};

use super::{
    lock_requests::{Target, by_shard, by_table, lock_rows},
    query::{Batches, collect, physical_plan, query_run},
    recorded_locks::lock_recorded,
};
use crate::{
    command::Checkpoint,
    plans::plan::QueryPlan,
    retry::rekey::ChangedRows,
    routines::served::ServedQuery,
    session::Session,
    write::{RETRIES_MAX, concurrent_update},
};

/// Rows that one statement may lock: their keys are held in memory until the transaction ends.
const LOCKED_ROWS_MAX: usize = 1_000_000;

/// Retries after which SKIP LOCKED skips changed rows. In a busy queue every attempt meets a row
/// that another worker held a moment ago, and the statement would never end.
pub(crate) const RECHECKS_MAX: usize = 3;

/// Extra rows to read beyond a LIMIT, to replace rows that other queue workers have locked.
const ROWS_AHEAD: usize = 16;

/// Factor by which the read grows if it returned too few lockable rows.
const GROWTH: usize = 8;

/// Batches are joined up to the size of a scan's batch, which one request locks.
const JOINED_ROWS_MAX: usize = 8_192;
const JOINED_BYTES_MAX: usize = 4 << 20;

/// One execution of a statement.
struct Statement<'a> {
    types: &'a [SqlType],
    parameters: &'a [Datum],
    has_one_subquery: bool,
    /// Subqueries that have run, with their rows.
    answered: Vec<(LockedSubquery, Vec<RecordBatch>)>,
}

/// LIMIT and OFFSET above rows of which some may be skipped.
pub(super) struct LimitAndOffset {
    /// The query without them.
    pub rows: Arc<LogicalPlan>,
    pub offset: usize,
    /// The sum of LIMIT and OFFSET.
    pub n_wanted: usize,
}

pub(crate) async fn run_locking_query(
    session: &mut Session,
    query: &QueryPlan,
    types: &[SqlType],
    parameters: &[Datum],
) -> Result<Execution, PgError> {
    let rows = RowSource::Batches(locked_rows(session, query, types, parameters).await?);
    Ok(Execution::Rows { columns: query.columns.clone(), rows, tag: RowsTag::Select })
}

/// Takes all row locks of a query and its subqueries, and returns the query's rows.
pub(crate) async fn locked_rows(
    session: &mut Session,
    query: &QueryPlan,
    types: &[SqlType],
    parameters: &[Datum],
) -> Result<Batches, PgError> {
    if !is_fetch(session) {
        session.refuse_in_read_only("SELECT FOR UPDATE")?;
    }
    session.ensure_transaction();
    let has_one_subquery = query.locked.len() == 1;
    let mut statement = Statement { types, parameters, has_one_subquery, answered: Vec::new() };
    let answered = answer_subqueries(session, query, &mut statement).await?;
    let query = answered.as_ref().unwrap_or(query);
    if query.bound.locking.is_empty() {
        return read_rows(session, query, &statement).await;
    }
    let batches = read_and_lock(session, query, &statement).await?;
    Ok(Box::pin(stream::iter(batches.into_iter().map(Ok))))
}

/// True if the query of an open cursor runs. No caller can repeat it on a new snapshot.
fn is_fetch(session: &Session) -> bool {
    session.command.running.as_ref().is_some_and(|it| !it.can_retry())
}

/// Returns the query with each locking subquery replaced by its rows, or `None` if it has none.
fn answer_subqueries<'a>(
    session: &'a mut Session,
    query: &'a QueryPlan,
    statement: &'a mut Statement<'_>,
) -> BoxFuture<'a, Result<Option<QueryPlan>, PgError>> {
    // A `dyn` future ends the recursion, which makes the compiler's `Send` check slow.
    Box::pin(async move {
        if query.locked.is_empty() {
            return Ok(None);
        }
        for subquery in &query.locked {
            if !statement.answered.iter().any(|(known, _)| known.is_same(subquery)) {
                let mut inner = (*subquery.query).clone();
                // Another locking subquery may read all rows of this one.
                if statement.has_one_subquery
                    && let Some(plan) = subquery.limited_by(&query.bound.plan)
                {
                    inner.plan = plan;
                }
                let inner = QueryPlan::new(inner);
                let answered = answer_subqueries(session, &inner, statement).await?;
                let rows = read_and_lock(session, &answered.unwrap_or(inner), statement).await?;
                statement.answered.push((subquery.clone(), rows));
            }
        }
        let mut plan = query.bound.plan.clone();
        for (subquery, rows) in &statement.answered {
            plan = subquery.answered(plan, rows).map_err(query_error)?;
        }
        Ok(Some(query.with_plan(plan)))
    })
}

/// Runs the query until all rows that its correlated subqueries return are locked.
async fn read_rows(
    session: &mut Session,
    query: &QueryPlan,
    statement: &Statement<'_>,
) -> Result<Batches, PgError> {
    if query.locked_per_row.is_empty() {
        return read_once(session, query, statement).await;
    }
    let (plan, tables) = recording_all(query.bound.plan.clone()).map_err(query_error)?;
    let query = query.with_plan(plan);
    let outer = if query.skips_inside() { &query.bound.locking[..] } else { &[] };
    let (mut n_retries, mut changes) = (0, ChangedRows::default());
    while n_retries < RETRIES_MAX {
        let checkpoint = Checkpoint::new(session)?;
        let found = collect(read_once(session, &query, statement).await?, LOCKED_ROWS_MAX).await?;
        let (mut is_changed, mut skips) = (false, false);
        for table in &tables {
            let outcome = lock_recorded(session, table, outer, &found, n_retries < RECHECKS_MAX);
            match outcome.await? {
                Some(has_skipped) => skips |= has_skipped,
                None => is_changed = true,
            }
        }
        if !is_changed && !skips {
            return Ok(Box::pin(stream::iter(found.into_iter().map(Ok))));
        }
        if query.has_effects() {
            checkpoint.restore(session).await?;
        }
        if is_changed {
            prepare_retry(session, &query, &mut changes).await?;
            n_retries += 1;
        }
    }
    Err(concurrent_update())
}

/// Prepares another run of a query after one of its rows has changed.
async fn prepare_retry(
    session: &mut Session,
    query: &QueryPlan,
    changes: &mut ChangedRows,
) -> Result<(), PgError> {
    if is_fetch(session) {
        session.command.renew_snapshot();
    }
    changes.count(session, query.tables_read()).await
}

/// Runs the query on a new snapshot.
async fn read_once(
    session: &mut Session,
    query: &QueryPlan,
    statement: &Statement<'_>,
) -> Result<Batches, PgError> {
    if session.routines.code.calls {
        return crate::routines::served_rows(session, query, statement.types, statement.parameters)
            .await;
    }
    let run = query_run(&session.environment(), session.read_base())?;
    let physical = physical_plan(&run, query, statement.types, statement.parameters).await?;
    run.first_answers(physical).await
}

/// Returns the rows that a query has locked, without their identity columns.
async fn read_and_lock(
    session: &mut Session,
    query: &QueryPlan,
    statement: &Statement<'_>,
) -> Result<Vec<RecordBatch>, PgError> {
    let counted = counted(session, query, statement.types, statement.parameters).await?;
    let (offset, n_wanted) =
        counted.as_ref().map_or((0, usize::MAX), |it| (it.offset, it.n_wanted));
    // A cursor skips its rows when they are fetched.
    let offset = if query.identified.is_empty() { offset } else { 0 };
    if query.has_effects() && query.locked_per_row.is_empty() && session.command.running.is_some() {
        let unlimited = counted.map(|it| query.with_plan(LogicalPlan::clone(&it.rows)));
        let locked =
            lock_each(session, unlimited.as_ref().unwrap_or(query), statement, n_wanted).await?;
        return shown(query, locked, offset);
    }
    let ahead = if query.has_effects() || query.skips_inside() { 0 } else { ROWS_AHEAD };
    let (mut n_asked, mut changes) = (n_wanted.saturating_add(ahead), ChangedRows::default());
    for attempt in 0..RETRIES_MAX {
        let first = counted.as_ref().map(|it| it.first(n_asked)).transpose()?;
        let first = first.map(|plan| query.with_plan(plan));
        let found = read_rows(session, first.as_ref().unwrap_or(query), statement).await?;
        let found = collect(found, LOCKED_ROWS_MAX).await?;
        let locked = lock_first(session, query, &found, n_wanted, attempt < RECHECKS_MAX).await?;
        let Some(locked) = locked else {
            prepare_retry(session, query, &mut changes).await?;
            continue;
        };
        if n_rows(&locked) == n_wanted || n_rows(&found) < n_asked {
            return shown(query, locked, offset);
        }
        n_asked = n_asked.saturating_mul(GROWTH);
    }
    Err(concurrent_update())
}

/// Locks each row before the query computes the next, so that no call runs for a row that is not
/// needed.
async fn lock_each(
    session: &mut Session,
    query: &QueryPlan,
    statement: &Statement<'_>,
    mut n_wanted: usize,
) -> Result<Vec<RecordBatch>, PgError> {
    let mut rows = ServedQuery::new(session, query, statement.types, statement.parameters).await?;
    let mut locked = Vec::new();
    while n_wanted > 0
        && let Some(batch) = rows.next(session).await?
    {
        cortex_limits::check()?;
        let found = lock_first(session, query, &[batch], n_wanted, true).await?;
        let found = found.ok_or_else(concurrent_update)?;
        n_wanted -= n_rows(&found);
        locked.extend(found);
    }
    Ok(locked)
}

/// Returns `None` if the query's plan can apply LIMIT and OFFSET itself.
pub(super) async fn counted(
    session: &mut Session,
    query: &QueryPlan,
    types: &[SqlType],
    parameters: &[Datum],
) -> Result<Option<LimitAndOffset>, PgError> {
    let is_cursor = !query.identified.is_empty() || is_fetch(session);
    // A row that a function of the query or a later statement has written is skipped too.
    let skips = is_cursor
        || query.has_effects()
        || query.bound.locking.iter().any(|it| it.wait == LockWait::SkipLocked);
    let limit = match &query.bound.plan {
        // The rows before an OFFSET are locked too.
        LogicalPlan::Limit(limit) if skips || limit.skip.is_some() => limit,
        _ => return Ok(None),
    };
    let values = ParamValues::from(param_values(parameters, types)?);
    let mut counts = limit.clone();
    for count in [&mut counts.skip, &mut counts.fetch].into_iter().flatten() {
        if session.routines.code.calls
            && !matches!(**count, Expr::Literal(..) | Expr::Placeholder(_))
        {
            **count = Box::pin(served_count(session, query, count, types, parameters)).await?;
        }
    }
    let plan = LogicalPlan::Limit(counts).replace_params_with_values(&values);
    let state = query_run(&session.environment(), session.read_base())?.state;
    let plan = compute_row_counts(plan.map_err(query_error)?, RowCounts::All, &state)?;
    if let LogicalPlan::Limit(counts) = plan
        && let Ok(SkipType::Literal(offset)) = counts.get_skip_type()
        && let Ok(FetchType::Literal(fetch)) = counts.get_fetch_type()
    {
        let offset = if fetch == Some(0) { 0 } else { offset };
        let n_wanted = fetch.unwrap_or(usize::MAX).saturating_add(offset);
        return Ok(Some(LimitAndOffset { rows: limit.input.clone(), offset, n_wanted }));
    }
    Err(PgError::internal("LIMIT of a locking query has no value"))
}

/// Computes a LIMIT or OFFSET that may call user-defined functions, which only a query can do.
async fn served_count(
    session: &mut Session,
    query: &QueryPlan,
    count: &Expr,
    types: &[SqlType],
    parameters: &[Datum],
) -> Result<Expr, PgError> {
    let query = count_query(query, count)?;
    let rows = crate::routines::served_rows(session, &query, types, parameters).await?;
    count_in(collect(rows, 1).await?)
}

/// Returns a query for the value of a LIMIT or OFFSET.
pub(super) fn count_query(query: &QueryPlan, count: &Expr) -> Result<QueryPlan, PgError> {
    let column = OutputColumn { name: "count".into(), ty: SqlType::Int8.into(), source: (0, 0) };
    let plan = LogicalPlanBuilder::empty(true).project([count.clone().alias(&column.name)]);
    let plan = plan.and_then(LogicalPlanBuilder::build).map_err(query_error)?;
    let (columns, locking) = (vec![column], Vec::new());
    Ok(QueryPlan::new(BoundQuery { plan, columns, locking, shape: None, ..query.bound.clone() }))
}

/// Returns the result of `count_query` as a literal.
pub(super) fn count_in(rows: Vec<RecordBatch>) -> Result<Expr, PgError> {
    let row = rows.into_iter().find(|it| it.num_rows() == 1);
    let row = row.ok_or_else(|| PgError::internal("a row count has no value"))?;
    ScalarValue::try_from_array(row.column(0), 0).map(lit).map_err(query_error)
}

/// Locks rows in order until `n_wanted` are locked. Returns `None` if a row has changed.
pub(super) async fn lock_first(
    session: &mut Session,
    query: &QueryPlan,
    found: &[RecordBatch],
    mut n_wanted: usize,
    rechecks: bool,
) -> Result<Option<Vec<RecordBatch>>, PgError> {
    let mut locked = Vec::new();
    for batch in joined_batches(found) {
        if n_wanted == 0 {
            break;
        }
        let (batch, mut start) = (batch?, 0);
        while n_wanted > 0 && start < batch.num_rows() {
            let mut rows = batch.slice(start, n_wanted.min(batch.num_rows() - start));
            start += rows.num_rows();
            for locking in &query.bound.locking {
                let Some(mask) = lock_targets(
                    session,
                    locking,
                    targets(locking, &rows)?,
                    rows.num_rows(),
                    rechecks,
                )
                .await?
                else {
                    return Ok(None);
                };
                rows = filter_record_batch(&rows, &BooleanArray::from(mask))
                    .map_err(|error| query_error(error.into()))?;
            }
            n_wanted -= rows.num_rows();
            locked.push(rows);
        }
    }
    Ok(Some(locked))
}

/// Joins small batches. Each partition returns its own batch, and must not cost its own request.
fn joined_batches(
    mut batches: &[RecordBatch],
) -> impl Iterator<Item = Result<RecordBatch, PgError>> {
    std::iter::from_fn(move || {
        let (first, mut n_rows, mut n_bytes) = (batches.first()?, 0, 0);
        let fits = |batch: &&RecordBatch| {
            let sizes = batch.columns().iter().map(|it| it.to_data().get_slice_memory_size());
            n_bytes += sizes.map(|it| it.unwrap_or(JOINED_BYTES_MAX)).sum::<usize>();
            n_rows += batch.num_rows();
            n_rows <= JOINED_ROWS_MAX
                && n_bytes < JOINED_BYTES_MAX
                && batch.schema() == first.schema()
        };
        let n_joined = if batches.len() > 1 { batches.iter().take_while(fits).count() } else { 1 };
        Some(match batches.split_off(..n_joined.max(1))? {
            [only] => Ok(only.clone()),
            several => {
                concat_batches(&first.schema(), several).map_err(|it| query_error(it.into()))
            }
        })
    })
}

/// Returns which of `n_rows` rows are now locked, or `None` if a row has changed.
pub(super) async fn lock_targets(
    session: &mut Session,
    locking: &Locking,
    targets: Vec<Target>,
    n_rows: usize,
    rechecks: bool,
) -> Result<Option<Vec<bool>>, PgError> {
    let mut mask = vec![true; n_rows];
    let tables = by_table(|key| locking.table.storing_member(key), targets);
    let shards = by_shard(tables, locking.strength);
    for (position, outcome) in lock_rows(session, shards, locking.wait).await? {
        match outcome {
            LockedRow::Same(_) => {}
            LockedRow::Skipped | LockedRow::Written(_) => mask[position] = false,
            LockedRow::Changed if !rechecks && locking.wait == LockWait::SkipLocked => {
                mask[position] = false;
            }
            LockedRow::Changed => return Ok(None),
        }
    }
    Ok(Some(mask))
}

impl LimitAndOffset {
    fn first(&self, n_rows: usize) -> Result<LogicalPlan, PgError> {
        // One row above the limit is enough to raise the error.
        let fetch = Some(n_rows.min(LOCKED_ROWS_MAX + 1));
        let limited = LogicalPlanBuilder::from(self.rows.clone()).limit(0, fetch);
        limited.and_then(LogicalPlanBuilder::build).map_err(query_error)
    }
}

fn n_rows(batches: &[RecordBatch]) -> usize {
    batches.iter().map(RecordBatch::num_rows).sum()
}

/// The select list of the rows from `offset` on.
fn shown(
    query: &QueryPlan,
    batches: Vec<RecordBatch>,
    mut offset: usize,
) -> Result<Vec<RecordBatch>, PgError> {
    let columns: Vec<usize> = (0..query.bound.columns.len()).collect();
    let mut shown = Vec::new();
    for batch in batches {
        if offset < batch.num_rows() {
            let rest = batch.slice(offset, batch.num_rows() - offset);
            shown.push(rest.project(&columns).map_err(|error| query_error(error.into()))?);
        }
        offset = offset.saturating_sub(batch.num_rows());
    }
    Ok(shown)
}

/// Returns for each row its keys in the locked tables.
pub(super) fn row_keys(
    tables: &[Locking],
    batch: &RecordBatch,
) -> Result<Vec<Vec<Option<Key>>>, PgError> {
    let mut keys = vec![vec![None; tables.len()]; batch.num_rows()];
    for (table, locking) in tables.iter().enumerate() {
        for (row, key, _) in targets(locking, batch)? {
            keys[row][table] = Some(key);
        }
    }
    Ok(keys)
}

/// Returns the rows to lock. Outer joins produce rows without an identity.
pub(super) fn targets(locking: &Locking, batch: &RecordBatch) -> Result<Vec<Target>, PgError> {
    let keys = batch.column(locking.key_column).as_any().downcast_ref::<BinaryArray>();
    let versions = batch.column(locking.version_column).as_any();
    // The row executor has no unsigned values.
    let signed = versions.downcast_ref::<Int64Array>().map(|it| it.unary(i64::cast_unsigned));
    let versions = versions.downcast_ref::<UInt64Array>().or(signed.as_ref());
    let (Some(keys), Some(versions)) = (keys, versions) else {
        return Err(PgError::internal("the query result lacks row keys and versions"));
    };
    let valid = (0..batch.num_rows()).filter(|row| keys.is_valid(*row) && versions.is_valid(*row));
    Ok(valid
        .map(|row| (row, Key::copy_from_slice(keys.value(row)), LogIndex(versions.value(row))))
        .collect())
}

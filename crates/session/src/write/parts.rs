//! Runs a statement that consists of several writes: writes in WITH, and MERGE.
//!
//! The parts run one after another, and behave as one statement:
//!
//! - They read one snapshot of each shard, so none sees the changes of another.
//! - They are one command. A row that changed concurrently undoes and repeats all of them.
//! - A row is changed at most once.
//! - Foreign keys are checked, and their actions run, after the last part.

use std::{
    collections::BTreeMap,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
};

use arrow::record_batch::RecordBatch;
use cortex_errors::PgError;
use cortex_planner::{
    bind::OutputColumn,
    operators::part_rows::streamed_part,
    query::parts::{BoundPart, BoundParts},
};
use cortex_session_api::{
    cursor::{KeptRows, batch_of},
    statement::{Execution, RowSource},
};
use cortex_shard_api::{
    Datum, Oid, ShardId, SqlType, TableDescriptor,
    client::{Key, OnConflict, StatementPart, WriteOp},
};
use futures::{TryStreamExt, future::BoxFuture, stream};
use parking_lot::Mutex;

use super::{
    attempt,
    key_set::KeySet,
    new_run, related,
    request::{Attempt, Part, WriteRun},
    returning::{answer, open_returning},
    row_wise::statement_events,
    table_lock::share_table,
};
use crate::{
    catalog::transaction::RowChange,
    command::running,
    plans::plan::{QueryPlan, WritePlan},
    read::query::run_select,
    routines::triggers::begin_write,
    session::{Session, shared::needs_upgrade},
};

/// A bound statement of several parts, in the order in which they run.
#[derive(Debug)]
pub(crate) struct PartsPlan {
    pub parts: Vec<PartPlan>,
    /// The position of the part whose result the client receives.
    pub main: usize,
}

#[derive(Debug)]
pub(crate) enum PartPlan {
    Write(Box<WritePlan>),
    Query(Box<QueryPlan>),
}

impl PartsPlan {
    pub fn new(bound: BoundParts) -> PartsPlan {
        let plan = |part| match part {
            BoundPart::Write(write) => PartPlan::Write(Box::new(WritePlan::new(*write))),
            BoundPart::Query(query) => PartPlan::Query(Box::new(QueryPlan::new(*query))),
        };
        PartsPlan { parts: bound.parts.into_iter().map(plan).collect(), main: bound.main }
    }

    pub fn writes(&self) -> impl Iterator<Item = &WritePlan> {
        self.parts.iter().filter_map(|part| match part {
            PartPlan::Write(write) => Some(&**write),
            PartPlan::Query(_) => None,
        })
    }

    /// True if the statement's last requests, which follow its foreign keys, would have to reach
    /// each member of a family.
    pub fn routes_each_row(&self) -> bool {
        let tables = || self.writes().map(|it| it.bound.table());
        let mut written = tables().flat_map(|it| it.members()).map(|it| &it.descriptor);
        tables().any(|it| it.family.is_some())
            && written.any(|it| !it.foreign_keys.is_empty() || !it.referenced_by.is_empty())
    }

    /// Returns the columns that the client receives.
    pub fn columns(&self) -> Option<Arc<[OutputColumn]>> {
        match &self.parts[self.main] {
            PartPlan::Write(write) => write.bound.result_columns().cloned(),
            PartPlan::Query(query) => Some(query.columns.clone()),
        }
    }
}

impl PartPlan {
    pub fn query(&self) -> Option<&QueryPlan> {
        match self {
            PartPlan::Write(write) => write.read().ok(),
            PartPlan::Query(query) => Some(query),
        }
    }
}

/// The state that the parts share during one attempt.
#[derive(Debug)]
pub(crate) struct Parts {
    /// The rows that UPDATE and DELETE have changed. `None` for a statement of one part.
    changed: Option<Mutex<KeySet>>,
    /// The shards that hold back foreign keys, each with a table that was written there. `None` if
    /// no written table has a foreign key in either direction.
    held: Option<Mutex<BTreeMap<ShardId, Oid>>>,
    is_ending: AtomicBool,
}

impl Parts {
    pub fn are_several(&self) -> bool {
        self.changed.is_some()
    }

    /// Returns false if an earlier part has changed the row.
    pub fn claim(&self, key: &Key) -> Result<bool, PgError> {
        self.changed.as_ref().map_or(Ok(true), |changed| changed.lock().insert(key))
    }

    pub fn has_changed(&self, key: &Key) -> Result<bool, PgError> {
        self.changed.as_ref().map_or(Ok(false), |changed| changed.lock().contains(key))
    }

    /// Registers a write request, and returns its place in the statement.
    pub fn before_write(&self, shard: ShardId, table: &TableDescriptor) -> Option<StatementPart> {
        self.held.as_ref()?.lock().insert(shard, table.oid);
        let is_ending = self.is_ending.load(Ordering::Relaxed);
        Some(if is_ending { StatementPart::Last } else { StatementPart::More })
    }
}

/// Runs the parts within the session's command.
pub(crate) fn run_parts<'a>(
    session: &'a mut Session,
    plan: &'a PartsPlan,
    types: &'a [SqlType],
    parameters: Arc<[Datum]>,
) -> BoxFuture<'a, Result<Execution, PgError>> {
    // A `dyn` future keeps the compiler's `Send` check short.
    Box::pin(run_attempt(session, plan, types, parameters))
}

/// Locks the written tables for the transaction, and returns them with all that their foreign keys
/// reach.
async fn lock_tables(
    session: &mut Session,
    plan: &PartsPlan,
) -> Result<Arc<[Arc<TableDescriptor>]>, PgError> {
    if !session.gateway.supports(StatementPart::SINCE) {
        return Err(needs_upgrade("MERGE or writes in WITH").into());
    }
    let mut all = BTreeMap::new();
    for write in plan.writes() {
        let table = write.bound.table();
        if table.descriptor.shards() != [ShardId::TEMPORARY] {
            session.refuse_in_read_only(write.verb)?;
        }
        share_table(session, &table.descriptor, RowChange::of(&write.bound), false).await?;
        let reached = related(&session.catalog(), table);
        if !reached.is_empty() || table.descriptor.refers_to_itself() {
            let tables = reached.iter().cloned().chain([table.written_as()]);
            all.extend(tables.map(|table| (table.oid, table)));
        }
    }
    Ok(all.into_values().collect())
}

async fn run_attempt(
    session: &mut Session,
    plan: &PartsPlan,
    types: &[SqlType],
    parameters: Arc<[Datum]>,
) -> Result<Execution, PgError> {
    let (related, command) = (lock_tables(session, plan).await?, running(&session.command)?);
    session.ensure_transaction();
    super::publish_transaction(session);
    let parts = Arc::new(Parts {
        changed: (plan.parts.len() > 1).then(Mutex::default),
        held: (!related.is_empty()).then(Mutex::default),
        is_ending: AtomicBool::new(false),
    });
    let fires = session.routines.code.fires;
    if fires && let PartPlan::Write(main) = &plan.parts[plan.main] {
        // In PostgreSQL, the main part starts first, and runs the others as it reads their rows.
        begin_write(session, &statement_events(&main.bound)).await?;
    }
    let (mut result, mut runs, mut unended) = (None, Vec::new(), Vec::new());
    for (position, part) in plan.parts.iter().enumerate() {
        let execution = match part {
            PartPlan::Query(query) => run_select(session, query, types, &parameters).await?,
            PartPlan::Write(write) => {
                let events = if fires { statement_events(&write.bound) } else { Vec::new() };
                begin_write(session, &events).await?;
                let (catalog, related) = (session.catalog(), related.clone());
                let mut run = new_run(
                    &session.environment(),
                    &catalog,
                    write,
                    related,
                    types,
                    parameters.clone(),
                )?;
                run.parts = Some(parts.clone());
                let subqueries =
                    open_returning(&session.environment(), write.bound.returning()).await?;
                let Attempt::Done(written) = Box::pin(attempt(session, write, &run)).await? else {
                    return Err(command.retry());
                };
                unended.push(events);
                // In PostgreSQL, a part ends only when its reader has written the last row.
                let reader =
                    plan.parts.get(position + 1).filter(|it| matches!(it, PartPlan::Write(_)));
                let read = reader.and_then(|it| streamed_part(&it.query()?.bound.plan));
                if fires && read != Some(position) {
                    let level = session.routines.level()?;
                    unended.drain(..).for_each(|events| level.end_write(events));
                }
                let returning = write.bound.returning();
                let execution =
                    answer(session, write.verb, returning, &run, written, subqueries).await?;
                runs.push(run);
                execution
            }
        };
        match execution {
            // An error in a row must undo the writes, so all rows are computed before the commit.
            Execution::Rows { columns, rows: RowSource::Batches(mut batches), tag }
                if position == plan.main =>
            {
                let mut kept = KeptRows::default();
                while let Some(batch) = batches.try_next().await? {
                    kept.push(batch)?;
                }
                result = Some(Execution::Rows { columns, rows: kept.into_source(), tag });
            }
            execution if position == plan.main => result = Some(execution),
            Execution::Rows { columns, rows, .. } => {
                command.rows.insert(position, batches_of(&columns, rows).await?);
            }
            _ => {}
        }
    }
    follow_foreign_keys(session, &parts, &runs).await?;
    session.scope().run_remote_checks().await?;
    result.ok_or_else(|| PgError::internal("a statement without its main part"))
}

async fn batches_of(
    columns: &[OutputColumn],
    rows: RowSource,
) -> Result<Vec<RecordBatch>, PgError> {
    /// Bounds the size of the arrays, whose offsets have 32 bits.
    const BATCH_ROWS: usize = 1_024;
    match rows {
        RowSource::Batches(batches) => batches.try_collect().await,
        RowSource::Rows(mut rows) => {
            let next = || Some(rows.by_ref().take(BATCH_ROWS).collect::<Vec<_>>());
            let chunks = std::iter::from_fn(next).take_while(|chunk| !chunk.is_empty());
            stream::iter(chunks.map(|chunk| batch_of(columns, chunk))).try_collect().await
        }
    }
}

/// Sends each written shard the statement's last request, which has no rows.
async fn follow_foreign_keys(
    session: &mut Session,
    parts: &Parts,
    runs: &[WriteRun],
) -> Result<(), PgError> {
    let held = parts.held.as_ref().map(|held| held.lock().clone()).unwrap_or_default();
    parts.is_ending.store(true, Ordering::Relaxed);
    for (shard, table) in held {
        let run = runs.iter().find(|run| run.table.oid == table);
        let run = run.ok_or_else(|| PgError::internal("a shard was written by no part"))?;
        let nothing = WriteOp::Insert { rows: Vec::new(), on_conflict: OnConflict::Fail };
        session.scope().send_request(run, shard, nothing, Part::Last).await?;
    }
    Ok(())
}

//! Runs queries on the analytic path: DataFusion turns a bound plan into a stream of batches.
//!
//! Planning runs on the connection's thread, and execution on the query runtime. A channel of
//! `BATCHES_AHEAD` batches connects them, so a slow client applies backpressure to the shards and a
//! dropped stream stops them.

use std::{
    collections::BTreeSet,
    future::Future,
    pin::Pin,
    sync::Arc,
    task::{Context, Poll},
};

use arrow::record_batch::RecordBatch;
use cortex_cluster::{Shards, clock::now_micros};
use cortex_errors::{PgError, SqlState};
use cortex_functions::{
    bounded::{self, batch_bytes},
    failure::query_error,
    session::{self as eval_context, EvalContext, Stop},
};
use cortex_limits::{Interrupt, Monitor};
use cortex_planner::{
    bind::parameters::param_values,
    operators::{self, CopyUse, StatementContext, has_joins, open_shards, tables_read},
    query::{
        cursor_key::compute_cursor_keys,
        distinct_groups::group_distinct_values,
        optimizer::{optimize, verify},
        row_count::{RowCounts, compute_row_counts},
        session_values::{compute_session_values, has_session_values},
    },
    rules::{ShuffleMode, Shuffles},
};
use cortex_session_api::statement::{Execution, Notice, RowSource, RowsTag};
use cortex_shard_api::{Datum, ShardId, SqlType, client::RequestContext};
use cortex_system_catalog::{relations::narrow_scans, session_info::SessionInfo};
use datafusion::{
    common::ParamValues,
    execution::{SendableRecordBatchStream, SessionState, TaskContext, runtime_env::RuntimeEnv},
    logical_expr::LogicalPlan,
    physical_plan::{ExecutionPlan, execute_stream},
};
use futures::{Stream, StreamExt, stream};
use tokio::{runtime::Handle, sync::mpsc, task::JoinHandle};
use tokio_util::task::AbortOnDropHandle;

use super::{
    copies::{StatementCopies, nearest_copy},
    locking::run_locking_query,
    partial::run_partially,
};
use crate::{
    command::{CommandState, snapshot::open_everywhere},
    plans::{counters::Counters, plan::QueryPlan},
    row_executor::{Purpose, note_fallback, try_rows},
    session::{Session, environment::Environment, reads::Reads, shared::Gateway},
    settings::Settings,
};

/// Batches computed before the client takes them.
const BATCHES_AHEAD: usize = 2;

/// A stream of batches that the rest of the gateway can hold.
pub(crate) type Batches = Pin<Box<dyn Stream<Item = Result<RecordBatch, PgError>> + Send>>;

/// The execution context of one query: its snapshots, its function context and DataFusion's state.
pub(crate) struct QueryRun {
    pub context: Arc<StatementContext>,
    pub state: SessionState,
    runtime: Arc<RuntimeEnv>,
    queries: Handle,
    counters: Arc<Counters>,
    shuffle: ShuffleMode,
    stop: Stop,
    pub monitor: Arc<Monitor>,
}

impl QueryRun {
    pub fn new(
        gateway: &Gateway,
        settings: &Settings,
        eval: Arc<EvalContext>,
        base: RequestContext,
        copies: CopyUse,
        (shards, left_out): (Shards, BTreeSet<ShardId>),
    ) -> Result<QueryRun, PgError> {
        let find = move |shard| shards.get(shard).ok();
        let context = StatementContext::new(Arc::new(find), base);
        let (statistics, monitoring) = (gateway.statistics.clone(), gateway.monitoring.clone());
        let context = context
            .with_statistics(Box::new(move |table| statistics.for_plan(table, now_micros())))
            .with_copies(copies)
            .without(left_out)
            .with_column_memory(settings.column_memory())
            .with_ranker(gateway.centroids.clone())
            .reporting_sorts(Box::new(move |table| monitoring.note_sorted_search(table)))
            .with_effort(Arc::new(settings.search_efforts()));
        let context = Arc::new(context);
        let batch_rows = usize::try_from(settings.integer("cortex.batch_rows")).unwrap_or(8192);
        let monitor = Monitor::for_query(settings.query_memory());
        let mut config = operators::session_config(batch_rows, monitor.budget());
        let stop = eval.stop.clone();
        eval_context::install(config.options_mut(), eval);
        config.set_extension(context.clone());
        let runtime = bounded::runtime(monitor.clone()).map_err(query_error)?;
        let state = operators::session_state(config);
        let (queries, counters) = (gateway.queries.clone(), gateway.counters.clone());
        Ok(QueryRun {
            context,
            state,
            runtime,
            queries,
            counters,
            shuffle: settings.shuffle(),
            stop,
            monitor,
        })
    }

    /// Lets the query read the results of its statement's earlier parts.
    pub fn with_parts_of(self, command: &CommandState) -> QueryRun {
        if let Some(command) = &command.running {
            self.context.part_rows.get_or_init(|| command.rows.clone());
        }
        self
    }

    /// Runs a physical plan up to its first rows. A schema change or a shard without a leader is
    /// reported before anything is sent, so that the statement can be retried. Other errors appear
    /// in order in the stream.
    pub async fn first_answers(
        &self,
        physical: Arc<dyn ExecutionPlan>,
    ) -> Result<Batches, PgError> {
        let mut batches = self.stream(physical);
        match batches.next().await {
            // A function reports such a cause as an internal error (`SessionHandle::shard_error`).
            Some(Err(error))
                if error.is_stale
                    || error.leaderless.is_some()
                    || error.down.is_some()
                    || error.code == SqlState::INTERNAL_ERROR =>
            {
                Err(error)
            }
            first => Ok(Box::pin(stream::iter(first).chain(batches))),
        }
    }

    /// Opens the plan's fragments on all shards, on the query runtime. Returns one error for each
    /// shard that fails.
    pub async fn open(&self, physical: &Arc<dyn ExecutionPlan>) -> Result<(), Vec<PgError>> {
        let (physical, task) = (physical.clone(), self.task());
        let opening = self
            .queries
            .spawn(self.monitor.over(async move { open_shards(&physical, &task).await }));
        match AbortOnDropHandle::new(opening).await {
            Ok(opened) => opened.map_err(|errors| errors.into_iter().map(query_error).collect()),
            Err(_) => Err(vec![PgError::internal("opening the shards of a query panicked")]),
        }
    }

    /// Returns notices for searches that ended early. Below a sort, all searches have ended when
    /// the first rows arrive.
    pub fn cut_short(&self) -> impl Iterator<Item = Notice> {
        self.context.cut_short().into_iter().map(|(found, wanted)| cut_short(found, wanted))
    }

    pub fn task(&self) -> Arc<TaskContext> {
        operators::task_context(&self.state, self.runtime.clone())
    }

    /// Runs a physical plan on the query runtime. The first batch or error arrives after every
    /// shard has opened its fragment.
    pub fn stream(&self, physical: Arc<dyn ExecutionPlan>) -> Batches {
        let task = self.task();
        let (sender, receiver) = mpsc::channel(BATCHES_AHEAD);
        // Keeps the snapshots open until the last batch is computed.
        let context = self.context.clone();
        let monitor = self.monitor.clone();
        let worker = self.queries.spawn(async move {
            let _context = context;
            let sent = monitor.until_stopped(send_batches(physical, task, &sender)).await;
            if let Err(error) = sent.unwrap_or_else(|reason| Err(reason.into())) {
                // The receiver may be gone.
                let _ = sender.send(Err(error)).await;
            }
        });
        let (stop, monitor) = (self.stop.clone(), self.monitor.clone());
        Box::pin(BatchReceiver { receiver, worker, stop, monitor, is_over: false })
    }
}

/// Opens the plan's reads on all shards, and returns its rows.
pub(crate) async fn start(
    physical: Arc<dyn ExecutionPlan>,
    task: Arc<TaskContext>,
) -> Result<SendableRecordBatchStream, PgError> {
    open_shards(&physical, &task).await.map_err(|errors| match errors.into_iter().next() {
        Some(error) => query_error(error),
        None => PgError::internal("a shard failed without an error"),
    })?;
    execute_stream(physical, task).map_err(query_error)
}

async fn send_batches(
    physical: Arc<dyn ExecutionPlan>,
    task: Arc<TaskContext>,
    sender: &mpsc::Sender<Result<RecordBatch, PgError>>,
) -> Result<(), PgError> {
    let mut batches = start(operators::in_batches(physical), task).await?;
    while let Some(batch) = batches.next().await {
        let batch = batch.map_err(query_error)?;
        cortex_limits::count_bytes(-batch_bytes(&batch).cast_signed());
        if sender.send(Ok(batch)).await.is_err() {
            break;
        }
    }
    Ok(())
}

pub(crate) fn query_run(env: &Environment<'_>, base: RequestContext) -> Result<QueryRun, PgError> {
    query_run_without(env, base, BTreeSet::new())
}

/// Creates the context of a query that skips some shards.
pub(crate) fn query_run_without(
    env: &Environment<'_>,
    base: RequestContext,
    left_out: BTreeSet<ShardId>,
) -> Result<QueryRun, PgError> {
    let eval = Arc::new(env.eval_context());
    let shards = (env.reads.readers().clone(), left_out);
    let run = QueryRun::new(env.gateway, env.settings, eval, base, copy_use(&env.reads), shards)?;
    Ok(run.with_parts_of(env.reads.command))
}

pub(crate) fn reads_primary_only(reads: &Reads<'_>) -> bool {
    let wrote =
        reads.transaction.is_some_and(|it| !it.references().is_empty() || it.reads_primary_copies);
    // In a snapshot, copies on other shards may lag the primary copy. The gateway has checked the
    // copies of a delegate.
    let is_pinned = reads.command.is_pinned || reads.snapshot().is_some();
    wrote || reads.ddl.is_some() || is_pinned && !reads.gateway.is_delegate
}

/// Chooses the copies to read. A transaction sees its own changes of reference tables only on
/// the primary copies.
pub(crate) fn copy_use(reads: &Reads<'_>) -> CopyUse {
    if reads_primary_only(reads) {
        return CopyUse::PrimaryOnly;
    }
    let copies = reads.gateway.copies.clone();
    CopyUse::After(Arc::new(StatementCopies::new(copies, reads.settings.lock_timeout())))
}

/// Runs a query on the row executor if that can finish it, and otherwise on DataFusion.
pub(crate) async fn run_select(
    session: &mut Session,
    query: &QueryPlan,
    types: &[SqlType],
    parameters: &[Datum],
) -> Result<Execution, PgError> {
    if session.command.is_pinned && query.has_effects() {
        Box::pin(open_everywhere(&session.reads())).await;
    }
    if let Some(rows) = try_rows(session, query, parameters, Purpose::Statement).await? {
        let (columns, rows) = (query.columns.clone(), RowSource::Rows(rows.into_iter()));
        return Ok(Execution::Rows { columns, rows, tag: RowsTag::Select });
    }
    note_fallback(session, query);
    match query.locks_rows() {
        true => Box::pin(run_locking_query(session, query, types, parameters)).await,
        false => Box::pin(run_query(session, query, types, parameters)).await,
    }
}

/// Runs a SELECT without row locks.
pub(crate) async fn run_query(
    session: &mut Session,
    query: &QueryPlan,
    types: &[SqlType],
    parameters: &[Datum],
) -> Result<Execution, PgError> {
    let batches = if session.routines.code.calls {
        crate::routines::served_rows(session, query, types, parameters).await?
    } else if session.settings.allows_partial_reads() {
        run_partially(session, query, types, parameters).await?
    } else {
        let near = Box::pin(copy_for(&session.reads(), query)).await;
        match start_query(session, (query, near), types, parameters).await {
            Err(error) if near.is_some() && error.down.is_some() && !query.has_effects() => {
                Box::pin(start_query(session, (query, None), types, parameters)).await?
            }
            started => started?,
        }
    };
    Ok(Execution::Rows {
        columns: query.columns.clone(),
        rows: RowSource::Batches(batches),
        tag: RowsTag::Select,
    })
}

/// Returns the shard on which a query reads reference tables, if not the one of their primary copies.
async fn copy_for(reads: &Reads<'_>, query: &QueryPlan) -> Option<ShardId> {
    let catalog = reads.functions.catalog();
    let mut tables = query.tables_read().iter().filter_map(|oid| catalog.tables.get(oid));
    let table =
        tables.find(|it| it.descriptor.primary_copy().is_some() && !reads_primary_only(reads))?;
    nearest_copy(reads, &table.descriptor, &[]).await
}

async fn start_query(
    session: &mut Session,
    (query, near): (&QueryPlan, Option<ShardId>),
    types: &[SqlType],
    parameters: &[Datum],
) -> Result<Batches, PgError> {
    let run = query_run(&session.environment(), session.read_base())?;
    if let Some(shard) = near {
        run.context.near_copy.get_or_init(|| shard);
    }
    let physical = physical_plan(&run, query, types, parameters).await?;
    let batches = run.first_answers(physical).await?;
    session.notices.extend(run.cut_short());
    Ok(batches)
}

/// The gateway's end of a running query. Dropping it stops the query.
struct BatchReceiver {
    receiver: mpsc::Receiver<Result<RecordBatch, PgError>>,
    worker: JoinHandle<()>,
    stop: Stop,
    monitor: Arc<Monitor>,
    is_over: bool,
}

impl Stream for BatchReceiver {
    type Item = Result<RecordBatch, PgError>;

    fn poll_next(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        if self.is_over {
            return Poll::Ready(None);
        }
        let next = self.poll_receiver(cx);
        self.is_over = matches!(next, Poll::Ready(None));
        if let Poll::Ready(Some(Ok(batch))) = &next {
            cortex_limits::count_bytes(batch_bytes(batch).cast_signed());
        }
        next
    }
}

impl BatchReceiver {
    fn poll_receiver(
        &mut self,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<RecordBatch, PgError>>> {
        match self.receiver.poll_recv(cx) {
            // The worker has finished or panicked. A panic must not look like the end of the rows.
            Poll::Ready(None) => match Pin::new(&mut self.worker).poll(cx) {
                Poll::Ready(Err(error)) if error.is_panic() => {
                    Poll::Ready(Some(Err(PgError::internal("the query's worker panicked"))))
                }
                Poll::Ready(_) => Poll::Ready(None),
                Poll::Pending => Poll::Pending,
            },
            other => other,
        }
    }
}

impl Drop for BatchReceiver {
    fn drop(&mut self) {
        if !self.worker.is_finished() {
            self.stop.set();
            self.monitor.stop(Interrupt::Canceled);
            self.worker.abort();
        }
    }
}

/// Optimizes (once for each prepared statement) and plans a query with its parameters.
pub(crate) async fn physical_plan(
    run: &QueryRun,
    query: &QueryPlan,
    types: &[SqlType],
    parameters: &[Datum],
) -> Result<Arc<dyn ExecutionPlan>, PgError> {
    cortex_limits::guard_future(plan_query(run, query, types, parameters)).await?
}

async fn plan_query(
    run: &QueryRun,
    query: &QueryPlan,
    types: &[SqlType],
    parameters: &[Datum],
) -> Result<Arc<dyn ExecutionPlan>, PgError> {
    run.counters.count_analytic_plan();
    let optimized = match query.optimized.get() {
        Some(plan) => plan.clone(),
        None => {
            let plan = query.bound.plan.clone();
            let plan = compute_row_counts(plan, RowCounts::Constant, &run.state)?;
            let plan = compute_cursor_keys(plan, &run.state)?;
            let plan = optimize(plan, &run.state).map_err(query_error)?;
            verify(&query.bound.plan, &plan)?;
            query.optimized.get_or_init(|| plan).clone()
        }
    };
    let asks_session = *query
        .has_session_values
        .get_or_init(|| !query.tables_read().is_empty() && has_session_values(&optimized));
    let bound = match parameters.is_empty() && !asks_session {
        true => optimized,
        false => with_parameters(run, optimized, types, parameters, asks_session)?,
    };
    let bound = compute_row_counts(bound, RowCounts::All, &run.state)?;
    let bound = narrow_scans(bound, &run.state).map_err(query_error)?;
    let budget = run.monitor.budget();
    let shuffles =
        Shuffles::for_plan(&bound, &run.context, run.shuffle, budget).map_err(query_error)?;
    let bound = group_distinct_values(bound, &run.context, budget, shuffles.as_ref())
        .map_err(query_error)?;
    let has_joins = has_joins(&bound).map_err(query_error)?;
    if !has_joins {
        run.context.plan_without_counts();
    }
    let local = tables_read(&bound).is_empty().then(|| operators::without_shards(&run.state));
    let shuffling = shuffles.map(|it| operators::with_shuffles(&run.state, it));
    let state = local.as_ref().or(shuffling.as_ref()).unwrap_or(&run.state);
    let plan = state.query_planner().create_physical_plan(&bound, state).await;
    if has_joins && local.is_none() { plan.and_then(operators::add_lookups) } else { plan }
        .and_then(bounded::bound)
        .map_err(query_error)
}

/// Substitutes the parameter values, because the physical planner accepts no placeholders. Folds
/// constants again, except in plans over system catalogs, where that costs more than it saves.
fn with_parameters(
    run: &QueryRun,
    plan: LogicalPlan,
    types: &[SqlType],
    parameters: &[Datum],
    asks_session: bool,
) -> Result<LogicalPlan, PgError> {
    let values = param_values(parameters, types)?;
    let plan = plan.replace_params_with_values(&ParamValues::from(values)).map_err(query_error)?;
    let plan = compute_row_counts(plan, RowCounts::Constant, &run.state)?;
    let plan = compute_cursor_keys(plan, &run.state)?;
    if tables_read(&plan).is_empty() {
        return Ok(plan);
    }
    let plan = if asks_session { compute_session_values(plan, &run.state)? } else { plan };
    optimize(plan, &run.state).map_err(query_error)
}

/// Collects all batches of a stream. Fails if it has more than `rows_max` rows.
pub(crate) async fn collect(
    mut batches: Batches,
    rows_max: usize,
) -> Result<Vec<RecordBatch>, PgError> {
    let (mut collected, mut rows) = (Vec::new(), 0);
    while let Some(batch) = batches.next().await {
        let batch = batch?;
        rows += batch.num_rows();
        if rows > rows_max {
            return Err(PgError::new(
                SqlState::PROGRAM_LIMIT_EXCEEDED,
                format!("query result exceeds the limit of {rows_max} rows"),
            ));
        }
        collected.push(batch);
    }
    Ok(collected)
}

/// Returns the notice for a search that ended with fewer rows than requested.
pub(crate) fn cut_short(found: usize, wanted: usize) -> Notice {
    Notice {
        severity: "NOTICE",
        code: "00000",
        message: format!("the search ended with {found} of {wanted} rows"),
        detail: Some("The search reached hnsw.max_scan_tuples.".to_owned()),
        hint: Some("Run RESET hnsw.max_scan_tuples to remove the limit.".to_owned()),
    }
}

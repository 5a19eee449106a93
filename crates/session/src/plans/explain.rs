//! EXPLAIN: prints a statement's plan as text or JSON. With ANALYZE it runs the statement and adds
//! each shard's measurements.

use std::{
    collections::BTreeSet,
    sync::Arc,
    time::{Duration, Instant},
};

use cortex_cluster::clock::{ANSWER_WAIT, now_micros};
use cortex_errors::{PgError, SqlState};
use cortex_functions::{failure::query_error, registry};
use cortex_planner::{
    bind::{
        OutputColumn,
        write::{BoundWrite, InsertSource},
    },
    catalog::Catalog,
    explain::{self, Detail, Explain},
    query::locked::without_locks,
    route::for_scalar,
    statistics::{Statistics, TableStatistics, type_width},
};
use cortex_session_api::{
    parse::{Ast, ExplainFormat, ExplainOptions},
    statement::{Execution, Prepared, RowSource, RowsTag},
};
use cortex_shard_api::{
    Datum, Oid, ScalarExpr, SqlType, TableDescriptor, TypeMod,
    vector::{VectorEngine, VectorProblem},
};
use datafusion::physical_plan::ExecutionPlan;
use futures::{
    StreamExt,
    future::{BoxFuture, join_all, try_join_all},
};

use super::{
    plan::{Plan, PreparedPlan, QueryPlan, SearchPlan, WritePlan},
    prepare::{refreshed, spare_query, with_plan},
    prepared::executed,
};
use crate::{
    read::{
        fast::{run_calling_row, run_fast_select},
        fast_search,
        fast_search::search_rows,
        query::{physical_plan, query_run},
    },
    routines::served::ServedQuery,
    row_executor::explain::explain_row_plan,
    session::{Session, environment::Environment, shared::Gateway},
    write::{
        parts::{PartPlan, PartsPlan, run_parts},
        run_write,
    },
};

/// A plan to show, with the times that ANALYZE measured.
struct ExplainedPlan {
    plan: Explain,
    planning: Duration,
    execution: Option<Duration>,
}

pub(crate) fn run_explain<'a>(
    session: &'a mut Session,
    ast: &'a Ast,
    inner: &'a PreparedPlan,
    parameters: Arc<[Datum]>,
) -> BoxFuture<'a, Result<Execution, PgError>> {
    // A `dyn` future ends the recursion, which makes the compiler's `Send` check slow.
    Box::pin(async move {
        let Ast::Explain { options, statement } = ast else {
            return Err(PgError::internal("EXPLAIN of another statement"));
        };
        if let Ast::Execute { name, arguments } = &**statement {
            let (prepared, values) = executed(session, name, arguments).await?;
            let prepared = refreshed(&session.environment(), &prepared)?;
            return explain_prepared(session, options, &prepared, values.into()).await;
        }
        if let Plan::Declare(query) = &*inner.plan {
            // A locking cursor has its own plan, which may lack the index.
            let search = PreparedPlan::of(query)?
                .plan
                .query()
                .filter(|it| it.is_search() && it.locks_rows());
            let query = match search.and_then(QueryPlan::for_cursor) {
                Some(plan) => with_plan(query, plan)?,
                None => query.clone(),
            };
            return explain_prepared(session, options, &query, parameters).await;
        }
        let shows_costs = options.costs != Some(false);
        let (gateway, catalog) = (&session.gateway, session.catalog());
        let tables = match inner.plan.query().filter(|_| shows_costs) {
            Some(query) => {
                explained_statistics(gateway, &catalog, inner, query.tables_read()).await
            }
            None if shows_costs && matches!(*inner.plan, Plan::FastSearch(_) | Plan::Parts(_)) => {
                explained_statistics(gateway, &catalog, inner, &inner.plan.tables_read()).await
            }
            None => Statistics::new(),
        };
        let begun = Instant::now();
        let mut shown = match &*inner.plan {
            Plan::Query(query) => {
                explain_query(session, query, inner, &parameters, options.analyze, &tables).await?
            }
            Plan::FastRow(_) => ExplainedPlan {
                plan: Explain::one_row(),
                planning: begun.elapsed(),
                execution: None,
            },
            Plan::FastSelect(fast) => {
                let key = (&fast.key[..], fast.predicate.is_some());
                ExplainedPlan {
                    plan: explain_key(
                        &session.environment(),
                        "select",
                        &fast.table.descriptor,
                        key,
                        &parameters,
                    )?,
                    planning: begun.elapsed(),
                    execution: None,
                }
            }
            Plan::FastSearch(search) => {
                explain_search(session, inner, search, &parameters, options.analyze, &tables)
                    .await?
            }
            Plan::Write(write) => {
                let plan = explain_write(session, write, inner, &parameters, &tables).await?;
                ExplainedPlan { plan, planning: begun.elapsed(), execution: None }
            }
            Plan::Parts(plan) => {
                let plan = explain_parts(session, plan, inner, &parameters, &tables).await?;
                ExplainedPlan { plan, planning: begun.elapsed(), execution: None }
            }
            Plan::Ddl(_)
            | Plan::Use(_)
            | Plan::Call(_)
            | Plan::Administration(_)
            | Plan::Declare(_)
            | Plan::Utility
            | Plan::Explain(_) => {
                return Err(PgError::new(
                    SqlState::SYNTAX_ERROR,
                    "EXPLAIN takes SELECT, INSERT, UPDATE, DELETE or MERGE",
                ));
            }
        };
        explain_subplans(session, inner, &parameters, options.analyze, &tables, &mut shown.plan)
            .await?;
        if options.analyze && shown.execution.is_none() {
            let running = Instant::now();
            match &*inner.plan {
                Plan::FastRow(fast) => drop(run_calling_row(session, fast, &parameters).await?),
                Plan::FastSelect(fast) => drop(run_fast_select(session, fast, &parameters).await?),
                Plan::Write(write) => {
                    drop(run_write(session, write, &inner.parameters, parameters, false).await?);
                }
                Plan::Parts(plan) => {
                    drop(run_parts(session, plan, &inner.parameters, parameters).await?)
                }
                Plan::Query(_)
                | Plan::FastSearch(_)
                | Plan::Ddl(_)
                | Plan::Use(_)
                | Plan::Call(_)
                | Plan::Administration(_)
                | Plan::Declare(_)
                | Plan::Utility
                | Plan::Explain(_) => {}
            }
            shown.execution = Some(running.elapsed());
        }
        if let Some(option) = &options.foreign {
            let message = format!("EXPLAIN option \"{option}\" has no effect");
            session.notices.notice(message, "It counts pages and log records of PostgreSQL.", None);
        }
        if inner.access.hides_rows(&catalog) {
            // A condition may run before the policy, and its count would then describe hidden rows.
            shown.plan.omit_inner_counts();
        }
        warn_of_bypassed(&session.gateway, &catalog, inner, &mut shown.plan).await;
        if shows_costs {
            shown.plan.add_costs(&tables, result_width(&inner.plan));
        }
        Ok(answer(&shown, options))
    })
}

/// Marks the searches whose index a shard cannot use. A shard that does not answer is left out.
async fn warn_of_bypassed(
    gateway: &Gateway,
    catalog: &Catalog,
    plan: &PreparedPlan,
    shown: &mut Explain,
) {
    let with_subplans = plan.access.command.as_ref().map(|it| it.tables.clone());
    for oid in with_subplans.unwrap_or_else(|| plan.plan.tables_read()) {
        let Some(table) = catalog.tables.get(&oid).map(|it| &it.descriptor) else { continue };
        for index in &table.indexes {
            if index.vector().is_none() || !shown.searches(&index.name) {
                continue;
            }
            let ask = |shard| async move {
                let client = gateway.store.shard(shard).ok()?;
                let problems = tokio::time::timeout(ANSWER_WAIT, client.vector_problems()).await;
                match problems.ok()?.ok()?.into_iter().find(|it| it.0 == index.storage)?.1 {
                    VectorProblem::Bypassed(why) => {
                        Some(format!("the index on shard {shard} {why}"))
                    }
                    VectorProblem::Scanned(_) => None,
                }
            };
            if let Some(warning) = join_all(table.written_shards().into_iter().map(ask))
                .await
                .into_iter()
                .flatten()
                .next()
            {
                shown.warn_of(&index.name, &warning);
            }
        }
    }
}

/// Explains the statement of EXECUTE or DECLARE, with its own privileges, calls and triggers.
async fn explain_prepared(
    session: &mut Session,
    options: &ExplainOptions,
    prepared: &Prepared,
    parameters: Arc<[Datum]>,
) -> Result<Execution, PgError> {
    let inner = PreparedPlan::of(prepared)?;
    let mut plan = inner.clone();
    let statement = Box::new(Ast::clone(&inner.parsed.ast));
    plan.parsed.ast = Arc::new(Ast::Explain { options: options.clone(), statement });
    plan.plan = Arc::new(Plan::Explain(Box::new(inner.clone())));
    let explained = Arc::new(Prepared {
        plan: Arc::new(plan),
        columns: Some(columns(options.format)),
        ..prepared.clone()
    });
    session.dispatch(&explained, PreparedPlan::of(&explained)?, parameters, false).await
}

/// Returns the cached statistics of some tables with their current row counts. Tools estimate
/// the size of a result by EXPLAIN, so the counts must not wait for a sample.
async fn explained_statistics(
    gateway: &Gateway,
    catalog: &Catalog,
    plan: &PreparedPlan,
    tables: &BTreeSet<Oid>,
) -> Statistics {
    // An estimate from the values of all rows would reveal the hidden ones.
    let shows_values = !plan.access.hides_rows(catalog);
    let store = &gateway.store;
    let tables = tables.iter().filter_map(|oid| catalog.tables.get(oid));
    let statistics = tables.map(|table| async move {
        let table = &table.descriptor;
        let cached = gateway.statistics.for_plan(table, now_micros()).unwrap_or_default();
        let counts = table.written_shards().into_iter().map(|shard| async move {
            Ok::<_, PgError>(store.shard(shard)?.storage_stats(table.storage).await?.rows)
        });
        let n_rows = match tokio::time::timeout(ANSWER_WAIT, try_join_all(counts)).await {
            Ok(Ok(counts)) => counts.iter().sum::<u64>() as f64,
            _ => cached.n_rows,
        };
        let cached = if shows_values { cached } else { Arc::default() };
        (table.storage, Arc::new(TableStatistics { n_rows, ..TableStatistics::clone(&cached) }))
    });
    join_all(statistics.collect::<Vec<_>>()).await.into_iter().collect()
}

async fn explain_query(
    session: &mut Session,
    query: &QueryPlan,
    inner: &PreparedPlan,
    parameters: &[Datum],
    analyze: bool,
    tables: &Statistics,
) -> Result<ExplainedPlan, PgError> {
    let begun = Instant::now();
    let hides_rows = inner.access.hides_rows(&session.catalog());
    if let Some(plan) =
        explain_row_plan(session, query, parameters, analyze, tables, hides_rows).await?
    {
        let execution = analyze.then(|| begun.elapsed());
        return Ok(ExplainedPlan { plan, planning: Duration::ZERO, execution });
    }
    let (plan, execution) = planned(session, query, &inner.parameters, parameters, analyze).await?;
    let planning = begun.elapsed().saturating_sub(execution.unwrap_or_default());
    let mut plan = explain::explain(&plan, analyze);
    if query.search_warning.is_some() || query.is_search() && !plan.has_search() {
        plan.warn_of_sort(query.search_warning.as_deref());
    }
    Ok(ExplainedPlan { plan, planning, execution })
}

/// Adds the searches that run as subplans.
async fn explain_subplans(
    session: &mut Session,
    inner: &PreparedPlan,
    parameters: &[Datum],
    analyze: bool,
    tables: &Statistics,
    plan: &mut Explain,
) -> Result<(), PgError> {
    let hides_rows = inner.access.hides_rows(&session.catalog());
    let subplans = inner.access.command.iter().flat_map(|it| &it.subplans);
    for subplan in Vec::from_iter(subplans.filter(|it| it.query.is_search())) {
        // A search has no effects, so ANALYZE can run it again unless it needs outer values.
        let (search, analyze) = (&subplan.query, analyze && subplan.n_arguments == 0);
        let parameters = &[parameters, &vec![Datum::Null; subplan.n_arguments]].concat();
        match Box::pin(explain_row_plan(session, search, parameters, analyze, tables, hides_rows))
            .await?
        {
            Some(subplan) => plan.add_subplan(subplan),
            None => plan.warn_of_sort(None),
        }
    }
    Ok(())
}

/// Explains a search, or its fallback query if the index cannot answer it.
async fn explain_search(
    session: &mut Session,
    inner: &PreparedPlan,
    search: &SearchPlan,
    parameters: &[Datum],
    analyze: bool,
    tables: &Statistics,
) -> Result<ExplainedPlan, PgError> {
    let begun = Instant::now();
    let prepared = fast_search::prepare(&search.fast, parameters, &session.eval_context())?;
    let planning = begun.elapsed();
    let (running, mut asked) = (Instant::now(), Vec::new());
    let is_answered = prepared.is_some()
        && (!analyze
            || search_rows(session, &search.fast, parameters, &mut asked).await?.is_some());
    let Some(prepared) = prepared.filter(|_| is_answered) else {
        let sorted = spare_query(&session.environment(), &search.sorted, &inner.parameters)?;
        let mut shown = explain_query(session, sorted, inner, parameters, analyze, tables).await?;
        if !sorted.is_search() && !shown.plan.has_search() {
            shown.plan.warn_of_sort(None);
        }
        return Ok(shown);
    };
    let execution = analyze.then(|| running.elapsed());
    let (table, filter) = (&search.fast.table.descriptor, search.fast.filter.as_ref());
    let route = for_scalar(table, filter, &prepared.wanted.parameters, &session.eval_context());
    let engine = VectorEngine::of(table, search.fast.index);
    let effort = session.settings.search_effort(engine, route.scans.len());
    let asked_for = (prepared.wanted.rows, &prepared.wanted.parameters[..]);
    let asked = analyze.then_some(&asked[..]);
    let plan = explain::explain_fast_search(&search.fast, asked_for, route, effort, asked);
    Ok(ExplainedPlan { plan, planning, execution })
}

/// Returns the physical plan. With `run`, executes it first so that its operators have metrics.
async fn planned(
    session: &mut Session,
    query: &QueryPlan,
    types: &[SqlType],
    parameters: &[Datum],
    run: bool,
) -> Result<(Arc<dyn ExecutionPlan>, Option<Duration>), PgError> {
    let query_run = query_run(&session.environment(), session.read_base())?;
    let query = query.with_plan(without_locks(query.bound.plan.clone()).map_err(query_error)?);
    if run && session.routines.code.calls {
        let served = ServedQuery::new(session, &query, types, parameters).await?;
        let begun = Instant::now();
        let plan = served.analyze(session).await?;
        return Ok((plan, Some(begun.elapsed())));
    }
    let plan = physical_plan(&query_run, &query, types, parameters).await?;
    if !run {
        return Ok((plan, None));
    }
    query_run.context.ask_for_reports();
    let begun = Instant::now();
    let mut batches = query_run.stream(plan.clone());
    while let Some(batch) = batches.next().await {
        batch?;
    }
    Ok((plan, Some(begun.elapsed())))
}

/// Explains a statement that finds its row by primary key.
fn explain_key(
    env: &Environment<'_>,
    operation: &str,
    table: &TableDescriptor,
    (key, filtered): (&[ScalarExpr], bool),
    parameters: &[Datum],
) -> Result<Explain, PgError> {
    let predicate = key_predicate(table, key)?;
    let route = for_scalar(table, Some(&predicate), parameters, &env.eval_context());
    let filter = filtered.then_some("on the row");
    Ok(explain::explain_fast(operation, table, &route, filter))
}

/// Explains the parts of a statement in the order in which they run.
async fn explain_parts(
    session: &mut Session,
    plan: &PartsPlan,
    inner: &PreparedPlan,
    parameters: &[Datum],
    tables: &Statistics,
) -> Result<Explain, PgError> {
    let mut parts = Vec::new();
    for part in &plan.parts {
        parts.push(match part {
            PartPlan::Write(write) => {
                explain_write(session, write, inner, parameters, tables).await?
            }
            PartPlan::Query(query) => {
                explain_query(session, query, inner, parameters, false, tables).await?.plan
            }
        });
    }
    Ok(Explain::in_order(parts))
}

async fn explain_write(
    session: &mut Session,
    write: &WritePlan,
    inner: &PreparedPlan,
    parameters: &[Datum],
    tables: &Statistics,
) -> Result<Explain, PgError> {
    let name = &write.bound.table().descriptor.name;
    let stage = match &write.bound {
        BoundWrite::UpdateByKey(it) => {
            let key = (&it.key[..], it.predicate.is_some());
            return explain_key(
                &session.environment(),
                "update",
                &it.table.descriptor,
                key,
                parameters,
            );
        }
        BoundWrite::DeleteByKey(it) => {
            let key = (&it.key[..], it.predicate.is_some());
            return explain_key(
                &session.environment(),
                "delete",
                &it.table.descriptor,
                key,
                parameters,
            );
        }
        BoundWrite::Insert(it) => match &it.source {
            InsertSource::Values(rows) => {
                let detail = format!("{name}, rows={}", rows.len());
                let stage =
                    if crate::write::is_fast(&write.bound) { "FastPath: insert" } else { "Insert" };
                return Ok(Explain::stage(stage, &detail));
            }
            InsertSource::Query { .. } => "Insert",
        },
        BoundWrite::Update(_) => "Update",
        BoundWrite::Delete(_) => "Delete",
        BoundWrite::Merge(_) => "Merge",
    };
    let shown = explain_query(session, write.read()?, inner, parameters, false, tables).await?;
    Ok(shown.plan.below(stage, name))
}

/// Returns the assumed width of a statement's result in bytes.
fn result_width(plan: &Plan) -> f64 {
    let columns: &[OutputColumn] = match plan {
        Plan::FastRow(fast) => &fast.columns,
        Plan::FastSelect(fast) => &fast.columns,
        Plan::FastSearch(search) => &search.fast.columns,
        Plan::Query(query) => &query.columns,
        _ => &[],
    };
    columns.iter().map(|column| type_width(column.ty.ty)).sum()
}

/// Builds `key column = value AND ...` for the router.
fn key_predicate(table: &TableDescriptor, key: &[ScalarExpr]) -> Result<ScalarExpr, PgError> {
    let mut terms = Vec::with_capacity(key.len());
    for (position, value) in table.locating_columns().zip(key) {
        let ty = table.columns[position].ty;
        let equality = registry::resolve_operator("=", Some(ty.ty), ty.ty)
            .map_err(|error| PgError::internal(error.to_string()))?;
        terms.push(ScalarExpr::Call {
            function: equality.signature,
            args: vec![ScalarExpr::Column { position, ty }, value.clone()],
            ty: TypeMod::plain(SqlType::Bool),
        });
    }
    Ok(ScalarExpr::And(terms))
}

/// Returns the result columns of EXPLAIN: lines of text, or one document.
pub(crate) fn columns(format: ExplainFormat) -> Arc<[OutputColumn]> {
    let ty = match format {
        ExplainFormat::Json => SqlType::Json,
        ExplainFormat::Text => SqlType::Text,
    };
    Arc::new([OutputColumn {
        name: "QUERY PLAN".to_owned(),
        ty: TypeMod::plain(ty),
        source: (0, 0),
    }])
}

fn answer(shown: &ExplainedPlan, options: &ExplainOptions) -> Execution {
    let with_summary = options.summary.unwrap_or(options.analyze);
    let detail = Detail { times: options.timing != Some(false), parts: options.verbose };
    let lines = match options.format {
        ExplainFormat::Json => {
            let planning = with_summary.then_some(shown.planning);
            vec![shown.plan.json(detail, planning, shown.execution.filter(|_| with_summary))]
        }
        ExplainFormat::Text => {
            let mut lines = shown.plan.text(detail);
            if with_summary {
                let millis = |time: Duration| time.as_secs_f64() * 1_000.0;
                lines.push(format!("Planning Time: {:.3} ms", millis(shown.planning)));
                lines.extend(
                    shown.execution.map(|time| format!("Execution Time: {:.3} ms", millis(time))),
                );
            }
            lines
        }
    };
    let value = |line: String| match options.format {
        ExplainFormat::Json => Datum::Json(line.into()),
        ExplainFormat::Text => Datum::Text(line.into()),
    };
    let rows: Vec<_> = lines.into_iter().map(|line| vec![value(line)]).collect();
    Execution::Rows {
        columns: columns(options.format),
        rows: RowSource::Rows(rows.into_iter()),
        tag: RowsTag::Word("EXPLAIN"),
    }
}

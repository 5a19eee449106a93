//! Builds the result of a write: its command tag and the RETURNING rows.

use std::{collections::BTreeSet, sync::Arc};

use arrow::record_batch::RecordBatch;
use cortex_errors::PgError;
use cortex_planner::{
    bind::write::Returning,
    operators::{CopyUse, tables_read},
};
use cortex_session_api::statement::{Execution, RowSource, RowsTag};
use cortex_shard_api::{ScalarExpr, ShardId};
use futures::future::try_join_all;

use super::{
    check_option::CheckedRows,
    request::{WriteRun, Written},
};
use crate::{
    plans::plan::QueryPlan,
    read::query::{QueryRun, collect, physical_plan},
    routines::served_rows,
    session::{Session, environment::Environment},
};

/// Returns true if computing the list can fail. The write must then commit after the list is
/// computed, so that an error undoes it.
pub(super) fn can_fail(returning: &Returning) -> bool {
    let is_plain =
        |expr: &ScalarExpr| matches!(expr, ScalarExpr::Column { .. } | ScalarExpr::Literal { .. });
    returning.query.is_some()
        || !returning.checked_views.is_empty()
        || !returning.exprs.iter().all(is_plain)
}

/// Opens snapshots for the subqueries of RETURNING, which must not see the statement's writes.
pub(super) async fn open_returning(
    env: &Environment<'_>,
    returning: Option<&Returning>,
) -> Result<Option<Box<QueryRun>>, PgError> {
    let Some(query) = returning.and_then(|it| it.query.as_ref()) else { return Ok(None) };
    let catalog = env.catalog();
    let tables = tables_read(&query.query.plan);
    let tables = tables.iter().filter_map(|oid| catalog.tables.get(oid));
    let shards: BTreeSet<ShardId> = tables.flat_map(|it| it.descriptor.shards()).collect();
    let run = QueryRun::new(
        env.gateway,
        env.settings,
        Arc::new(env.eval_context()),
        env.reads.read_base(),
        CopyUse::PrimaryOnly,
        (env.reads.readers().clone(), BTreeSet::new()),
    )?
    .with_parts_of(env.reads.command);
    try_join_all(shards.into_iter().map(|shard| run.context.context(shard))).await?;
    Ok(Some(Box::new(run)))
}

/// Runs the query of a list with subqueries over `n_rows` rows.
pub(super) async fn list_batches(
    session: &mut Session,
    subqueries: &QueryRun,
    query: &QueryPlan,
    run: &WriteRun,
    n_rows: usize,
) -> Result<Vec<RecordBatch>, PgError> {
    let (types, parameters) = (&run.types, &run.parameters);
    let batches = match session.routines.code.calls {
        true => served_rows(session, query, types, parameters).await?,
        false => {
            subqueries.stream(Box::pin(physical_plan(subqueries, query, types, parameters)).await?)
        }
    };
    collect(batches, n_rows).await
}

/// Returns the tag and RETURNING's rows. `subqueries` is the result of `open_returning`.
pub(super) async fn answer(
    session: &mut Session,
    verb: &'static str,
    returning: Option<&Returning>,
    run: &WriteRun,
    written: Written,
    subqueries: Option<Box<QueryRun>>,
) -> Result<Execution, PgError> {
    let prefix = if verb == "INSERT" { "INSERT 0" } else { verb };
    let tag_only = || Ok(Execution::Command(format!("{prefix} {}", written.affected)));
    let Some(returning) = returning else { return tag_only() };
    let checked = CheckedRows { returning, run, written: &written.rows };
    let mut rows = written.lists;
    for row in &written.rows[rows.len()..] {
        rows.push(run.project(&returning.exprs, row)?);
    }
    let rows = match returning.query.as_ref().zip(subqueries) {
        None => RowSource::Rows(checked.rows(rows)?.into_iter()),
        Some((query, subqueries)) => {
            let (n_rows, query) = (rows.len(), Box::new(QueryPlan::new(query.over(rows)?)));
            let batches =
                checked.batches(list_batches(session, &subqueries, &query, run, n_rows).await?)?;
            RowSource::Batches(Box::pin(futures::stream::iter(batches.into_iter().map(Ok))))
        }
    };
    if !returning.is_requested {
        return tag_only();
    }
    Ok(Execution::Rows {
        columns: returning.columns.clone(),
        rows,
        tag: RowsTag::Counted(prefix, written.affected),
    })
}

//! Checks new rows against the policies of their table, before they are sent to shards.
//!
//! The check must come first: a unique violation would reveal a row that the policies hide.

use arrow::array::{Array, AsArray};
use cortex_functions::scalar;
use cortex_planner::{bind::write::Returning, query::target::IDENTITY_COLUMNS};
use cortex_shard_api::{Datum, client::Row};

use super::{WriteRun, returning::open_returning};
use crate::{
    error::{PgError, SqlState},
    exec::{
        plans::plan::QueryPlan,
        read::query::{collect, physical_plan},
        session::Session,
    },
};

/// Fails with 42501 if a row violates a policy. The rows have the table's columns by position.
pub(super) async fn check_rows(
    session: &mut Session,
    check: &Returning,
    run: &WriteRun,
    rows: Vec<Row>,
) -> Result<(), PgError> {
    let mut lists = Vec::with_capacity(rows.len());
    for mut row in rows {
        for generated in &run.table.generated {
            row[generated.column] = scalar::evaluate(&generated.expr, &row, &[], &run.eval)?;
        }
        let values =
            check.exprs.iter().map(|it| scalar::evaluate(it, &row, &run.parameters, &run.eval));
        lists.push(values.collect::<Result<Row, _>>()?);
    }
    let violated = match check.query.as_ref().zip(open_returning(session, Some(check)).await?) {
        None => lists
            .iter()
            .find_map(|list| list.iter().position(|it| !matches!(it, Datum::Bool(true)))),
        Some((query, subqueries)) => {
            let (n_rows, query) = (lists.len(), Box::new(QueryPlan::new(query.over(lists)?)));
            let physical =
                Box::pin(physical_plan(&subqueries, &query, &run.types, &run.parameters)).await?;
            let batches = collect(subqueries.stream(physical), n_rows).await?;
            let holds = |column: &dyn Array| {
                column.as_boolean_opt().is_some_and(|it| it.true_count() == it.len())
            };
            batches.iter().find_map(|batch| batch.columns().iter().position(|it| !holds(it)))
        }
    };
    match violated {
        Some(position) => {
            Err(PgError::new(SqlState::INSUFFICIENT_PRIVILEGE, &check.checked_views[position]))
        }
        None => Ok(()),
    }
}

/// Like `check_rows`, for the rows of an UPDATE's query.
pub(super) async fn check_updated(
    session: &mut Session,
    check: &Returning,
    run: &WriteRun,
    found: &[Row],
) -> Result<(), PgError> {
    let rows = found.iter().map(|values| {
        let mut row = vec![Datum::Null; run.table.columns.len()];
        for ((position, _), value) in run.table.live_columns().zip(&values[IDENTITY_COLUMNS..]) {
            row[position] = value.clone();
        }
        row
    });
    check_rows(session, check, run, rows.collect()).await
}

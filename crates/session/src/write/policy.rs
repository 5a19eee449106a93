//! Checks new rows against the policies of their table, before they are sent to shards.
//!
//! The check must come first: a unique violation would reveal a row that the policies hide.

use cortex_errors::{PgError, SqlState};
use cortex_functions::scalar;
use cortex_planner::{
    bind::write::{BoundConflict, Returning},
    query::target::IDENTITY_COLUMNS,
};
use cortex_shard_api::{Datum, ScalarExpr, client::Row};

use super::{
    WriteRun,
    returning::{list_batches, open_returning},
};
use crate::{plans::plan::QueryPlan, read::rows::BatchRows, session::Session};

/// Fails with 42501 if a row violates a policy. The rows have the table's columns by position.
pub(super) async fn check_rows(
    session: &mut Session,
    check: &Returning,
    run: &WriteRun,
    rows: Vec<Row>,
) -> Result<(), PgError> {
    check_assigned(session, check, run, rows, &Vec::from_iter(0..run.table.columns.len())).await
}

/// Like `check_rows`, for rows that keep the stored values of their other columns.
pub(super) async fn check_assigned(
    session: &mut Session,
    check: &Returning,
    run: &WriteRun,
    rows: Vec<Row>,
    assigned: &[usize],
) -> Result<(), PgError> {
    let mut lists = Vec::with_capacity(rows.len());
    for mut row in rows {
        for generated in run.table.generated.iter().filter(|it| it.is_recomputed_by(assigned)) {
            row[generated.column] = scalar::evaluate(&generated.expr, &row, &[], &run.eval)?;
        }
        lists.push(
            crate::routines::evaluate_all(session, &check.exprs, &row, &run.parameters, &run.eval)
                .await?,
        );
    }
    let lists = with_subqueries(session, check, run, lists).await?;
    let violated =
        lists.iter().find_map(|list| list.iter().position(|it| !matches!(it, Datum::Bool(true))));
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
    assigned: &[usize],
) -> Result<(), PgError> {
    let rows = found.iter().map(|values| {
        let mut row = vec![Datum::Null; run.table.columns.len()];
        for ((position, _), value) in run.table.live_columns().zip(&values[IDENTITY_COLUMNS..]) {
            row[position] = value.clone();
        }
        row
    });
    check_assigned(session, check, run, rows.collect(), assigned).await
}

/// Computes a list from its inputs, if it has subqueries. Otherwise the inputs are the list.
async fn with_subqueries(
    session: &mut Session,
    list: &Returning,
    run: &WriteRun,
    inputs: Vec<Row>,
) -> Result<Vec<Row>, PgError> {
    let Some((query, subqueries)) =
        list.query.as_ref().zip(open_returning(&session.environment(), Some(list)).await?)
    else {
        return Ok(inputs);
    };
    let (n_rows, query) = (inputs.len(), Box::new(QueryPlan::new(query.over(inputs)?)));
    let types: Vec<_> = query.columns.iter().map(|column| column.ty.ty).collect();
    let mut lists = Vec::with_capacity(n_rows);
    for batch in list_batches(session, &subqueries, &query, run, n_rows).await? {
        let rows = BatchRows::new(&batch, &types);
        for index in 0..batch.num_rows() {
            lists.push(rows.row(index)?);
        }
    }
    match lists.len() == n_rows {
        true => Ok(lists),
        false => Err(PgError::internal("the check of a policy has lost a row")),
    }
}

/// Returns ON CONFLICT with the values of the policies' subqueries in its predicate.
pub(super) async fn with_values(
    session: &mut Session,
    conflict: &BoundConflict,
    subqueries: &Returning,
    run: &WriteRun,
) -> Result<BoundConflict, PgError> {
    fn substitute(expr: &mut ScalarExpr, first: usize, values: &[Datum]) {
        if let ScalarExpr::Column { position, ty } = *expr
            && let Some(value) = position.checked_sub(first).and_then(|it| values.get(it))
        {
            *expr = ScalarExpr::Literal { value: value.clone(), ty };
        }
        scalar::children_mut(expr).into_iter().for_each(|child| substitute(child, first, values));
    }
    let values = with_subqueries(session, subqueries, run, vec![Vec::new()]).await?.concat();
    let mut conflict = conflict.clone();
    if let BoundConflict::DoUpdate { predicate: Some(predicate), .. } = &mut conflict {
        substitute(predicate, 2 * run.table.columns.len(), &values);
    }
    Ok(conflict)
}

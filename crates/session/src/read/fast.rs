//! The fast path for reads: returns one row by primary key, or a row of plain values, without
//! DataFusion or Arrow.

use std::sync::Arc;

use cortex_errors::PgError;
use cortex_functions::{scalar, session::EvalContext};
use cortex_planner::bind::fast::{FastRow, FastSelect};
use cortex_session_api::statement::{Execution, RowSource, RowsTag};
use cortex_shard_api::{
    Datum, ScalarExpr,
    client::{GetRequest, Key, Row, StoredRow},
    descriptor::{Placement, TableDescriptor},
    key,
    row::{
        self,
        apart::{self, SkippedColumns},
    },
};

use super::{
    copies::{nearest_copy, nearest_copy_without},
    partial::get_from_copies,
};
use crate::session::{Session, environment::Environment};

pub(crate) fn run_fast_row(
    env: &Environment<'_>,
    fast: &FastRow,
    parameters: &[Datum],
) -> Result<Execution, PgError> {
    env.gateway.counters.count_fast_statement();
    let eval = env.eval_context();
    let values = fast.projection.iter().map(|it| scalar::evaluate(it, &[], parameters, &eval));
    let row = values.collect::<Result<Row, _>>()?;
    Ok(Execution::Rows {
        columns: fast.columns.clone(),
        rows: RowSource::Rows(vec![row].into_iter()),
        tag: RowsTag::Select,
    })
}

pub(crate) async fn run_fast_select(
    session: &mut Session,
    fast: &FastSelect,
    parameters: &[Datum],
) -> Result<Execution, PgError> {
    session.gateway.counters.count_fast_statement();
    let eval = session.eval_context();
    let table = &fast.table.descriptor;
    let rows = match primary_key(&fast.key, parameters, &eval, table)? {
        Some(key) => get_row(session, fast, key, parameters, &eval).await?,
        None => Vec::new(),
    };
    let rows = match fast.asks_existence {
        true => vec![vec![Datum::Bool(!rows.is_empty())]],
        false => rows,
    };
    Ok(Execution::Rows {
        columns: fast.columns.clone(),
        rows: RowSource::Rows(rows.into_iter()),
        tag: RowsTag::Select,
    })
}

async fn get_row(
    session: &mut Session,
    fast: &FastSelect,
    key: Key,
    parameters: &[Datum],
    eval: &EvalContext,
) -> Result<Vec<Row>, PgError> {
    let table = &fast.table.descriptor;
    let shard = match &table.placement {
        Placement::Home(shard) => *shard,
        Placement::Reference(_) | Placement::Hash { .. } | Placement::Range { .. } => {
            key::shard_of_key(table, &key)
        }
    };
    let skipped = SkippedColumns::ALL.except_inputs(fast.projection.iter().chain(&fast.predicate));
    let mut request = GetRequest {
        context: session.reads().unchecked_read_base(),
        table: table.clone(),
        keys: vec![key],
    };
    request.context.skipped_columns = skipped;
    // Only a reference table can be read from another shard.
    let again = table.primary_copy().map(|_| request.clone());
    if again.is_none() {
        session.functions.note_shard(shard);
    } else if let Some(copy) = Box::pin(nearest_copy(&session.reads(), table)).await
        // The primary copy reports any error that is not the copy's own.
        && let Ok(found) = session.readers().get(copy)?.get(request.clone()).await
    {
        return projected(fast, found, skipped, parameters, eval);
    }
    let found = match session.readers().get(shard)?.get(request).await {
        Ok(found) => found,
        Err(error) => {
            let error = PgError::from(error);
            let Some(request) = again else { return Err(error) };
            if error.down.is_some()
                && let Some(copy) =
                    Box::pin(nearest_copy_without(&session.reads(), table, error.down)).await
                && let Ok(found) = session.readers().get(copy)?.get(request.clone()).await
            {
                return projected(fast, found, skipped, parameters, eval);
            }
            get_from_copies(session, request, &error).await?.ok_or(error)?
        }
    };
    projected(fast, found, skipped, parameters, eval)
}

fn projected(
    fast: &FastSelect,
    found: Vec<Option<StoredRow>>,
    skipped: SkippedColumns,
    parameters: &[Datum],
    eval: &EvalContext,
) -> Result<Vec<Row>, PgError> {
    let table = &fast.table.descriptor;
    let Some(Some(stored)) = found.into_iter().next() else { return Ok(Vec::new()) };
    if let (Some(columns), None) = (&fast.plain_columns, &fast.predicate) {
        return Ok(vec![row::decode_columns(table, &stored.value, columns)?]);
    }
    let full = apart::decode(table, &stored.value, skipped)?;
    if let Some(predicate) = &fast.predicate
        && !scalar::holds(predicate, &full, parameters, eval)?
    {
        return Ok(Vec::new());
    }
    let values = fast.projection.iter().map(|it| scalar::evaluate(it, &full, parameters, eval));
    Ok(vec![values.collect::<Result<Row, _>>()?])
}

/// Evaluates primary key expressions to a row key. Returns `None` if one is NULL, which matches no
/// row.
pub(crate) fn primary_key(
    exprs: &[ScalarExpr],
    parameters: &[Datum],
    eval: &EvalContext,
    table: &Arc<TableDescriptor>,
) -> Result<Option<Key>, PgError> {
    let mut values = Vec::with_capacity(exprs.len());
    for expr in exprs {
        let value = match expr {
            ScalarExpr::Parameter { index, .. } => {
                parameters.get(*index).cloned().unwrap_or_default()
            }
            ScalarExpr::Literal { value, .. } => value.clone(),
            other => scalar::evaluate(other, &[], parameters, eval)?,
        };
        if matches!(value, Datum::Null) {
            return Ok(None);
        }
        values.push(value);
    }
    Ok(Some(key::row_key_from_primary_key(table, &values)))
}

/// Runs a SELECT without FROM that calls the user's functions, or `nextval`.
pub(crate) async fn run_calling_row(
    session: &mut Session,
    fast: &FastRow,
    parameters: &[Datum],
) -> Result<Execution, PgError> {
    let eval = session.eval_context();
    let row =
        crate::routines::evaluate_all(session, &fast.projection, &[], parameters, &eval).await?;
    Ok(Execution::Rows {
        columns: fast.columns.clone(),
        rows: RowSource::Rows(vec![row].into_iter()),
        tag: RowsTag::Select,
    })
}

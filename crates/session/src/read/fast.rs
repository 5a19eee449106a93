//! The fast path for reads: returns one row by primary key, or a row of plain values, without
//! DataFusion or Arrow.

use std::sync::Arc;

use cortex_errors::PgError;
use cortex_functions::{scalar, session::EvalContext};
use cortex_planner::{
    bind::fast::{FastRow, FastSelect},
    catalog::{Table, family::Member},
    route::partitions::member_of_row,
};
use cortex_session_api::statement::{Execution, RowSource, RowsTag};
use cortex_shard_api::{
    Datum, ScalarExpr, ShardId,
    client::{GetRequest, Key, Row, StoredRow},
    cross_shard::partial_row,
    descriptor::TableDescriptor,
    key,
    row::{
        self,
        apart::{self, SkippedColumns},
    },
};

use super::{copies::nearest_copy, partial::get_from_copies};
use crate::session::{Session, environment::Environment, reads::Reads};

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
    let found = match locate(&fast.key, parameters, &eval, &fast.table)? {
        Some((_, key)) => {
            let table = fast.table.storing(&key);
            let shard = key::shard_of_key(table, &key);
            let request = get_request(&session.reads(), fast, key);
            if table.primary_copy().is_some() {
                Box::pin(get_reference(session, shard, request)).await?
            } else {
                session.functions.note_shard(shard);
                session.readers().get(shard)?.get(request).await?
            }
        }
        None => Vec::new(),
    };
    let rows = projected(fast, found.into_iter().flatten().next(), parameters, &eval)?;
    Ok(Execution::Rows {
        columns: fast.columns.clone(),
        rows: RowSource::Rows(rows.into_iter()),
        tag: RowsTag::Select,
    })
}

fn unread_columns(fast: &FastSelect) -> SkippedColumns {
    SkippedColumns::ALL.except_inputs(fast.projection.iter().chain(&fast.predicate))
}

/// Returns the partition with this key, if its columns have other positions than those of the root.
fn reordered_member<'f>(fast: &'f FastSelect, key: &[u8]) -> Option<&'f Member> {
    Some(fast.table.family.as_ref()?.storing(key)).filter(|it| !it.is_aligned())
}

pub(super) fn get_request(reads: &Reads<'_>, fast: &FastSelect, key: Key) -> GetRequest {
    let mut context = reads.unchecked_read_base();
    if reordered_member(fast, &key).is_none() {
        context.skipped_columns = unread_columns(fast);
    }
    GetRequest { context, table: fast.table.storing(&key).clone(), keys: vec![key] }
}

/// Reads a reference table on the nearest shard that answers.
async fn get_reference(
    session: &mut Session,
    primary: ShardId,
    request: GetRequest,
) -> Result<Vec<Option<StoredRow>>, PgError> {
    let (mut failed, mut outage) = (Vec::new(), None);
    loop {
        let copy = nearest_copy(&session.reads(), &request.table, &failed).await;
        if let Some(error) = outage.take_if(|_| copy.is_none()) {
            return get_from_copies(session, request, &error).await?.ok_or(error);
        }
        let shard = copy.unwrap_or(primary);
        match session.readers().get(shard)?.get(request.clone()).await.map_err(PgError::from) {
            // The primary copy reports any error that is not this copy's own.
            Err(_) if shard != primary => {}
            Err(error) if error.down.is_some() => outage = Some(error),
            result => return result,
        }
        failed.push(shard);
    }
}

/// Returns the statement's result for the row that has its key.
pub(super) fn projected(
    fast: &FastSelect,
    found: Option<StoredRow>,
    parameters: &[Datum],
    eval: &EvalContext,
) -> Result<Vec<Row>, PgError> {
    let rows = found.map_or(Ok(Vec::new()), |it| selected(fast, &it, parameters, eval))?;
    Ok(if fast.asks_existence { vec![vec![Datum::Bool(!rows.is_empty())]] } else { rows })
}

fn selected(
    fast: &FastSelect,
    stored: &StoredRow,
    parameters: &[Datum],
    eval: &EvalContext,
) -> Result<Vec<Row>, PgError> {
    let (table, member) = (fast.table.storing(&stored.key), reordered_member(fast, &stored.key));
    if let (Some(columns), None, None) = (&fast.plain_columns, &fast.predicate, member) {
        return Ok(vec![row::decode_columns(table, &stored.value, columns)?]);
    }
    let full = match member {
        Some(member) => member.root_row(&row::decode(table, &stored.value)?),
        None => apart::decode(table, &stored.value, unread_columns(fast))?,
    };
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
    Ok(key_values(exprs, parameters, eval)?.map(|it| key::row_key_from_primary_key(table, &it)))
}

/// Like `primary_key`, for a table that may be partitioned. Also returns the position of the member.
/// A key without a partition leads to an empty table, whose shard rejects outdated partitions.
pub(crate) fn locate(
    exprs: &[ScalarExpr],
    parameters: &[Datum],
    eval: &EvalContext,
    table: &Table,
) -> Result<Option<(usize, Key)>, PgError> {
    let Some(values) = key_values(exprs, parameters, eval)? else { return Ok(None) };
    let (mut member, mut own) = (0, &table.descriptor);
    if let Some(family) = &table.family {
        let row = partial_row(own, &Vec::from_iter(own.locating_columns()), &values);
        member = member_of_row(family, &row, eval)?;
        own = &family.members[member].table.descriptor;
    }
    Ok(Some((member, key::row_key_from_primary_key(own, &values))))
}

fn key_values(
    exprs: &[ScalarExpr],
    parameters: &[Datum],
    eval: &EvalContext,
) -> Result<Option<Row>, PgError> {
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
    Ok(Some(values))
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

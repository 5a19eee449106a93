//! The fast path for searches: returns the nearest rows from a vector index, without DataFusion or
//! Arrow.
//!
//! If the index cannot answer alone, the statement runs as a query that sorts all matching rows.
//! This applies to rows without a vector, a LIMIT above the index's maximum, and a shard that is
//! down and may be skipped.
//!
//! `planner::bind::fast_search` recognizes these statements. `planner::operators::nearest` decides
//! how many rows to request from each shard.

use std::{cmp::Ordering, sync::Arc};

use cortex_errors::PgError;
use cortex_functions::{scalar, session::EvalContext};
use cortex_planner::{
    bind::fast_search::{FastSearch, FurtherKey},
    catalog::family::Family,
    operators::nearest::{self, Asked, Found, Nearest, Wanted},
    route,
};
use cortex_row_executor::search::Reached;
use cortex_session_api::statement::{Execution, RowSource, RowsTag};
use cortex_shard_api::{
    Datum, ScalarExpr, ShardId, SqlType, TableDescriptor, ValueError,
    client::{RequestContext, Row},
    key::row_key_header,
    row::{self, apart::SkippedColumns},
    vector::{NearestRequest, NearestSearch, Neighbor, SearchEffort, VectorEngine},
};

use super::{
    partition_search::{PartitionSearch, find_in_partitions},
    query::{cut_short, run_query},
};
use crate::{
    plans::{plan::SearchPlan, prepare::spare_query},
    session::{Session, reads::Reads},
};

/// A search request with its parameter values applied.
pub(crate) struct Search {
    pub wanted: Wanted,
    pub offset: usize,
}

pub(crate) async fn run_fast_search(
    session: &mut Session,
    search: &SearchPlan,
    types: &[SqlType],
    parameters: &[Datum],
) -> Result<Execution, PgError> {
    match search_rows(session, &search.fast, parameters, &mut Vec::new()).await? {
        Some(rows) => {
            session.gateway.counters.count_fast_statement();
            Ok(Execution::Rows {
                columns: search.fast.columns.clone(),
                rows: RowSource::Rows(rows.into_iter()),
                tag: RowsTag::Select,
            })
        }
        None => {
            let table = &search.fast.table.descriptor;
            if table.indexes[search.fast.index].vector().is_some() {
                session.gateway.monitoring.note_sorted_search(table.oid);
            }
            let sorted = spare_query(&session.environment(), &search.sorted, types)?;
            run_query(session, sorted, types, parameters).await
        }
    }
}

/// Returns the statement's rows, or `None` if the index cannot return all of them. Adds the
/// shards' metrics to `asked`.
pub(crate) async fn search_rows(
    session: &mut Session,
    fast: &FastSearch,
    parameters: &[Datum],
    asked: &mut Vec<Asked>,
) -> Result<Option<Vec<Row>>, PgError> {
    let eval = session.eval_context();
    let Some(search) = prepare(fast, parameters, &eval)? else { return Ok(None) };
    let found = match &fast.table.family {
        Some(family) => {
            let reads = session.reads();
            Box::pin(find_in_family(&reads, (fast, family), &search.wanted, &eval, asked)).await
        }
        None => find(&session.reads(), fast, &search.wanted, asked).await,
    };
    let mut found = match found {
        Ok(found) => found,
        // The fallback query skips the shards that are down and sends a notice.
        Err(error) if error.down.is_some() && session.settings.allows_partial_reads() => {
            return Ok(None);
        }
        Err(error) => return Err(error),
    };
    let rows = match found.pop() {
        Some(Found::Rows(rows)) => rows,
        Some(Found::CutShort { rows, wanted }) => {
            session.notices.extend([cut_short(rows.len(), wanted)]);
            rows
        }
        Some(Found::Unknown) | None => return Ok(None),
    };
    let Search { wanted, offset } = &search;
    Ok(Some(output(fast, rows, (*offset, wanted.rows), &wanted.parameters, parameters, &eval)?))
}

fn nearest_of(fast: &FastSearch) -> Nearest<'_> {
    Nearest {
        index: fast.index,
        filter: fast.filter.as_ref(),
        with_ties: fast.needs_ties(),
        may_lack_vector: fast.may_lack_vector,
        key_header: row_key_header(&fast.table.descriptor),
    }
}

fn search_context(
    reads: &Reads<'_>,
    skipped_columns: SkippedColumns,
    wanted: &Wanted,
) -> RequestContext {
    let mut context = RequestContext { skipped_columns, ..reads.read_base() };
    context.rekey_check.take_if(|_| wanted.shards.len() == 1);
    context
}

async fn find(
    reads: &Reads<'_>,
    fast: &FastSearch,
    wanted: &Wanted,
    asked: &mut Vec<Asked>,
) -> Result<Vec<Found>, PgError> {
    let nearest = nearest_of(fast);
    let engine = VectorEngine::of(&fast.table.descriptor, fast.index);
    let effort = |shards: usize| reads.settings.search_effort(engine, shards);
    let skipped = SkippedColumns::ALL.except(fast.read.iter().copied());
    find_nearest(reads, (&fast.table.descriptor, skipped), nearest, wanted, &effort, asked).await
}

async fn find_in_family(
    reads: &Reads<'_>,
    (fast, family): (&FastSearch, &Family),
    wanted: &Wanted,
    eval: &EvalContext,
    asked: &mut Vec<Asked>,
) -> Result<Vec<Found>, PgError> {
    let (context, mut reached) =
        (search_context(reads, SkippedColumns::ALL, wanted), Reached::new());
    for shard in &wanted.shards {
        reached.insert(*shard, (reads.readers().get(*shard)?, context.clone()));
    }
    let (table, nearest, read) = (&*fast.table, nearest_of(fast), &fast.read[..]);
    let search = PartitionSearch { table, family, nearest, wanted, read, reached: &reached };
    Ok(find_in_partitions(search, (reads.settings, &reads.gateway.centroids), eval, asked).await?)
}

/// Sends the search to the replicas that the running statement reads from.
pub(crate) async fn find_nearest(
    reads: &Reads<'_>,
    (table, skipped): (&Arc<TableDescriptor>, SkippedColumns),
    nearest: Nearest<'_>,
    wanted: &Wanted,
    effort: &(dyn Fn(usize) -> SearchEffort + Send + Sync),
    asked: &mut Vec<Asked>,
) -> Result<Vec<Found>, PgError> {
    let (context, shards) = (search_context(reads, skipped, wanted), reads.readers());
    let ask = |shard: ShardId, search: NearestSearch| {
        let (context, table) = (context.clone(), table.clone());
        async move {
            let request = NearestRequest { context, table, search };
            Ok::<_, PgError>(shards.get(shard)?.nearest(request).await?)
        }
    };
    nearest::find_ranked(
        nearest,
        std::slice::from_ref(wanted),
        Some((&*reads.gateway.centroids, table)),
        effort,
        ask,
        asked,
    )
    .await
}

/// Builds the request and selects its shards. Returns `None` if no index applies.
pub(crate) fn prepare(
    fast: &FastSearch,
    parameters: &[Datum],
    eval: &EvalContext,
) -> Result<Option<Search>, PgError> {
    let constant = |expr: &ScalarExpr| scalar::evaluate(expr, &[], parameters, eval);
    let Some(searched) = fast.table.descriptor.indexes.get(fast.index) else {
        return Ok(None);
    };
    let vector = match &fast.vector {
        // Avoid copying the parameter.
        ScalarExpr::Parameter { index, .. } => {
            parameters.get(*index).and_then(|vector| nearest::target_in(vector, searched))
        }
        other => nearest::target_in(&constant(other)?, searched),
    };
    let offset = fast.offset.as_ref().map(constant).transpose()?.unwrap_or_default();
    let rows = nearest::rows_wanted(&constant(&fast.limit)?, &offset);
    // An expression that fails here may never be evaluated in a row-by-row scan.
    let own: Result<Arc<[Datum]>, ValueError> = fast.parameters.iter().map(constant).collect();
    let (Some(vector), Some(rows), Ok(own)) = (vector, rows, own) else { return Ok(None) };
    let Ok(distance_max) = nearest::distance_limit(fast.distance_max.as_ref(), &own, eval) else {
        return Ok(None);
    };
    let shards = route::shards_for_scalar(&fast.table.descriptor, fast.filter.as_ref(), &own, eval);
    let offset = if let Datum::Int8(offset) = offset { offset.unsigned_abs() as usize } else { 0 };
    let wanted = Wanted { vector, rows, parameters: own, distance_max, shards };
    Ok(Some(Search { wanted, offset }))
}

/// A result row with the sort keys that break ties in distance.
struct Keyed {
    row: Row,
    keys: Vec<Datum>,
}

/// Evaluates the select list for the rows from `from` to `to` in the statement's order. `own` are
/// the search's parameters, and `parameters` the statement's.
fn output(
    fast: &FastSearch,
    found: Vec<Neighbor>,
    (from, to): (usize, usize),
    own: &[Datum],
    parameters: &[Datum],
    eval: &EvalContext,
) -> Result<Vec<Row>, PgError> {
    let mut inside = Vec::with_capacity(found.len());
    for neighbor in found {
        if nearest::is_inside(fast.radius.as_ref(), neighbor.distance, own, eval)? {
            inside.push(neighbor);
        }
    }
    let evaluate = |expr: &ScalarExpr, row: &Row| scalar::evaluate(expr, row, parameters, eval);
    let read = |neighbor: &Neighbor| -> Result<Row, ValueError> {
        let mut row = row::decode_columns(&fast.table.descriptor, &neighbor.row.value, &fast.read)?;
        row.insert(0, Datum::Float8(neighbor.distance));
        Ok(row)
    };
    let project = |row: &Row| -> Result<Row, ValueError> {
        fast.projection.iter().map(|expr| evaluate(expr, row)).collect()
    };
    if fast.further_keys.is_empty() {
        let shown = inside.iter().take(to).skip(from);
        return Ok(shown.map(|it| project(&read(it)?)).collect::<Result<_, _>>()?);
    }
    let mut keyed = Vec::with_capacity(inside.len());
    for neighbor in &inside {
        let row = read(neighbor)?;
        let keys = fast.further_keys.iter().map(|key| evaluate(&key.expr, &row));
        keyed.push(Keyed { keys: keys.collect::<Result<_, _>>()?, row });
    }
    // The rows are already sorted, except for ties in distance.
    keyed.sort_by(|left, right| {
        let distances = (&left.row[0], &right.row[0]);
        scalar::compare(distances.0, distances.1, SqlType::Float8)
            .then_with(|| by_keys(&fast.further_keys, &left.keys, &right.keys))
    });
    let shown = keyed.iter().take(to).skip(from);
    Ok(shown.map(|it| project(&it.row)).collect::<Result<_, _>>()?)
}

fn by_keys(keys: &[FurtherKey], left: &[Datum], right: &[Datum]) -> Ordering {
    let compare = |((key, left), right): ((&FurtherKey, &Datum), &Datum)| match (
        left.is_null(),
        right.is_null(),
    ) {
        (true, true) => Ordering::Equal,
        (true, false) if key.nulls_first => Ordering::Less,
        (true, false) => Ordering::Greater,
        (false, true) if key.nulls_first => Ordering::Greater,
        (false, true) => Ordering::Less,
        (false, false) if key.ascending => scalar::compare(left, right, key.ty),
        (false, false) => scalar::compare(right, left, key.ty),
    };
    let mut orders = keys.iter().zip(left).zip(right).map(compare);
    orders.find(|order| order.is_ne()).unwrap_or(Ordering::Equal)
}

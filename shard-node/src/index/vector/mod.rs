//! Nearest-neighbor search and the vector indexes that speed it up.
//!
//! An index is derived entirely from the rows: it is not logged, and writers do no work for it. The
//! shard builds it from a state of the table and then follows the changes that the sequencer
//! applies. A search is correct at any time; only its duration varies.
//!
//! ```text
//!  sequencer ──keys of changed rows──► delta ◄──reads the same rows itself── search ──► graph (crate vector-index)
//!  (feed)                                │                                     │  ▲
//!                                        ▼                                     ▼  │ numbers that match a filter
//!  worker (upkeep) ──reads rows, links them──► contents: graph over numbers  +  rows: number ↔ key, columns for filters
//! ```
//!
//! A search scans all rows exactly while there is no index, while the index lags too far, and for
//! readers older than the index. Graphs and lists are in the crate `vector-index`, and distances
//! are in the crate `functions`.

mod rows;

mod search;

mod distance;

mod exact;

mod indexed;

mod index;

mod descriptor;

mod contents;

mod null_vectors;

mod engine;

mod selection;

mod index_ranges;

mod delta;

mod extract;
mod feed;

mod append;

mod link;

mod centroids;

mod rebuild;

mod upkeep;

mod saved;

mod memory;

mod workers;

mod turn;

mod registry;

use std::{
    sync::{Arc, atomic::Ordering},
    time::{Duration, Instant},
};

use cortex_shard_api::{
    ShardError, StorageId, TableDescriptor,
    client::{RequestContext, WriteOp, WriteRequest},
    vector::{
        NEAREST_QUERIES_MAX, NEAREST_ROWS_MAX, NearestRows, NearestSearch, SearchStatistics,
        VectorIndexSpec, VectorIndexStatus,
    },
};

use self::{index::Index, indexed::Indexed, search::Search};
use super::{StopOnDrop, best, needed};
use crate::{shard::Shard, txn::snapshot::ReadView, write::eval_context};

pub(crate) use centroids::share_centroids;
pub(crate) use registry::VectorIndexes;

/// Maximum time that a batch of a bulk load waits for the indexes. An index that is being built
/// from many other rows takes longer, and searches are correct without it.
const KEEP_UP_MAX: Duration = Duration::from_secs(1);
const KEEP_UP_STEP: Duration = Duration::from_millis(2);

/// Searches compare all unlinked entries, so loads wait beyond this many. That costs a search a few
/// milliseconds. Tests use a small value.
const BACKLOG_MAX: usize = if cfg!(test) { 3_000 } else { 40_000 };

/// The same for an IVF index, which reads these entries from disk.
const LISTS_BACKLOG_MAX: usize = 3_000;

/// An insert of fewer rows is no load, and never waits.
const LOAD_ROWS_MIN: usize = 64;

/// A load waits at most this long for each of its rows, which is more than linking takes.
const WAIT_PER_ROW: Duration = Duration::from_millis(2);

/// A search waits at most this long for each row of a loading index, about twice the time of a
/// scan with an empty cache.
const LOAD_WAIT_PER_ROW: Duration = Duration::from_micros(15);

/// A scan of fewer rows is about as fast as the index, and is not reported.
const REPORTED_ROWS_MIN: u64 = 1_000;

/// Answers `nearest` for a vector index.
pub(super) async fn nearest(
    shard: &Shard,
    (context, view): (&RequestContext, ReadView),
    table: Arc<TableDescriptor>,
    asked: NearestSearch,
) -> Result<Vec<NearestRows>, ShardError> {
    let spec = spec_of(shard, &table, asked.index)?;
    let inputs = asked.filter.iter().chain([&spec.vector]);
    let view = view.skipping(context.skipped_columns.except_inputs(inputs));
    check(&asked)?;
    let index = if asked.effort.exact { None } else { index_of(shard, &table, asked.index) };
    let eval = eval_context(context);
    let _stop = StopOnDrop(eval.stop.clone());
    let search = Search::new(shard.core.id, table, spec, asked, eval)?;
    let indexed = match &index {
        Some(index) => {
            await_load(shard, index).await;
            Indexed::new(index, &search.table, &view)?
        }
        None => None,
    };
    let answer = match indexed {
        Some(indexed) if indexed.is_quick(&search) => Ok(indexed.nearest(&search, &view)),
        Some(indexed) => crate::blocking(move || indexed.nearest(&search, &view)).await,
        None => crate::blocking(move || compare_all(&search, &view)).await,
    };
    let answer = answer.map_err(|_| shard.stopped())??;
    let has_scanned = |it: &NearestRows| {
        it.statistics.strategy == exact::STRATEGY && it.statistics.candidates >= REPORTED_ROWS_MIN
    };
    if let Some(index) = index
        && answer.iter().any(has_scanned)
    {
        *index.scanned_at.lock() = Some(Instant::now());
    }
    Ok(answer)
}

/// Waits while a saved index is loaded, which is cheaper than one scan of its table.
async fn await_load(shard: &Shard, index: &Index) {
    if index.built.load().is_none() && saved::size(&shard.core, index).is_some() {
        let n_rows = shard.core.counters.lock().get(index.id.table).rows;
        let until = Instant::now() + LOAD_WAIT_PER_ROW.mul_f64(n_rows as f64);
        wait_while(until, || index.built.load().is_none() && index.is_lagging()).await;
    }
}

async fn wait_while(until: Instant, holds: impl Fn() -> bool) {
    while holds() && Instant::now() < until {
        Box::pin(tokio::time::sleep(KEEP_UP_STEP)).await;
    }
}

/// Answers `vector_index`.
pub(crate) async fn status(
    shard: &Shard,
    table: &Arc<TableDescriptor>,
    index: usize,
) -> Result<VectorIndexStatus, ShardError> {
    spec_of(shard, table, index)?;
    let rows_total = shard.core.counters.lock().get(table.storage).rows;
    match index_of(shard, table, index) {
        Some(index) => index.status(rows_total),
        None => Err(ShardError::StaleEpoch { shard: shard.core.id, current: table.epoch() }),
    }
}

/// Answers `rebuild_vector_index`.
pub(crate) async fn rebuild(shard: &Shard, storage: StorageId) -> Result<(), ShardError> {
    for index in shard.core.vectors.find(|it| it.index == storage) {
        index.request_rebuild(&shard.core).await.map_err(|_| shard.stopped())??;
    }
    Ok(())
}

/// Delays a client's load while it would slow down the searches of its table. A statement with a
/// timeout does not wait, because it could fail for that reason alone.
pub(crate) async fn throttle(shard: &Shard, request: &WriteRequest) -> Result<(), ShardError> {
    let WriteOp::Insert { rows, .. } = &request.op else { return Ok(()) };
    if rows.len() < LOAD_ROWS_MIN || request.context.timeout.is_some() {
        return Ok(());
    }
    let is_full = |index: &Arc<Index>| {
        index.is_in_use()
            && index.is_lagging()
            && index.built.load().as_deref().is_some_and(|it| {
                let most = it.contents.engine.lists().map_or(BACKLOG_MAX, |_| LISTS_BACKLOG_MAX);
                it.is_complete.load(Ordering::Relaxed) && index.backlog(it) > most
            })
    };
    let indexes = shard.core.vectors.find(|it| it.table == request.table.storage);
    if !indexes.iter().any(is_full) {
        return Ok(());
    }
    let until = Instant::now() + WAIT_PER_ROW * rows.len() as u32;
    Box::pin(request.context.until_canceled(wait_while(until, || indexes.iter().any(is_full))))
        .await
}

/// Throttles a shard move: starts the tables' indexes, and waits until they have most of the rows or
/// a timeout passes. So rows arrive no faster than they are linked, and are indexed when the load
/// ends.
pub(crate) async fn keep_up(shard: &Shard, tables: &[Arc<TableDescriptor>]) {
    let positions = |table: &Arc<TableDescriptor>| {
        let (table, n_indexes) = (table.clone(), table.indexes.len());
        (0..n_indexes).map(move |position| (table.clone(), position))
    };
    let all = tables.iter().flat_map(positions);
    let indexes: Vec<_> =
        all.filter_map(|(table, position)| index_of(shard, &table, position)).collect();
    wait_while(Instant::now() + KEEP_UP_MAX, || indexes.iter().any(|index| index.is_lagging()))
        .await;
}

/// Returns the index, and starts building it if it does not exist. Returns `None` if it is dropped.
fn index_of(shard: &Shard, table: &Arc<TableDescriptor>, position: usize) -> Option<Arc<Index>> {
    let is_dropped = |storage| shard.is_dropped(storage);
    shard.core.vectors.get(&shard.core, table, position, is_dropped)
}

fn spec_of(
    shard: &Shard,
    table: &TableDescriptor,
    position: usize,
) -> Result<Arc<VectorIndexSpec>, ShardError> {
    let spec = table.indexes.get(position).and_then(|index| index.vector());
    spec.cloned().ok_or_else(|| ShardError::Internal {
        shard: shard.core.id,
        what: format!("table {} has no vector index {position}", table.qualified_name()),
    })
}

fn check(asked: &NearestSearch) -> Result<(), ShardError> {
    let limit = |what: &str, limit: usize| {
        Err(ShardError::LimitExceeded { what: what.to_owned(), limit: limit.to_string() })
    };
    if asked.queries.len() > NEAREST_QUERIES_MAX {
        return limit("number of query vectors in one request", NEAREST_QUERIES_MAX);
    }
    if asked.queries.iter().any(|query| query.k > NEAREST_ROWS_MAX) {
        return limit("number of nearest rows requested", NEAREST_ROWS_MAX);
    }
    Ok(())
}

/// Compares all rows with all queries.
fn compare_all(search: &Search, view: &ReadView) -> Result<Vec<NearestRows>, ShardError> {
    let started = Instant::now();
    let mut found = search.found();
    let n_queries = search.asked.queries.len();
    let candidates = exact::scan(search, view, 0..n_queries, &mut found)?;
    // Each query's part of the time: the rows were read once.
    let nanos = started.elapsed().as_nanos() as u64 / n_queries.max(1) as u64;
    let statistics = |(passed, lacks_vector): (&u64, &bool)| SearchStatistics {
        strategy: exact::STRATEGY.to_owned(),
        candidates,
        passed: *passed,
        nanos,
        is_cut_short: false,
        is_complete: !lacks_vector,
        corpus: None,
        shares_centroids: false,
    };
    let statistics = found.passed.iter().zip(&found.lacks_vector).map(statistics).collect();
    Ok(found.finish(statistics))
}

//! Runs a nearest-neighbor search across shards and merges the results.
//!
//! ```text
//!   query vector ──► shard 1: its nearest ──┐
//!                ──► shard 2: its nearest ──┼──► by (distance, row key), the first k
//!                ──► shard 3: its nearest ──┘
//! ```
//!
//! Each row costs a read, so a shard is first asked only for its share of the rows. A shard that
//! may have more of the nearest rows is queried again.
//!
//! The fast path (one query vector) and `VectorTopKExec` (possibly many) both use this module. A
//! shard receives one request for all of its queries. `bind::search` recognizes searches, and
//! `shard_node::index::vector` runs them in a shard.

use std::{collections::BTreeMap, future::Future, sync::Arc};

use cortex_functions::{scalar, session::EvalContext};
use cortex_shard_api::{
    Datum, ScalarExpr, ShardId, TableDescriptor, ValueError, ValueErrorKind,
    centroids::{LISTS_STRATEGY, RankedLists},
    descriptor::IndexDescriptor,
    vector::{
        NEAREST_QUERIES_MAX, NEAREST_ROWS_MAX, NearestQuery, NearestRows, NearestSearch, Neighbor,
        SearchEffort, SearchStatistics, VectorIndexSpec,
    },
};
use futures::future::try_join_all;

#[cfg(test)]
mod tests;

/// Extra rows requested to detect ties with the last row. Ties are either few or a repeated vector.
const TIES_AHEAD: usize = 2;

/// Factor by which the request grows for a shard that may have more ties.
const GROWTH: usize = 4;

/// The properties that all query vectors of a search share.
#[derive(Clone, Copy, Debug)]
pub struct Nearest<'a> {
    /// Position in the table's indexes.
    pub index: usize,
    pub filter: Option<&'a ScalarExpr>,
    /// True if all rows tied with the last one are needed, because further keys and then the
    /// primary key order them. Otherwise the index returns any of the tied rows.
    pub with_ties: bool,
    /// True if rows without a vector may follow the rows from the index.
    pub may_lack_vector: bool,
    /// Length in bytes of the row key's prefix before the primary key, which breaks distance ties.
    pub key_header: usize,
}

/// A query vector in the index's format.
#[derive(Clone, Debug)]
pub struct Target {
    /// `NearestQuery::vector`
    elements: Arc<[f32]>,
    /// `NearestQuery::other`
    other: Datum,
}

impl Target {
    #[doc(hidden)]
    pub fn elements(&self) -> &[f32] {
        &self.elements
    }
}

/// One query vector.
#[derive(Clone, Debug)]
pub struct Wanted {
    pub vector: Target,
    /// Number of rows, including OFFSET. At most `NEAREST_ROWS_MAX`.
    pub rows: usize,
    /// The values of the filter's parameters.
    pub parameters: Arc<[Datum]>,
    pub distance_max: Option<f64>,
    /// The shards that can hold matching rows.
    pub shards: Vec<ShardId>,
}

/// The result for one query vector.
#[derive(Debug)]
pub enum Found {
    /// Sorted rows: the requested number, or all that exist. Ties can add more.
    Rows(Vec<Neighbor>),
    /// Fewer rows than requested, because the search reached a limit that the user set.
    CutShort { rows: Vec<Neighbor>, wanted: usize },
    /// The index cannot answer the query, so all rows must be sorted.
    Unknown,
}

/// Statistics of one request to one shard.
#[derive(Clone, Debug)]
pub struct Asked {
    pub shard: ShardId,
    pub queries: usize,
    pub rows: usize,
    /// Summed over the queries; the strategy is that of the first.
    pub statistics: SearchStatistics,
}

/// Returns LIMIT plus OFFSET, or `None` if that exceeds the maximum for an index search. Negative
/// values are rejected elsewhere.
pub fn rows_wanted(limit: &Datum, offset: &Datum) -> Option<usize> {
    let Datum::Int8(limit) = limit else { return None };
    let offset = if let Datum::Int8(offset) = offset { *offset } else { 0 };
    let rows = usize::try_from(*limit).ok()?.saturating_add(usize::try_from(offset).ok()?);
    (rows <= NEAREST_ROWS_MAX).then_some(rows)
}

/// Converts a vector for the index. Returns `None` for NULL and for wrong dimensions. Wrong
/// dimensions are an error only if there is a row to compare with.
pub fn target(vector: &Datum, spec: &VectorIndexSpec) -> Option<Target> {
    let (elements, other): (Arc<[f32]>, Datum) = match vector {
        Datum::Vector(elements) => (elements.as_ref().into(), Datum::Null),
        Datum::Halfvec(elements) => {
            (elements.iter().map(|element| element.to_f32()).collect(), Datum::Null)
        }
        Datum::Sparsevec(_) | Datum::Bit(_) => ([].into(), vector.clone()),
        _ => return None,
    };
    spec.fits(&elements, &other).then_some(Target { elements, other })
}

/// Like `target`, for a vector index or a BM25 index.
pub fn target_in(query: &Datum, index: &IndexDescriptor) -> Option<Target> {
    match index.vector() {
        Some(spec) => target(query, spec),
        None => (!query.is_null()).then(|| Target { elements: [].into(), other: query.clone() }),
    }
}

/// Evaluates the maximum distance of a search. Also returns an error for NULL, which no row
/// matches.
pub fn distance_limit(
    limit: Option<&ScalarExpr>,
    parameters: &[Datum],
    eval: &EvalContext,
) -> Result<Option<f64>, ValueError> {
    let Some(limit) = limit else { return Ok(None) };
    match scalar::evaluate(limit, &[], parameters, eval)? {
        // Everything is nearer than NaN.
        Datum::Float8(limit) => Ok(Some(limit).filter(|limit| !limit.is_nan())),
        _ => Err(ValueError::new(ValueErrorKind::Internal, "invalid distance value")),
    }
}

/// Whether a row at this distance satisfies the conditions on it.
pub fn is_inside(
    radius: Option<&ScalarExpr>,
    distance: f64,
    parameters: &[Datum],
    eval: &EvalContext,
) -> Result<bool, ValueError> {
    let Some(radius) = radius else { return Ok(true) };
    let row = [Datum::Float8(distance)];
    Ok(matches!(scalar::evaluate(radius, &row, parameters, eval)?, Datum::Bool(true)))
}

/// Finds the nearest rows to each query vector. `ask` sends a request to a shard. The statistics of
/// each shard are added to `asked`.
pub async fn find<E, F>(
    nearest: Nearest<'_>,
    wanted: &[Wanted],
    effort: &(dyn Fn(usize) -> SearchEffort + Send + Sync),
    ask: impl Fn(ShardId, NearestSearch) -> F,
    asked: &mut Vec<Asked>,
) -> Result<Vec<Found>, E>
where
    F: Future<Output = Result<Vec<NearestRows>, E>>,
{
    find_ranked(nearest, wanted, None, effort, ask, asked).await
}

/// Ranks the centroids that the shards of IVF indexes share. An index is a position in a table.
#[doc(hidden)]
pub trait Ranker: Send + Sync {
    /// Returns `None` while the centroids are not known.
    fn rank(
        &self,
        index: (&TableDescriptor, usize),
        query: &[f32],
        effort: SearchEffort,
    ) -> Option<RankedLists>;

    /// Notes that several shards have searched their lists.
    fn note_search(&self, index: (&TableDescriptor, usize));
}

/// Like `find`, and ranks shared centroids once for all shards.
#[doc(hidden)]
pub async fn find_ranked<E, F>(
    nearest: Nearest<'_>,
    wanted: &[Wanted],
    ranker: Option<(&dyn Ranker, &TableDescriptor)>,
    effort: &(dyn Fn(usize) -> SearchEffort + Send + Sync),
    ask: impl Fn(ShardId, NearestSearch) -> F,
    asked: &mut Vec<Asked>,
) -> Result<Vec<Found>, E>
where
    F: Future<Output = Result<Vec<NearestRows>, E>>,
{
    let ranker = ranker.filter(|_| wanted.iter().any(|it| it.shards.len() > 1));
    let rank = |it: &Wanted| {
        let (ranker, table) = ranker?;
        ranker.rank((table, nearest.index), &it.vector.elements, effort(it.shards.len()))
    };
    let is_open = |(_, wanted): &(usize, &Wanted)| wanted.rows > 0;
    let mut open: Vec<Open> = wanted
        .iter()
        .enumerate()
        .filter(is_open)
        .map(|(query, wanted)| Open::new(query, wanted, nearest.with_ties))
        .collect();
    let mut found: Vec<Found> = wanted.iter().map(|_| Found::Rows(Vec::new())).collect();
    while !open.is_empty() {
        let later = open.split_off(open.len().min(NEAREST_QUERIES_MAX));
        for query in open.iter_mut().filter(|it| it.ranked.is_none()) {
            query.ranked = rank(&wanted[query.query]);
            if query.ranked.is_some() {
                tokio::task::coop::consume_budget().await;
            }
        }
        ask_all(nearest, wanted, &mut open, effort, &ask, asked).await?;
        let mut again = Vec::new();
        for mut query in open {
            match query.judge(nearest, wanted[query.query].rows) {
                Some(rows) => found[query.query] = rows,
                None => again.push(query),
            }
        }
        again.extend(later);
        open = again;
    }
    if let Some((ranker, table)) = ranker
        && asked.iter().any(|it| it.statistics.strategy == LISTS_STRATEGY)
    {
        ranker.note_search((table, nearest.index));
    }
    Ok(found)
}

/// A shard's results so far for one query vector.
struct ShardResults {
    shard: ShardId,
    /// How many rows it was asked for.
    k: usize,
    /// True if these rows were requested, or are to be requested now.
    is_asked: bool,
    rows: Vec<Neighbor>,
    is_cut_short: bool,
    /// True if the shard has no row without a vector.
    is_complete: bool,
}

impl ShardResults {
    /// Returns the shard's last row if more rows may follow it.
    fn bound(&self) -> Option<&Neighbor> {
        self.rows.last().filter(|_| self.rows.len() >= self.k)
    }
}

/// A query vector whose rows are not known yet.
struct Open {
    query: usize,
    results: Vec<ShardResults>,
    ranked: Option<RankedLists>,
}

/// Returns the rows to request per shard for `wanted` in total. That suffices for most shards if
/// rows are spread randomly. A shard that has more is queried again.
fn share(wanted: usize, shards: usize, with_ties: bool) -> usize {
    let alone = wanted + if with_ties { TIES_AHEAD } else { 0 };
    if shards <= 1 {
        return alone.min(NEAREST_ROWS_MAX);
    }
    let mean = (wanted + usize::from(with_ties)) as f64 / shards as f64;
    let variance = mean * (1.0 - 1.0 / shards as f64);
    let most = (mean + 2.0 * variance.sqrt() + 1.0).ceil() as usize;
    most.min(alone).min(NEAREST_ROWS_MAX)
}

impl Open {
    fn new(query: usize, wanted: &Wanted, with_ties: bool) -> Open {
        let k = share(wanted.rows, wanted.shards.len(), with_ties);
        let results = wanted.shards.iter().map(|shard| ShardResults {
            shard: *shard,
            k,
            is_asked: false,
            rows: Vec::new(),
            is_cut_short: false,
            is_complete: true,
        });
        Open { query, results: results.collect(), ranked: None }
    }

    /// Returns the first `wanted` rows, and their ties if requested, once they are certain.
    /// Otherwise marks the shards to query again.
    fn judge(&mut self, nearest: Nearest<'_>, wanted: usize) -> Option<Found> {
        let order = |one: &Neighbor, other: &Neighbor| one.order(other, nearest.key_header);
        // The rows of all shards are complete up to this row.
        let bound = self
            .results
            .iter()
            .filter_map(ShardResults::bound)
            .min_by(|one, other| order(one, other));
        let bound = bound.cloned();
        let is_known = |row: &Neighbor| bound.as_ref().is_none_or(|it| order(row, it).is_le());
        let n_known = |results: &ShardResults| results.rows.partition_point(is_known);
        let n_known: usize = self.results.iter().map(n_known).sum();
        let is_cut_short = self.results.iter().any(|results| results.is_cut_short);
        let has_all = self.results.iter().all(|results| results.is_complete);
        if bound.is_some() && (n_known < wanted || self.is_tied(nearest, wanted, n_known, is_known))
        {
            return self.ask_more(wanted, n_known);
        }
        let parts = self.results.iter_mut().map(|results| std::mem::take(&mut results.rows));
        // The rows of a single shard are used in place. Without shards there are none.
        let mut rows = parts
            .reduce(|mut rows, more| {
                rows.extend(more);
                rows
            })
            .unwrap_or_default();
        if self.results.len() > 1 {
            rows.sort_unstable_by(order);
        }
        rows.truncate(if nearest.with_ties { n_known } else { n_known.min(wanted) });
        Some(match (rows.len() < wanted, is_cut_short) {
            (true, true) => Found::CutShort { rows, wanted },
            (true, false) if nearest.may_lack_vector && !has_all => Found::Unknown,
            _ => Found::Rows(rows),
        })
    }

    /// True if rows not yet fetched may tie with the last requested row.
    fn is_tied(
        &self,
        nearest: Nearest<'_>,
        wanted: usize,
        n_known: usize,
        is_known: impl Fn(&Neighbor) -> bool,
    ) -> bool {
        if !nearest.with_ties {
            return false;
        }
        let all = self.results.iter().flat_map(|results| &results.rows);
        let mut known: Vec<f64> = all.filter(|row| is_known(row)).map(|row| row.distance).collect();
        known.sort_unstable_by(|one, other| Neighbor::order_of(*one, *other));
        let cut = wanted.checked_sub(1).and_then(|last| known.get(last));
        let last = known.get(n_known.saturating_sub(1));
        cut.zip(last).is_some_and(|(cut, last)| Neighbor::order_of(*cut, *last).is_eq())
    }

    /// Marks for a larger request each shard that may have rows nearer than the current last
    /// result. Returns a result only if they have already reached the request limit.
    fn ask_more(&mut self, wanted: usize, n_known: usize) -> Option<Found> {
        let seen = self.results.iter().flat_map(|results| &results.rows);
        let mut seen: Vec<f64> = seen.map(|row| row.distance).collect();
        seen.sort_unstable_by(|one, other| Neighbor::order_of(*one, *other));
        let last = wanted.checked_sub(1).and_then(|last| seen.get(last)).copied();
        let has_ties = seen.windows(2).any(|it| Neighbor::order_of(it[0], it[1]).is_eq());
        let is_near =
            |row: &Neighbor| last.is_none_or(|last| Neighbor::order_of(row.distance, last).is_le());
        for results in &mut self.results {
            if !results.bound().is_some_and(is_near) {
                continue;
            }
            if results.k >= NEAREST_ROWS_MAX {
                return Some(Found::Unknown);
            }
            results.k = NEAREST_ROWS_MAX.min(match wanted.saturating_sub(n_known) {
                n_missing @ 1.. if !has_ties => results.k + n_missing + TIES_AHEAD,
                _ => results.k * GROWTH,
            });
            results.is_asked = false;
        }
        None
    }
}

/// Sends one request to each shard with pending queries.
async fn ask_all<E, F>(
    nearest: Nearest<'_>,
    wanted: &[Wanted],
    open: &mut [Open],
    effort: &(dyn Fn(usize) -> SearchEffort + Send + Sync),
    ask: &impl Fn(ShardId, NearestSearch) -> F,
    asked: &mut Vec<Asked>,
) -> Result<(), E>
where
    F: Future<Output = Result<Vec<NearestRows>, E>>,
{
    // Indexes into `open` and into its `results`.
    let mut requests: BTreeMap<ShardId, Vec<(usize, usize)>> = BTreeMap::new();
    for (place, query) in open.iter().enumerate() {
        for (part, results) in
            query.results.iter().enumerate().filter(|(_, results)| !results.is_asked)
        {
            requests.entry(results.shard).or_default().push((place, part));
        }
    }
    // A request has a single effort. Use that of the query with the fewest shards, which is the
    // highest.
    let fewest = open.iter().map(|query| wanted[query.query].shards.len()).min().unwrap_or(1);
    let effort = effort(fewest);
    let query = |(place, part): &(usize, usize)| {
        let Open { query, results, ranked } = &open[*place];
        let Wanted { vector, parameters, distance_max, .. } = &wanted[*query];
        let Target { elements, other } = vector.clone();
        NearestQuery {
            vector: elements,
            k: results[*part].k,
            parameters: parameters.clone(),
            distance_max: *distance_max,
            other,
            ranked: ranked.clone(),
        }
    };
    let answers = try_join_all(requests.iter().map(|(shard, places)| {
        let queries = places.iter().map(query).collect();
        let filter = nearest.filter.cloned();
        let partitions = Vec::new();
        ask(*shard, NearestSearch { index: nearest.index, filter, queries, effort, partitions })
    }))
    .await?;
    for ((shard, places), answers) in requests.into_iter().zip(answers) {
        let mut did = Asked {
            shard,
            queries: places.len(),
            rows: 0,
            statistics: SearchStatistics::default(),
        };
        for ((place, part), answer) in places.into_iter().zip(answers) {
            let NearestRows { mut rows, statistics } = answer;
            // With ties in another order, `judge` could wait for rows that it never requests.
            rows.sort_by(|one, other| one.order(other, nearest.key_header));
            let results = &mut open[place].results[part];
            did.rows += rows.len();
            (results.is_asked, results.rows) = (true, rows);
            results.is_cut_short = statistics.is_cut_short;
            results.is_complete = statistics.is_complete;
            did.count(statistics);
        }
        asked.push(did);
    }
    Ok(())
}

impl Asked {
    /// Adds the statistics of another request to the same shard.
    pub fn add(&mut self, other: Asked) {
        self.queries += other.queries;
        self.rows += other.rows;
        self.count(other.statistics);
    }

    fn count(&mut self, other: SearchStatistics) {
        self.statistics.add(&other);
        if self.statistics.strategy.is_empty() {
            self.statistics.strategy = other.strategy;
        }
    }
}

//! Indexed search: combines the graph's results, the rows not yet indexed, and the transaction's
//! own writes.
//!
//! The graph returns candidates. Distances are computed from each row as the reader sees it. A
//! candidate whose row has since changed for that reader is skipped, because changed rows are read
//! directly. This, or a filter that needs the stored rows, can leave fewer rows than requested. The
//! search then resumes, and finally compares all rows.
//!
//! Lists, and graphs with int4 codes, only bound the distances from below. Rows are then read until
//! no remaining candidate can be nearer than the rows found.

use std::{
    collections::HashSet,
    sync::{Arc, atomic::Ordering},
    time::{Duration, Instant},
};

use bytes::Bytes;
use cortex_shard_api::{
    LogIndex, ShardError, TableDescriptor,
    centroids::LISTS_STRATEGY,
    client::StoredRow,
    key::storage_prefix,
    vector::{NearestQuery, NearestRows, Quantization, SearchStatistics},
};
use cortex_vector_index::{Filter, Hit, Request, VectorIndex, ivf};

use super::{
    best::Best,
    contents::is_numbered_here,
    distance::vector_of_query,
    engine::{Engine, Lists},
    exact,
    index::{Built, Index},
    search::{Found, Search},
    selection::Selection,
};
use crate::{storage::KeyRange, txn::snapshot::ReadView};

/// Candidates asked for at a time when the first were not enough.
const MORE_CANDIDATES: usize = 256;

/// Rows that are looked up together.
const BATCH_ROWS: usize = 16;

/// A search that has read this part of all rows one by one reads the rest in their order.
const READ_SHARE: usize = 16;

/// Number of distances that take as long as starting work on another thread. Larger searches leave
/// the thread that also serves other requests.
const QUICK_DISTANCES: f64 = 4_000.0;

/// The same threshold for rows read, and for row numbers that a filter scans.
const QUICK_ROWS: usize = 32;
const QUICK_NUMBERS: usize = 50_000;

/// The time of a search in lists depends on the disk, so the last search predicts it.
const QUICK_TIME: Duration = Duration::from_micros(500);

/// One reader's view of an index.
pub(super) struct Indexed {
    /// The reader's log index.
    pub at: LogIndex,
    pub built: Arc<Built>,
    /// Rows that are read directly, because the index has an old version of them or none.
    pub apart: HashSet<Bytes>,
    pub has_own_rows: bool,
}

impl Indexed {
    /// Returns `None` if the reader cannot use the index: it is not ready, lags too far, is newer
    /// than the reader's snapshot, or has read the rows with other columns.
    pub(super) fn new(
        index: &Index,
        table: &TableDescriptor,
        view: &ReadView,
    ) -> Result<Option<Indexed>, ShardError> {
        *index.searched_at.lock() = Some(Instant::now());
        let Some(rows_max) = index.built.load().as_deref().map(Index::unseen_max) else {
            return Ok(None);
        };
        // Read the delta before the index, so that rows indexed in between are in both.
        let unseen = index.delta.unseen(view.applied(), rows_max);
        let (Some(unseen), Some(built)) = (unseen, index.built.load_full()) else {
            return Ok(None);
        };
        if view.applied() < built.since || !index.serves(&built, table) {
            return Ok(None);
        }
        let range = KeyRange::prefix(&storage_prefix(index.id.table));
        let own = view.own_keys(range, rows_max).map_err(|error| index.storage_error(error))?;
        let Some(own) = own else { return Ok(None) };
        let has_own_rows = !own.is_empty();
        let apart = unseen.into_iter().chain(own).collect();
        Ok(Some(Indexed { at: view.applied(), built, apart, has_own_rows }))
    }

    /// Returns true if the search takes less time than moving it to another thread. With a TTL, the
    /// graph may hold many invisible rows.
    pub(super) fn is_quick(&self, search: &Search) -> bool {
        let numbers = self.built.contents.rows.counts();
        let is_filter_quick = search.asked.filter.is_none()
            || numbers.open + numbers.ended <= QUICK_NUMBERS
                && self.built.contents.null_vectors.n_keys() <= QUICK_ROWS;
        let n_rows: usize = search.asked.queries.iter().map(|query| query.k).sum();
        if search.table.ttl.is_some() || !is_filter_quick || self.apart.len() + n_rows > QUICK_ROWS
        {
            return false;
        }
        let graph = match &self.built.contents.engine {
            Engine::Graph(graph) => graph,
            Engine::Lists(lists) => {
                return !lists.is_slow.load(Ordering::Relaxed)
                    && search.asked.filter.is_none()
                    && lists.ivf.n_unlisted() == 0;
            }
        };
        let cost = |query: &NearestQuery| {
            let request = self.request(search, query, Filter::All);
            graph.cost(&request)
        };
        let n_unlinked = graph.n_unlinked() as f64;
        // An exact search over int4 codes rescores hundreds of rows. Any filter can lead to one.
        let rescores_many = search.spec.quantization == Quantization::Int4
            && (search.asked.filter.is_some()
                || search.asked.queries.iter().any(|query| cost(query).strategy.is_exact()));
        !rescores_many
            && search
                .asked
                .queries
                .iter()
                .map(|query| cost(query).n_distances + n_unlinked)
                .sum::<f64>()
                <= QUICK_DISTANCES
    }

    fn request<'a>(
        &self,
        search: &Search,
        query: &NearestQuery,
        filter: Filter<'a>,
    ) -> Request<'a> {
        let effort = search.asked.effort;
        // Some of the nearest may be among the rows that are read directly.
        let k = query.k + self.apart.len().min(query.k);
        let visits_max = effort.tuples_max.map(|max| usize::try_from(max).unwrap_or(usize::MAX));
        let exact_below = effort.exact_below;
        Request { k, ef: effort.ef, at: self.at.0, filter, exact_below, visits_max }
    }

    pub(super) fn nearest(
        &self,
        search: &Search,
        view: &ReadView,
    ) -> Result<Vec<NearestRows>, ShardError> {
        let mut found = search.found();
        let mut n_apart = 0;
        for key in &self.apart {
            let row = view.row(&search.table, key).map_err(|error| search.storage_error(error))?;
            if let Some(row) = row.filter(|row| search.is_owned(&row.key)) {
                n_apart += 1;
                search.judge(&row, 0..search.asked.queries.len(), &mut found)?;
            }
        }
        let lacks_vectors = self.built.contents.null_vectors.may_exist_at(self.at);
        let mut shared = None;
        let mut statistics = Vec::new();
        for n in 0..search.asked.queries.len() {
            if search.eval.stop.is_set() {
                // The request was cancelled.
                break;
            }
            let started = Instant::now();
            let selection = match shared.take() {
                Some(selection) => selection,
                None => self.select(search, view, &search.asked.queries[n])?,
            };
            for row in selection
                .unnumbered
                .iter()
                .filter_map(|key| view.row(&search.table, key).transpose())
            {
                search.judge(
                    &row.map_err(|error| search.storage_error(error))?,
                    n..n + 1,
                    &mut found,
                )?;
            }
            let mut query = OneQuery {
                indexed: self,
                search,
                view,
                n,
                found: &mut found,
                selection: &selection,
                n_good: 0,
            };
            let mut done = match &self.built.contents.engine {
                Engine::Graph(graph) => query.traverse(&**graph)?,
                Engine::Lists(lists) => query.probe(lists)?,
            };
            // Rows without a vector matter only to a short result.
            let may_lack_rows = lacks_vectors
                && done.strategy != exact::STRATEGY
                && (query.n_good >= search.asked.queries[n].k
                    || query.may_match_without_vector()?);
            done.candidates += n_apart;
            done.nanos = started.elapsed().as_nanos() as u64;
            done.is_complete = !(found.lacks_vector[n] || may_lack_rows);
            statistics.push(done);
            if search.is_filter_shared() {
                shared = Some(selection);
            }
        }
        Ok(found.finish(statistics))
    }
}

/// The state of one query's indexed search.
struct OneQuery<'a, 'f> {
    indexed: &'a Indexed,
    search: &'a Search,
    view: &'a ReadView,
    /// Its position in the request.
    n: usize,
    found: &'a mut Found<'f>,
    selection: &'a Selection,
    /// Candidates that were valid.
    n_good: usize,
}

impl OneQuery<'_, '_> {
    fn may_match_without_vector(&self) -> Result<bool, ShardError> {
        let (indexed, search) = (self.indexed, self.search);
        let Some(keys) = indexed.built.contents.null_vectors.keys_at(indexed.at) else {
            return Ok(true);
        };
        for key in keys {
            if let Some(row) =
                self.view.row(&search.table, &key).map_err(|it| search.storage_error(it))?
                && search.matches(&row, self.n)?
            {
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// Asks the lists for more candidates until enough of their rows match.
    fn probe(&mut self, lists: &Lists) -> Result<SearchStatistics, ShardError> {
        let (search, filter, begun) =
            (self.search, self.selection.numbers.as_ref(), Instant::now());
        let query = &search.asked.queries[self.n];
        let Request { k, at, exact_below, .. } = self.indexed.request(search, query, Filter::All);
        let effort = search.asked.effort.of_default();
        let ranked = query.ranked.as_ref().map(|it| (it.set, &it.lists[..]));
        let mut asked = ivf::Search { k, effort, at, filter, exact_below, ranked };
        let (mut statistics, mut known) = (SearchStatistics::default(), HashSet::new());
        let rows_max = (lists.ivf.counts().n_open / READ_SHARE).max(MORE_CANDIDATES).max(k);
        while known.len() <= rows_max {
            let answer = lists.ivf.candidates(vector_of_query(query), asked);
            let answer = answer.inspect_err(|error| {
                if !lists.is_damaged.swap(true, Ordering::Relaxed) {
                    let table = search.table.qualified_name();
                    tracing::warn!(shard = %search.shard, table, %error, "could not read a vector index");
                }
            });
            let Ok(Some(mut answer)) = answer else { break };
            let strategy = answer.statistics.strategy;
            let is_last = strategy.is_exact() || answer.hits.len() < asked.k;
            answer.hits.retain(|hit| !known.contains(&hit.key));
            self.take(&answer.hits, |best, hit| best.wants(hit.distance))?;
            statistics.candidates += answer.statistics.n_candidates as u64;
            statistics.passed += answer.statistics.n_passed as u64;
            if is_last || self.n_good >= query.k || search.eval.stop.is_set() {
                statistics.strategy =
                    if strategy.is_exact() { strategy.name() } else { LISTS_STRATEGY }.to_owned();
                statistics.shares_centroids = !strategy.is_exact()
                    && ranked.is_some_and(|it| lists.ivf.centroid_set() == Some(it.0));
                lists.is_slow.store(begun.elapsed() > QUICK_TIME, Ordering::Relaxed);
                return Ok(statistics);
            }
            known.extend(answer.hits.iter().map(|hit| hit.key));
            asked.k *= (2 * query.k / (self.n_good + 1)).min(8);
        }
        self.scan_all(statistics)
    }

    fn traverse(&mut self, graph: &dyn VectorIndex) -> Result<SearchStatistics, ShardError> {
        let (indexed, search, selection) =
            (self.indexed, self.search, self.selection.numbers.as_ref());
        let query = &search.asked.queries[self.n];
        let request = indexed.request(search, query, selection.map_or(Filter::All, Filter::Set));
        let failed = |error| search.graph_error(error);
        let answer = graph.candidates(vector_of_query(query), &request).map_err(failed)?;
        let is_rescored = search.spec.quantization == Quantization::Int4;
        self.take(&answer.hits, |best, hit| is_rescored && best.wants(hit.distance))?;
        let mut statistics = SearchStatistics {
            strategy: answer.statistics.strategy.name().to_owned(),
            candidates: answer.statistics.n_candidates as u64,
            passed: answer.statistics.n_passed as u64,
            ..SearchStatistics::default()
        };
        let has_every_match = is_rescored && answer.statistics.strategy.is_exact();
        if self.n_good >= query.k || has_every_match || answer.hits.len() < request.k {
            statistics.is_cut_short = answer.statistics.is_cut_short && self.n_good < query.k;
            return Ok(statistics);
        }
        // Earlier hits are found again, but evaluated only once.
        let known: HashSet<u64> = answer.hits.iter().map(|hit| hit.key).collect();
        let mut cursor = graph.cursor(vector_of_query(query), &request).map_err(failed)?;
        let mut n_read = known.len();
        let rows_max = indexed.built.contents.rows.counts().open / READ_SHARE;
        loop {
            let mut hits = cursor.next(MORE_CANDIDATES).map_err(failed)?;
            let is_last = hits.len() < MORE_CANDIDATES;
            hits.retain(|hit| !known.contains(&hit.key));
            n_read += hits.len();
            statistics.candidates += hits.len() as u64;
            // A cursor over int4 codes returns estimates, so the whole batch is rescored.
            self.take(&hits, |_, _| is_rescored)?;
            if is_last || self.n_good >= query.k || search.eval.stop.is_set() {
                statistics.is_cut_short = cursor.statistics().is_cut_short && self.n_good < query.k;
                return Ok(statistics);
            }
            // A search with a limit must not fall back to work beyond that limit.
            if request.visits_max.is_none() && n_read > rows_max.max(MORE_CANDIDATES) {
                break;
            }
        }
        drop(cursor);
        self.scan_all(statistics)
    }

    fn scan_all(
        &mut self,
        mut statistics: SearchStatistics,
    ) -> Result<SearchStatistics, ShardError> {
        let search = self.search;
        self.found.forget(search, self.n);
        statistics.candidates += exact::scan(search, self.view, self.n..self.n + 1, self.found)?;
        statistics.strategy = exact::STRATEGY.to_owned();
        Ok(statistics)
    }

    /// Reads the candidates' rows, nearest first, until there are enough and `may_be_nearer`
    /// rejects the next candidate.
    fn take(
        &mut self,
        mut hits: &[Hit],
        may_be_nearer: impl Fn(&Best, &Hit) -> bool,
    ) -> Result<(), ShardError> {
        while let Some(hit) = hits.first() {
            let n_missing = self.search.asked.queries[self.n].k.saturating_sub(self.n_good);
            if n_missing == 0 && !may_be_nearer(&self.found.best[self.n], hit)
                || self.search.eval.stop.is_set()
            {
                break;
            }
            let (batch, rest) = hits.split_at(n_missing.clamp(1, BATCH_ROWS).min(hits.len()));
            for row in self.rows(batch)? {
                self.n_good +=
                    usize::from(self.search.judge(&row, self.n..self.n + 1, self.found)?);
            }
            hits = rest;
        }
        Ok(())
    }

    /// Returns the rows of which the reader sees these versions, unless they are read directly.
    fn rows(&self, hits: &[Hit]) -> Result<Vec<StoredRow>, ShardError> {
        let (search, failed) = (self.search, |error| self.search.storage_error(error));
        let named = hits.iter().filter_map(|hit| self.indexed.built.contents.rows.row_of(hit.key));
        let is_direct = |key: &Bytes| {
            self.indexed.apart.contains(key) || self.selection.unnumbered.contains(key)
        };
        let (keys, versions): (Vec<_>, Vec<_>) =
            named.filter(|it| !is_direct(&it.0) && search.is_owned(&it.0)).unzip();
        let mut rows = Vec::with_capacity(keys.len());
        for (row, version) in
            self.view.stored_rows_at(keys).map_err(failed)?.into_iter().zip(versions)
        {
            if let Some(row) =
                row.filter(|it| it.version == version || !is_numbered_here(&search.table))
                && !self.view.has_expired(&search.table, &row).map_err(failed)?
            {
                rows.push(row);
            }
        }
        Ok(rows)
    }
}

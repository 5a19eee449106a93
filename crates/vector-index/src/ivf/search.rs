//! Scans the nearest lists, and rescores from records each entry that may be among the nearest.
//!
//! The effort adapts to the query: a search goes on for some time after it has found most of its
//! results. That also covers filters, and data without clusters.

use std::collections::BinaryHeap;

use hashbrown::HashSet;

use super::{
    CHUNK_SLOTS, Ivf,
    centroids::Ordered,
    lists::Lists,
    record::{Irregular, Record, dot},
    scan::{Candidate, Found, Mask, Probed, count_within, scan_lists},
    segment::{CHECKSUM_BYTES, Segment},
};
use crate::{
    Answer, Hit, KeySet, Metric, Result, Statistics, Strategy, Vector,
    kernels::{lookup::LANES, prefetch, prefetch_all},
};

/// A search scans at least this many entries times the root of the number of vectors.
const ENTRIES_PER_ROOT: f32 = 8.0;

/// It also scans this multiple of the mean position of its results.
const PATIENCE: f32 = 6.0;
const FILTERED_PATIENCE: f32 = 7.5;

/// A search that has rejected rows goes on while the next list probably has so many nearer matches.
/// Its results may come from a list that is near only because of the rejected rows.
const NEARER_MIN: f32 = 2.0;

/// Records or lists that are fetched together, so that their cache misses overlap.
const BATCH: usize = 8;

/// The decision to stop needs this many results.
const SAMPLE_MIN: usize = 6;

/// Up to this many matches, reading all their records is faster than finding them in lists.
const DIRECT_MAX: usize = 1_500;

/// If less than this part of the vectors match, blocks are tested before they are scored.
const MASK_PART: usize = 16;

#[derive(Clone, Copy)]
pub struct Search<'a> {
    pub k: usize,
    /// 1 gives a recall of about 0.95.
    pub effort: f32,
    /// The reader's log index.
    pub at: u64,
    pub filter: Option<&'a KeySet>,
    /// With fewer vectors, all are compared.
    pub exact_below: usize,
    /// A `CentroidSet::id` and its `CentroidSet::rank`. An index with another set ignores it.
    pub ranked: Option<(u64, &'a [(u32, f32)])>,
}

struct Scored {
    hit: Hit,
    score: f32,
    /// The entries that were scanned up to its list, or 0 if it is not from a list.
    position: u32,
}

struct Scan<'a> {
    index: &'a Ivf,
    search: Search<'a>,
    query: &'a [f32],
    norm: f32,
    /// The factor by which `query` is longer than the caller's.
    stretch: f32,
    scored: Vec<Scored>,
    /// The best scores so far, and the least upper bounds of distances.
    best: BinaryHeap<Ordered>,
    ceilings: BinaryHeap<Ordered>,
    statistics: Statistics,
    /// True if a filter or the snapshot may have excluded nearer rows.
    has_rejected: bool,
}

impl Ivf {
    /// Returns candidates with lower bounds of their distances, in ascending order. They include
    /// the `k` nearest that were found, or all matches if the strategy is exact. Returns `None` for
    /// a query whose distances cannot be estimated.
    pub fn candidates(&self, query: Vector<'_>, search: Search<'_>) -> Result<Option<Answer>> {
        let Ok(mut query) = self.space.rotate(query)? else { return Ok(None) };
        let (lists, segment) = self.published.read().clone();
        let (norm, n_open) = (dot(&query, &query).sqrt(), self.counts().n_open);
        let stretch = self.space.stretch(&mut query, lists.training.norm);
        let (scored, best, ceilings, statistics) = Default::default();
        let mut scan = Scan {
            index: self,
            search,
            query: &query,
            norm,
            stretch,
            scored,
            best,
            ceilings,
            statistics,
            has_rejected: search.filter.is_some(),
        };
        scan.statistics.strategy = match search.filter {
            Some(keys) if keys.len() <= DIRECT_MAX.min(search.exact_below).max(search.k) => {
                scan.rescore(&scan.slots_of(keys))?;
                Strategy::ExactMatching
            }
            filter if n_open < search.exact_below => {
                scan.compare_from(0)?;
                filter.map_or(Strategy::ExactAll, |_| Strategy::ExactMatching)
            }
            filter => {
                scan.compare_from(lists.n_listed)?;
                scan.probe(&lists, &segment, n_open)?;
                scan.add_irregular(&lists)?;
                scan.trim();
                filter.map_or(Strategy::Traversal, |_| Strategy::InFilter)
            }
        };
        let mut hits = Vec::from_iter(scan.scored.iter().map(|it| it.hit));
        hits.sort_unstable_by(Hit::order);
        Ok(Some(Answer { hits, statistics: scan.statistics }))
    }
}

/// Keeps the `count` least values.
fn offer(heap: &mut BinaryHeap<Ordered>, count: usize, value: f32) {
    if heap.len() < count {
        heap.push(Ordered::new(value));
    } else if let Some(mut top) = heap.peek_mut().filter(|it| value < it.get()) {
        *top = Ordered::new(value);
    }
}

impl Scan<'_> {
    fn n_best(&self) -> usize {
        self.search.k.max(SAMPLE_MIN)
    }

    /// Returns the score that a further result must beat.
    fn limit(&self) -> f32 {
        self.best
            .peek()
            .filter(|_| self.best.len() >= self.n_best())
            .map_or(f32::INFINITY, |it| it.get())
    }

    /// Drops the candidates that are certainly farther than `k` others.
    fn trim(&mut self) {
        if let Some(ceiling) = self.ceilings.peek().filter(|_| self.ceilings.len() >= self.search.k)
        {
            self.scored.retain(|it| it.hit.distance <= ceiling.get().into());
        }
    }

    fn slots_of(&self, keys: &KeySet) -> Vec<Found> {
        let (state, mut slots) = (self.index.state.read(), Vec::with_capacity(keys.len()));
        keys.iter()
            .filter_map(|key| state.versions.slot_of(key))
            .for_each(|it| slots.push((it, 0)));
        slots
    }

    /// Returns those that are visible and pass the filter, with their keys.
    fn matching(&self, found: &[Found]) -> Vec<(Found, u64)> {
        let state = self.index.state.read();
        found.iter().for_each(|it| state.versions.prefetch(it.0));
        let visible = found
            .iter()
            .filter_map(|it| Some((*it, state.versions.visible(it.0, self.search.at)?)));
        visible.filter(|it| self.search.filter.is_none_or(|keys| keys.contains(it.1))).collect()
    }

    fn rescore(&mut self, found: &[Found]) -> Result<()> {
        let matching = self.matching(found);
        self.has_rejected |= matching.len() < found.len();
        self.score(&matching)
    }

    fn score(&mut self, matching: &[(Found, u64)]) -> Result<()> {
        let mut records = Vec::with_capacity(BATCH);
        for batch in matching.chunks(BATCH) {
            for ((slot, _), _) in batch {
                let record = self.index.read_record(*slot, true)?;
                prefetch_all(&record);
                records.push(record);
            }
            for (((_, position), key), record) in batch.iter().zip(records.drain(..)) {
                self.add(*key, Record(&record), *position);
            }
        }
        Ok(())
    }

    fn add(&mut self, key: u64, record: Record<'_>, position: u32) {
        let (score, [floor, ceiling]) = match record.irregularity() {
            Some(Irregular::Zero) => (f32::INFINITY, [f32::INFINITY; 2]),
            Some(Irregular::Extreme) => (f32::INFINITY, [f32::NEG_INFINITY, f32::INFINITY]),
            None => {
                let score = record.score(self.index.space.metric, self.query);
                (score, [-1.0, 1.0].map(|side| self.bound(score, record.error(), side)))
            }
        };
        let n_best = self.n_best();
        offer(&mut self.best, n_best, score);
        offer(&mut self.ceilings, self.search.k, ceiling);
        self.scored.push(Scored { hit: Hit { key, distance: floor.into() }, score, position });
        self.statistics.n_passed += 1;
        self.statistics.n_candidates += usize::from(position == 0);
    }

    /// Returns a bound on the distance that SQL computes, whose sums are rounded too.
    fn bound(&self, score: f32, error: f32, side: f32) -> f32 {
        const ROUNDING: f32 = 1e-5;
        let length = (score.sqrt() + side * (error + ROUNDING * self.norm)).max(0.0);
        match self.index.space.metric {
            Metric::InnerProduct => score / 2.0 / self.stretch + side * error * self.norm,
            Metric::Cosine => length * length / 2.0 + side * ROUNDING,
            _ => length,
        }
    }

    /// Scores all records from a slot on.
    fn compare_from(&mut self, first: usize) -> Result<()> {
        let (index, size) = (self.index, self.index.space.record_bytes());
        let n_slots = index.state.read().versions.n_slots();
        let is_small = n_slots - first <= 2 * crate::EXACT_BELOW_DEFAULT;
        for start in (first..n_slots).step_by(CHUNK_SLOTS) {
            let slots =
                Vec::from_iter((start..n_slots.min(start + CHUNK_SLOTS)).map(|it| (it as u32, 0)));
            let keys = self.matching(&slots);
            if keys.len() < CHUNK_SLOTS / 8 || start >= index.n_stored() {
                self.score(&keys)?;
                continue;
            }
            let read = if is_small { Segment::read_cached } else { Segment::read };
            let chunk = read(&index.records, index.offset_of(start), size, CHUNK_SLOTS)?;
            for ((slot, _), key) in keys {
                self.add(
                    key,
                    Record(&chunk[(slot as usize - start) * (size + CHECKSUM_BYTES)..][..size]),
                    0,
                );
            }
        }
        Ok(())
    }

    fn add_irregular(&mut self, lists: &Lists) -> Result<()> {
        let is_short = self.limit() == f32::INFINITY;
        let needed = lists.irregular.iter().filter(|it| is_short || it.1 == Irregular::Extreme);
        self.rescore(&Vec::from_iter(needed.map(|it| (it.0, 0))))
    }

    /// Returns the mean position of the results.
    fn depth(&self) -> f32 {
        let limit = self.limit();
        let found = self.scored.iter().filter(|it| it.score <= limit && it.position > 0);
        let (sum, count) =
            found.fold((0.0, 0.0), |(sum, count), it| (sum + it.position as f32, count + 1.0));
        if limit == f32::INFINITY { limit } else { sum / f32::max(count, 1.0) }
    }

    fn probe(&mut self, lists: &Lists, segment: &Segment, n_open: usize) -> Result<()> {
        if lists.n_listed == 0 {
            return Ok(());
        }
        let (Search { effort, filter, .. }, metric) = (self.search, self.index.space.metric);
        let n_sparse = n_open / MASK_PART;
        let mask = filter.and_then(|keys| {
            let words = self.index.state.read().versions.mask_of(keys, n_sparse)?;
            Some(Mask::new(words, keys.len() < n_sparse))
        });
        let n_least = (ENTRIES_PER_ROOT * effort * (n_open as f32).sqrt()).max(LANES as f32);
        let patience = filter.map_or(PATIENCE, |_| FILTERED_PATIENCE) * effort.sqrt();
        // The standard deviations by which an estimate may be too high.
        let confidence = 0.9 + effort.ln() / 2.0;
        let given = self.search.ranked.filter(|it| it.0 == lists.training.id).unwrap_or_default().1;
        let ahead = given.iter().filter_map(|it| lists.lists.get(it.0 as usize));
        ahead.take(4 * BATCH).for_each(|it| prefetch(&it.n_entries));
        let mut ranking = lists.centroids.rank_after(metric, self.query, given);
        // The first round keeps every entry, and gives the later ones their limit.
        let (mut n_scanned, mut n_wanted) =
            (0, (n_least / effort / 5.0).max(32.0 * self.search.k as f32));
        let mut seen = HashSet::with_capacity(8 * self.n_best());
        let (mut pool, mut batch) = (Vec::new(), Vec::with_capacity(BATCH));
        let mut peeked = None;
        loop {
            let limit = self.limit();
            pool.clear();
            loop {
                while batch.len() < BATCH
                    && (n_scanned as f32) < n_wanted
                    && let Some((number, score)) = peeked.take().or_else(|| ranking.next())
                {
                    let list = &lists.lists[number];
                    let square = match metric {
                        Metric::InnerProduct => {
                            lists.centroids.record(number).squared_distance(self.query)
                        }
                        _ => score,
                    };
                    n_scanned += list.n_entries;
                    batch.push(Probed {
                        stored: list.read(segment, true)?,
                        tail: &list.tail.bytes,
                        score,
                        margin: confidence * ranking.tables.margin(square),
                        position: n_scanned as u32,
                    });
                }
                if batch.is_empty() {
                    break;
                }
                scan_lists(&batch, &ranking.tables, mask.as_ref(), limit, &mut pool);
                batch.clear();
            }
            self.rescore_best(&mut pool, &mut seen)?;
            let mut n_needed = n_least.max(patience * self.depth());
            if n_scanned as f32 >= n_needed && self.has_rejected {
                peeked = ranking.next();
                if let Some((number, score)) = peeked {
                    let (list, limit) = (&lists.lists[number], self.limit() - score);
                    let n_nearer = count_within(list, segment, &ranking.tables, limit)?;
                    let n_matching = filter.map_or(n_open, KeySet::len);
                    if n_nearer * n_matching as f32 >= NEARER_MIN * n_open as f32 {
                        n_needed = 2.0 * n_scanned as f32;
                    }
                }
            }
            if n_scanned as f32 >= n_needed || (n_scanned as f32) < n_wanted {
                self.statistics.n_candidates += n_scanned;
                return Ok(());
            }
            n_wanted = n_needed.min(4.0 * n_scanned as f32);
        }
    }

    /// Rescores candidates in the order of their bounds, while they can beat the results.
    fn rescore_best(&mut self, mut pool: &mut [Candidate], seen: &mut HashSet<u32>) -> Result<()> {
        let mut n_sorted = 8 * self.n_best();
        while !pool.is_empty() {
            n_sorted = n_sorted.min(pool.len());
            pool.select_nth_unstable_by_key(n_sorted - 1, |it| it.bound);
            let (first, rest) = pool.split_at_mut(n_sorted);
            first.sort_unstable_by_key(|it| it.bound);
            for batch in first.chunks(BATCH) {
                let n_wanted = batch.partition_point(|it| it.bound.get() <= self.limit());
                let found = batch[..n_wanted].iter().map(|it| it.found);
                self.rescore(&Vec::from_iter(found.filter(|it| seen.insert(it.0))))?;
                if n_wanted < batch.len() {
                    return Ok(());
                }
            }
            (pool, n_sorted) = (rest, 4 * n_sorted);
        }
        Ok(())
    }
}

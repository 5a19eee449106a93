//! The centroids of the lists. They have one-bit codes too, so that ranking them compares only a
//! few in full.

use std::{cmp::Reverse, collections::BinaryHeap, ops::Range};

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::{
    block::{Block, Blocks, Entry, Tables},
    record::{Record, difference, dot},
    train::Mean,
};
use crate::{
    Metric,
    kernels::{
        lookup::{LANES, least, vectorized},
        prefetch, prefetch_all,
    },
};

/// A centroid is compared in full if it would be the next one with this many standard deviations.
const CONFIDENCE: f32 = 1.0;

/// Centroids that are compared together, so that their cache misses overlap.
const BATCH: usize = 4;

/// A vector's lists are chosen from this many times the root of the number of groups.
const NEAR_GROUPS_PER_ROOT: usize = 5;

/// A vector's second list is one of this many next lists.
const SECOND_CHOICES: usize = 7;

/// The penalty for a second residual that is parallel to the first (SOAR: Sun and others, 2023).
const PARALLEL_WEIGHT: f32 = 1.5;

/// A score as an integer with the same order.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Ordered(i32);

impl Ordered {
    #[inline(always)]
    pub fn new(score: f32) -> Ordered {
        let bits = score.to_bits().cast_signed();
        Ordered(bits ^ (bits >> 31 & i32::MAX))
    }

    pub fn get(self) -> f32 {
        f32::from_bits((self.0 ^ (self.0 >> 31 & i32::MAX)).cast_unsigned())
    }
}

/// A score and a number as one integer, which a heap compares without branches. The least score
/// comes first.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Queued(i64);

impl Queued {
    #[inline(always)]
    fn new(score: f32, number: usize) -> Queued {
        Queued(!(i64::from(Ordered::new(score).0) << 32 | number as i64))
    }

    fn get(self) -> (f32, usize) {
        (Ordered((!self.0 >> 32) as i32).get(), !self.0 as u32 as usize)
    }
}

#[derive(Clone, Default, Serialize, Deserialize)]
pub(super) struct Centroids {
    pub center: Vec<f32>,
    /// The record of each list's centroid.
    records: Vec<Bytes>,
    /// False for a list that was split or merged into others.
    is_used: Vec<bool>,
    /// The first centroids come from the training, and keep their records. Splits add the others.
    pub n_trained: usize,
    /// The codes for the l2 distance and for the inner product.
    codes: [Blocks; 2],
    /// The l2 code for the mean of each full block of trained centroids, which are similar.
    groups: Blocks,
}

impl Centroids {
    pub fn new(center: Vec<f32>, records: impl IntoIterator<Item = Bytes>) -> Centroids {
        let mut centroids = Centroids { center, ..Centroids::default() };
        for record in records {
            centroids.n_trained = centroids.add(record) + 1;
        }
        let Centroids { records, center, groups, .. } = &mut centroids;
        for group in records.as_chunks::<LANES>().0 {
            let mut mean = Mean::default();
            group.iter().for_each(|it| mean.add(&Record(it).values()));
            groups.set(groups.len, &Entry::new(0, Metric::L2, &mean.centroid(), center, center));
        }
        centroids
    }

    pub fn trained(&self) -> &[Bytes] {
        &self.records[..self.n_trained]
    }

    pub fn len(&self) -> usize {
        self.records.len()
    }

    pub fn has(&self, list: usize) -> bool {
        self.is_used[list]
    }

    pub fn record(&self, list: usize) -> Record<'_> {
        Record(&self.records[list])
    }

    /// Adds a centroid, and returns the number of its list.
    pub fn add(&mut self, record: Bytes) -> usize {
        let list = (self.n_trained..self.len()).find(|it| !self.has(*it)).unwrap_or(self.len());
        let values = Record(&record).values();
        for (codes, metric) in self.codes.iter_mut().zip([Metric::L2, Metric::InnerProduct]) {
            codes.set(list, &Entry::new(list as u32, metric, &values, &self.center, &self.center));
        }
        self.records.resize(self.len().max(list + 1), Bytes::new());
        self.is_used.resize(self.len(), true);
        (self.records[list], self.is_used[list]) = (record, true);
        list
    }

    pub fn remove(&mut self, list: usize) {
        self.is_used[list] = false;
        self.codes.iter_mut().for_each(|it| it.set(list, &Entry::unused(self.center.len())));
    }

    pub fn memory_bytes(&self) -> usize {
        self.len() * (2 * self.center.len() + size_of::<Bytes>()) + 2 * self.codes[0].bytes.len()
    }

    /// Returns all lists with their centroids' scores, approximately in ascending order.
    pub fn rank<'a>(&'a self, metric: Metric, query: &'a [f32]) -> Ranking<'a> {
        self.rank_after(metric, query, &[])
    }

    /// Like `rank`, given the first of the trained centroids. The other trained centroids are
    /// ranked only if the caller reads that far.
    pub fn rank_after<'a>(
        &'a self,
        metric: Metric,
        query: &'a [f32],
        given: &'a [(u32, f32)],
    ) -> Ranking<'a> {
        let mut ranking = self.start(metric, query, given);
        ranking.estimate(if ranking.n_given > 0 { self.n_trained } else { 0 }..self.len(), &[]);
        ranking
    }

    /// Ranks the lists of the groups near a vector, and all that are in no group.
    pub fn near<'a>(&'a self, values: &'a [f32]) -> Ranking<'a> {
        let n_near = NEAR_GROUPS_PER_ROOT * self.groups.len.isqrt();
        if n_near >= self.groups.len {
            return self.rank(Metric::L2, values);
        }
        let (mut ranking, mut groups) = (self.start(Metric::L2, values, &[]), Vec::new());
        ranking.add_bounds(&self.groups, 0..self.groups.len.div_ceil(LANES));
        for (bounds, first) in ranking.bounds.drain(..) {
            groups.extend((0..LANES).map(|lane| Reverse(Queued::new(bounds[lane], first + lane))));
        }
        groups.truncate(self.groups.len);
        let near = groups.select_nth_unstable(n_near).0.iter().map(|it| it.0.get().1);
        ranking.add_bounds(&self.codes[0], near.chain(self.groups.len..self.len().div_ceil(LANES)));
        ranking.queue_from(0);
        // Merges may have removed all of these lists.
        let has_list = ranking.blocks.peek().is_some_and(|it| it.get().0 < f32::INFINITY);
        if has_list { ranking } else { self.rank(Metric::L2, values) }
    }

    fn start<'a>(
        &'a self,
        metric: Metric,
        query: &'a [f32],
        given: &'a [(u32, f32)],
    ) -> Ranking<'a> {
        let centered = difference(query, &self.center);
        let square = dot(&centered, &centered);
        let tables = vectorized(
            #[inline(always)]
            || Tables::new(&centered),
        );
        let usable =
            given.iter().filter(|it| (it.0 as usize) < self.n_trained && self.has(it.0 as usize));
        let mut compared = Vec::with_capacity(given.len() + 64);
        compared.extend(usable.map(|(list, score)| Queued::new(*score, *list as usize)));
        Ranking {
            centroids: self,
            metric,
            query,
            base: if metric == Metric::InnerProduct {
                -2.0 * dot(query, &self.center)
            } else {
                square
            },
            margin: CONFIDENCE * tables.margin(square),
            tables,
            given,
            n_given: compared.len(),
            bounds: Vec::new(),
            blocks: BinaryHeap::new(),
            compared: compared.into(),
        }
    }

    /// Returns the two lists of a vector. They are the same if there is only one.
    pub fn assign(&self, values: &[f32]) -> [u32; 2] {
        let mut ranking = self.near(values);
        let (first, square) = ranking.next().expect("a trained index keeps a list");
        let centroid = self.record(first).values();
        let loss = |(list, own): (usize, f32)| {
            let product = (own + square - self.record(list).squared_distance(&centroid)) / 2.0;
            let parallel = product / square.max(f32::MIN_POSITIVE) * product;
            (Ordered::new(own + PARALLEL_WEIGHT * parallel), list)
        };
        let second = ranking.take(SECOND_CHOICES).map(loss).min().map_or(first, |it| it.1);
        [first as u32, second as u32]
    }
}

pub(super) struct Ranking<'a> {
    centroids: &'a Centroids,
    metric: Metric,
    query: &'a [f32],
    pub tables: Tables,
    /// The score of the center, which `bounds` leave out.
    base: f32,
    margin: f32,
    given: &'a [(u32, f32)],
    /// The lists of `given` that are still in `compared`.
    n_given: usize,
    /// The probable lower bounds of the centroids that are not compared yet, in blocks with the
    /// numbers of their first lists.
    bounds: Vec<([f32; LANES], usize)>,
    /// The blocks of `bounds`, by their least bound.
    blocks: BinaryHeap<Queued>,
    compared: BinaryHeap<Queued>,
}

impl Ranking<'_> {
    /// Computes the bounds of these lists, except those in `known`.
    fn estimate(&mut self, lists: Range<usize>, known: &[(u32, f32)]) {
        let codes = &self.centroids.codes[usize::from(self.metric == Metric::InnerProduct)];
        let (blocks, n_before) =
            (lists.start / LANES..lists.end.div_ceil(LANES), self.bounds.len());
        self.add_bounds(codes, blocks.clone());
        let outside = (blocks.start * LANES..lists.start).chain(lists.end..blocks.end * LANES);
        let known = known.iter().map(|it| it.0 as usize).filter(|it| lists.contains(it));
        for list in outside.chain(known) {
            self.bounds[n_before + list / LANES - blocks.start].0[list % LANES] = f32::INFINITY;
        }
        self.queue_from(n_before);
    }

    fn add_bounds(&mut self, codes: &Blocks, blocks: impl Iterator<Item = usize>) {
        let (bounds, tables, margin) = (&mut self.bounds, &self.tables, self.margin);
        let (size, mut blocks) = (tables.block_bytes(), blocks.peekable());
        let block = |number: usize| Block(&codes.bytes[number * size..][..size]);
        bounds.reserve(blocks.size_hint().0);
        vectorized(
            #[inline(always)]
            || {
                while let Some(number) = blocks.next() {
                    let next = block(*blocks.peek().unwrap_or(&number));
                    bounds.push((block(number).estimates(tables, margin, next), number * LANES));
                }
            },
        );
    }

    fn queue_from(&mut self, first: usize) {
        let added = self.bounds.iter().enumerate().skip(first);
        self.blocks.extend(added.map(|(at, it)| Queued::new(least(&it.0), at)));
    }

    /// Removes and returns the list with the least bound, if that is below `limit`.
    fn take_below(&mut self, limit: f32) -> Option<usize> {
        let mut top = self.blocks.peek_mut().filter(|it| self.base + it.get().0 < limit)?;
        let (bound, block) = top.get();
        let (bounds, first) = &mut self.bounds[block];
        let lane = bounds.iter().position(|it| *it == bound)?;
        bounds[lane] = f32::INFINITY;
        *top = Queued::new(least(bounds), block);
        Some(*first + lane).inspect(|it| prefetch(&self.centroids.records[*it]))
    }
}

impl Iterator for Ranking<'_> {
    type Item = (usize, f32);

    fn next(&mut self) -> Option<(usize, f32)> {
        while let Some(first) =
            self.take_below(self.compared.peek().map_or(f32::INFINITY, |it| it.get().0))
        {
            let mut batch = [Some(first); BATCH];
            batch[1..].fill_with(|| self.take_below(f32::INFINITY));
            batch.iter().flatten().for_each(|it| prefetch_all(&self.centroids.records[*it]));
            for list in batch.into_iter().flatten() {
                let score = self.centroids.record(list).score(self.metric, self.query);
                self.compared.push(Queued::new(score, list));
            }
        }
        let (score, list) = self.compared.pop()?.get();
        if self.n_given > 0 && list < self.centroids.n_trained {
            self.n_given -= 1;
            if self.n_given == 0 {
                self.estimate(0..self.centroids.n_trained, self.given);
            }
        }
        Some((list, score))
    }
}

#[cfg(test)]
mod tests {
    use super::{super::record::encode, *};

    /// Centroids of one block share a large part.
    fn centroid(list: usize) -> Vec<f32> {
        let noise =
            |seed: usize| (xxhash_rust::xxh3::xxh3_64(&seed.to_le_bytes()) % 201) as f32 - 100.0;
        (0..64).map(|at| 3.0 * noise(list / LANES * 64 + at) + noise(!(list * 64 + at))).collect()
    }

    #[test]
    fn near_groups_have_the_nearest_list_or_yield_to_all_lists() {
        let n_lists = 64 * LANES + 5;
        let records = (0..n_lists).map(|it| encode(&centroid(it)).into());
        let mut all = Centroids::new(vec![0.0; 64], records);
        assert_eq!(all.near(&centroid(0)).count(), 40 * LANES + 5);
        for list in (0..n_lists).rev().step_by(37) {
            assert!(all.near(&centroid(list)).take(3).any(|it| it.0 == list), "{list}");
        }
        (1..n_lists).for_each(|it| all.remove(it));
        (0..n_lists).step_by(LANES).for_each(|it| assert_eq!(all.assign(&centroid(it)), [0, 0]));
    }
}

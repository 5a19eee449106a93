//! The centroids of the lists. They have one-bit codes too, so that ranking them compares only a
//! few in full.

use std::{cmp::Reverse, collections::BinaryHeap};

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::{
    block::{Block, Blocks, Entry, Tables, block_bytes},
    record::{Record, difference, dot, encode},
};
use crate::{
    Metric,
    kernels::{
        lookup::{LANES, vectorized},
        prefetch, prefetch_all,
    },
};

/// A centroid is compared in full if it would be the next one with this many standard deviations.
const CONFIDENCE: f32 = 1.0;

/// Centroids that are compared together, so that their cache misses overlap.
const BATCH: usize = 4;

/// A vector's second list is one of this many next lists.
const SECOND_CHOICES: usize = 7;

/// The penalty for a second residual that is parallel to the first (SOAR: Sun and others, 2023).
const PARALLEL_WEIGHT: f32 = 1.5;

/// A score as an integer with the same order.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Ordered(i32);

impl Ordered {
    const MAX: Ordered = Ordered(f32::INFINITY.to_bits().cast_signed());

    #[inline(always)]
    pub fn new(score: f32) -> Ordered {
        let bits = score.to_bits().cast_signed();
        Ordered(bits ^ (bits >> 31 & i32::MAX))
    }

    pub fn get(self) -> f32 {
        f32::from_bits((self.0 ^ (self.0 >> 31 & i32::MAX)).cast_unsigned())
    }
}

#[derive(Clone, Default, Serialize, Deserialize)]
pub(super) struct Centroids {
    pub center: Vec<f32>,
    /// The record of each list's centroid. It is empty for a list that was merged into others.
    records: Vec<Bytes>,
    /// The codes for the l2 distance and for the inner product.
    codes: [Blocks; 2],
}

impl Centroids {
    pub fn new(center: Vec<f32>) -> Centroids {
        Centroids { center, ..Centroids::default() }
    }

    pub fn len(&self) -> usize {
        self.records.len()
    }

    pub fn has(&self, list: usize) -> bool {
        !self.records[list].is_empty()
    }

    pub fn record(&self, list: usize) -> Record<'_> {
        Record(&self.records[list])
    }

    /// Replaces or removes a centroid, or appends one at `len`.
    pub fn set(&mut self, list: usize, values: Option<&[f32]>) {
        self.records.resize(self.len().max(list + 1), Bytes::new());
        self.records[list] = values.map(encode).unwrap_or_default().into();
        for (codes, metric) in self.codes.iter_mut().zip([Metric::L2, Metric::InnerProduct]) {
            let entry =
                values.map(|it| Entry::new(list as u32, metric, it, &self.center, &self.center));
            codes.set(list, &entry.unwrap_or_else(|| Entry::unused(self.center.len())));
        }
    }

    pub fn memory_bytes(&self) -> usize {
        self.len() * (2 * self.center.len() + size_of::<Bytes>()) + 2 * self.codes[0].bytes.len()
    }

    /// Returns all lists with their centroids' scores, approximately in ascending order.
    pub fn rank<'a>(&'a self, metric: Metric, query: &'a [f32]) -> Ranking<'a> {
        let centered = difference(query, &self.center);
        let (square, is_product) = (dot(&centered, &centered), metric == Metric::InnerProduct);
        let base = if is_product { -2.0 * dot(query, &self.center) } else { square };
        let blocks =
            self.codes[usize::from(is_product)].bytes.chunks_exact(block_bytes(query.len()));
        vectorized(
            #[inline(always)]
            || {
                let tables = Tables::new(&centered);
                let margin = CONFIDENCE * tables.margin(square);
                let (mut bounds, mut least) =
                    (vec![[Ordered::MAX; LANES]; blocks.len()], Vec::with_capacity(blocks.len()));
                let mut ahead = blocks.clone().skip(1);
                for (bounds, block) in bounds.iter_mut().zip(blocks) {
                    let next = Block(ahead.next().unwrap_or(block));
                    let estimates = Block(block).estimates(&tables, margin, next);
                    for lane in 0..LANES {
                        bounds[lane] = Ordered::new(base + estimates[lane]);
                    }
                    least.push(Reverse((minimum(bounds), least.len() as u32)));
                }
                Ranking {
                    centroids: self,
                    metric,
                    query,
                    tables,
                    bounds,
                    blocks: least.into(),
                    compared: BinaryHeap::with_capacity(64),
                }
            },
        )
    }

    /// Returns the two lists of a vector. They are the same if there is only one.
    pub fn assign(&self, values: &[f32]) -> [u32; 2] {
        let mut ranking = self.rank(Metric::L2, values);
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

#[inline(always)]
fn minimum(bounds: &[Ordered; LANES]) -> Ordered {
    Ordered(bounds.iter().fold(i32::MAX, |least, it| least.min(it.0)))
}

pub(super) struct Ranking<'a> {
    centroids: &'a Centroids,
    metric: Metric,
    query: &'a [f32],
    pub tables: Tables,
    /// The probable lower bounds of the centroids that are not compared yet.
    bounds: Vec<[Ordered; LANES]>,
    /// The blocks of `bounds`, by their least bound.
    blocks: BinaryHeap<Reverse<(Ordered, u32)>>,
    compared: BinaryHeap<Reverse<(Ordered, u32)>>,
}

impl Ranking<'_> {
    /// Removes and returns the list with the least bound, if that is below `limit`.
    fn take_below(&mut self, limit: Ordered) -> Option<usize> {
        let mut top = self.blocks.peek_mut().filter(|it| it.0.0 < limit)?;
        let Reverse((bound, block)) = *top;
        let bounds = &mut self.bounds[block as usize];
        let lane = bounds.iter().position(|it| *it == bound)?;
        bounds[lane] = Ordered::MAX;
        top.0.0 = minimum(bounds);
        Some(block as usize * LANES + lane).inspect(|it| prefetch(&self.centroids.records[*it]))
    }
}

impl Iterator for Ranking<'_> {
    type Item = (usize, f32);

    fn next(&mut self) -> Option<(usize, f32)> {
        while let Some(first) =
            self.take_below(self.compared.peek().map_or(Ordered::MAX, |it| it.0.0))
        {
            let mut batch = [Some(first); BATCH];
            batch[1..].fill_with(|| self.take_below(Ordered::MAX));
            batch.iter().flatten().for_each(|it| prefetch_all(&self.centroids.records[*it]));
            for list in batch.into_iter().flatten() {
                let score = self.centroids.record(list).score(self.metric, self.query);
                self.compared.push(Reverse((Ordered::new(score), list as u32)));
            }
        }
        self.compared.pop().map(|Reverse((score, list))| (list as usize, score.get()))
    }
}

//! Graph traversal: greedy descent through the upper layers, then best-first search in the lowest
//! layer, with or without a filter.

use std::{cmp::Reverse, collections::BinaryHeap};

use super::{Graph, visited::Visited};
use crate::{
    flat::{Matcher, ordered, unordered},
    index::Statistics,
    quantize::Probe,
    store::slots::{NONE, Slots},
};

/// Neighbours gone through at once: a list, or the lists behind one.
const BATCH: usize = 256;

/// Nodes of the layer above with which a search of the lowest one begins.
const STARTS: usize = 16;

/// A node and its rank, in one number that orders by rank.
#[inline]
pub(super) fn packed(rank: f32, id: u32) -> u64 {
    u64::from(ordered(rank)) << 32 | u64::from(id)
}

/// A matching entry, ordered by (rank, key).
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Found {
    pub(super) rank: u32,
    pub(super) key: u64,
    pub(super) id: u32,
}

/// The nearest matching entries: one for each of the `ef` nearest nodes, and `ef` of their twins.
/// Twins are counted separately, because many equal vectors would otherwise end a search before it
/// has seen anything else.
pub(super) struct Results {
    ef: usize,
    found: BinaryHeap<Found>,
    twins: BinaryHeap<Found>,
}

impl Results {
    pub(super) fn new(ef: usize) -> Self {
        Self { ef, found: BinaryHeap::with_capacity(ef + 1), twins: BinaryHeap::new() }
    }

    /// Above this rank nothing is of use any more.
    #[inline]
    pub(super) fn limit(&self) -> u32 {
        match self.found.peek() {
            Some(worst) if self.found.len() >= self.ef => worst.rank,
            _ => u32::MAX,
        }
    }

    #[inline]
    pub(super) fn push(&mut self, found: Found, is_twin: bool) {
        let nearest = if is_twin { &mut self.twins } else { &mut self.found };
        nearest.push(found);
        if nearest.len() > self.ef {
            nearest.pop();
        }
    }

    pub(super) fn into_ids(self) -> Vec<u32> {
        self.found.into_iter().chain(self.twins).map(|found| found.id).collect()
    }
}

/// A node met by a search that links or begins another one: its rank, and the node.
pub(super) type Candidate = (f32, u32);

fn unpacked(node: u64) -> Candidate {
    (unordered((node >> 32) as u32), node as u32)
}

impl Graph {
    /// Returns the start nodes for layer `to`: the nearest nodes of the layer above, reached
    /// greedily from the top.
    ///
    /// There are several, because a search can get stuck near a bad start: among near-duplicates,
    /// its candidates soon all belong to one cluster. The layer above has few of the duplicates, so
    /// a few candidates reach farther.
    pub(super) fn approach(
        &self,
        slots: &Slots,
        probe: &Probe,
        (entry, top): (u32, usize),
        to: usize,
        n_distances: &mut usize,
    ) -> Vec<Candidate> {
        let mut near = vec![(slots.rank(probe, entry), entry)];
        for layer in (to + 1..=top).rev() {
            let ef = if layer == to + 1 { STARTS } else { 1 };
            let mut met = Vec::new();
            near = self.nearest_nodes(slots, probe, &near, layer, ef, &mut met);
            *n_distances += met.len();
        }
        near
    }

    /// Returns the `ef` nearest nodes of a layer, nearest first, regardless of visibility. All
    /// visited nodes are added to `met`.
    pub(super) fn nearest_nodes(
        &self,
        slots: &Slots,
        probe: &Probe,
        starts: &[Candidate],
        layer: usize,
        ef: usize,
        met: &mut Vec<u64>,
    ) -> Vec<Candidate> {
        let mut visited = self.pool.take(slots.capacity());
        let mut nearest: BinaryHeap<Reverse<u64>> = BinaryHeap::with_capacity(4 * ef);
        let mut found: BinaryHeap<u64> = BinaryHeap::with_capacity(ef + 1);
        met.reserve(16 * ef);
        let mut batch = Vec::with_capacity(BATCH);
        for &(rank, id) in starts {
            visited.insert(id);
            let node = packed(rank, id);
            met.push(node);
            nearest.push(Reverse(node));
            found.push(node);
        }
        while let Some(Reverse(node)) = nearest.pop() {
            if found.len() >= ef && found.peek().is_some_and(|&worst| node > worst) {
                break;
            }
            batch.clear();
            batch.extend(slots.neighbours(node as u32, layer));
            visited.keep_new(&mut batch);
            for id in slots.prefetched(&batch) {
                let node = packed(slots.rank(probe, id), id);
                met.push(node);
                if found.len() < ef || found.peek().is_some_and(|&worst| node < worst) {
                    slots.prefetch_links(id, layer);
                    nearest.push(Reverse(node));
                    found.push(node);
                    if found.len() > ef {
                        found.pop();
                    }
                }
            }
        }
        self.pool.give(visited);
        let mut found = found.into_sorted_vec();
        found.truncate(ef);
        found.into_iter().map(unpacked).collect()
    }
}

/// Of all nodes that a search met, some of those farther than the `near` ones it kept; nearest first.
pub(super) fn farther(met: &[u64], near: &[Candidate], step: usize) -> Vec<Candidate> {
    let last = near.last().map_or(0, |&(rank, id)| packed(rank, id));
    let mut far: Vec<u64> = met.iter().copied().filter(|&node| node > last).step_by(step).collect();
    far.sort_unstable();
    far.into_iter().map(unpacked).collect()
}

/// One search of the lowest layer.
pub(super) struct Walk<'a> {
    pub(super) slots: &'a Slots,
    pub(super) probe: &'a Probe,
    pub(super) matcher: &'a Matcher<'a>,
    /// Entries kept.
    pub(super) ef: usize,
    pub(super) visited: Visited,
    pub(super) spent: &'a mut Statistics,
}

impl Walk<'_> {
    /// Adds a node's entry and its twins to the results if they match.
    #[inline]
    fn admit(&mut self, node: u32, rank: u32, results: &mut Results) {
        let (mut id, mut is_twin) = (node, false);
        while id != NONE {
            if self.matcher.passes(self.slots, id, self.spent) {
                results.push(Found { rank, key: self.slots.key(id), id }, is_twin);
                is_twin = true;
            }
            id = self.slots.twin(id);
        }
    }

    /// Computes the rank of a node, and queues it if it may lead to results.
    #[inline]
    fn meet(&mut self, id: u32, nearest: &mut BinaryHeap<Reverse<u64>>, results: &mut Results) {
        let node = packed(self.slots.rank(self.probe, id), id);
        let rank = (node >> 32) as u32;
        self.spent.n_distances += 1;
        if rank <= results.limit() {
            self.slots.prefetch_links(id, 0);
            nearest.push(Reverse(node));
            self.admit(id, rank, results);
        }
    }

    /// Best-first search over all nodes, keeping the matching entries. Stops after `limit` nodes.
    pub(super) fn over_all(&mut self, starts: &[Candidate], limit: usize) -> Vec<u32> {
        self.best_first(starts, limit, |walk, node, n_left, batch| {
            batch.extend(walk.slots.neighbours(node, 0));
            walk.visited.keep_new(batch);
            walk.spent.n_candidates += batch.len();
            *n_left = n_left.saturating_sub(batch.len());
        })
    }

    /// Best first over nodes that match, stepping over those that do not (ACORN, Patel et al. 2024): their neighbours
    /// stand in for them. Cut short after `limit` tests.
    pub(super) fn over_matching(&mut self, starts: &[Candidate], limit: usize) -> Vec<u32> {
        self.best_first(starts, limit, Self::matching_near)
    }

    /// Expands the nearest unexpanded node until that node is farther than all results. `near` adds
    /// a node's neighbours to the empty batch, and deducts from the remaining limit.
    #[inline]
    fn best_first(
        &mut self,
        starts: &[Candidate],
        limit: usize,
        near: impl Fn(&mut Self, u32, &mut usize, &mut Vec<u32>),
    ) -> Vec<u32> {
        let mut nearest = BinaryHeap::with_capacity(4 * self.ef);
        let mut results = Results::new(self.ef);
        let mut batch = Vec::with_capacity(BATCH);
        let mut n_left = limit;
        for &(rank, id) in starts {
            self.visited.insert(id);
            nearest.push(Reverse(packed(rank, id)));
            self.admit(id, ordered(rank), &mut results);
        }
        while let Some(Reverse(node)) = nearest.pop() {
            if (node >> 32) as u32 > results.limit() {
                break;
            }
            batch.clear();
            near(self, node as u32, &mut n_left, &mut batch);
            for id in self.slots.prefetched(&batch) {
                self.meet(id, &mut nearest, &mut results);
            }
            if n_left == 0 {
                self.spent.is_cut_short = true;
                break;
            }
        }
        results.into_ids()
    }

    /// Matching nodes one or two links away that were not seen before.
    fn matching_near(&mut self, node: u32, n_left: &mut usize, batch: &mut Vec<u32>) {
        let slots = self.slots;
        for id in slots.neighbours(node, 0) {
            if self.visited.contains(id) {
                continue;
            }
            if !self.visited.is_refused(id) && self.is_match(id, n_left) {
                self.visited.insert(id);
                batch.push(id);
                continue;
            }
            // It does not match and is gone through once.
            self.visited.insert(id);
            for next in slots.neighbours(id, 0) {
                if self.visited.contains(next) || self.visited.is_refused(next) {
                    continue;
                }
                if self.is_match(next, n_left) {
                    self.visited.insert(next);
                    batch.push(next);
                } else {
                    self.visited.refuse(next);
                }
            }
        }
    }

    /// Returns true if a node or one of its twins matches.
    fn is_match(&mut self, node: u32, n_left: &mut usize) -> bool {
        *n_left = n_left.saturating_sub(1);
        self.spent.n_candidates += 1;
        let mut id = node;
        while id != NONE {
            if self.matcher.passes(self.slots, id, self.spent) {
                return true;
            }
            id = self.slots.twin(id);
        }
        false
    }
}

//! A resumable search. Entries that were visited but not returned stay in a heap.
//!
//! When the graph is exhausted, the entries never visited are scanned. So every entry is returned
//! once, however the graph changes between calls.

use std::{cmp::Reverse, collections::BinaryHeap, sync::atomic::Ordering::*};

use super::{Graph, traverse::packed, visited::Visited};
use crate::{
    error::Result,
    flat::{self, Matcher, Ranked},
    index::{Cursor, Hit, Request, Statistics, Strategy, VectorIndex},
    plan,
    quantize::Probe,
    store::slots::{Kind, NONE, Slots},
};

pub(super) struct GraphCursor<'a> {
    graph: &'a Graph,
    probe: Probe,
    matcher: Matcher<'a>,
    ef: usize,
    /// Nodes visited but not expanded.
    nearest: BinaryHeap<Reverse<u64>>,
    /// Entries visited but not returned, by exact rank.
    found: BinaryHeap<Reverse<Ranked>>,
    visited: Visited,
    /// Slots there were at the beginning; a reader's snapshot knows no later ones.
    n_slots: u32,
    is_begun: bool,
    n_gone_through: usize,
    is_scanned: bool,
    /// See [`Request::visits_max`].
    visits_max: usize,
    spent: Statistics,
}

impl<'a> GraphCursor<'a> {
    pub(super) fn new(graph: &'a Graph, probe: Probe, request: &Request<'a>) -> Self {
        let slots = graph.store.slots.read();
        graph.n_cursors.fetch_add(1, AcqRel);
        let (n_slots, visits_max) =
            (graph.store.n_slots(), request.visits_max.unwrap_or(usize::MAX));
        let is_exact = graph.cost(request).strategy.is_exact() && n_slots as usize <= visits_max;
        Self {
            graph,
            probe,
            matcher: Matcher::new(request.at, request.filter),
            ef: plan::ef(request),
            nearest: BinaryHeap::new(),
            found: BinaryHeap::new(),
            visited: graph.pool.take(slots.capacity()),
            n_slots,
            // Without start nodes, the first call scans all entries.
            is_begun: is_exact,
            n_gone_through: 0,
            is_scanned: false,
            visits_max,
            spent: Statistics { strategy: Strategy::Traversal, ..Statistics::default() },
        }
    }

    fn meet(&mut self, slots: &Slots, node: u32) {
        if node >= self.n_slots || !self.visited.insert(node) {
            return;
        }
        self.spent.n_candidates += 1;
        self.spent.n_distances += 1;
        self.nearest.push(Reverse(packed(slots.rank(&self.probe, node), node)));
        self.give(slots, node);
        let mut id = slots.twin(node);
        while id != NONE {
            if id < self.n_slots && self.visited.insert(id) {
                self.give(slots, id);
            }
            id = slots.twin(id);
        }
    }

    fn give(&mut self, slots: &Slots, id: u32) {
        if slots.kind(id) != Kind::Empty && self.matcher.passes(slots, id, &mut self.spent) {
            self.spent.n_rescored += 1;
            let rank = slots.exact_rank(&self.probe, id);
            self.found.push(Reverse(Ranked { rank, key: slots.key(id), id }));
        }
    }

    /// Returns the steps of a search for `n` matches. A step meets many nodes, so the first `n`
    /// that are met are not the nearest.
    fn steps_for(&self, n: usize) -> usize {
        let n_steps = n.saturating_mul(self.spent.n_candidates) / self.spent.n_rescored.max(1);
        n_steps.max(self.ef)
    }

    /// Goes on until enough entries are nearer than any node left, or no node is left.
    fn advance(&mut self, slots: &Slots, n: usize) {
        if !self.is_begun {
            self.is_begun = true;
            let unlinked = self.graph.unlinked.lock().ids(self.matcher.at);
            if let Some(entry) = self.graph.entry()
                && !self.probe.loose
            {
                let spent = &mut self.spent.n_distances;
                let starts = self.graph.approach(slots, &self.probe, entry, 0, spent);
                starts.iter().for_each(|&(_, node)| self.meet(slots, node));
            }
            for id in unlinked {
                if id < self.n_slots && self.visited.insert(id) {
                    self.give(slots, id);
                }
            }
        }
        let mut n_fresh = 0;
        while self.found.len() < n || n_fresh < self.steps_for(n) {
            // The first candidates are always looked at.
            if self.spent.n_candidates >= self.visits_max && self.n_gone_through >= self.ef {
                self.spent.is_cut_short = self.found.len() < n;
                return;
            }
            let Some(Reverse(node)) = self.nearest.pop() else { break };
            n_fresh += 1;
            self.n_gone_through += 1;
            let next: Vec<u32> = slots.neighbours(node as u32, 0).collect();
            next.iter().for_each(|&id| slots.prefetch(id));
            next.into_iter().for_each(|id| self.meet(slots, id));
        }
        if self.found.len() < n && !self.is_scanned {
            self.is_scanned = true;
            for id in 0..self.n_slots {
                if self.spent.n_candidates >= self.visits_max {
                    self.spent.is_cut_short = true;
                    return;
                }
                if self.visited.insert(id) {
                    self.spent.n_candidates += 1;
                    self.give(slots, id);
                }
            }
        }
    }
}

impl Cursor for GraphCursor<'_> {
    fn next(&mut self, n: usize) -> Result<Vec<Hit>> {
        let graph = self.graph;
        let slots = graph.store.slots.read();
        self.advance(&slots, n);
        let mut ranked = Vec::new();
        while ranked.len() < n
            && let Some(Reverse(entry)) = self.found.pop()
        {
            ranked.push(entry);
        }
        Ok(flat::hits(ranked, graph.store.options.metric))
    }

    fn statistics(&self) -> Statistics {
        self.spent
    }
}

impl Drop for GraphCursor<'_> {
    fn drop(&mut self) {
        self.graph.pool.give(std::mem::take(&mut self.visited));
        self.graph.n_cursors.fetch_sub(1, AcqRel);
    }
}

#[cfg(test)]
mod tests {
    use crate::{Filter, LATEST, Metric, Options, Request, Vector, create};

    #[test]
    fn cursor_of_a_small_graph_is_exact() {
        let graph = create(&Options::new(3, Metric::L2)).expect("a graph");
        for n in 0..750_u64 {
            let vector = [n * n % 17, n % 11, n * 3 % 13].map(|it| it as f32);
            graph.insert(n, 1, Vector::Dense(&vector)).expect("an entry");
        }
        let query = Vector::Dense(&[35.0, 0.0, 9.0]);
        let request = Request {
            k: 1,
            ef: 1,
            at: LATEST,
            filter: Filter::All,
            exact_below: 751,
            visits_max: None,
        };
        let mut cursor = graph.cursor(query, &request).expect("a cursor");
        let hits = Vec::from_iter((0..3).flat_map(|_| cursor.next(256).expect("hits")));
        assert_eq!(hits.len(), 750);
        assert!(hits.is_sorted_by_key(|it| it.distance));
    }
}

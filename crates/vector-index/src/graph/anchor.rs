//! Ensures that a search for each node's own vector finds that node.
//!
//! A node may be linked only from nodes that a search for it does not visit. This module searches
//! for each node. A node that is not found becomes a tree child of the nearest node that was found.
//! Links between a child and its parent are never dropped, so the next search reaches it. A build
//! checks all nodes, and each collection checks the next nodes in rotation.

use std::sync::atomic::Ordering::*;

use parking_lot::Mutex;

use super::{Graph, collect::is_below, is_linkable};
use crate::{
    options::Metric,
    parallel::{cores, in_parallel},
    store::slots::{NONE, Slots},
};

/// Candidates in the search for a node. This is fewer than the 64 with which every node should be
/// found, to leave a margin for later changes.
const SELF_EF: usize = 40;

/// A search with fewer candidates takes the first steps of that search, and finds most nodes.
const QUICK_EF: usize = 3;

/// Nodes looked for in one collection: about a second of one core.
const ANCHORS_MAX: u32 = 20_000;

/// Rounds in which the nodes that were not found, and those that lost a link to them, are searched
/// for again.
const ROUNDS: usize = 6;

impl Graph {
    /// Searches for every node, after a bulk insert. Returns true if it finished.
    pub(super) fn anchor_all(&self, is_stopping: &(dyn Fn() -> bool + Sync)) -> bool {
        let _maintenance = self.maintenance.lock();
        self.anchor(self.in_tree_order(), cores(), is_stopping);
        !is_stopping()
    }

    /// Returns all slots, depth first. Consecutive searches then find their nodes cached.
    fn in_tree_order(&self) -> Vec<u32> {
        let n_slots = self.store.n_slots();
        let slots = self.store.slots.read();
        let mut edges = Vec::from_iter((0..n_slots).map(|id| (slots.parent(id), id)));
        drop(slots);
        edges.sort_unstable();
        let (mut is_listed, mut ids) = (vec![false; edges.len()], Vec::with_capacity(edges.len()));
        let mut pending = Vec::from_iter((0..n_slots).rev());
        while let Some(id) = pending.pop() {
            if !std::mem::replace(&mut is_listed[id as usize], true) {
                ids.push(id);
                let later = &edges[edges.partition_point(|it| it.0 < id)..];
                pending.extend(later.iter().take_while(|it| it.0 == id).map(|it| it.1));
            }
        }
        ids
    }

    /// Looks for the next nodes in turn. The caller holds the maintenance lock.
    pub(super) fn anchor_next(&self) {
        let n = self.store.n_slots();
        let begin = self.next_anchor.load(Acquire).min(n);
        let end = (begin + ANCHORS_MAX).min(n);
        let around = if end == n { begin.min(ANCHORS_MAX - (end - begin)) } else { 0 };
        self.next_anchor.store(if end == n { around } else { end }, Release);
        // In the background: the other cores are for queries.
        self.anchor((begin..end).chain(0..around).collect(), 1, &|| false);
    }

    fn anchor(&self, mut ids: Vec<u32>, n_threads: usize, is_stopping: &(dyn Fn() -> bool + Sync)) {
        if self.store.options.metric == Metric::InnerProduct {
            // With this metric, a vector's nearest neighbour is a longer vector, not itself.
            return;
        }
        for _ in 0..ROUNDS {
            let lost = Mutex::new(Vec::new());
            let looked = in_parallel(ids.len(), n_threads, &|i| {
                let slots = self.store.slots.read();
                if !is_stopping() && !self.finds_itself(&slots, ids[i]) {
                    lost.lock().push(ids[i]);
                }
                Ok(())
            });
            ids = lost.into_inner();
            if looked.is_err() || ids.is_empty() {
                return;
            }
            // Sequentially, because the tree is re-rooted.
            ids.sort_unstable();
            for id in ids.clone() {
                if is_stopping() {
                    return;
                }
                let slots = self.store.slots.read();
                ids.extend(self.move_below_nearest(&slots, id));
            }
        }
    }

    fn finds_itself(&self, slots: &Slots, id: u32) -> bool {
        let finds = |ef| self.near(slots, id, ef).iter().any(|&(_, node)| node == id);
        !is_linkable(slots, id) || finds(QUICK_EF) || finds(SELF_EF)
    }

    /// Returns the nodes that a search for a node visits, nearest first.
    fn near(&self, slots: &Slots, id: u32, ef: usize) -> Vec<(f32, u32)> {
        let options = &self.store.options;
        let (Ok(probe), Some(entry)) = (slots.stored(id, options.dim).probe(options), self.entry())
        else {
            return Vec::new();
        };
        let starts = self.approach(slots, &probe, entry, 0, &mut 0);
        self.nearest_nodes(slots, &probe, &starts[..ef.min(starts.len())], 0, ef, &mut Vec::new())
    }

    /// Gives a node another parent. Returns the nodes that lost a link as a result.
    fn move_below_nearest(&self, slots: &Slots, id: u32) -> Vec<u32> {
        let near = self.near(slots, id, SELF_EF);
        if near.iter().any(|&(_, node)| node == id) || slots.parent(id) == NONE {
            return Vec::new();
        }
        let children_max = self.store.options.m as u32;
        let parent = near.iter().map(|&(_, node)| node).find(|&node| {
            !is_below(slots, node, id) && self.reserve_child(slots, node, children_max)
        });
        let Some(parent) = parent else { return Vec::new() };
        slots.n_children(slots.parent(id)).fetch_sub(1, AcqRel);
        slots.set_parent(id, parent);
        let mut unlinked = self.link_back(slots, id, parent, 0);
        unlinked.extend(self.link_back(slots, parent, id, 0));
        unlinked
    }
}

//! Garbage collection: removes ended entries from the graph, reroutes the links to them, and reuses
//! their slots.
//!
//! There are four steps, and each leaves a searchable graph:
//!
//! 1. Mark the nodes as doomed, so that no new link points to them.
//! 2. Give their children in the tree new parents.
//! 3. Repair every neighbor list that contains them.
//! 4. Free them once no thread can still refer to them.

use std::{
    collections::{BTreeSet, HashSet},
    sync::atomic::Ordering::*,
};

use super::{Graph, is_linkable};
use crate::{
    index::Collected,
    options::Metric,
    store::slots::{Kind, NONE, Slots},
};

/// If more than this share of nodes is removed at once, a rebuild costs less than the quality lost
/// by repairing.
const REBUILD_SHARE: f64 = 0.3;

/// By inner product, nearly all links lead to a few long vectors, and repairs cannot find the next
/// longest. A rebuild is advised once this share of the links has been lost.
const LOST_LINKS_MAX: f64 = 0.5;

/// Candidates to mend one list with: enough to choose from, few enough to compare.
const MEND_MAX: usize = 128;

impl Graph {
    pub(super) fn collect_entries(&self, oldest: u64) -> Collected {
        let mut limbo = self.maintenance.lock();
        let (gone, doomed, n_nodes) = self.doom(oldest);
        // Insertions that chose a node before it was doomed end here; later ones see the mark.
        drop(self.writes.write());
        let mut collected = Collected {
            n_entries: gone.len() + doomed.len(),
            n_mended: 0,
            is_rebuild_advised: doomed.len() as f64 > REBUILD_SHARE * n_nodes as f64,
        };
        if !doomed.is_empty() {
            let slots = self.store.slots.read();
            if self.store.options.metric == Metric::InnerProduct {
                let mut lost = self.lost_links.lock();
                *lost += self.doomed_share_of_links(&slots);
                collected.is_rebuild_advised |= *lost > LOST_LINKS_MAX;
            }
            self.move_root(&slots);
            for &id in &doomed {
                let parent = slots.parent(id);
                if parent != NONE && is_linkable(&slots, parent) {
                    slots.n_children(parent).fetch_sub(1, AcqRel);
                }
            }
            self.find_parents(&slots);
            collected.n_mended = self.mend(&slots);
            self.move_entry(&slots);
        }
        self.free(gone, doomed, &mut limbo);
        self.promote_all(oldest);
        self.anchor_next();
        collected
    }

    fn doomed_share_of_links(&self, slots: &Slots) -> f64 {
        let (mut n_links, mut n_doomed) = (0_u64, 0_u64);
        for id in (0..self.store.n_slots()).filter(|&id| is_linkable(slots, id)) {
            for next in slots.neighbours(id, 0) {
                n_links += 1;
                n_doomed += u64::from(!is_linkable(slots, next));
            }
        }
        n_doomed as f64 / n_links.max(1) as f64
    }

    /// Marks ended entries. Returns the ended entries that are not nodes and are out of all chains,
    /// the marked nodes, and the previous number of nodes.
    fn doom(&self, oldest: u64) -> (Vec<u32>, Vec<u32>, usize) {
        let slots = self.store.slots.read();
        let ids = 0..self.store.n_slots();
        let is_over = |id: u32| slots.to(id) <= oldest;
        let mut gone = Vec::new();
        let twins = ids.clone().filter(|&id| slots.kind(id) == Kind::Twin && is_over(id));
        let with_ended_twins: BTreeSet<u32> = twins.map(|id| slots.parent(id)).collect();
        for node in with_ended_twins {
            self.unchain(&slots, node, &is_over, &mut gone);
        }
        let mut stays = |&id: &u32| {
            if is_over(id) {
                gone.push(id);
            }
            !is_over(id)
        };
        self.loose.write().retain(&mut stays);
        self.unlinked.lock().waiting.retain(&mut stays);
        self.unlinked.lock().ended.retain(stays);
        let (mut doomed, mut n_nodes) = (Vec::new(), 0);
        for id in ids.filter(|&id| slots.kind(id) == Kind::Linked) {
            n_nodes += 1;
            if is_over(id) {
                let _lock = self.stripe(id).lock();
                // A node with twins stays: it is where they are found.
                if slots.twin(id) == NONE {
                    slots.set_kind(id, Kind::Doomed, NONE);
                    doomed.push(id);
                }
            }
        }
        (gone, doomed, n_nodes)
    }

    /// Removes ended twins from a node's chain, which may be as long as the number of equal
    /// vectors. They keep their link to the next twin, for concurrent readers.
    fn unchain(
        &self,
        slots: &Slots,
        node: u32,
        is_over: &dyn Fn(u32) -> bool,
        gone: &mut Vec<u32>,
    ) {
        let _lock = self.stripe(node).lock();
        let (mut before, mut id) = (node, slots.twin(node));
        while id != NONE {
            let next = slots.twin(id);
            if is_over(id) {
                slots.set_kind(before, slots.kind(before), next);
                gone.push(id);
            } else {
                before = id;
            }
            id = next;
        }
    }

    /// Re-roots the tree so that its root stays in the graph.
    fn move_root(&self, slots: &Slots) {
        let _lock = self.entry_lock.lock();
        if is_linkable(slots, self.root.load(Acquire)) {
            return;
        }
        let Some(root) = (0..self.store.n_slots()).find(|&id| is_linkable(slots, id)) else {
            self.root.store(NONE, Release);
            self.set_entry(None);
            return;
        };
        let mut path = vec![root];
        let mut id = slots.parent(root);
        while id != NONE {
            path.push(id);
            id = slots.parent(id);
        }
        // From the top down each edge is held by one of its ends at any time, so pruning never drops it.
        for pair in path.windows(2).rev() {
            let (child, parent) = (pair[0], pair[1]);
            slots.set_parent(parent, child);
            slots.n_children(child).fetch_add(1, AcqRel);
            slots.n_children(parent).fetch_sub(1, AcqRel);
        }
        slots.set_parent(root, NONE);
        self.root.store(root, Release);
    }

    /// Gives every node below a doomed one another parent, near it if possible. A second root gets one, too.
    fn find_parents(&self, slots: &Slots) {
        let is_orphan = |id: u32| {
            let parent = slots.parent(id);
            let is_child = parent != NONE && is_linkable(slots, parent);
            is_linkable(slots, id) && !is_child && id != self.root.load(Acquire)
        };
        for id in (0..self.store.n_slots()).filter(|&id| is_orphan(id)) {
            let mut near = self.around(slots, id, 0);
            near.sort_by(|&a, &b| slots.rank_between(id, a).total_cmp(&slots.rank_between(id, b)));
            let parent = self.possible_parents(id, near.into_iter()).find(|&(node, max)| {
                is_linkable(slots, node)
                    && !is_below(slots, node, id)
                    && self.reserve_child(slots, node, max)
            });
            // The root is never below anything, but may have no room; then the tree has another node that has.
            let parent = parent.map_or_else(|| self.root.load(Acquire), |it| it.0);
            slots.set_parent(id, parent);
            self.link_back(slots, id, parent, 0);
            self.link_back(slots, parent, id, 0);
        }
    }

    /// Nodes that stay, one link away or behind doomed ones.
    fn around(&self, slots: &Slots, id: u32, layer: usize) -> Vec<u32> {
        let mut seen = HashSet::from([id]);
        let mut near = Vec::new();
        let mut through = vec![id];
        while let Some(node) = through.pop() {
            for next in slots.neighbours(node, layer) {
                if near.len() >= MEND_MAX || !seen.insert(next) {
                    continue;
                }
                match slots.kind(next) {
                    Kind::Linked => near.push(next),
                    Kind::Doomed if seen.len() < 4 * MEND_MAX => through.push(next),
                    _ => {}
                }
            }
        }
        near
    }

    /// Repairs every list that contains a doomed node. Returns the number of nodes repaired.
    fn mend(&self, slots: &Slots) -> usize {
        let mut n_mended = 0;
        for id in (0..self.store.n_slots()).filter(|&id| is_linkable(slots, id)) {
            let mut is_mended = false;
            for layer in 0..=self.level(id) {
                if slots.neighbours(id, layer).all(|next| is_linkable(slots, next)) {
                    continue;
                }
                let near = self.around(slots, id, layer);
                let _lock = self.stripe(id).lock();
                // What was linked since then counts too.
                let mut ids: Vec<u32> =
                    slots.neighbours(id, layer).filter(|&next| is_linkable(slots, next)).collect();
                for next in near {
                    if !ids.contains(&next) {
                        ids.push(next);
                    }
                }
                let pruned = self.prune(slots, id, layer, &ids);
                slots.set_links(id, layer, &pruned);
                is_mended = true;
            }
            n_mended += usize::from(is_mended);
        }
        n_mended
    }

    fn move_entry(&self, slots: &Slots) {
        let _lock = self.entry_lock.lock();
        if self.entry().is_some_and(|(id, _)| is_linkable(slots, id)) {
            return;
        }
        let highest = (0..self.store.n_slots())
            .filter(|&id| is_linkable(slots, id))
            .max_by_key(|&id| self.level(id));
        self.set_entry(highest.map(|id| (id, self.level(id))));
    }

    fn free(&self, gone: Vec<u32>, doomed: Vec<u32>, limbo: &mut Vec<u32>) {
        let out: Vec<u32> = gone.into_iter().chain(doomed).collect();
        {
            let slots = self.store.slots.read();
            let is_gone: HashSet<u32> = out.iter().copied().collect();
            self.store.forget(&slots, &out, &|id| is_gone.contains(&id));
            for &id in &out {
                // A search that is on a chain of twins still finds the rest of it.
                slots.set_kind(id, Kind::Empty, slots.twin(id));
            }
        }
        limbo.extend(out);
        let mut slots = self.store.slots.write();
        // All searches have ended, but a cursor may resume and still holds IDs.
        if self.n_cursors.load(Acquire) == 0 {
            for &id in limbo.iter() {
                self.clear_links(&slots, id);
            }
            slots.forget_vectors(limbo);
            drop(slots);
            self.store.release(limbo);
            limbo.clear();
        }
    }
}

/// Whether `node` is in the part of the tree below `above`, or `above` itself.
pub(super) fn is_below(slots: &Slots, node: u32, above: u32) -> bool {
    let mut id = node;
    let mut n_left = slots.capacity();
    while id != NONE && n_left > 0 {
        n_left -= 1;
        if id == above {
            return true;
        }
        id = slots.parent(id);
    }
    false
}

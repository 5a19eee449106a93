//! Links a new node: selects diverse neighbours, adds back links with the same pruning, and assigns
//! a tree parent.

use std::sync::atomic::Ordering::*;

use super::{
    Graph, is_linkable,
    traverse::{Candidate, farther},
};
use crate::{
    error::Result,
    index::Applied,
    options::Metric,
    quantize::Probe,
    store::slots::{Kind, NONE, Slots},
};

/// Retries of a node that found no parent. They take far longer than linking another node.
const ADOPTIONS_MAX: usize = 1_000;

/// How much nearer (in squared distance) two of the nearest candidates may be to one another than to the node, and both be linked:
/// denser lists find more for each distance computed. Measured on 30,000 vectors of 384 dimensions against 1.0: the same work for
/// a recall of 0.95, a quarter less for 0.99.
const APART_SLACK: f32 = 1.2;

/// One in this many of the visited nodes outside the nearest is a candidate too. With
/// near-duplicates, the nearest nodes all belong to one cluster, and whole regions would otherwise
/// be unreachable. A search that has visited many nodes takes about `ef_construction` of them.
const FAR_STEP: usize = 2;

/// Pruning a full list removes an extra one in this many links, so that not every new link causes
/// pruning.
const SPARE_SHARE: usize = 4;

impl Graph {
    pub(super) fn insert_probe(&self, key: u64, at: u64, probe: &Probe) -> Result<Applied> {
        let _write = self.writes.read();
        let Some(id) = self.store.place(key, at, probe, &|id| self.level(id))? else {
            return Ok(Applied::Repeated);
        };
        let slots = self.store.slots.read();
        self.link(&slots, id, probe);
        Ok(Applied::Done)
    }

    /// Makes a placed entry part of the graph.
    pub(super) fn link(&self, slots: &Slots, id: u32, probe: &Probe) {
        if probe.loose {
            slots.set_kind(id, Kind::Loose, NONE);
            self.loose.write().push(id);
            return;
        }
        let level = self.level(id);
        let Some((entry, top)) = self.entry() else {
            if self.link_first(slots, id, level) {
                return;
            }
            return self.link(slots, id, probe);
        };
        let ef = self.store.options.ef_construction;
        let mut chosen: Vec<Vec<Candidate>> = Vec::new();
        let mut nearest = self.approach(slots, probe, (entry, top), level, &mut 0);
        for layer in (0..=level.min(top)).rev() {
            let mut met = Vec::new();
            nearest = self.nearest_nodes(slots, probe, &nearest, layer, ef, &mut met);
            let far = farther(&met, &nearest, FAR_STEP.max(met.len() / ef));
            chosen.push(self.choose(slots, &nearest, &far, layer));
        }
        nearest.retain(|&(_, node)| is_linkable(slots, node));
        if self.link_twin(slots, id, &nearest) {
            return;
        }
        chosen.reverse();
        self.link_lowest(slots, id, &chosen[0], &nearest);
        for (layer, neighbours) in chosen.iter().enumerate().skip(1) {
            let ids: Vec<u32> = neighbours.iter().map(|&(_, node)| node).collect();
            slots.set_links(id, layer, &ids);
            for &node in &ids {
                self.link_back(slots, node, id, layer);
            }
        }
        if level > top {
            let _lock = self.entry_lock.lock();
            if self.entry().is_none_or(|(_, top)| level > top) {
                self.set_entry(Some((id, level)));
            }
        }
    }

    /// The first node is the root and the entry point. False if another one was first.
    fn link_first(&self, slots: &Slots, id: u32, level: usize) -> bool {
        let _lock = self.entry_lock.lock();
        if self.entry().is_some() {
            return false;
        }
        self.clear_links(slots, id);
        slots.set_kind(id, Kind::Linked, NONE);
        self.root.store(id, Release);
        self.set_entry(Some((id, level)));
        true
    }

    pub(super) fn clear_links(&self, slots: &Slots, id: u32) {
        for layer in 0..=self.level(id) {
            slots.set_links(id, layer, &[]);
        }
    }

    /// Neighbours of a new node: live ones if there are enough, since links to ended ones are lost soon.
    fn choose(
        &self,
        slots: &Slots,
        nearest: &[Candidate],
        far: &[Candidate],
        layer: usize,
    ) -> Vec<Candidate> {
        let m = self.store.options.m;
        let linkable = |all: &[Candidate]| -> Vec<Candidate> {
            all.iter().copied().filter(|&(_, node)| is_linkable(slots, node)).collect()
        };
        let is_live = |&(_, node): &Candidate| slots.is_open(node) || slots.twin(node) != NONE;
        let (mut near, mut far) = (linkable(nearest), linkable(far));
        if near.iter().filter(|node| is_live(node)).count() >= m {
            near.retain(is_live);
        }
        far.retain(is_live);
        select(slots, &near, &far, &[], if layer == 0 { 2 * m - 2 * m / SPARE_SHARE } else { m })
    }

    /// Chains an entry to a node that has the very same vector, if there is one.
    pub(super) fn link_twin(&self, slots: &Slots, id: u32, nearest: &[Candidate]) -> bool {
        for &(_, node) in nearest {
            if !slots.is_same_vector(node, id) {
                continue;
            }
            let _lock = self.stripe(node).lock();
            if slots.kind(node) == Kind::Linked {
                self.clear_links(slots, id);
                slots.set_parent(id, node);
                slots.set_kind(id, Kind::Twin, slots.twin(node));
                slots.set_kind(node, Kind::Linked, id);
                return true;
            }
        }
        false
    }

    fn link_lowest(&self, slots: &Slots, id: u32, chosen: &[Candidate], nearest: &[Candidate]) {
        let mut ids: Vec<u32> = chosen.iter().map(|&(_, node)| node).collect();
        let parent = self.adopt(slots, id, chosen, nearest);
        if let Some(parent) = parent
            && !ids.contains(&parent)
        {
            ids.truncate(2 * self.store.options.m - 1);
            ids.push(parent);
        }
        slots.set_links(id, 0, &ids);
        // Set before it becomes a node, so that pruning its list keeps the parent link.
        slots.set_parent(id, parent.unwrap_or(NONE));
        slots.set_kind(id, Kind::Linked, NONE);
        let Some(parent) = parent else {
            // Every node is doomed, so a new graph begins beside the old one. If a node survives
            // after all, the next collection joins the two.
            let _lock = self.entry_lock.lock();
            self.root.store(id, Release);
            self.set_entry(Some((id, self.level(id))));
            return;
        };
        self.link_back(slots, parent, id, 0);
        for &node in ids.iter().filter(|&&node| node != parent) {
            self.link_back(slots, node, id, 0);
        }
    }

    /// Counts `id` among the children of a node near it that has room.
    fn adopt(
        &self,
        slots: &Slots,
        id: u32,
        chosen: &[Candidate],
        nearest: &[Candidate],
    ) -> Option<u32> {
        let m = self.store.options.m as u32;
        for _ in 0..ADOPTIONS_MAX {
            // Children may take all links except the parent link only if no other node has room.
            for least_max in [0, 2 * m - 1] {
                let near = chosen.iter().chain(nearest).map(|&(_, node)| node);
                let parent = self
                    .possible_parents(id, near)
                    .find(|&(node, max)| self.reserve_child(slots, node, max.max(least_max)));
                if let Some((parent, _)) = parent {
                    return Some(parent);
                }
            }
            // The first nodes of a graph may be full of nodes that others are about to link.
            std::thread::yield_now();
        }
        None
    }

    /// Returns the `near` nodes and then all others, each with a limit of its children. The limit
    /// keeps the tree from crowding out the links to near neighbours.
    pub(super) fn possible_parents(
        &self,
        id: u32,
        near: impl Iterator<Item = u32>,
    ) -> impl Iterator<Item = (u32, u32)> {
        let m = self.store.options.m as u32;
        // By inner product, a few long vectors are near all nodes, and need their links for each
        // other.
        let is_skewed = self.store.options.metric == Metric::InnerProduct;
        let near = near.map(move |node| (node, if is_skewed { m.div_ceil(8) } else { m }));
        // The first slots are likely to be full.
        let anywhere = (id / 2..self.store.n_slots()).chain(0..id / 2).map(move |node| (node, m));
        near.chain(anywhere).filter(move |it| it.0 != id)
    }

    pub(super) fn reserve_child(&self, slots: &Slots, node: u32, children_max: u32) -> bool {
        let _lock = self.stripe(node).lock();
        let n = slots.n_children(node).load(Acquire);
        let has_room = slots.kind(node) == Kind::Linked && n < children_max;
        if has_room {
            slots.n_children(node).fetch_add(1, AcqRel);
        }
        has_room
    }

    /// Adds a link from `node` to `id`, pruning the list if it is full. Returns the nodes that were
    /// dropped from it.
    pub(super) fn link_back(&self, slots: &Slots, node: u32, id: u32, layer: usize) -> Vec<u32> {
        let _lock = self.stripe(node).lock();
        let links = slots.links(node, layer);
        let mut ids: Vec<u32> = slots.neighbours(node, layer).collect();
        if ids.contains(&id) || node == id {
            return Vec::new();
        }
        if ids.len() < links.len() {
            links[ids.len()].store(id, Release);
            return Vec::new();
        }
        ids.push(id);
        let pruned = self.prune(slots, node, layer, &ids);
        slots.set_links(node, layer, &pruned);
        ids.retain(|id| !pruned.contains(id));
        ids
    }

    /// The links `node` keeps of `ids`: those of the tree, and the rest by diversity.
    pub(super) fn prune(&self, slots: &Slots, node: u32, layer: usize, ids: &[u32]) -> Vec<u32> {
        let is_tree =
            |id: u32| layer == 0 && (slots.parent(node) == id || slots.parent(id) == node);
        // A doomed node has lost its position in the tree, too.
        let (kept, rest): (Vec<u32>, Vec<u32>) =
            ids.iter().filter(|&&id| is_linkable(slots, id)).partition(|&&id| is_tree(id));
        let mut candidates: Vec<Candidate> =
            rest.iter().map(|&id| (slots.rank_between(node, id), id)).collect();
        candidates.sort_unstable_by(|a, b| a.0.total_cmp(&b.0).then(a.1.cmp(&b.1)));
        let n_links = slots.links(node, layer).len();
        let limit = (n_links - n_links / SPARE_SHARE).max(kept.len().min(n_links));
        let mut pruned = kept.clone();
        let selected = select(slots, &candidates, &[], &kept, limit.saturating_sub(kept.len()));
        pruned.extend(selected.iter().map(|&(_, id)| id));
        pruned.truncate(limit);
        pruned
    }
}

/// Selects at most `limit` of the candidates (nearest first) that lie in different directions from
/// the node.
///
/// It first takes every candidate that is nearer to the node than to all selected ones. So each
/// direction gets a link, however many candidates the nearest direction has (Malkov and Yashunin,
/// algorithm 4). It then fills the remaining capacity with candidates that almost qualify.
fn select(
    slots: &Slots,
    near: &[Candidate],
    far: &[Candidate],
    kept: &[u32],
    limit: usize,
) -> Vec<Candidate> {
    let mut selected: Vec<Candidate> = Vec::with_capacity(limit);
    let mut ids = kept.to_vec();
    let mut left = Vec::with_capacity(near.len());
    let mut take = |&(rank, id): &Candidate, slack: f32| {
        if selected.len() >= limit {
            return false;
        }
        let covering = ids.iter().position(|&other| !slots.is_apart(id, other, rank, slack));
        match covering {
            // A link that covers one candidate is likely to cover the next.
            Some(at) => ids.swap(at, at / 2),
            None => {
                selected.push((rank, id));
                ids.push(id);
            }
        }
        covering.is_none()
    };
    left.extend(near.iter().filter(|candidate| !take(candidate, 1.0)));
    for candidate in far {
        take(candidate, 1.0);
    }
    for candidate in left {
        take(candidate, APART_SLACK);
    }
    selected
}

//! Chooses the nodes of replicas and of leaders. Everything here is pure.

use std::{
    cmp::Reverse,
    collections::{BTreeMap, BTreeSet, VecDeque},
};

use cortex_shard_api::{ShardId, ids::NodeId};

type Nodes = BTreeSet<NodeId>;

/// A node that stays in the cluster.
pub(super) struct Candidate<'a> {
    /// Nodes without a zone count as one zone.
    pub zone: Option<&'a str>,
    pub is_up: bool,
}

pub(super) struct Layout<'a> {
    pub candidates: BTreeMap<NodeId, Candidate<'a>>,
    pub shards: BTreeMap<ShardId, Nodes>,
}

impl Layout<'_> {
    /// Counts the replicas of each node. The meta shard is too small to count.
    fn loads(&self) -> BTreeMap<NodeId, isize> {
        let data = || self.shards.iter().filter(|(shard, _)| **shard != ShardId::META);
        let load = |node| data().filter(|(_, nodes)| nodes.contains(node)).count().cast_signed();
        self.candidates.keys().map(|node| (*node, load(node))).collect()
    }

    /// Counts the nodes of `nodes`, other than `except`, in the zone of `node`.
    fn neighbors(&self, nodes: &Nodes, node: NodeId, except: NodeId) -> isize {
        let zone = self.candidates[&node].zone;
        nodes
            .iter()
            .filter(|it| **it != except && self.candidates[*it].zone == zone)
            .count()
            .cast_signed()
    }

    fn targets(&self, nodes: &Nodes) -> Vec<NodeId> {
        let free = self.candidates.iter().filter(|(id, it)| it.is_up && !nodes.contains(id));
        free.map(|(id, _)| *id).collect()
    }

    /// Gives each shard its number of replicas on the candidates, as far as enough are up.
    pub fn repair(&mut self, n_wanted: impl Fn(ShardId) -> usize) {
        for nodes in self.shards.values_mut() {
            nodes.retain(|it| self.candidates.contains_key(it));
        }
        for (shard, mut nodes) in self.shards.clone() {
            let loads = self.loads();
            let cost = |nodes: &Nodes, it: NodeId| {
                (!self.candidates[&it].is_up, self.neighbors(nodes, it, it), loads[&it])
            };
            while nodes.len() > n_wanted(shard) {
                let worst = nodes.iter().copied().max_by_key(|it| cost(&nodes, *it));
                nodes.retain(|it| Some(*it) != worst);
            }
            while nodes.len() < n_wanted(shard) {
                let best = self.targets(&nodes).into_iter().min_by_key(|it| cost(&nodes, *it));
                let Some(best) = best else { break };
                nodes.insert(best);
            }
            self.shards.insert(shard, nodes);
        }
    }

    /// Spreads each shard over the zones, and then evens out the nodes. Call it after `repair`.
    pub fn balance(&mut self) {
        // Shards take turns, so that the new nodes do not all get the same shards.
        let mut n_moved = BTreeMap::<ShardId, usize>::new();
        loop {
            let (loads, mut options) = (self.loads(), Vec::new());
            for (shard, nodes) in &self.shards {
                // A shard admits no voter while another voter is down.
                if nodes.iter().any(|it| !self.candidates[it].is_up) {
                    continue;
                }
                for to in self.targets(nodes) {
                    for &from in nodes {
                        let crowding =
                            self.neighbors(nodes, to, from) - self.neighbors(nodes, from, from);
                        let gap = loads[&from] - loads[&to];
                        if crowding < 0 || crowding == 0 && gap > 1 && *shard != ShardId::META {
                            options.push((
                                crowding,
                                -gap,
                                n_moved.get(shard).copied(),
                                *shard,
                                from,
                                to,
                            ));
                        }
                    }
                }
            }
            let Some((.., shard, from, to)) = options.into_iter().min() else { return };
            *n_moved.entry(shard).or_default() += 1;
            let nodes = self.shards.entry(shard).or_default();
            nodes.remove(&from);
            nodes.insert(to);
        }
    }
}

/// A shard's leader, and the followers that could lead.
pub(super) struct Leadership {
    pub shard: ShardId,
    pub leader: NodeId,
    pub followers: Vec<NodeId>,
}

/// Returns the next switchover that evens out the leaders.
///
/// The busiest node may share no shard with an idle node. The search therefore follows chains of
/// switchovers, and returns the last link of the shortest chain.
pub(super) fn next_switchover(shards: &[Leadership]) -> Option<(ShardId, NodeId)> {
    let led = |node: NodeId| shards.iter().filter(move |it| it.leader == node);
    let leaders = shards.iter().map(|it| (Reverse(led(it.leader).count()), it.leader));
    for (Reverse(load), start) in BTreeSet::from_iter(leaders) {
        let (mut seen, mut queue) = (Nodes::from([start]), VecDeque::from([start]));
        while let Some(node) = queue.pop_front() {
            let links = led(node).flat_map(|it| it.followers.iter().map(|to| (it.shard, *to)));
            let links: Vec<_> = links.collect();
            let best = links.iter().min_by_key(|(_, to)| led(*to).count());
            if let Some(link) = best.filter(|(_, to)| led(*to).count() + 1 < load) {
                return Some(*link);
            }
            queue.extend(links.into_iter().map(|(_, to)| to).filter(|to| seen.insert(*to)));
        }
    }
    None
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Places six shards of node 0 on nodes with these zones.
    fn placed<'a>(zones: &[&'a str]) -> Layout<'a> {
        let candidates = zones.iter().map(|it| Candidate { zone: Some(*it), is_up: true });
        let mut layout = Layout {
            candidates: (0..).map(NodeId).zip(candidates).collect(),
            shards: (1..=6).map(|it| (ShardId(it), Nodes::from([NodeId(0)]))).collect(),
        };
        layout.repair(|_| 3);
        layout.balance();
        layout
    }

    #[test]
    fn zones_take_precedence_over_even_loads() {
        let loads = |zones| Vec::from_iter(placed(zones).loads().into_values());
        assert_eq!(loads(&["x", "y", "z", "x", "y"]), [3, 3, 6, 3, 3]);
        assert_eq!(loads(&["x"; 6]), [3; 6]);
        assert_eq!(loads(&["x", "y"]), [6, 6]);
    }

    #[test]
    fn node_that_is_down_keeps_its_replicas_until_it_leaves() {
        let mut layout = placed(&["x", "y", "z"]);
        layout.candidates.insert(NodeId(2), Candidate { zone: Some("z"), is_up: false });
        layout.candidates.insert(NodeId(3), Candidate { zone: Some("z"), is_up: true });
        layout.repair(|_| 3);
        layout.balance();
        assert_eq!(layout.loads()[&NodeId(3)], 0);
        layout.candidates.remove(&NodeId(2));
        layout.repair(|_| 3);
        assert_eq!(layout.loads()[&NodeId(3)], 6);
    }

    #[test]
    fn leaders_even_out_through_a_chain() {
        let mut shards =
            [(0, 1, 2), (1, 1, 2), (2, 2, 3)].map(|(shard, leader, follower)| Leadership {
                shard: ShardId(shard),
                leader: NodeId(leader),
                followers: vec![NodeId(follower)],
            });
        for (shard, to) in [(2, 3), (0, 2)] {
            assert_eq!(next_switchover(&shards), Some((ShardId(shard), NodeId(to))));
            let changed = &mut shards[shard as usize];
            std::mem::swap(&mut changed.leader, &mut changed.followers[0]);
        }
        assert_eq!(next_switchover(&shards), None);
    }
}

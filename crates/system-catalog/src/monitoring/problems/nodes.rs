//! Finds the deviations of a cluster of nodes from its declared layout.

use std::collections::{BTreeMap, BTreeSet};

use cortex_cluster::topology::{NodeState, ReplicaMove, Topology, is_up};
use cortex_shard_api::{
    ShardId,
    cluster::{MemberState, Members},
    ids::NodeId,
};

use super::{
    Problems,
    Severity::{Info, Warning},
};

fn rebalance() -> Option<String> {
    Some("SELECT cortex.rebalance_start()".to_owned())
}

/// Returns true if half of the voters of any shard are down.
fn lacks_quorum(members: &Members) -> bool {
    members.replicas.chunk_by(|one, other| one.shard == other.shard).any(|replicas| {
        let voters = replicas.iter().filter(|it| it.votes);
        let n_down = voters.clone().filter(|it| it.state == MemberState::Down).count();
        n_down > 0 && 2 * n_down >= voters.count()
    })
}

impl Problems {
    pub(super) fn of_nodes(&mut self, topology: &Topology, members: &Members) {
        if topology.replication_factor.is_none() {
            let hint = "Start the other nodes, and run \"cortexdb init\".";
            let predicate = "has no replication factor";
            return self.add((Warning, "not_initialized"), "the cluster", predicate, hint, None);
        }
        let (n_before, holders) = (self.0.len(), topology.holders(members));
        for id in BTreeSet::from_iter(holders.values().flatten()) {
            self.of_node(topology, members, *id);
        }
        for (shard, nodes) in &holders {
            self.of_placement(topology, members, *shard, nodes);
        }
        for it in &topology.moves {
            let Some(error) = &it.error else { continue };
            let subject = format!("the move of the {}", topology.describe(it));
            let hint = "Remove the cause, or plan again. The move is retried automatically.";
            self.add(
                (Warning, "replica_move"),
                &subject,
                &format!("waits: {error}"),
                hint,
                rebalance(),
            );
        }
        if self.0.len() == n_before
            && !topology.moves.iter().any(ReplicaMove::is_open)
            && !topology.plan(members, true).is_empty()
        {
            let (predicate, hint) =
                ("has unevenly placed replicas", "Review cortex.rebalance_plan().");
            self.add((Info, "unbalanced"), "the cluster", predicate, hint, rebalance());
        }
    }

    fn of_node(&mut self, topology: &Topology, members: &Members, id: NodeId) {
        let node = &topology.nodes[&id];
        let subject = format!("node {}", node.name);
        if members.processes().any(|it| it.node == id && it.state != MemberState::Down) {
            let meta = topology.replica(members, ShardId::META, id);
            if let Some(meta) = meta.filter(|it| it.votes && it.state == MemberState::Down) {
                let hint = "Read the log of the node. It copies the replica again after a removal.";
                let fix = Some(format!("SELECT cortex.remove_replica(0, {})", meta.node));
                self.add(
                    (Warning, "replica_down"),
                    &subject,
                    "has a stopped meta replica",
                    hint,
                    fix,
                );
            }
        } else if node.state == NodeState::Replaced {
            let predicate = "was replaced by a node without its data";
            let hint = "Put its data directory back, or copy its replicas again.";
            self.add((Warning, "node_replaced"), &subject, predicate, hint, rebalance());
        } else if lacks_quorum(members) {
            let hint = "Restart the node. A decommission needs the quorum of each shard.";
            self.add((Warning, "node_down"), &subject, "is down", hint, None);
        } else {
            let hint = "Restart the node. Decommission it only if it is permanently lost.";
            let fix =
                Some(format!("SELECT cortex.decommission('{}')", node.name.replace('\'', "''")));
            self.add((Warning, "node_down"), &subject, "is down", hint, fix);
        }
    }

    fn of_placement(
        &mut self,
        topology: &Topology,
        members: &Members,
        shard: ShardId,
        nodes: &BTreeSet<NodeId>,
    ) {
        let (subject, n_wanted) = (format!("shard {shard}"), topology.n_wanted(members, shard));
        let n_voters = members.voters_of(shard).len();
        if n_voters.max(1) < n_wanted {
            let fix = match n_voters == 0 && nodes.len() >= n_wanted {
                true => Some(format!("SELECT cortex.set_replication({shard}, 'raft')")),
                false => rebalance(),
            };
            let predicate = format!("has {n_voters} of {n_wanted} voting replicas");
            let hint = "Start enough nodes, and add the replicas.";
            return self.add((Warning, "under_replicated"), &subject, &predicate, hint, fix);
        }
        let usable = topology.nodes.iter().filter(|(id, _)| {
            nodes.contains(id) || is_up(members, **id) && !topology.is_leaving(members, **id)
        });
        let mut zones = BTreeMap::<_, usize>::new();
        usable.for_each(|(id, it)| {
            *zones.entry(&it.zone).or_default() += usize::from(nodes.contains(id))
        });
        let most = zones.values().copied().max().unwrap_or_default();
        let has_free_zone = zones.values().any(|n| *n == 0);
        if nodes.len() == n_wanted
            && most > 1
            && zones.len() > 1
            && (has_free_zone || 2 * most > n_wanted)
        {
            let predicate = format!("has {most} of {n_wanted} replicas in one zone");
            let hint = "Run nodes in at least three zones, and move the replicas.";
            self.add(
                (Warning, "zone_shared"),
                &subject,
                &predicate,
                hint,
                rebalance().filter(|_| has_free_zone),
            );
        }
    }
}

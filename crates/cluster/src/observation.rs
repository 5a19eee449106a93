//! Finds out which processes are reachable, also while the meta service cannot tell.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use cortex_shard_api::{
    ShardId,
    cluster::{MemberState, Members, Process, Role},
    ids::NodeId,
};
use futures::future::join_all;
use tokio::time::timeout;

use crate::{Cluster, clock::ANSWER_WAIT};

impl Cluster {
    /// Returns the members as the meta service sees them, or else as this process does.
    pub async fn observed_members(&self) -> Arc<Members> {
        match timeout(ANSWER_WAIT, self.fresh_members()).await {
            Ok(Ok(members)) => members,
            Ok(Err(_)) | Err(_) => Arc::new(probe_members(self).await),
        }
    }

    /// Like `lost_quorum`, for the first of these shards that has lost it. The cached members do not
    /// show processes that are frozen together with the meta leader.
    pub async fn observed_lost_quorum(&self, shards: &[ShardId]) -> Option<String> {
        if !shards.iter().any(|shard| self.elects(*shard)) {
            return None;
        }
        let members = self.observed_members().await;
        shards.iter().find_map(|shard| {
            let away = self.missing_voters_in(&members, *shard)?;
            Some(format!("shard {shard} {}", self.describe_lost_quorum(&away)))
        })
    }
}

/// Returns the cached members, with the processes that do not answer marked as down.
async fn probe_members(cluster: &Cluster) -> Members {
    let mut members = Members::clone(&cluster.members());
    // One replica stands for its process. Only a voter or a leader is certainly open.
    let mut replicas =
        Vec::from_iter(members.replicas.iter().filter(|it| it.state != MemberState::Down));
    replicas.sort_by_key(|it| it.votes || it.leads);
    let mut probes = Vec::new();
    for (address, shard) in
        BTreeMap::from_iter(replicas.iter().map(|it| (it.address.clone(), it.shard)))
    {
        probes.push(async move {
            let replica = cluster.replica(shard, &address).ok()?;
            let answer = timeout(ANSWER_WAIT, replica.replica_status()).await;
            (!matches!(answer, Ok(Ok(_)))).then_some(address)
        });
    }
    let down = BTreeSet::from_iter(join_all(probes).await.into_iter().flatten());
    mark_down(&mut members, &down, |node| cluster.topology()?.nodes.get(&node)?.gateway);
    members
}

/// Marks the members at these addresses as down, and the gateways of all nodes that are down.
fn mark_down(
    members: &mut Members,
    down: &BTreeSet<String>,
    gateway_of: impl Fn(NodeId) -> Option<u32>,
) {
    // A gateway has its own connection, whose end the meta service may not have reported yet.
    let is_down = |it: &&Process| it.state == MemberState::Down || down.contains(&it.address);
    for id in members.processes.iter().filter(is_down).filter_map(|it| gateway_of(it.node)) {
        let listed = members.members.iter_mut().map(|it| (it.role, it.id, &mut it.state));
        listed
            .chain(members.speakers.iter_mut().map(|it| (it.role, it.id, &mut it.state)))
            .filter(|it| (it.0, it.1) == (Role::Gateway, id))
            .for_each(|it| *it.2 = MemberState::Down);
    }
    let states = members
        .replicas
        .iter_mut()
        .map(|it| (&it.address, &mut it.state))
        .chain(members.members.iter_mut().map(|it| (&it.address, &mut it.state)))
        .chain(members.processes.iter_mut().map(|it| (&it.address, &mut it.state)))
        .chain(members.speakers.iter_mut().map(|it| (&it.address, &mut it.state)));
    states
        .filter(|(address, _)| down.contains(*address))
        .for_each(|(_, state)| *state = MemberState::Down);
}

#[cfg(test)]
mod tests {
    use cortex_shard_api::cluster::Speaker;

    use super::*;

    #[test]
    fn gateway_is_down_with_its_node_whether_that_was_reported_or_probed() {
        use MemberState::{Down, Up};
        let mut members = Members::default();
        for (id, state) in [(1, Down), (2, Up), (3, Up)] {
            members.processes.push(Process { node: NodeId(id), address: format!("n{id}"), state });
            let (role, address) = (Role::Gateway, String::new());
            members.speakers.push(Speaker { role, id, address, state: Up, speaks: None });
        }
        mark_down(&mut members, &["n2".to_owned()].into(), |node| Some(node.0));
        assert_eq!(Vec::from_iter(members.speakers.iter().map(|it| it.state)), [Down, Down, Up]);
    }
}

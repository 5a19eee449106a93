//! Decides when a damaged replica gives up leadership and is copied again (docs/adr/0035).

use std::{collections::BTreeSet, sync::Arc, time::Duration};

use cortex_cluster::promotion::{ANSWER_WAIT, promote};
use cortex_errors::PgError;
use cortex_shard_api::{
    ShardId,
    client::ShardClient,
    cluster::{Members, MetaClient},
    ids::NodeId,
    replica::{ReplicaRole, ReplicaStatus},
};
use cortex_shard_node::Shard;
use cortex_telemetry::say;
use futures::future::join_all;
use tokio::time::{sleep, timeout};

use super::RemoteShards;

pub(super) const POLL: Duration = Duration::from_secs(1);

/// A switchover pauses writers until the successor has caught up. So a lagging follower is not
/// chosen, and a failure is not repeated at once.
const LAG_MAX: Duration = Duration::from_secs(1);
const RETRY_PAUSE: Duration = Duration::from_secs(10);

/// Another replica that has answered.
pub(super) struct Other {
    pub node: NodeId,
    pub status: ReplicaStatus,
    pub is_damaged: bool,
}

pub(super) async fn is_damaged(replica: &dyn ShardClient) -> bool {
    // A process of release 0.3 reports no health.
    replica.storage_health().await.is_ok_and(|health| health.damage.is_some())
}

/// Returns once the replica has damage that its storage does not repair itself.
pub(super) async fn await_damage(shard: &Shard) {
    loop {
        let was_damaged = is_damaged(shard).await;
        sleep(POLL).await;
        if was_damaged && is_damaged(shard).await {
            return;
        }
    }
}

/// Returns the replicas that answer.
pub(super) async fn ask(clients: Vec<Arc<dyn ShardClient>>) -> Vec<Other> {
    let mut asked = Vec::new();
    for client in clients {
        asked.push(timeout(ANSWER_WAIT, async move {
            let is_damaged = is_damaged(&*client).await;
            let status = client.replica_status().await.ok()?;
            Some(Other { node: status.node?, status, is_damaged })
        }));
    }
    join_all(asked).await.into_iter().flatten().flatten().collect()
}

/// Returns clients of a shard's replicas, except the one on `node`.
pub(super) fn others(
    peers: &RemoteShards,
    members: &Members,
    shard: ShardId,
    node: NodeId,
) -> Vec<Arc<dyn ShardClient>> {
    let others = members.replicas_of(shard).filter(|it| it.node != node);
    others.map(|it| peers.client(shard, &it.address) as _).collect()
}

/// True if the leader is intact, and keeps its quorum while `node` is copied and does not vote.
pub(super) fn may_copy(node: NodeId, voters: &BTreeSet<NodeId>, others: &[Other]) -> bool {
    // Of several damaged voters, the one with the lowest ID goes first.
    let stays = |it: &&Other| voters.contains(&it.node) && (!it.is_damaged || it.node > node);
    others.iter().any(|it| it.status.role != ReplicaRole::Follower && !it.is_damaged)
        && (!voters.contains(&node) || 2 * others.iter().filter(stays).count() > voters.len())
}

/// Switches over from a damaged leader to an intact follower, if there is one.
pub(super) async fn switch_over(
    shard: Arc<Shard>,
    peers: &RemoteShards,
    meta: &dyn MetaClient,
    members: &Members,
) {
    let (id, Ok(ours)) = (shard.id(), shard.replica_status().await) else { return };
    // The replica is replaced as soon as it follows, which waits for all references.
    drop(shard);
    let Some(node) = ours.node.filter(|_| ours.role != ReplicaRole::Follower) else { return };
    let (voters, others) = (members.voters_of(id), ask(others(peers, members, id, node)).await);
    let can_lead = |other: &&Other| {
        !other.is_damaged
            && (voters.is_empty() || voters.contains(&other.node))
            && ours.followers.iter().any(|it| it.node == other.node && it.lag < LAG_MAX)
    };
    let Some(next) = others.iter().filter(can_lead).max_by_key(|it| it.status.rank()) else {
        return;
    };
    let reach = |shard, address: &str| -> Result<Arc<dyn ShardClient>, PgError> {
        Ok(peers.client(shard, address))
    };
    match promote(&reach, meta, members, id, Some(next.node), false).await {
        Ok(_) => {
            say(format_args!("the replica of shard {id} is damaged; node {} leads now", next.node))
        }
        Err(error) => {
            tracing::warn!(shard = %id, %error, "could not switch over from a damaged replica");
            sleep(RETRY_PAUSE).await;
        }
    }
}

//! Rewrites the meta shard of a restored backup, so that it belongs to a new cluster.

use std::{collections::BTreeMap, sync::Arc};

use cortex_shard_api::{
    ShardError, ShardId,
    client::ShardClient,
    cluster::Identity,
    ids::{NodeId, Term},
};

use super::{
    catalog::head::Head,
    meta_keys,
    moves::record::{MoveRequest, Records as Moves},
    records::{Change, Records, ShardRecord},
};

/// The identities of the new cluster.
pub struct Renewed {
    pub cluster: Identity,
    /// The process that holds each shard, and its term as leader.
    pub shards: BTreeMap<ShardId, (Identity, Term)>,
}

/// Returns the shards that have joined as processes, each with `true` if it was removed.
#[doc(hidden)]
pub async fn registered_shards(
    meta: &dyn ShardClient,
) -> Result<BTreeMap<ShardId, bool>, ShardError> {
    let mut shards = Records::open(meta).await?.shards;
    shards.remove(&ShardId::META);
    Ok(shards.into_iter().map(|(shard, record)| (shard, record.is_removed)).collect())
}

/// True if a shard has seen a catalog version that the meta shard lacks.
#[doc(hidden)]
pub async fn is_ahead_of_catalog(
    shard: &dyn ShardClient,
    meta: &dyn ShardClient,
) -> Result<bool, ShardError> {
    let head = Head::read(meta).await?;
    Ok(Head::read(shard).await?.version > head.survived.unwrap_or(head.version))
}

/// Replaces all references to processes of the old cluster. Aborts moves that had not reached their
/// cutover, because each shard was copied at a different time.
pub async fn renew(meta: Arc<dyn ShardClient>, to: &Renewed) -> Result<(), ShardError> {
    let mut records = Records::open(&*meta).await?;
    let mut head = records.head.clone();
    head.cluster = to.cluster;
    // No lock of the old cluster is held in the new one.
    head.is_unlocked = true;
    head.meta_voters.clear();
    head.has_nodes = false;
    meta_keys::delete(&*meta, &meta_keys::TOPOLOGY).await?;
    let last = to.shards.keys().last().map_or(0, |shard| shard.0);
    head.next_shard = head.next_shard.max(last + 1);
    records.change(&*meta, head.clone(), None).await?;
    let nodes: Vec<NodeId> = records.nodes.keys().copied().collect();
    for node in nodes {
        records.change(&*meta, head.clone(), Some(Change::NoNode(node))).await?;
    }
    for (shard, (node, term)) in &to.shards {
        meta_keys::delete(&*meta, &meta_keys::required_position(*shard)).await?;
        let old = records.shards.get(shard);
        let is_draining = old.is_some_and(|record| record.is_draining && !record.is_joining);
        let new = ShardRecord::new(*node, String::new());
        let new = ShardRecord { is_draining, term: term.0, ..new };
        records.change(&*meta, head.clone(), Some(Change::Shard(*shard, new))).await?;
    }
    let detached = super::subscriptions::detach_all(&*meta).await;
    detached
        .map_err(|it| ShardError::Internal { shard: ShardId::META, what: it.message.clone() })?;
    let moves = Moves(meta);
    for record in moves.all().await?.iter().filter(|record| record.is_open()) {
        moves.wish(record.id, MoveRequest::Abort).await?;
    }
    Ok(())
}

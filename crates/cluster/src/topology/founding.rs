//! Turns the meta shard of a single process into that of a cluster with one node.

use std::collections::BTreeMap;

use cortex_shard_api::{
    ShardError, ShardId, client::ShardClient, cluster::Identity, ids::NodeId, version::VERSION,
};

use super::{Node, Stage, Topology};
use crate::{
    meta_keys::{self, TOPOLOGY},
    records::{Change, Head, NodeRecord, Records, ShardRecord, encode},
};

const FIRST_NODE: NodeId = NodeId(1);

/// A new cluster and its first node, which holds all shards.
pub struct Founding {
    pub cluster: Identity,
    pub node: Identity,
    pub meta: Identity,
    pub shards: Vec<ShardId>,
    pub stage: Stage,
    pub lease_seconds: Option<u64>,
}

/// Writes the records, and returns the node's ID. It may be repeated until the node has served.
pub async fn found(meta: &dyn ShardClient, new: &Founding) -> Result<NodeId, ShardError> {
    let mut records = Records::open(meta).await?;
    let head = Head {
        cluster: new.cluster,
        next_shard: FIRST_NODE.0 + 1,
        is_unlocked: true,
        version: VERSION,
        lease_seconds: new.lease_seconds,
        has_nodes: true,
        ..records.head.clone()
    };
    // The node stores its address and its name when it joins.
    let node =
        NodeRecord { node: new.node, address: String::new(), is_meta: false, position: None };
    let mut changes = vec![Change::Node(FIRST_NODE, node)];
    for shard in &new.shards {
        let old = records.shards.get(shard);
        let record = ShardRecord {
            leader: Some(FIRST_NODE),
            is_draining: old.is_some_and(|it| it.is_draining),
            ..ShardRecord::new(Identity([0; 16]), String::new())
        };
        changes.push(Change::Shard(*shard, record));
    }
    records.change_all(meta, head, changes).await?;
    let node = Node { meta: Some(new.meta), keeps_meta: true, ..Node::default() };
    let topology = Topology {
        stage: new.stage,
        replication_factor: None,
        nodes: BTreeMap::from([(FIRST_NODE, node)]),
        moves: Vec::new(),
        is_balancing: false,
        metas: BTreeMap::new(),
    };
    meta_keys::update(meta, &TOPOLOGY, |_| encode(&topology).map(Some)).await?;
    Ok(FIRST_NODE)
}

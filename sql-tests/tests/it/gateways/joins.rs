//! The IDs that processes get when they join a cluster.

use std::sync::Arc;

use anyhow::{Result, ensure};
use cortex_gateway::cluster::MetaService;
use cortex_shard_api::{
    ShardId,
    client::ShardClient,
    cluster::{Identity, Join, MetaClient, Role},
    ids::Term,
    version::Versions,
};
use cortex_shard_node::{Shard, ShardConfig, StorageKind};

#[test]
fn the_first_shard_gets_id_1_even_if_other_processes_join_before_it() -> Result<()> {
    super::runtime()?.block_on(async {
        let data = tempfile::tempdir()?;
        let mut config = ShardConfig::new(ShardId::META, data.path().join("meta"));
        config.storage = StorageKind::Memory;
        let meta: Arc<dyn ShardClient> = Shard::open(config)?.0;
        let service = MetaService::open(meta).await.map_err(anyhow::Error::msg)?;
        let mut ids = Vec::new();
        for (node, role) in (2..).zip([Role::Node, Role::Node, Role::Shard, Role::Shard]) {
            let join = Join {
                role,
                node: Identity([node; 16]),
                run: 1,
                cluster: None,
                member: None,
                address: format!("host-{node}:1"),
                meta_term: Term(0),
                speaks: Versions::OURS,
            };
            ids.push(service.connect().join(join).await.map_err(anyhow::Error::msg)?.member);
        }
        ensure!(ids == [2, 3, 1, 4], "{ids:?}");
        Ok(())
    })
}

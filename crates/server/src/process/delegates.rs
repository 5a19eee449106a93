//! Lets the shards of a process run the statements that gateways delegate (docs/adr/0050).

use std::{
    fmt,
    sync::{Arc, OnceLock},
};

use cortex_cluster::{Cluster, Shards};
use cortex_session::DelegateHost;
use cortex_shard_api::{ShardId, client::ShardClient, cluster::Joined};
use cortex_shard_rpc::RemoteShard;
use tokio::runtime::Handle;

use super::{
    RemoteShards,
    replicas::{Host, MembersWatch},
};

/// The leader of another shard. Few delegates need one, so it is connected on first use.
struct Leader {
    shard: ShardId,
    peers: Arc<RemoteShards>,
    members: MembersWatch,
    runtime: Handle,
    client: OnceLock<Arc<RemoteShard>>,
}

impl fmt::Debug for Leader {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Leader").field("shard", &self.shard).finish_non_exhaustive()
    }
}

impl ShardClient for Leader {
    fn id(&self) -> ShardId {
        self.shard
    }

    fn behind(&self) -> Option<&dyn ShardClient> {
        let members = self.members.borrow();
        let leader = members.replicas_of(self.shard).find(|it| it.leads);
        let address = leader.map_or("", |it| &it.address);
        let client = self.client.get_or_init(|| {
            let _runtime = self.runtime.enter();
            self.peers.client(self.shard, address)
        });
        client.set_address(address);
        Some(&**client)
    }
}

/// Registers the delegates with the server. The returned future keeps their view of the cluster
/// up to date.
pub(super) fn serve(host: &Host, queries: Handle) -> impl Future<Output = ()> + use<> {
    let caller = format!("delegates of node {}", host.node);
    let peers = Arc::new(RemoteShards::new(host.cluster, caller, host.tls.as_ref()));
    let (members, runtime) = (host.members.clone(), Handle::current());
    let leader = move |shard| -> Arc<dyn ShardClient> {
        let (peers, members, runtime) = (peers.clone(), members.clone(), runtime.clone());
        Arc::new(Leader { shard, peers, members, runtime, client: OnceLock::new() })
    };
    let (shards, mut members) = (Shards::new([leader(ShardId::META)]), host.members.clone());
    let joined = Joined { cluster: host.cluster, member: 0 };
    let cluster = Cluster::with_members(host.meta.clone(), shards, joined, Arc::default());
    host.server.set_delegates(DelegateHost::new(cluster.clone(), queries));
    async move {
        loop {
            let known = members.borrow_and_update().clone();
            cluster.shards.keep(&Vec::from_iter(known.shards().map(|it| ShardId(it.id))), &leader);
            cluster.set_members(known);
            if members.changed().await.is_err() {
                return;
            }
        }
    }
}

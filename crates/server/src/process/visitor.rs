//! Lets a command read a cluster as a member. It joins like a gateway but serves no clients.

use std::sync::Arc;

use anyhow::Result;
use cortex_cluster::{Cluster, Reach, elections::retry_at_start, new_gateway, remote::RemoteMeta};
use cortex_shard_api::cluster::Joined;

use super::{RemoteShards, join};
use crate::config::NodeTls;

/// A command's membership in a cluster.
pub(crate) struct Visitor {
    pub cluster: Arc<Cluster>,
}

impl Visitor {
    /// Joins the cluster, waiting for the meta process without a timeout.
    pub async fn join(address: &str, tls: Option<&NodeTls>, name: &str) -> Result<Visitor> {
        let (meta, joined) = join(address, tls, new_gateway(name.to_owned())).await?;
        let remote = RemoteShards::new(joined.cluster, name.to_owned(), tls);
        Ok(Visitor { cluster: follow_cluster(remote, meta, joined, false).await? })
    }
}

/// Returns the cluster of a gateway that has joined. Its clients of shards follow every failover.
pub async fn follow_cluster(
    remote: RemoteShards,
    meta: Arc<RemoteMeta>,
    joined: Joined,
    is_read_only: bool,
) -> Result<Arc<Cluster>> {
    remote.add_meta(&meta.address());
    let open = || Cluster::joined(meta.clone(), remote.shards.clone(), joined);
    let cluster = retry_at_start(open).await?;
    remote.follow_from(&cluster.members(), is_read_only);
    let remote = Arc::new(remote);
    let replicas = remote.clone();
    cluster.reach_by(Reach(Box::new(move |shard, address| replicas.client(shard, address))));
    if is_read_only {
        cluster.stand_by();
    }
    cluster.follow(move |cluster, members| remote.follow_from(members, cluster.is_standby()));
    cluster.search_leaders(&meta);
    retry_at_start(|| cluster.load_topology()).await?;
    Ok(cluster)
}

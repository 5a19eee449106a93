//! Lets a command read a cluster as a member. It joins like a gateway but serves no clients.

use std::sync::Arc;

use anyhow::Result;

use super::{RemoteShards, gateway::follow_cluster, join};
use crate::{
    cluster::{Cluster, new_gateway},
    config::NodeTls,
};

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

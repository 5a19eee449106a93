//! A command that reads a cluster as one of its processes: it joins as a gateway does, and serves nobody.

use std::sync::Arc;

use anyhow::Result;

use super::{RemoteShards, gateway::follow_cluster, join};
use crate::{
    cluster::{Cluster, new_gateway},
    config::NodeTls,
};

/// See the module.
pub(crate) struct Visitor {
    pub cluster: Arc<Cluster>,
}

impl Visitor {
    /// Waits for the meta process for as long as it takes.
    pub async fn join(address: &str, tls: Option<&NodeTls>, name: &str) -> Result<Visitor> {
        let (meta, joined) = join(address, tls, new_gateway(name.to_owned())).await?;
        let remote = RemoteShards::new(joined.cluster, name.to_owned(), tls);
        Ok(Visitor { cluster: follow_cluster(remote, meta, joined, false).await? })
    }
}

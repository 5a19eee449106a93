//! `cortexdb node`: a gateway in the process of a cluster's replicas.

use std::net::SocketAddr;

use anyhow::Result;
use cortex_server::{
    config::ClusterNodeConfig,
    process::node::Node,
    query_runtime::query_runtime,
    run::{Opened, serve_sql},
};

use super::gateway::open_sessions;

/// Runs until Ctrl-C or SIGTERM.
pub(crate) async fn run(config: ClusterNodeConfig) -> Result<()> {
    serve_sql(config.sql.clone(), |listening| Ok(open(config, listening))).await
}

/// Starts the replicas, joins the cluster and opens its catalog.
pub async fn open(config: ClusterNodeConfig, listening: SocketAddr) -> Result<Opened> {
    let queries = query_runtime()?;
    let node = Node::start(&config, listening, queries.handle.clone()).await?;
    let password = config.cluster.initial_password.as_deref();
    let gateway = open_sessions(node.cluster.clone(), queries, password).await?;
    Ok(node.attach(gateway))
}

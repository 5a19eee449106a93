//! `cortexdb node`: a gateway in the process of a cluster's replicas.

use anyhow::Result;
use cortex_server::{
    config::ClusterNodeConfig, process::node::Node, query_runtime::query_runtime, run::serve_sql,
};

use super::gateway::open_sessions;

/// Runs until Ctrl-C or SIGTERM.
pub(crate) async fn run(config: ClusterNodeConfig) -> Result<()> {
    serve_sql(config.sql.clone(), |listening| {
        let queries = query_runtime()?;
        Ok(async move {
            let node = Node::start(&config, listening, queries.handle.clone()).await?;
            let password = config.cluster.initial_password.as_deref();
            let gateway = open_sessions(node.cluster.clone(), queries, password).await?;
            Ok(node.attach(gateway))
        })
    })
    .await
}

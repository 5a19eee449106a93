//! `cortexdb gateway`: runs the SQL layer of a cluster. It stores no data of its own.

use std::{net::SocketAddr, sync::Arc};

use anyhow::Result;
use cortex_cluster::{Cluster, catalog::CatalogStore, elections::retry_at_start, new_gateway};
use cortex_server::{
    config::GatewayConfig,
    open_files::tables_of_each_shard,
    process::{
        RemoteShards, advertised, control, control::Subject, join, temporary,
        visitor::follow_cluster,
    },
    query_runtime::{Queries, query_runtime},
    run,
    run::{Opened, SqlPort},
};
use cortex_session::gateway::{Gateway, Service};
use cortex_shard_api::cluster::Report;
use cortex_telemetry::say;
use futures::FutureExt;
use tokio_util::task::AbortOnDropHandle;

use crate::embedded::set_initial_password;

/// Runs until Ctrl-C or SIGTERM.
pub async fn run(config: GatewayConfig) -> Result<()> {
    // A gateway has no shards, but needs file descriptors for its connections.
    tables_of_each_shard(config.connections_max, 0);
    let port = SqlPort::from(&config);
    run::serve_sql(port, |listening| Ok(open(config, listening))).await
}

/// Joins the cluster and opens its catalog.
pub async fn open(config: GatewayConfig, listening: SocketAddr) -> Result<Opened> {
    let address = advertised(config.advertise.as_deref(), listening);
    let request = new_gateway(address.unwrap_or_else(|_| listening.to_string()));
    let (meta, joined) = join(&config.join, config.node_tls.as_ref(), request).await?;
    say(format_args!("gateway {} of cluster {}", joined.member, joined.cluster));
    let caller = format!("gateway {}", joined.member);
    let remote = RemoteShards::new(joined.cluster, caller, config.node_tls.as_ref());
    let cluster = follow_cluster(remote, meta, joined, config.read_only).await?;
    open_sessions(cluster, query_runtime()?, config.initial_password.as_deref()).await
}

/// Opens the catalog and the SQL service of a gateway that has joined its cluster.
pub(super) async fn open_sessions(
    cluster: Arc<Cluster>,
    queries: Queries,
    initial_password: Option<&str>,
) -> Result<Opened> {
    control::await_transactions();
    cluster.shards.set_temporary(temporary::below(cortex_limits::spill::directory()));
    let store = retry_at_start(|| CatalogStore::open(cluster.clone())).await?;
    let service = Service(Arc::new(Gateway::new(store, queries.handle.clone())));
    // Nodes open at the same moment, and must not all replace the password of `cortexdb init`.
    let is_set = cluster.topology().is_some()
        && service
            .0
            .store
            .current()
            .role_by_name("postgres")
            .is_some_and(|it| it.password.is_some());
    if let Some(password) = initial_password.filter(|_| !is_set) {
        set_initial_password(&service, &cortex_session_api::auth::scram_verifier(password)).await?;
    }
    let signals = AbortOnDropHandle::new(tokio::spawn(service.0.clone().receive_signals()));
    retry_at_start(|| cluster.report(Report::Up)).await?;
    control::report_health(Subject::Gateway(service.0.monitoring.clone()));
    let stopping = move || {
        async move {
            if let Err(error) = cluster.report(Report::Leaving).await {
                tracing::debug!(%error, "could not report shutdown to the meta process");
            }
        }
        .boxed()
    };
    let close = move || {
        async move {
            queries.end();
            drop(signals);
            Ok(())
        }
        .boxed()
    };
    Ok(Opened { service: Arc::new(service), stopping: Box::new(stopping), close: Box::new(close) })
}

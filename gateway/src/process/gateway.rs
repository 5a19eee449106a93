//! `cortexdb gateway`: runs the SQL layer of a cluster. It stores no data of its own.

use std::{net::SocketAddr, sync::Arc};

use anyhow::Result;
use cortex_shard_api::cluster::{Joined, Report};
use futures::FutureExt;
use tokio_util::task::AbortOnDropHandle;

use super::{
    RemoteShards, advertised,
    control::{self, Subject},
    join, temporary,
};
use crate::{
    cluster::{
        Cluster, Reach, catalog::CatalogStore, elections::retry_at_start, new_gateway,
        remote::RemoteMeta,
    },
    config::GatewayConfig,
    embedded::{query_runtime, set_initial_password},
    exec::gateway::{Gateway, Service},
    open_files::tables_of_each_shard,
    run::{self, Opened, SqlPort, say},
};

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
    cluster.shards.set_temporary(temporary::below(cortex_limits::spill::directory()));
    let store = retry_at_start(|| CatalogStore::open(cluster.clone())).await?;
    let queries = query_runtime()?;
    let service = Service(Arc::new(Gateway::new(store, queries.handle.clone())));
    if let Some(password) = config.initial_password.as_deref() {
        set_initial_password(&service, &crate::wire::auth::scram_verifier(password)).await?;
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

/// Returns the cluster of a gateway that has joined. Its clients of shards follow every failover.
pub(super) async fn follow_cluster(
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
    Ok(cluster)
}

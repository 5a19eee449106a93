//! `cortexdb node`: shard replicas, a meta replica and a gateway's membership in one process.
//!
//! The parts are those of the separate process types, on one cluster port (docs/adr/0040).
//! `cortex_gateway` adds the SQL layer.

pub(super) mod formation;
mod founding;
mod meta_slot;
mod upkeep;

use std::{
    collections::BTreeSet,
    net::SocketAddr,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

use anyhow::{Result, bail};
use cortex_cluster::{
    Cluster,
    elections::retry_at_start,
    new_gateway,
    remote::{LeaderSlot, LockHandover, serve_leader_slot},
    topology::{Stage, coordinate, register},
};
use cortex_http::health::NodeHealth;
use cortex_session_api::auth::scram_verifier;
use cortex_shard_api::{
    ShardId,
    cluster::{Identity, Join, Role},
};
use cortex_shard_node::ShardConfig;
use cortex_shard_rpc::{Server, server::ServerError};
use cortex_telemetry::say;
use futures::{FutureExt, future::BoxFuture};
use tokio::{
    runtime::Handle,
    time::{sleep, timeout},
};
use tokio_util::{sync::CancellationToken, task::AbortOnDropHandle};

use self::{
    formation::{Beginning, Formation},
    meta_slot::MetaSlot,
    upkeep::Upkeep,
};
use super::{
    RemoteShards, bind, client_config, control, join,
    member::{Member, add_services, report_leaving},
    meta::MetaSetup,
    meta_addresses, open_port,
    replicas::{Host, Layout},
    visitor::follow_cluster,
};
use crate::{
    config::{ClusterNodeConfig, NodeConfig, addresses},
    data_dir::{NodeDir, NodeIdentity},
    open_files::tables_of_each_shard,
    run::Opened,
};

const POLL: Duration = Duration::from_millis(50);

/// Time for the coordinator to finish a switchover at shutdown.
const COORDINATOR_WAIT: Duration = Duration::from_secs(5);

/// Table files that the meta replica may keep open. It is small.
const META_TABLES_MAX: usize = 64;

/// A task that ends on request.
struct Task<T>(CancellationToken, AbortOnDropHandle<T>);

impl<T: Send + 'static> Task<T> {
    fn spawn(run: impl FnOnce(CancellationToken) -> BoxFuture<'static, T>) -> Task<T> {
        let stop = CancellationToken::new();
        Task(stop.clone(), AbortOnDropHandle::new(tokio::spawn(run(stop))))
    }

    async fn stop(self) -> Result<T> {
        self.0.cancel();
        Ok(self.1.await?)
    }
}

/// A node that serves its replicas.
pub struct Node {
    /// The membership of the node's gateway.
    pub cluster: Arc<Cluster>,
    formation: Arc<Formation>,
    member: Member,
    host: Arc<Host>,
    coordinator: Task<()>,
    upkeep: Task<MetaSlot>,
    server: Task<Result<(), ServerError>>,
    directory: NodeDir,
}

impl Node {
    /// Returns once the node has a cluster whose shards may take rows.
    pub async fn start(
        settings: &ClusterNodeConfig,
        sql_address: SocketAddr,
        queries: Handle,
    ) -> Result<Node> {
        let config = &settings.cluster;
        let (server, address) = bind(config).await?;
        let (mut directory, adopted) = NodeDir::open_node(&config.data_dir)?;
        let formation = Formation::new(config, directory.identity.node, &address)?;
        let (server, id) =
            find_cluster(config, server, &mut directory, adopted, &formation).await?;
        formation.cluster.get_or_init(|| id);

        let (leader_slot, known) = (LeaderSlot::default(), formation.clone());
        let server = server.with_cluster(id.to_string()).with_queries(queries.clone());
        let locks = LockHandover::new(id, client_config(config.tls.as_ref()));
        let server =
            add_services(server, config, id, &address, move || known.members.get().cloned())
                .add_service(serve_leader_slot(leader_slot.clone()))
                .add_service(locks.clone().serve())
                .add_service(formation.service());
        server.serve_locally(&address);
        let (shards, listen) = (server.shards(), server.address());
        let server = Task::spawn(|stop| server.serve(stop.cancelled_owned()).boxed());
        let setup = MetaSetup {
            cluster: id,
            run: rand::random(),
            address: address.clone(),
            join_addresses: Vec::new(),
            seeds: addresses(config.join.as_deref().unwrap_or_default()),
            tls: config.tls.clone(),
            config: ShardConfig {
                open_tables_max: META_TABLES_MAX,
                ..founding::shard_config(&directory, ShardId::META)
            },
            server: shards.clone(),
            leader_slot,
            locks,
        };
        let meta = MetaSlot::open(setup, config.data_dir.clone()).await?;
        let is_ready = Arc::new(AtomicBool::new(false));
        let upkeep = Upkeep { formation: formation.clone(), meta, is_ready: is_ready.clone() };
        let upkeep = Task::spawn(|stop| upkeep.run(stop).boxed());

        let identity = NodeIdentity { cluster: Some(id), ..directory.identity.clone() };
        let metas = possible_metas(config, &address);
        let mut member = Member::join(config, &metas, &identity, Role::Node, &address).await?;
        formation.members.get_or_init(|| member.members.clone());
        let n_shards = member.members.borrow().shards().count() as u32;
        let tables_max = tables_of_each_shard(settings.sql.connections_max, n_shards + 1);
        let host = member.host(config, Layout::Node, tables_max, shards);
        member.check_meta_shard(&host).await;
        directory.joined(id, Some(host.node.0), false)?;

        let (name, zone) = (settings.name_at(&address), settings.zone.as_deref());
        let cluster = join_as_gateway(&host, &address, sql_address).await?;
        retry_at_start(|| register(&cluster, host.node, name, zone)).await?;
        host.prepare_others(ShardId::META).await;
        let open = Vec::from_iter(host.open.lock().values().cloned());
        for shard in open {
            host.lead_if_alone(&shard).await?;
        }
        member.serve(&host, queries);
        formation.registered.get_or_init(|| (cluster.clone(), host.node));
        open_port::record(config, listen, &directory)?;
        say(format_args!("node {name} (ID {}) of cluster {id} on {address}", host.node));

        let coordinator = Task::spawn(|stop| coordinate(cluster.clone(), host.node, stop).boxed());
        let reported = host.clone();
        control::report_node_health(NodeHealth {
            replicas: Arc::new(move || reported.open_shards()),
            is_ready,
        });
        let is_new = || cluster.topology().is_some_and(|it| it.stage == Stage::Created);
        if is_new() {
            say("waiting until \"cortexdb init\" has replicated the shards");
        }
        while is_new() {
            sleep(POLL).await;
        }
        Ok(Node { cluster, formation, member, host, coordinator, upkeep, server, directory })
    }

    /// Adds the shutdown of the replicas to that of the node's gateway.
    pub fn attach(self, gateway: Opened) -> Opened {
        self.formation.serves_sql.store(true, Ordering::Relaxed);
        let (Opened { service, stopping, close }, meta) = (gateway, self.host.meta.clone());
        let stopping = move || {
            async move {
                // No leader moves to a leaving node.
                tokio::join!(report_leaving(&*meta), stopping());
            }
            .boxed()
        };
        // The replicas use the query threads, which end with the gateway.
        let close = move || async move { self.stop().await.and(close().await) }.boxed();
        Opened { service, stopping: Box::new(stopping), close: Box::new(close) }
    }

    async fn stop(self) -> Result<()> {
        let Node { mut member, host, coordinator, upkeep, server, directory, .. } = self;
        if timeout(COORDINATOR_WAIT, coordinator.stop()).await.is_err() {
            tracing::debug!("the coordinator was interrupted");
        }
        let mut meta = upkeep.stop().await?;
        // `leave` repeats this, for a leadership that was on its way here.
        host.hand_over().await;
        member.leave(&host).await;
        // The meta shard is last, because it records the other switchovers.
        if let Some(replica) = &meta.running {
            replica.hand_over().await;
        }
        let served = server.stop().await;
        drop(member);
        let (of_shards, of_meta) = tokio::join!(host.close(), meta.close());
        drop(directory);
        served??;
        of_shards.and(of_meta)
    }
}

/// Returns the node's cluster. An empty node waits for it, and has to bind its port again.
async fn find_cluster(
    config: &NodeConfig,
    server: Server,
    directory: &mut NodeDir,
    adopted: Vec<ShardId>,
    formation: &Arc<Formation>,
) -> Result<(Server, Identity)> {
    if let Some(cluster) = directory.identity.cluster {
        return Ok((server, cluster));
    }
    let verifier = || config.initial_password.as_deref().map(scram_verifier);
    if !adopted.is_empty() {
        let answers = formation.survey().await;
        if let Some(cluster) = formation.cluster_of(&answers)? {
            bail!(
                "could not join cluster {cluster}: {} holds another database. Use an empty \
                 --data-dir, or correct --join",
                directory.path.display()
            );
        }
        formation.check_refusals(answers, true).await?;
        return Ok((server, founding::adopt(directory, adopted, verifier()).await?));
    }
    let (listen, server) = (server.address(), server.add_service(formation.service()));
    let server = Task::spawn(|stop| server.serve(stop.cancelled_owned()).boxed());
    let cluster = match formation.await_beginning().await? {
        Beginning::Join(cluster) => cluster,
        Beginning::Create(it) => {
            founding::create(directory, it.shards, it.verifier.or_else(verifier)).await?
        }
    };
    server.stop().await??;
    let server = Server::bind(listen, control::server_config(config.tls.clone())).await?;
    Ok((server, cluster))
}

/// Lists every address at which the meta leader may be, because meta replicas move between nodes.
fn possible_metas(config: &NodeConfig, own: &str) -> String {
    let (join, stored) =
        (config.join.as_deref().unwrap_or_default(), meta_addresses::read(&config.data_dir));
    Vec::from_iter(BTreeSet::from_iter(addresses(&format!("{own},{join},{stored}")))).join(",")
}

async fn join_as_gateway(host: &Host, address: &str, sql: SocketAddr) -> Result<Arc<Cluster>> {
    let shown = match address.rsplit_once(':').filter(|_| sql.ip().is_unspecified()) {
        Some((name, _)) => format!("{name}:{}", sql.port()),
        None => sql.to_string(),
    };
    let request = Join { cluster: Some(host.cluster), ..new_gateway(shown) };
    let metas = meta_addresses::of(&host.members.borrow()).join(",");
    let (meta, joined) = join(&metas, host.tls.as_ref(), request).await?;
    let caller = format!("gateway {}", joined.member);
    follow_cluster(RemoteShards::new(host.cluster, caller, host.tls.as_ref()), meta, joined, false)
        .await
}

//! Runs the database inside the test process, so that tests can read its counters and inject shard
//! faults. Fragments always reach these shards serialized.
//!
//! This module opens shards behind `Faulty` clients and serves them on a port, so clients still use
//! the wire protocol. Tests that need no internals use `CortexServer` instead.

mod columns;
mod commits;
mod cross_shard;
mod down;
mod fast_path;
mod fast_search;
mod faulty;
mod flaky;
mod index_builds;
mod introspection;
mod leftovers;
mod moves;
mod no_socket;
mod partial_commits;
mod partitions;
mod reference;
mod repeated;
mod requests;
mod simulation;
mod stale;
mod statistics;
mod subscriptions;
mod sync;

use std::{
    sync::{Arc, mpsc},
    thread::JoinHandle,
    time::Duration,
};

use anyhow::{Context, Result, anyhow, ensure};
use cortex_gateway::{
    catalog::CatalogStore,
    cluster::Cluster,
    exec::{
        counters::Counters,
        gateway::{Gateway, Service},
    },
    listener,
    process::temporary,
};
use cortex_shard_api::{ShardId, client::ShardClient};
use cortex_shard_node::{Follower, Shard, ShardConfig};
use cortex_shard_rpc::{ClientConfig, Endpoint, RemoteShard, Server, ServerConfig};
use cortex_sql_tests::client::{Client, Target};
use tempfile::TempDir;
use tokio::runtime::{Builder, Runtime};
use tokio_util::sync::CancellationToken;

use self::faulty::{BACKGROUND, Faults, Faulty};

/// Same stack size as the server, because binding recurses over a statement.
const STACK_BYTES: usize = 32 << 20;
const CONNECTIONS: usize = 20;
const GRACE: Duration = Duration::from_millis(100);

/// A cutover that blocks writers for longer is considered stuck. It normally takes a few
/// milliseconds, plus up to half a second for open transactions, and several times that on a busy
/// machine. The cutover itself times out after 10 s.
const STALL_MS_MAX: i64 = 5000;

/// A gateway over embedded shards, on a port of its own.
pub struct Database {
    pub target: Target,
    pub counters: Arc<Counters>,
    /// Faults that the clients of all data shards inject.
    pub faults: Arc<Faults>,
    /// All shards, the meta shard first.
    pub shards: Vec<Arc<Shard>>,
    /// The gateway's clients for data shards with `Way::Served`.
    pub remote: Vec<Arc<RemoteShard>>,
    stop: CancellationToken,
    serving: Option<JoinHandle<()>>,
    _data: TempDir,
}

/// How the gateway reaches its data shards.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Way {
    Embedded,
    /// Over connections, as if they were in other processes.
    Served,
}

impl Database {
    pub fn start(n_shards: u32) -> Result<Database> {
        Database::start_with(n_shards, Way::Embedded)
    }

    pub fn start_with(n_shards: u32, way: Way) -> Result<Database> {
        let data = tempfile::Builder::new().prefix("cortex-embedded").tempdir()?;
        let stop = CancellationToken::new();
        let faults = Arc::new(Faults::default());
        let (ready, opened) = mpsc::channel();
        let (path, stopped, seen) = (data.path().to_owned(), stop.clone(), faults.clone());
        let serving = std::thread::spawn(move || {
            let runtimes = [runtime(), runtime(), named_runtime(BACKGROUND)];
            let [Ok(runtime), Ok(queries), Ok(background)] = runtimes else { return };
            let handle = queries.handle().clone();
            runtime.block_on(async {
                let opening = async {
                    let opened = (0..=n_shards)
                        .map(|id| -> Result<Arc<Shard>> {
                            let mut config =
                                ShardConfig::new(ShardId(id), path.join(id.to_string()));
                            // Use the column cache for small tables too.
                            config.columns.rows_min = 0;
                            Ok(Shard::open(config)?.0)
                        })
                        .collect::<Result<Vec<_>>>()?;
                    let mut remote = Vec::new();
                    if way == Way::Served {
                        for shard in opened.iter().skip(1) {
                            remote.push(serve(shard.clone()).await?);
                        }
                    }
                    let client = |shard: &Arc<Shard>| -> Arc<dyn ShardClient> {
                        let served = remote.iter().find(|remote| remote.id() == shard.id());
                        served.map_or_else(|| shard.clone() as _, |served| served.clone() as _)
                    };
                    let shards: Vec<Arc<dyn ShardClient>> = opened
                        .iter()
                        .map(|shard| Arc::new(Faulty::new(client(shard), seen.clone())) as _)
                        .collect();
                    let followers = follow(&opened, &shards);
                    let cluster = Cluster::embedded(shards).await;
                    let cluster = cluster.map_err(|error| anyhow!("{error}"))?;
                    cluster.shards.set_temporary(temporary::below(path.join("temporary")));
                    let store = CatalogStore::open(cluster);
                    let store = store.await.map_err(|error| anyhow!("{error}"))?;
                    // A gateway spawns its periodic tasks on the runtime that creates it.
                    let gateway = background.spawn(async { Gateway::new(store, handle) });
                    let gateway = Arc::new(gateway.await?);
                    let server =
                        listener::Server::bind("127.0.0.1:0", CONNECTIONS, GRACE, None).await?;
                    server.gate().open(Arc::new(Service(gateway.clone())));
                    let port = server.address()?.port();
                    let started = (port, gateway.counters.clone(), opened, remote);
                    anyhow::Ok((server, started, followers))
                };
                match opening.await {
                    Ok((server, started, _followers)) => {
                        let _ = ready.send(Ok(started));
                        server.serve(stopped).await;
                    }
                    Err(error) => drop(ready.send(Err(error))),
                }
            });
            queries.shutdown_background();
        });
        let started = opened.recv().context("the database did not start")??;
        let (port, counters, shards, remote) = started;
        Ok(Database {
            target: Target::local(port),
            counters,
            faults,
            shards,
            remote,
            stop,
            serving: Some(serving),
            _data: data,
        })
    }

    pub fn connect(&self) -> Result<Client> {
        Ok(Client::connect(&self.target)?)
    }
}

impl Drop for Database {
    fn drop(&mut self) {
        self.stop.cancel();
        if let Some(serving) = self.serving.take() {
            let _ = serving.join();
        }
    }
}

/// Serves a shard on a port and connects to it.
async fn serve(shard: Arc<Shard>) -> Result<Arc<RemoteShard>> {
    const CLUSTER: &str = "a test";
    let id = shard.id();
    let server = Server::bind("127.0.0.1:0".parse()?, ServerConfig::new(CLUSTER, None)).await?;
    let endpoint = Endpoint {
        shard: id,
        address: server.address().to_string(),
        cluster: CLUSTER.to_owned(),
        caller: "a test".to_owned(),
    };
    let serving = server.add_shard(shard).serve(std::future::pending());
    tokio::spawn(serving);
    let remote = RemoteShard::connect_lazy(endpoint, ClientConfig::default());
    ensure!(remote.ready(Duration::from_secs(10)).await, "shard {id} cannot be reached");
    Ok(remote)
}

/// Every data shard follows every other one, by way of its faulty client.
fn follow(opened: &[Arc<Shard>], clients: &[Arc<dyn ShardClient>]) -> Vec<Follower> {
    let mut followers = Vec::new();
    for copy in opened.iter().filter(|copy| copy.id() != ShardId::META) {
        let sources = clients.iter().filter(|it| it.id() != ShardId::META && it.id() != copy.id());
        followers.extend(sources.map(|source| copy.follow(source.clone())));
    }
    followers
}

fn runtime() -> Result<Runtime> {
    named_runtime("worker")
}

fn named_runtime(name: &str) -> Result<Runtime> {
    Ok(Builder::new_multi_thread()
        .thread_name(name)
        .worker_threads(2)
        .enable_all()
        .thread_stack_size(STACK_BYTES)
        .build()?)
}

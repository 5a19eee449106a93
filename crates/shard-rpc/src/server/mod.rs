//! Serves shards and services on one port.
//!
//! This file handles listening, TLS, method dispatch and shutdown. `lanes` are the threads,
//! `session` is one client's stream, `requests` turns frames into shard calls, and `flight` streams
//! batches. Any `ShardClient` can be served.

use std::{
    collections::{HashMap, hash_map::RandomState},
    convert::Infallible,
    future::Future,
    hash::{BuildHasher, Hasher},
    net::SocketAddr,
    sync::{
        Arc, Weak,
        atomic::{AtomicU64, Ordering},
    },
    task::{Context, Poll},
    time::Duration,
};

use arrow_flight::flight_service_server::FlightServiceServer;
use cortex_shard_api::{ShardId, client::ShardClient, delegation::Delegates, version::Versions};
use futures::future::BoxFuture;
use http::{Request, Response};
use parking_lot::{Mutex, RwLock};
use tokio::{net::TcpListener, runtime::Handle, sync::watch};
use tonic::{Status, body::Body, codegen::Service as TowerService, server::Grpc};

use crate::{
    KEEP_ALIVE_TIMEOUT,
    network::{self, Incoming},
    protocol::{CONNECT_PATH, MESSAGE_BYTES_MAX, codec::BytesCodec, direct::KeepAlive},
    service::Service,
    tls::TlsConfig,
};

mod direct;
mod dispatch;
mod flight;
mod fragments;
mod handshake;
mod lanes;
mod lazy_snapshots;
pub(crate) mod local;
mod requests;
mod response;
mod session;
mod tables;

use handshake::Handshakes;
use lanes::Lanes;
use session::Session;

/// Connections of clients at a time: gateways, other shards, tools. Each costs a few kilobytes while idle.
const SESSIONS_MAX: usize = 4096;

/// Concurrent streams per TCP connection. It limits the fragments of one gateway on a shard.
const STREAMS_MAX: u32 = 4096;

/// Reset streams after which a connection counts as hostile and is closed.
const RESETS_MAX: usize = 1 << 20;

/// Inbound flow control windows of one stream and of a whole connection.
const STREAM_WINDOW_BYTES: u32 = 4 << 20;
const CONNECTION_WINDOW_BYTES: u32 = 32 << 20;

/// How long `serve` waits for a graceful shutdown of the connections.
const STOP_GRACE: Duration = Duration::from_secs(2);

/// Settings of a server.
#[derive(Clone, Debug)]
pub struct ServerConfig {
    /// Clients of another cluster are refused.
    pub cluster: String,
    /// `None` means plaintext without authentication.
    pub tls: Option<TlsConfig>,
    /// Idle time after which a client is pinged.
    pub keep_alive_interval: Duration,
    /// Time after which an unanswered ping closes the connection and rolls back its transactions.
    pub keep_alive_timeout: Duration,
    /// The supported protocol versions. The client chooses one.
    pub versions: Versions,
}

impl ServerConfig {
    pub fn new(cluster: impl Into<String>, tls: Option<TlsConfig>) -> ServerConfig {
        ServerConfig {
            cluster: cluster.into(),
            tls,
            keep_alive_interval: Duration::from_secs(2),
            keep_alive_timeout: KEEP_ALIVE_TIMEOUT,
            versions: Versions::OURS,
        }
    }
}

/// The server cannot be started.
#[derive(Debug, thiserror::Error)]
pub enum ServerError {
    #[error("cannot listen on {address}: {error}")]
    Bind { address: SocketAddr, error: std::io::Error },
    #[error("the certificate, its key or the authority cannot be used: {0}")]
    Tls(String),
    #[error("serving failed: {0}")]
    Serve(String),
}

enum Listener {
    Tcp(TcpListener),
    /// In a mutex only so that `Server` is `Sync`.
    Simulated(Mutex<Incoming>),
}

/// A bound port with what is served on it.
pub struct Server {
    listener: Listener,
    address: SocketAddr,
    config: ServerConfig,
    shared: Arc<Shared>,
    services: HashMap<&'static str, Arc<Service>>,
}

impl std::fmt::Debug for Server {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Server").field("address", &self.address).finish_non_exhaustive()
    }
}

/// State shared by all sessions.
pub(crate) struct Shared {
    cluster: String,
    versions: Versions,
    keep_alive: KeepAlive,
    shards: RwLock<HashMap<ShardId, Arc<dyn ShardClient>>>,
    sessions: Mutex<HashMap<u64, Weak<Session>>>,
    /// Generates session IDs that other clients cannot guess.
    random: RandomState,
    counter: AtomicU64,
    is_stopping: watch::Sender<bool>,
    /// Runtime for work that may outlive its connection: started commits, and rollbacks.
    background: Handle,
    /// Runtime for long requests, so that they do not delay answers and keep-alives.
    queries: Handle,
    /// Held by the rollbacks and commits that outlive their session.
    leftovers: watch::Sender<()>,
    delegates: Arc<std::sync::OnceLock<Arc<dyn Delegates>>>,
}

impl Shared {
    fn new_session_id(&self) -> u64 {
        let mut hasher = self.random.build_hasher();
        hasher.write_u64(self.counter.fetch_add(1, Ordering::Relaxed));
        hasher.finish()
    }

    fn session(&self, id: u64) -> Option<Arc<Session>> {
        self.sessions.lock().get(&id)?.upgrade()
    }
}

/// Adds shards to a server that is running.
#[derive(Clone)]
pub struct Shards(Arc<Shared>);

impl std::fmt::Debug for Shards {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_list().entries(self.0.shards.read().keys()).finish()
    }
}

impl Shards {
    /// Lets all shards run delegated statements. Only the first call counts.
    #[doc(hidden)]
    pub fn set_delegates(&self, delegates: Arc<dyn Delegates>) {
        let _ = self.0.delegates.set(delegates);
    }

    /// Adds a shard. It replaces a shard with the same ID, whose connections are closed.
    pub fn add(&self, shard: Arc<dyn ShardClient>) {
        let id = shard.id();
        if self.0.shards.write().insert(id, shard).is_some() {
            self.end_sessions(id);
        }
    }

    pub fn remove(&self, shard: ShardId) {
        if self.0.shards.write().remove(&shard).is_some() {
            self.end_sessions(shard);
        }
    }

    fn end_sessions(&self, shard: ShardId) {
        let sessions: Vec<_> = self.0.sessions.lock().values().filter_map(Weak::upgrade).collect();
        sessions.iter().filter(|it| it.shard.id() == shard).for_each(|session| session.end());
    }
}

impl Server {
    /// Binds the port. No request is answered before `serve`.
    pub async fn bind(address: SocketAddr, config: ServerConfig) -> Result<Server, ServerError> {
        let bind = |error| ServerError::Bind { address, error };
        let (address, listener) = match network::simulated() {
            Some(network) => {
                (address, Listener::Simulated(Mutex::new(network.listen(address).map_err(bind)?)))
            }
            None => {
                let listener = TcpListener::bind(address).await.map_err(bind)?;
                (listener.local_addr().map_err(bind)?, Listener::Tcp(listener))
            }
        };
        let shared = Shared {
            cluster: config.cluster.clone(),
            versions: config.versions,
            keep_alive: KeepAlive {
                interval: config.keep_alive_interval,
                timeout: config.keep_alive_timeout,
            },
            shards: RwLock::default(),
            sessions: Mutex::default(),
            random: RandomState::new(),
            counter: AtomicU64::new(1),
            is_stopping: watch::Sender::new(false),
            background: Handle::current(),
            queries: Handle::current(),
            leftovers: watch::Sender::new(()),
            delegates: Arc::default(),
        };
        Ok(Server { listener, address, config, shared: Arc::new(shared), services: HashMap::new() })
    }

    /// Returns the bound address, with the actual port if 0 was requested.
    pub fn address(&self) -> SocketAddr {
        self.address
    }

    /// Sets the cluster's identity, for a process that binds before it knows it. Call before
    /// `shards`.
    #[must_use]
    pub fn with_cluster(mut self, cluster: impl Into<String>) -> Server {
        if let Some(shared) = Arc::get_mut(&mut self.shared) {
            shared.cluster = cluster.into();
        }
        self
    }

    /// Runs fragments and other long requests on a separate runtime. Call before `shards`.
    #[must_use]
    pub fn with_queries(mut self, queries: Handle) -> Server {
        if let Some(shared) = Arc::get_mut(&mut self.shared) {
            shared.queries = queries;
        }
        self
    }

    /// Serves a shard. A client names the shard it means.
    #[must_use]
    pub fn add_shard(self, shard: Arc<dyn ShardClient>) -> Server {
        self.shards().add(shard);
        self
    }

    /// Returns a handle for adding shards later.
    pub fn shards(&self) -> Shards {
        Shards(self.shared.clone())
    }

    /// Answers calls of a service on the same port.
    #[must_use]
    pub fn add_service(mut self, service: Service) -> Server {
        self.services.insert(service.name(), Arc::new(service));
        self
    }

    /// Serves until `shutdown` completes. Then closes every connection, rolls back its open
    /// transactions and returns.
    pub async fn serve(self, shutdown: impl Future<Output = ()> + Send) -> Result<(), ServerError> {
        let builder = tonic::transport::Server::builder()
            .http2_keepalive_interval(Some(self.config.keep_alive_interval))
            .http2_keepalive_timeout(Some(self.config.keep_alive_timeout))
            .initial_stream_window_size(STREAM_WINDOW_BYTES)
            .initial_connection_window_size(CONNECTION_WINDOW_BYTES)
            // A gateway resets one stream for each scan that timed out while this process stalled.
            .http2_max_pending_accept_reset_streams(Some(RESETS_MAX))
            .http2_max_local_error_reset_streams(Some(RESETS_MAX))
            .max_concurrent_streams(STREAMS_MAX);
        let handshakes = self.config.tls.as_ref().map(Handshakes::new).transpose();
        let handshakes = handshakes.map_err(ServerError::Tls)?;
        let flight = FlightServiceServer::new(flight::Flight(self.shared.clone()));
        let dispatch =
            Dispatch { shared: self.shared.clone(), services: Arc::new(self.services), flight };
        let (mut lanes, listener) = match self.listener {
            Listener::Tcp(listener) => {
                (Lanes::start(&builder, &dispatch, handshakes.as_ref())?, Some(listener))
            }
            Listener::Simulated(incoming) => {
                (Lanes::simulated(builder, dispatch, incoming.into_inner()), None)
            }
        };
        let served = tokio::select! {
            error = lanes.accept(listener) => Err(error),
            () = shutdown => {
                self.shared.is_stopping.send_replace(true);
                tokio::time::timeout(STOP_GRACE, lanes.stop()).await.unwrap_or(Ok(()))
            }
        };
        self.shared.is_stopping.send_replace(true);
        let sessions: Vec<_> = self.shared.sessions.lock().drain().collect();
        for (_, session) in sessions {
            if let Some(session) = session.upgrade() {
                session.end();
            }
        }
        let leftovers = self.shared.leftovers.closed();
        // A commit that hangs is known to the shard, which is shut down next.
        let _ = tokio::time::timeout(STOP_GRACE, leftovers).await;
        let _ = tokio::time::timeout(STOP_GRACE, lanes.end()).await;
        served
    }
}

/// Routes a request to its handler by path.
#[derive(Clone)]
struct Dispatch {
    shared: Arc<Shared>,
    services: Arc<HashMap<&'static str, Arc<Service>>>,
    flight: FlightServiceServer<flight::Flight>,
}

impl TowerService<Request<Body>> for Dispatch {
    type Response = Response<Body>;
    type Error = Infallible;
    type Future = BoxFuture<'static, Result<Response<Body>, Infallible>>;

    fn poll_ready(&mut self, _context: &mut Context<'_>) -> Poll<Result<(), Infallible>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, request: Request<Body>) -> Self::Future {
        let path = request.uri().path();
        if path == CONNECT_PATH {
            let connect = session::Connect(self.shared.clone());
            return Box::pin(async move {
                let mut grpc = Grpc::new(BytesCodec).max_decoding_message_size(MESSAGE_BYTES_MAX);
                Ok(grpc.streaming(connect, request).await)
            });
        }
        let mut parts = path.trim_start_matches('/').splitn(2, '/');
        let (name, method) = (parts.next().unwrap_or_default(), parts.next().unwrap_or_default());
        if name == <FlightServiceServer<flight::Flight> as tonic::server::NamedService>::NAME {
            return self.flight.call(request);
        }
        let found = self.services.get(name).and_then(|service| service.method(method));
        match found {
            Some(method) => {
                let stopping = self.shared.is_stopping.subscribe();
                method.answer(request, self.shared.versions, stopping)
            }
            None => {
                let status = Status::unimplemented(format!("unknown method {path}"));
                Box::pin(async move { Ok(status.into_http()) })
            }
        }
    }
}

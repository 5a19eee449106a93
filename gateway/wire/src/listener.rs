//! Accepts connections, enforces the connection limit and shuts down gracefully.
//!
//! This module holds the state that all connections share; `connection` handles the messages of one
//! connection. Connections are spawned only here, and `serve` returns after the last one has ended.

use std::{
    fmt, io,
    net::SocketAddr,
    path::Path,
    sync::{
        Arc, OnceLock,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

use cortex_errors::{PgError, SqlState};
use cortex_session_api::statement::SqlService;
use futures::{StreamExt, future::OptionFuture, stream::FuturesUnordered};
use socket2::{SockRef, TcpKeepalive};
use tokio::{
    net::{TcpListener, TcpStream, lookup_host},
    sync::mpsc,
    task::JoinSet,
};
use tokio_rustls::TlsAcceptor;
use tokio_util::sync::CancellationToken;

use crate::{
    connection as wire,
    connection::{framing::Stream, registry::Registry, startup::Parameters},
    login::{Peer, hba::Rules, throttle::Throttle},
    unix_socket::UnixSocket,
};

/// Number of connections above the limit that may be in startup. Cancel requests must get through
/// when all slots are taken, and rejected clients should receive the reason.
const STARTUP_EXTRA: usize = 64;
/// A pause after an accept that failed (out of file descriptors), so that the loop does not spin.
const ACCEPT_PAUSE: Duration = Duration::from_millis(50);
/// Idle time before the first TCP keepalive probe, and the interval between probes.
const KEEPALIVE_IDLE: Duration = Duration::from_secs(60);
const KEEPALIVE_INTERVAL: Duration = Duration::from_secs(15);

/// How long sessions get to end after they were terminated.
const TERMINATE_WAIT: Duration = Duration::from_secs(5);

/// The settings of the SQL port, which a reload can replace.
#[derive(Clone)]
pub struct PortSettings {
    pub tls: Option<TlsAcceptor>,
    /// The hash of the certificate for channel binding (`tls::end_point`).
    pub end_point: Option<Vec<u8>>,
    pub connections_max: usize,
    /// Number of connection slots reserved for superusers.
    pub n_reserved: usize,
    /// How long running statements may go on at shutdown.
    pub grace: Duration,
    /// The rules of `--hba-file`, or `None` for the default policy.
    pub rules: Option<Arc<Rules>>,
}

impl fmt::Debug for PortSettings {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("PortSettings").finish_non_exhaustive()
    }
}

/// State that all connections of a server share.
pub struct Shared {
    /// Empty while the shards are opening; clients then get 57P03.
    pub(crate) service: OnceLock<Arc<dyn SqlService>>,
    pub registry: Arc<Registry>,
    pub throttle: Throttle,
    /// Cancelled at shutdown, after which no new client is admitted.
    pub(crate) stopping: CancellationToken,
    awaits_transactions: AtomicBool,
    /// Passes the sessions of the HTTP API to `Server::serve`, which waits for them at shutdown.
    pub local: mpsc::Sender<(Stream, Peer, Parameters)>,
}

impl Shared {
    /// Returns the SQL service. Fails with 57P03 while the shards are opening.
    pub fn service(&self) -> Result<&dyn SqlService, PgError> {
        let starting =
            || PgError::fatal(SqlState::CANNOT_CONNECT_NOW, "the database system is starting up");
        self.service.get().map(|it| &**it).ok_or_else(starting)
    }
}

/// A server that is bound to its addresses.
pub struct Server {
    listeners: Vec<TcpListener>,
    socket: Option<UnixSocket>,
    local: mpsc::Receiver<(Stream, Peer, Parameters)>,
    shared: Arc<Shared>,
}

/// Handle for installing the SQL service once it is ready, while `serve` is already running.
#[derive(Clone)]
pub struct Gate(pub Arc<Shared>);

impl Gate {
    pub fn configure(&self, settings: PortSettings) {
        self.0.registry.configure(settings);
    }

    /// Gives open transactions the grace period at shutdown, like running statements.
    pub fn await_transactions(&self) {
        self.0.awaits_transactions.store(true, Ordering::Relaxed);
    }

    /// Installs the SQL service and starts admitting connections.
    pub fn open(&self, service: Arc<dyn SqlService>) {
        service.attach(self.0.registry.clone());
        if self.0.service.set(service).is_err() {
            tracing::warn!("the SQL service was installed twice; keeping the first one");
        }
    }
}

impl Server {
    /// Binds every address of `listen` (`host:port`).
    pub async fn bind(
        listen: &str,
        connections_max: usize,
        grace: Duration,
        tls: Option<TlsAcceptor>,
    ) -> io::Result<Server> {
        let mut listeners = Vec::new();
        let mut refused = None;
        for address in lookup_host(listen).await? {
            match TcpListener::bind(address).await {
                Ok(listener) => listeners.push(listener),
                // A host name may resolve to addresses that this machine does not have.
                Err(error) if error.kind() == io::ErrorKind::AddrNotAvailable => {
                    refused = Some(error);
                }
                Err(error) => return Err(error),
            }
        }
        if listeners.is_empty() {
            return Err(refused.unwrap_or_else(|| io::ErrorKind::AddrNotAvailable.into()));
        }
        let settings = PortSettings {
            tls,
            end_point: None,
            connections_max,
            n_reserved: 0,
            grace,
            rules: None,
        };
        let (sender, local) = mpsc::channel(1);
        let shared = Arc::new(Shared {
            local: sender,
            service: OnceLock::new(),
            registry: Arc::new(Registry::new(settings)),
            throttle: Throttle::default(),
            stopping: CancellationToken::new(),
            awaits_transactions: AtomicBool::new(false),
        });
        Ok(Server { listeners, socket: None, local, shared })
    }

    /// Also listens on a Unix socket in `directory`, which is named after the TCP port.
    pub async fn bind_unix_socket(&mut self, directory: &Path) -> anyhow::Result<()> {
        self.socket = Some(UnixSocket::bind(directory, self.address()?.port()).await?);
        Ok(())
    }

    /// Offers SCRAM channel binding to the certificate with this hash (`tls::end_point`).
    pub fn offer_channel_binding(&self, end_point: Vec<u8>) {
        let settings = PortSettings::clone(&self.shared.registry.settings());
        self.gate().configure(PortSettings { end_point: Some(end_point), ..settings });
    }

    pub fn gate(&self) -> Gate {
        Gate(self.shared.clone())
    }

    /// Returns the first address. If port 0 was requested, it has the port that the OS chose.
    pub fn address(&self) -> io::Result<SocketAddr> {
        self.listeners
            .first()
            .map_or_else(|| Err(io::ErrorKind::AddrNotAvailable.into()), TcpListener::local_addr)
    }

    /// Accepts connections until `stop`. Then gives running statements the grace period, terminates
    /// the remaining sessions and returns.
    pub async fn serve(self, stop: CancellationToken) {
        let Server { listeners, socket, mut local, shared } = self;
        let sockets_max = || shared.registry.settings().connections_max + STARTUP_EXTRA;
        let mut connections = JoinSet::new();
        loop {
            tokio::select! {
                () = stop.cancelled() => break,
                accepted = accept(&listeners, socket.as_ref()) => match accepted {
                    Ok((stream, peer)) if connections.len() < sockets_max() => {
                        connections.spawn(wire::run(stream, peer, None, shared.clone()));
                    }
                    // Close without an error message: the extra startup slots are used up too.
                    Ok((stream, _)) => drop(stream),
                    Err(error) => {
                        tracing::warn!(%error, "could not accept a connection");
                        tokio::time::sleep(ACCEPT_PAUSE).await;
                    }
                },
                Some((stream, peer, login)) = local.recv() => {
                    connections.spawn(wire::run(stream, peer, Some(login), shared.clone()));
                }
                Some(_) = connections.join_next() => {}
            }
        }
        drop((listeners, socket, local));
        shared.stopping.cancel();
        shared.registry.drain(shared.awaits_transactions.load(Ordering::Relaxed));
        let grace = shared.registry.settings().grace;
        let all_ended = async { while connections.join_next().await.is_some() {} };
        if tokio::time::timeout(grace, all_ended).await.is_err() {
            shared.registry.terminate_all();
            let all_ended = async { while connections.join_next().await.is_some() {} };
            if tokio::time::timeout(TERMINATE_WAIT, all_ended).await.is_err() {
                tracing::warn!(n = connections.len(), "dropping connections that did not close");
                connections.shutdown().await;
            }
        }
    }
}

/// Sets the socket options. Errors are ignored, because they only make the connection slower.
pub fn set_up(stream: &TcpStream) {
    // A small response must not wait for the ACK of the previous one.
    let _ = stream.set_nodelay(true);
    // Keepalives release the slot and the locks of a client whose machine has vanished.
    let keepalive = TcpKeepalive::new().with_time(KEEPALIVE_IDLE).with_interval(KEEPALIVE_INTERVAL);
    let _ = SockRef::from(stream).set_tcp_keepalive(&keepalive);
}

/// Returns the next connection on any address or on the Unix socket.
async fn accept(
    listeners: &[TcpListener],
    socket: Option<&UnixSocket>,
) -> io::Result<(Stream, Peer)> {
    let mut accepts: FuturesUnordered<_> = listeners.iter().map(TcpListener::accept).collect();
    tokio::select! {
        Some(accepted) = accepts.next() => {
            let (stream, client) = accepted?;
            set_up(&stream);
            let peer = Peer::Tcp { client, server: stream.local_addr()? };
            Ok((Stream::Plain(stream), peer))
        }
        Some(accepted) = OptionFuture::from(socket.map(UnixSocket::accept)) => {
            let stream = accepted?;
            let user_id = stream.peer_cred().ok().map(|it| it.uid());
            Ok((Stream::Unix(stream), Peer::Unix { user_id }))
        }
        else => std::future::pending().await,
    }
}

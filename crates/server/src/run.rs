//! Runs a server process: takes the port and the data directory, opens the database, serves and
//! stops.
//!
//! This module also prints the progress messages and handles signals; `embedded` opens the
//! database. The port is bound first, so that a configuration error shows at once. It answers 57P03
//! while the shards open.

use std::{
    future::Future,
    io::{self},
    net::{Ipv4Addr, Ipv6Addr, SocketAddr},
    sync::Arc,
    time::{Duration, Instant},
};

use anyhow::{Context, Result, anyhow};
use cortex_functions::version;
use cortex_limits::simulation;
use cortex_session_api::{auth::scram_verifier, statement::SqlService};
pub use cortex_telemetry::say;
use cortex_wire::{listener::Server, tls};
use futures::future::BoxFuture;
use tokio::{
    signal::unix::{Signal, SignalKind, signal},
    sync::Notify,
};
use tokio_util::sync::CancellationToken;

use crate::{
    config::{Config, GatewayConfig, TlsFiles},
    data_dir::DataDir,
    process::control,
};

/// Parameters for opening a database.
#[derive(Debug)]
pub struct OpenRequest {
    pub config: Config,
    /// Holds the directory lock. Keep it until the shards are closed.
    pub data_dir: DataDir,
    /// SCRAM verifier of `POSTGRES_PASSWORD`, for role postgres of a new data directory.
    pub initial_verifier: Option<String>,
}

/// An open database.
pub struct Opened {
    pub service: Arc<dyn SqlService>,
    /// Called when shutdown begins, before connections are closed.
    pub stopping: Box<dyn FnOnce() -> BoxFuture<'static, ()> + Send>,
    /// Closes the shards cleanly. Called once all connections have ended.
    pub close: Box<dyn FnOnce() -> BoxFuture<'static, Result<()>> + Send>,
}

/// The port for PostgreSQL clients.
#[derive(Clone, Debug)]
pub struct SqlPort {
    pub listen: String,
    pub connections_max: usize,
    pub shutdown_grace: Duration,
    pub tls: Option<TlsFiles>,
}

impl From<&Config> for SqlPort {
    fn from(config: &Config) -> SqlPort {
        let Config { listen, connections_max, shutdown_grace, tls, .. } = config.clone();
        SqlPort { listen, connections_max, shutdown_grace, tls }
    }
}

impl From<&GatewayConfig> for SqlPort {
    fn from(config: &GatewayConfig) -> SqlPort {
        let GatewayConfig { listen, connections_max, shutdown_grace, tls, .. } = config.clone();
        SqlPort { listen, connections_max, shutdown_grace, tls }
    }
}

/// Runs an embedded database until Ctrl-C or SIGTERM. An error is one line for the user.
pub async fn run<F, Opening>(config: Config, open: F) -> Result<()>
where
    F: FnOnce(OpenRequest) -> Opening,
    Opening: Future<Output = Result<Opened>>,
{
    let port = SqlPort::from(&config);
    serve_sql(port, |_| {
        let data_dir = DataDir::open(&config.data_dir, config.shards)?;
        let (n_shards, shown) = (data_dir.shards, config.data_dir.display().to_string());
        say(format_args!(
            "CortexDB {}: {} {n_shards} {} in {shown}",
            version::program(),
            if data_dir.is_new { "creating" } else { "opening" },
            if n_shards == 1 { "shard" } else { "shards" }
        ));
        let initial_verifier = config.initial_password.as_deref().map(scram_verifier);
        Ok(open(OpenRequest { config, data_dir, initial_verifier }))
    })
    .await
}

/// Binds the port, opens a database with `begin`, and serves until Ctrl-C or SIGTERM.
pub async fn serve_sql<F, Opening>(port: SqlPort, begin: F) -> Result<()>
where
    F: FnOnce(SocketAddr) -> Result<Opening>,
    Opening: Future<Output = Result<Opened>>,
{
    let begun = Instant::now();
    let mut signals = Signals::new()?;
    let tls = port.tls.as_ref().map(tls::acceptor).transpose()?;
    let mut server = Server::bind(&port.listen, port.connections_max, port.shutdown_grace, tls)
        .await
        .map_err(|error| cannot_listen(&port.listen, error))?;
    if let Some(end_point) = port.tls.as_ref().map(tls::end_point).transpose()?.flatten() {
        server.offer_channel_binding(end_point);
    }
    let address = server.address()?;
    let gate = server.gate();
    control::control_port(&gate)?;
    if let Some(directory) = control::unix_socket_dir() {
        server.bind_unix_socket(&directory).await?;
    }
    let opening = begin(address)?;

    let stop = CancellationToken::new();
    let serving = tokio::spawn(server.serve(stop.clone()));
    let opened = tokio::select! {
        opened = opening => opened?,
        () = signals.next() => {
            // Nothing was acknowledged, and the next start replays the log.
            say("stopped while starting");
            return Ok(());
        }
    };
    gate.open(opened.service);
    say(format_args!("ready in {:.1} s on {address}", begun.elapsed().as_secs_f64()));
    let console = control::http_address()
        .map(|it| format!("\n  console: {}", console_url(it, port.tls.is_some())));
    say(format_args!("\n  {}{}\n", psql_line(address), console.unwrap_or_default()));

    signals.shutdown().await;
    say("stopping: no new connections, running statements may finish (repeat to stop now)");
    (opened.stopping)().await;
    stop.cancel();
    let closing = async {
        serving.await.context("the listener failed")?;
        (opened.close)().await
    };
    tokio::select! {
        closed = closing => closed?,
        () = signals.next() => {
            say("stopped immediately; the next start replays the log");
            return Ok(());
        }
    }
    say("stopped");
    Ok(())
}

/// Returns a psql command that connects to the server.
fn psql_line(address: SocketAddr) -> String {
    format!("psql -h {} -p {} -U postgres", reachable(address).ip(), address.port())
}

pub fn console_url(address: SocketAddr, has_tls: bool) -> String {
    format!("{}://{}/", if has_tls { "https" } else { "http" }, reachable(address))
}

/// Returns the address at which this machine reaches a listener.
pub fn reachable(mut address: SocketAddr) -> SocketAddr {
    if address.ip().is_unspecified() {
        address.set_ip(if address.is_ipv4() {
            Ipv4Addr::LOCALHOST.into()
        } else {
            Ipv6Addr::LOCALHOST.into()
        });
    }
    address
}

fn cannot_listen(listen: &str, error: io::Error) -> anyhow::Error {
    if error.kind() == io::ErrorKind::AddrInUse {
        return anyhow!(
            "{listen} is taken by another server (PostgreSQL?): choose another port with --listen \
             127.0.0.1:5433 or PGPORT=5433"
        );
    }
    anyhow!("could not listen on {listen}: {error}")
}

/// Ctrl-C and SIGTERM.
pub enum Signals {
    Real { interrupt: Signal, terminate: Signal },
    Simulated(Arc<Notify>),
}

impl Signals {
    pub fn new() -> Result<Signals> {
        if let Some(system) = simulation::system() {
            return Ok(Signals::Simulated(system.terminate_signal()));
        }
        let listen = |kind| signal(kind).context("could not install signal handlers");
        Ok(Signals::Real {
            interrupt: listen(SignalKind::interrupt())?,
            terminate: listen(SignalKind::terminate())?,
        })
    }

    pub async fn next(&mut self) {
        self.next_is_terminate().await;
    }

    /// Waits for a signal, and then fails the health checks. After SIGTERM the process goes on
    /// serving for the shutdown delay, unless another signal arrives.
    pub(crate) async fn shutdown(&mut self) {
        let is_terminate = self.next_is_terminate().await;
        tokio::select! {
            biased;
            () = control::announce_shutdown(is_terminate) => {}
            () = self.next() => {}
        }
    }

    async fn next_is_terminate(&mut self) -> bool {
        match self {
            Signals::Real { interrupt, terminate } => tokio::select! {
                _ = interrupt.recv() => false,
                _ = terminate.recv() => true,
            },
            Signals::Simulated(terminate) => {
                terminate.notified().await;
                true
            }
        }
    }
}

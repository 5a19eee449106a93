//! Accepts HTTP connections and routes their requests.

use std::{
    convert::Infallible,
    io,
    net::SocketAddr,
    sync::{Arc, OnceLock},
    time::Duration,
};

use anyhow::{Context, Result};
use cortex_errors::SqlState;
use cortex_system_catalog::monitoring::{metrics, metrics::Shards};
use cortex_telemetry::say;
use cortex_wire::{listener::Gate, login::Peer};
use http_body_util::BodyExt;
use hyper::{
    Method, Request, StatusCode,
    body::Incoming,
    header::{self, HeaderValue},
    server::conn::http1,
    service::service_fn,
};
use hyper_util::rt::{TokioIo, TokioTimer};
use tokio::{
    io::{AsyncRead, AsyncWrite},
    net::{TcpListener, TcpStream},
    sync::Semaphore,
    time::timeout,
};

use super::{
    access::Client,
    api, assets,
    demo::{self, Demo},
    health::{Health, Subject},
    reply::{self, Reply, refusal},
    request_key,
};

/// Open connections that may run SQL.
const CONNECTIONS_MAX: usize = 256;
/// Further connections, each for one request without SQL, so that a busy process answers probes.
/// Still further ones wait in the kernel's queue.
const OVERFLOW_CONNECTIONS_MAX: usize = 64;
/// The limit of `--health`. Load balancers poll every few seconds.
const HEALTH_CONNECTIONS_MAX: usize = 64;

/// Timeout for a TLS handshake and for a request's header. It also closes idle connections.
const HEADER_TIMEOUT: Duration = Duration::from_secs(10);
const HEALTH_TIMEOUT: Duration = Duration::from_secs(2);
const HEADER_BYTES_MAX: usize = 64 << 10;

/// A pause after a failed accept, so that the loop does not spin without file descriptors.
const ACCEPT_PAUSE: Duration = Duration::from_millis(100);

/// The first byte of a TLS connection.
const TLS_HANDSHAKE: u8 = 0x16;

/// The parts of the process that requests can reach.
#[derive(Default)]
pub struct Site {
    pub health: Health,
    /// The SQL port. Meta and shard processes have none.
    pub gate: OnceLock<Gate>,
    pub demo: OnceLock<Arc<dyn Demo>>,
    /// The type of the process.
    pub process: &'static str,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Routes {
    Health,
    All,
    /// All routes but those that run SQL, for a connection beyond `CONNECTIONS_MAX`.
    Overflow,
}

impl Site {
    /// Serves only health checks, until the process ends.
    pub async fn serve_health(self: &Arc<Self>, listen: &str) -> Result<()> {
        let listener = TcpListener::bind(listen)
            .await
            .with_context(|| format!("could not listen on {listen} for health checks"))?;
        tokio::spawn(self.clone().accept(listener, Routes::Health));
        Ok(())
    }

    /// Serves all routes until the process ends, and returns the address. A taken port does not
    /// stop the database: on loopback a free port replaces it, with a message if the operator
    /// `chose` the port.
    pub async fn serve(self: &Arc<Self>, listen: &str, chose: bool) -> Result<Option<SocketAddr>> {
        let failed = || format!("could not listen on {listen} for HTTP");
        let listener = match TcpListener::bind(listen).await {
            Err(error) if error.kind() == io::ErrorKind::AddrInUse => {
                let address = tokio::net::lookup_host(listen).await.with_context(failed)?.next();
                let Some(address) = address.filter(|it| it.ip().is_loopback()) else {
                    say(format_args!(
                        "WARNING: {listen} is taken, so HTTP is off; choose another port with --http"
                    ));
                    return Ok(None);
                };
                let listener = TcpListener::bind((address.ip(), 0)).await.with_context(failed)?;
                if chose {
                    say(format_args!("{listen} is taken, so HTTP uses {}", listener.local_addr()?));
                }
                listener
            }
            bound => bound.with_context(failed)?,
        };
        let address = listener.local_addr()?;
        tokio::spawn(self.clone().accept(listener, Routes::All));
        Ok(Some(address))
    }

    async fn accept(self: Arc<Self>, listener: TcpListener, routes: Routes) {
        let slots = Arc::new(Semaphore::new(if routes == Routes::All {
            CONNECTIONS_MAX + OVERFLOW_CONNECTIONS_MAX
        } else {
            HEALTH_CONNECTIONS_MAX
        }));
        let sql_slots = Arc::new(Semaphore::new(CONNECTIONS_MAX));
        while let Ok(slot) = slots.clone().acquire_owned().await {
            let Ok((stream, _)) = listener.accept().await else {
                tokio::time::sleep(ACCEPT_PAUSE).await;
                continue;
            };
            let (site, sql_slot) = (self.clone(), sql_slots.clone().try_acquire_owned());
            let routes = if sql_slot.is_ok() { routes } else { Routes::Overflow };
            tokio::spawn(async move {
                if let Err(error) = site.connection(stream, routes).await {
                    tracing::debug!(%error, "an HTTP connection ended early");
                }
                drop((sql_slot, slot));
            });
        }
    }

    /// Serves a connection. As on the SQL port, the client chooses whether to use TLS.
    async fn connection(&self, stream: TcpStream, routes: Routes) -> io::Result<()> {
        cortex_wire::listener::set_up(&stream);
        let peer = Peer::Tcp { client: stream.peer_addr()?, server: stream.local_addr()? };
        let tls = self.gate.get().and_then(|gate| gate.0.registry.settings().tls.clone());
        let mut first = [0];
        if let Some(tls) = tls.filter(|_| routes != Routes::Health) {
            timeout(HEADER_TIMEOUT, stream.peek(&mut first)).await??;
            if first == [TLS_HANDSHAKE] {
                let stream = timeout(HEADER_TIMEOUT, tls.accept(stream)).await??;
                let encryption = cortex_wire::tls::encryption(stream.get_ref().1);
                return self.requests(stream, Client { peer, encryption }, routes).await;
            }
        }
        self.requests(stream, Client { peer, encryption: None }, routes).await
    }

    async fn requests(
        &self,
        stream: impl AsyncRead + AsyncWrite + Unpin,
        client: Client,
        routes: Routes,
    ) -> io::Result<()> {
        let client = &client;
        let answer = service_fn(move |request: Request<Incoming>| async move {
            Ok::<_, Infallible>(match routes {
                Routes::Overflow if runs_sql(&request) => reject_as_busy(request).await,
                Routes::All | Routes::Overflow => self.route(request, client).await,
                Routes::Health => self.health.answer(request).await,
            })
        });
        let mut http = http1::Builder::new();
        http.timer(TokioTimer::new())
            .max_buf_size(HEADER_BYTES_MAX)
            .keep_alive(routes == Routes::All);
        http.header_read_timeout(if routes == Routes::All {
            HEADER_TIMEOUT
        } else {
            HEALTH_TIMEOUT
        });
        http.serve_connection(TokioIo::new(stream), answer).await.map_err(io::Error::other)
    }

    async fn route(&self, request: Request<Incoming>, client: &Client) -> Reply {
        let (path, gate) = (request.uri().path(), self.gate.get());
        let is_read = [Method::GET, Method::HEAD].contains(request.method());
        // Load balancers use `/` as a health check, and do not ask for HTML.
        let wants_page = request
            .headers()
            .get(header::ACCEPT)
            .and_then(|it| it.to_str().ok())
            .is_some_and(|it| it.contains("text/html"));
        if is_read && path == "/metrics" {
            return self.metrics().await;
        }
        if let Some(asset) =
            assets::find(path).filter(|_| is_read && gate.is_some() && (path != "/" || wants_page))
        {
            return asset;
        }
        if !path.starts_with("/v1/") {
            return self.health.answer(request).await;
        }
        let is_post = request.method() == Method::POST;
        // Browsers would answer this header with a dialog, and then send the password by themselves.
        let challenges = !request.headers().contains_key("sec-fetch-mode")
            && !request.headers().contains_key(header::ORIGIN);
        let reply = match (gate, self.demo.get(), path) {
            (Some(gate), _, "/v1/sql") if is_post => {
                api::sql(&gate.0, &self.health.request_keys, client, request).await
            }
            (Some(gate), _, "/v1/sync/push") if is_post => {
                super::sync::exchange(&gate.0, client, "sync_push", request).await
            }
            (Some(gate), _, "/v1/sync/pull") if is_post => {
                super::sync::exchange(&gate.0, client, "sync_pull", request).await
            }
            (Some(_), _, "/v1/sql" | "/v1/sync/push" | "/v1/sync/pull") => Err(refusal(
                StatusCode::METHOD_NOT_ALLOWED,
                SqlState::FEATURE_NOT_SUPPORTED,
                "this route accepts only POST",
                "Send a JSON body. /v1/openapi.json describes it.",
            )),
            (Some(_), Some(demo), "/v1/demo") if is_read => Ok(demo::status(&**demo)),
            (Some(gate), Some(demo), "/v1/demo/kill-leader") if is_post => {
                demo::kill_leader(&gate.0, &**demo, client, request).await
            }
            _ => Err(request_key::unchecked(
                request.headers(),
                refusal(
                    StatusCode::NOT_FOUND,
                    SqlState::UNDEFINED_OBJECT,
                    "this process has no such route",
                    "Send SQL to /v1/sql of a gateway.",
                ),
            )),
        };
        let mut reply = reply.unwrap_or_else(|failure| failure.reply());
        let header = match reply.status() {
            StatusCode::UNAUTHORIZED if challenges => {
                Some((header::WWW_AUTHENTICATE, "Basic realm=\"CortexDB\", charset=\"UTF-8\""))
            }
            StatusCode::METHOD_NOT_ALLOWED => Some((header::ALLOW, "POST")),
            _ => None,
        };
        reply
            .headers_mut()
            .extend(header.map(|(name, value)| (name, HeaderValue::from_static(value))));
        reply
    }

    async fn metrics(&self) -> Reply {
        let mut samples = metrics::of_process(self.process);
        match self.health.subject() {
            Some(Subject::Gateway(gateway)) => {
                samples = metrics::of_gateway(&gateway, Shards::Embedded).await;
                if let Some(node) = self.health.node.get() {
                    samples.0.extend(metrics::of_shards((node.replicas)()).await.0);
                }
            }
            Some(Subject::Node(replicas)) => {
                samples.0.extend(metrics::of_shards(replicas()).await.0)
            }
            None => {}
        }
        reply::whole(
            StatusCode::OK,
            "text/plain; version=0.0.4; charset=utf-8",
            samples.to_string(),
        )
    }
}

fn runs_sql(request: &Request<Incoming>) -> bool {
    request.method() == Method::POST && request.uri().path().starts_with("/v1/")
}

async fn reject_as_busy(request: Request<Incoming>) -> Reply {
    let (head, mut body) = request.into_parts();
    // Closing a socket with unread data resets it, and the client would lose the response.
    let discard = async { while let Some(Ok(_)) = body.frame().await {} };
    let _ = timeout(HEALTH_TIMEOUT, discard).await;
    let busy = refusal(
        StatusCode::SERVICE_UNAVAILABLE,
        SqlState::TOO_MANY_CONNECTIONS,
        format!("could not run the request: {CONNECTIONS_MAX} HTTP connections are already open"),
        "Send the request again later, or use fewer connections.",
    );
    let mut reply = request_key::unchecked(&head.headers, busy).reply();
    reply.headers_mut().insert(header::RETRY_AFTER, HeaderValue::from_static("1"));
    reply
}

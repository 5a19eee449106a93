//! Keeps a `RemoteShard` connected. Reconnects with a growing backoff, which a request cuts short.

use std::{
    sync::{Arc, atomic::Ordering},
    time::Duration,
};

use futures::StreamExt;
use hyper_util::client::legacy::connect::HttpConnector;
use tokio::{sync::watch, time::Instant};

use super::{
    ClientConfig, Shared, State,
    connection::{Connection, Outgoing, reason_of},
    flight_channels::FlightChannels,
    refused::refused,
    transport::Transport,
};
use crate::{
    network::Connector,
    protocol::{
        BEFORE_VERSIONS, Hello, Refusal, Welcome, codec::Messages, frame, no_common_version,
    },
    server::local::LocalServer,
};

/// Flow control window of one stream: a second of batches on a slow link, or a large answer.
const STREAM_WINDOW_BYTES: u32 = 4 << 20;

/// Bytes of all streams of a connection under way.
const CONNECTION_WINDOW_BYTES: u32 = 32 << 20;

/// After a connection that lasted this long, the next attempt has no backoff.
const GOOD_AFTER: Duration = Duration::from_secs(1);

/// How long the old address of a shard may take to answer, counted from the newest request. After a
/// switchover the old leader rejects immediately, and a frozen one has already used up this time.
const LAST_ANSWERS_WAIT: Duration = Duration::from_secs(1);
/// Least wait after the change of address: answers to older requests may be on their way.
const LAST_ANSWERS_MIN: Duration = Duration::from_millis(200);
const LAST_ANSWERS_POLL: Duration = Duration::from_millis(5);

/// Runs until it is aborted.
pub(super) async fn run(shared: Arc<Shared>) {
    let mut address = shared.address.subscribe();
    let mut backoff = shared.config.backoff_min;
    let mut epoch = 0;
    loop {
        let current = address.borrow_and_update().clone();
        // Connections are counted, not attempts: their number is part of every snapshot's.
        let attempt = connect(&shared, &current, epoch + 1);
        let attempt = tokio::time::timeout(shared.config.connect_timeout, attempt);
        let attempted = tokio::select! {
            attempted = attempt => attempted,
            is_open = address.changed() => {
                if is_open.is_err() {
                    return;
                }
                continue;
            }
        };
        match attempted {
            Ok(Ok((connection, inbound))) => {
                epoch += 1;
                shared.last_epoch.store(epoch, Ordering::Release);
                let since = Instant::now();
                let Some(reason) = serve(&shared, &connection, inbound, &mut address).await else {
                    backoff = shared.config.backoff_min;
                    continue;
                };
                tracing::info!(shard = %shared.endpoint.shard, address = %current, reason, "connection lost");
                let is_next_at_once = since.elapsed() >= GOOD_AFTER;
                // Update the state before closing, so that a caller that retries does not find the
                // old connection.
                if is_next_at_once {
                    shared.state.send_replace(State::Connecting);
                } else {
                    shared.down(&current, &reason);
                }
                connection.close(&reason);
                if is_next_at_once {
                    backoff = shared.config.backoff_min;
                    continue;
                }
            }
            Ok(Err(reason)) => shared.down(&current, &reason),
            Err(_) => shared.down(&current, "the connection attempt timed out"),
        }
        let pause = async {
            // A request shortens the pause, but not below the minimum.
            tokio::time::sleep(shared.config.backoff_min).await;
            let rest = backoff.saturating_sub(shared.config.backoff_min);
            let _ = tokio::time::timeout(rest, shared.asked.notified()).await;
        };
        let is_new_address = tokio::select! {
            () = pause => false,
            is_open = address.changed() => {
                if is_open.is_err() {
                    return;
                }
                true
            }
        };
        backoff = if is_new_address {
            shared.state.send_replace(State::Connecting);
            shared.config.backoff_min
        } else {
            (backoff * 2).min(shared.config.backoff_max)
        };
    }
}

/// Serves a connection until it breaks, and returns the reason. Also returns when the address
/// changes: new requests then wait for the new connection, and pending ones still get their
/// answers.
async fn serve(
    shared: &Shared,
    connection: &Arc<Connection>,
    inbound: Messages,
    address: &mut watch::Receiver<String>,
) -> Option<String> {
    shared.state.send_replace(State::Up(connection.clone()));
    let old = connection.clone();
    let mut reading = Box::pin(async move { old.read(inbound).await });
    tokio::select! {
        reason = &mut reading => return Some(reason),
        _ = address.changed() => {}
    }
    connection.is_superseded.store(true, Ordering::Release);
    shared.state.send_replace(State::Connecting);
    let old = connection.clone();
    tokio::spawn(async move {
        let earliest = Instant::now() + LAST_ANSWERS_MIN;
        let until = old.last_sent().map_or(earliest, |sent| earliest.max(sent + LAST_ANSWERS_WAIT));
        while old.is_awaited() && Instant::now() < until {
            if tokio::time::timeout(LAST_ANSWERS_POLL, &mut reading).await.is_ok() {
                break;
            }
        }
        old.close("the shard's address has changed");
    });
    None
}

/// A channel to a node; nothing is sent yet.
pub(crate) fn endpoint(
    address: &str,
    config: &ClientConfig,
) -> Result<tonic::transport::Endpoint, String> {
    let scheme = if config.tls.is_some() { "https" } else { "http" };
    let uri = format!("{scheme}://{address}");
    let endpoint = tonic::transport::Endpoint::from_shared(uri)
        .map_err(|error| chain(&error))?
        .connect_timeout(config.connect_timeout)
        .http2_keep_alive_interval(config.keep_alive_interval)
        .keep_alive_timeout(config.keep_alive_timeout)
        .keep_alive_while_idle(true)
        .initial_stream_window_size(STREAM_WINDOW_BYTES)
        .initial_connection_window_size(CONNECTION_WINDOW_BYTES);
    match &config.tls {
        Some(tls) => endpoint.tls_config(tls.client()).map_err(|error| chain(&error)),
        None => Ok(endpoint),
    }
}

/// Makes the connections of an endpoint.
pub(crate) fn connector() -> Connector {
    let mut connector = HttpConnector::new();
    // TLS comes on top.
    connector.enforce_http(false);
    connector.set_nodelay(true);
    connector.set_keepalive(Some(crate::PROBE_INTERVAL));
    connector.set_keepalive_interval(Some(crate::PROBE_INTERVAL));
    #[cfg(target_os = "linux")]
    connector.set_tcp_user_timeout(Some(crate::HOST_TIMEOUT));
    Connector::new(connector)
}

/// Returns a connection whose first message is the handshake.
fn unopened(
    shared: &Shared,
    address: &str,
    epoch: u64,
    version: u32,
) -> Result<Arc<Connection>, String> {
    let hello = Hello {
        protocol: version,
        cluster: shared.endpoint.cluster.clone(),
        shard: shared.endpoint.shard,
        caller: shared.endpoint.caller.clone(),
    };
    let hello = frame::encode(BEFORE_VERSIONS, &hello).map_err(|error| error.to_string())?;
    let flight = FlightChannels::new(address, &shared.config);
    let shard = shared.endpoint.shard;
    let connection = Connection::new(shard, epoch, version, flight, hello.freeze());
    Ok(Arc::new(connection))
}

/// One attempt, handshake included.
async fn connect(
    shared: &Shared,
    address: &str,
    epoch: u64,
) -> Result<(Arc<Connection>, Messages), String> {
    if let Some(server) = LocalServer::at(address) {
        let connection = unopened(shared, address, epoch, shared.config.versions.newest)?;
        let (session, answers) = server.connect(Outgoing::new(connection.clone())).await?;
        connection.local.get_or_init(|| session);
        return Ok((connection, answers));
    }
    let mut transport = Transport::new(address, &shared.config)?;
    let versions = shared.config.versions;
    let mut version = versions.newest;
    loop {
        let connection = unopened(shared, address, epoch, version)?;
        let reason = match open(&mut transport, &connection).await {
            Ok(inbound) => return Ok((connection, inbound)),
            Err(NotOpened::Refused(Refusal::Protocol { ours }))
                if ours < version && versions.has(ours) =>
            {
                connection.close("it speaks an earlier version");
                version = ours;
                continue;
            }
            Err(NotOpened::Refused(Refusal::Protocol { ours })) => {
                no_common_version(versions, ours)
            }
            Err(NotOpened::Refused(refusal)) => refusal.to_string(),
            Err(NotOpened::Failed(reason)) => reason,
        };
        connection.close(&reason);
        return Err(why(shared, address, reason).await);
    }
}

enum NotOpened {
    Refused(Refusal),
    Failed(String),
}

impl From<String> for NotOpened {
    fn from(reason: String) -> NotOpened {
        NotOpened::Failed(reason)
    }
}

async fn open(
    transport: &mut Transport<'_>,
    connection: &Arc<Connection>,
) -> Result<Messages, NotOpened> {
    let mut inbound = transport.exchange(Outgoing::new(connection.clone())).await?;
    let first = inbound.next().await.transpose().map_err(|status| reason_of(&status))?;
    let first = first.ok_or_else(|| "it ended the connection during the handshake".to_owned())?;
    match frame::decode(BEFORE_VERSIONS, &first) {
        Ok(Welcome::Accepted { session }) => {
            connection.session.store(session, Ordering::Release);
            Ok(inbound)
        }
        Ok(Welcome::Refused(refusal)) => Err(NotOpened::Refused(refusal)),
        Err(_) => Err("could not decode its handshake: it runs another release".to_owned().into()),
    }
}

/// Adds the certificate problem to the reason of a failed attempt, if there is one.
async fn why(shared: &Shared, address: &str, reason: String) -> String {
    refused(address, shared.config.tls.as_ref()).await.unwrap_or(reason)
}

/// An error with its causes.
pub(crate) fn chain(error: &(dyn std::error::Error + 'static)) -> String {
    let mut text = error.to_string();
    let mut source = error.source();
    while let Some(error) = source {
        let cause = error.to_string();
        if !text.contains(&cause) {
            text = format!("{text}: {cause}");
        }
        source = error.source();
    }
    text
}

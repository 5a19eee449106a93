//! Performs the TLS handshake of incoming connections, and logs failures.
//!
//! The rejected node diagnoses the reason on its side. This side logs it, rate-limited per peer.
//! `tls` defines which certificates are valid.

use std::{
    collections::HashMap,
    net::{IpAddr, SocketAddr},
    sync::Arc,
    time::{Duration, Instant},
};

use futures::{Stream, StreamExt};
use parking_lot::Mutex;
use tokio::net::TcpStream;
use tokio_rustls::{TlsAcceptor, server::TlsStream};

use crate::tls::Renewable;
use crate::tls::{TlsConfig, refusal};

/// Timeout of a TLS handshake.
const TLS_TIMEOUT: Duration = Duration::from_secs(5);

/// Concurrent handshakes per thread. Further connections wait.
const HANDSHAKES_MAX: usize = 256;

/// Interval at which the same rejection is logged again. A rejected process retries every second.
const SAID_AGAIN_AFTER: Duration = Duration::from_secs(60);

/// Number of peers and reasons that are remembered as logged.
const SAID_MAX: usize = 64;

/// A first byte of TLS's handshake, and of HTTP/2 without it.
const TLS_HANDSHAKE: u8 = 0x16;
const HTTP: u8 = b'P';

/// The TLS acceptor that all threads share.
#[derive(Clone)]
pub(super) struct Handshakes {
    tls: TlsConfig,
    acceptor: Arc<Renewable<TlsAcceptor>>,
    complaints: Arc<LoggedRejections>,
}

impl Handshakes {
    pub fn new(tls: &TlsConfig) -> Result<Handshakes, String> {
        let acceptor = Arc::new(Renewable::new(|| tls.acceptor())?);
        Ok(Handshakes { tls: tls.clone(), acceptor, complaints: Arc::default() })
    }

    /// Returns the connections whose peers have a certificate of the cluster.
    pub fn over(
        self,
        incoming: impl Stream<Item = TcpStream>,
    ) -> impl Stream<Item = TlsStream<TcpStream>> {
        let handshakes = incoming.map(move |stream| self.clone().one(stream));
        handshakes.buffer_unordered(HANDSHAKES_MAX).filter_map(std::future::ready)
    }

    async fn one(self, stream: TcpStream) -> Option<TlsStream<TcpStream>> {
        let peer = stream.peer_addr().ok()?;
        let acceptor = self.acceptor.get(|| self.tls.acceptor()).ok()?;
        let shaken = tokio::time::timeout(TLS_TIMEOUT, shake_hands(acceptor, stream)).await;
        let late = || Err(Some("its TLS handshake timed out".to_owned()));
        shaken.unwrap_or_else(|_| late()).map_err(|reason| self.complaints.say(peer, reason)).ok()
    }
}

/// Performs the handshake. The error is the reason, or `None` if it is not worth logging: a port
/// scan, a health check or a broken connection.
async fn shake_hands(
    acceptor: TlsAcceptor,
    stream: TcpStream,
) -> Result<TlsStream<TcpStream>, Option<String>> {
    let mut first = [0];
    let n = stream.peek(&mut first).await.map_err(|_| None)?;
    let speaks = (n == 1).then_some(first[0]);
    let shaken = acceptor.accept(stream).await;
    shaken.map_err(|error| match speaks {
        Some(TLS_HANDSHAKE) => refusal(&error),
        Some(HTTP) => Some("it was started without cluster certificates".to_owned()),
        _ => None,
    })
}

#[derive(Default)]
struct LoggedRejections {
    said: Mutex<HashMap<(IpAddr, String), Instant>>,
}

impl LoggedRejections {
    fn say(&self, peer: SocketAddr, reason: Option<String>) {
        let Some(reason) = reason else {
            tracing::debug!(%peer, "a connection ended in its TLS handshake");
            return;
        };
        let mut said = self.said.lock();
        said.retain(|_, since| since.elapsed() < SAID_AGAIN_AFTER);
        let key = (peer.ip(), reason);
        if said.contains_key(&key) || said.len() >= SAID_MAX {
            tracing::debug!(%peer, reason = key.1, "refused a connection");
            return;
        }
        tracing::warn!(%peer, reason = key.1, "refused a connection");
        said.insert(key, Instant::now());
    }
}

//! Diagnoses why a reachable node rejects the connection.
//!
//! In TLS 1.3 a client learns that its certificate was rejected only after its own handshake.
//! HTTP/2 has begun by then and loses the reason. If only one side uses TLS, both read garbage. So
//! a failed attempt is followed by a probe that sends no request.

use std::{io, time::Duration};

use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    net::TcpStream,
};
use tokio_rustls::rustls;

use crate::tls::{NODE_NAME, TlsConfig, refusal};

/// Timeout of the probe. A running node answers a handshake immediately.
const LOOK_TIMEOUT: Duration = Duration::from_secs(2);

/// The HTTP/2 preface, which every node answers.
const PREFACE: &[u8] = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n";

/// The record type of a TLS alert.
const TLS_ALERT: u8 = 0x15;

/// Returns the certificate problem between the two nodes; `None` if the cause is different or has
/// gone.
pub async fn refused(address: &str, tls: Option<&TlsConfig>) -> Option<String> {
    if crate::network::simulated().is_some() {
        // A simulation has neither certificates nor sockets.
        return None;
    }
    tokio::time::timeout(LOOK_TIMEOUT, look(address, tls)).await.ok().flatten()
}

async fn look(address: &str, tls: Option<&TlsConfig>) -> Option<String> {
    let mut stream = TcpStream::connect(address).await.ok()?;
    let mut first = [0];
    let Some(tls) = tls else {
        stream.write_all(PREFACE).await.ok()?;
        stream.read_exact(&mut first).await.ok()?;
        return (first[0] == TLS_ALERT).then(|| {
            "it requires a cluster certificate: start this process with \
             --cluster-ca, --cluster-cert and --cluster-key"
                .to_owned()
        });
    };
    let connector = match tls.connector() {
        Ok(connector) => connector,
        Err(reason) => return Some(reason),
    };
    let name = rustls::pki_types::ServerName::try_from(NODE_NAME).ok()?;
    let explained = |error: io::Error| {
        let speaks_tls = !matches!(rustls_error(&error), Some(rustls::Error::InvalidMessage(_)));
        if speaks_tls {
            refusal(&error)
        } else {
            Some("it has no cluster certificate, or this is not its cluster port".to_owned())
        }
    };
    match connector.connect(name, stream).await {
        // The server's first byte shows whether it accepts our certificate.
        Ok(mut stream) => {
            // After a rejection the write may fail, but only the read has the reason.
            let _ = stream.write_all(PREFACE).await;
            stream.read_exact(&mut first).await.err().and_then(explained)
        }
        Err(error) => explained(error),
    }
}

fn rustls_error(error: &io::Error) -> Option<&rustls::Error> {
    error.get_ref().and_then(|inner| inner.downcast_ref())
}

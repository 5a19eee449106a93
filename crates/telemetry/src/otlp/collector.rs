//! The HTTP or HTTPS connection to a collector.

use std::{cell::LazyCell, path::Path, sync::Arc};

use anyhow::{Context, Result, bail, ensure};
use bytes::Bytes;
use http_body_util::{BodyExt, Full};
use hyper::{
    HeaderMap, Request, Uri,
    client::conn::http1::{self, SendRequest},
    header::{self, HeaderName, HeaderValue},
};
use hyper_util::rt::TokioIo;
use percent_encoding::percent_decode_str;
use tokio::{
    io::{AsyncRead, AsyncWrite},
    net::TcpStream,
};
use tokio_rustls::{
    TlsConnector,
    rustls::{
        ClientConfig, RootCertStore,
        pki_types::{CertificateDer, ServerName, pem::PemObject},
    },
};

use crate::variable;

/// The certificate authorities of Debian, Red Hat, SUSE, and Alpine or macOS.
const SYSTEM_BUNDLES: [&str; 4] = [
    "/etc/ssl/certs/ca-certificates.crt",
    "/etc/pki/tls/certs/ca-bundle.crt",
    "/etc/ssl/ca-bundle.pem",
    "/etc/ssl/cert.pem",
];

type Connection = SendRequest<Full<Bytes>>;

pub(super) struct Collector {
    pub(super) url: Uri,
    tls: Option<TlsConnector>,
    /// Read for the first request, because no log exists for warnings before.
    headers: LazyCell<HeaderMap>,
    idle: Option<Connection>,
}

impl Collector {
    pub(super) fn new(url: &str) -> Result<Collector> {
        let url: Uri = url.parse()?;
        let tls = match url.scheme_str() {
            Some("http") => None,
            Some("https") => Some(tls_connector()?),
            _ => bail!("the URL must begin with http:// or https://"),
        };
        Ok(Collector { url, tls, headers: LazyCell::new(headers), idle: None })
    }

    /// Sends one request. After a failure or a cancellation, the next call connects again.
    pub(super) async fn post(&mut self, json: String) -> Result<()> {
        let host = self.url.host().unwrap_or_default();
        let host = self.url.port().map_or_else(|| host.to_owned(), |port| format!("{host}:{port}"));
        let query = self.url.query().map(|query| format!("?{query}")).unwrap_or_default();
        let mut request = Request::post(format!("{}{query}", self.url.path()))
            .header(header::HOST, host)
            .header(header::CONTENT_TYPE, "application/json")
            .body(Full::new(Bytes::from(json)))?;
        request.headers_mut().extend(HeaderMap::clone(&self.headers));

        let mut connection = self.connection().await?;
        let mut response = connection.send_request(request).await?;
        ensure!(response.status().is_success(), "the collector answered {}", response.status());
        // An unread body would close the connection.
        while let Some(Ok(_)) = response.body_mut().frame().await {}
        self.idle = Some(connection);
        Ok(())
    }

    async fn connection(&mut self) -> Result<Connection> {
        if let Some(mut idle) = self.idle.take()
            && idle.ready().await.is_ok()
        {
            return Ok(idle);
        }
        // A URL has an IPv6 address in brackets.
        let host = self.url.host().unwrap_or_default().trim_matches(['[', ']']);
        let port = self.url.port_u16().unwrap_or(if self.tls.is_some() { 443 } else { 80 });
        let stream = TcpStream::connect((host, port)).await?;
        let Some(tls) = &self.tls else { return handshake(stream).await };
        handshake(tls.connect(ServerName::try_from(host.to_owned())?, stream).await?).await
    }
}

async fn handshake(
    stream: impl AsyncRead + AsyncWrite + Send + Unpin + 'static,
) -> Result<Connection> {
    let (connection, driver) = http1::handshake::<_, Full<Bytes>>(TokioIo::new(stream)).await?;
    tokio::spawn(driver);
    Ok(connection)
}

/// Reads an option of the exporter. The variable for traces overrides the general variable.
fn option(name: &str) -> Option<String> {
    variable(&format!("OTEL_EXPORTER_OTLP_TRACES_{name}"))
        .or_else(|| variable(&format!("OTEL_EXPORTER_OTLP_{name}")))
}

fn tls_connector() -> Result<TlsConnector> {
    let system = || SYSTEM_BUNDLES.into_iter().find(|it| Path::new(it).exists()).map(str::to_owned);
    let file = option("CERTIFICATE").or_else(|| variable("SSL_CERT_FILE")).or_else(system);
    let file =
        file.context("no certificate authority is installed; set OTEL_EXPORTER_OTLP_CERTIFICATE")?;
    let certificates = CertificateDer::pem_file_iter(&file)
        .and_then(|certificates| certificates.collect::<Result<Vec<_>, _>>())
        .with_context(|| format!("could not read \"{file}\""))?;
    let mut roots = RootCertStore::empty();
    roots.add_parsable_certificates(certificates);
    ensure!(!roots.is_empty(), "\"{file}\" contains no certificate");
    let config = ClientConfig::builder_with_provider(cortex_tls::provider())
        .with_safe_default_protocol_versions()?
        .with_root_certificates(roots)
        .with_no_client_auth();
    Ok(TlsConnector::from(Arc::new(config)))
}

/// Reads a list of the form `name=value,name=value`, whose values are percent-encoded.
fn headers() -> HeaderMap {
    let (list, mut headers) = (option("HEADERS").unwrap_or_default(), HeaderMap::new());
    for (number, entry) in (1u32..).zip(list.split(',')) {
        if let Some((name, value)) = parse_header(entry) {
            headers.append(name, value);
        } else if !entry.trim().is_empty() {
            // The entry may contain a secret.
            tracing::warn!("ignoring entry {number} of the OTLP headers: expected name=value");
        }
    }
    headers
}

fn parse_header(entry: &str) -> Option<(HeaderName, HeaderValue)> {
    let (name, value) = entry.split_once('=')?;
    let value: Vec<u8> = percent_decode_str(value.trim()).collect();
    Some((name.trim().parse().ok()?, HeaderValue::from_bytes(&value).ok()?))
}

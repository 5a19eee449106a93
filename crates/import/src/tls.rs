//! TLS for connections to CortexDB and PostgreSQL.

use std::path::Path;

use anyhow::Result;
use tokio_postgres_rustls::MakeRustlsConnect;

/// Returns a connector that verifies the server's certificate and host name against the PEM file
/// `ca`. Without a file it only encrypts, like `sslmode=require` in psql.
pub fn connector(ca: Option<&Path>) -> Result<MakeRustlsConnect> {
    cortex_pg_client::tls::config(ca).map(MakeRustlsConnect::new)
}

//! Connections of `cortexdb import` and `cortexdb backup` to CortexDB.

use std::{error::Error as _, io::ErrorKind, path::PathBuf, time::Duration};

use anyhow::{Context, Result, anyhow, bail};
use tokio_postgres::{
    Client, Config,
    config::{ChannelBinding, SslMode},
};

use crate::{error::server, options::LoginFlags, tls};

/// A server that accepts no login within this time is unreachable.
pub const CONNECT_TIMEOUT: Duration = Duration::from_secs(10);

const PORT_DEFAULT: u16 = 5432;

pub const APPLICATION_NAME: &str = "cortexdb import";

/// Gives values one text form on every server, and lifts timeouts that are meant for applications.
pub const SESSION: &str = "SET DateStyle = 'ISO, YMD'; SET IntervalStyle = 'postgres'; \
    SET extra_float_digits = 3; SET standard_conforming_strings = on; SET statement_timeout = 0; \
    SET idle_in_transaction_session_timeout = 0";

/// A CortexDB server, and the login for it.
#[derive(Debug)]
pub struct Target {
    address: String,
    config: Config,
    tls_ca: Option<PathBuf>,
}

/// Returns an environment variable, unless it is empty.
pub fn variable(name: &str) -> Option<String> {
    std::env::var(name).ok().filter(|value| !value.is_empty())
}

impl Target {
    /// Returns HOST:PORT from `--connect`, or else from `PGHOST` and `PGPORT`.
    pub fn address(flag: Option<&str>) -> Result<String> {
        let port = variable("PGPORT").map(|text| text.trim().parse()).transpose();
        let port = port.context("PGPORT is not a port number")?.unwrap_or(PORT_DEFAULT);
        let default_host = variable("PGHOST").unwrap_or_else(|| "127.0.0.1".into());
        let (host, port) = match flag.filter(|it| !it.is_empty()) {
            Some(address) => host_and_port(address, port)?,
            None if default_host.contains(',') => {
                bail!("PGHOST names several hosts: choose one with --connect")
            }
            None => (default_host.as_str(), port),
        };
        Ok(format!("{host}:{port}"))
    }

    /// Takes the role, the password and the database from `config`. `tls_ca` enables TLS.
    pub fn at(address: String, mut config: Config, tls_ca: Option<PathBuf>) -> Result<Target> {
        let (host, port) = host_and_port(&address, PORT_DEFAULT)?;
        config.host(host.trim_matches(['[', ']'])).port(port);
        config.ssl_mode(if tls_ca.is_some() { SslMode::Require } else { SslMode::Disable });
        // Without TLS there is no channel, and with TLS the certificate is verified.
        config.channel_binding(ChannelBinding::Disable);
        Ok(Target { address, config, tls_ca })
    }

    pub(crate) fn new(flags: &LoginFlags) -> Result<Target> {
        let name = |flag: &Option<String>, fallback| {
            flag.clone().or_else(|| variable(fallback)).unwrap_or_else(|| "postgres".into())
        };
        let mut config = Config::new();
        config.user(name(&flags.user, "PGUSER")).dbname(name(&flags.database, "PGDATABASE"));
        config.application_name(APPLICATION_NAME);
        if let Some(password) = variable("PGPASSWORD") {
            config.password(password);
        }
        Target::at(Target::address(flags.connect.as_deref())?, config, flags.tls_ca.clone())
    }

    /// Opens a session without timeouts.
    pub async fn connect(&self) -> Result<Client> {
        let connecting = async {
            let tls = tls::connector(self.tls_ca.as_deref())?;
            let (client, connection) = self.config.connect(tls).await.map_err(not_connected)?;
            // A connection error surfaces in the next query.
            tokio::spawn(connection);
            client.batch_execute(SESSION).await.map_err(server)?;
            Ok(client)
        };
        let connected = tokio::time::timeout(CONNECT_TIMEOUT, connecting).await;
        let connected = connected.unwrap_or_else(|_| Err(anyhow!("the connection timed out")));
        connected.with_context(|| format!("could not connect to {}", self.address))
    }
}

impl std::fmt::Display for Target {
    fn fmt(&self, f: &mut std::fmt::Formatter) -> std::fmt::Result {
        let [database, user] =
            [self.config.get_dbname(), self.config.get_user()].map(Option::unwrap_or_default);
        write!(f, "database {database:?} at {}, as role {user:?}", self.address)
    }
}

/// Splits an address. A listen address for all interfaces becomes the loopback address.
fn host_and_port(address: &str, default: u16) -> Result<(&str, u16)> {
    let (host, port) = match address.rsplit_once(':').filter(|(_, port)| !port.contains(']')) {
        Some((host, port)) => {
            (host, port.parse().with_context(|| format!("\"{address}\" is not HOST:PORT"))?)
        }
        None => (address, default),
    };
    Ok(match host {
        "0.0.0.0" => ("127.0.0.1", port),
        "[::]" => ("[::1]", port),
        _ => (host, port),
    })
}

/// Converts a login error, and names the remedy where there is one.
fn not_connected(error: tokio_postgres::Error) -> anyhow::Error {
    let Some(cause) = error.source() else { return server(error) };
    let kind = cause.downcast_ref::<std::io::Error>().map(std::io::Error::kind);
    let is_handshake = error.to_string().starts_with("error performing TLS handshake");
    match cause.to_string().as_str() {
        "password missing" => anyhow!("the server requires a password: set PGPASSWORD"),
        "server does not support TLS" => anyhow!(
            "the server does not offer TLS: start it with --tls-cert and --tls-key, or omit \
             --tls-ca"
        ),
        cause if is_handshake && kind == Some(ErrorKind::InvalidData) => {
            anyhow!("the server's certificate was rejected: {cause}")
        }
        _ => server(error),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn address_gets_the_default_port_and_a_reachable_host() -> Result<()> {
        assert_eq!(host_and_port("db", 5)?, ("db", 5));
        assert_eq!(host_and_port("0.0.0.0:7", 5)?, ("127.0.0.1", 7));
        assert_eq!(host_and_port("[::]", 5)?, ("[::1]", 5));
        assert!(host_and_port("db:x", 5).is_err());
        Ok(())
    }
}

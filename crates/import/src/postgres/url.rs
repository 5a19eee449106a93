//! Connects to the PostgreSQL server of a URL, directly and through pg_dump.
//!
//! The `PG` variables describe the CortexDB server, so none of them is applied to the source.

use std::{ffi::OsStr, os::unix::ffi::OsStrExt, path::PathBuf};

use anyhow::{Context, Result, anyhow, bail, ensure};
use percent_encoding::percent_decode_str;
use tokio::process::Command;
use tokio_postgres::{
    Client, Config,
    config::{Host, SslMode},
};

use crate::{
    connect::{APPLICATION_NAME, CONNECT_TIMEOUT, SESSION, variable},
    error::{describe, server},
    tls,
};

const PASSWORD_VARIABLE: &str = "CORTEX_SOURCE_PASSWORD";

pub fn is_url(source: &str) -> bool {
    source.starts_with("postgres://") || source.starts_with("postgresql://")
}

pub struct Origin {
    config: Config,
    host: String,
    port: u16,
    ssl_mode: &'static str,
    ca: Option<PathBuf>,
}

impl Origin {
    /// Parses a URL. No error repeats the URL, because it can contain a password.
    pub fn parse(url: &str) -> Result<Origin> {
        // The driver knows neither sslrootcert nor the modes that verify.
        let (base, query) = url.split_once('?').unwrap_or((url, ""));
        let (mut mode, mut ca, mut others) = ("prefer", None, Vec::new());
        for parameter in query.split('&').filter(|it| !it.is_empty()) {
            match parameter.split_once('=') {
                Some(("sslmode", value)) => mode = value,
                Some(("sslrootcert", value)) => {
                    ca = Some(PathBuf::from(&*percent_decode_str(value).decode_utf8_lossy()));
                }
                _ => others.push(parameter),
            }
        }
        let config = format!("{base}?{}", others.join("&")).parse::<Config>();
        let mut config = config.map_err(server).context("could not parse the URL")?;
        let (ssl_mode, driver_mode) = match (mode, &ca) {
            ("disable", _) => ("disable", SslMode::Disable),
            ("prefer", None) => ("prefer", SslMode::Prefer),
            ("require", None) => ("require", SslMode::Require),
            ("prefer" | "require" | "verify-ca" | "verify-full", Some(_)) => {
                ("verify-full", SslMode::Require)
            }
            ("verify-ca" | "verify-full", None) => {
                bail!("sslmode={mode} needs sslrootcert=FILE in the URL")
            }
            _ => bail!("sslmode must be disable, prefer, require, verify-ca or verify-full"),
        };
        config.ssl_mode(driver_mode).application_name(APPLICATION_NAME);
        if config.get_user().is_none() {
            config.user("postgres");
        }
        if let (None, Some(password)) = (config.get_password(), variable(PASSWORD_VARIABLE)) {
            config.password(password);
        }
        // A snapshot exists on one server only.
        let host = match config.get_hosts() {
            [Host::Tcp(name)] => name.clone(),
            [Host::Unix(directory)] => directory.display().to_string(),
            _ => bail!("the URL must name one host"),
        };
        ensure!(config.get_hostaddrs().is_empty(), "the URL must give its address as the host");
        let port = config.get_ports().last().copied().unwrap_or(5432);
        Ok(Origin { config, host, port, ssl_mode, ca })
    }

    pub async fn connect(&self) -> Result<Client> {
        let connecting = async {
            let connected = self.config.connect(tls::connector(self.ca.as_deref())?).await;
            connected.map_err(|error| match describe(&error) {
                text if text.ends_with("password missing") => {
                    anyhow!("the server requires a password: set {PASSWORD_VARIABLE}")
                }
                text => anyhow!(text),
            })
        };
        let connected = tokio::time::timeout(CONNECT_TIMEOUT, connecting).await;
        let (client, connection) =
            connected.unwrap_or_else(|_| Err(anyhow!("the connection timed out"))).with_context(
                || format!("could not connect to PostgreSQL at {}:{}", self.host, self.port),
            )?;
        tokio::spawn(connection);
        // With row_security off, a policy that would hide rows is an error.
        let settings = format!("{SESSION}; SET row_security = off; SET search_path = ''");
        client.batch_execute(&settings).await.map_err(server)?;
        Ok(client)
    }

    /// Opens a read-only transaction, on the exported `snapshot` if one is given.
    pub async fn begin(&self, snapshot: Option<&str>) -> Result<Client> {
        let client = self.connect().await?;
        let mut begin = "BEGIN ISOLATION LEVEL REPEATABLE READ, READ ONLY".to_owned();
        if let Some(snapshot) = snapshot {
            begin += &format!("; SET TRANSACTION SNAPSHOT {}", crate::sql::literal(snapshot));
        }
        client.batch_execute(&begin).await.map_err(server)?;
        Ok(client)
    }

    /// Returns the server and the login as `keyword=value` pairs, with the password.
    pub fn connection_string(&self) -> String {
        let password = self.config.get_password().map(String::from_utf8_lossy);
        let ca = self.ca.as_ref().map(|it| std::path::absolute(it).unwrap_or_else(|_| it.clone()));
        let pairs = [
            ("host", Some(self.host.clone())),
            ("port", Some(self.port.to_string())),
            ("sslmode", Some(self.ssl_mode.to_owned())),
            ("sslrootcert", ca.map(|it| it.display().to_string())),
            ("dbname", self.config.get_dbname().map(str::to_owned)),
            ("user", self.config.get_user().map(str::to_owned)),
            ("options", self.config.get_options().map(str::to_owned)),
            ("password", password.map(String::from)),
        ];
        let quoted = |value: String| value.replace('\\', "\\\\").replace('\'', "\\'");
        let pair = |(keyword, value): (&str, Option<String>)| {
            Some(format!("{keyword}='{}'", quoted(value?)))
        };
        Vec::from_iter(pairs.into_iter().filter_map(pair)).join(" ")
    }

    /// Points a libpq program at the server. Variables are hidden from other users, unlike flags.
    pub fn configure(&self, command: &mut Command) {
        for (name, _) in std::env::vars_os().filter(|(name, _)| name.as_bytes().starts_with(b"PG"))
        {
            command.env_remove(name);
        }
        command.env("PGHOST", &self.host).env("PGPORT", self.port.to_string());
        command.env("PGSSLMODE", self.ssl_mode);
        command.env("PGCONNECT_TIMEOUT", CONNECT_TIMEOUT.as_secs().to_string());
        let optional = [
            ("PGUSER", self.config.get_user().map(OsStr::new)),
            ("PGDATABASE", self.config.get_dbname().map(OsStr::new)),
            ("PGOPTIONS", self.config.get_options().map(OsStr::new)),
            ("PGPASSWORD", self.config.get_password().map(OsStr::from_bytes)),
            ("PGSSLROOTCERT", self.ca.as_ref().map(|it| it.as_os_str())),
        ];
        command.envs(optional.into_iter().filter_map(|(name, value)| Some((name, value?))));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn url_with_a_root_certificate_verifies_the_server() -> Result<()> {
        let origin = Origin::parse("postgres://ann:p%40ss@db:6/shop?sslrootcert=%2Fca.pem")?;
        assert_eq!((origin.host.as_str(), origin.port, origin.ssl_mode), ("db", 6, "verify-full"));
        assert_eq!(origin.ca, Some("/ca.pem".into()));
        assert_eq!(origin.config.get_password(), Some(&b"p@ss"[..]));
        assert!(Origin::parse("postgres://db/shop?sslmode=verify-full").is_err());
        Ok(())
    }
}

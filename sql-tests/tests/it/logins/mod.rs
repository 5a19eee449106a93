//! Logins: the default policy, rules files, Unix sockets, and the delay after wrong passwords.

mod delays;
mod rules;
mod sockets;

use std::{fs, path::PathBuf, time::Duration};

use anyhow::{Context, Result};
use cortex_sql_tests::CortexServer;
use tempfile::TempDir;
use tokio_postgres::{Client, Config, NoTls, SimpleQueryMessage};

const TIMEOUT: Duration = Duration::from_secs(60);

/// The rule that admits the test kit's own connections.
const ADMIN_RULE: &str = "host postgres postgres 127.0.0.1/32 trust\n";

const ADMITTED: &str = "admitted";

/// A server with a Unix socket, and the directory of its socket and its rules.
struct Site {
    server: CortexServer,
    directory: TempDir,
}

impl Site {
    fn start(rules: Option<&str>, flags: &[&str]) -> Result<Site> {
        let directory = tempfile::tempdir()?;
        let home = directory.path().display().to_string();
        let file = format!("{home}/pg_hba.conf");
        let mut flags = [flags, &["--unix-socket-dir", &home]].concat();
        if let Some(rules) = rules {
            fs::write(&file, format!("{ADMIN_RULE}{rules}"))?;
            flags.extend(["--hba-file", &file]);
        }
        Ok(Site { server: CortexServer::start_with(1, &flags)?, directory })
    }

    fn path(&self, name: &str) -> PathBuf {
        self.directory.path().join(name)
    }

    fn run(&self, statements: &[&str]) -> Result<()> {
        let mut client = self.server.connect()?;
        statements.iter().try_for_each(|sql| Ok(client.simple(sql).map(drop)?))
    }

    fn config(&self, user: &str, password: &str) -> Config {
        let mut config = Config::new();
        config.port(self.server.target.port).user(user).password(password).dbname("postgres");
        config
    }

    fn tcp(&self, user: &str, password: &str) -> Config {
        self.config(user, password).host("127.0.0.1").clone()
    }

    fn unix(&self, user: &str, password: &str) -> Config {
        self.config(user, password).host_path(self.directory.path()).clone()
    }
}

fn block_on<T>(work: impl Future<Output = Result<T>>) -> Result<T> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    runtime.block_on(async { tokio::time::timeout(TIMEOUT, work).await.context("timed out")? })
}

async fn connect(config: &Config) -> Result<Client, tokio_postgres::Error> {
    let (client, connection) = config.connect(NoTls).await?;
    tokio::spawn(connection);
    Ok(client)
}

/// Returns `ADMITTED`, or the SQLSTATE and the message of the refusal.
async fn attempt(config: &Config) -> Result<String> {
    let Err(error) = connect(config).await else { return Ok(ADMITTED.to_owned()) };
    let refusal = error.as_db_error().with_context(|| format!("{error:?}"))?;
    Ok(format!("{} {}", refusal.code().code(), refusal.message()))
}

fn login(config: &Config) -> Result<String> {
    block_on(attempt(config))
}

async fn first_row(client: &Client, sql: &str) -> Result<String> {
    let messages = client.simple_query(sql).await?;
    let row = messages.iter().find_map(|message| match message {
        SimpleQueryMessage::Row(row) => Some(row),
        _ => None,
    });
    let row = row.context("no row")?;
    Ok((0..row.len()).map(|n| row.get(n).unwrap_or("NULL")).collect::<Vec<_>>().join(" "))
}

fn wrong_password(user: &str) -> String {
    format!("28P01 password authentication failed for user \"{user}\"")
}

#[test]
fn default_policy_stops_trusting_local_clients_once_postgres_has_a_password() -> Result<()> {
    let site = Site::start(None, &[])?;
    site.run(&["CREATE USER app"])?;
    for client in [Site::tcp, Site::unix] {
        assert_eq!(login(&client(&site, "app", "x"))?, ADMITTED);
        assert_eq!(login(&client(&site, "ghost", "x"))?, "28000 role \"ghost\" does not exist");
    }
    site.run(&["ALTER ROLE postgres PASSWORD 'secret'"])?;
    for client in [Site::tcp, Site::unix] {
        for user in ["app", "ghost", "postgres"] {
            assert_eq!(login(&client(&site, user, "x"))?, wrong_password(user));
        }
        assert_eq!(login(&client(&site, "postgres", "secret"))?, ADMITTED);
    }
    Ok(())
}

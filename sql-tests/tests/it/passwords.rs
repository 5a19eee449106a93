//! `POSTGRES_PASSWORD` applies to a new database only.

use std::{
    path::Path,
    process::Stdio,
    thread,
    time::{Duration, Instant},
};

use anyhow::{Context, Result, ensure};
use cortex_sql_tests::{KillAtEnd, client::Target, cluster::free_port};
use tokio_postgres::{NoTls, SimpleQueryMessage, error::SqlState};

use crate::backup::program;

const TIMEOUT: Duration = Duration::from_secs(60);

/// Logs in and returns the first value of the answer, or `None` if the password is rejected.
pub(crate) fn ask_with_password(
    target: &Target,
    password: &str,
    sql: &str,
) -> Result<Option<String>> {
    let mut config = tokio_postgres::Config::new();
    config.host(&target.host).port(target.port).user(&target.user).dbname(&target.database);
    config.password(password);
    let ask = async {
        let (client, connection) = match config.connect(NoTls).await {
            Err(error) if error.code() == Some(&SqlState::INVALID_PASSWORD) => return Ok(None),
            connected => connected?,
        };
        tokio::spawn(connection);
        let messages = client.simple_query(sql).await?;
        let first = messages.iter().find_map(|message| match message {
            SimpleQueryMessage::Row(row) => row.get(0),
            _ => None,
        });
        Ok(Some(first.unwrap_or_default().to_owned()))
    };
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    runtime.block_on(async { tokio::time::timeout(TIMEOUT, ask).await.context("no answer")? })
}

fn start(data: &Path, password: &str) -> Result<(KillAtEnd, Target)> {
    let target = Target::local(free_port()?);
    let mut command = program("start")?;
    command.args(["--shards", "1", "--listen", &format!("127.0.0.1:{}", target.port)]);
    command.arg("--data-dir").arg(data).env("POSTGRES_PASSWORD", password).stderr(Stdio::null());
    let process = KillAtEnd(command.spawn()?);
    let since = Instant::now();
    while let Err(error) = ask_with_password(&target, password, "SELECT 1") {
        ensure!(since.elapsed() < TIMEOUT, "the server did not start: {error:#}");
        thread::sleep(Duration::from_millis(50));
    }
    Ok((process, target))
}

#[test]
fn restart_keeps_a_changed_password() -> Result<()> {
    let directory = tempfile::tempdir()?;
    let data = directory.path().join("data");
    let accepts = |target: &Target, password| {
        ask_with_password(target, password, "SELECT 1").map(|answer| answer.is_some())
    };

    let (process, target) = start(&data, "first")?;
    ensure!(accepts(&target, "first")? && !accepts(&target, "second")?);
    drop(process);

    let (process, target) = start(&data, "other")?;
    ensure!(accepts(&target, "first")? && !accepts(&target, "other")?);
    ask_with_password(&target, "first", "ALTER ROLE postgres PASSWORD 'second'")?;
    drop(process);

    let (_process, target) = start(&data, "first")?;
    ensure!(accepts(&target, "second")? && !accepts(&target, "first")?);
    Ok(())
}

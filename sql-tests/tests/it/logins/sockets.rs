//! The Unix socket of the SQL port.

use std::{
    fs,
    os::unix::{fs::PermissionsExt, net::UnixListener},
    process::Command,
};

use anyhow::{Context, Result, ensure};
use cortex_sql_tests::{KillAtEnd, cluster::free_port};
use tokio_postgres::{Config, NoTls, error::SqlState};

use super::{ADMITTED, Site, block_on, connect, first_row, login, rules::refusal_to_start};
use crate::{backup::program, limits::eventually};

#[test]
fn socket_session_has_no_address_and_can_be_cancelled_and_terminated() -> Result<()> {
    let site = Site::start(None, &[])?;
    let mut admin = site.server.connect()?;
    block_on(async {
        let client = connect(&site.unix("postgres", "")).await?;
        let sql = "SELECT inet_client_addr(), inet_client_port(), inet_server_addr(), client_addr,
                   client_port FROM pg_stat_activity WHERE pid = pg_backend_pid()";
        assert_eq!(first_row(&client, sql).await?, "NULL NULL NULL NULL -1");

        let cancel = async {
            let running = move || admin.await_statement("%pg_sleep(600)%").map(|()| admin);
            let admin = tokio::task::spawn_blocking(running).await??;
            client.cancel_token().cancel_query(NoTls).await?;
            anyhow::Ok(admin)
        };
        let (slept, admin) = tokio::join!(client.simple_query("SELECT pg_sleep(600)"), cancel);
        assert_eq!(slept.err().context("cancelled")?.code(), Some(&SqlState::QUERY_CANCELED));

        let process_id = first_row(&client, "SELECT pg_backend_pid()").await?;
        let ended = admin?.simple(&format!("SELECT pg_terminate_backend({process_id}, 20000)"))?;
        assert_eq!(ended.text(), [[Some("t".to_owned())]]);
        ensure!(client.simple_query("SELECT 1").await.is_err());
        Ok(())
    })
}

#[test]
fn socket_file_is_replaced_after_a_kill_and_removed_at_shutdown() -> Result<()> {
    let (directory, port) = (tempfile::tempdir()?, free_port()?);
    let path = directory.path().join(format!(".s.PGSQL.{port}"));
    let command = || -> Result<Command> {
        let mut command = program("start")?;
        command.current_dir(directory.path()).env("CORTEX_UNIX_SOCKET_DIR", directory.path());
        command.args(["--shards", "1", "--listen", &format!("127.0.0.1:{port}")]);
        Ok(command)
    };
    let mut config = Config::new();
    config.host_path(directory.path()).port(port).user("postgres");
    let start = || -> Result<KillAtEnd> {
        let process = KillAtEnd(command()?.stderr(std::process::Stdio::null()).spawn()?);
        eventually("the socket admits", || Ok(login(&config).is_ok_and(|it| it == ADMITTED)))?;
        Ok(process)
    };

    fs::write(&path, "data")?;
    ensure!(refusal_to_start(&mut command()?)?.contains("is not a socket"));
    fs::remove_file(&path)?;
    let other_server = UnixListener::bind(&path)?;
    ensure!(refusal_to_start(&mut command()?)?.contains("another server listens"));
    drop(other_server);

    drop(start()?);
    assert_eq!(fs::metadata(&path)?.permissions().mode() & 0o777, 0o777);
    let mut process = start()?;
    Command::new("kill").arg(process.0.id().to_string()).status()?;
    eventually("the server has exited", || Ok(process.0.try_wait()?.is_some()))?;
    ensure!(!path.exists());
    Ok(())
}

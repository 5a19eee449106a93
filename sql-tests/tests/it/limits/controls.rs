//! The operator's controls of one process: reload, shutdown, reserved connections, file modes.

use std::{fs, os::unix::fs::PermissionsExt, path::Path, process::Command};

use anyhow::{Context, Result, ensure};
use cortex_sql_tests::{Client, CortexServer, client::Target, cluster::free_port};

use super::{LONG_LIKE, eventually, fails, http_status, value};

fn hang_up(server: &CortexServer, expected: &str) -> Result<()> {
    let before = server.log().matches(expected).count();
    Command::new("kill").args(["-HUP", &server.process_id().to_string()]).status()?;
    eventually(expected, || Ok(server.log().matches(expected).count() > before))
}

#[test]
fn sighup_applies_a_good_configuration_and_keeps_the_old_one_after_an_error() -> Result<()> {
    let directory = tempfile::tempdir()?;
    let path = |name: &str| directory.path().join(name);
    fs::write(path("config"), "max_connections = 20")?;
    let server = CortexServer::start_with(1, &["--config", &path("config").to_string_lossy()])?;
    let settings = || {
        let sql = "SELECT current_setting('max_connections'), current_setting('ssl')";
        value(&mut server.connect()?, sql)
    };
    let mut old = server.connect()?;
    assert_eq!(settings()?, "20 off");

    let pair = rcgen::generate_simple_self_signed(["localhost".to_owned()])?;
    fs::write(path("crt"), pair.cert.pem())?;
    fs::write(path("key"), rcgen::KeyPair::generate()?.serialize_pem())?;
    let tls = format!("tls_cert = {:?}\ntls_key = {:?}", path("crt"), path("key"));
    fs::write(path("config"), format!("max_connections = 30\nmemory = '1GB'\n{tls}"))?;
    hang_up(&server, "do not match")?;
    assert_eq!(value(&mut old, "SELECT pg_reload_conf()")?, "f");
    assert_eq!(settings()?, "20 off");

    fs::write(path("key"), pair.signing_key.serialize_pem())?;
    hang_up(&server, "reloaded the configuration")?;
    assert_eq!(settings()?, "30 on");
    ensure!(server.log().contains("memory cannot be changed without restarting"));
    let sql = "SELECT pg_reload_conf(), pg_conf_load_time() > pg_postmaster_start_time(), ssl
               FROM pg_stat_ssl WHERE pid = pg_backend_pid()";
    assert_eq!(value(&mut old, sql)?, "t t f");
    Ok(())
}

#[test]
fn sigterm_fails_health_checks_then_drains_then_interrupts() -> Result<()> {
    let health = format!("127.0.0.1:{}", free_port()?);
    let flags = ["--health", &health, "--drain-delay", "4", "--drain-timeout", "3"];
    let mut server = CortexServer::start_with(1, &flags)?;
    for path in ["/", "/primary", "/read-only", "/health", "/readiness", "/liveness"] {
        assert_eq!(http_status(&health, path)?, "200", "{path}");
    }
    assert_eq!(http_status(&health, "/replica")?, "503");
    let (mut endless, mut short) = (server.connect()?, server.connect()?);
    endless.send_query(&format!("SELECT {LONG_LIKE}"))?;
    short.send_query("SELECT pg_sleep(5)")?;
    server.terminate()?;
    eventually("the check fails", || Ok(http_status(&health, "/primary")? == "503"))?;
    assert_eq!(value(&mut server.connect()?, "SELECT 1")?, "1");
    assert_eq!(http_status(&health, "/liveness")?, "200");
    short.answer()?;
    assert_eq!(endless.answer().expect_err("terminated").code(), Some("57P01"));
    server.wait()
}

#[test]
fn last_connections_are_reserved_for_postgres() -> Result<()> {
    let server = CortexServer::start_with(1, &["--max-connections", "4", "--reserved-slots", "2"])?;
    let mut admin = server.connect()?;
    admin.simple("CREATE USER app")?;
    let count = "SELECT count(*) FROM pg_stat_activity";
    eventually("earlier sessions have ended", || Ok(value(&mut admin, count)? == "1"))?;
    let app = Target { user: "app".to_owned(), ..server.target.clone() };
    let _app = Client::connect(&app)?;
    let refusal = Client::connect(&app).err().context("refused")?;
    ensure!(refusal.code() == Some("53300") && refusal.to_string().contains("reserved"));
    let _reserved = (server.connect()?, server.connect()?);
    assert_eq!(Client::connect(&server.target).err().context("refused")?.code(), Some("53300"));
    Ok(())
}

fn check_private(path: &Path) -> Result<usize> {
    // A flush may remove a file meanwhile.
    let Ok(metadata) = fs::metadata(path) else { return Ok(0) };
    ensure!(metadata.permissions().mode() & 0o077 == 0, "{} is not private", path.display());
    let entries = fs::read_dir(path).into_iter().flatten().flatten();
    Ok(1 + entries.map(|entry| check_private(&entry.path())).sum::<Result<usize>>()?)
}

#[test]
fn files_are_private_and_the_log_has_no_passwords() -> Result<()> {
    let server = CortexServer::start(1)?;
    let mut client = server.connect()?;
    client.simple("CREATE TEMP TABLE t AS SELECT 1")?;
    ensure!(check_private(&server.data_dir())? > 10);
    for sql in ["ALTER ROLE postgres PASSWORD \"s3cret\"", "ALTER USER postgres PASSWORD s3cret"] {
        fails(&mut client, sql, "42601")?;
    }
    client.simple("ALTER ROLE postgres PASSWORD 's3cret'")?;
    let mut ready = Command::new(cortex_sql_tests::server::binary()?);
    ready.args(["ready", "--connect", &format!("127.0.0.1:{}", server.target.port)]);
    ensure!(ready.status()?.success());
    fails(&mut client, "SELECT crypt('a', '$1$abcdefgh$')", "0A000")?;
    let log = server.log();
    ensure!(
        log.contains("PASSWORD ****") && !log.contains("s3cret") && !log.contains("refused"),
        "{log}"
    );
    Ok(())
}

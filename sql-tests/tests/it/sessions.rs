//! Tests of server-side session termination and the errors that clients receive.

use std::{
    thread,
    time::{Duration, Instant},
};

use anyhow::{Context, Result, ensure};
use cortex_functions::session::SESSION_FUNCTIONS;
use cortex_sql_tests::{
    Client, CortexServer,
    client::{ClientError, DbError},
};

use crate::limits::eventually;

/// Returns the error of a statement.
fn refusal<T>(result: std::result::Result<T, ClientError>) -> Result<DbError> {
    match result {
        Err(ClientError::Db(error)) => Ok(error),
        Err(other) => Err(other.into()),
        Ok(_) => anyhow::bail!("no error"),
    }
}

/// Checks that the server has ended the session. A late client may see a closed connection without
/// the error.
fn check_ended(client: &mut Client, code: &str) -> Result<()> {
    match client.simple("SELECT 1") {
        Err(ClientError::Db(error)) => ensure!(error.code == code, "{error:?}"),
        Err(ClientError::Io(_)) => {}
        Ok(_) => anyhow::bail!("the session goes on"),
    }
    Ok(())
}

#[test]
fn a_silent_transaction_ends_and_its_locks_go() -> Result<()> {
    let server = CortexServer::start(2)?;
    let (mut silent, mut other) =
        (Client::connect(&server.target)?, Client::connect(&server.target)?);
    silent.simple("CREATE TABLE t (id int PRIMARY KEY, n int)")?;
    silent.simple("INSERT INTO t VALUES (1, 1)")?;
    silent.simple("SET idle_in_transaction_session_timeout = 300")?;
    // Outside a transaction the session may be idle, and a statement may take longer.
    thread::sleep(Duration::from_millis(500));
    silent.simple("BEGIN; UPDATE t SET n = 2; SELECT pg_sleep(0.5)")?;
    other.simple("UPDATE t SET n = n + 10")?;
    ensure!(other.simple("SELECT n FROM t")?.text() == [[Some("11".to_owned())]]);
    check_ended(&mut silent, "25P03")?;

    other.simple("SET idle_session_timeout = 200")?;
    ensure!(!other.is_silent_for(Duration::from_secs(30))?, "the idle session did not end");
    check_ended(&mut other, "57P05")
}

#[test]
fn reads_that_keep_memory_are_shown() -> Result<()> {
    let server = CortexServer::start(2)?;
    let (mut reader, mut other) =
        (Client::connect(&server.target)?, Client::connect(&server.target)?);
    reader.simple("CREATE TABLE t (id int PRIMARY KEY) WITH (shard_by = 'hash(id)')")?;
    // More rows than the shard sends ahead of demand.
    reader.simple("INSERT INTO t SELECT generate_series(1, 200000)")?;
    let mut n_shown = |since: &str| -> Result<Option<String>> {
        let held = format!(
            "SELECT count(*) FROM cortex.snapshots WHERE oldest_since > {since} AND memory_bytes >= 0"
        );
        Ok(other.simple(&held)?.text().remove(0).remove(0))
    };
    // Background work may still be reading the last writes.
    eventually("no read is shown", || Ok(n_shown("'-infinity'")?.as_deref() == Some("0")))?;
    reader.simple("BEGIN; DECLARE c CURSOR FOR SELECT * FROM t; FETCH 1 FROM c")?;
    let mut writer = Client::connect(&server.target)?;
    writer.simple("INSERT INTO t SELECT generate_series(200001, 201000)")?;
    ensure!(n_shown("now() - interval '1 minute'")?.as_deref() == Some("2"), "a cursor is open");
    reader.simple("COMMIT")?;
    eventually("the cursor is closed", || Ok(n_shown("'-infinity'")?.as_deref() == Some("0")))
}

#[test]
fn a_client_gets_the_messages_that_it_asks_for() -> Result<()> {
    let server = CortexServer::start(1)?;
    let mut client = Client::connect(&server.target)?;
    let mut told = |level: &str| -> Result<Vec<String>> {
        client.simple(&format!("SET client_min_messages = {level}"))?;
        client.notices.clear();
        client.simple("DROP TABLE IF EXISTS nowhere")?;
        client.simple("COMMIT")?;
        Ok(std::mem::take(&mut client.notices))
    };
    let (all, warnings, none) = (told("notice")?, told("warning")?, told("error")?);
    let [dropped, no_transaction] = &all[..] else { anyhow::bail!("{all:?}") };
    ensure!(dropped.contains("nowhere") && warnings == [no_transaction.clone()], "{warnings:?}");
    ensure!(none.is_empty(), "{none:?}");
    Ok(())
}

#[test]
fn a_session_can_end_what_another_one_runs() -> Result<()> {
    let server = CortexServer::start(1)?;
    let (mut busy, mut admin) =
        (Client::connect(&server.target)?, Client::connect(&server.target)?);
    let shown = busy.simple("SELECT pg_backend_pid(), inet_server_port()")?.text();
    let [Some(pid), port] = &shown[0][..] else { anyhow::bail!("{shown:?}") };
    ensure!(port.as_deref() == Some(&*server.target.port.to_string()));
    for (function, code) in [("pg_cancel_backend", "57014"), ("pg_terminate_backend", "57P01")] {
        let running = thread::spawn(move || {
            let ended = refusal(busy.simple("SELECT pg_sleep(60)"));
            (busy, ended)
        });
        admin.await_statement("%pg_sleep(60)%")?;
        ensure!(
            admin.simple(&format!("SELECT {function}({pid})"))?.text()[0][0].as_deref()
                == Some("t")
        );
        let (back, ended) = running.join().map_err(|_| anyhow::anyhow!("the client panicked"))?;
        let ended = ended?;
        ensure!(ended.code == code, "{ended:?}");
        busy = back;
    }
    admin.notices.clear();
    ensure!(admin.simple("SELECT pg_cancel_backend(0)")?.text()[0][0].as_deref() == Some("f"));
    let warning = admin.notices.first().context("a warning")?;
    ensure!(warning.contains("PID 0 is not a PostgreSQL"), "{warning}");
    Ok(())
}

/// An argument of a type, by the type's OID.
fn sample(oid: &str) -> Option<&'static str> {
    Some(match oid {
        "16" => "true",
        "19" => "'postgres'::name",
        "20" => "0::bigint",
        "21" => "0::smallint",
        "23" => "0",
        "25" => "'x'::text",
        "26" => "1259::oid",
        "2205" => "'pg_class'::regclass",
        _ => return None,
    })
}

/// Every function that the registry delegates to the session must be implemented there. An error
/// about its arguments is acceptable.
#[test]
fn functions_about_the_session_are_answered() -> Result<()> {
    let server = CortexServer::start(1)?;
    let mut client = Client::connect(&server.target)?;
    let mut unanswered = Vec::new();
    for name in SESSION_FUNCTIONS {
        let found = format!("SELECT proargtypes FROM pg_proc WHERE proname = '{name}'");
        let mut calls = Vec::new();
        for row in client.simple(&found)?.text() {
            let types = row.into_iter().next().flatten().unwrap_or_default();
            let args: Option<Vec<_>> = types.split_whitespace().map(sample).collect();
            calls.extend(args.map(|args| format!("SELECT {name}({})", args.join(", "))));
        }
        if calls.is_empty() {
            // A word of the grammar: CURRENT_CATALOG.
            calls.push(format!("SELECT {name}"));
        }
        for call in calls {
            match client.simple(&call) {
                Ok(_) => {}
                Err(ClientError::Db(error)) => {
                    if ["0A000", "42883", "XX000"].contains(&&*error.code) {
                        unanswered.push(format!("{call}: {}", error.message));
                    }
                }
                Err(error) => return Err(error.into()),
            }
        }
    }
    ensure!(unanswered.is_empty(), "{unanswered:#?}");
    Ok(())
}

#[test]
fn the_log_has_what_failed_and_what_took_long_and_no_password() -> Result<()> {
    let server = CortexServer::start(1)?;
    let mut client = server.connect()?;
    for sql in ["SELECT 1 / 0", "SELEC 7", "ALTER ROLE nobody PASSWORD 'secret'"] {
        ensure!(client.simple(sql).is_err(), "{sql}");
    }
    client
        .simple("SET log_min_duration_statement = '50ms'; SET log_min_error_statement = panic")?;
    client.simple("SELECT pg_sleep(0.1)")?;
    client.simple("RESET log_min_duration_statement")?;
    ensure!(client.simple("SELECT 2 / 0").is_err());
    client.simple("ALTER SYSTEM SET log_connections = on")?;
    drop(server.connect()?);
    let since = Instant::now();
    while !server.log().contains("connected") && since.elapsed() < Duration::from_secs(10) {
        thread::sleep(Duration::from_millis(10));
    }
    let log = server.log();
    for part in ["22012", "SELECT 1 / 0", "SELEC 7", "PASSWORD ***", "pg_sleep(0.1)", "connected"] {
        ensure!(log.contains(part), "{part} is missing: {log}");
    }
    for part in ["secret", "2 / 0", "\u{1b}"] {
        ensure!(!log.contains(part), "{part}: {log}");
    }
    Ok(())
}

#[test]
fn commit_in_a_pipeline_survives_a_later_error() -> Result<()> {
    let server = CortexServer::start(1)?;
    let mut client = server.connect()?;
    client.simple("CREATE TABLE t (id int PRIMARY KEY)")?;
    let failed = client.pipeline(&[
        "INSERT INTO t VALUES (1)",
        "COMMIT",
        "SET lock_timeout = '1s'",
        "INSERT INTO t VALUES (2)",
        "SELECT 1/0",
    ]);
    ensure!(failed.is_err_and(|error| error.code() == Some("22012")));
    let found = client.simple("SELECT id || ' ' || current_setting('lock_timeout') FROM t")?.text();
    ensure!(found == [[Some("1 0".to_owned())]], "{found:?}");
    Ok(())
}

//! Real consumers: PostgreSQL as a subscriber, pg_recvlogical, psycopg2 and Debezium.

use std::{
    path::{Path, PathBuf},
    process::Command,
    sync::atomic::{AtomicBool, Ordering},
    thread,
    time::Duration,
};

use anyhow::{Context, Result, anyhow, ensure};
use cortex_sql_tests::{
    Client, CortexServer, SetAtEnd,
    patience::await_value,
    postgres::{Postgres, bin_dir},
    skip,
};

use super::publisher;
use crate::{
    clients::{client, python_with},
    kits::{Kit, script},
    locks::value,
};

const CHECKSUM: &str = "SELECT md5(string_agg(r, ';' ORDER BY r COLLATE \"C\"))
    FROM (SELECT a::text FROM accounts a UNION ALL SELECT e::text FROM events e) rows (r)";

/// Keeps the writer from taking a whole core.
const WRITE_PAUSE: Duration = Duration::from_millis(10);

fn run(command: &mut Command) -> Result<Vec<u8>> {
    let output = command.output()?;
    let [said, errors] = [&output.stdout, &output.stderr].map(|it| String::from_utf8_lossy(it));
    ensure!(output.status.success(), "{command:?}: {said}\n{errors}");
    Ok(output.stdout)
}

/// Writes until `stops`. `events` has no key, so that a repeated insert shows.
fn write(client: &mut Client, stops: &AtomicBool) -> Result<()> {
    for n in (1..).take_while(|_| !stops.load(Ordering::SeqCst)) {
        client.simple(&format!(
            "INSERT INTO events VALUES ({n}, '2020-01-01 10:00+00');
             INSERT INTO accounts VALUES (1000 + {n}, 0.5, 'new');
             UPDATE accounts SET balance = balance + 1 WHERE id = 1 + {n} % 500;
             DELETE FROM accounts WHERE id = 500 + {n} * 2"
        ))?;
        thread::sleep(WRITE_PAUSE);
    }
    Ok(())
}

fn subscribe(bin: &Path, options: &str) -> Result<()> {
    let settings =
        ["-c", "fsync=off", "-c", "wal_retrieve_retry_interval=100", "-c", "TimeZone=UTC"];
    let (server, postgres) = (CortexServer::start(3)?, Postgres::start_with(bin, &settings)?);
    let (mut ours, mut theirs, mut writer) =
        (server.connect()?, postgres.connect()?, server.connect()?);
    ours.simple("SET cortex.default_shard_by = primary_key")?;
    for side in [&mut ours, &mut theirs] {
        side.simple(
            "CREATE TABLE accounts (id int PRIMARY KEY, balance numeric, owner text);
             CREATE TABLE events (n int, at timestamptz)",
        )?;
    }
    ours.simple("INSERT INTO accounts SELECT n, n, md5(n::text) FROM generate_series(1, 1000) n")?;
    ours.simple("CREATE PUBLICATION p FOR ALL TABLES")?;
    let stops = AtomicBool::new(false);
    thread::scope(|scope| {
        let writer = scope.spawn(|| write(&mut writer, &stops));
        let stop = SetAtEnd(&stops);
        theirs.simple(&format!(
            "CREATE SUBSCRIPTION s CONNECTION 'host=127.0.0.1 port={} user=postgres' \
             PUBLICATION p {options}",
            server.target.port
        ))?;
        await_value(
            &mut theirs,
            "SELECT count(*) FROM pg_subscription_rel WHERE srsubstate = 'r'",
            "2",
        )?;
        drop(stop);
        writer.join().map_err(|_| anyhow!("the writer panicked"))?
    })?;
    await_value(&mut theirs, CHECKSUM, &value(&mut ours, CHECKSUM)?)?;

    ours.simple("SELECT pg_terminate_backend(active_pid) FROM pg_replication_slots")?;
    ours.simple("TRUNCATE events; INSERT INTO events VALUES (0, NULL)")?;
    ours.simple("UPDATE accounts SET id = -id WHERE id < 20")?;
    await_value(&mut theirs, CHECKSUM, &value(&mut ours, CHECKSUM)?)?;
    theirs.simple("DROP SUBSCRIPTION s")?;
    await_value(&mut ours, "SELECT count(*) FROM pg_replication_slots", "0")
}

#[test]
fn postgresql_subscriber_ends_with_equal_tables() -> Result<()> {
    let Some(bin) = bin_dir() else { return skip("no PostgreSQL is installed") };
    subscribe(&bin, "")
}

#[test]
#[ignore = "needs PostgreSQL 18 in CORTEX_POSTGRES_18"]
fn postgresql_18_subscriber_ends_with_equal_tables() -> Result<()> {
    let Some(prefix) = std::env::var_os("CORTEX_POSTGRES_18").map(PathBuf::from) else {
        return skip("CORTEX_POSTGRES_18 is not set");
    };
    subscribe(&prefix.join("bin"), "")?;
    subscribe(&prefix.join("bin"), "WITH (binary = true)")
}

#[test]
fn pg_recvlogical_resumes_without_gap_or_repetition() -> Result<()> {
    let Some(bin) = bin_dir() else { return skip("no PostgreSQL is installed") };
    let (server, mut writer) = publisher()?;
    let program = || {
        let mut command = client("timeout", &server.target);
        command.arg("60").arg(bin.join("pg_recvlogical"));
        command.args(["--dbname=postgres", "--slot=received", "--no-loop"]);
        command
    };
    run(program().args(["--create-slot", "--plugin=pgoutput"]))?;
    let (mut ends, words) = (Vec::new(), ["first", "second", "third"]);
    for (id, word) in words.iter().enumerate() {
        writer.simple(&format!("INSERT INTO t VALUES ({id}, '{word}')"))?;
        ends.push(value(&mut writer, "SELECT pg_current_wal_lsn()")?);
    }
    for (end, expected) in ends.iter().zip(words) {
        let options = ["--start", "--file=-", "-oproto_version=1", "-opublication_names=p"];
        let output = run(program().args(options).args(["--endpos", end]))?;
        let output = String::from_utf8_lossy(&output);
        assert_eq!(Vec::from_iter(words.into_iter().filter(|it| output.contains(it))), [expected]);
    }
    run(program().arg("--drop-slot"))?;
    assert_eq!(value(&mut writer, "SELECT slot_name FROM pg_replication_slots")?, "s");
    Ok(())
}

fn run_script(python: &Path, name: &str) -> Result<()> {
    let server = CortexServer::start(3)?;
    let mut command = client("timeout", &server.target);
    // Debezium writes its log into the working directory.
    let directory = tempfile::tempdir()?;
    command.arg("300").arg(python).arg(script(name)).current_dir(&directory);
    run(command.env("PGOPTIONS", "-c cortex.default_shard_by=primary_key"))
        .with_context(|| server.log())?;
    Ok(())
}

#[test]
fn psycopg2_reads_and_confirms_changes() -> Result<()> {
    let Some(python) = python_with(&["psycopg2"])? else { return Ok(()) };
    run_script(&python, "psycopg2_replication.py")
}

#[test]
#[ignore = "installs Debezium, and needs Java 17"]
fn debezium_takes_a_snapshot_and_resumes() -> Result<()> {
    if !crate::clients::is_installed("java") {
        return Ok(());
    }
    let Some(python) = Kit::Debezium.install()? else { return Ok(()) };
    run_script(&python, "debezium/capture.py")
}

//! Real consumers: PostgreSQL as a subscriber, pg_recvlogical, psycopg2 and Debezium.

use std::{
    ops::Range,
    path::{Path, PathBuf},
    process::Command,
    sync::atomic::{AtomicBool, Ordering},
    thread,
    time::Duration,
};

use anyhow::{Context, Result, anyhow, ensure};
use cortex_sql_tests::{
    Client, ClusterServer, CortexServer, SetAtEnd,
    client::Target,
    cluster::Node,
    patience::{await_value, insist},
    postgres::{Postgres, bin_dir},
    raft::replicate,
    skip,
};

use super::{pgoutput::create_slot, publisher};
use crate::{
    clients::{client, python_with},
    kits::{Kit, script},
    locks::value,
};

const CHECKSUM: &str = "SELECT md5(string_agg(r, ';' ORDER BY r COLLATE \"C\"))
    FROM (SELECT a::text FROM accounts a UNION ALL SELECT e::text FROM events e) rows (r)";

/// Keeps the writer from taking a whole core.
const WRITE_PAUSE: Duration = Duration::from_millis(10);

const PATIENCE: Duration = Duration::from_secs(60);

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

#[test]
fn psycopg2_reads_and_confirms_changes() -> Result<()> {
    let Some(python) = python_with(&["psycopg2"])? else { return Ok(()) };
    let server = CortexServer::start(3)?;
    let mut command = client("timeout", &server.target);
    command.arg("300").arg(python).arg(script("psycopg2_replication.py"));
    run(command.env("PGOPTIONS", "-c cortex.default_shard_by=primary_key"))
        .with_context(|| server.log())?;
    Ok(())
}

/// Starts a Raft cluster with two gateways.
fn raft_cluster() -> Result<ClusterServer> {
    let cluster = ClusterServer::start_with_lease(3, 2, Duration::from_secs(5))?;
    replicate(&mut cluster.connect(1)?)?;
    Ok(cluster)
}

/// Kills the first gateway and a leader, and moves some slots of a table.
fn disturb(cluster: &mut ClusterServer, table: &str) -> Result<()> {
    let mut client = cluster.connect(2)?;
    let leader = "SELECT node_id FROM cortex.replicas WHERE shard_id = 1 AND role = 'leader'";
    let leader = Node::Shard(value(&mut client, leader)?.parse()?);
    cluster.kill(Node::Gateway(1))?;
    cluster.kill(leader)?;
    await_value(&mut client, &format!("SELECT count(*) >= 0 FROM {table}"), "t")?;
    cluster.restart(leader)?;
    await_value(&mut client, "SELECT bool_or(active) FROM pg_replication_slots", "f")?;
    value(&mut client, &format!("SELECT cortex.move_slots('{table}', 1, 2, '0-200')")).map(drop)
}

#[test]
#[ignore = "slow; the nightly step consumers runs it"]
fn pg_recvlogical_resumes_on_another_gateway_without_a_gap() -> Result<()> {
    let Some(bin) = bin_dir() else { return skip("no PostgreSQL is installed") };
    let (mut cluster, directory) = (raft_cluster()?, tempfile::tempdir()?);
    let (mut writer, file) = (cluster.connect(2)?, directory.path().join("changes"));
    writer.simple("CREATE TABLE t (id int PRIMARY KEY, v text) WITH (shard_by = 'hash(id)')")?;
    writer.simple("CREATE PUBLICATION p FOR TABLE t")?;
    create_slot(&mut writer, "s")?;
    let receive = |target: &Target| {
        let mut command = client("timeout", target);
        command.arg("120").arg(bin.join("pg_recvlogical")).arg("--file").arg(&file);
        command.args(["--dbname=postgres", "--slot=s", "--no-loop", "--start", "-F1", "-s1"]);
        command.args(["-oproto_version=1", "-opublication_names=p"]);
        command
    };
    let mut insert = |ids: Range<u32>| {
        ids.into_iter().try_for_each(|id| {
            insist(&mut writer, &format!("INSERT INTO t VALUES ({id}, '<row {id}>')"), PATIENCE)
        })?;
        value(&mut writer, "SELECT pg_current_wal_lsn()")
    };
    let mut first = receive(&cluster.target(1)?).spawn()?;
    let confirmed = format!("SELECT confirmed_flush_lsn >= '{}'", insert(0..100)?);
    await_value(&mut cluster.connect(2)?, &format!("{confirmed} FROM pg_replication_slots"), "t")?;
    insert(100..200)?;
    disturb(&mut cluster, "t")?;
    ensure!(!first.wait()?.success(), "pg_recvlogical has outlived its gateway");
    run(receive(&cluster.target(2)?).args(["--endpos", &insert(200..300)?]))?;
    let received = String::from_utf8_lossy(&std::fs::read(&file)?).into_owned();
    for id in 0..300 {
        // Only changes that were not confirmed before the kill may arrive again.
        let n_max = if (100..200).contains(&id) { 2 } else { 1 };
        let n_copies = received.matches(&format!("<row {id}>")).count();
        ensure!((1..=n_max).contains(&n_copies), "row {id} has arrived {n_copies} times");
    }
    Ok(())
}

#[test]
#[ignore = "installs Debezium, and needs Java 17"]
fn debezium_takes_a_snapshot_and_resumes_on_another_gateway() -> Result<()> {
    if !crate::clients::is_installed("java") {
        return Ok(());
    }
    let Some(python) = Kit::Debezium.install()? else { return Ok(()) };
    // Debezium writes its log into the working directory.
    let (mut cluster, directory) = (raft_cluster()?, tempfile::tempdir()?);
    for (gateway, step) in [(1, "start"), (2, "resume")] {
        let mut command = client("timeout", &cluster.target(gateway)?);
        command.arg("300").arg(&python).arg(script("debezium/capture.py")).arg(step);
        run(command.current_dir(&directory)).with_context(|| cluster.logs())?;
        if gateway == 1 {
            disturb(&mut cluster, "people")?;
        }
    }
    Ok(())
}

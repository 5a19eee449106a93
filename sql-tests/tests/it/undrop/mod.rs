//! Tests `cortex.undrop`. A script line is SQL, optionally with ` -> ` and its rows or SQLSTATE.

use std::{path::Path, process::Command};

use anyhow::{Result, ensure};
use cortex_sql_tests::{
    ClusterServer, CortexServer,
    client::{Client, Target},
    cluster::{ClusterOptions, Host, Node},
    patience::await_value,
};

use crate::backup::{QUESTIONS, SCHEMA, answers, back_up, done, program};

const RETAIN: &str = "SET cortex.undrop_retention = '1d'";
const STORED_KB: &str = "SELECT floor(sum(value) / 1000) FROM cortex.metrics WHERE name = 'cortexdb_shard_stored_bytes'";

pub fn run(client: &mut Client, script: &str) -> Result<()> {
    let mut failures = Vec::new();
    for line in script.lines().filter(|it| !it.is_empty() && !it.starts_with("--")) {
        let (sql, expected) = line.split_once(" -> ").map_or((line, None), |it| (it.0, Some(it.1)));
        let shown = |row: &Vec<Option<String>>| {
            Vec::from_iter(row.iter().map(|it| it.as_deref().unwrap_or("NULL"))).join(" ")
        };
        match client.simple(sql).map(|it| Vec::from_iter(it.text().iter().map(shown)).join(", ")) {
            Ok(rows) if expected.is_none_or(|it| it == rows) => {}
            Err(error) if expected.is_some() && error.code() == expected => {}
            other => failures.push(format!("{line}\n    {other:?}")),
        }
    }
    ensure!(failures.is_empty(), "{}", failures.join("\n"));
    Ok(())
}

fn run_file(name: &str, mut client: Client) -> Result<()> {
    let path = format!("{}/tests/it/undrop/{name}.txt", env!("CARGO_MANIFEST_DIR"));
    client.simple(RETAIN)?;
    run(&mut client, &std::fs::read_to_string(path)?)
}

#[test]
fn dropped_table_returns_and_follows_its_dependencies() -> Result<()> {
    let server = CortexServer::start(2)?;
    run_file("definitions", server.connect()?)
}

#[test]
fn truncated_rows_join_later_rows_or_become_a_table() -> Result<()> {
    let server = CortexServer::start(2)?;
    run_file("truncated", server.connect()?)
}

#[test]
fn restore_gives_no_role_more_access() -> Result<()> {
    let server = CortexServer::start(1)?;
    run_file("privileges", server.connect()?)
}

#[test]
fn restored_rows_follow_shard_moves() -> Result<()> {
    let cluster = ClusterServer::start(3, 2)?;
    run_file("moves", cluster.connect(1)?)?;
    let mut client = cluster.connect(2)?;
    run(
        &mut client,
        &format!(
            "{RETAIN}; DROP TABLE home, ranged, refs, hashed, other
        SELECT cortex.drain_shard(2)"
        ),
    )?;
    let refused = client.simple("SELECT cortex.remove_shard(2)");
    ensure!(format!("{refused:?}").contains("dropped table"), "{refused:?}");
    Ok(())
}

#[test]
fn retained_tables_survive_a_crash_and_a_backup() -> Result<()> {
    let (mut server, copy) = (CortexServer::start(2)?, tempfile::tempdir()?);
    let mut client = server.connect()?;
    client.simple(SCHEMA)?;
    let expected = answers(&mut client)?;
    client
        .simple(&format!("{RETAIN}; TRUNCATE home, hashed; DROP TABLE ranged, refs, items, kv"))?;
    server.kill()?;
    server.restart()?;
    let folder = copy.path().join("backup");
    back_up(&server.target, &folder)?;
    done(program("restore")?.arg(folder).arg(copy.path().join("data")))?;
    let restored = CortexServer::open(copy, 2)?;
    let mut client = restored.connect()?;
    for table in ["home", "hashed", "ranged", "refs", "items", "kv"] {
        client.simple(&format!("SELECT cortex.undrop('{table}')"))?;
    }
    assert_eq!(answers(&mut client)?, expected, "{QUESTIONS:?}");
    Ok(())
}

#[test]
fn storage_is_deleted_by_expiry_purge_and_drop_database() -> Result<()> {
    let server = CortexServer::start(1)?;
    let mut client = server.connect()?;
    client.simple("CREATE DATABASE other")?;
    let mut other = Client::connect(&Target { database: "other".into(), ..server.target.clone() })?;
    let dropped =
        |name| format!("CREATE TABLE {name} AS SELECT repeat('x', 1000); DROP TABLE {name}");
    other.simple(&format!("{RETAIN}; {}", dropped("elsewhere")))?;
    let [kept, purged, expired] = ["kept", "purged", "expired"].map(dropped);
    run(
        &mut client,
        &format!(
            "{RETAIN}; {kept}; {purged}
        SELECT cortex.undrop('kept')
        SELECT cortex.undrop('elsewhere') -> 42P01
        SELECT cortex.purge_dropped('*') -> 1
        DROP DATABASE other WITH (FORCE)
        SET cortex.undrop_retention = '1ms'; {expired}"
        ),
    )?;
    await_value(&mut client, STORED_KB, "1")?;
    run(&mut client, "SELECT cortex.undrop('expired') -> 42P01\nSELECT count(*) FROM kept -> 1")
}

#[test]
fn documented_recipe_restores_only_the_last_version_of_each_table() -> Result<()> {
    let page = std::fs::read_to_string(concat!(env!("CARGO_MANIFEST_DIR"), "/../docs/undrop.md"))?;
    let recipe = page.split("```text").find_map(|it| it.split_once("\\gexec")).expect("a recipe").0;
    let server = CortexServer::start(1)?;
    let mut client = server.connect()?;
    client.simple(RETAIN)?;
    run(
        &mut client,
        "CREATE SCHEMA shop; CREATE TABLE shop.a AS SELECT 0 AS id
        DROP TABLE shop.a; CREATE TABLE shop.a AS SELECT 1 AS id
        TRUNCATE shop.a; INSERT INTO shop.a VALUES (2)
        DROP SCHEMA shop CASCADE",
    )?;
    for call in client.simple(recipe)?.text().into_iter().flatten().flatten() {
        client.simple(&call)?;
    }
    run(&mut client, "TABLE shop.a -> 2")
}

/// Runs a test on two shards, of which the second has a volume of 256 MB at the given path.
fn with_small_volume(test: impl FnOnce(&ClusterServer, &Path) -> Result<()>) -> Result<()> {
    if !Command::new("unshare").args(["-m", "true"]).output().is_ok_and(|it| it.status.success()) {
        return cortex_sql_tests::skip("only root can mount a file system");
    }
    let directory = tempfile::tempdir()?;
    let path = directory.path().display().to_string();
    // The volume exists only for that process.
    let mount = format!("mount -t tmpfs -o size=256m tmpfs {path} && exec \"$@\"");
    let prefix = ["unshare", "-m", "sh", "-c", &mount, "sh"].map(String::from);
    let cluster = ClusterServer::start_with(ClusterOptions {
        directory: Some(directory.path().to_owned()),
        host: Box::new(move |node| match node {
            Node::Shard(2) => Host { prefix: prefix.to_vec(), ..Host::loopback() },
            _ => Host::loopback(),
        }),
        ..ClusterOptions::new(2, 2)?
    })?;
    let process = cluster.process_id(Node::Shard(2))?.unwrap_or_default();
    test(&cluster, Path::new(&format!("/proc/{process}/root{path}")))
}

#[test]
fn write_waits_for_retained_space_and_a_restored_table_is_spared() -> Result<()> {
    with_small_volume(|cluster, volume| {
        let (mut client, mut restorer, mut blocker) =
            (cluster.connect(1)?, cluster.connect(2)?, cluster.connect(2)?);
        for table in ["restored", "deleted", "written"] {
            client
                .simple(&format!("CREATE TABLE {table} (id int PRIMARY KEY) SHARD BY HASH (id)"))?;
            client.simple(&format!("INSERT INTO {table} SELECT generate_series(1, 20)"))?;
        }
        run(&mut client, &format!("{RETAIN}; TRUNCATE restored, deleted\nSELECT pg_sleep(1)"))?;
        blocker.simple("BEGIN; INSERT INTO restored VALUES (0)")?;
        let restore =
            std::thread::spawn(move || run(&mut restorer, "SELECT cortex.undrop('restored')"));
        await_value(
            &mut client,
            "SELECT count(*) > 0 FROM pg_locks WHERE locktype = 'object'",
            "t",
        )?;
        std::fs::write(volume.join("filler"), vec![0; 200 << 20])?;
        let mut writer = cluster.connect(1)?;
        let write = std::thread::spawn(move || {
            run(
                &mut writer,
                "SELECT pg_sleep(0.2); INSERT INTO written SELECT generate_series(21, 40)",
            )
        });
        await_value(
            &mut client,
            "SELECT max(table_name) = min(table_name) FROM cortex.dropped_tables",
            "t",
        )?;
        client.simple("SELECT pg_sleep(1)")?;
        ensure!(!write.is_finished(), "the write has not waited");
        // The filler stands for the files of the deleted table.
        std::fs::remove_file(volume.join("filler"))?;
        write.join().expect("the writer does not panic")?;
        blocker.simple("ROLLBACK")?;
        restore.join().expect("the restorer does not panic")?;
        run(&mut client, "SELECT count(*) FROM restored -> 20")
    })
}

#[test]
fn follower_with_little_space_gives_up_retained_tables_and_writes_continue() -> Result<()> {
    with_small_volume(|cluster, volume| {
        let mut client = cluster.connect(1)?;
        client.simple("SELECT cortex.add_replica(1, 2)")?;
        await_value(
            &mut client,
            "SELECT lag_bytes FROM cortex.replicas WHERE role = 'follower'",
            "0",
        )?;
        run(
            &mut client,
            &format!(
                "{RETAIN}; CREATE TABLE t AS SELECT repeat('x', 1000); TRUNCATE t
        SELECT pg_sleep(1)
        SELECT rows FROM cortex.dropped_tables -> 1"
            ),
        )?;
        std::fs::write(volume.join("filler"), vec![0; 132 << 20])?;
        await_value(&mut client, STORED_KB, "0")?;
        run(
            &mut client,
            "SELECT cortex.undrop('t') -> 42P01
        SELECT cortex.promote(1)
        INSERT INTO t VALUES (2)",
        )
    })
}

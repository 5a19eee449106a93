//! Tests incremental backups and point-in-time restores of one process.

use std::{
    fs,
    path::{Path, PathBuf},
    process::Command,
};

use anyhow::{Context, Result, ensure};
use cortex_sql_tests::{CortexServer, client::Target, patience::await_value};

use crate::{
    backup::{SCHEMA, SHARDS, answers, back_up, done, program, refused},
    http::curl,
    locks::{self, value},
};

pub(crate) fn backup(target: &Target, location: &Path, flags: &str) -> Result<Command> {
    let mut command = program("backup")?;
    command.arg(location).args(["--connect", &format!("{}:{}", target.host, target.port)]);
    command.args(flags.split_whitespace());
    Ok(command)
}

pub(crate) fn restore(location: &Path, data: &Path, to: Option<&str>) -> Result<Command> {
    let mut command = program("restore")?;
    command.arg(location).arg(data).args(to.map(|it| format!("--to={it}")));
    Ok(command)
}

pub(crate) fn restored(location: &Path, to: Option<&str>, n_shards: usize) -> Result<CortexServer> {
    let directory = tempfile::tempdir()?;
    done(&mut restore(location, &directory.path().join("data"), to)?)?;
    CortexServer::open(directory, n_shards)
}

/// Returns all output of a command that succeeds.
pub(crate) fn output(command: &mut Command) -> Result<String> {
    let out = command.output()?;
    let text = String::from_utf8([out.stdout, out.stderr].concat())?;
    ensure!(out.status.success(), "{command:?}: {text}");
    Ok(text)
}

fn count_at(location: &Path, to: Option<&str>) -> Result<String> {
    value(&mut restored(location, to, 1)?.connect()?, "SELECT count(*) FROM t")
}

fn files(folder: &Path) -> Result<Vec<PathBuf>> {
    let mut paths = fs::read_dir(folder)?.map(|it| Ok(it?.path())).collect::<Result<Vec<_>>>()?;
    paths.sort();
    Ok(paths)
}

#[test]
fn restore_reaches_a_time_a_restore_point_and_the_end() -> Result<()> {
    let mut server = CortexServer::start_with(SHARDS, &["--http", "127.0.0.1:0"])?;
    let (directory, mut client) = (tempfile::tempdir()?, server.connect()?);
    let (location, data) = (&directory.path().join("a b%20#é"), &directory.path().join("data"));
    let too_early = value(&mut client, "SELECT now()")?;
    let single = &directory.path().join("single");
    back_up(&server.target, single)?;
    refused(&mut restore(single, data, Some(&too_early))?, &["only a full backup"])?;
    refused(&mut backup(&server.target, single, "--incremental")?, &["an empty location"])?;
    let taken = tempfile::tempdir()?;
    let lock = std::fs::File::open(&taken)?;
    lock.lock()?;
    refused(&mut restore(single, taken.path(), None)?, &["another restore"])?;
    done(&mut backup(&server.target, location, "--incremental")?)?;
    client.simple(SCHEMA)?;
    let (first, time) = (answers(&mut client)?, value(&mut client, "SELECT now()")?);
    client.simple(
        "DELETE FROM hashed WHERE id > 5; TRUNCATE refs; ALTER TABLE ranged ALTER v TYPE text",
    )?;
    client.simple("BEGIN READ ONLY; SELECT pg_create_restore_point('it''s named'); ROLLBACK")?;
    let second = answers(&mut client)?;
    // The checkpoint of a shutdown must keep the log.
    server.stop()?;
    server.restart()?;
    let mut client = server.connect()?;
    done(&mut backup(&server.target, location, "--incremental")?)?;
    client.simple("SELECT pg_create_restore_point('twice') FROM generate_series(1, 2)")?;
    client.simple("DELETE FROM items WHERE id > 100")?;
    // Without a flag, the command adds a full backup.
    back_up(&server.target, location)?;
    let listed = output(program("backup")?.arg(location).arg("--verify"))?;
    let counts =
        ["restorable from", "full backup", "restore point"].map(|it| listed.matches(it).count());
    ensure!(counts == [1, 2, 3], "{listed}");
    for (to, expected) in
        [(Some(&*time), first), (Some("it's named"), second), (None, answers(&mut client)?)]
    {
        let copy = restored(location, to, SHARDS)?;
        let mut other = copy.connect()?;
        ensure!(answers(&mut other)? == expected, "{to:?}");
        assert_eq!(
            value(&mut other, "INSERT INTO home (name) VALUES ('') RETURNING id > 40")?,
            "t"
        );
        assert_eq!(value(&mut other, "SELECT count(*) FROM cortex.log_holds()")?, "0");
        refused(&mut backup(&copy.target, location, "--follow")?, &["another cluster"])?;
    }
    for (to, reason) in [
        (&*too_early, "is restorable from"),
        (&value(&mut client, "SELECT now()")?, "is restorable from"),
        ("2027-01-01 12:00", "with a zone"),
        ("twice", "2 restore points"),
    ] {
        refused(&mut restore(location, data, Some(to))?, &[reason])?;
    }
    let page = curl(&format!("http://{}/metrics", server.http_address()?), &[], None)?.text();
    let metric = page
        .lines()
        .find_map(|it| it.strip_prefix("cortexdb_restorable_time_seconds{")?.rsplit(' ').next());
    let sql = format!(
        "SELECT count(*) FROM cortex.log_holds() WHERE is_valid AND bytes < 10000
         AND abs(extract(epoch FROM restorable_until) - {}) < 0.001",
        metric.context("no metric")?
    );
    assert_eq!(value(&mut client, &sql)?, (SHARDS + 1).to_string());
    Ok(())
}

#[test]
fn missing_or_damaged_file_is_named_and_earlier_moments_restore() -> Result<()> {
    let (server, directory) = (CortexServer::start(1)?, tempfile::tempdir()?);
    let (location, data) = (&directory.path().join("backup"), &directory.path().join("data"));
    let (mut client, mut increment) =
        (server.connect()?, backup(&server.target, location, "--incremental")?);
    done(&mut increment)?;
    client.simple("CREATE TABLE t (id int)")?;
    let time = value(&mut client, "SELECT now()")?;
    for _ in 0..3 {
        client.simple("INSERT INTO t VALUES (1)")?;
        done(&mut increment)?;
    }
    for folder in ["logs", "increments"] {
        for file in files(&location.join(folder))?.iter().rev().take(2) {
            let (good, name) = (fs::read(file)?, file.display().to_string());
            let mut flipped = good.clone();
            flipped[good.len() - 9] ^= 1;
            for bytes in [Some(&flipped[..]), Some(&good[..good.len() - 9]), None] {
                bytes.map_or_else(|| fs::remove_file(file), |it| fs::write(file, it))?;
                let reason = if bytes.is_some() { "is damaged" } else { "is missing" };
                refused(&mut restore(location, data, None)?, &[&name, reason])?;
                ensure!(!data.exists(), "a failed restore has left its directory");
                let verified = output(program("backup")?.arg(location).arg("--verify"));
                ensure!(verified.is_err_and(|it| it.to_string().contains(&name)), "{name}");
            }
            assert_eq!(count_at(location, Some(&time))?, "0");
            fs::write(file, good)?;
        }
    }
    fs::remove_file(location.join("cortexdb.latest"))?;
    assert_eq!(count_at(location, None)?, "3");
    // An older full backup and a longer log reach the same moment.
    back_up(&server.target, location)?;
    let bases = files(&location.join("full"))?;
    fs::remove_file(bases[1].join("shard-1.pages"))?;
    assert_eq!(count_at(location, None)?, "3");
    fs::remove_file(bases[0].join("cortexdb.backup"))?;
    ensure!(output(&mut restore(location, data, None)?).is_err() && !data.exists());
    Ok(())
}

#[test]
fn stalled_backup_is_reported_and_invalidated_and_starts_again() -> Result<()> {
    const PROBLEM: &str = "SELECT coalesce(max(kind), '') FROM cortex.problems WHERE kind ~ 'hold'";
    let (mut server, directory) = (CortexServer::start(1)?, tempfile::tempdir()?);
    let (location, data) = (&directory.path().join("backup"), &directory.path().join("data"));
    let mut client = server.connect()?;
    let mut increment = backup(&server.target, location, "--incremental --max-log 1MB")?;
    done(&mut increment)?;
    client.simple("CREATE TABLE t (v text)")?;
    let before = value(&mut client, "SELECT now()")?;
    done(&mut increment)?;
    // More than one object of the next full backup.
    client
        .simple("INSERT INTO t SELECT repeat(md5(g::text), 20) FROM generate_series(1, 20000) g")?;
    let in_gap = value(&mut client, "SELECT now()")?;
    await_value(&mut client, PROBLEM, "log_hold_lagging")?;
    server.stop()?;
    server.restart()?;
    let mut client = server.connect()?;
    await_value(&mut client, PROBLEM, "log_hold_invalid")?;
    let said = output(&mut backup(&server.target, location, "--incremental")?)?;
    ensure!(said.contains("cannot be restored"), "{said}");
    assert_eq!(value(&mut client, PROBLEM)?, "");
    refused(&mut restore(location, data, Some(&in_gap))?, &[", and from"])?;
    assert_eq!(count_at(location, Some(&before))?, "0");

    let oldest = files(&location.join("logs"))?.remove(0);
    fs::write(location.join("logs/notes"), "")?;
    done(&mut backup(&server.target, location, "--incremental --keep 100ms --full-every 1d")?)?;
    ensure!(!oldest.exists() && location.join("logs/notes").exists());
    assert_eq!(files(&location.join("full"))?.len(), 1);
    done(program("backup")?.arg(location).arg("--verify"))?;
    assert_eq!(count_at(location, None)?, "20000");

    let name = value(&mut client, "SELECT DISTINCT name FROM cortex.log_holds()")?;
    let release = &format!("SELECT cortex.release_log_hold('{name}')");
    client.simple("CREATE ROLE plain; CREATE ROLE saver REPLICATION; SET ROLE plain")?;
    let (request, point) = ("SELECT cortex.backup_log('')", "SELECT pg_create_restore_point('p')");
    for sql in [release, request, point, "SELECT * FROM cortex.log_holds()"] {
        assert_eq!(locks::refused(&mut client, sql)?, "42501");
    }
    client.simple("SET ROLE saver")?;
    client.simple(release)?;
    for (sql, code) in [(request, "22023"), (release, "42704"), (point, "42501")] {
        assert_eq!(locks::refused(&mut client, sql)?, code);
    }
    Ok(())
}

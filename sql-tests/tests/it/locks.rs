//! Tests of row locks, advisory locks and LOCK TABLE: which sessions block, for how long, and what
//! ends a wait.

use std::{
    thread,
    time::{Duration, Instant},
};

use anyhow::{Context, Result, anyhow, bail, ensure};
use cortex_sql_tests::{
    CortexServer,
    client::{Client, Target},
};

const WAIT: Duration = Duration::from_secs(60);

pub fn value(client: &mut Client, sql: &str) -> Result<String> {
    let text = client.simple(sql).with_context(|| sql.to_owned())?.text();
    Ok(text.into_iter().flatten().map(|it| it.unwrap_or_default()).collect::<Vec<_>>().join(" "))
}

/// The SQLSTATE of a statement that fails.
pub fn refused(client: &mut Client, sql: &str) -> Result<String> {
    let error = client.simple(sql).err().with_context(|| format!("{sql} succeeded"))?;
    error.code().map(str::to_owned).with_context(|| format!("{sql}: {error}"))
}

/// Waits until so many advisory locks of this key are waited for.
fn await_waiters(client: &mut Client, key: i32, n: u32) -> Result<()> {
    let begun = Instant::now();
    let waiting = format!(
        "SELECT count(*) FROM pg_locks WHERE locktype = 'advisory' AND objid = {key} AND NOT granted"
    );
    while value(client, &waiting)? != n.to_string() {
        if begun.elapsed() > WAIT {
            bail!("not {n} sessions wait for {key}");
        }
        thread::sleep(Duration::from_millis(20));
    }
    Ok(())
}

#[test]
fn an_advisory_lock_has_one_holder_and_waits_end() -> Result<()> {
    let server = CortexServer::start(2)?;
    let (mut a, mut b) = (server.connect()?, server.connect()?);
    a.simple("SELECT pg_advisory_lock(7)")?;
    ensure!(value(&mut b, "SELECT pg_try_advisory_lock(7)")? == "f");
    ensure!(value(&mut b, "SELECT pg_try_advisory_lock_shared(7)")? == "f");
    ensure!(value(&mut b, "SELECT pg_try_advisory_xact_lock(0, 7)")? == "t", "another key");

    // Waiters queue, and keep waiting across several statements of other sessions.
    let waiting = thread::scope(|scope| -> Result<()> {
        let waiting = scope.spawn(|| {
            b.simple("SELECT pg_advisory_lock(7)")?;
            value(&mut b, "SELECT pg_advisory_unlock(7)")
        });
        await_waiters(&mut a, 7, 1)?;
        ensure!(!waiting.is_finished());
        ensure!(value(&mut a, "SELECT pg_advisory_unlock(7)")? == "t");
        let unlocked = waiting.join().map_err(|_| anyhow!("a session panicked"))??;
        ensure!(unlocked == "t");
        Ok(())
    });
    waiting?;

    a.simple("SELECT pg_advisory_lock(7)")?;
    b.simple("SET lock_timeout = '100ms'")?;
    ensure!(refused(&mut b, "SELECT pg_advisory_lock(7)")? == "55P03");
    ensure!(refused(&mut b, "SELECT pg_advisory_xact_lock_shared(7)")? == "55P03");
    b.simple("SET lock_timeout = 0; SET statement_timeout = '200ms'")?;
    ensure!(refused(&mut b, "SELECT pg_advisory_lock(7)")? == "57014");
    b.simple("SET statement_timeout = 0")?;
    // The request that timed out leaves the queue shortly after its error.
    await_waiters(&mut a, 7, 0)?;
    let key = b.cancel_key.clone();
    thread::scope(|scope| -> Result<()> {
        let waiting = scope.spawn(|| refused(&mut b, "SELECT pg_advisory_lock(7)"));
        await_waiters(&mut a, 7, 1)?;
        key.cancel()?;
        let code = waiting.join().map_err(|_| anyhow!("a session panicked"))??;
        ensure!(code == "57014", "{code}");
        Ok(())
    })?;
    await_waiters(&mut a, 7, 0)?;
    // Nothing of all this is held now that it is free.
    ensure!(value(&mut a, "SELECT pg_advisory_unlock(7)")? == "t");
    await_locks(&mut a, 0)?;

    // A disconnect releases the client's locks and its queued requests.
    b.simple("SELECT pg_advisory_lock(8), pg_advisory_lock_shared(9)")?;
    drop(b);
    a.simple("SELECT pg_advisory_lock(8), pg_advisory_lock(9)")?;
    Ok(())
}

fn await_locks(client: &mut Client, n: u32) -> Result<()> {
    let begun = Instant::now();
    let held = "SELECT count(*) FROM pg_locks WHERE locktype = 'advisory'";
    while value(client, held)? != n.to_string() {
        ensure!(begun.elapsed() < WAIT, "not {n} advisory locks are left");
        thread::sleep(Duration::from_millis(20));
    }
    Ok(())
}

#[test]
fn advisory_lock_cycle_is_a_deadlock() -> Result<()> {
    let server = CortexServer::start(1)?;
    let (mut a, mut b) = (server.connect()?, server.connect()?);
    a.simple("SELECT pg_advisory_lock(1)")?;
    b.simple("SELECT pg_advisory_lock(2)")?;
    thread::scope(|scope| -> Result<()> {
        let waiting = scope.spawn(|| b.simple("SELECT pg_advisory_lock(1)").map(drop));
        await_waiters(&mut a, 1, 1)?;
        ensure!(refused(&mut a, "SELECT pg_advisory_lock(2)")? == "40P01");
        // The victim keeps what it had before.
        ensure!(value(&mut a, "SELECT pg_advisory_unlock(1)")? == "t");
        waiting.join().map_err(|_| anyhow!("a session panicked"))??;
        Ok(())
    })
}

/// Checks PostgreSQL's lock conflict table, and which modes block writers.
#[test]
fn lock_table_conflicts_match_postgresql() -> Result<()> {
    const MODES: [(&str, &str); 8] = [
        ("ACCESS SHARE", "00000001"),
        ("ROW SHARE", "00000011"),
        ("ROW EXCLUSIVE", "00001111"),
        ("SHARE UPDATE EXCLUSIVE", "00011111"),
        ("SHARE", "00110111"),
        ("SHARE ROW EXCLUSIVE", "00111111"),
        ("EXCLUSIVE", "01111111"),
        ("ACCESS EXCLUSIVE", "11111111"),
    ];
    let server = CortexServer::start(3)?;
    let (mut a, mut b) = (server.connect()?, server.connect()?);
    b.simple("SET lock_timeout = '50ms'")?;
    for kind in ["none", "hash(id)", "reference"] {
        let create = format!("CREATE TABLE t (id int PRIMARY KEY) WITH (shard_by = '{kind}')");
        a.simple(&create)?;
        a.simple("INSERT INTO t SELECT g FROM generate_series(1, 20) g")?;
        for (held, conflicts) in MODES {
            a.simple("BEGIN")?;
            a.simple(&format!("LOCK TABLE t IN {held} MODE"))?;
            for ((wanted, _), conflicts) in MODES.iter().zip(conflicts.chars()) {
                b.simple("BEGIN")?;
                let lock = format!("LOCK TABLE t IN {wanted} MODE NOWAIT");
                let code = match b.simple(&lock) {
                    Ok(_) => String::new(),
                    Err(error) => error.code().unwrap_or("?").to_owned(),
                };
                b.simple("ROLLBACK")?;
                let expected = if conflicts == '1' { "55P03" } else { "" };
                ensure!(code == expected, "{kind}: {held} is held, {wanted} gives {code:?}");
            }
            let holds_writers = conflicts.chars().nth(2) == Some('1');
            for write in ["INSERT INTO t VALUES (100)", "DELETE FROM t WHERE id = 1"] {
                b.simple("BEGIN")?;
                let is_held = b.simple(write).is_err();
                b.simple("ROLLBACK")?;
                ensure!(is_held == holds_writers, "{kind}: {held} is held: {write}");
            }
            ensure!(refused(&mut b, "ALTER TABLE t ADD COLUMN c int")? == "55P03", "{held}");
            ensure!(value(&mut b, "SELECT count(*) FROM t")? == "20", "readers go on");
            a.simple("COMMIT")?;
        }
        a.simple("DROP TABLE t")?;
    }
    Ok(())
}

/// Two sessions that hold SHARE and then write must deadlock instead of both writing.
#[test]
fn two_sessions_that_share_a_table_do_not_both_write_it() -> Result<()> {
    let server = CortexServer::start(1)?;
    let (mut a, mut b) = (server.connect()?, server.connect()?);
    a.simple("CREATE TABLE t (id int PRIMARY KEY)")?;
    for client in [&mut a, &mut b] {
        client.simple("BEGIN")?;
        client.simple("LOCK TABLE t IN SHARE MODE")?;
    }
    let write = |client: &mut Client, id: i32| {
        let written = client.simple(&format!("INSERT INTO t VALUES ({id})"));
        client.simple(if written.is_ok() { "COMMIT" } else { "ROLLBACK" })?;
        Ok::<_, anyhow::Error>(written.err().and_then(|it| it.code().map(str::to_owned)))
    };
    thread::scope(|scope| -> Result<()> {
        let first = scope.spawn(|| write(&mut a, 1));
        let second = write(&mut b, 2)?;
        let first = first.join().map_err(|_| anyhow!("a session panicked"))??;
        let both = [first.as_deref(), second.as_deref()];
        ensure!(both.contains(&None) && both.contains(&Some("40P01")), "{both:?}");
        Ok(())
    })
}

const JOBS: &str = "CREATE TABLE jobs (id int PRIMARY KEY, taken int) WITH (shard_by = 'hash(id)');
    INSERT INTO jobs SELECT g, 0 FROM generate_series(1, 100) g";

#[test]
fn rows_that_are_skipped_do_not_count_for_a_limit() -> Result<()> {
    let server = CortexServer::start(2)?;
    let (mut a, mut b, mut c) = (server.connect()?, server.connect()?, server.connect()?);
    a.simple(JOBS)?;
    let next =
        |counts: &str| format!("SELECT id FROM jobs ORDER BY id {counts} FOR UPDATE SKIP LOCKED");
    a.simple("BEGIN")?;
    b.simple("BEGIN")?;
    assert_eq!(value(&mut a, &next("LIMIT 1"))?, "1");
    assert_eq!(value(&mut b, &next("LIMIT 2"))?, "2 3");
    assert_eq!(value(&mut c, &next("LIMIT 2 OFFSET 1"))?, "5 6");
    // More of them than are read ahead.
    assert_eq!(value(&mut a, &format!("SELECT max(id) FROM ({}) s", next("LIMIT 95")))?, "97");
    c.simple(&format!("PREPARE next AS {}", next("LIMIT $1")))?;
    assert_eq!(value(&mut c, "EXECUTE next(1)")?, "98");
    assert_eq!(value(&mut c, "EXECUTE next(5)")?, "98 99 100");
    let copy = "INSERT INTO jobs SELECT -id, 0 FROM jobs FOR SHARE NOWAIT";
    assert_eq!(refused(&mut c, copy)?, "55P03");
    Ok(())
}

#[test]
fn workers_of_a_queue_take_each_job_once() -> Result<()> {
    let server = CortexServer::start(2)?;
    let mut owner = server.connect()?;
    owner.simple(JOBS)?;
    let next = "SELECT id FROM jobs WHERE taken = 0 ORDER BY id LIMIT 1 FOR UPDATE SKIP LOCKED";
    let take = "UPDATE jobs SET taken = taken + 1";
    let forms = [
        format!("{take} WHERE id = ({next})"),
        format!("{take} WHERE id IN ({next})"),
        format!("WITH next AS ({next}) {take} FROM next WHERE jobs.id = next.id"),
    ];
    thread::scope(|scope| {
        let workers = forms.map(|sql| {
            let client = server.connect();
            scope.spawn(move || -> Result<()> {
                let mut client = client?;
                for _ in 0..30 {
                    ensure!(client.simple(&sql)?.n_rows() == 1, "no job for {sql}");
                }
                Ok(())
            })
        });
        workers
            .into_iter()
            .try_for_each(|it| it.join().map_err(|_| anyhow!("a worker panicked"))?)
    })?;
    assert_eq!(value(&mut owner, "SELECT sum(taken), max(taken) FROM jobs")?, "90 1");
    Ok(())
}

/// Returns the first five jobs that `client` can lock in this mode.
fn free_jobs(client: &mut Client, mode: &str) -> Result<String> {
    value(client, &format!("SELECT id FROM jobs WHERE id <= 5 ORDER BY id FOR {mode} SKIP LOCKED"))
}

#[test]
fn rollback_to_savepoint_releases_later_row_locks() -> Result<()> {
    let server = CortexServer::start(2)?;
    let (mut a, mut b) = (server.connect()?, server.connect()?);
    a.simple(JOBS)?;
    b.simple("SET lock_timeout = '10s'")?;
    a.simple(
        "BEGIN; UPDATE jobs SET taken = 1 WHERE id = 1; SELECT * FROM jobs WHERE id = 2 FOR SHARE;
         SAVEPOINT s",
    )?;
    for _ in 0..2 {
        a.simple(
            "SELECT * FROM jobs WHERE id <= 3 FOR UPDATE; DELETE FROM jobs WHERE id = 4;
             INSERT INTO jobs VALUES (200, 0)",
        )?;
        assert_eq!(free_jobs(&mut b, "SHARE")?, "5");
        a.simple("ROLLBACK TO s")?;
        assert_eq!(free_jobs(&mut b, "UPDATE")?, "3 4 5");
        assert_eq!(free_jobs(&mut b, "SHARE")?, "2 3 4 5");
    }
    b.simple("INSERT INTO jobs VALUES (200, 0)")?;
    a.simple("COMMIT")?;
    assert_eq!(value(&mut b, "SELECT count(*), sum(taken) FROM jobs")?, "101 1");
    Ok(())
}

#[test]
fn error_releases_the_locks_since_the_last_savepoint() -> Result<()> {
    let server = CortexServer::start(2)?;
    let (mut a, mut b) = (server.connect()?, server.connect()?);
    a.simple(JOBS)?;
    b.simple("SET lock_timeout = '10s'")?;
    a.simple("BEGIN; UPDATE jobs SET taken = 1 WHERE id = 1; SAVEPOINT s")?;
    a.simple("UPDATE jobs SET taken = 1 WHERE id = 2; SELECT pg_advisory_xact_lock(1)")?;
    refused(&mut a, "SELECT 1/0")?;
    assert_eq!(free_jobs(&mut b, "UPDATE")?, "2 3 4 5");
    assert_eq!(value(&mut b, "SELECT pg_try_advisory_xact_lock(1)")?, "t");
    a.simple("ROLLBACK TO s; RELEASE s; LOCK TABLE jobs")?;
    refused(&mut a, "SELECT 1/0")?;
    assert_eq!(free_jobs(&mut b, "UPDATE")?, "1 2 3 4 5");
    b.simple("ALTER TABLE jobs ADD COLUMN note text")?;
    assert_eq!(refused(&mut a, "SELECT * FROM missing")?, "25P02");
    assert_eq!(a.simple("COMMIT")?.tag, "ROLLBACK");
    assert_eq!(value(&mut b, "SELECT sum(taken) FROM jobs")?, "0");
    Ok(())
}

#[test]
fn skip_locked_rechecks_a_changed_row_that_is_free() -> Result<()> {
    let server = CortexServer::start(1)?;
    let (mut a, mut b) = (server.connect()?, server.connect()?);
    a.simple(JOBS)?;
    a.set_read_timeout(WAIT)?;
    // The advisory lock stops the query between its snapshot and its row locks.
    b.simple("SELECT pg_advisory_lock(3)")?;
    a.send_query(
        "SELECT id, taken, pg_advisory_xact_lock_shared(id / id * 3) FROM jobs
         WHERE id <= 4 AND taken < 2 ORDER BY id FOR UPDATE SKIP LOCKED",
    )?;
    await_waiters(&mut b, 3, 1)?;
    b.simple("UPDATE jobs SET taken = id WHERE id <= 2; DELETE FROM jobs WHERE id = 3")?;
    b.simple("SELECT pg_advisory_unlock(3)")?;
    let rows = a.answer()?.text();
    let found: Vec<_> = rows.iter().flat_map(|row| &row[..2]).flatten().collect();
    assert_eq!(found, ["1", "1", "4", "0"]);
    Ok(())
}

#[test]
fn advisory_locks_of_two_databases_do_not_conflict() -> Result<()> {
    let server = CortexServer::start(1)?;
    let mut first = server.connect()?;
    first.simple("CREATE DATABASE other")?;
    let other = Target { database: "other".to_owned(), ..server.target.clone() };
    let (mut a, mut b) = (Client::connect(&other)?, Client::connect(&other)?);
    let lock = "SELECT pg_try_advisory_lock(5)";
    assert_eq!(value(&mut first, lock)?, "t");
    assert_eq!(value(&mut a, lock)?, "t");
    assert_eq!(value(&mut b, lock)?, "f");
    let databases = "SELECT datname FROM pg_locks JOIN pg_database d ON d.oid = database
        WHERE locktype = 'advisory' ORDER BY 1";
    assert_eq!(value(&mut b, databases)?, "other postgres");
    assert_eq!(value(&mut a, "SELECT pg_advisory_unlock(5)")?, "t");
    assert_eq!(value(&mut b, lock)?, "t");
    Ok(())
}

#[test]
fn lock_table_waits_for_a_transaction_that_has_read_the_table() -> Result<()> {
    let server = CortexServer::start(1)?;
    let (mut a, mut b) = (server.connect()?, server.connect()?);
    a.simple(JOBS)?;
    a.simple("BEGIN; SELECT count(*) FROM jobs")?;
    b.simple("SET lock_timeout = '100ms'")?;
    b.simple("LOCK TABLE jobs IN EXCLUSIVE MODE; COMMIT")?;
    assert_eq!(refused(&mut b, "LOCK TABLE jobs; COMMIT")?, "55P03");
    a.simple("COMMIT")?;
    b.simple("LOCK TABLE jobs; COMMIT")?;
    Ok(())
}

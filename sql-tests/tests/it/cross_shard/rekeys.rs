//! Statements meet a transaction that changes the shard key of a row.

use std::{
    thread,
    time::{Duration, Instant},
};

use anyhow::{Context, Result, ensure};
use cortex_sql_tests::{Client, ClusterServer, cluster::Node, patience::await_value};

use super::races::{IS_WAITING, SCHEMA, code, start};
use crate::locks::value;

/// Cycles the first row of `parents` through the tenants below 10.
const MOVE: &str = "UPDATE parents SET tenant = coalesce(nullif(tenant + 1, 10), 0) WHERE id = 1";
const MOVE_INTERVAL: Duration = Duration::from_millis(20);

/// Runs `work` on each client, while the first row of `parents` keeps changing its tenant.
fn beside_mover<const N: usize>(
    mover: &mut Client,
    clients: [&mut Client; N],
    work: impl Fn(&mut Client) -> Result<()> + Sync,
) -> Result<()> {
    beside_paced_mover(mover, clients, || MOVE_INTERVAL, work)
}

/// Like `beside_mover`, but `interval` returns the pause after each move.
fn beside_paced_mover<const N: usize>(
    mover: &mut Client,
    clients: [&mut Client; N],
    interval: impl Fn() -> Duration,
    work: impl Fn(&mut Client) -> Result<()> + Sync,
) -> Result<()> {
    thread::scope(|scope| {
        let workers = clients.map(|client| scope.spawn(|| work(client)));
        while !workers.iter().all(|it| it.is_finished()) {
            mover.simple(MOVE)?;
            thread::sleep(interval());
        }
        workers.into_iter().try_for_each(|it| it.join().ok().context("the thread panicked")?)
    })
}

/// Each returns 1 while the first row of `parents` changes its shard key.
const BESIDE_REKEYS: [&str; 12] = [
    "SELECT id FROM parents WHERE id = 1",
    "UPDATE parents SET id = id WHERE id = 1 RETURNING id",
    "SELECT count(*) FROM parents WHERE id + 0 = 1",
    "SELECT id FROM parents WHERE id + 0 = 1 FOR SHARE",
    "WITH u AS (UPDATE parents SET id = id WHERE id < 2 RETURNING id) SELECT count(*) FROM u",
    "SELECT stable_count()",
    "SELECT min(stable_count()) FROM shared WHERE id < 3",
    "SELECT volatile_count()",
    "SELECT copied_count()",
    "SELECT assigned_count()",
    "SELECT sum(tenant_count(g)) FROM generate_series(0, 9) g",
    "SELECT id FROM parents WHERE id + 0 = ANY (ARRAY(SELECT 1 FROM pg_sleep(0.2)))",
];

#[test]
fn statement_finds_a_row_that_changes_shards_once() -> Result<()> {
    let (_cluster, [mut mover, mut other, mut same]) = start()?;
    for volatility in ["stable", "volatile"] {
        mover.simple(&format!(
            "CREATE FUNCTION {volatility}_count() RETURNS int {volatility} LANGUAGE plpgsql AS $$ BEGIN
                RETURN (SELECT count(*) FROM parents WHERE id < 2);
                EXCEPTION WHEN others THEN RETURN -1; END $$"
        ))?;
    }
    mover.simple(
        "CREATE FUNCTION copied_count() RETURNS int LANGUAGE plpgsql AS $$ BEGIN
            CREATE TEMP TABLE copied ON COMMIT DROP AS SELECT id FROM parents WHERE id < 2;
            RETURN (SELECT count(*) FROM copied); END $$;
         CREATE FUNCTION assigned_count() RETURNS int LANGUAGE plpgsql AS $$
            DECLARE n int := stable_count(); BEGIN RETURN n; END $$;
         CREATE FUNCTION tenant_count(int) RETURNS bigint STABLE LANGUAGE sql
            AS 'SELECT count(*) FROM parents WHERE tenant = $1 AND id + 0 = 1'",
    )?;
    let read = |client: &mut Client| {
        for sql in BESIDE_REKEYS.repeat(5) {
            let found = value(client, sql).context(sql)?;
            ensure!(found == "1", "{sql} returns {found:?}");
        }
        Ok(())
    };
    beside_mover(&mut mover, [&mut other, &mut same], read)
}

#[test]
fn statement_keeps_no_lock_on_a_row_that_has_left() -> Result<()> {
    let (_cluster, [mut mover, mut locker, _]) = start()?;
    mover.simple("CREATE TABLE t (id int PRIMARY KEY, v int); SET lock_timeout = '10s'")?;
    for sql in [
        "SELECT id FROM t FOR UPDATE",
        "UPDATE t SET v = 1 WHERE id = 1",
        "DELETE FROM t WHERE id = 1",
        "UPDATE t SET v = 1 FROM (VALUES (1)) s (n) WHERE id = n",
        "DELETE FROM t USING (VALUES (1)) s (n) WHERE id = n",
        "MERGE INTO t USING (SELECT 1 AS n) s ON id = n WHEN MATCHED THEN UPDATE SET v = 1",
    ] {
        mover.simple("DELETE FROM t; INSERT INTO t VALUES (1)")?;
        mover.simple("BEGIN; UPDATE t SET id = 2")?;
        locker.send_query(&format!("BEGIN; {sql}"))?;
        await_value(&mut mover, IS_WAITING, "t")?;
        mover.simple("COMMIT")?;
        locker.answer()?;
        ensure!(value(&mut mover, "INSERT INTO t VALUES (1) RETURNING id").context(sql)? == "1");
        locker.simple("ROLLBACK")?;
    }
    Ok(())
}

#[test]
fn writers_of_a_key_meet_its_row_while_it_changes_shards() -> Result<()> {
    let (_cluster, [mut mover, mut other, mut observer]) = start()?;
    mover.simple("ALTER TABLE parents ADD code int; UPDATE parents SET code = id")?;
    mover.simple("CREATE UNIQUE INDEX ON parents (code)")?;
    let writes = [
        ("INSERT INTO parents VALUES (1, 1, 1) ON CONFLICT (id) DO NOTHING", "0"),
        ("INSERT INTO parents VALUES (1, 1, 1) ON CONFLICT (id) DO UPDATE SET code = 1", "1"),
        ("UPDATE parents SET code = 1 FROM (VALUES (1)) s (n) WHERE id = n", "1"),
        ("INSERT INTO parents VALUES (1, 5)", "23505"),
    ];
    let outcome = |client: &mut Client| match client.answer() {
        Ok(reply) => reply.n_rows().to_string(),
        Err(error) => error.code().unwrap_or("lost").to_owned(),
    };
    // Each write is certain to meet a move here, from each tenant to the next.
    for (sql, expected) in writes {
        for _ in 0..10 {
            mover.simple(&format!("BEGIN; {MOVE}"))?;
            other.send_query(sql)?;
            await_value(&mut observer, IS_WAITING, "t").context(sql)?;
            mover.simple("COMMIT")?;
            let found = outcome(&mut other);
            ensure!(found == expected, "{sql}: {found:?}");
        }
    }
    // The speed of the machine decides who wins a race. So the mover slows down until the write ends.
    let begun = parking_lot::Mutex::new(Instant::now());
    let interval = || MOVE_INTERVAL.max(begun.lock().elapsed() / 2);
    beside_paced_mover(&mut mover, [&mut other], interval, |client| {
        for (sql, expected) in writes.repeat(15) {
            *begun.lock() = Instant::now();
            client.send_query(sql)?;
            let found = outcome(client);
            ensure!(found == expected, "{sql}: {found:?}");
        }
        Ok(())
    })
}

#[test]
fn slow_statement_needs_few_attempts_beside_shard_key_changes() -> Result<()> {
    // One attempt for each further 20 ms of a pause would be 25.
    const ATTEMPTS_MAX: u32 = 8;
    const IS_SECOND: &str =
        "id + 0 = ANY (ARRAY(SELECT 2 + 0 * nextval('attempts') FROM pg_sleep(0.5)))";
    let (_cluster, [mut mover, mut other, _]) = start()?;
    mover.simple("CREATE SEQUENCE attempts")?;
    beside_mover(&mut mover, [&mut other], |client| {
        for sql in [
            "UPDATE parents SET id = id WHERE $ RETURNING id",
            "SELECT id FROM parents WHERE $ FOR UPDATE",
            "INSERT INTO children SELECT id FROM parents WHERE $ RETURNING owner",
            "WITH d AS (DELETE FROM parents WHERE $ RETURNING id) SELECT id FROM d",
        ] {
            client.simple("SELECT setval('attempts', 1, false)")?;
            ensure!(value(client, &sql.replace('$', IS_SECOND)).context(sql)? == "2", "{sql}");
            let n_attempts: u32 = value(client, "SELECT last_value FROM attempts")?.parse()?;
            ensure!(n_attempts <= ATTEMPTS_MAX, "{sql} took {n_attempts} attempts");
        }
        Ok(())
    })
}

#[test]
fn slow_write_of_a_row_that_never_rests_fails_with_40001() -> Result<()> {
    // With the longer interval, few attempts meet a commit in progress.
    [MOVE_INTERVAL, Duration::from_secs(1)].into_iter().try_for_each(|interval| {
        let (_cluster, [mut mover, mut other, _]) = start()?;
        // An attempt could lock a row that returns to a tenant, and the next one would succeed.
        mover.simple("UPDATE parents SET tenant = 10 WHERE id = 1")?;
        beside_paced_mover(
            &mut mover,
            [&mut other],
            || interval,
            |client| {
                client.simple("SET statement_timeout = '2min'")?;
                let sql =
                    "DELETE FROM parents WHERE id + 0 = ANY (ARRAY(SELECT 1 FROM pg_sleep(4)))";
                let found = code(client, sql);
                ensure!(found == "40001", "{interval:?}: {found:?}");
                Ok(())
            },
        )
    })
}

#[test]
fn followers_show_a_row_that_changes_shards_once() -> Result<()> {
    let mut cluster = ClusterServer::start(3, 1)?;
    let (mut mover, mut reader) = (cluster.connect(1)?, cluster.connect(1)?);
    mover.simple(&format!("{SCHEMA}; INSERT INTO parents VALUES (1, 1)"))?;
    for shard in 1..=3 {
        cluster.add_replica(shard)?;
        let equal = format!("SELECT count(*) FROM cortex.verify_replicas({shard}) WHERE is_equal");
        await_value(&mut mover, &equal, "2")?;
    }
    cluster.add_standby()?;
    let mut standby = cluster.connect(2)?;
    reader.simple("SET cortex.read_from = 'replica'")?;
    let reads = [
        "SELECT count(*) FROM parents",
        "SELECT count(*) FROM parents WHERE id = 1",
        "BEGIN ISOLATION LEVEL REPEATABLE READ; SELECT count(*) FROM parents",
    ];
    beside_mover(&mut mover, [&mut reader, &mut standby], |client| {
        for sql in reads.repeat(60) {
            let found = value(client, sql).context(sql)?;
            ensure!(found == "1", "{sql} returns {found:?}");
            client.simple("ROLLBACK")?;
        }
        Ok(())
    })?;
    // The standby outlives the leaders.
    (1..=3).try_for_each(|shard| cluster.kill(Node::Shard(shard)))?;
    await_value(&mut standby, reads[0], "1")
}

#[test]
fn cursor_without_locks_follows_a_row_to_another_tenant() -> Result<()> {
    let (_cluster, [mut mover, mut other, _]) = start()?;
    for id in 1..=4 {
        other.simple(&format!(
            "BEGIN; DECLARE c CURSOR FOR SELECT * FROM parents WHERE id = {id}"
        ))?;
        other.simple("FETCH c")?;
        mover.simple(&format!("UPDATE parents SET tenant = {id} + 1 WHERE id = {id}"))?;
        let deleted = value(&mut other, "DELETE FROM parents WHERE CURRENT OF c RETURNING tenant")?;
        ensure!(deleted == (id + 1).to_string(), "row {id}: {deleted:?}");
        other.simple("COMMIT")?;
    }
    Ok(())
}

#[test]
fn cursor_without_locks_writes_no_other_row_with_its_key() -> Result<()> {
    const REPLACE: &str = "DELETE FROM notes WHERE id = 1; INSERT INTO notes VALUES (1, 1, 0)";
    let (_cluster, [mut writer, mut reader, _]) = start()?;
    for placement in ["hash(id)", "hash(tenant)", "reference"] {
        writer.simple(&format!(
            "DROP TABLE IF EXISTS notes;
             CREATE TABLE notes (id int PRIMARY KEY, tenant int, n int) WITH (shard_by = '{placement}')"
        ))?;
        for (change, expected) in [
            ("UPDATE notes SET n = 5", "1"),
            ("UPDATE notes SET tenant = 2", "1"),
            ("DELETE FROM notes WHERE id = 2", "1"),
            (
                &format!(
                    "BEGIN; SAVEPOINT s; {REPLACE}; ROLLBACK TO s; UPDATE notes SET n = 5; END"
                ),
                "1",
            ),
            (
                "INSERT INTO notes SELECT g, 1 FROM generate_series(3, 300) g; DELETE FROM notes WHERE id > 1",
                "1",
            ),
            ("DELETE FROM notes", "0"),
            (REPLACE, "40001"),
            ("DELETE FROM notes WHERE id = 1; INSERT INTO notes VALUES (1, 3, 0)", "40001"),
            (&format!("UPDATE notes SET tenant = 2 WHERE id = 1; COMMIT; {REPLACE}"), "40001"),
            ("UPDATE notes SET id = 7 WHERE id = 1", "40001"),
            ("UPDATE notes SET id = 7, tenant = 3 WHERE id = 1", "40001"),
        ] {
            writer.simple("DELETE FROM notes")?;
            writer.simple("INSERT INTO notes VALUES (1, 1, 0), (2, 1, 0)")?;
            reader
                .simple("BEGIN; DECLARE c CURSOR FOR SELECT * FROM notes WHERE id = 1; FETCH c")?;
            writer.simple(change)?;
            let found = match reader.simple("UPDATE notes SET n = -1 WHERE CURRENT OF c") {
                Ok(_) => value(&mut reader, "SELECT count(*) FROM notes WHERE n = -1")?,
                Err(error) => error.code().unwrap_or_default().to_owned(),
            };
            ensure!(found == expected, "{placement}, {change}: {found}");
            reader.simple("ROLLBACK")?;
        }
    }
    Ok(())
}

#[test]
fn cursor_that_locks_at_each_fetch_neither_loses_nor_repeats_a_row() -> Result<()> {
    let (_cluster, [mut writer, mut reader, _]) = start()?;
    writer.simple("CREATE SEQUENCE fetches")?;
    reader.simple(
        "BEGIN; DECLARE c CURSOR FOR SELECT g FROM parents p, generate_series(1, 3) g
         WHERE id = 1 ORDER BY g FOR KEY SHARE OF p SKIP LOCKED; FETCH 2 c",
    )?;
    writer.simple("UPDATE parents SET tenant = tenant WHERE id = 1")?;
    ensure!(reader.simple("FETCH ALL c")?.text() == [[Some("3".to_owned())]]);
    reader.simple(
        "DECLARE d CURSOR FOR SELECT nextval('fetches') FROM parents WHERE id = 2 FOR UPDATE",
    )?;
    writer.simple("UPDATE parents SET tenant = 3 WHERE id = 2")?;
    let error = reader.simple("FETCH d").err();
    ensure!(error.as_ref().and_then(|it| it.code()) == Some("40001"), "{error:?}");
    Ok(())
}

#[test]
fn snapshot_finds_a_global_key_in_the_tenant_that_it_had() -> Result<()> {
    const TENANTS: &str = "SELECT string_agg(id || ':' || tenant, ' ' ORDER BY id) FROM parents \
                           WHERE id IN (1, 2, 3, 4, 5, 6, -1, -2, -3)";
    let (_cluster, [mut mover, mut other, _]) = start()?;
    let before = value(&mut other, TENANTS)?;
    other.simple("BEGIN ISOLATION LEVEL REPEATABLE READ; SELECT count(*) FROM parents")?;
    for id in 1..=3 {
        mover.simple(&format!("UPDATE parents SET tenant = 1 + id WHERE id = {id}"))?;
        mover.simple(&format!("INSERT INTO parents VALUES (-{id}, {id})"))?;
    }
    mover.simple("DELETE FROM parents WHERE id IN (4, 5)")?;
    mover.simple("VACUUM parents")?;
    ensure!(value(&mut other, TENANTS)? == before);
    Ok(())
}

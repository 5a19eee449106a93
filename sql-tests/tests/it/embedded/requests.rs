//! Counts the shard requests of analytic statements. Each shard gets one request where that
//! suffices, all requests are concurrent, and repeated visits to a shard share one snapshot.
//!
//! An extra request does not change results, but costs every query a network round trip.

use anyhow::{Context, Result, ensure};
use cortex_sql_tests::client::Client;

use super::Database;

const SHARDS: u32 = 4;

fn start() -> Result<(Database, Client)> {
    let database = Database::start(SHARDS)?;
    let mut client = database.connect()?;
    for sql in [
        "CREATE TABLE t (id int, k int, v int, PRIMARY KEY (id)) WITH (shard_by = 'hash(id)')",
        "CREATE TABLE u (id int PRIMARY KEY, w int) WITH (shard_by = 'hash(id)', colocate_with = 't')",
        "CREATE TABLE r (id int PRIMARY KEY, name text) WITH (shard_by = 'reference')",
        "INSERT INTO t SELECT g, g % 7, g % 10 FROM generate_series(1, 400) g",
        "INSERT INTO u SELECT g, g % 5 FROM generate_series(1, 400) g",
        "INSERT INTO r SELECT g, 'name ' || g FROM generate_series(0, 9) g",
        "SET statement_timeout = '20s'",
        "SET cortex.row_executor = off",
    ] {
        client.simple(sql).context(sql)?;
    }
    Ok((database, client))
}

/// A statement, and the requests that it is made of.
type Expected = (&'static str, &'static [(&'static str, u64)]);

const ALL: u64 = SHARDS as u64;

const STATEMENTS: &[Expected] = &[
    ("SELECT v, count(*) FROM t GROUP BY v", &[("execute", ALL)]),
    ("SELECT k FROM t ORDER BY v, k LIMIT 3", &[("execute", ALL)]),
    ("SELECT count(DISTINCT v) FROM t WHERE k > 1", &[("execute", ALL)]),
    ("SELECT v, sum(k) OVER (ORDER BY id) FROM t", &[("execute", ALL)]),
    ("SELECT count(*) FROM t WHERE id = 5", &[("execute", 1)]),
    ("SELECT count(*) FROM t WHERE id = 5 AND v IN (1, 2, 5)", &[("execute", 1)]),
    // Joins ask how many rows there are.
    ("SELECT count(*) FROM t JOIN u USING (id)", &[("execute", ALL), ("storage_stats", 2 * ALL)]),
    ("SELECT count(*) FROM t JOIN u USING (id) WHERE t.id = 5", &[("execute", 1)]),
    // Twice on each shard: one snapshot for both.
    (
        "SELECT v FROM t WHERE k = 1 UNION ALL SELECT w FROM u WHERE w = 1",
        &[("execute", 2 * ALL), ("open_snapshot", ALL)],
    ),
    (
        "SELECT count(*) FROM t WHERE v > (SELECT avg(v) FROM t)",
        &[("execute", 2 * ALL), ("open_snapshot", ALL)],
    ),
    ("SELECT 1", &[]),
];

#[test]
fn a_statement_asks_each_shard_as_little_as_it_can() -> Result<()> {
    let (database, mut client) = start()?;
    for (sql, expected) in STATEMENTS {
        database.faults.asked();
        client.simple(sql).context(*sql)?;
        let asked: Vec<_> = database.faults.asked().into_iter().collect();
        ensure!(asked == *expected, "{sql}: {asked:?}");
    }
    // A transaction that has written makes the same requests and sees its own writes.
    client.simple("BEGIN")?;
    client.simple("UPDATE t SET v = 100 WHERE k = 3")?;
    database.faults.asked();
    let rows = client.simple("SELECT count(*) FROM t WHERE v = 100")?.text();
    ensure!(rows[0][0].as_deref() == Some("57"), "{rows:?}");
    let asked: Vec<_> = database.faults.asked().into_iter().collect();
    ensure!(asked == [("execute", ALL)], "{asked:?}");
    client.simple("ROLLBACK")?;
    Ok(())
}

#[test]
fn row_executor_opens_a_snapshot_only_for_several_requests_to_a_shard() -> Result<()> {
    let (database, mut client) = start()?;
    client.simple("RESET cortex.row_executor; CREATE INDEX ON t (v)")?;
    let statements: [Expected; 5] = [
        ("SELECT count(*) FROM t WHERE id = 5", &[("get", 1)]),
        ("SELECT k FROM t WHERE v = 5", &[("scan_rows", ALL)]),
        ("SELECT id FROM t ORDER BY v LIMIT 1", &[("scan_rows", ALL)]),
        // The first attempt finds that it has to fetch the row after the merge.
        (
            "SELECT k FROM t ORDER BY v LIMIT 1",
            &[("get", 1), ("open_snapshot", ALL), ("scan_rows", 2 * ALL)],
        ),
        ("SELECT w FROM t JOIN u USING (id) WHERE id = 5", &[("get", 2), ("open_snapshot", 1)]),
    ];
    for (sql, expected) in statements {
        database.faults.asked();
        client.simple(sql).context(sql)?;
        let asked: Vec<_> = database.faults.asked().into_iter().collect();
        ensure!(asked == expected, "{sql}: {asked:?}");
    }
    Ok(())
}

#[test]
fn row_executor_sends_a_plan_to_remote_shards_in_one_request() -> Result<()> {
    let (database, mut client) = start()?;
    client.simple(
        "CREATE TABLE h (id int PRIMARY KEY, parent int); CREATE INDEX ON h (parent); \
         INSERT INTO h SELECT g, g / 3 FROM generate_series(1, 900) g",
    )?;
    database.faults.are_remote.store(true, std::sync::atomic::Ordering::SeqCst);
    // Each statement with its number of programs, and whether the gateway reads rows itself.
    let statements = [
        ("SELECT w FROM t JOIN u USING (id) WHERE id = 5", 1, false),
        ("SELECT name FROM t JOIN r ON r.id = t.v WHERE t.id = 6", 1, false),
        (
            "SELECT (SELECT sum(c.id) FROM h c WHERE c.parent = h.id) FROM h WHERE parent = 7",
            1,
            false,
        ),
        ("SELECT min(parent), max(id) FROM h", 1, false),
        ("SELECT w FROM t JOIN u USING (id) WHERE t.id BETWEEN 1 AND 40", ALL, false),
        ("SELECT count(w) FROM t JOIN u USING (id) WHERE t.id BETWEEN 1 AND 40", ALL, false),
        // The values of several shards have to be compared.
        ("SELECT count(DISTINCT w) FROM t JOIN u USING (id) WHERE t.id BETWEEN 1 AND 40", 0, true),
        // The join is not co-located, so the shards decline.
        ("SELECT w FROM t JOIN u ON u.id = t.id + 50 WHERE t.id BETWEEN 1 AND 20", ALL, true),
        // Only the gateway knows the session's time zone.
        ("SELECT to_timestamp(w)::date FROM t JOIN u USING (id) WHERE id = 5", 0, true),
    ];
    for setup in ["BEGIN", "BEGIN; UPDATE u SET w = 9 WHERE id < 9; DELETE FROM h WHERE id = 900"] {
        client.simple(setup)?;
        for (sql, n_programs, reads_rows) in statements {
            let mut expected = client.simple(sql).context(sql)?.text();
            client.simple("SET cortex.row_executor = auto")?;
            database.faults.asked();
            let mut found = client.simple(sql).context(sql)?.text();
            let asked = database.faults.asked();
            client.simple("SET cortex.row_executor = off")?;
            expected.sort();
            found.sort();
            ensure!(found == expected && !found.is_empty(), "{sql}: {found:?}");
            let programs = asked.get("run_program").copied().unwrap_or(0);
            let has_others = asked.keys().any(|name| *name != "run_program");
            // A plan that was declined a moment ago may be skipped.
            let is_skipped = reads_rows && programs == 0;
            ensure!(programs == n_programs || is_skipped, "{sql}: {asked:?}");
            ensure!(has_others == reads_rows, "{sql}: {asked:?}");
        }
        client.simple("ROLLBACK")?;
    }
    Ok(())
}

#[test]
fn shards_are_opened_all_at_a_time() -> Result<()> {
    let (database, mut client) = start()?;
    for sql in [
        "SELECT v, count(*) FROM t GROUP BY v",
        "SELECT v FROM t ORDER BY v LIMIT 5",
        "SELECT v FROM t WHERE k = 1 UNION ALL SELECT w FROM u WHERE w = 1",
        "SELECT count(*) FROM t WHERE v > (SELECT avg(v) FROM t)",
        "INSERT INTO u SELECT id + 1000, v FROM t WHERE k = 2",
        "EXPLAIN ANALYZE SELECT sum(v) FROM t",
        "SET cortex.partial_reads = 'allow'",
        "SELECT v, count(*) FROM t GROUP BY v",
    ] {
        if !sql.starts_with("SET") {
            database.faults.expect_together(ALL);
        }
        client.simple(sql).with_context(|| format!("{sql}: one after the other"))?;
    }
    Ok(())
}

#[test]
fn an_insert_does_not_meet_its_own_rows() -> Result<()> {
    let (_database, mut client) = start()?;
    client.simple("SET cortex.batch_rows = 16")?;
    for round in 0..4 {
        let before = 400 << round;
        let sql = format!("INSERT INTO t SELECT id + {before}, k, v FROM t");
        let reply = client.simple(&sql)?;
        ensure!(reply.tag == format!("INSERT 0 {before}"), "{}", reply.tag);
    }
    Ok(())
}

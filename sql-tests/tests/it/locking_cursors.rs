//! Locking cursors beside another session, and portals. `slt/pg_compat/current_of.slt` has the
//! rest.

use anyhow::{Result, ensure};
use cortex_sql_tests::{CortexServer, patience::await_value};

use crate::locks::value;

pub(crate) const TABLE: &str =
    "CREATE TABLE t (id int PRIMARY KEY, v int) WITH (shard_by = 'hash(id)');
    INSERT INTO t SELECT n, n FROM generate_series(1, 6) n";

#[test]
fn subquery_takes_current_rows_in_place_of_deleted_ones_and_locks_joined_rows() -> Result<()> {
    let server = CortexServer::start(2)?;
    let (mut own, mut other) = (server.connect()?, server.connect()?);
    own.simple(TABLE)?;
    own.simple("BEGIN; DECLARE c CURSOR FOR SELECT sum(v) FROM (SELECT v FROM t ORDER BY id LIMIT 2 FOR UPDATE) s")?;
    other.simple("UPDATE t SET v = 30 WHERE id = 3")?;
    own.simple("DELETE FROM t WHERE id = 1")?;
    await_value(&mut own, "FETCH c", "32")?;
    own.simple("DECLARE d CURSOR FOR SELECT * FROM (SELECT * FROM t FOR UPDATE) s WHERE id IN (SELECT min(v) FROM t)")?;
    ensure!(other.simple("SELECT id FROM t FOR UPDATE SKIP LOCKED")?.rows.is_empty());
    Ok(())
}

#[test]
fn outer_lock_applies_below_the_limit_and_the_locks_of_a_subquery() -> Result<()> {
    let server = CortexServer::start(2)?;
    let (mut own, mut other) = (server.connect()?, server.connect()?);
    own.simple(TABLE)?;
    own.simple("CREATE VIEW head AS SELECT id FROM t ORDER BY id LIMIT 1")?;
    other.simple("BEGIN; SELECT FROM t WHERE id = 1 FOR SHARE")?;
    for from in [
        "head s",
        "((SELECT id FROM t WHERE id < 3)) s",
        "((SELECT id FROM t ORDER BY id) LIMIT 1) s",
        "((SELECT id FROM t ORDER BY id LIMIT 1) ORDER BY id) s",
        "(SELECT * FROM head) s",
        "(SELECT id FROM t ORDER BY id LIMIT 1) s JOIN t USING (id)",
        "(SELECT id FROM t WHERE id < 3 FOR SHARE) s",
        "(VALUES (0)) a(n), LATERAL (SELECT id FROM t WHERE id > n ORDER BY id LIMIT 1) s",
        "t s WHERE id < 3 FOR SHARE",
        "(SELECT id FROM t ORDER BY id FETCH FIRST ROW WITH TIES) s",
        "(SELECT id FROM t ORDER BY id LIMIT (SELECT min(v) FROM t)) s",
        "(SELECT id FROM t LIMIT (SELECT 9)) s ORDER BY id LIMIT 1",
        "(VALUES (0), (4)) a(n), LATERAL (SELECT id FROM t WHERE id > n ORDER BY id LIMIT 1) s ORDER BY n LIMIT 1",
    ] {
        await_value(&mut own, &format!("SELECT id FROM {from} FOR UPDATE OF s SKIP LOCKED"), "2")?;
    }
    own.simple(
        "BEGIN; DECLARE c CURSOR FOR SELECT v FROM (SELECT * FROM t ORDER BY id LIMIT (SELECT 3)) s
         ORDER BY -id FOR UPDATE SKIP LOCKED",
    )?;
    ensure!(value(&mut own, "FETCH c")? == "4");
    ensure!(value(&mut own, "DELETE FROM t WHERE CURRENT OF c RETURNING id")? == "4");
    own.simple("DELETE FROM t WHERE id = 3")?;
    ensure!(value(&mut own, "FETCH c")? == "2");
    Ok(())
}

#[test]
fn outer_limit_bounds_the_locks_of_a_subquery() -> Result<()> {
    let server = CortexServer::start(2)?;
    let (mut own, mut other) = (server.connect()?, server.connect()?);
    own.simple(TABLE)?;
    own.simple(
        "PREPARE p(int, int) AS SELECT * FROM (SELECT id FROM t LIMIT $1) s LIMIT $2 FOR UPDATE;
         CREATE FUNCTION two() RETURNS int STABLE LANGUAGE plpgsql
             AS 'BEGIN RETURN (SELECT count(*) / 3 FROM t); END'",
    )?;
    for sql in [
        "SELECT (SELECT max(id) FROM t WHERE v = s.id) FROM (SELECT id FROM t ORDER BY id FOR UPDATE) s LIMIT 2",
        "SELECT * FROM (SELECT id FROM t ORDER BY id LIMIT 5) s LIMIT 2 FOR UPDATE SKIP LOCKED",
        "SELECT * FROM (SELECT id FROM t OFFSET 0) s LIMIT 2 FOR UPDATE",
        "(SELECT id FROM t) ORDER BY id LIMIT 2 FOR UPDATE OF t",
        "SELECT FROM generate_series(1, 6) n, LATERAL (SELECT id FROM t WHERE id = n LIMIT 1) s LIMIT 2 FOR UPDATE OF s SKIP LOCKED",
        "SELECT 1 FROM (SELECT FROM t WHERE id < 3) s FOR UPDATE",
        "SELECT n FROM generate_series(1, 2) n, LATERAL (SELECT FROM t WHERE id = n) s FOR UPDATE OF s",
        "SELECT FROM generate_series(1, 6) n, LATERAL (SELECT FROM t WHERE id = n LIMIT 1) s LIMIT 2 FOR UPDATE OF s SKIP LOCKED",
        "SELECT FROM ((SELECT id FROM t ORDER BY id LIMIT 2) ORDER BY id) s, (SELECT) o FOR UPDATE",
        "(SELECT id FROM t ORDER BY id / 3 FETCH FIRST ROW WITH TIES) FOR UPDATE",
        "(SELECT id FROM t LIMIT (SELECT 2)) FOR UPDATE SKIP LOCKED",
        "SELECT * FROM (SELECT * FROM t) s LIMIT two() FOR UPDATE SKIP LOCKED",
        "SELECT * FROM (SELECT * FROM t) s OFFSET two() - 2 LIMIT 2 FOR UPDATE",
        "DECLARE c CURSOR FOR SELECT * FROM t LIMIT two() FOR UPDATE; FETCH ALL c",
        "SELECT id FROM (t a JOIN (SELECT id - 1 AS id FROM t) b USING (id)) j, (VALUES (1), (2)) v WHERE id = 1 FOR UPDATE",
        "SELECT * FROM (VALUES (0), (1), (1)) a(n), LATERAL (SELECT v FROM t WHERE v % 3 = n OFFSET 1 FOR UPDATE) s WHERE n = 1",
        "SELECT * FROM t a, LATERAL (SELECT id FROM t WHERE id = a.v LIMIT 1 FOR UPDATE) s WHERE a.id < 3",
        "EXECUTE p(5, 2)",
        "EXECUTE p(NULL, 2)",
        "EXECUTE p(2, NULL)",
    ] {
        own.simple("BEGIN")?;
        ensure!(own.simple(sql)?.rows.len() == 2, "{sql}");
        ensure!(other.simple("SELECT id FROM t FOR UPDATE SKIP LOCKED")?.rows.len() == 4, "{sql}");
        own.simple("ROLLBACK")?;
    }
    own.simple("BEGIN; SELECT FROM (SELECT * FROM t) s ORDER BY id OFFSET 4 LIMIT 1 FOR UPDATE")?;
    own.simple("SELECT FROM (SELECT * FROM t) s OFFSET 6 LIMIT 0 FOR UPDATE")?;
    await_value(&mut other, "SELECT id FROM t FOR UPDATE SKIP LOCKED", "6")?;
    await_value(&mut other, "(SELECT count(*) FROM t) FOR UPDATE", "6")?;
    let refused = other.simple("SELECT * FROM (SELECT count(*) FROM t) s FOR UPDATE OF s");
    ensure!(format!("{:?}", refused.err()).contains("not allowed with aggregate functions"));
    let refused = other.simple("SELECT FROM (t a JOIN t b USING (id)) j, t a FOR UPDATE OF a");
    ensure!(format!("{:?}", refused.err()).contains("inside a join with an alias"));
    Ok(())
}

#[test]
fn calls_of_sorted_rows_end_at_the_last_row_read() -> Result<()> {
    let server = CortexServer::start(2)?;
    let mut own = server.connect()?;
    own.simple(&format!("{TABLE}; CREATE SEQUENCE s"))?;
    let rows = "SELECT id, nextval('s') FROM t ORDER BY id DESC";
    for sql in [
        format!("{rows} OFFSET 1 LIMIT 1 FOR UPDATE"),
        format!("SELECT * FROM ({rows}) r WHERE nextval > 1 LIMIT 1"),
        format!("DECLARE c CURSOR FOR {rows} OFFSET 1; FETCH c"),
    ] {
        own.simple("SELECT setval('s', 1, false)")?;
        ensure!(value(&mut own, &sql)? == "5 2", "{sql}");
        ensure!(value(&mut own, "SELECT currval('s')")? == "2", "{sql}");
    }
    Ok(())
}

#[test]
fn held_rows_do_not_count_for_the_limit_and_offset_of_a_subquery() -> Result<()> {
    let server = CortexServer::start(2)?;
    let (mut own, mut other) = (server.connect()?, server.connect()?);
    own.simple(TABLE)?;
    other.simple("BEGIN; SELECT FROM t WHERE id IN (1, 3) FOR UPDATE")?;
    let lateral = "(VALUES (0)) a(n), LATERAL (SELECT v FROM t WHERE id > n ORDER BY id";
    let plain = "(SELECT v FROM t ORDER BY id";
    for (from, rest, expected) in [
        (lateral, "OFFSET 1 LIMIT 2 @) s", "4 5"),
        (lateral, "OFFSET 1 LIMIT 2 + (random() / 4)::int @) s", "4 5"),
        (lateral, "OFFSET 2 @) s", "5 6"),
        (lateral, "OFFSET n + 3 LIMIT 9223372036854775807 @) s", "6"),
        (lateral, "OFFSET 1 LIMIT 0 @) s", ""),
        (lateral, "LIMIT 1 @) s WHERE v > 1", "2"),
        (lateral, "OFFSET 1 LIMIT 2) s @", "4 5"),
        (lateral, "OFFSET 1 LIMIT 1) s LIMIT 1 @", "4"),
        (lateral, "LIMIT 1) s WHERE v > 1 LIMIT 1 @", "2"),
        (plain, "OFFSET 1 FETCH FIRST 2 ROWS WITH TIES) s @", "4 5"),
        (plain, "FETCH FIRST ROW WITH TIES) s WHERE v > 1 @", "2"),
        (plain, "OFFSET (SELECT 3)) s @", "6"),
        (plain, "OFFSET 1 LIMIT (SELECT 1)) s @", "4"),
        (plain, "DESC OFFSET 1 LIMIT (SELECT 3)) s @", "5 4 2"),
        (plain, "LIMIT (SELECT 3)) s ORDER BY v DESC LIMIT 1 @", "5"),
    ] {
        let sql = format!("SELECT v FROM {from} {}", rest.replace('@', "FOR UPDATE SKIP LOCKED"));
        for level in ["READ COMMITTED", "REPEATABLE READ"] {
            own.simple(&format!("BEGIN ISOLATION LEVEL {level}"))?;
            let found = value(&mut own, &sql)?;
            ensure!(found == expected, "{level}: {sql}: {found}");
            own.simple("ROLLBACK")?;
        }
    }
    Ok(())
}

#[test]
fn subquery_skips_many_held_rows_in_few_runs() -> Result<()> {
    let server = CortexServer::start(2)?;
    let (mut own, mut other) = (server.connect()?, server.connect()?);
    own.simple(&format!(
        "{TABLE}; INSERT INTO t SELECT generate_series(7, 600); CREATE SEQUENCE runs"
    ))?;
    other.simple("BEGIN; SELECT FROM t WHERE id <= 500 FOR UPDATE")?;
    let sql = "SELECT id, nextval('runs') <= 5
        FROM (SELECT id FROM t ORDER BY id LIMIT (SELECT 1)) s FOR UPDATE SKIP LOCKED";
    own.simple("BEGIN ISOLATION LEVEL REPEATABLE READ")?;
    ensure!(value(&mut own, sql)? == "501 t");
    ensure!(other.simple("SELECT id FROM t FOR UPDATE SKIP LOCKED")?.rows.len() == 599);
    Ok(())
}

//! Statements that call functions while other sessions change their rows.

use anyhow::Result;

use super::{check, check_sharded};

const SETUP: &str = "
    z: CREATE TABLE t (id int PRIMARY KEY, v int); INSERT INTO t VALUES (1, 10), (2, 20)
    z: CREATE TABLE log (n int); CREATE SEQUENCE q
    z: CREATE FUNCTION put(k int) RETURNS int LANGUAGE sql AS 'INSERT INTO log VALUES (k) RETURNING n'
    z: CREATE FUNCTION total() RETURNS int STABLE LANGUAGE sql AS 'SELECT sum(v) FROM t'
    z: CREATE FUNCTION newest() RETURNS int LANGUAGE sql AS 'SELECT sum(v) FROM t'";

#[test]
fn a_stable_function_reads_the_snapshot_of_its_statement() -> Result<()> {
    check(
        SETUP,
        &["a: BEGIN; SELECT pg_advisory_xact_lock(1); UPDATE t SET v = v + 1
           b: SELECT pg_advisory_xact_lock(1) IS NULL, total(), newest() => waits
           a: COMMIT
           b: => f 30 32"],
    )
}

#[test]
fn a_stable_function_keeps_its_snapshot_of_all_shards_after_a_lock_wait() -> Result<()> {
    check_sharded(&format!(
        "{}
         a: BEGIN; UPDATE t SET v = 100 WHERE id = 1; INSERT INTO t SELECT generate_series(3, 20), 1
         b: INSERT INTO t VALUES (1) ON CONFLICT (id) DO UPDATE SET v = total() RETURNING v => waits
         a: COMMIT
         b: => 30",
        SETUP.replace("v int)", "v int) WITH (shard_by = 'hash(id)')")
    ))
}

/// PostgreSQL evaluates the changed row twice, and keeps the effects of both evaluations.
#[test]
fn a_repeated_statement_undoes_its_first_attempt() -> Result<()> {
    check(
        SETUP,
        &[
            "a: BEGIN; UPDATE t SET v = 21 WHERE id = 2
             b: SELECT put(v) FROM t ORDER BY id FOR UPDATE => waits
             a: COMMIT
             b: => 10, 21
             b: SELECT n FROM log ORDER BY n => 10, 21 | 10, 20, 21",
            "a: BEGIN; UPDATE t SET v = 21 WHERE id = 2
             b: UPDATE t SET v = v + 1 WHERE put(v) > 0 => waits
             a: COMMIT
             b: => UPDATE 2
             b: SELECT v FROM t ORDER BY id => 11, 22
             b: SELECT n FROM log ORDER BY n => 10, 21 | 10, 20, 21",
        ],
    )
}

#[test]
fn new_values_are_computed_under_the_lock_of_their_row() -> Result<()> {
    let scripts = [
        "UPDATE t SET v = nextval('q') WHERE id = 1",
        "INSERT INTO t VALUES (1, 0) ON CONFLICT (id) DO UPDATE SET v = nextval('q')",
    ]
    .map(|write| {
        format!(
            "a: BEGIN; UPDATE t SET v = 0 WHERE id = 1
             b: {write} RETURNING v > 100 => waits
             a: UPDATE t SET v = setval('q', 100) WHERE id = 1; COMMIT
             b: => t"
        )
    });
    check(SETUP, &scripts.each_ref().map(String::as_str))
}

#[test]
fn workers_on_advisory_locks_take_one_job_each() -> Result<()> {
    let take = "SELECT id FROM (SELECT id FROM t ORDER BY id OFFSET 0) jobs \
                WHERE pg_try_advisory_xact_lock(id) LIMIT 1";
    let script = format!("a: BEGIN\nb: BEGIN\na: {take} => 1\nb: {take} => 2");
    check(SETUP, &[&script])
}

#[test]
fn a_cascade_that_misses_a_newer_child_is_a_serialization_failure() -> Result<()> {
    check(
        SETUP,
        &["z: CREATE TABLE child (parent int REFERENCES t ON DELETE CASCADE)
           z: CREATE FUNCTION pass() RETURNS trigger LANGUAGE plpgsql AS 'BEGIN RETURN OLD; END'
           z: CREATE TRIGGER pass AFTER DELETE ON child FOR EACH ROW EXECUTE FUNCTION pass()
           a: BEGIN ISOLATION LEVEL REPEATABLE READ; SELECT count(*) FROM t
           b: INSERT INTO child VALUES (1)
           a: DELETE FROM t WHERE id = 1 => 40001"],
    )
}

#[test]
fn skip_locked_takes_only_the_rows_that_are_read() -> Result<()> {
    check(
        SETUP,
        &[
            "a: BEGIN; DECLARE c CURSOR FOR SELECT v FROM t ORDER BY id FOR UPDATE SKIP LOCKED
             a: FETCH c => 10
             b: SELECT id FROM t FOR UPDATE SKIP LOCKED => 2
             b: UPDATE t SET v = 21 WHERE id = 2
             a: FETCH c => 21
             a: DELETE FROM t WHERE CURRENT OF c
             a: COMMIT
             b: SELECT id FROM t => 1",
            "a: BEGIN; DECLARE c CURSOR FOR SELECT v FROM t ORDER BY id FOR UPDATE SKIP LOCKED
             a: SAVEPOINT s
             a: FETCH c => 10
             a: ROLLBACK TO s
             b: SELECT id FROM t ORDER BY id FOR UPDATE SKIP LOCKED => 1, 2
             b: INSERT INTO t VALUES (0, 0); UPDATE t SET v = 21 WHERE id = 2
             b: GRANT SELECT ON t TO PUBLIC
             b: REVOKE SELECT ON t FROM PUBLIC
             a: FETCH ALL c => 21
             a: COMMIT",
            "a: BEGIN; DECLARE c CURSOR FOR SELECT put(v) FROM t ORDER BY id FOR UPDATE SKIP LOCKED
             a: FETCH c => 10
             b: UPDATE t SET v = 21 WHERE id = 2
             a: FETCH c => 21
             a: COMMIT
             b: SELECT n FROM log ORDER BY n => 10, 20, 21",
            "a: BEGIN
             a: SELECT * FROM (SELECT id FROM t ORDER BY id FOR UPDATE SKIP LOCKED) j LIMIT 1 => 1
             b: SELECT id FROM t FOR UPDATE SKIP LOCKED => 2
             a: COMMIT",
        ],
    )
}

#[test]
fn an_upsert_checks_its_policy_on_the_stored_generated_value() -> Result<()> {
    check_sharded(
        "a: CREATE FUNCTION f(int) RETURNS int IMMUTABLE LANGUAGE sql AS 'SELECT $1 * 2'
         a: CREATE TABLE t (id int PRIMARY KEY, v int, g int GENERATED ALWAYS AS (f(v)) STORED)
         a: INSERT INTO t VALUES (1, 1); CREATE ROLE u; GRANT ALL ON t TO u
         a: ALTER TABLE t ENABLE ROW LEVEL SECURITY; CREATE POLICY p ON t USING (g = 3)
         a: CREATE OR REPLACE FUNCTION f(int) RETURNS int IMMUTABLE LANGUAGE sql AS 'SELECT $1 * 3'
         a: SET ROLE u
         a: INSERT INTO t VALUES (1, 1) ON CONFLICT (id) DO UPDATE SET v = (SELECT 1) => 42501",
    )
}

#[test]
fn a_statement_that_has_moved_a_cursor_is_not_repeated() -> Result<()> {
    check_sharded(&format!(
        "{SETUP}
         a: CREATE FUNCTION take(c refcursor, OUT k int) LANGUAGE plpgsql AS 'BEGIN FETCH c INTO k; END'
         a: BEGIN; DECLARE c CURSOR FOR SELECT generate_series(1, 9)
         b: BEGIN; UPDATE t SET v = 0 WHERE id = 1
         a: UPDATE t SET v = 1 WHERE id = 1 AND take('c') > 0 => waits
         b: COMMIT
         a: => 40001"
    ))
}

#[test]
fn key_share_repeats_no_call_after_a_change_that_keeps_the_key() -> Result<()> {
    let script = |change: &str, rows: &str| {
        format!(
            "a: BEGIN; SELECT pg_advisory_xact_lock(1); {change}
             b: SELECT v, nextval('q') FROM t WHERE pg_advisory_xact_lock(1) IS NOT NULL AND id < 3 ORDER BY id FOR KEY SHARE => waits
             a: COMMIT
             b: => {rows}"
        )
    };
    let moves_key = script("UPDATE t SET id = 3 WHERE id = 1", "20").replace(", nextval('q')", "");
    check(SETUP, &[&script("UPDATE t SET v = 11 WHERE id = 1", "10 1, 20 2"), &moves_key])
}

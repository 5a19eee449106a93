//! REPEATABLE READ and SERIALIZABLE.

use anyhow::Result;

use super::{check, check_sharded};

const SETUP: &str = "
    z: CREATE TABLE t (id int PRIMARY KEY, v int, tag int); CREATE INDEX ON t (tag)
    z: INSERT INTO t VALUES (1, 10, 1), (2, 20, 2), (5, 50, 5), (9, 90, 9)
    z: CREATE TABLE child (id int PRIMARY KEY, parent int REFERENCES t ON DELETE CASCADE)";

fn begun(level: &str) -> String {
    format!(
        "{SETUP}\na: BEGIN ISOLATION LEVEL {level}; SELECT 1\nb: BEGIN ISOLATION LEVEL {level}; SELECT 1"
    )
}

#[test]
fn repeatable_read_writes_on_its_snapshot() -> Result<()> {
    check(
        &begun("REPEATABLE READ"),
        &[
            "a: UPDATE t SET v = v + 1 WHERE id = 1
             b: UPDATE t SET v = v + 1 WHERE id = 1 => waits
             a: COMMIT
             b: => 40001",
            "a: DELETE FROM t WHERE v = 10
             b: UPDATE t SET v = v + 1 WHERE v < 20 => waits
             a: ROLLBACK
             b: => UPDATE 1",
            "z: UPDATE t SET v = 0 WHERE id = 2; INSERT INTO t VALUES (3, 30, 3); DELETE FROM t WHERE id = 9
             a: UPDATE t SET v = 11 WHERE id = 1; INSERT INTO t VALUES (4, 40, 4)
             a: UPDATE t SET v = 0 WHERE id = 3 => UPDATE 0
             a: SELECT v FROM t ORDER BY id => 11, 20, 40, 50, 90
             a: SELECT sum(v) OVER () FROM t WHERE tag > 3 LIMIT 1 => 180
             a: INSERT INTO t SELECT id + 10, v, tag FROM t => INSERT 0 5
             a: SAVEPOINT s; DELETE FROM t WHERE id = 9 => 40001
             a: ROLLBACK TO s; SELECT * FROM t WHERE id = 2 FOR UPDATE => 40001
             a: ROLLBACK TO s; SELECT v FROM t WHERE id = 2 FOR KEY SHARE => 20
             a: INSERT INTO t VALUES (3, 0, 0) ON CONFLICT DO NOTHING => 40001
             a: ROLLBACK TO s; INSERT INTO t VALUES (2) ON CONFLICT (id) DO UPDATE SET v = 1 => 40001
             a: ROLLBACK TO s; INSERT INTO t VALUES (3, 0, 0) => 23505
             a: ROLLBACK TO s; COMMIT => COMMIT
             z: SELECT count(*) FROM t => 10",
            "z: INSERT INTO t VALUES (3); DELETE FROM t WHERE id = 9; UPDATE t SET v = 0 WHERE id = 2
             z: INSERT INTO child VALUES (5, 5)
             a: SAVEPOINT s; INSERT INTO child VALUES (1, 3) => 23503
             a: ROLLBACK TO s; INSERT INTO child VALUES (1, 9) => 40001
             a: ROLLBACK TO s; DELETE FROM t WHERE id = 5 => 40001
             a: ROLLBACK TO s; INSERT INTO child VALUES (1, 2) => INSERT 0 1",
            // Write skew is allowed.
            "a: SELECT sum(v) FROM t; UPDATE t SET v = 0 WHERE id = 1
             b: SELECT sum(v) FROM t; UPDATE t SET v = 0 WHERE id = 2
             a: COMMIT => COMMIT
             b: COMMIT => COMMIT",
            "z: UPDATE t SET v = 0 WHERE id = 2
             a: CREATE TEMP TABLE kept AS SELECT * FROM t; DELETE FROM kept WHERE id = 1
             a: CREATE TABLE made AS SELECT * FROM kept; CREATE INDEX ON made (v)
             a: SELECT id FROM made WHERE v = 20 => 2
             a: COMMIT => COMMIT",
            // The new index has the newest rows, which the snapshot must not show.
            "z: UPDATE t SET v = 0 WHERE id = 2
             a: CREATE INDEX ON t (v)
             a: SELECT id FROM t WHERE v = 20 => 40001 | 2",
        ],
    )
}

#[test]
fn a_key_of_the_snapshot_is_not_given_to_another_row() -> Result<()> {
    let setup = "
        z: CREATE TABLE t (id int PRIMARY KEY, v int UNIQUE); INSERT INTO t VALUES (1, 3), (7, 7)
        z: CREATE TABLE plain (id int PRIMARY KEY); INSERT INTO plain VALUES (1)
        a: BEGIN ISOLATION LEVEL REPEATABLE READ; SELECT 1; SAVEPOINT s";
    check(
        setup,
        &[
            "z: DELETE FROM t WHERE id = 1; DELETE FROM plain
             a: INSERT INTO t VALUES (1, 5) => 40001 | INSERT 0 1
             a: ROLLBACK TO s; INSERT INTO t VALUES (1, 5) ON CONFLICT DO NOTHING => 40001 | INSERT 0 1
             a: ROLLBACK TO s; UPDATE t SET id = 1 WHERE id = 7 => 40001 | UPDATE 1
             a: ROLLBACK TO s; INSERT INTO plain SELECT generate_series(1, 40) => 40001 | INSERT 0 40
             a: ROLLBACK TO s; SELECT * FROM t WHERE v = 3 => 1 3",
            "z: UPDATE t SET v = 4 WHERE id = 1
             a: INSERT INTO t VALUES (2, 3) => 40001 | INSERT 0 1
             a: ROLLBACK TO s; UPDATE t SET v = 3 WHERE id = 7 => 40001 | UPDATE 1
             a: ROLLBACK TO s; SELECT * FROM t WHERE v = 3 => 1 3",
            // The transaction may reuse the keys that it has freed itself.
            "a: DELETE FROM t WHERE id = 1; UPDATE t SET v = 3 WHERE id = 7
             a: INSERT INTO t VALUES (1, 7); SELECT * FROM t ORDER BY v => 7 3, 1 7",
        ],
    )
}

#[test]
fn merge_that_does_nothing_needs_a_privilege() -> Result<()> {
    check_sharded(
        "z: CREATE TABLE t (id int); CREATE ROLE reader
         a: SET ROLE reader
         a: MERGE INTO t USING (SELECT 1) s ON true WHEN MATCHED THEN DO NOTHING => 42501
         z: GRANT SELECT ON t TO reader
         a: MERGE INTO t USING (SELECT 1) s ON true WHEN MATCHED THEN DO NOTHING => MERGE 0",
    )
}

/// Each transaction reads what the other then changes.
fn skew(read: [&str; 2], write: [&str; 2], result: &str) -> String {
    let ([read_a, read_b], [write_a, write_b]) = (read, write);
    format!(
        "a: {read_a}\nb: {read_b}\na: {write_a}\nb: {write_b}\na: COMMIT => COMMIT\nb: COMMIT => {result}"
    )
}

#[test]
fn serializable_refuses_write_skew_on_every_access_path() -> Result<()> {
    let updates = ["UPDATE t SET v = 0 WHERE id = 2", "UPDATE t SET v = 0 WHERE id = 1"];
    let inserts = ["INSERT INTO t VALUES (3, 3, 3)", "INSERT INTO t VALUES (4, 4, 4)"];
    let same = |read| [read, read];
    let scripts = [
        skew(["SELECT v FROM t WHERE id = 1", "SELECT v FROM t WHERE id = 2"], updates, "40001"),
        skew(["SELECT v FROM t WHERE tag = 1", "SELECT v FROM t WHERE tag = 2"], updates, "40001"),
        skew(["SELECT v FROM t WHERE id = 4", "SELECT v FROM t WHERE id = 3"], inserts, "40001"),
        skew(["DELETE FROM t WHERE id = 4", "UPDATE t SET v = 0 WHERE id = 3"], inserts, "40001"),
        skew(same("SELECT v FROM t WHERE tag BETWEEN 3 AND 4"), inserts, "40001"),
        skew(same("SELECT v FROM t WHERE id > 2 ORDER BY id LIMIT 1"), inserts, "40001"),
        skew(same("SELECT v FROM t WHERE id < 5 ORDER BY id DESC LIMIT 1"), inserts, "40001"),
        skew(same("SELECT count(*) FROM t"), inserts, "40001"),
        skew(same("SELECT sum(v) OVER () FROM t"), updates, "40001"),
        skew(same("SAVEPOINT s; SELECT sum(v) FROM t; ROLLBACK TO s"), updates, "40001"),
        "a: SELECT * FROM t WHERE id = 3
         b: SELECT * FROM t WHERE id = 3
         a: INSERT INTO t VALUES (3); COMMIT
         b: INSERT INTO t VALUES (3) => 40001"
            .to_owned(),
        // Readers never abort.
        "a: SELECT sum(v) FROM t => 170
         z: UPDATE t SET v = 0
         a: SELECT sum(v) FROM t => 170
         a: COMMIT => COMMIT"
            .to_owned(),
    ];
    check(&begun("SERIALIZABLE"), &scripts.each_ref().map(String::as_str))
}

#[test]
fn serializable_accepts_changes_of_rows_that_it_has_not_read() -> Result<()> {
    check_sharded(&format!(
        "{SETUP}
         a: BEGIN ISOLATION LEVEL SERIALIZABLE; SELECT v FROM t WHERE id = 1
         a: SELECT v FROM t WHERE id >= 2 ORDER BY id LIMIT 1; SELECT v FROM t WHERE tag = 5
         z: UPDATE t SET v = 0 WHERE id = 9; INSERT INTO t VALUES (3, 3, 3)
         a: UPDATE t SET v = 0 WHERE id = 1; COMMIT => COMMIT"
    ))
}

#[test]
fn serializable_validates_the_column_cache_and_vector_indexes() -> Result<()> {
    let conflict = |read: &str| {
        format!(
            "a: BEGIN ISOLATION LEVEL SERIALIZABLE; {read}
             z: UPDATE big SET v = v + 1 WHERE id = 19000
             a: INSERT INTO log VALUES (1)
             a: COMMIT => 40001\n"
        )
    };
    check_sharded(&format!(
        "z: CREATE EXTENSION vector; CREATE TABLE log (n int)
         z: CREATE TABLE big (id int PRIMARY KEY, v int, e vector(2))
         z: INSERT INTO big SELECT g, g, CASE WHEN g < 99 THEN ARRAY[g, 1]::vector END FROM generate_series(1, 20000) g
         z: CREATE INDEX ON big USING hnsw (e vector_l2_ops)
         z: SELECT sum(v) FROM big; SELECT sum(v) FROM big; SELECT sum(v) FROM big
         z: SELECT count(*) FROM cortex.column_copies => 1
         {}{}{}",
        conflict("SELECT sum(v) FROM big"),
        conflict("SELECT sum(v) FROM big WHERE id > 5"),
        conflict("SELECT id FROM big ORDER BY e <-> '[1,1]' LIMIT 1"),
    ))
}

/// Tenant 1 is on the home shard, and tenant 20 on another.
const SHARDED: &str = "
    z: CREATE TABLE t (tenant int, id int, v int, PRIMARY KEY (tenant, id)) WITH (shard_by = 'range(tenant)', split_at = '10')
    z: CREATE TABLE rates (id int PRIMARY KEY, rate int) WITH (shard_by = 'reference')
    z: INSERT INTO t VALUES (1, 1, 0), (20, 1, 0); INSERT INTO rates VALUES (1, 5)
    z: SELECT sum(rate) FROM t JOIN rates USING (id) => 10";

#[test]
fn a_serializable_writer_uses_one_shard() -> Result<()> {
    check_sharded(&format!(
        "{SHARDED}
         a: SET default_transaction_isolation = serializable
         a: SELECT count(*) FROM t => 2
         a: UPDATE t SET v = 1 => 0A000
         a: INSERT INTO t VALUES (1, 2), (20, 2) => 0A000
         a: BEGIN; SELECT v FROM t WHERE tenant = 1; UPDATE t SET v = 1 WHERE tenant = 20 => 0A000
         a: ROLLBACK
         a: BEGIN; UPDATE t SET v = 1 WHERE tenant = 20; SELECT count(*) FROM t => 0A000
         a: ROLLBACK
         a: BEGIN; CREATE TEMP TABLE own (v int); INSERT INTO own SELECT v FROM t WHERE tenant = 20
         a: UPDATE t SET v = (SELECT rate FROM rates WHERE id = 1) WHERE tenant = 20
         a: COMMIT => COMMIT
         a: BEGIN; SELECT rate FROM rates WHERE id = 1; UPDATE t SET v = 0 WHERE tenant = 20
         a: INSERT INTO own VALUES (7)
         z: UPDATE rates SET rate = 6; SELECT 1
         z: SELECT sum(rate) FROM t JOIN rates USING (id) => 12
         a: COMMIT => 40001
         a: SELECT count(*) FROM own => 1
         a: SELECT v FROM t ORDER BY tenant => 0, 5
         b: BEGIN ISOLATION LEVEL REPEATABLE READ; UPDATE t SET v = 9; COMMIT => COMMIT"
    ))
}

#[test]
fn a_single_statement_is_retried_after_a_conflict() -> Result<()> {
    check_sharded(&format!(
        "{SETUP}
         a: BEGIN; UPDATE t SET v = v + 1 WHERE id = 1
         b: SET default_transaction_isolation = serializable
         b: UPDATE t SET v = v + 1 WHERE id = 1 RETURNING v => waits
         a: COMMIT
         b: => 12"
    ))
}

#[test]
fn the_guard_refuses_reads_of_several_shards() -> Result<()> {
    let statements = "
        a: SELECT v FROM t WHERE tenant = 20 AND id = 1 => 0
        a: SELECT sum(v + rate) FROM t JOIN rates USING (id) WHERE tenant = 20 => 5
        a: SELECT count(*) > 0 FROM pg_class => t
        a: SELECT count(*) FROM t => 0A000
        a: SELECT v FROM t WHERE tenant IN (1, 20) AND id = 1 => 0A000
        a: UPDATE t SET v = 0 WHERE id = 1 => 0A000
        a: COPY t TO STDOUT => 0A000
        a: BEGIN; SELECT v FROM t WHERE tenant = 1; SELECT v FROM t WHERE tenant = 20; COMMIT";
    check_sharded(&format!(
        "{SHARDED}
         a: SET cortex.multi_shard_reads = strict {statements}
         a: SET cortex.row_executor = off {statements}
         a: RESET cortex.multi_shard_reads; SELECT count(*) FROM t => 2"
    ))
}

//! The four row lock modes, and writes that meet concurrent changes under READ COMMITTED.

use anyhow::Result;

use super::check;

const SETUP: &str = "
    z: CREATE TABLE t (id int PRIMARY KEY, v int); INSERT INTO t VALUES (1, 10), (2, 20), (3, 30)
    z: CREATE TABLE child (id int PRIMARY KEY, parent int REFERENCES t)
    z: CREATE VIEW joined AS SELECT a.id, b.v FROM t a JOIN t b ON b.id = a.id + 1";

#[test]
fn modes_conflict_as_in_postgresql() -> Result<()> {
    const MODES: [(&str, &str); 4] =
        [("KEY SHARE", "0001"), ("SHARE", "0011"), ("NO KEY UPDATE", "0111"), ("UPDATE", "1111")];
    let mut script = String::new();
    for (held, conflicts) in MODES {
        script += &format!("a: BEGIN; SELECT id FROM t WHERE id = 1 FOR {held}\n");
        for ((wanted, _), conflict) in MODES.iter().zip(conflicts.chars()) {
            let result = if conflict == '1' { "55P03" } else { "1" };
            script +=
                &format!("b: SELECT id FROM t WHERE id = 1 FOR {wanted} NOWAIT => {result}\n");
        }
        script += "a: COMMIT\n";
    }
    check(SETUP, &[&script])
}

#[test]
fn only_a_change_of_the_key_blocks_children() -> Result<()> {
    check(
        SETUP,
        &[
            "a: BEGIN; UPDATE t SET id = 1, v = 11 WHERE id = 1; UPDATE t SET id = id WHERE v = 20
             a: INSERT INTO t VALUES (3, 0) ON CONFLICT (id) DO UPDATE SET v = 0
             b: INSERT INTO child VALUES (1, 1), (2, 2), (3, 3) => INSERT 0 3",
            "a: BEGIN; UPDATE t SET id = 7 WHERE id = 1
             b: INSERT INTO child VALUES (1, 1) => waits
             a: COMMIT
             b: => 23503",
            "a: BEGIN; INSERT INTO child VALUES (1, 1)
             b: UPDATE t SET id = 1, v = 0 WHERE id = 1 => UPDATE 1
             b: UPDATE t SET id = 7 WHERE id = 1 => waits
             a: COMMIT
             b: => 23503",
        ],
    )
}

#[test]
fn locks_reach_through_views_and_subqueries() -> Result<()> {
    let free = "b: SELECT id FROM t ORDER BY id FOR UPDATE SKIP LOCKED";
    check(
        SETUP,
        &[
            &format!("a: BEGIN; SELECT v FROM joined WHERE id = 1 FOR UPDATE => 20\n{free} => 3"),
            &format!(
                "a: BEGIN; SELECT v FROM (SELECT * FROM t) s WHERE v = 20 FOR SHARE OF s\n{free} => 1, 3"
            ),
            &format!(
                "a: BEGIN; SELECT t.v FROM t, joined j WHERE t.id = 3 AND j.id = 1 FOR UPDATE OF t\n{free} => 1, 2"
            ),
            "a: BEGIN; UPDATE t SET v = 21 WHERE id = 2
             b: SELECT v FROM joined WHERE id = 1 FOR UPDATE => waits
             a: COMMIT
             b: => 21",
        ],
    )
}

#[test]
fn writes_recheck_rows_that_changed() -> Result<()> {
    let changed = "a: BEGIN; UPDATE t SET v = v + 1 WHERE id = 1";
    check(
        SETUP,
        &[
            &format!(
                "{changed}; INSERT INTO t VALUES (4, 0)
                 b: UPDATE t SET v = 0 WHERE id = 4 => UPDATE 0
                 b: UPDATE t SET v = 0 WHERE id = 1 AND v = 11 => UPDATE 0
                 b: UPDATE t SET v = 0 WHERE id = 1 AND v = 10 => waits
                 a: COMMIT
                 b: => UPDATE 0"
            ),
            &format!(
                "{changed}
                 b: WITH c AS (INSERT INTO child VALUES (1, 2) RETURNING id), u AS (UPDATE t SET v = v * 2 WHERE id = 1 RETURNING v) SELECT * FROM c, u => waits
                 a: COMMIT
                 b: => 1 22"
            ),
            &format!(
                "{changed}
                 b: WITH l AS (SELECT * FROM t WHERE id = 1 FOR UPDATE), i AS (INSERT INTO t SELECT 9, v FROM l) SELECT v FROM l => waits
                 a: COMMIT
                 b: => 11
                 b: SELECT v FROM t WHERE id = 9 => 11"
            ),
            &format!(
                "{changed}
                 b: MERGE INTO t USING (VALUES (1)) s (id) ON t.id = s.id WHEN MATCHED AND v = 10 THEN DELETE WHEN MATCHED THEN UPDATE SET v = -v => waits
                 a: COMMIT
                 b: => MERGE 1
                 b: SELECT v FROM t WHERE id = 1 => -11"
            ),
        ],
    )
}

/// PostgreSQL rejects these statements, but version 0.2 ran them.
#[test]
fn locks_skip_subqueries_without_table_rows() -> Result<()> {
    let server = cortex_sql_tests::CortexServer::start(2)?;
    let mut client = server.connect()?;
    client.simple("CREATE TABLE t (id int PRIMARY KEY); INSERT INTO t VALUES (1)")?;
    for query in ["SELECT count(*) FROM t", "SELECT DISTINCT id FROM t", "TABLE t UNION TABLE t"] {
        let reply = client.simple(&format!("SELECT * FROM ({query}) s FOR UPDATE"))?;
        anyhow::ensure!(reply.text() == [[Some("1".to_owned())]], "{query}");
    }
    Ok(())
}

#[test]
fn correlated_subqueries_lock_the_rows_that_they_return() -> Result<()> {
    let children = "z: INSERT INTO child VALUES (1, 1), (2, 1), (3, 2), (4, 2), (5, 2)";
    let next = "SELECT c.id FROM t, LATERAL (SELECT id FROM child WHERE parent = t.id \
                ORDER BY id LIMIT t.v / 10 FOR UPDATE SKIP LOCKED) c ORDER BY 1";
    let value = "SELECT (SELECT v FROM t WHERE id = parent FOR UPDATE) FROM child WHERE id = 1";
    let exists = "SELECT id FROM child WHERE EXISTS (SELECT FROM t WHERE id = parent FOR UPDATE SKIP LOCKED) ORDER BY 1";
    let free = "b: SELECT id FROM t ORDER BY id FOR UPDATE SKIP LOCKED";
    check(
        &format!("{SETUP}\n{children}"),
        &[
            &format!(
                "a: BEGIN; {next} => 1, 3, 4\nb: {next} => 2, 5\na: COMMIT\nb: {next} => 1, 3, 4"
            ),
            &format!("a: BEGIN; {value} => 10\n{free} => 2, 3\nb: {exists} => 3, 4, 5"),
            &format!("a: BEGIN; {exists} => 1, 2, 3, 4, 5\n{free} => 3"),
            &format!(
                "a: BEGIN; UPDATE t SET v = 11 WHERE id = 1\nb: {value} => waits\na: COMMIT\nb: => 11"
            ),
        ],
    )
}

#[test]
fn select_into_locks_only_its_first_row() -> Result<()> {
    check(
        SETUP,
        &["a: BEGIN; DO 'DECLARE x int; BEGIN SELECT id INTO x FROM t ORDER BY id FOR UPDATE; END'
           b: SELECT id FROM t ORDER BY id FOR UPDATE SKIP LOCKED => 2, 3"],
    )
}

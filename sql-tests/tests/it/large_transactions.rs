//! Large transactions beside other sessions, and beside the caches that follow commits.

use std::{thread, time::Duration};

use anyhow::{Result, anyhow};
use cortex_sql_tests::{ClusterServer, CortexServer};

use crate::locks::{refused, value};

#[test]
fn large_update_on_a_busy_table_runs_twice_and_locks_only_its_rows() -> Result<()> {
    let server = CortexServer::start(1)?;
    let (mut large, mut other) = (server.connect()?, server.connect()?);
    other.simple("CREATE TABLE t (id int PRIMARY KEY, n int)")?;
    other.simple("INSERT INTO t SELECT generate_series(0, 17000), 0")?;
    // Each of these rows is in another request of the large statement.
    let mut writers = Vec::new();
    for id in [100, 5_000, 9_000, 13_000] {
        let mut writer = server.connect()?;
        writer.simple(&format!("BEGIN; UPDATE t SET n = 1 WHERE id = {id}"))?;
        writers.push(writer);
    }
    thread::scope(|scope| -> Result<()> {
        let update = scope.spawn(|| large.simple("BEGIN; UPDATE t SET n = n + 1 WHERE id > 0"));
        for writer in &mut writers {
            let id = value(writer, "SELECT pg_backend_pid()")?;
            let blocked = format!(
                "SELECT pid FROM pg_stat_activity WHERE {id} = ANY (pg_blocking_pids(pid))"
            );
            while value(&mut other, &blocked)?.is_empty() && !update.is_finished() {
                thread::sleep(Duration::from_millis(50));
            }
            writer.simple("COMMIT")?;
        }
        update.join().map_err(|_| anyhow!("a session panicked"))??;
        Ok(())
    })?;
    // The count includes the rows of attempts that were undone.
    assert_eq!(value(&mut other, "SELECT n_tup_upd FROM pg_stat_user_tables")?, "17004");
    other.simple(
        "SET lock_timeout = '10ms'; INSERT INTO t VALUES (-1, 0); DELETE FROM t WHERE id = 0",
    )?;
    assert_eq!(refused(&mut other, "DELETE FROM t WHERE id = 17000")?, "55P03");
    large.simple("COMMIT")?;
    assert_eq!(value(&mut other, "SELECT sum(n) FROM t")?, "17004");
    Ok(())
}

#[test]
fn caches_indexes_and_snapshots_follow_a_staged_commit() -> Result<()> {
    const READ: &str = "SELECT id FROM t ORDER BY v <-> '[1000]' LIMIT 1;
        SELECT id FROM t ORDER BY words <@> 'rare' LIMIT 1; SELECT sum(id) FROM t";
    let server = CortexServer::start(2)?;
    let (mut writer, mut reader) = (server.connect()?, server.connect()?);
    let read =
        |client: &mut _| READ.split(';').map(|sql| value(client, sql)).collect::<Result<Vec<_>>>();
    writer.simple(
        "CREATE TABLE t (id int PRIMARY KEY, v vector(1), words text, padding text)
           WITH (shard_by = 'hash(id)');
         CREATE INDEX ON t USING hnsw (v vector_l2_ops);
         CREATE INDEX ON t USING bm25 (words) WITH (text_config = 'simple');
         INSERT INTO t SELECT n, ARRAY[n]::vector, CASE n WHEN 7 THEN 'rare' ELSE 'plain' END
           FROM generate_series(1, 100) n",
    )?;
    reader.simple("BEGIN ISOLATION LEVEL REPEATABLE READ")?;
    assert_eq!(read(&mut reader)?, ["100", "7", "5050"]);
    writer.simple(
        "DELETE FROM t WHERE id = 7;
         INSERT INTO t SELECT n, ARRAY[n]::vector, CASE n WHEN 107 THEN 'rare' ELSE 'plain' END,
           repeat('x', 200000) FROM generate_series(101, 200) n",
    )?;
    assert_eq!(read(&mut writer)?, ["200", "107", "20093"]);
    assert_eq!(read(&mut reader)?, ["100", "7", "5050"]);
    Ok(())
}

#[test]
fn range_delete_waits_for_changed_rows_and_keeps_indexes_exact() -> Result<()> {
    let cluster = ClusterServer::start(2, 1)?;
    let (mut large, mut other) = (cluster.connect(1)?, cluster.connect(1)?);
    other.simple(
        "CREATE TABLE t (id int PRIMARY KEY, n int) WITH (shard_by = 'hash(id)'); CREATE INDEX ON t (n);
         INSERT INTO t SELECT i, i % 2 FROM generate_series(1, 12000) i",
    )?;
    other.simple("BEGIN; UPDATE t SET n = 7 WHERE id = 9000; DELETE FROM t WHERE id = 9001")?;
    large.simple("SET lock_timeout = '100s'; BEGIN; INSERT INTO t VALUES (0, 7); SAVEPOINT s")?;
    let blocked =
        format!("SELECT pg_blocking_pids({})", value(&mut large, "SELECT pg_backend_pid()")?);
    thread::scope(|scope| -> Result<()> {
        let delete = scope.spawn(|| large.simple("DELETE FROM t WHERE id <= 10000"));
        while value(&mut other, &blocked)? == "{}" && !delete.is_finished() {
            thread::sleep(Duration::from_millis(50));
        }
        other.simple("COMMIT")?;
        assert_eq!(delete.join().map_err(|_| anyhow!("a session panicked"))??.n_rows(), 10_000);
        Ok(())
    })?;
    other.simple("SET lock_timeout = '10ms'; INSERT INTO t VALUES (-1, 7)")?;
    assert_eq!(refused(&mut other, "DELETE FROM t WHERE id = 10000")?, "55P03");
    assert_eq!(value(&mut large, "SELECT id FROM t WHERE n = 7")?, "-1");
    large.simple("ROLLBACK TO s")?;
    // Another condition than the range must not be lost.
    assert_eq!(large.simple("DELETE FROM t WHERE id > 100 AND id % 2 = 0")?.n_rows(), 5_950);
    large.simple("DELETE FROM t; COMMIT")?;
    assert_eq!(value(&mut other, "SELECT pg_total_relation_size('t')")?, "0");
    Ok(())
}

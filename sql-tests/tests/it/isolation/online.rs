//! Schema changes that run beside writers.

use std::{
    sync::atomic::{AtomicBool, Ordering},
    thread,
};

use anyhow::{Context, Result, ensure};
use cortex_sql_tests::{CortexServer, SetAtEnd};

use super::{check, check_sharded, shown};

const SETUP: &str = "
    z: CREATE TABLE t (id int PRIMARY KEY, v int); INSERT INTO t VALUES (1, 10), (2, 20)";

#[test]
fn validation_and_index_builds_let_writers_pass() -> Result<()> {
    check(
        SETUP,
        &[
            "z: ALTER TABLE t ADD CONSTRAINT positive CHECK (v > 0) NOT VALID
             b: BEGIN; INSERT INTO t VALUES (3, 30)
             a: BEGIN; ALTER TABLE t VALIDATE CONSTRAINT positive
             b: INSERT INTO t VALUES (4, 40); COMMIT => COMMIT
             b: BEGIN; INSERT INTO t VALUES (5, 50)
             a: COMMIT
             b: COMMIT => COMMIT
             b: SELECT convalidated FROM pg_constraint WHERE conname = 'positive' => t",
            "b: BEGIN; INSERT INTO t VALUES (3, 30)
             a: CREATE UNIQUE INDEX CONCURRENTLY by_v ON t (v) => waits
             c: INSERT INTO t VALUES (4, 40) => INSERT 0 1
             b: COMMIT
             a: => CREATE INDEX
             c: INSERT INTO t VALUES (5, 30) => 23505
             c: SELECT indexdef FROM pg_indexes WHERE indexname = 'by_v' => CREATE UNIQUE INDEX by_v ON public.t USING btree (v)
             c: CREATE INDEX CONCURRENTLY by_v ON t (v) => 42P07
             c: CREATE INDEX CONCURRENTLY IF NOT EXISTS by_v ON t (v) => CREATE INDEX",
        ],
    )
}

#[test]
fn a_failed_build_leaves_no_index() -> Result<()> {
    check_sharded(&format!(
        "{SETUP}
         a: INSERT INTO t VALUES (3, 20)
         a: CREATE UNIQUE INDEX CONCURRENTLY by_v ON t (v) => 23505
         a: INSERT INTO t VALUES (4, 99), (5, 99) => INSERT 0 2
         a: CREATE INDEX CONCURRENTLY by_v ON t ((1 / (v - 10))) => 22012
         a: INSERT INTO t VALUES (6, 10) => INSERT 0 1
         b: BEGIN; DELETE FROM t WHERE id = 6
         a: SET lock_timeout = 100
         a: CREATE INDEX CONCURRENTLY by_v ON t (v) => 55P03
         a: SHOW lock_timeout => 100ms
         a: SELECT count(*) FROM pg_indexes WHERE tablename = 't' => 1"
    ))
}

#[test]
fn an_index_built_under_writes_is_complete() -> Result<()> {
    let server = CortexServer::start(2)?;
    let mut client = server.connect()?;
    client.simple(
        "CREATE TABLE t (id int PRIMARY KEY, v int) WITH (shard_by = 'hash(id)');
         INSERT INTO t SELECT g, g FROM generate_series(1, 8000) g",
    )?;
    let stop = AtomicBool::new(false);
    let n_writes = thread::scope(|scope| -> Result<u32> {
        let end = SetAtEnd(&stop);
        let writer = scope.spawn(|| -> Result<u32> {
            let (mut writer, mut n) = (server.connect()?, 0);
            while !stop.load(Ordering::Relaxed) {
                n += 1;
                let id = n * 7919 % 8000;
                writer.simple(&format!("UPDATE t SET v = v + 10000 WHERE id = {id}"))?;
                writer.simple(&format!("DELETE FROM t WHERE id = {id} + 1"))?;
                writer.simple(&format!("INSERT INTO t VALUES ({n} + 8000, {n})"))?;
            }
            Ok(n)
        });
        client.simple("CREATE INDEX CONCURRENTLY by_v ON t (v)")?;
        client.simple("CREATE UNIQUE INDEX CONCURRENTLY by_both ON t (id, v)")?;
        drop(end);
        writer.join().ok().context("the writer panicked")?
    })?;
    ensure!(n_writes > 5, "only {n_writes} rounds of writes ran during the builds");
    // Narrow ranges, so that the first query uses the index.
    for low in (0..20_000).step_by(250) {
        let mut ids = |value| {
            let range = format!("{value} BETWEEN {low} AND {low} + 249");
            shown(client.simple(&format!("SELECT count(*), sum(id) FROM t WHERE {range}")))
        };
        ensure!(ids("v") == ids("v + 0"), "from {low}");
    }
    let plan =
        shown(client.simple("EXPLAIN SELECT count(*), sum(id) FROM t WHERE v BETWEEN 1 AND 250"));
    ensure!(plan.contains("by_v"), "{plan}");
    Ok(())
}

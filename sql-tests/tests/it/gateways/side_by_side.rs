//! Tests concurrent schema changes. Only transactions that change the same objects block each
//! other, on any gateway, and the waits are visible to other sessions.

use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use tokio::task::JoinHandle;
use tokio_postgres::Client;

use super::{Backend, Running, run, runtime, value};

/// Time for a gateway to learn that another gateway has joined.
const MOMENT: Duration = Duration::from_millis(300);

/// Waits until a query returns the expected value.
async fn await_value(client: &Client, sql: &str, expected: &str) -> Result<()> {
    let since = Instant::now();
    loop {
        let found = value(client, sql).await?;
        if found == expected {
            return Ok(());
        }
        ensure!(since.elapsed() < Duration::from_secs(30), "{sql}: {found}, not {expected}");
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
}

/// Two clients, of one gateway or of two.
async fn pairs(backend: &Backend) -> Result<Vec<(Client, Client, Vec<Running>)>> {
    let queries = Box::leak(Box::new(runtime()?));
    let mut pairs = Vec::new();
    for n_gateways in [1, 2] {
        let mut gateways = Vec::new();
        for _ in 0..n_gateways {
            gateways.push(Running::start(backend, queries).await?);
        }
        let last = gateways.last().context("one")?.client().await?;
        pairs.push((gateways[0].client().await?, last, gateways));
    }
    Ok(pairs)
}

fn in_background(client: Client, sql: &'static str) -> JoinHandle<(Client, Result<()>)> {
    tokio::spawn(async move {
        let done = run(&client, sql).await;
        (client, done)
    })
}

fn code(error: &anyhow::Error) -> Option<String> {
    let error = error.downcast_ref::<tokio_postgres::Error>()?;
    error.code().map(|code| code.code().to_owned())
}

#[test]
fn changes_of_different_tables_do_not_wait() -> Result<()> {
    runtime()?.block_on(async {
        let backend = Backend::new(2).await?;
        for (a, b, _gateways) in pairs(&backend).await? {
            run(&a, "CREATE TABLE t (id int PRIMARY KEY); CREATE TABLE u (id int PRIMARY KEY)").await?;
            run(&a, "BEGIN; ALTER TABLE t ADD COLUMN x int; CREATE TABLE t2 (id int PRIMARY KEY)").await?;
            run(&b, "BEGIN; ALTER TABLE u ADD COLUMN y int DEFAULT 7").await?;
            run(&b, "CREATE TABLE u2 AS SELECT g AS id FROM generate_series(1, 10) g").await?;
            run(&a, "CREATE INDEX ON t (x); CREATE VIEW v AS SELECT x FROM t").await?;
            run(&b, "INSERT INTO u VALUES (1)").await?;
            run(&a, "COMMIT").await?;
            // It sees what the other one has changed, and its own version stays.
            run(&b, "INSERT INTO t VALUES (1, 5); INSERT INTO t2 VALUES (1)").await?;
            ensure!(value(&b, "SELECT y + x FROM u, v").await? == "12");
            run(&b, "COMMIT").await?;
            for client in [&a, &b] {
                let sum = "SELECT (SELECT count(*) FROM u2) + (SELECT sum(y) FROM u) + (SELECT sum(x) FROM v)";
                ensure!(value(client, sum).await? == "22");
            }
            run(&a, "DROP TABLE t, u, t2, u2 CASCADE").await?;
        }
        Ok(())
    })
}

#[test]
fn changes_of_the_same_object_wait_and_say_so() -> Result<()> {
    runtime()?.block_on(async {
        let backend = Backend::new(2).await?;
        for (a, mut b, gateways) in pairs(&backend).await? {
            let looks = gateways.last().context("one")?.client().await?;
            let a_pid = value(&a, "SELECT pg_backend_pid()").await?;
            run(&a, "CREATE TABLE t (id int PRIMARY KEY); CREATE SCHEMA s").await?;
            for (first, second, end, refused) in [
                ("CREATE TABLE n (id int)", "CREATE TABLE n (other text)", "COMMIT", Some("42P07")),
                ("DROP TABLE n", "CREATE SEQUENCE n2; DROP TABLE n", "ROLLBACK", None),
                (
                    "ALTER TABLE t ADD COLUMN a int",
                    "ALTER TABLE t ADD COLUMN b int",
                    "COMMIT",
                    None,
                ),
                ("CREATE VIEW v AS SELECT a, b FROM t", "DROP TABLE t", "COMMIT", Some("2BP01")),
                ("CREATE TABLE s.t (id int)", "DROP SCHEMA s", "ROLLBACK", None),
            ] {
                let b_pid = value(&b, "SELECT pg_backend_pid()").await?;
                run(&a, &format!("BEGIN; {first}")).await?;
                let waiting = in_background(b, second);
                let blocking = format!("SELECT pg_blocking_pids({b_pid})");
                await_value(&looks, &blocking, &format!("{{{a_pid}}}")).await.context(second)?;
                ensure!(!waiting.is_finished(), "{second} does not wait for {first}");
                let waits = format!(
                    "SELECT count(*) > 0 FROM pg_locks WHERE pid = {b_pid} AND NOT granted"
                );
                ensure!(value(&looks, &waits).await? == "t", "{second}");
                run(&a, end).await?;
                let (client, done) = waiting.await?;
                b = client;
                let found = done.as_ref().err().and_then(code);
                ensure!(found.as_deref() == refused, "{first}, {end}; {second}: {done:?}");
            }
            ensure!(value(&b, "SELECT count(*) FROM v").await? == "0");
            run(&a, "DROP VIEW v; DROP TABLE t; DROP SEQUENCE n2").await?;
        }
        Ok(())
    })
}

/// Readers never wait, even when a schema change is queued.
#[test]
fn a_table_is_not_dropped_under_a_transaction_that_reads_it() -> Result<()> {
    let queries = runtime()?;
    runtime()?.block_on(async {
        let backend = Backend::new(2).await?;
        let reads = Running::start(&backend, &queries).await?;
        drops_under_a_reader(&reads, &reads).await?;
        let changes = Running::start(&backend, &queries).await?;
        // It is known that there are two.
        tokio::time::sleep(MOMENT).await;
        drops_under_a_reader(&reads, &changes).await
    })
}

#[test]
fn validation_does_not_wait_for_a_reader_on_another_gateway() -> Result<()> {
    let queries = runtime()?;
    runtime()?.block_on(async {
        let backend = Backend::new(2).await?;
        let reads = Running::start(&backend, &queries).await?;
        let changes = Running::start(&backend, &queries).await?;
        tokio::time::sleep(MOMENT).await;
        let (reader, changer) = (reads.client().await?, changes.client().await?);
        run(&reader, "CREATE TABLE t (id int PRIMARY KEY); INSERT INTO t VALUES (1), (2)").await?;
        run(&reader, "ALTER TABLE t ADD CONSTRAINT positive CHECK (id > 0) NOT VALID").await?;
        run(&reader, "BEGIN; SELECT count(*) FROM t").await?;
        let is_locked = "SELECT count(*) > 0 FROM pg_locks WHERE relation = 't'::regclass";
        await_value(&changer, is_locked, "t").await?;
        run(&changer, "SET lock_timeout = '10s'").await?;
        for _ in 0..2 {
            run(&changer, "ALTER TABLE t VALIDATE CONSTRAINT positive").await?;
        }
        run(&reader, "INSERT INTO t VALUES (3); COMMIT").await?;
        let is_valid = "SELECT convalidated FROM pg_constraint WHERE conname = 'positive'";
        ensure!(value(&reader, is_valid).await? == "t");
        Ok(())
    })
}

async fn drops_under_a_reader(reads: &Running, changes: &Running) -> Result<()> {
    let (a, b, c) = (reads.client().await?, changes.client().await?, reads.client().await?);
    run(&a, "CREATE TABLE t (id int PRIMARY KEY); INSERT INTO t VALUES (1), (2)").await?;
    let a_pid = value(&a, "SELECT pg_backend_pid()").await?;
    let b_pid = value(&b, "SELECT pg_backend_pid()").await?;
    run(&a, "BEGIN").await?;
    ensure!(value(&a, "SELECT count(*) FROM t WHERE id > 0").await? == "2");
    // A reader announces its lock to other gateways in the background.
    let oid = value(&c, "SELECT 't'::regclass::oid").await?;
    let is_locked = format!("SELECT count(*) > 0 FROM pg_locks WHERE relation = {oid}");
    await_value(&b, &is_locked, "t").await?;
    let dropping = in_background(b, "DROP TABLE t");
    let blocking = format!("SELECT pg_blocking_pids({b_pid})");
    let looks = changes.client().await?;
    await_value(&looks, &blocking, &format!("{{{a_pid}}}")).await?;
    ensure!(!dropping.is_finished(), "dropped under a reader");
    run(&c, "BEGIN").await?;
    for client in [&a, &c] {
        ensure!(value(client, "SELECT count(*) FROM t").await? == "2");
    }
    run(&a, "COMMIT").await?;
    dropping.await?.1?;
    let gone = value(&c, "SELECT count(*) FROM t").await.err().context("it is gone")?;
    ensure!(code(&gone).as_deref() == Some("42P01"), "{gone:?}");
    Ok(())
}

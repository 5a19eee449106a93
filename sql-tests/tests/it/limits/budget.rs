//! Caches use free memory and give it back, so statements on large tables stay within the limit.

use std::{
    thread,
    time::{Duration, Instant},
};

use anyhow::{Context, Result, ensure};
use cortex_sql_tests::{Client, CortexServer};

use super::value;
use crate::subscriptions::subscribe;

fn megabytes(client: &mut Client, part: &str) -> Result<f64> {
    let sql = format!("SELECT value / 2 ^ 20 FROM cortex.metrics WHERE labels::text ~ '{part}'");
    Ok(value(client, &sql)?.parse()?)
}

fn check_peak(server: &CortexServer, limit_megabytes: usize) -> Result<()> {
    let status = std::fs::read_to_string(format!("/proc/{}/status", server.process_id()))?;
    let kilobytes = |name: &str| -> Result<usize> {
        let line = status.lines().find_map(|line| line.strip_prefix(name)).context("a line")?;
        Ok(line.trim().trim_end_matches(" kB").parse()?)
    };
    let peak = kilobytes("VmHWM:")? - kilobytes("RssFile:")?;
    println!("peak: {} MB", peak >> 10);
    ensure!(peak < limit_megabytes << 10, "the peak was {peak} kB");
    Ok(())
}

fn fill(client: &mut Client, n_rows: usize, width: usize) -> Result<()> {
    client.simple(
        "CREATE TABLE t (id int PRIMARY KEY, n int, body text) WITH (shard_by = 'hash(id)')",
    )?;
    let body = "x".repeat(width);
    let lines = (0..n_rows).map(|id| format!("{id}\t1\t{body}"));
    client.copy_lines("COPY t FROM STDIN", lines)?;
    Ok(())
}

#[test]
fn caches_shrink_before_a_statement_fails() -> Result<()> {
    let server = CortexServer::start_with(1, &["--memory", "400MB"])?;
    let mut client = server.connect()?;
    client.simple(
        "CREATE TABLE t (id int PRIMARY KEY); INSERT INTO t SELECT generate_series(1, 9000)",
    )?;
    // The rows do not store this value, but the column cache does.
    client.simple("ALTER TABLE t ADD body text DEFAULT repeat('x', 13000)")?;
    assert_eq!(value(&mut client, "SELECT count(body) FROM t")?, "9000");
    ensure!(megabytes(&mut client, "column_cache")? > 90.0);
    // The value counts three times.
    let sql = "SELECT octet_length(repeat(repeat('x', 1000), 70000))";
    assert_eq!(value(&mut client, sql)?, "70000000");
    ensure!(megabytes(&mut client, "column_cache")? < 50.0);
    check_peak(&server, 400)
}

#[test]
fn scan_filter_and_sort_of_wide_rows_stay_within_the_limit() -> Result<()> {
    let server = CortexServer::start_with(4, &["--memory", "256MB"])?;
    let mut client = server.connect()?;
    fill(&mut client, 6_000, 1)?;
    client.simple("ALTER TABLE t ADD wide text DEFAULT repeat('x', 100000)")?;
    assert_eq!(value(&mut client, "SELECT count(wide) FROM t WHERE id % 3 > 0")?, "4000");
    for order in ["id", "n - id"] {
        let sql = format!(
            "SELECT count(wide) FROM (SELECT * FROM t WHERE id < 2500 ORDER BY {order} OFFSET 1) s"
        );
        assert_eq!(value(&mut client, &sql)?, "2499");
    }
    check_peak(&server, 256)
}

#[test]
fn write_of_more_old_rows_than_a_request_holds_changes_all_of_them() -> Result<()> {
    let server = CortexServer::start(1)?;
    let mut client = server.connect()?;
    fill(&mut client, 200, 100_000)?;
    for (sql, rest) in [("UPDATE t SET body = '', n = id", "200"), ("DELETE FROM t", "0")] {
        client.simple("BEGIN")?;
        assert_eq!(client.simple(&format!("{sql} WHERE n = 1 RETURNING id"))?.text().len(), 200);
        assert_eq!(value(&mut client, "SELECT count(*) FROM t")?, rest);
        assert_eq!(value(&mut client, "SELECT count(*) FROM t WHERE n <> id")?, "0");
        client.simple("ROLLBACK")?;
    }
    Ok(())
}

#[test]
#[ignore = "nightly: writes several gigabytes"]
fn table_larger_than_memory_stays_within_the_limit() -> Result<()> {
    for (n_shards, width) in [(1, 500), (4, 500), (4, 100_000), (1, 10_000_000), (4, 10_000_000)] {
        let server = CortexServer::start_with(n_shards, &["--memory", "512MB"])?;
        let (mut client, n_rows) = (server.connect()?, 1_000_000_000 / width);
        fill(&mut client, n_rows, width)?;
        for sql in [
            "SELECT count(body) FROM t WHERE id % 3 > 0",
            "CREATE INDEX ON t (n)",
            "UPDATE t SET n = 2 WHERE id % 2 = 0",
            "MERGE INTO t USING (SELECT id FROM t) s ON s.id = t.id WHEN MATCHED THEN UPDATE SET n = n",
            "CREATE FUNCTION f() RETURNS trigger LANGUAGE plpgsql AS 'BEGIN ASSERT OLD.body IS NOT NULL; RETURN OLD; END';
             CREATE TRIGGER b BEFORE DELETE ON t FOR EACH ROW EXECUTE FUNCTION f()",
            "DELETE FROM t WHERE n = 1",
            "ALTER TABLE t ALTER n TYPE bigint",
        ] {
            let context = || format!("{n_shards} shards, {width} bytes: {sql}");
            client.simple(sql).with_context(context)?;
            check_peak(&server, 512).with_context(context)?;
        }
        assert_eq!(value(&mut client, "SELECT sum(n) FROM t")?, n_rows.to_string());
    }
    Ok(())
}

#[test]
#[ignore = "nightly: writes several gigabytes"]
fn transaction_of_a_gigabyte_replicates_within_the_limit() -> Result<()> {
    const N_ROWS: usize = 2_000_000;
    let start = || CortexServer::start_with(3, &["--memory", "512MB"]);
    let (publisher, subscriber) = (start()?, start()?);
    let (mut source, mut client) = (publisher.connect()?, subscriber.connect()?);
    // A home table keeps the rows in one transaction of the stream.
    source.simple("CREATE TABLE t (id int PRIMARY KEY, n int, body text)")?;
    source.simple("CREATE PUBLICATION p FOR TABLE t")?;
    fill(&mut client, 0, 0)?;
    client.simple(&subscribe(&publisher.target, "WITH (copy_data = false)"))?;
    source.simple(&format!(
        "INSERT INTO t SELECT id, 1, repeat(md5(id::text), 16) FROM generate_series(1, {N_ROWS}) id"
    ))?;
    let end = value(&mut source, "SELECT pg_current_wal_lsn()")?;
    let is_applied = format!("SELECT confirmed_flush_lsn >= '{end}' FROM pg_replication_slots");
    let since = Instant::now();
    while value(&mut source, &is_applied)? != "t" {
        ensure!(since.elapsed() < Duration::from_secs(600), "{}", subscriber.log());
        thread::sleep(Duration::from_millis(200));
    }
    let count = "SELECT count(*) FROM t WHERE body = repeat(md5(id::text), 16)";
    assert_eq!(value(&mut client, count)?, N_ROWS.to_string());
    check_peak(&publisher, 512).context("the publisher")?;
    check_peak(&subscriber, 512).context("the subscriber")
}

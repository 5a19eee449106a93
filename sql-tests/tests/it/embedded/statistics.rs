//! Statistics describe the data, choose plans, and never hold up or fail a query.
//!
//! Every statement has the client's time limit of two minutes.

use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use cortex_sql_tests::Client;

use super::{Database, Way, faulty::Health};

const HASHED: &str = "WITH (shard_by = 'hash(id)')";
const REFRESH_WAIT: Duration = Duration::from_secs(90);

fn run(client: &mut Client, sql: &str) -> Result<String> {
    let rows = client.simple(sql).with_context(|| sql.to_owned())?.text();
    Ok(rows.into_iter().flatten().flatten().collect::<Vec<_>>().join("\n"))
}

/// Creates 6,000 events. `a` and `b` are 0 in all rows but 12, where they equal `id`.
fn create_events(client: &mut Client, placement: &str) -> Result<()> {
    let sql = format!(
        "DROP TABLE IF EXISTS events; \
         CREATE TABLE events (id int PRIMARY KEY, a int, b int) {placement}; \
         CREATE INDEX by_a ON events (a); CREATE INDEX by_b ON events (b); \
         INSERT INTO events SELECT i, i * (i % 500 = 0)::int, i * (i % 500 = 1)::int \
         FROM generate_series(1, 6000) i"
    );
    run(client, &sql).map(drop)
}

/// Checks that the row executor reads at most `n_max` rows, and that its first scan has `first`.
fn expect_plan(client: &mut Client, sql: &str, first: &str, n_max: usize) -> Result<()> {
    let plan = run(client, &format!("EXPLAIN (ANALYZE, TIMING OFF) {sql}"))?;
    let scans: Vec<&str> = plan.lines().filter(|line| line.contains("route=")).collect();
    let count = |line: &&str| number_after(line, "actual rows=");
    let n_read = scans.iter().map(count).sum::<Result<f64>>()?;
    let is_expected = plan.starts_with("RowExecutor") && scans[0].contains(first);
    ensure!(is_expected && n_read <= n_max as f64, "{sql}\n{plan}");
    Ok(())
}

fn number_after(text: &str, label: &str) -> Result<f64> {
    let (_, rest) = text.split_once(label).with_context(|| format!("no {label} in {text}"))?;
    Ok(rest.split([' ', ')', ',', '\n']).next().unwrap_or_default().parse()?)
}

fn await_plan(client: &mut Client, sql: &str, part: &str) -> Result<()> {
    let begun = Instant::now();
    loop {
        let plan = run(client, &format!("EXPLAIN (COSTS OFF) {sql}"))?;
        if plan.contains(part) {
            return Ok(());
        }
        ensure!(begun.elapsed() < REFRESH_WAIT, "no {part} in\n{plan}");
        std::thread::sleep(Duration::from_millis(50));
    }
}

#[test]
fn skewed_values_choose_the_index_for_literals_and_parameters() -> Result<()> {
    let database = Database::start_with(2, Way::Served)?;
    let client = &mut database.connect()?;
    for placement in ["", HASHED] {
        create_events(client, placement)?;
        run(client, "ANALYZE events")?;
        run(client, "DEALLOCATE ALL; PREPARE p AS SELECT * FROM events WHERE a = $1 AND b = $2")?;
        for (a, b, index) in [(0, 501, "by_b"), (500, 0, "by_a"), (0, 1001, "by_b")] {
            let sql = format!("SELECT * FROM events WHERE a = {a} AND b = {b}");
            expect_plan(client, &sql, index, 1)?;
            expect_plan(client, &format!("EXECUTE p({a}, {b})"), index, 1)?;
        }
        // Without statistics an equality wins against any range.
        expect_plan(client, "SELECT * FROM events WHERE a = 0 AND b > 3000", "by_b", 6)?;
    }
    Ok(())
}

#[test]
fn skewed_values_choose_the_join_order() -> Result<()> {
    let database = Database::start(2)?;
    let client = &mut database.connect()?;
    create_events(client, HASHED)?;
    run(
        client,
        "CREATE TABLE notes (id int PRIMARY KEY, c int); CREATE INDEX ON notes (c); \
         INSERT INTO notes SELECT id, b FROM events; \
         CREATE TABLE picks (n int); INSERT INTO picks VALUES (5), (6), (7)",
    )?;
    run(client, "ANALYZE")?;
    let join = "SELECT * FROM events JOIN notes USING (id) WHERE";
    expect_plan(client, &format!("{join} a = 0 AND c = 501"), "notes", 2)?;
    expect_plan(client, &format!("{join} a = 500 AND c = 0"), "events", 2)?;
    // No condition narrows either table, but one of them is small.
    expect_plan(client, "SELECT * FROM events JOIN picks ON id = n", "picks", 6)
}

#[test]
fn common_value_skips_the_row_executor_and_rare_value_does_not() -> Result<()> {
    let database = Database::start(1)?;
    let client = &mut database.connect()?;
    run(
        client,
        "CREATE TABLE jobs (id int PRIMARY KEY, state text, n int); CREATE INDEX ON jobs (state); \
         INSERT INTO jobs SELECT i, CASE WHEN i <= 5 THEN 'new' ELSE 'done' END, i \
         FROM generate_series(1, 36000) i",
    )?;
    run(client, "ANALYZE jobs; PREPARE p AS SELECT sum(n) FROM jobs WHERE state = $1")?;
    for _ in 0..2 {
        database.faults.asked();
        ensure!(run(client, "EXECUTE p('done')")? == (36_000 * 36_001 / 2 - 15).to_string());
        let asked = database.faults.asked();
        ensure!(!asked.contains_key("scan_rows"), "{asked:?}");
        expect_plan(client, "EXECUTE p('new')", "jobs_state_idx", 5)?;
    }
    Ok(())
}

#[test]
fn prepared_plan_follows_updates_without_analyze() -> Result<()> {
    let database = Database::start(2)?;
    let client = &mut database.connect()?;
    create_events(client, HASHED)?;
    run(client, "PREPARE p AS SELECT * FROM events WHERE a = 0 AND b = 1")?;
    await_plan(client, "EXECUTE p", "by_b")?;
    // Neither the number of rows nor their size changes.
    run(client, "UPDATE events SET a = id - 1, b = 1")?;
    await_plan(client, "EXECUTE p", "by_a")?;
    expect_plan(client, "EXECUTE p", "by_a", 1)
}

#[test]
fn point_reads_and_writes_request_no_sample() -> Result<()> {
    let database = Database::start(2)?;
    let client = &mut database.connect()?;
    create_events(client, HASHED)?;
    for sql in [
        "SELECT * FROM events WHERE id = 5",
        "SELECT * FROM events WHERE id IN (5, 6)",
        "UPDATE events SET a = 1 WHERE id = 5",
        "SELECT sum(a) FROM events",
        "SELECT * FROM pg_stats WHERE tablename = 'other'",
    ] {
        run(client, sql)?;
    }
    ensure!(database.faults.samples() == 0);
    run(client, "ANALYZE events")?;
    ensure!(database.faults.samples() == 2);
    Ok(())
}

#[test]
fn unreachable_shard_neither_fails_nor_delays_queries_of_other_shards() -> Result<()> {
    let database = Database::start(2)?;
    let client = &mut database.connect()?;
    run(
        client,
        "CREATE TABLE t (id int, n int, PRIMARY KEY (id, n)) WITH (shard_by = 'hash(id)'); \
         INSERT INTO t SELECT i % 100, i FROM generate_series(1, 2000) i; \
         SET statement_timeout = '20s'",
    )?;
    let sql = "SELECT count(*) FROM t WHERE id = 5";
    let route = run(client, "EXPLAIN SELECT * FROM t WHERE id = 5 AND n = 5")?;
    let other = 3 - number_after(&route, "One(shard ")? as u32;
    for health in [Health::Hangs, Health::Down] {
        database.faults.set_health(other, health);
        ensure!(run(client, sql)? == "20");
        run(client, &format!("EXPLAIN {sql}"))?;
        ensure!(run(client, "SELECT count(*) FROM pg_stats")? == "0");
    }
    run(client, "ANALYZE t")?;
    ensure!(client.notices.iter().any(|it| it.starts_with("skipping \"t\" --- ")));
    database.faults.set_health(other, Health::Up);
    run(client, "ANALYZE VERBOSE t")?;
    let report = "\"t\": 2000 rows in sample, 2000 estimated total rows";
    ensure!(client.notices.iter().any(|it| it == report), "{:?}", client.notices);
    database.faults.set_health(other, Health::Down);
    ensure!(run(client, "SELECT count(*) FROM pg_stats")? == "2");
    Ok(())
}

#[test]
fn partial_samples_of_several_shards_estimate_the_whole_table() -> Result<()> {
    let database = Database::start(3)?;
    let client = &mut database.connect()?;
    // So many columns limit the sample to 3,000 rows of each shard.
    let padding: String = (0..93).map(|n| format!(", p{n} bool")).collect();
    run(
        client,
        &format!(
            "CREATE TABLE t (id int PRIMARY KEY, late int, shared int, pairs int, skewed int, \
             wide text, e vector(100) {padding}) {HASHED}; \
             INSERT INTO t SELECT i, CASE WHEN i > 18000 THEN 1 END, i % 1000, i / 2, \
             CASE WHEN i % 4 = 0 THEN -1 ELSE i END, repeat('x', 300) || i % 7, \
             array_fill(i, ARRAY[100])::vector FROM generate_series(1, 24000) i"
        ),
    )?;
    let histogram_middle = "(histogram_bounds::text::int[])[51]";
    for (column, statistic, expected, tolerance) in [
        ("id", "n_distinct", -1.0, 0.0),
        ("id", histogram_middle, 12_000.0, 0.05),
        ("late", "null_frac", 0.75, 0.03),
        ("late", "n_distinct", 1.0, 0.0),
        ("shared", "n_distinct", 1_000.0, 0.15),
        ("shared", "(most_common_vals IS NULL)::int", 1.0, 0.0),
        ("pairs", "n_distinct", -0.5, 0.25),
        ("skewed", "(most_common_vals::text = '{-1}')::int", 1.0, 0.0),
        ("skewed", "most_common_freqs[1]", 0.25, 0.1),
        ("wide", "n_distinct", 7.0, 0.0),
        ("wide", "avg_width", 305.0, 0.0),
        ("e", "n_distinct", -1.0, 0.0),
        ("e", "(histogram_bounds IS NULL)::int", 1.0, 0.0),
    ] {
        let sql = format!("SELECT {statistic} FROM pg_stats WHERE attname = '{column}'");
        let found: f64 = run(client, &sql)?.parse()?;
        ensure!((found / expected - 1.0).abs() <= tolerance, "{sql}: {found}, not {expected}");
    }
    Ok(())
}

#[test]
fn table_above_the_scan_limit_is_sampled_in_blocks() -> Result<()> {
    let database = Database::start(1)?;
    let client = &mut database.connect()?;
    run(client, "CREATE TABLE t (id int PRIMARY KEY, late int, wide text)")?;
    for first in (0..9_000).step_by(1_000) {
        let rows = format!("generate_series({first}, {first} + 999) i");
        let late = "CASE WHEN i >= 6750 THEN 1 END";
        run(client, &format!("INSERT INTO t SELECT i, {late}, repeat('x', 16000) FROM {rows}"))?;
    }
    run(client, "ANALYZE VERBOSE t")?;
    let report = client.notices.last().context("no report")?;
    ensure!((500.0..2_100.0).contains(&number_after(report, ": ")?), "{report}");
    let nulls = run(client, "SELECT null_frac FROM pg_stats WHERE attname = 'late'")?;
    ensure!((0.72..0.78).contains(&nulls.parse::<f64>()?), "{nulls}");
    ensure!(run(client, "SELECT n_distinct FROM pg_stats WHERE attname = 'id'")? == "-1");
    Ok(())
}

#[test]
fn explain_estimates_rows_on_every_executor() -> Result<()> {
    let database = Database::start(2)?;
    let client = &mut database.connect()?;
    create_events(client, HASHED)?;
    let plan = run(client, "EXPLAIN SELECT * FROM events")?;
    ensure!(plan.lines().next().is_some_and(|it| it.ends_with(" rows=6000 width=12)")), "{plan}");
    run(client, "ANALYZE events")?;
    for executor in ["auto", "off"] {
        run(client, &format!("SET cortex.row_executor = {executor}"))?;
        for (sql, expected) in [
            ("SELECT 1", 1.0),
            ("SELECT * FROM events WHERE id = 7", 1.0),
            ("SELECT * FROM events WHERE a = 0", 5_988.0),
            ("SELECT * FROM events WHERE a <> 0", 12.0),
            ("SELECT * FROM events WHERE a IN (500, 1000)", 2.0),
            ("SELECT * FROM events WHERE id > 1000 AND id <= 2500", 1_500.0),
            ("SELECT * FROM events ORDER BY a LIMIT 20", 20.0),
            ("SELECT a, count(*) FROM events GROUP BY a", 13.0),
            ("SELECT * FROM events x JOIN events y USING (id) WHERE x.a > 0", 12.0),
            ("DELETE FROM events WHERE a = 500", 0.0),
        ] {
            let plan = run(client, &format!("EXPLAIN {sql}"))?;
            ensure!(plan.lines().all(|line| line.contains("  (cost=")), "{plan}");
            let rows = number_after(&plan, " rows=")?;
            ensure!((rows - expected).abs() <= 0.1 * expected, "{sql}\n{plan}");
            let json = run(client, &format!("EXPLAIN (FORMAT JSON) {sql}"))?;
            let number = |key: &str| number_after(&json, &format!("\"{key}\": "));
            ensure!(number("Plan Rows")? == rows, "{json}");
            ensure!(number("Plan Width")? == number_after(&plan, " width=")?, "{json}");
            ensure!(number("Total Cost")? > 0.0, "{json}");
            ensure!(number("Total Cost")? >= number("Startup Cost")?, "{json}");
            for options in ["COSTS OFF", "COSTS OFF, FORMAT JSON"] {
                let plan = run(client, &format!("EXPLAIN ({options}) {sql}"))?;
                ensure!(!plan.to_lowercase().contains("cost"), "{plan}");
            }
        }
    }
    Ok(())
}

//! Statements that need too much memory fail with 53200, and the process stays below its limit.

use anyhow::Result;
use cortex_sql_tests::CortexServer;

use super::{fails, value};

#[test]
fn values_and_states_beyond_the_budget_fail_with_53200() -> Result<()> {
    let server = CortexServer::start(1)?;
    let mut client = server.connect()?;
    client.simple("SET cortex.query_memory = '16MB'")?;
    for sql in [
        "SELECT length(repeat('x', 1000000000))",
        "SELECT length(lpad('x', 200000000))",
        "SELECT length(replace(repeat('a', 20000), 'a', repeat('b', 20000)))",
        "SELECT cardinality(array_fill(repeat('x', 100000), ARRAY[100000]))",
        "SELECT length(string_agg(repeat('x', 320000), '')) FROM generate_series(1, 10000)",
        "SELECT length(string_agg(repeat('x', 320000 + g), '')) FROM generate_series(1, 10000) g",
        "SELECT cardinality(array_agg(g)) FROM generate_series(1, 100000000) g",
        "SELECT max(a) FROM (SELECT array_agg(g) OVER () a FROM generate_series(1, 60000) g) x",
        "SELECT max(s) FROM (SELECT sum(g) OVER (ORDER BY g / 1000000) s
         FROM generate_series(1, 400000) g) x",
    ] {
        fails(&mut client, sql, "53200")?;
    }
    // Each level would double the condition if it moved below all of them.
    let sql = format!(
        "SELECT sum(n) FROM {}generate_series(-1::bigint, 3) n{} WHERE n > 0",
        "(SELECT n + n AS n FROM ".repeat(40),
        ") s".repeat(40)
    );
    assert_eq!(value(&mut client, &sql)?, (6_u64 << 40).to_string());
    // One large value in many rows needs no more than a few copies at a time.
    let sql = "SELECT count(s), max(length(s)) FROM (SELECT repeat('x', 300000) s OFFSET 0) a,
               generate_series(1, 8000)";
    assert_eq!(value(&mut client, sql)?, "8000 300000");
    let sql = "SELECT count(u), max(length(s || u)) FROM (SELECT repeat('x', 300000) || g s
               FROM generate_series(1, 1) g) a, unnest(array_fill(1, ARRAY[8000])) u";
    assert_eq!(value(&mut client, sql)?, "8000 300002");
    let sql =
        "SELECT count(f), max(length(f)) FROM (SELECT first_value(s) OVER (ORDER BY g) f FROM (
                   SELECT g, CASE g WHEN 1 THEN repeat('x', 300000) END s
                   FROM generate_series(1, 8000) g) a) b";
    assert_eq!(value(&mut client, sql)?, "8000 300000");
    let sql = "SELECT max(length((SELECT repeat('x', 300000) || max(n) FROM generate_series(1, 2) n) || g))
               FROM generate_series(1, 8000) g";
    assert_eq!(value(&mut client, sql)?, "300005");
    Ok(())
}

#[cfg(target_os = "linux")]
#[test]
fn largest_statements_fail_before_the_process_reaches_its_limit() -> Result<()> {
    use anyhow::{Context, ensure};
    const LIMIT_KB: usize = 400 << 10;
    let server = CortexServer::start_with(1, &["--memory", "400MB"])?;
    let mut large = Vec::new();
    for _ in 0..8 {
        let mut client = server.connect()?;
        client.send_query(
            "SELECT cardinality(array_agg(repeat(g::text, 100))) FROM generate_series(1, 1000000000) g",
        )?;
        large.push(client);
    }
    let (mut small, mut n_for_process) = (server.connect()?, 0);
    for client in &mut large {
        assert_eq!(value(&mut small, "SELECT sum(g) FROM generate_series(1, 1000) g")?, "500500");
        let error = client.answer().expect_err("out of memory");
        assert_eq!(error.code(), Some("53200"), "{error}");
        n_for_process += usize::from(format!("{error:?}").contains("--memory"));
    }
    ensure!(n_for_process > 0, "the limit of the process ended no statement");
    fails(&mut small, "SELECT repeat('x', 120000000), repeat('y', 120000000)", "53200")?;
    let sql = "SELECT max(cardinality((
                   SELECT array_agg(repeat(i::text, 40000)) FROM generate_series(1, 3) i) || g::text))
               FROM generate_series(1, 4000) g";
    assert_eq!(value(&mut small, sql)?, "4");
    let status = std::fs::read_to_string(format!("/proc/{}/status", server.process_id()))?;
    let kilobytes = |name: &str| -> Result<usize> {
        let line = status.lines().find_map(|line| line.strip_prefix(name)).context("a line")?;
        Ok(line.trim().trim_end_matches(" kB").parse()?)
    };
    let peak = kilobytes("VmHWM:")? - kilobytes("RssFile:")?;
    ensure!(peak < LIMIT_KB, "the peak was {peak} kB");
    Ok(())
}

//! Long statements stop when they are cancelled, and delay no other session.

use std::time::Instant;

use anyhow::{Context, Result, ensure};
use cortex_sql_tests::CortexServer;

use super::{LONG_LIKE, PROMPTLY, await_idle, fails, value};

fn long_statements() -> Vec<String> {
    let mut statements: Vec<String> = [
        "SELECT count(*) FROM generate_series(1, 1e10)",
        "SELECT count(*) FROM generate_series(1, 1000000000000)",
        "SELECT count(*) FROM generate_series(timestamp '2026-01-01', 'infinity', '1 second')",
        "SELECT count(*) FROM t, generate_series(1, id * 1000000000000)",
        "SELECT count(*) FROM t a, t b, t c, t d",
        "SELECT count(*) FROM generate_series(1, 300000) a JOIN generate_series(1, 300000) b ON a + b < 0",
        "SELECT count(*) FROM generate_series(1, 300000) a JOIN generate_series(1, 300000) b
         ON a % 2 = b % 2 AND a + b < 0",
        "SELECT max(s) FROM (SELECT sum(a.id) OVER () s FROM t a, t b, t c) x",
        "SELECT max(s) FROM (SELECT stddev(g) OVER (ORDER BY g ROWS 50000 PRECEDING) s
         FROM generate_series(1, 100000) g) x",
        "SELECT g FROM generate_series(1, 1000000000) g ORDER BY -g OFFSET 999999999",
        "SELECT repeat('ab', 5000000) ~ (repeat('[ab]{200}', 20) || '(?=c)')",
        "SELECT crypt('a', gen_salt('bf', 16))",
        "SELECT sum(exp(5000.0 + g)) FROM generate_series(1, 900) g",
        "WITH RECURSIVE r(n) AS (SELECT 1 UNION ALL SELECT n + 1 FROM r) SELECT count(*) FROM r",
    ]
    .map(str::to_owned)
    .into();
    let of_row = LONG_LIKE.replace("400000", "400000 + id");
    statements.extend([
        format!("SELECT {LONG_LIKE}"),
        format!("SELECT count(*) FROM t WHERE {of_row}"),
        format!("SELECT {of_row} FROM t WHERE id = 1"),
        format!("UPDATE t SET v = ({of_row})::text WHERE id = 1"),
        format!("INSERT INTO t VALUES (0, ({LONG_LIKE})::text)"),
    ]);
    let doubled = (1..=24)
        .map(|n| format!(", c{n} AS (SELECT a.id FROM c{0} a JOIN c{0} b USING (id))", n - 1));
    let doubled: String = doubled.collect::<String>().replace(" AS (", " AS NOT MATERIALIZED (");
    statements.push(format!(
        "WITH c0 AS (SELECT id FROM t){doubled} SELECT count(*) FROM c24, t a, t b, t c"
    ));
    let joins: String =
        (1..200).map(|n| format!(" JOIN t t{n} ON t{n}.v = t{}.v", n - 1)).collect();
    statements.push(format!("SELECT count(*) FROM t t0{joins}"));
    let list: Vec<String> = (0..100_000).map(|n| n.to_string()).collect();
    statements.push(format!(
        "SELECT count(*) FROM t a, t b, t c, t d WHERE a.id IN ({})",
        list.join(",")
    ));
    let rows = "(1,'a'),".repeat(1_000_000);
    statements.push(format!("SELECT count(*) FROM (VALUES {rows} (1,'a')) v, t a, t b, t c"));
    for item in
        ["(SELECT count(*) FROM t u WHERE u.id > t.id + N)", "sum(id) OVER (ORDER BY id + N)"]
    {
        let items: Vec<String> = (0..1000).map(|n| item.replace('N', &n.to_string())).collect();
        statements.push(format!("SELECT {} FROM t", items.join(",")));
    }
    statements
}

fn server() -> Result<CortexServer> {
    let server = CortexServer::start(2)?;
    server.connect()?.simple(
        "CREATE TABLE t (id int PRIMARY KEY, v text) WITH (shard_by = 'hash(id)');
         INSERT INTO t SELECT g, 'x' FROM generate_series(1, 2000) g",
    )?;
    Ok(server)
}

#[test]
fn long_statements_end_at_their_timeout_and_stop_working() -> Result<()> {
    let server = server()?;
    let mut client = server.connect()?;
    client.simple("SET statement_timeout = 300")?;
    for sql in long_statements() {
        let since = Instant::now();
        fails(&mut client, &sql, "57014")?;
        let shown = &sql[..sql.len().min(100)];
        ensure!(since.elapsed() < PROMPTLY, "{shown}: took {:?}", since.elapsed());
    }
    await_idle(server.process_id())?;
    client.simple("RESET statement_timeout")?;
    assert_eq!(value(&mut client, "SELECT count(*), max(v) FROM t")?, "2000 x");
    Ok(())
}

#[test]
fn busy_cores_delay_neither_logins_nor_reads_nor_cancels() -> Result<()> {
    let server = server()?;
    let n_cores = std::thread::available_parallelism()?.get();
    let of_row = LONG_LIKE.replace("400000", "400000 + id");
    let mut busy = Vec::new();
    for _ in 0..=n_cores {
        for sql in [format!("SELECT {LONG_LIKE}"), format!("SELECT count(*) FROM t WHERE {of_row}")]
        {
            busy.push(server.connect()?);
            busy.last_mut().context("a client")?.send_query(&sql)?;
        }
    }
    std::thread::sleep(std::time::Duration::from_secs(1));
    let since = Instant::now();
    let mut other = server.connect()?;
    assert_eq!(value(&mut other, "SELECT v FROM t WHERE id = 7")?, "x");
    assert_eq!(value(&mut other, "SELECT count(*) FROM t WHERE v LIKE 'x%'")?, "2000");
    for client in &mut busy {
        client.cancel_key.cancel()?;
        assert_eq!(client.answer().expect_err("cancelled").code(), Some("57014"));
        assert_eq!(value(client, "SELECT repeat('a', 2) LIKE 'a%'")?, "t");
    }
    ensure!(since.elapsed() < 2 * PROMPTLY, "took {:?}", since.elapsed());
    await_idle(server.process_id())
}

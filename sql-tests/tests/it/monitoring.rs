//! Tests the statistics views of one process.

use anyhow::{Context, Result};
use cortex_sql_tests::{Client, CortexServer};

/// Returns the rows of a query, with `|` between values and `;` between rows.
pub(crate) fn table(client: &mut Client, sql: &str) -> Result<String> {
    let rows = client.simple(sql).with_context(|| sql.to_owned())?.text();
    let row = |row: Vec<Option<String>>| {
        row.into_iter().map(Option::unwrap_or_default).collect::<Vec<_>>().join("|")
    };
    Ok(rows.into_iter().map(row).collect::<Vec<_>>().join(";"))
}

#[test]
fn statements_are_grouped_without_their_constants() -> Result<()> {
    let server = CortexServer::start(4)?;
    let mut client = server.connect()?;
    client.simple("CREATE EXTENSION pg_stat_statements; CREATE TABLE t (id int PRIMARY KEY) WITH (shard_by = 'hash(id)')")?;
    client.simple("INSERT INTO t SELECT generate_series(1, 100)")?;
    client.simple("SELECT pg_stat_statements_reset()")?;
    for id in 98..103 {
        client.simple(&format!("SELECT * FROM t WHERE id = {id}"))?;
        client.extended(&format!("select * from t where id={id}"), &[], false)?;
    }
    client.simple("SELECT id % 7 FROM t")?;
    client.simple("SELECT id % 0 FROM t").expect_err("a division by zero");
    client.simple("DELETE FROM t WHERE id > 90")?;
    client.simple("CREATE USER app PASSWORD 'secret'")?;
    let listed = "SELECT query, calls, rows, max_shards, errors FROM pg_stat_statements WHERE query NOT LIKE '%pg_stat%' \
                  AND p99_exec_time BETWEEN min_exec_time AND max_exec_time AND total_exec_time > 0 ORDER BY query";
    let expected = "CREATE USER app PASSWORD $1|1|0|0|0;DELETE FROM t WHERE id > $1|1|10|4|0;\
                    SELECT * FROM t WHERE id = $1|10|6|1|0;SELECT id % $1 FROM t|1|100|4|1";
    assert_eq!(table(&mut client, listed)?, expected);
    client.simple("SET ROLE app")?;
    let others =
        "SELECT DISTINCT query, queryid FROM pg_stat_statements WHERE userid <> 'app'::regrole";
    assert_eq!(table(&mut client, others)?, "<insufficient privilege>|");
    for sql in
        ["SELECT pg_stat_statements_reset()", "SELECT pg_stat_reset()", "TABLE cortex.problems"]
    {
        assert_eq!(client.simple(sql).expect_err(sql).code(), Some("42501"));
    }
    Ok(())
}

#[test]
fn tables_indexes_and_databases_count_their_work() -> Result<()> {
    let server = CortexServer::start(2)?;
    let mut client = server.connect()?;
    client.simple("CREATE TABLE t (id int PRIMARY KEY, a int, b int); CREATE INDEX t_a ON t (a); CREATE INDEX t_unused ON t (b, a)")?;
    client.simple("SELECT pg_stat_reset()")?;
    for sql in [
        "INSERT INTO t SELECT g, g, g FROM generate_series(1, 1000) g",
        "INSERT INTO t VALUES (1000, 0, 0), (1001, 0, 0) ON CONFLICT (id) DO UPDATE SET b = 1",
        "UPDATE t SET b = 2 WHERE id = 5",
        "BEGIN; DELETE FROM t WHERE id = 6; COMMIT; BEGIN; SELECT * FROM t WHERE id = 7; ROLLBACK",
        "SELECT * FROM t WHERE a = 8",
        "SELECT sum(a + b + id) FROM t",
    ] {
        client.simple(sql)?;
    }
    client.simple("SELEKT").expect_err("a syntax error");
    let database = "SELECT xact_commit, xact_rollback, tup_inserted, tup_updated, tup_deleted FROM pg_stat_database";
    assert_eq!(table(&mut client, database)?, "7|2|1001|2|1");
    let tables = "SELECT seq_scan, seq_tup_read, idx_scan, idx_tup_fetch, n_tup_ins, n_tup_upd, n_tup_del FROM pg_stat_user_tables";
    assert_eq!(table(&mut client, tables)?, "1|1000|4|4|1001|2|1");
    let indexes = "SELECT indexrelname, idx_scan FROM pg_stat_user_indexes ORDER BY 1";
    assert_eq!(table(&mut client, indexes)?, "t_a|1;t_pkey|3;t_unused|0");
    client.simple("SELECT pg_stat_reset()")?;
    assert_eq!(table(&mut client, tables)?, "0|0|0|0|0|0|0");
    let written =
        "SELECT sum(value) FROM cortex.metrics WHERE name = 'cortexdb_shard_rows_written_total'";
    assert_eq!(table(&mut client, written)?, "1004");
    Ok(())
}

#[test]
fn damaged_block_is_reported_and_other_rows_stay_usable() -> Result<()> {
    let mut server = CortexServer::start(1)?;
    server.connect()?.simple(
        "CREATE TABLE t (id int PRIMARY KEY, v text); \
         INSERT INTO t SELECT n, md5(n::text) FROM generate_series(1, 5000) n",
    )?;
    server.stop()?;
    let path = server.data_dir().join("shard-1/state/keyspaces/1/tables/0");
    let mut bytes = std::fs::read(&path)?;
    let middle = bytes.len() / 2;
    bytes[middle] ^= 1;
    std::fs::write(path, bytes)?;
    server.restart()?;
    let mut client = server.connect()?;
    let error = client.simple("SELECT max(v) FROM t").expect_err("damage").to_string();
    assert!(error.contains("XX001") && error.contains("tables/0"), "{error}");
    let problems = "SELECT kind FROM cortex.problems WHERE message LIKE '%tables/0%'";
    assert_eq!(table(&mut client, problems)?, "damaged_file");
    assert_eq!(table(&mut client, "UPDATE t SET v = 'new' WHERE id = 1 RETURNING v")?, "new");
    Ok(())
}

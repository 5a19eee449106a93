//! What indexes store beside their keys: INCLUDE columns, and the key order of hash tables.

use anyhow::{Context, Result, ensure};
use cortex_sql_tests::Client;

use crate::embedded::Database;

/// Checks that the plan of a query contains `access`, and that a table scan finds the same rows.
/// `#` marks a column that the reference query hides from every index.
fn check(client: &mut Client, marked: &str, access: &str) -> Result<()> {
    let sql = marked.replace('#', "");
    let plan = client.simple(&format!("EXPLAIN {sql}")).with_context(|| sql.clone())?.text();
    let plan = plan.into_iter().flatten().flatten().collect::<Vec<_>>().join("\n");
    ensure!(plan.contains(access), "{sql} does not use {access}:\n{plan}");
    let expected = client.simple(&marked.replace('#', " + 0"))?.text();
    ensure!(!expected.is_empty(), "{sql} finds nothing");
    for executor in ["off", "auto"] {
        client.simple(&format!("SET cortex.row_executor = {executor}"))?;
        let found = client.simple(&sql).with_context(|| sql.clone())?.text();
        ensure!(found == expected, "{sql}: {found:?}, expected {expected:?}");
    }
    Ok(())
}

fn error_of(client: &mut Client, sql: &str) -> String {
    client.simple(sql).err().map_or_else(|| "none".to_owned(), |error| error.to_string())
}

#[test]
fn included_columns_are_read_from_the_index() -> Result<()> {
    let database = Database::start(2)?;
    let mut client = database.connect()?;
    for placement in ["", "WITH (shard_by = 'hash(id)')"] {
        client.simple(&format!(
            "DROP TABLE IF EXISTS t, child; \
             CREATE TABLE t (id int PRIMARY KEY, a int, b int, n numeric, s text, j jsonb) {placement}; \
             INSERT INTO t SELECT i, i % 100, nullif(i % 7, 0), i * 1.50, nullif(repeat('x', i % 300), 'x'), \
                                  jsonb_build_array(i) FROM generate_series(1, 900) i; \
             CREATE INDEX ON t (a, n) INCLUDE (n, s, j); CREATE UNIQUE INDEX ON t (b, id) INCLUDE (s)"
        ))?;
        for change in [
            "SELECT 1",
            "UPDATE t SET s = 'changed', n = n + 0.001 WHERE a IN (1, 54)",
            "BEGIN; UPDATE t SET s = NULL, j = NULL WHERE id = 254; DELETE FROM t WHERE id = 554",
            "COMMIT",
            "ALTER TABLE t ALTER s TYPE varchar(500), ALTER n TYPE numeric(12, 4)",
        ] {
            client.simple(change).context(change)?;
            for query in [
                "SELECT id, n, s, j FROM t WHERE a# IN (0, 1, 54, 55) ORDER BY id",
                "SELECT n, s FROM t WHERE a# > 50 ORDER BY a#, n LIMIT 30 OFFSET 33",
                "SELECT id, s FROM t WHERE b# = 2 ORDER BY id",
                "SELECT id, s FROM t WHERE b# IS NULL ORDER BY id",
            ] {
                check(&mut client, query, "IndexOnlyScan")?;
            }
        }
    }
    Ok(())
}

#[test]
fn a_unique_index_with_included_columns_stays_unique() -> Result<()> {
    let database = Database::start(1)?;
    let mut client = database.connect()?;
    client.simple(
        "CREATE TABLE t (id int PRIMARY KEY, a int, s text, UNIQUE (a) INCLUDE (s)); \
         CREATE TABLE child (a int REFERENCES t (a)); \
         INSERT INTO t VALUES (1, 1, 'one'), (2, NULL, 'x'), (3, NULL, 'x'), (4, 4, NULL); \
         UPDATE t SET s = 'changed' WHERE id = 1; INSERT INTO child VALUES (1), (4); \
         INSERT INTO t VALUES (9, 4, 'upserted') ON CONFLICT (a) DO UPDATE SET s = excluded.s",
    )?;
    ensure!(error_of(&mut client, "INSERT INTO t VALUES (5, 1, 'other')").contains("23505"));
    ensure!(error_of(&mut client, "UPDATE t SET a = 4 WHERE id = 2").contains("23505"));
    check(&mut client, "SELECT id, s FROM t WHERE a# IN (1, 4) ORDER BY id", "IndexOnlyScan")?;
    let upserted = client.simple("SELECT s FROM t WHERE a = 4")?.text();
    ensure!(upserted == [[Some("upserted".to_owned())]], "{upserted:?}");
    Ok(())
}

#[test]
fn the_key_order_of_a_hash_table_follows_schema_changes() -> Result<()> {
    let database = Database::start(3)?;
    let mut client = database.connect()?;
    let fill = "INSERT INTO t (id, k, v) SELECT i, i % 50, i FROM generate_series(1, 700) i";
    client.simple(
        "CREATE TABLE t (id int PRIMARY KEY, k int NOT NULL, v int) WITH (shard_by = 'hash(id)'); \
         CREATE UNIQUE INDEX t_unique ON t (id, v); CREATE INDEX ON t (v)",
    )?;
    let by_id = "SELECT * FROM t WHERE id# > 300 ORDER BY id# DESC LIMIT 9 OFFSET 70";
    let by_both = "SELECT * FROM t WHERE k# >= 7 ORDER BY k#, id# LIMIT 30";
    for (change, query, access) in [
        (fill, by_id, "key range"),
        ("DROP INDEX t_unique", by_id, "key range"),
        // This primary key does not begin with the shard key.
        (
            "ALTER TABLE t DROP CONSTRAINT t_pkey, ADD PRIMARY KEY (k, id)",
            by_both,
            "primary key order",
        ),
        ("ALTER TABLE t ALTER v TYPE bigint", by_both, "primary key order"),
        ("UPDATE t SET v = 0 WHERE k = 8; DELETE FROM t WHERE k = 7", by_both, "primary key order"),
        ("ALTER TABLE t SET (shard_by = 'hash(k)')", by_both, "key range"),
        ("ALTER TABLE t SET (shard_by = 'none')", by_both, "key range"),
        ("ALTER TABLE t SET (shard_by = 'hash(id)')", by_both, "primary key order"),
        (&format!("BEGIN; TRUNCATE t; {fill}"), by_both, "primary key order"),
        ("COMMIT", by_both, "primary key order"),
    ] {
        client.simple(change).context(change.to_owned())?;
        check(&mut client, query, access).context(change.to_owned())?;
    }
    let indexes =
        client.simple("SELECT indexname FROM pg_indexes WHERE tablename = 't' ORDER BY 1")?;
    ensure!(indexes.text().concat() == [Some("t_pkey".to_owned()), Some("t_v_idx".to_owned())]);
    Ok(())
}

#[test]
fn sorted_batches_find_duplicate_keys() -> Result<()> {
    let database = Database::start(2)?;
    let mut client = database.connect()?;
    let insert = |ids: &str| format!("INSERT INTO t SELECT i, 0 FROM ({ids}) ids (i)");
    let series = |first: u32, last: u32| format!("SELECT generate_series({first}, {last})");
    for placement in ["", "WITH (shard_by = 'hash(id)')"] {
        client.simple(&format!(
            "DROP TABLE IF EXISTS t; CREATE TABLE t (id int PRIMARY KEY, v int) {placement}; \
             CREATE INDEX ON t (v); INSERT INTO t VALUES (150, 1)"
        ))?;
        for duplicate in [
            insert(&series(100, 300)),
            insert(&format!("{} UNION ALL SELECT 450", series(400, 600))),
            format!("INSERT INTO t VALUES (450, 1); {}", insert(&series(400, 600))),
            format!("{}; {}", insert(&series(400, 600)), insert(&series(600, 800))),
        ] {
            ensure!(error_of(&mut client, &duplicate).contains("23505"), "{duplicate}");
        }
        client.simple(&format!("DELETE FROM t; {}", insert(&series(100, 300))))?;
        client.simple(&format!("{} ON CONFLICT DO NOTHING", insert(&series(250, 500))))?;
        client.simple("DELETE FROM t WHERE id % 2 = 0")?;
        let counts =
            client.simple("SELECT count(*), (SELECT count(*) FROM t WHERE v = 0) FROM t")?;
        ensure!(counts.text().concat() == [Some("200".to_owned()), Some("200".to_owned())]);
    }
    Ok(())
}

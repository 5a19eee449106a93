//! Access paths that are only chosen for large tables return the rows of a plain table scan.
//!
//! `#` in a statement marks a column. The reference statement adds `+ 0` to it, which hides the
//! column from every key and index.

use anyhow::{Context, Result, ensure};
use cortex_sql_tests::Client;

use crate::embedded::Database;

const ITEMS: usize = 9_000;

/// Joins on DataFusion in which `picks` drives lookups into `items`.
const JOINS: [&str; 9] = [
    "SELECT * FROM picks p JOIN items i ON i.id# = p.n",
    "SELECT * FROM picks p JOIN items i ON i.parent# = p.n",
    "SELECT * FROM picks p JOIN items i ON i.code = p.code AND i.parent# = p.n",
    "SELECT * FROM picks p LEFT JOIN items i ON i.parent# = p.n AND i.id % 2 = 0",
    "SELECT * FROM picks p WHERE NOT EXISTS (SELECT FROM items i WHERE i.parent# = p.n)",
    "SELECT * FROM items i WHERE i.id# IN (SELECT n FROM picks)",
    "SELECT p.n, (SELECT sum(id) FROM items i WHERE i.parent# = p.n) FROM picks p",
    "SELECT * FROM picks p JOIN (SELECT parent, count(*) FROM items GROUP BY 1) i ON i.parent# = p.n",
    "SELECT i.id, p.n FROM picks p JOIN items i ON i.parent# = p.n ORDER BY i.id, p.n",
];

/// Statements whose result would be wrong if `items` were narrowed to the join keys.
const JOINS_WITHOUT_LOOKUPS: [&str; 5] = [
    "SELECT count(*), count(p.n) FROM picks p FULL JOIN items i ON i.id# = p.n",
    "SELECT count(*) FROM items i WHERE NOT EXISTS (SELECT FROM picks WHERE n = i.id#)",
    "SELECT count(*) FROM picks WHERE n NOT IN (SELECT parent# FROM items)",
    "SELECT count(*) FROM picks p JOIN items i ON i.parent# IS NOT DISTINCT FROM p.n",
    "SELECT * FROM picks p JOIN (SELECT id FROM items ORDER BY id LIMIT 6) i ON i.id# = p.n",
];

const SCANS: [&str; 10] = [
    "SELECT * FROM items ORDER BY id# LIMIT 20",
    "SELECT * FROM items WHERE id# > 4000 ORDER BY id# LIMIT 20",
    "SELECT * FROM items WHERE id# <= 4000 AND parent % 7 = 0 ORDER BY id# DESC LIMIT 50",
    "SELECT * FROM items ORDER BY id# DESC LIMIT 5 OFFSET 2000",
    "SELECT parent FROM items WHERE parent# > 100 ORDER BY parent# LIMIT 5 OFFSET 1200",
    "SELECT * FROM items WHERE parent# = 5 ORDER BY id# OFFSET 40",
    "SELECT min(id#), max(id#) FROM items",
    "SELECT count(*) FROM items WHERE parent# >= 100 AND parent# < 2000",
    "SELECT count(*) FROM items WHERE parent# IS NULL",
    // The index selects most rows, so DataFusion scans the table instead.
    "SELECT sum(id) FROM items WHERE parent# BETWEEN 2 AND 2900",
];

/// Changes that the statements must see before they are committed.
const WRITES: &str = "BEGIN; DELETE FROM items WHERE id IN (1, 16, 4001, 9000); \
                      INSERT INTO items VALUES (-1, 5, 'c5'), (9001, 7, NULL); \
                      UPDATE items SET parent = 5 WHERE id = 4002";

fn create(client: &mut Client, placement: &str) -> Result<()> {
    let sql = format!(
        "DROP TABLE IF EXISTS picks, items; \
         CREATE TABLE picks (n bigint, code text); \
         INSERT INTO picks VALUES (5, 'c5'), (5, 'c5'), (7, 'c1'), (-3, NULL), (NULL, 'c5'), \
                                  (5000000000, 'c5'); \
         CREATE TABLE items (id int PRIMARY KEY, parent int, code text) {placement}; \
         INSERT INTO items SELECT i, nullif(i / 3, 11), 'c' || i / 3 FROM generate_series(1, {ITEMS}) i; \
         CREATE INDEX ON items (parent DESC)"
    );
    client.simple(&sql).map(drop).context(sql)
}

fn rows(client: &mut Client, sql: &str) -> Result<Vec<Vec<Option<String>>>> {
    let mut rows = client.simple(sql).with_context(|| sql.to_owned())?.text();
    if !sql.rsplit(')').next().is_some_and(|end| end.contains("ORDER BY")) {
        rows.sort();
    }
    Ok(rows)
}

/// Compares a statement with its reference, and returns it without marks.
fn check(client: &mut Client, marked: &str) -> Result<String> {
    let sql = marked.replace('#', "");
    let (found, expected) = (rows(client, &sql)?, rows(client, &marked.replace('#', " + 0"))?);
    ensure!(found == expected, "{sql}: {found:?}, expected {expected:?}");
    Ok(sql)
}

/// Returns the number of rows that a statement reads from `items`, and its plan.
fn items_read(client: &mut Client, sql: &str) -> Result<(usize, String)> {
    let lines = client.simple(&format!("EXPLAIN (ANALYZE, TIMING OFF) {sql}"))?.text();
    let plan = lines.into_iter().flatten().flatten().collect::<Vec<_>>().join("\n");
    let scan = plan.lines().find(|line| line.contains("Scan: items"));
    let count = scan.and_then(|line| line.rsplit_once("rows=")).with_context(|| plan.clone())?.1;
    Ok((count.trim_end_matches(')').parse()?, plan))
}

fn check_placement(placement: &str) -> Result<()> {
    let database = Database::start(2)?;
    let mut client = database.connect()?;
    create(&mut client, placement)?;
    for setup in ["BEGIN", WRITES] {
        client.simple(setup)?;
        for executor in ["auto", "off"] {
            client.simple(&format!("SET cortex.row_executor = {executor}"))?;
            SCANS.iter().try_for_each(|sql| check(&mut client, sql).map(drop))?;
        }
        JOINS_WITHOUT_LOOKUPS.iter().try_for_each(|sql| check(&mut client, sql).map(drop))?;
        for marked in JOINS {
            let sql = check(&mut client, marked)?;
            let (n_read, plan) = items_read(&mut client, &sql)?;
            ensure!(n_read <= 12, "{sql} has read {n_read} items:\n{plan}");
        }
        client.simple("ROLLBACK")?;
    }
    let (n_read, plan) = items_read(&mut client, &SCANS[1].replace('#', ""))?;
    ensure!(n_read <= 40, "a page has read {n_read} items:\n{plan}");
    Ok(())
}

#[test]
fn lookups_in_a_home_table_match_a_scan() -> Result<()> {
    check_placement("")
}

#[test]
fn lookups_in_a_hash_table_match_a_scan() -> Result<()> {
    check_placement("WITH (shard_by = 'hash(id)')")
}

#[test]
fn a_search_for_a_later_key_column_returns_each_row_once() -> Result<()> {
    let database = Database::start(1)?;
    let mut client = database.connect()?;
    client.simple("CREATE TABLE t (k int, id int, PRIMARY KEY (k, id))")?;
    // The shard reads 16 rows at a time, so these groups begin at every place of a batch.
    for n_first in 1..=17 {
        client.simple(&format!(
            "DELETE FROM t; INSERT INTO t SELECT (i > {n_first})::int, i FROM generate_series(1, 60) i"
        ))?;
        for executor in ["auto", "off"] {
            client.simple(&format!("SET cortex.row_executor = {executor}"))?;
            check(&mut client, "SELECT * FROM t WHERE id# IN (2, 16, 17, 18, 33, 60)")?;
        }
    }
    Ok(())
}

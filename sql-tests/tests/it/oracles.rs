//! Answers that must agree with each other, whatever they are; no other database is asked.
//!
//! - Ternary logic partitioning: rows are those for which a condition is true, those for which it is false, and those for which
//!   it is NULL. Source: Rigger and Su, "Finding Bugs in Database Systems via Query Partitioning", OOPSLA 2020.
//! - A condition in WHERE, which plans are made for, keeps as many rows as the same condition computed for each row. Source:
//!   Rigger and Su, "Detecting Optimization Bugs in Database Engines via Non-Optimizing Reference Engine Construction",
//!   ESEC/FSE 2020.
//!
//! `CORTEX_TEST_SEED` and `CORTEX_TEST_STATEMENTS` as in `differential`.

use anyhow::{Result, ensure};
use cortex_sql_tests::{Client, ClientError, CortexServer};

use crate::{
    differential::number,
    generator::{AGGREGATE, COLUMNS, Divided, Generator, SEQUENCE, TABLES, VIEWS},
};

const CONDITIONS: usize = 75;
const ROWS: i32 = 40;
const CONTRADICTIONS_MAX: usize = 10;

#[test]
fn a_condition_divides_rows_without_losing_or_doubling_any() -> Result<()> {
    let seed = number("CORTEX_TEST_SEED").unwrap_or(20_261_221);
    let n_conditions = number("CORTEX_TEST_STATEMENTS").map_or(CONDITIONS, |n| n as usize);
    println!("seed {seed}, {n_conditions} conditions");
    let server = CortexServer::start(4)?;
    let mut client = server.connect()?;
    let mut generator = Generator::new(seed);
    prepare(&mut client, &mut generator)?;
    let (mut contradictions, mut n_failed) = (Vec::new(), 0);
    for n in 0..n_conditions {
        let divided = generator.divided();
        for (whole, parts) in [partitioned(&divided), counted(&divided), computed(&divided)] {
            match (answer(&mut client, &whole), answer(&mut client, &parts)) {
                (Ok(whole_rows), Ok(parts_rows)) if whole_rows == parts_rows => {}
                (Err(error), _) | (_, Err(error)) if is_ours(&error) => {
                    contradictions.push(format!("condition {n}: {error}\n  {whole}\n  {parts}"));
                }
                (Err(error), _) | (_, Err(error)) => {
                    println!("condition {n}: {error}");
                    n_failed += 1;
                }
                (Ok(whole_rows), Ok(parts_rows)) => contradictions.push(format!(
                    "condition {n}: {} rows against {}\n  {whole}\n  {parts}",
                    whole_rows.len(),
                    parts_rows.len()
                )),
            }
        }
        if contradictions.len() >= CONTRADICTIONS_MAX {
            break;
        }
    }
    println!("{n_failed} pairs failed by what they ask");
    ensure!(
        contradictions.is_empty(),
        "{} contradictions, seed {seed}:\n\n{}",
        contradictions.len(),
        contradictions.join("\n\n")
    );
    ensure!(n_failed * 4 < n_conditions, "most conditions should mean something");
    Ok(())
}

fn prepare(client: &mut Client, generator: &mut Generator) -> Result<()> {
    client.simple("SET cortex.default_shard_by = 'primary_key'")?;
    for table in TABLES {
        client.simple(&format!("CREATE TABLE {table} ({COLUMNS})"))?;
        let rows: Vec<String> = (0..ROWS).map(|id| generator.row(id)).collect();
        client.simple(&format!("INSERT INTO {table} VALUES {}", rows.join(", ")))?;
    }
    for (view, query) in VIEWS {
        client.simple(&format!("CREATE VIEW {view} AS {query}"))?;
    }
    client.simple(&format!("CREATE SEQUENCE {SEQUENCE}"))?;
    client.simple(AGGREGATE)?;
    client.simple("CREATE INDEX t0_a ON t0 (a)")?;
    client.simple("CREATE INDEX t1_c ON t1 (c, d)")?;
    Ok(())
}

/// Returns true for an error that no statement should cause.
fn is_ours(error: &ClientError) -> bool {
    !matches!(error, ClientError::Db(error) if !error.code.starts_with("XX") && error.code != "42601")
}

/// The rows as text, sorted.
fn answer(client: &mut Client, sql: &str) -> Result<Vec<Vec<Option<String>>>, ClientError> {
    let mut rows = client.simple(sql)?.text();
    rows.sort_unstable();
    Ok(rows)
}

fn thirds(of: &Divided, items: &str) -> String {
    let Divided { from, condition, .. } = of;
    let arm = |which: &str| format!("SELECT {items} FROM {from} WHERE {which}");
    let arms = [
        arm(condition),
        arm(&format!("NOT ({condition})")),
        arm(&format!("({condition}) IS NULL")),
    ];
    arms.join(" UNION ALL ")
}

fn partitioned(of: &Divided) -> (String, String) {
    let items = of.items.join(", ");
    (format!("SELECT {items} FROM {}", of.from), thirds(of, &items))
}

fn counted(of: &Divided) -> (String, String) {
    let whole = format!("SELECT count(*) FROM {}", of.from);
    (whole, format!("SELECT sum(n)::int8 FROM ({}) AS parts", thirds(of, "count(*) AS n")))
}

fn computed(of: &Divided) -> (String, String) {
    let Divided { from, condition, .. } = of;
    let filtered = format!("SELECT count(*) FROM {from} WHERE {condition}");
    let each = format!("SELECT CASE WHEN {condition} THEN 1 ELSE 0 END AS kept FROM {from}");
    (filtered, format!("SELECT coalesce(sum(kept), 0) FROM ({each}) AS rows"))
}

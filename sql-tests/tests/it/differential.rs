//! Runs thousands of generated statements on CortexDB and PostgreSQL. Values, column names, type
//! OIDs and command tags must be equal, or both must fail with the same SQLSTATE class.
//!
//! `CORTEX_TEST_SEED` reproduces a run, and `CORTEX_TEST_STATEMENTS` sets its length. Skipped
//! without PostgreSQL.

use anyhow::{Context, Result, ensure};
use cortex_sql_tests::{
    Client, ClientError, ClusterServer, CortexServer, Reply, postgres::Postgres,
};

use crate::{
    embedded::Database,
    generator::{AGGREGATE, COLUMNS, Generator, SEQUENCE, Statement, TABLES, VIEWS, literals},
};

const STATEMENTS: usize = 1_000;
/// Rows a table starts with.
const ROWS: i32 = 40;
/// The run stops after this many differences.
const DIFFERENCES_MAX: usize = 10;

#[test]
fn generated_statements_answer_as_postgresql_does() -> Result<()> {
    let Some(postgres) = Postgres::find()? else { return Ok(()) };
    let seed = number("CORTEX_TEST_SEED").unwrap_or(20_261_122);
    let n_statements = number("CORTEX_TEST_STATEMENTS").map_or(STATEMENTS, |n| n as usize);
    println!("seed {seed}, {n_statements} statements; CORTEX_TEST_SEED repeats or varies it");
    let server = CortexServer::start(4)?;
    answer_alike(server.connect()?, &postgres, seed, n_statements)
}

/// Runs fewer, different statements with serialized fragments.
#[test]
fn generated_statements_answer_alike_as_bytes_too() -> Result<()> {
    let Some(postgres) = Postgres::find()? else { return Ok(()) };
    let seed = number("CORTEX_TEST_SEED").unwrap_or(20_261_122) ^ 0x00c0_dec0;
    let n_statements = number("CORTEX_TEST_STATEMENTS").map_or(STATEMENTS / 4, |n| n as usize);
    println!("seed {seed}, {n_statements} statements");
    let database = Database::start(4)?;
    answer_alike(database.connect()?, &postgres, seed, n_statements)
}

#[test]
fn generated_statements_answer_alike_with_forced_shuffles() -> Result<()> {
    let Some(postgres) = Postgres::find()? else { return Ok(()) };
    let seed = number("CORTEX_TEST_SEED").unwrap_or(20_261_228);
    let n_statements = number("CORTEX_TEST_STATEMENTS").map_or(STATEMENTS / 4, |n| n as usize);
    let cluster = ClusterServer::start(3, 1)?;
    let mut client = cluster.connect(1)?;
    client.simple(crate::cluster::shuffles::FORCED)?;
    answer_alike(client, &postgres, seed, n_statements)
}

#[test]
fn plan_cache_does_not_change_the_results_of_generated_statements() -> Result<()> {
    let seed = number("CORTEX_TEST_SEED").unwrap_or(20_261_122);
    let n_statements = number("CORTEX_TEST_STATEMENTS").map_or(STATEMENTS, |n| n as usize);
    let (cached, uncached) = (Database::start(2)?, Database::start(2)?);
    // The database without the cache takes the place of PostgreSQL as the reference.
    let mut pair = Pair { cortex: cached.connect()?, postgres: uncached.connect()? };
    let mut generator = Generator::new(seed);
    pair.prepare(&mut generator)?;
    pair.both(&literals::table())?;
    pair.cortex.simple("SET cortex.plan_cache = 'always'")?;
    pair.postgres.simple("SET cortex.plan_cache = 'off'")?;
    let before = uncached.counters.reused_plans();
    for n in 0..n_statements {
        let statement = if n % 8 == 0 { generator.statement() } else { generator.recurring() };
        if let Some(difference) = pair.compare(&statement, How::Simple)?.difference {
            anyhow::bail!("statement {n}, seed {seed}: {}\n{difference}", statement.sql());
        }
    }
    let reused = cached.counters.reused_plans();
    ensure!(reused as usize * 5 > n_statements, "only {reused} statements used a cached plan");
    ensure!(uncached.counters.reused_plans() == before, "the reference used the cache");
    Ok(())
}

fn answer_alike(cortex: Client, postgres: &Postgres, seed: u64, n_statements: usize) -> Result<()> {
    let mut pair = Pair { cortex, postgres: postgres.connect()? };
    let mut generator = Generator::new(seed);
    pair.prepare(&mut generator)?;
    let mut differences = Vec::new();
    // A separate generator keeps the statements of a seed independent of the removals.
    let mut removals = Generator::new(seed);
    let mut n_errors = 0;
    for n in 0..n_statements {
        if n % 50 == 25 {
            for sql in removals.undone_removal() {
                pair.cortex
                    .simple(&sql)
                    .map_err(|error| anyhow::anyhow!("seed {seed}: {sql}: {error}"))?;
            }
        }
        let statement = generator.statement();
        let how = match n % 3 {
            0 => How::Simple,
            1 => How::Text,
            // Only text shows a number's value without looking at its scale.
            _ if statement.by_value => How::Text,
            _ => How::Binary,
        };
        let outcome = pair.compare(&statement, how)?;
        n_errors += usize::from(outcome.failed);
        if let Some(difference) = outcome.difference {
            let (statement, difference) = pair.shrink(statement, difference, how)?;
            differences.push(format!("statement {n} ({how:?}): {}\n{difference}", statement.sql()));
            // After a difference, the two databases may contain different rows.
            pair.level()?;
        }
        if differences.len() >= DIFFERENCES_MAX {
            break;
        }
    }
    println!("{n_errors} of {n_statements} statements failed alike");
    ensure!(
        differences.is_empty(),
        "{} differences, seed {seed}:\n\n{}",
        differences.len(),
        differences.join("\n\n")
    );
    ensure!(n_errors * 4 < n_statements, "most statements should mean something");
    Ok(())
}

pub fn number(variable: &str) -> Option<u64> {
    std::env::var(variable).ok()?.parse().ok()
}

/// How a statement is sent.
#[derive(Clone, Copy, Debug)]
enum How {
    Simple,
    Text,
    Binary,
}

struct Outcome {
    failed: bool,
    difference: Option<String>,
}

struct Pair {
    cortex: Client,
    postgres: Client,
}

impl Pair {
    fn prepare(&mut self, generator: &mut Generator) -> Result<()> {
        self.cortex.simple("SET cortex.default_shard_by = 'primary_key'")?;
        self.postgres.simple("DROP SCHEMA IF EXISTS cortex_differential CASCADE")?;
        for sql in ["CREATE SCHEMA cortex_differential", "SET search_path = cortex_differential"] {
            self.both(sql)?;
        }
        for table in TABLES {
            self.both(&format!("CREATE TABLE {table} ({COLUMNS})"))?;
            let rows: Vec<String> = (0..ROWS).map(|id| generator.row(id)).collect();
            self.both(&format!("INSERT INTO {table} VALUES {}", rows.join(", ")))?;
        }
        for (view, query) in VIEWS {
            self.both(&format!("CREATE VIEW {view} AS {query}"))?;
        }
        self.both(&format!("CREATE SEQUENCE {SEQUENCE}"))?;
        self.both(AGGREGATE)?;
        self.both("CREATE INDEX t0_a ON t0 (a)")?;
        self.both("CREATE INDEX t1_c ON t1 (c, d)")
    }

    fn both(&mut self, sql: &str) -> Result<()> {
        self.postgres.simple(sql).with_context(|| format!("PostgreSQL: {sql}"))?;
        self.cortex.simple(sql).with_context(|| format!("CortexDB: {sql}"))?;
        Ok(())
    }

    fn compare(&mut self, statement: &Statement, how: How) -> Result<Outcome> {
        let sql = &statement.sql();
        let expected = run(&mut self.postgres, sql, how);
        let found = run(&mut self.cortex, sql, how);
        if let Err(ClientError::Io(error)) = found {
            anyhow::bail!("CortexDB closed the connection on {sql}: {error}");
        }
        Ok(Outcome {
            failed: expected.is_err(),
            difference: difference(&expected, &found, statement),
        })
    }

    /// Leaves parts of a SELECT out as long as the answers still differ.
    fn shrink(
        &mut self,
        mut statement: Statement,
        mut difference: String,
        how: How,
    ) -> Result<(Statement, String)> {
        'shrinking: loop {
            for smaller in statement.smaller() {
                if let Some(less) = self.compare(&smaller, how)?.difference {
                    (statement, difference) = (smaller, less);
                    continue 'shrinking;
                }
            }
            return Ok((statement, difference));
        }
    }

    /// Makes the tables equal again after a difference, from PostgreSQL's rows.
    fn level(&mut self) -> Result<()> {
        for table in TABLES {
            let rows = self.postgres.simple(&format!("SELECT * FROM {table}"))?.text();
            self.cortex.simple(&format!("DELETE FROM {table}"))?;
            for row in rows {
                let values: Vec<String> = row
                    .into_iter()
                    .map(|v| v.map_or("NULL".into(), |v| format!("'{}'", v.replace('\'', "''"))))
                    .collect();
                self.cortex
                    .simple(&format!("INSERT INTO {table} VALUES ({})", values.join(", ")))?;
            }
        }
        Ok(())
    }
}

/// Takes the zeros off the end of a number with a point.
fn drop_zeros(value: &mut Vec<u8>) {
    if !value.contains(&b'.') || value.iter().any(|c| !c.is_ascii_digit() && !b"-.".contains(c)) {
        return;
    }
    while value.last() == Some(&b'0') {
        value.pop();
    }
    if value.last() == Some(&b'.') {
        value.pop();
    }
}

fn run(client: &mut Client, sql: &str, how: How) -> std::result::Result<Reply, ClientError> {
    match how {
        How::Simple => client.simple(sql),
        How::Text => client.extended(sql, &[], false),
        How::Binary => client.extended(sql, &[], true),
    }
}

fn difference(
    expected: &std::result::Result<Reply, ClientError>,
    found: &std::result::Result<Reply, ClientError>,
    statement: &Statement,
) -> Option<String> {
    let (expected, found) = match (expected, found) {
        (Ok(expected), Ok(found)) => (expected, found),
        (Err(expected), Err(found)) => {
            let class = |e: &ClientError| e.code().map(|code| code[..2].to_owned());
            return (class(expected) != class(found))
                .then(|| format!("  expected {expected}\n  got      {found}"));
        }
        (Ok(_), Err(found)) => return Some(format!("  expected an answer\n  got      {found}")),
        // PostgreSQL evaluates the terms of ON in plan order (COMPAT.md, "Queries").
        (Err(expected), Ok(_))
            if expected.code() == Some("22012") && statement.from.contains("x.a <> 0 AND") =>
        {
            return None;
        }
        (Err(expected), Ok(_)) => {
            return Some(format!("  expected {expected}\n  got      an answer"));
        }
    };
    if expected.columns != found.columns {
        return Some(format!("  expected {:?}\n  got      {:?}", expected.columns, found.columns));
    }
    if expected.tag != found.tag {
        return Some(format!("  expected {}\n  got      {}", expected.tag, found.tag));
    }
    let (mut want, mut got) = (expected.rows.clone(), found.rows.clone());
    if statement.by_value {
        want.iter_mut().chain(&mut got).flatten().flatten().for_each(drop_zeros);
    }
    if !statement.ordered {
        want.sort();
        got.sort();
    }
    let at = want.iter().zip(&got).position(|(w, g)| w != g)?;
    let show = |row: &[Option<Vec<u8>>]| {
        let values: Vec<String> = row
            .iter()
            .map(|v| v.as_ref().map_or("NULL".into(), |v| String::from_utf8_lossy(v).into_owned()))
            .collect();
        values.join(" | ")
    };
    Some(format!("  row {at} expected {}\n        got      {}", show(&want[at]), show(&got[at])))
}

//! The row executor returns what DataFusion and PostgreSQL return, and reads few rows for it.
//!
//! `CORTEX_TEST_SEED` and `CORTEX_TEST_STATEMENTS` as in `differential`.

mod large_tables;
mod rows_read;
mod statements;

use anyhow::{Context, Result, ensure};
use cortex_sql_tests::{Client, postgres::Postgres};

use self::statements::{Generator, Statement};
use crate::{differential::number, embedded::Database};

const STATEMENTS: u64 = 1_200;

/// Statements of one transaction. Its queries see its uncommitted writes.
const TRANSACTION_STATEMENTS: u64 = 40;

/// The command tag and the rows, or the SQLSTATE.
type Outcome = Result<(String, Vec<Vec<Option<String>>>), String>;

fn outcome(client: &mut Client, statement: &Statement) -> Outcome {
    let reply = client.simple(&statement.sql).map_err(|error| error.to_string())?;
    let mut rows = reply.text();
    if !statement.is_ordered {
        rows.sort();
    }
    Ok((format!("{:?}", reply.tag), rows))
}

/// Describes the first difference between two outcomes. No generated statement may fail.
fn compare(found: &Outcome, expected: &Outcome, reference: &str) -> Result<()> {
    let (Ok((tag, rows)), Ok((expected_tag, expected_rows))) = (found, expected) else {
        anyhow::bail!("got {:?}; {reference}: {:?}", found.as_ref().err(), expected.as_ref().err());
    };
    ensure!(tag == expected_tag, "got {tag}; {reference}: {expected_tag}");
    let difference = rows.iter().zip(expected_rows).find(|(row, expected)| row != expected);
    ensure!(difference.is_none(), "got and {reference}: {difference:?}");
    Ok(())
}

#[test]
fn generated_statements_return_the_same_rows_on_both_executors() -> Result<()> {
    let seed = number("CORTEX_TEST_SEED").unwrap_or(20_261_226);
    let n_statements = number("CORTEX_TEST_STATEMENTS").unwrap_or(STATEMENTS);
    let (database, postgres) = (Database::start(4)?, Postgres::find()?);
    let mut ours = database.connect()?;
    let mut theirs = postgres.as_ref().map(Postgres::connect).transpose()?;
    let mut generator = Generator::new(seed);
    for (sql, placement) in generator.schema() {
        ours.simple(&format!("{sql} {placement}")).with_context(|| sql.clone())?;
        theirs.as_mut().map(|it| it.simple(&sql)).transpose().with_context(|| sql.clone())?;
    }
    let mut n_by_rows = 0;
    for n in 0..n_statements {
        if n % TRANSACTION_STATEMENTS == 0 {
            let end = if n % (4 * TRANSACTION_STATEMENTS) == 0 { "COMMIT" } else { "ROLLBACK" };
            for client in std::iter::once(&mut ours).chain(&mut theirs) {
                client.simple(&format!("{end}; BEGIN; SET LOCAL timezone = 'UTC'"))?;
            }
        }
        let statement = generator.statement();
        // The plan cache replaces the literals by parameters.
        let (executor, cache) =
            (["always", "auto"][n as usize % 2], ["off", "always"][n as usize / 2 % 2]);
        ours.simple(&format!(
            "SET cortex.row_executor = {executor}; SET cortex.plan_cache = {cache}"
        ))?;
        let before = database.counters.analytic_plans();
        let found = outcome(&mut ours, &statement);
        n_by_rows += u64::from(database.counters.analytic_plans() == before);
        let context =
            || format!("seed {seed}, statement {n}, {executor}, {cache}: {}", statement.sql);
        if let Some(theirs) = &mut theirs {
            compare(&found, &outcome(theirs, &statement), "PostgreSQL").with_context(context)?;
        }
        if !statement.writes {
            ours.simple("SET cortex.row_executor = off")?;
            compare(&found, &outcome(&mut ours, &statement), "DataFusion").with_context(context)?;
        }
    }
    println!("the row executor ran {n_by_rows} of {n_statements} statements");
    ensure!(n_by_rows * 10 > n_statements * 7, "it ran only {n_by_rows} of {n_statements}");
    Ok(())
}

//! A connection that runs generated statements, and the comparison of their results.

use std::{collections::HashMap, fmt::Write};

use anyhow::{Context, Result, bail, ensure};
use cortex_sql_tests::{Client, ClientError, Reply};

use super::statements::{Kind, Statement};

pub(super) type Outcome = Result<Reply, ClientError>;

pub(super) struct Session {
    client: Client,
    /// The current value of `cortex.row_executor`.
    pub executor: &'static str,
    /// Names of the prepared statements, by executor, SQL string and parameter types.
    names: HashMap<(&'static str, String, Vec<u32>), String>,
    /// Everything that was sent, as input for psql. Parameters stand as literals.
    pub script: String,
}

impl Session {
    pub fn new(client: Client) -> Session {
        Session { client, executor: "auto", names: HashMap::new(), script: String::new() }
    }

    pub fn execute(&mut self, sql: &str) -> Result<()> {
        writeln!(self.script, "{sql};")?;
        self.client.simple(sql).map(drop).with_context(|| sql.to_owned())
    }

    /// Runs a statement on CortexDB with this value of `cortex.row_executor`.
    pub fn run_on(&mut self, executor: &'static str, statement: &Statement) -> Result<Outcome> {
        // The plan cache replaces the literals by parameters.
        let cache = if statement.uses_plan_cache { "always" } else { "off" };
        self.execute(&format!(
            "SET cortex.row_executor = {executor}; SET cortex.plan_cache = {cache}"
        ))?;
        self.executor = executor;
        Ok(self.run(statement))
    }

    /// Returns the plan of a statement on CortexDB. `options` is empty or `ANALYZE`.
    pub fn explain(
        &mut self,
        executor: &str,
        options: &str,
        statement: &Statement,
    ) -> Result<String> {
        let sql =
            format!("SET cortex.row_executor = {executor}; EXPLAIN {options} {}", statement.sql());
        let lines: Vec<String> =
            self.client.simple(&sql)?.text().into_iter().flatten().flatten().collect();
        Ok(lines.join("\n"))
    }

    pub fn run(&mut self, statement: &Statement) -> Outcome {
        self.script += &format!("{};\n", statement.sql());
        let Some((sql, parameters)) = statement.prepared() else {
            return self.client.simple(&statement.sql());
        };
        let key = (self.executor, sql, parameters.iter().map(|it| it.oid).collect::<Vec<_>>());
        if !self.names.contains_key(&key) {
            let name = format!("s{}", self.names.len());
            self.client.prepare(&name, &key.1, &key.2)?;
            self.names.insert(key.clone(), name);
        }
        self.client.prepared(&self.names[&key], &parameters, false)
    }
}

/// Describes the first difference between two outcomes. Only `Kind::Failing` may fail.
pub(super) fn compare(kind: Kind, found: &Outcome, expected: &Outcome) -> Result<()> {
    let (found, expected) = match (found, expected) {
        (Ok(found), Ok(expected)) if kind != Kind::Failing => (found, expected),
        (Err(ClientError::Db(found)), Err(ClientError::Db(expected)))
            if kind == Kind::Failing && found.code == expected.code =>
        {
            return Ok(());
        }
        _ => bail!("got {}, expected {}", summary(found), summary(expected)),
    };
    ensure!(found.tag == expected.tag, "got {}, expected {}", found.tag, expected.tag);
    let (columns, expected_columns) = (&found.columns, &expected.columns);
    ensure!(columns == expected_columns, "got {columns:?}, expected {expected_columns:?}");
    let (mut rows, mut expected_rows) = (found.text(), expected.text());
    if kind != Kind::OrderedQuery {
        rows.sort();
        expected_rows.sort();
    }
    for n in 0..rows.len().max(expected_rows.len()) {
        let (row, expected) = (rows.get(n), expected_rows.get(n));
        ensure!(row == expected, "row {n}: got {row:?}, expected {expected:?}");
    }
    Ok(())
}

fn summary(outcome: &Outcome) -> String {
    outcome.as_ref().map_or_else(|error| format!("error {error}"), |reply| reply.tag.clone())
}

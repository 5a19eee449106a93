//! Tests roles, privileges and row-level security, mostly by comparison with PostgreSQL.

mod cluster_access;
mod dumps;
mod matrix_cases;
mod other_sessions;

use anyhow::{Result, ensure};
use cortex_sql_tests::{Client, ClientError, CortexServer, Reply, postgres::Postgres};

/// The settings that select each execution path. The last path uses the extended protocol.
const PATHS: [&str; 5] = [
    "RESET cortex.fast_path",
    "SET cortex.fast_path = off",
    "SET cortex.row_executor = always",
    "SET cortex.plan_cache = always",
    "SET cortex.row_executor = off",
];

/// A session of CortexDB beside one of PostgreSQL.
struct Pair {
    ours: Client,
    theirs: Client,
    is_extended: bool,
    differences: Vec<String>,
    server: CortexServer,
    postgres: Postgres,
}

/// Returns the SQLSTATE, or the command tag and the sorted rows.
fn outcome(reply: Result<Reply, ClientError>) -> Result<String> {
    match reply {
        Err(ClientError::Db(error)) => Ok(format!("error {}", error.code)),
        reply => {
            let reply = reply?;
            let mut rows = reply.text();
            rows.sort();
            Ok(if reply.tag == "EXPLAIN" { reply.tag } else { format!("{} {rows:?}", reply.tag) })
        }
    }
}

/// Returns the lines of a script that are statements.
fn statements(script: &str) -> impl Iterator<Item = &str> {
    script.lines().map(str::trim).filter(|line| !line.is_empty() && !line.starts_with("--"))
}

impl Pair {
    fn start() -> Result<Option<Pair>> {
        // Roles belong to a whole server, so a shared one would not do.
        let Some(bin) = cortex_sql_tests::postgres::bin_dir() else {
            return cortex_sql_tests::skip("PostgreSQL is not installed").map(|()| None);
        };
        let (server, postgres) = (CortexServer::start(4)?, Postgres::start(&bin)?);
        let (ours, theirs) = (server.connect()?, postgres.connect()?);
        Ok(Some(Pair {
            ours,
            theirs,
            is_extended: false,
            differences: Vec::new(),
            server,
            postgres,
        }))
    }

    /// Runs statements that must succeed on both servers.
    fn set_up(&mut self, script: &str) -> Result<()> {
        for sql in statements(script) {
            self.ours.simple(sql).map_err(|error| anyhow::anyhow!("{sql}: {error}"))?;
            self.theirs.simple(sql)?;
        }
        Ok(())
    }

    fn choose_path(&mut self, path: usize) -> Result<()> {
        self.ours
            .simple("RESET cortex.fast_path; RESET cortex.row_executor; RESET cortex.plan_cache")?;
        self.ours.simple(PATHS[path])?;
        self.is_extended = path == PATHS.len() - 1;
        Ok(())
    }

    /// Runs a statement on both servers, and records a difference.
    fn compare(&mut self, sql: &str, context: &str) -> Result<()> {
        let reply =
            if self.is_extended { self.ours.pipeline(&[sql]) } else { self.ours.simple(sql) };
        let message = reply.as_ref().err().map(ToString::to_string).unwrap_or_default();
        let (ours, theirs) = (outcome(reply)?, outcome(self.theirs.simple(sql))?);
        if ours != theirs {
            self.differences.push(format!(
                "{context}: {sql}\n  ours: {ours} {message}\n  PostgreSQL: {theirs}"
            ));
        }
        Ok(())
    }

    /// Like `compare`, in a transaction that is rolled back.
    fn compare_and_undo(&mut self, sql: &str, context: &str) -> Result<()> {
        self.set_up("BEGIN")?;
        self.compare(sql, context)?;
        self.set_up("ROLLBACK")
    }

    fn finish(self) -> Result<()> {
        let shown: Vec<&str> = self.differences.iter().take(40).map(String::as_str).collect();
        ensure!(shown.is_empty(), "{} differences:\n{}", self.differences.len(), shown.join("\n"));
        Ok(())
    }
}

#[test]
fn role_and_grant_statements_match_postgresql() -> Result<()> {
    let Some(mut pair) = Pair::start()? else { return Ok(()) };
    statements(include_str!("grants.sql")).try_for_each(|sql| pair.compare(sql, "grants"))?;
    pair.finish()
}

#[test]
fn expressions_outside_of_queries_need_the_privileges_of_postgresql() -> Result<()> {
    for placement in ["none", "primary_key"] {
        let Some(mut pair) = Pair::start()? else { return Ok(()) };
        pair.ours.simple(&format!("SET cortex.default_shard_by = '{placement}'"))?;
        statements(include_str!("expressions.sql"))
            .try_for_each(|sql| pair.compare(sql, placement))?;
        pair.finish()?;
    }
    Ok(())
}

#[test]
fn policies_match_postgresql_on_every_path_and_placement() -> Result<()> {
    for placement in ["none", "primary_key"] {
        let Some(mut pair) = Pair::start()? else { return Ok(()) };
        pair.ours.simple(&format!("SET cortex.default_shard_by = '{placement}'"))?;
        pair.set_up(include_str!("policy_schema.sql"))?;
        pair.set_up("SET ROLE tenant")?;
        // The plans of the first tenant are cached when the second one runs.
        for (path, tenant) in (0..PATHS.len()).flat_map(|path| [(path, 1), (path, 2)]) {
            pair.choose_path(path)?;
            pair.set_up(&format!("SET app.tenant = {tenant}"))?;
            let context = format!("{placement}, tenant {tenant}, {}", PATHS[path]);
            statements(include_str!("policy_statements.sql"))
                .try_for_each(|sql| pair.compare_and_undo(sql, &context))?;
        }
        pair.finish()?;
    }
    Ok(())
}

//! Compares generated statements on the row executor, on DataFusion and on PostgreSQL.
//!
//! `CORTEX_TEST_SEED` and `CORTEX_TEST_STATEMENTS` as in `differential`. With `CORTEX_TEST_BIN` the
//! test starts that binary instead of an embedded database. The client's read timeout limits every
//! statement.

use std::{env, fs, path::Path};

use anyhow::{Context, Result, ensure};
use cortex_sql_tests::{Client, ClusterServer, CortexServer, postgres::Postgres};

use super::{
    session::{Outcome, Session, compare},
    statements::{Generator, Kind, Statement},
};
use crate::{differential::number, embedded::Database};

const STATEMENTS: u64 = 700;

/// Each round has its own seed, rows and indexes. A failure repeats without the earlier rounds.
const ROUND_STATEMENTS: u64 = 2_500;

/// The failure message repeats this many differences. The output has all of them.
const DIFFERENCES_SHOWN: usize = 10;

/// Percentage of the queries that the row executor must answer under `always`.
const ROW_EXECUTOR_PERCENT_MIN: u64 = 90;

/// A process shows the executor only in EXPLAIN ANALYZE, which checks one in this many queries.
const EXPLAIN_INTERVAL: u64 = 8;

enum Server {
    Embedded(Database),
    Process(CortexServer),
    Cluster(Box<ClusterServer>),
}

impl Server {
    fn start() -> Result<Server> {
        if env::var_os("CORTEX_TEST_BIN").is_some() {
            return CortexServer::start(4).map(Server::Process);
        }
        Database::start(4).map(Server::Embedded)
    }

    fn connect(&self) -> Result<Client> {
        match self {
            Server::Embedded(database) => database.connect(),
            Server::Process(server) => server.connect(),
            Server::Cluster(cluster) => cluster.connect(1),
        }
    }

    /// Returns the number of DataFusion plans so far. A process does not expose it.
    fn analytic_plans(&self) -> Option<u64> {
        match self {
            Server::Embedded(database) => Some(database.counters.analytic_plans()),
            Server::Process(_) | Server::Cluster(_) => None,
        }
    }
}

#[derive(Default)]
struct Counts {
    /// Queries and writes, without transaction control and audits.
    statements: u64,
    queries: u64,
    queries_with_rows: u64,
    /// Queries whose executor was determined.
    queries_sampled: u64,
    queries_on_row_executor: u64,
}

impl Counts {
    fn add(&mut self, other: &Counts) {
        self.statements += other.statements;
        self.queries += other.queries;
        self.queries_with_rows += other.queries_with_rows;
        self.queries_sampled += other.queries_sampled;
        self.queries_on_row_executor += other.queries_on_row_executor;
    }
}

struct Round<'a> {
    server: &'a Server,
    ours: Session,
    postgres: Option<Session>,
    counts: Counts,
    is_in_block: bool,
    /// True after a wrong write or an error: the databases may now contain different rows.
    has_diverged: bool,
}

impl Round<'_> {
    fn create_schema(&mut self, generator: &mut Generator) -> Result<()> {
        for (sql, placement) in generator.schema() {
            self.ours.execute(&format!("{sql} {placement}"))?;
            self.postgres.as_mut().map(|it| it.execute(&sql)).transpose()?;
        }
        Ok(())
    }

    /// Runs a statement everywhere, and returns a description for each executor that differs.
    fn check(&mut self, statement: &Statement) -> Result<Vec<String>> {
        let expected = self.postgres.as_mut().map(|it| it.run(statement));
        let outcomes = match statement.kind {
            Kind::Query | Kind::OrderedQuery => self.query(statement)?,
            Kind::Write => self.write(statement)?,
            Kind::Control | Kind::Failing | Kind::Audit => {
                vec![(self.ours.executor, self.ours.run(statement))]
            }
        };
        match statement.sql().as_str() {
            "BEGIN" => self.is_in_block = true,
            "COMMIT" | "ROLLBACK" => self.is_in_block = false,
            _ => {}
        }
        // Without PostgreSQL the executors are compared with each other.
        let expected = expected.as_ref().unwrap_or(&outcomes[0].1);
        let is_query = matches!(statement.kind, Kind::Query | Kind::OrderedQuery);
        let mut differences = Vec::new();
        for (executor, found) in &outcomes {
            let Err(difference) = compare(statement.kind, found, expected) else { continue };
            // EXPLAIN fails in an aborted transaction.
            let plan = self.ours.explain(executor, "", statement).unwrap_or_default();
            self.has_diverged |= !is_query || found.is_err() || expected.is_err();
            differences.push(format!("row_executor = {executor}: {difference}\n{plan}"));
        }
        Ok(differences)
    }

    fn query(&mut self, statement: &Statement) -> Result<Vec<(&'static str, Outcome)>> {
        self.counts.statements += 1;
        self.counts.queries += 1;
        let before = self.server.analytic_plans();
        let mut outcomes = vec![("always", self.ours.run_on("always", statement)?)];
        let Ok(reply) = &outcomes[0].1 else { return Ok(outcomes) };
        self.counts.queries_with_rows += u64::from(!reply.rows.is_empty());
        if before.is_some() || self.counts.queries.is_multiple_of(EXPLAIN_INTERVAL) {
            self.counts.queries_sampled += 1;
            self.counts.queries_on_row_executor += u64::from(match before {
                Some(_) => self.server.analytic_plans() == before,
                None => {
                    self.ours.explain("always", "ANALYZE", statement)?.starts_with("RowExecutor")
                }
            });
        }
        // `auto` has a lower work limit, so it also tries the later variants of a plan.
        let others =
            if self.counts.queries.is_multiple_of(2) { &["auto", "off"][..] } else { &["off"] };
        for executor in others {
            outcomes.push((executor, self.ours.run_on(executor, statement)?));
            // An error has aborted the transaction.
            if outcomes.last().is_some_and(|(_, outcome)| outcome.is_err()) {
                break;
            }
        }
        Ok(outcomes)
    }

    /// Runs a write on one executor and rolls it back, then runs it on the other executor.
    fn write(&mut self, statement: &Statement) -> Result<Vec<(&'static str, Outcome)>> {
        self.counts.statements += 1;
        let orders = [("off", "always"), ("always", "off"), ("off", "auto")];
        let (first, second) = orders[self.counts.statements as usize % orders.len()];
        let (begin, undo) = match self.is_in_block {
            true => ("SAVEPOINT trial", "ROLLBACK TO trial; RELEASE trial"),
            false => ("BEGIN", "ROLLBACK"),
        };
        self.ours.execute(begin)?;
        let trial = self.ours.run_on(first, statement)?;
        self.ours.execute(undo)?;
        Ok(vec![(first, trial), (second, self.ours.run_on(second, statement)?)])
    }

    /// Returns the differences of a round, and saves its statements if there are any.
    fn run(&mut self, seed: u64, n_statements: u64) -> Result<Vec<String>> {
        let mut generator = Generator::new(seed);
        self.create_schema(&mut generator)?;
        let mut reports = Vec::new();
        while self.counts.statements < n_statements && !self.has_diverged {
            let statement = generator.statement();
            let differences =
                self.check(&statement).with_context(|| format!("seed {seed}: {statement}"))?;
            if !differences.is_empty() {
                let n = self.counts.statements;
                let report =
                    format!("seed {seed}, statement {n}: {statement}\n{}", differences.join("\n"));
                println!("{report}\n");
                self.ours.script += &format!("-- statement {n} differs\n");
                reports.push(report);
            }
        }
        if !reports.is_empty() {
            let path = Path::new(env!("CARGO_TARGET_TMPDIR")).join(format!("executors-{seed}.sql"));
            fs::write(&path, &self.ours.script)?;
            println!("the statements of seed {seed} are in {}", path.display());
        }
        Ok(reports)
    }
}

#[test]
fn generated_statements_return_the_same_rows_on_both_executors() -> Result<()> {
    let seed = number("CORTEX_TEST_SEED").unwrap_or(20_261_226);
    check_rounds(Server::start()?, seed, number("CORTEX_TEST_STATEMENTS").unwrap_or(STATEMENTS))
}

/// The tables of an odd seed are large enough for plans by cost.
#[test]
fn statistics_do_not_change_any_rows() -> Result<()> {
    check_rounds(
        Server::start()?,
        number("CORTEX_TEST_SEED").unwrap_or(20_261_226) | 1,
        STATEMENTS / 2,
    )
}

/// Only shard processes run parts of plans and delegated statements.
#[test]
fn shard_processes_return_the_same_rows() -> Result<()> {
    let cluster = Server::Cluster(Box::new(ClusterServer::start(4, 1)?));
    let n_statements = number("CORTEX_TEST_STATEMENTS").unwrap_or(STATEMENTS / 2);
    check_rounds(cluster, number("CORTEX_TEST_SEED").unwrap_or(20_261_228), n_statements)
}

fn check_rounds(server: Server, mut seed: u64, n_statements: u64) -> Result<()> {
    let postgres = Postgres::find()?;
    let (mut total, mut differences) = (Counts::default(), Vec::new());
    while total.statements < n_statements {
        let mut round = Round {
            server: &server,
            ours: Session::new(server.connect()?),
            postgres: postgres.as_ref().map(Postgres::connect).transpose()?.map(Session::new),
            counts: Counts::default(),
            is_in_block: false,
            has_diverged: false,
        };
        differences.extend(round.run(seed, ROUND_STATEMENTS.min(n_statements - total.statements))?);
        println!("seed {seed}: {} statements", round.counts.statements);
        total.add(&round.counts);
        seed = seed.wrapping_add(1);
    }
    let Counts { statements, queries, queries_with_rows, queries_sampled, queries_on_row_executor } =
        total;
    println!(
        "{statements} statements; {queries_with_rows} of {queries} queries returned rows; \
         {queries_on_row_executor} of {queries_sampled} sampled queries ran on the row executor"
    );
    let shown = differences[..differences.len().min(DIFFERENCES_SHOWN)].join("\n\n");
    ensure!(differences.is_empty(), "{} results differ:\n\n{shown}", differences.len());
    ensure!(
        queries_on_row_executor * 100 >= queries_sampled * ROW_EXECUTOR_PERCENT_MIN,
        "too few queries ran on the row executor"
    );
    ensure!(queries_with_rows * 2 >= queries, "too few queries returned rows");
    Ok(())
}

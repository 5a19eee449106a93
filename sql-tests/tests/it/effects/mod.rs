//! Compares generated writes and function calls with PostgreSQL: results, SQLSTATEs, final tables
//! and a log of calls. See "Generated writes and calls" in `docs/testing.md`.

mod cases;
mod compare;
mod expressions;
mod rules;
mod schema;
mod session;
mod shrink;
mod statements;
mod subscriber;
mod template;

use std::collections::{BTreeMap, BTreeSet};

use anyhow::{Result, ensure};
use cortex_sql_tests::{ClusterServer, CortexServer, client::Target, postgres::Postgres};

use self::{cases::Generator, compare::Pair, schema::Layout, session::Session, shrink::Finding};
use crate::differential::number;

/// A debug build needs about 0.1 s for a statement.
const STATEMENTS: u64 = 80;

/// Enough statements to judge the shares of errors and calls under any seed.
const REFERENCE_STATEMENTS: u64 = 1000;

/// Differences that are shrunk, which takes seconds each. Other differences are only counted.
const DIFFERENCES: u64 = 10;

#[test]
fn home_tables_in_one_process_match_postgresql() -> Result<()> {
    check(Some(&CortexServer::start(4)?.target), Layout::Home, 0)
}

#[test]
fn hash_tables_in_one_process_match_postgresql() -> Result<()> {
    check(Some(&CortexServer::start(4)?.target), Layout::Hash, 1)
}

#[test]
fn home_tables_on_shard_processes_match_postgresql() -> Result<()> {
    check(Some(&ClusterServer::start(2, 1)?.target(1)?), Layout::Home, 2)
}

#[test]
fn hash_tables_on_shard_processes_match_postgresql() -> Result<()> {
    check(Some(&ClusterServer::start(2, 1)?.target(1)?), Layout::Hash, 3)
}

/// Tests the generator: PostgreSQL must agree with itself.
#[test]
fn reference_does_not_depend_on_heap_order_or_plan() -> Result<()> {
    check(None, Layout::Shuffled, 4)
}

/// Compares `subject`, or else a second PostgreSQL session, with PostgreSQL. Each `stream` draws
/// other statements from the seed.
fn check(subject: Option<&Target>, layout: Layout, stream: u64) -> Result<()> {
    let Some(postgres) = Postgres::find()? else { return Ok(()) };
    let seed = number("CORTEX_TEST_SEED").unwrap_or(20_261_229);
    let n_default = if subject.is_some() { STATEMENTS } else { REFERENCE_STATEMENTS };
    let n_wanted = number("CORTEX_TEST_STATEMENTS").unwrap_or(n_default);
    let mut tested = Session::open(subject.unwrap_or(&postgres.target), layout)?;
    if subject.is_some() && (seed + stream.div_ceil(2)) % 2 == 1 {
        tested.publish()?;
    }
    let mut pair = Pair::new(Session::open(&postgres.target, Layout::Home)?, tested);
    let mut generator = Generator::new(seed ^ (stream << 56));
    let (mut n_cases, mut n_statements, mut n_failed, mut n_calls) = (0, 0, 0, 0);
    let mut findings = Vec::new();
    while n_statements < n_wanted {
        let case = generator.case();
        let run = pair.run(&case)?;
        ensure!(run.is_valid, "PostgreSQL rejects a statement:\n{}", run.script.join("\n"));
        n_cases += 1;
        n_statements += run.n_statements;
        n_failed += run.n_failed;
        n_calls += run.n_calls;
        if run.difference.is_some() {
            findings.push(Finding { case, run });
        }
    }
    println!("seed {seed}: {n_statements} statements, {n_failed} errors, {n_calls} logged calls");
    let n_different = findings.len();
    let signatures = report(&mut pair, findings, layout)?;
    ensure!(
        n_different == 0,
        "{n_different} of {n_cases} cases differ. The output has a script for each of these:\n{}",
        Vec::from_iter(signatures).join("\n")
    );
    if n_statements >= REFERENCE_STATEMENTS {
        ensure!(n_failed * 3 < n_statements, "too many statements failed");
        ensure!(n_calls > n_statements, "too few calls were logged");
    }
    Ok(())
}

/// Prints scripts for some findings of each kind, the shortest first, and returns their signatures.
fn report(pair: &mut Pair, mut findings: Vec<Finding>, layout: Layout) -> Result<BTreeSet<String>> {
    findings.sort_by_cached_key(|it| it.run.script.concat().len());
    let (mut counts, mut ranked) = (BTreeMap::new(), Vec::new());
    for finding in findings {
        let count = counts.entry(finding.run.kind().to_owned()).or_insert(0);
        *count += 1;
        ranked.push((*count, finding));
    }
    counts.iter().for_each(|(kind, count)| println!("{count:5} cases: {kind}"));
    ranked.sort_by_key(|it| it.0);
    ranked.truncate(number("CORTEX_TEST_DIFFERENCES").unwrap_or(DIFFERENCES) as usize);
    let mut signatures = BTreeSet::new();
    for (_, finding) in ranked {
        let finding = shrink::shrink(pair, finding)?;
        let (signature, n) = (finding.signature(), finding.case.number);
        if signatures.insert(signature.clone()) {
            println!("\n-- DIFFERENCE in case {n}, {signature}\n{}", finding.script(layout));
        }
    }
    Ok(signatures)
}

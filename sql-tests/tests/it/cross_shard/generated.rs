//! Runs random transactions on random schemas under random placements, beside PostgreSQL.
//!
//! `CORTEX_TEST_SEED` selects the first schema, and `CORTEX_TEST_SCHEMAS` their number.

use std::sync::atomic::{AtomicBool, Ordering};

use anyhow::{Context, Result, bail, ensure};
use cortex_sql_tests::{Client, ClientError, ClusterServer, CortexServer, postgres::Postgres};

use crate::{
    differential::number,
    generator::{Generator, schemas::TABLES},
};

const STEPS: usize = 120;

#[test]
fn random_schemas_answer_as_postgresql_does() -> Result<()> {
    let server = CortexServer::start(4)?;
    compare_schemas(server.connect()?, Generator::schema, 0, 12)
}

#[test]
fn random_partitioned_schemas_answer_as_postgresql_does() -> Result<()> {
    let server = CortexServer::start(4)?;
    compare_schemas(server.connect()?, Generator::partitioned_schema, 0, 4)
}

#[test]
fn random_schemas_answer_alike_on_shard_processes() -> Result<()> {
    let cluster = ClusterServer::start(3, 1)?;
    compare_schemas(cluster.connect(1)?, Generator::schema, 1 << 32, 4)?;
    compare_schemas(cluster.connect(1)?, Generator::partitioned_schema, 1 << 32, 1)
}

#[test]
fn random_partitioned_schemas_answer_alike_during_moves() -> Result<()> {
    let Some(postgres) = Postgres::find()? else { return Ok(()) };
    compare_during_moves(postgres.connect()?, false)
}

#[test]
fn random_partitioned_schemas_answer_as_plain_copies_during_moves() -> Result<()> {
    let plain = CortexServer::start(1)?;
    compare_during_moves(plain.connect()?, true)
}

fn compare_during_moves(oracle: Client, is_plain: bool) -> Result<()> {
    let cluster = ClusterServer::start(3, 2)?;
    let mut pair = Pair { has_moves: true, is_plain, ..Pair::new(cluster.connect(1)?, oracle) };
    let mut generator = Generator::new(number("CORTEX_TEST_SEED").unwrap_or(20_270_104));
    pair.create(Generator::partitioned_schema, &mut generator)?;
    for table in TABLES {
        pair.only_cortex(&format!("ALTER TABLE {table} SET (shard_by = 'hash(id)')"))?;
    }
    let (mut mover, is_done) = (cluster.connect(2)?, &AtomicBool::new(false));
    std::thread::scope(|scope| {
        let moving = scope.spawn(move || {
            let mut n_moves = 0;
            while !is_done.load(Ordering::Relaxed) {
                let (table, from, to) = (TABLES[0], n_moves % 3 + 1, (n_moves + 1) % 3 + 1);
                mover.simple(&format!(
                    "SELECT cortex.move_slots('generated.{table}', {from}, {to})"
                ))?;
                n_moves += 1;
            }
            anyhow::Ok(n_moves)
        });
        let compared = pair.run_steps(&mut generator).with_context(|| pair.history.join(";\n"));
        drop(pair);
        is_done.store(true, Ordering::Relaxed);
        let n_moves = moving.join().ok().context("the mover has panicked")??;
        compared?;
        ensure!(n_moves > 1, "only {n_moves} moves");
        Ok(())
    })
}

type Schema = fn(&mut Generator) -> Vec<String>;

fn compare_schemas(cortex: Client, schema: Schema, offset: u64, n_schemas: u64) -> Result<()> {
    let Some(postgres) = Postgres::find()? else { return Ok(()) };
    let first = number("CORTEX_TEST_SEED").unwrap_or(20_261_231) ^ offset;
    let mut pair = Pair::new(cortex, postgres.connect()?);
    let mut failures = Vec::new();
    for seed in first..first + number("CORTEX_TEST_SCHEMAS").unwrap_or(n_schemas) {
        if let Err(error) = pair.run_schema(schema, Generator::new(seed)) {
            failures.push(format!(
                "{};\nseed {}: {error:#}",
                pair.history.join(";\n"),
                seed ^ offset
            ));
        }
    }
    ensure!(failures.is_empty(), "{}", failures.join("\n\n"));
    Ok(())
}

/// The command tag and the sorted rows, or the class of the SQLSTATE.
type Answer = Result<(String, Vec<Vec<Option<String>>>), String>;

fn answer(result: &Result<cortex_sql_tests::Reply, ClientError>) -> Answer {
    let reply = result.as_ref().map_err(|error| error.code().unwrap_or("lost")[..2].to_owned())?;
    let mut rows = reply.text();
    rows.sort();
    Ok((reply.tag.clone(), rows))
}

struct Pair {
    cortex: Client,
    oracle: Client,
    /// True if the oracle has plain tables in place of partitioned ones.
    is_plain: bool,
    history: Vec<String>,
    /// True if another session moves slots. The placements then stay.
    has_moves: bool,
}

impl Pair {
    fn new(cortex: Client, oracle: Client) -> Pair {
        Pair { cortex, oracle, is_plain: false, history: Vec::new(), has_moves: false }
    }

    fn run_schema(&mut self, schema: Schema, mut generator: Generator) -> Result<()> {
        self.create(schema, &mut generator)?;
        for table in TABLES {
            self.only_cortex(&generator.placement(table))?;
        }
        self.run_steps(&mut generator)
    }

    fn create(&mut self, schema: Schema, generator: &mut Generator) -> Result<()> {
        self.history.clear();
        self.both("ROLLBACK")?;
        self.both("DROP SCHEMA IF EXISTS generated CASCADE")?;
        self.both("CREATE SCHEMA generated; SET search_path = generated")?;
        for sql in schema(generator) {
            if !self.is_plain || !sql.contains(" PARTITION ") {
                ensure!(self.both(&sql)?, "{sql} failed");
                continue;
            }
            self.only_cortex(&sql)?;
            if let Some((plain, _)) =
                sql.split_once(" PARTITION BY ").filter(|_| !sql.contains(';'))
            {
                self.oracle.simple(plain)?;
            }
        }
        Ok(())
    }

    fn run_steps(&mut self, generator: &mut Generator) -> Result<()> {
        for step in 1..=STEPS {
            match generator.n_statements_in_block() {
                None => drop(self.both(&generator.keyed_statement())?),
                Some(n_statements) => self.run_block(generator, n_statements)?,
            }
            if step % 20 == 0 && !self.has_moves {
                self.only_cortex(&generator.relocation())?;
            }
            // Only a plain table accepts a key without the partition key.
            if step % 50 == 0 && !self.is_plain {
                self.both(&generator.unique_key(TABLES[step % TABLES.len()]))?;
            }
            if step % 5 == 0 {
                self.both(
                    &TABLES.map(|it| format!("SELECT '{it}', * FROM {it}")).join(" UNION ALL "),
                )?;
            }
        }
        Ok(())
    }

    fn run_block(&mut self, generator: &mut Generator, n_statements: usize) -> Result<()> {
        self.both("BEGIN")?;
        for n in 0..n_statements {
            self.both("SAVEPOINT s")?;
            if !self.both(&generator.keyed_statement())? || n == 3 {
                self.both("ROLLBACK TO s")?;
            }
        }
        self.both("COMMIT").map(drop)
    }

    fn only_cortex(&mut self, sql: &str) -> Result<()> {
        self.history.push(sql.to_owned());
        self.cortex.simple(sql).map(drop).with_context(|| sql.to_owned())
    }

    /// Returns true if the statement has succeeded.
    fn both(&mut self, sql: &str) -> Result<bool> {
        self.history.push(sql.to_owned());
        // The extended protocol takes other paths.
        let found = match self.history.len().is_multiple_of(3) && !sql.contains(';') {
            true => self.cortex.extended(sql, &[], false),
            false => self.cortex.simple(sql),
        };
        if found
            .as_ref()
            .is_err_and(|it| it.to_string().contains("no order of the shards' commits"))
        {
            self.oracle.simple("ROLLBACK")?;
            return Ok(false);
        }
        if self.has_moves && found.as_ref().is_err_and(|it| it.code() == Some("40001")) {
            if sql == "COMMIT" {
                self.oracle.simple("ROLLBACK")?;
            }
            return Ok(false);
        }
        // PostgreSQL gives this error only for a row that passes the table's earlier indexes.
        if found.as_ref().is_err_and(|it| it.to_string().contains("support deferrable unique")) {
            return Ok(false);
        }
        if self.is_plain && found.as_ref().is_err_and(|it| it.to_string().contains("no partition"))
        {
            return Ok(false);
        }
        let expected = self.oracle.simple(sql);
        if answer(&expected) != answer(&found) {
            let [expected, found] = [expected, found].map(|it| match &it {
                Ok(_) => format!("{:?}", answer(&it)),
                Err(error) => error.to_string(),
            });
            bail!("{sql}\n  expected {expected}\n  got      {found}");
        }
        Ok(found.is_ok())
    }
}

//! Tests that all 22 TPC-H queries on sharded tables return PostgreSQL's results.
//!
//! `orders` is co-located with `lineitem`, and `part` with `partsupp`. `nation` and `region` are
//! reference tables. The queries therefore need co-located joins, reference table joins, and joins
//! that fit no placement. Rows are compared as text, in order: numeric sums and averages agree to
//! the last digit, and no sort order has ties.
//!
//! `CORTEX_TPCH_SCALE` sets the scale factor. The default is 0.01, because tests use a debug build.

use std::time::Instant;

use anyhow::{Context, Result, ensure};
use cortex_sql_tests::{
    Client, ClusterServer, CortexServer, client::Target, postgres::Postgres, tpch,
};

use crate::cluster::shuffles::{FORCED, during_moves};

const SCALE_DEFAULT: f64 = 0.01;
/// Fewer queries with rows than this, and the comparison would prove little.
const ANSWERS_WITH_ROWS_MIN: usize = 18;

#[test]
fn queries_over_embedded_shards_answer_as_postgres() -> Result<()> {
    let Some(postgres) = Postgres::find()? else { return Ok(()) };
    let server = CortexServer::start(3)?;
    compare(&postgres.target, &server.target, false).with_context(|| server.log())
}

#[test]
fn queries_over_shard_processes_answer_as_postgres() -> Result<()> {
    let Some(postgres) = Postgres::find()? else { return Ok(()) };
    let cluster = ClusterServer::start(3, 1)?;
    compare(&postgres.target, &cluster.target(1)?, true).with_context(|| cluster.logs())
}

fn scale() -> Result<f64> {
    match std::env::var("CORTEX_TPCH_SCALE") {
        Ok(text) => text.parse().context("CORTEX_TPCH_SCALE is not a number"),
        Err(_) => Ok(SCALE_DEFAULT),
    }
}

fn placement(table: &str) -> Option<&'static str> {
    match table {
        "region" | "nation" => Some("shard_by = 'reference'"),
        "part" => Some("shard_by = 'hash(p_partkey)'"),
        "partsupp" => Some("shard_by = 'hash(ps_partkey)', colocate_with = 'part'"),
        "supplier" => Some("shard_by = 'hash(s_suppkey)', colocate_with = 'none'"),
        // Co-located with `part`, although they never join by the shard key. The planner must
        // detect that.
        "customer" => Some("shard_by = 'hash(c_custkey)'"),
        "orders" => Some("shard_by = 'hash(o_orderkey)', colocate_with = 'none'"),
        "lineitem" => Some("shard_by = 'hash(l_orderkey)', colocate_with = 'orders'"),
        _ => None,
    }
}

/// With `shuffles`, a second round forces them and runs during shard moves.
fn compare(postgres: &Target, target: &Target, shuffles: bool) -> Result<()> {
    let scale = scale()?;
    let mut postgres = Client::connect(postgres)?;
    let mut cortex = Client::connect(target)?;
    // A PostgreSQL that was there before may have tables of these names.
    postgres
        .simple("DROP SCHEMA IF EXISTS tpch CASCADE; CREATE SCHEMA tpch; SET search_path = tpch")?;
    tpch::load(&mut postgres, scale, |_| None)?;
    tpch::index(&mut postgres)?;
    tpch::load(&mut cortex, scale, placement)?;
    compare_all(&mut postgres, &mut cortex, scale)?;
    if shuffles {
        cortex.simple(FORCED)?;
        during_moves(Client::connect(target)?, "part", || {
            compare_all(&mut postgres, &mut cortex, scale)
        })
        .context("with shuffles")?;
    }
    postgres.simple("DROP SCHEMA tpch CASCADE")?;
    Ok(())
}

fn compare_all(postgres: &mut Client, cortex: &mut Client, scale: f64) -> Result<()> {
    let mut with_rows = 0;
    let mut failures = Vec::new();
    for number in tpch::NUMBERS {
        match compare_query(postgres, cortex, number, scale) {
            Ok(n_rows) => with_rows += usize::from(n_rows > 0),
            Err(error) => failures.push(format!("Q{number}: {error:#}")),
        }
    }

    ensure!(failures.is_empty(), "{}", failures.join("\n"));
    ensure!(with_rows >= ANSWERS_WITH_ROWS_MIN, "only {with_rows} queries returned rows");
    Ok(())
}

/// The number of rows, if both answered alike.
fn compare_query(
    postgres: &mut Client,
    cortex: &mut Client,
    number: u32,
    scale: f64,
) -> Result<usize> {
    let query = tpch::query(number, scale)?;
    let since = Instant::now();
    let expected = query.run(postgres).context("PostgreSQL")?;
    let (theirs, since) = (since.elapsed(), Instant::now());
    let found = query.run(cortex)?;
    println!(
        "Q{number}: {} rows, PostgreSQL {:.2} s, CortexDB {:.2} s",
        expected.rows.len(),
        theirs.as_secs_f64(),
        since.elapsed().as_secs_f64()
    );
    ensure!(
        found.columns == expected.columns,
        "columns {:?}, not {:?}",
        found.columns,
        expected.columns
    );
    let (found, expected) = (found.text(), expected.text());
    let different = found.iter().zip(&expected).position(|(a, b)| a != b);
    if let Some(n) = different {
        anyhow::bail!("row {n} is {:?}, not {:?}", found[n], expected[n]);
    }
    ensure!(found.len() == expected.len(), "{} rows, not {}", found.len(), expected.len());
    Ok(found.len())
}

//! `cargo xtask bench analytics`: compares analytic queries with PostgreSQL without parallel
//! workers.
//!
//! Both databases hold the same rows, run alternately and must return equal results. The figures
//! are the ratios of wall time and of server CPU time. A query that fails or exceeds the time limit
//! is reported and counted, and the run continues.

mod answers;

mod facts;

mod figures;

mod side;

mod tpch;

mod updates;

use std::path::Path;

use anyhow::Result;

use self::side::Side;

#[derive(clap::Args)]
pub struct Plan {
    /// TPC-H scale factor; 0 skips TPC-H
    #[arg(long, default_value_t = 1.0)]
    scale: f64,
    /// Rows of the single large table; 0 skips it
    #[arg(long, default_value_t = 3_000_000)]
    rows: u64,
    /// Numbers of shards, measured one after the other
    #[arg(long, value_delimiter = ',', default_values_t = [1, 4])]
    shards: Vec<usize>,
    /// Alternating runs of each query
    #[arg(long, default_value_t = 3, value_parser = clap::value_parser!(u32).range(1..))]
    runs: u32,
    /// Seconds of each run of the writer
    #[arg(long, default_value_t = 10, value_parser = clap::value_parser!(u32).range(1..))]
    seconds: u32,
    /// Time limit of a query; a slower query gets no figure
    #[arg(long, default_value_t = 60, value_parser = clap::value_parser!(u64).range(1..))]
    limit_seconds: u64,
}

/// Runs the benchmark. `bin` holds PostgreSQL's programs, and `binary` is CortexDB.
pub fn run(bin: &Path, binary: &Path, plan: &Plan) -> Result<()> {
    println!("ratios: PostgreSQL's time divided by CortexDB's, for wall and CPU time");
    for &n_shards in &plan.shards {
        let place = if n_shards == 1 { "1 shard".into() } else { format!("{n_shards} shards") };
        let start = || -> Result<[Side; 2]> {
            let postgres = Side::postgres(bin, plan.limit_seconds)?;
            Ok([postgres, Side::cortex(binary, n_shards, plan.limit_seconds)?])
        };
        if plan.rows > 0 {
            let mut sides = start()?;
            facts::run(&mut sides, &place, plan)?;
            if let Err(error) = updates::run(bin, &sides, &place, plan) {
                println!("updates on {place}: no figure, {error:#}");
            }
        }
        if plan.scale > 0.0 {
            tpch::run(&mut start()?, &place, plan)?;
        }
    }
    Ok(())
}

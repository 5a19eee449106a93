//! `cargo xtask bench bulk`: COPY, CREATE INDEX and DELETE on a table of four numbers.

use std::{fmt::Write, path::Path};

use anyhow::{Result, ensure};
use clap::{Args, ValueEnum, value_parser};

use super::{
    report::{Report, Sample},
    servers::{Placement, Servers, Side},
};

/// PostgreSQL would do this work up to minutes after a large write, by autovacuum and a checkpoint.
/// Running it at once charges it to the write. Both servers get the statements.
const MAINTENANCE: [&str; 2] = ["VACUUM ANALYZE narrow", "CHECKPOINT"];

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
enum Workload {
    Copy,
    CreateIndex,
    Delete,
}

#[derive(Args)]
pub struct Plan {
    /// Workloads to run, separated by commas. COPY always runs, because it fills the table
    #[arg(long, value_delimiter = ',', default_value = "copy,create-index,delete")]
    only: Vec<Workload>,
    /// Placements of CortexDB's table, separated by commas
    #[arg(long, value_delimiter = ',', default_value = "home,hash")]
    placement: Vec<Placement>,
    #[arg(long, default_value_t = 4)]
    shards: usize,
    /// Alternating runs of each server
    #[arg(long, default_value_t = 3, value_parser = value_parser!(u32).range(1..))]
    runs: u32,
    /// Rows of the table
    #[arg(long, default_value_t = 4_000_000, value_parser = value_parser!(u64).range(1..))]
    rows: u64,
    /// Percentage of the rows that DELETE removes
    #[arg(long, default_value_t = 75, value_parser = value_parser!(u64).range(1..=100))]
    deleted_percent: u64,
}

pub fn run(bin: &Path, binary: &Path, plan: &Plan) -> Result<()> {
    let servers = Servers::start(bin, binary, plan.shards, &["autovacuum=off"])?;
    let input = copy_input(plan.rows)?;
    for placement in &plan.placement {
        let workloads = [
            (Workload::Copy, "COPY"),
            (Workload::CreateIndex, "CREATE INDEX"),
            (Workload::Delete, "DELETE"),
        ];
        let mut reports: Vec<(Workload, Report)> = workloads
            .into_iter()
            .filter(|(workload, _)| *workload == Workload::Copy || plan.only.contains(workload))
            .map(|(it, name)| (it, Report::new(format!("{name}, {}", placement.name()), "row")))
            .collect();
        for _ in 0..plan.runs {
            for (workload, report) in &mut reports {
                for side in &servers.sides {
                    prepare(side, *workload, *placement)?;
                }
                servers.wait_until_idle()?;
                for (index, side) in servers.sides.iter().enumerate() {
                    report.add(index, measure(side, *workload, plan, &input)?);
                }
            }
        }
        reports.iter().for_each(|(_, report)| println!("{}", report.summary()));
    }
    Ok(())
}

/// Returns rows in key order. The column `a` is scattered, so that an index build must sort.
fn copy_input(n_rows: u64) -> Result<String> {
    let mut input = String::new();
    for id in 1..=n_rows {
        let scattered = id * 2_654_435_761 % 1_000_000_007;
        writeln!(input, "{id}\t{scattered}\t{}\t{}", id % 1_000, id * 37)?;
    }
    Ok(input)
}

fn prepare(side: &Side, workload: Workload, placement: Placement) -> Result<()> {
    let with = side.with_clause(placement, "shard_by = 'hash(id)'");
    match workload {
        Workload::Copy => side.execute(&[
            "DROP TABLE IF EXISTS narrow",
            &format!("CREATE TABLE narrow (id bigint PRIMARY KEY, a int, b int, c bigint) {with}"),
        ]),
        Workload::CreateIndex => Ok(()),
        // DELETE must cost the same whether or not CREATE INDEX has run.
        Workload::Delete => side.execute(&["DROP INDEX IF EXISTS narrow_a"]),
    }
}

fn measure(side: &Side, workload: Workload, plan: &Plan, input: &str) -> Result<Sample> {
    let mut client = side.connect()?;
    match workload {
        Workload::Copy => side.measure(&MAINTENANCE, || {
            let n_rows = client.copy_in("COPY narrow FROM STDIN", input.as_bytes())?.n_rows();
            ensure!(n_rows == plan.rows, "COPY wrote {n_rows} of {} rows", plan.rows);
            Ok(n_rows)
        }),
        // An index build changes no rows, so it does not trigger autovacuum.
        Workload::CreateIndex => side.measure(&["CHECKPOINT"], || {
            client.simple("CREATE INDEX narrow_a ON narrow (a)")?;
            Ok(plan.rows)
        }),
        Workload::Delete => side.measure(&MAINTENANCE, || {
            let last = (plan.rows * plan.deleted_percent).div_ceil(100);
            let n_rows = client.simple(&format!("DELETE FROM narrow WHERE id <= {last}"))?.n_rows();
            ensure!(n_rows == last, "DELETE removed {n_rows} of {last} rows");
            Ok(n_rows)
        }),
    }
}

//! `cargo xtask bench transactions`: loads the tables of each workload and runs its clients.

use std::path::Path;

use anyhow::Result;
use clap::{Args, ValueEnum, value_parser};
use cortex_sql_tests::pgbench;

use super::{
    clients::{self, Session, Transaction},
    order_entry::OrderEntry,
    report::Report,
    servers::{Placement, Servers},
    single_table::SingleTable,
};

/// Prepares the statements and fills the caches before the measured runs.
const WARM_UP_SECONDS: u32 = 1;

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
enum Workload {
    PointSelect,
    ReadOnly,
    ReadWrite,
    /// A mix in the style of TPC-C
    OrderEntry,
    /// pgbench's TPC-B, always on home tables
    Tpcb,
}

#[derive(Args)]
pub struct Plan {
    /// Workloads to run, separated by commas [default: all]
    #[arg(long, value_delimiter = ',')]
    only: Vec<Workload>,
    /// Placement of CortexDB's tables
    #[arg(long, default_value = "home")]
    placement: Placement,
    #[arg(long, default_value_t = 4)]
    shards: usize,
    /// Seconds of each run
    #[arg(long, default_value_t = 5, value_parser = value_parser!(u32).range(1..))]
    seconds: u32,
    /// Alternating runs of each server
    #[arg(long, default_value_t = 3, value_parser = value_parser!(u32).range(1..))]
    runs: u32,
    /// Clients of all workloads except tpcb
    #[arg(long, default_value_t = 4, value_parser = value_parser!(u64).range(1..))]
    clients: u64,
    /// Rows of the table of point-select, read-only and read-write
    #[arg(long, default_value_t = 1_000_000, value_parser = value_parser!(u64).range(1..))]
    rows: u64,
    /// Warehouses of order-entry
    #[arg(long, default_value_t = 4, value_parser = value_parser!(u64).range(1..))]
    warehouses: u64,
    /// Customers in each district of order-entry
    #[arg(long, default_value_t = 3_000, value_parser = value_parser!(u64).range(1..))]
    customers: u64,
    /// Items of order-entry
    #[arg(long, default_value_t = 100_000, value_parser = value_parser!(u64).range(1..))]
    items: u64,
    /// Scale of pgbench's tables
    #[arg(long, default_value_t = 10)]
    tpcb_scale: u32,
    #[arg(long, default_value_t = 16)]
    tpcb_clients: u32,
}

impl Plan {
    fn includes(&self, workload: Workload) -> bool {
        self.only.is_empty() || self.only.contains(&workload)
    }
}

pub fn run(bin: &Path, binary: &Path, plan: &Plan) -> Result<()> {
    let servers = Servers::start(bin, binary, plan.shards, &[])?;
    single_table(&servers, plan)?;
    if plan.includes(Workload::OrderEntry) {
        order_entry(&servers, plan)?;
    }
    if plan.includes(Workload::Tpcb) {
        tpcb(&servers, &bin.join("pgbench"), plan)?;
    }
    Ok(())
}

fn single_table(servers: &Servers, plan: &Plan) -> Result<()> {
    let table = SingleTable { n_rows: plan.rows };
    let workloads: [(Workload, &str, Transaction); 3] = [
        (Workload::PointSelect, "point select", &|session| table.point_select(session)),
        (Workload::ReadOnly, "read only", &|session| table.read_only(session)),
        (Workload::ReadWrite, "read write", &|session| table.read_write(session)),
    ];
    let chosen: Vec<_> = workloads.iter().filter(|it| plan.includes(it.0)).collect();
    if chosen.is_empty() {
        return Ok(());
    }
    servers.sides.iter().try_for_each(|side| table.load(side, plan.placement))?;
    for (_, name, transaction) in chosen {
        compare(servers, plan, name, *transaction)?;
    }
    servers.sides.iter().try_for_each(|side| table.check(side))
}

fn order_entry(servers: &Servers, plan: &Plan) -> Result<()> {
    let shop = OrderEntry {
        n_warehouses: plan.warehouses,
        n_customers: plan.customers,
        n_items: plan.items,
    };
    servers.sides.iter().try_for_each(|side| shop.load(side, plan.placement))?;
    compare(servers, plan, "order entry", &|session| shop.transaction(session))?;
    servers.sides.iter().try_for_each(|side| shop.check(side))
}

fn compare(servers: &Servers, plan: &Plan, name: &str, transaction: Transaction) -> Result<()> {
    let mut sessions = Vec::new();
    for side in &servers.sides {
        let mut of_side = Session::open_all(side, plan.clients)?;
        clients::run_for(&mut of_side, WARM_UP_SECONDS, transaction)?;
        sessions.push(of_side);
    }
    let title = format!("{name}, {}, {} clients", plan.placement.name(), plan.clients);
    alternate(servers, plan, title, |side| {
        clients::run_for(&mut sessions[side], plan.seconds, transaction)
    })
}

fn tpcb(servers: &Servers, program: &Path, plan: &Plan) -> Result<()> {
    for side in &servers.sides {
        pgbench::fill(program, &side.target, plan.tpcb_scale)?;
        pgbench::tpcb(program, &side.target, plan.tpcb_clients, WARM_UP_SECONDS)?;
    }
    alternate(servers, plan, format!("TPC-B, home, {} clients", plan.tpcb_clients), |side| {
        let target = &servers.sides[side].target;
        let rate = pgbench::tpcb(program, target, plan.tpcb_clients, plan.seconds)?;
        Ok((rate * f64::from(plan.seconds)).round() as u64)
    })
}

/// Measures `work` on each server in alternating runs. `work` gets the index of the server.
fn alternate(
    servers: &Servers,
    plan: &Plan,
    title: String,
    mut work: impl FnMut(usize) -> Result<u64>,
) -> Result<()> {
    servers.wait_until_idle()?;
    let mut report = Report::new(title, "transaction");
    for _ in 0..plan.runs {
        for (index, side) in servers.sides.iter().enumerate() {
            report.add(index, side.measure(&[], || work(index))?);
        }
    }
    println!("{}", report.summary());
    Ok(())
}

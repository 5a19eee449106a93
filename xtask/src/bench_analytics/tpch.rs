//! Runs the queries of the TPC-H validation run in sequence.

use std::time::Instant;

use anyhow::Result;
use cortex_sql_tests::tpch;

use super::{Plan, figures::Figures, side::Side};

pub fn run(sides: &mut [Side; 2], place: &str, plan: &Plan) -> Result<()> {
    for side in sides.iter() {
        let since = Instant::now();
        let mut client = side.connect()?;
        if side.is_cortex() {
            // Without indexes over foreign keys: joins read whole tables.
            tpch::load(&mut client, plan.scale, |table| Some(placement(table)))?;
        } else {
            tpch::load(&mut client, plan.scale, |_| None)?;
            tpch::index(&mut client)?;
        }
        println!("{}: TPC-H loaded in {:.1} s", side.name, since.elapsed().as_secs_f64());
    }
    let mut figures = Figures::new(format!("TPC-H at scale {} on {place}", plan.scale), plan.runs);
    for number in tpch::NUMBERS {
        let query = tpch::query(number, plan.scale)?;
        figures.measure(sides, &format!("Q{number}"), &query, None);
    }
    figures.finish(sides);
    Ok(())
}

/// Returns a table's placement. Small, often joined tables are on every shard. Line items are
/// co-located with orders, and supplier prices with parts, so the largest joins are shard-local.
fn placement(table: &str) -> &'static str {
    match table {
        "part" => "shard_by = 'hash(p_partkey)'",
        "partsupp" => "shard_by = 'hash(ps_partkey)', colocate_with = 'part'",
        "customer" => "shard_by = 'hash(c_custkey)'",
        "orders" => "shard_by = 'hash(o_orderkey)'",
        "lineitem" => "shard_by = 'hash(l_orderkey)', colocate_with = 'orders'",
        _ => "shard_by = 'reference'",
    }
}

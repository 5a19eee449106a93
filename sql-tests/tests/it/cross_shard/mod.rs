//! Tests unique keys and foreign keys across shards, and the placement of tables by tenant.

mod arrival_order;
mod generated;
mod online;
mod races;
mod rekeys;

use anyhow::Result;
use cortex_sql_tests::{ClusterServer, CortexServer};

use crate::undrop::run;

#[test]
fn constraints_hold_in_one_process() -> Result<()> {
    let server = CortexServer::start(4)?;
    run(&mut server.connect()?, include_str!("constraints.txt"))
}

#[test]
fn constraints_hold_on_shard_processes_and_through_moves() -> Result<()> {
    let cluster = ClusterServer::start(3, 1)?;
    run(&mut cluster.connect(1)?, include_str!("constraints.txt"))
}

#[test]
fn tables_follow_their_foreign_keys() -> Result<()> {
    let server = CortexServer::start(3)?;
    run(&mut server.connect()?, include_str!("tenants.txt"))
}

//! Runs the cluster examples of docs/operations.md in order.

use anyhow::{Context, Result};
use cortex_sql_tests::{ClusterServer, patience::await_value};

use crate::docs::{examples_run_on, page, section};

#[test]
fn replicas_do_as_the_operations_say() -> Result<()> {
    let _alone = super::alone();
    let cluster = ClusterServer::start(3, 1)?;
    let text = page("docs/operations.md")?;
    let answered =
        examples_run_on("docs/operations.md", section(&text, "Replicas")?, &cluster.target(1)?);
    answered.with_context(|| cluster.logs())
}

/// The new shard gets copies of reference tables, and rows at the next rebalancing.
#[test]
fn a_shard_joins_while_others_serve() -> Result<()> {
    let _alone = super::alone();
    let mut cluster = ClusterServer::start(1, 1)?;
    let mut client = cluster.connect(1)?;
    client.simple(
        "CREATE TABLE kinds (id int PRIMARY KEY) WITH (shard_by = 'reference');
         INSERT INTO kinds SELECT generate_series(0, 9);
         CREATE TABLE t (id int PRIMARY KEY, kind int) WITH (shard_by = 'hash(id)');
         INSERT INTO t SELECT g, g % 10 FROM generate_series(1, 1000) g",
    )?;
    let node = cluster.add_shard()?;
    let add = format!("SELECT cortex.add_shard('{}')", cluster.address(node)?);
    await_value(&mut client, &add, "2").with_context(|| cluster.logs())?;
    client.simple("SELECT cortex.rebalance_start('by_slots')")?;
    let moved = "SELECT rows > 0 FROM cortex.placements WHERE table_name = 't' AND shard_id = 2";
    await_value(&mut client, moved, "t").with_context(|| cluster.logs())?;
    await_value(&mut client, "SELECT count(*) FROM t JOIN kinds k ON k.id = kind", "1000")
}

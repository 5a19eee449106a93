//! Tests readers that reach a shard after the storage of their table is deleted.

use anyhow::Result;
use cortex_sql_tests::{ClusterServer, cluster::Node, patience::await_value};

#[test]
fn late_reader_of_a_dropped_table_gets_its_rows_or_an_error() -> Result<()> {
    let mut cluster = ClusterServer::start(1, 2)?;
    let (mut admin, mut reader) = (cluster.connect(1)?, cluster.connect(1)?);
    let mut outdated = cluster.connect(2)?;
    admin.simple("CREATE TABLE d AS SELECT repeat('x', 1000); CREATE TABLE t AS TABLE d")?;
    outdated.simple("TABLE d")?;
    reader.simple("BEGIN ISOLATION LEVEL REPEATABLE READ; SELECT 1")?;
    cluster.signal(Node::Gateway(2), "STOP")?;
    admin.simple("DROP TABLE d; TRUNCATE t")?;
    let kilobytes =
        "SELECT floor(value / 1000) FROM cortex.metrics WHERE name = 'cortexdb_shard_stored_bytes'";
    await_value(&mut admin, kilobytes, "0")?;
    assert_eq!(reader.simple("TABLE d UNION ALL TABLE t")?.n_rows(), 2);
    reader.simple("COMMIT")?;
    cluster.stop(Node::Shard(1))?;
    cluster.restart(Node::Shard(1))?;
    cluster.kill(Node::Meta)?;
    cluster.signal(Node::Gateway(2), "CONT")?;
    // The first request can fail on the connection to the previous shard process.
    for sql in ["TABLE t", "TABLE d", "INSERT INTO d VALUES (2)"] {
        assert!(outdated.simple(sql).is_err(), "{sql}");
    }
    Ok(())
}

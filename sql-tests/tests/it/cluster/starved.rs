//! Tests that a shard process starved of CPU time is not treated as dead: its transactions continue
//! when it resumes.

use std::{thread, time::Duration};

use anyhow::{Result, ensure};
use cortex_sql_tests::{ClusterServer, cluster::Node};

/// Longer than the timeout for an unreachable host.
const PAUSE: Duration = Duration::from_secs(9);

#[test]
fn a_process_without_cpu_time_keeps_its_transactions() -> Result<()> {
    let _alone = super::alone();
    let cluster = ClusterServer::start(1, 1)?;
    let mut client = cluster.connect(1)?;
    client.simple("CREATE TABLE t (id int PRIMARY KEY)")?;
    client.simple("BEGIN")?;
    client.simple("INSERT INTO t VALUES (1)")?;
    cluster.signal(Node::Shard(1), "STOP")?;
    thread::sleep(PAUSE);
    cluster.signal(Node::Shard(1), "CONT")?;
    client.simple("INSERT INTO t VALUES (2)")?;
    client.simple("COMMIT")?;
    let rows = client.simple("SELECT count(*) FROM t")?.text();
    ensure!(rows == [[Some("2".to_owned())]], "{rows:?}");
    Ok(())
}

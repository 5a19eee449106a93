//! The row locks of a gateway that is frozen.

use anyhow::Result;
use cortex_sql_tests::{ClusterServer, cluster::Node, patience::insist};

use super::recovery::PATIENCE;

#[test]
fn peer_timeout_releases_the_row_locks_of_a_frozen_gateway() -> Result<()> {
    let _alone = super::alone();
    let mut cluster = ClusterServer::start(1, 2)?;
    let (mut frozen, mut other) = (cluster.connect(1)?, cluster.connect(2)?);
    frozen.simple("CREATE TABLE t AS SELECT 1 AS v")?;
    cluster.stop(Node::Shard(1))?;
    cluster.add_flags(Node::Shard(1), &["--peer-timeout", "2"])?;
    cluster.restart(Node::Shard(1))?;
    insist(&mut frozen, "TABLE t", PATIENCE)?;
    insist(&mut other, "TABLE t", PATIENCE)?;
    frozen.simple("BEGIN; UPDATE t SET v = 2")?;
    cluster.signal(Node::Gateway(1), "STOP")?;
    // By default the lock stays for 22 s.
    other.simple("SET lock_timeout = '18s'")?;
    insist(&mut other, "UPDATE t SET v = 3", PATIENCE)?;
    cluster.kill(Node::Gateway(1))
}

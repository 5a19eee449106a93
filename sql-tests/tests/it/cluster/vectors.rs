//! Vector searches over shard processes while slots move between them and shards are killed.

use std::time::Duration;

use anyhow::Result;
use cortex_sql_tests::{ClusterServer, cluster::Node};

use super::chaos::move_slots;
use crate::vector_moves::Items;

/// Delay that should end while the move is copying rows.
const AFTER: Duration = Duration::from_millis(50);

#[test]
fn searches_miss_and_double_nothing_while_slots_move_and_shards_die() -> Result<()> {
    let _alone = super::alone();
    let mut cluster = ClusterServer::start(3, 2)?;
    let items = Items::create(vec![cluster.target(1)?, cluster.target(2)?], true)?;
    items.under_load(|| {
        for (from, to, victim) in [(1, 2, None), (2, 3, Some(3)), (3, 1, Some(3)), (1, 2, None)] {
            let blow = victim.map(|shard| (Node::Shard(shard), AFTER));
            move_slots(&mut cluster, "items", from, to, None, blow)?;
        }
        Ok(())
    })?;
    cluster.stop_all()
}

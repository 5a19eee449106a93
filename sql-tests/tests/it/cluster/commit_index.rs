//! The commit index and heartbeats of a Raft shard, as clients and operators see them.

use anyhow::{Context, Result, ensure};
use cortex_sql_tests::{raft::RaftCluster, server};

#[test]
fn leader_with_an_unreplicated_entry_rejoins_without_a_full_copy() -> Result<()> {
    let _alone = super::alone();
    let mut raft = RaftCluster::start(&server::binary()?, 1)?;
    let rejoins =
        raft.kill_leader_with_unreplicated_entry().with_context(|| raft.cluster.logs())?;
    ensure!(rejoins.n_full_copies == 0, "{rejoins:?}\n{}", raft.cluster.logs());
    Ok(())
}

#[test]
fn killed_leader_rejoins_without_a_full_copy() -> Result<()> {
    let _alone = super::alone();
    let mut raft = RaftCluster::start(&server::binary()?, 1)?;
    let rejoins = raft.kill_loaded_leader(3).with_context(|| raft.cluster.logs())?;
    ensure!(rejoins.n_full_copies == 0, "{rejoins:?}\n{}", raft.cluster.logs());
    // The leader has cached sequence values, and no quorum once it has closed its port.
    raft.cluster.stop_all()
}

/// In an unoptimized build these rows take longer to apply than the election timeout.
#[test]
#[ignore = "slow: part of .ci/nightly"]
fn large_insert_and_index_cause_no_election() -> Result<()> {
    let _alone = super::alone();
    let mut raft = RaftCluster::start(&server::binary()?, 1)?;
    raft.insert_and_index(400_000).map(drop).with_context(|| raft.cluster.logs())
}

#[test]
fn replicas_are_equal_while_they_delete_a_dropped_table() -> Result<()> {
    let _alone = super::alone();
    let mut raft = RaftCluster::start(&server::binary()?, 1)?;
    raft.client.simple("CREATE TABLE dropped AS SELECT generate_series(1, 40000) AS n")?;
    raft.client.simple("DROP TABLE dropped")?;
    for _ in 0..5 {
        let unequal = "SELECT * FROM cortex.verify_replicas(1) WHERE NOT is_equal";
        let unequal = raft.client.simple(unequal)?.text();
        ensure!(unequal.is_empty(), "these replicas differ from the leader: {unequal:?}");
    }
    Ok(())
}

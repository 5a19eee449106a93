//! Shards and nodes share one sequence of IDs, so shard IDs have gaps.

use anyhow::{Context, Result};
use cortex_sql_tests::{
    ClusterServer, CortexServer, cluster::ClusterOptions, patience::await_value,
};

use super::fencing::expect_error;
use crate::backup::{back_up, done, program};

#[test]
fn cluster_with_gaps_and_without_shard_1_restarts_and_restores() -> Result<()> {
    let _alone = super::alone();
    let options = ClusterOptions { n_metas: 2, ..ClusterOptions::new(1, 1)? };
    let mut cluster = ClusterServer::start_with(options)?;
    let mut client = cluster.connect(1)?;
    let folder = tempfile::tempdir()?;
    let (backup, data) = (folder.path().join("backup"), folder.path().join("data"));
    let mut checked = || {
        expect_error(&mut client, "SELECT cortex.add_replica(1, 2, wait => false)", &["55000"])?;
        cluster.add_shard()?;
        let replica = cluster.add_replica(1)?;
        client.simple("CREATE TABLE t AS SELECT generate_series(1, 100) id")?;
        client.simple("SELECT cortex.remove_replica(1, 4)")?;
        client.simple("SELECT cortex.drain_shard(1)")?;
        await_value(&mut client, "SELECT cortex.remove_shard(1)", "")?;
        await_value(&mut client, "SELECT min(shard_id) > 1 FROM cortex.shards", "t")?;
        await_value(&mut client, "SELECT pg_current_wal_lsn() IS NULL", "f")?;
        cluster.kill(replica)?;
        cluster.restart(replica)?;
        back_up(&cluster.target(1)?, &backup)
    };
    checked().with_context(|| cluster.logs())?;
    done(program("restore")?.arg(&backup).arg(&data))?;
    done(program("check")?.arg(&data))?;
    let single = CortexServer::open(folder, 1)?;
    let mut client = single.connect()?;
    client.simple("CREATE TABLE u AS TABLE t")?;
    await_value(&mut client, "SELECT count(*) FROM u", "100")?;
    await_value(&mut client, "SELECT shard_id FROM cortex.shards", "3")
}

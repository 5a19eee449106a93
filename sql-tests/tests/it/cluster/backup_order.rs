//! A backup has the sequence values and reference rows that rows of a slower shard may use.

use std::{thread, time::Duration};

use anyhow::{Result, anyhow, ensure};
use cortex_sql_tests::{ClusterServer, CortexServer, cluster::Node};

use super::fencing::value;
use crate::backup::{back_up, done, program};

/// Runs `write` on shard 1 while a backup waits for shard 2. Returns `read` on the restored data.
fn restored_value(cluster: &ClusterServer, write: &str, read: &str) -> Result<String> {
    let (directory, target) = (tempfile::tempdir()?, cluster.target(1)?);
    let (mut client, folder) = (cluster.connect(1)?, directory.path().join("backup"));
    cluster.signal(Node::Shard(2), "STOP")?;
    thread::scope(|scope| {
        let backup = scope.spawn(|| back_up(&target, &folder));
        thread::sleep(Duration::from_millis(700));
        let written = client.simple(write);
        cluster.signal(Node::Shard(2), "CONT")?;
        written?;
        backup.join().map_err(|_| anyhow!("the backup panicked"))?
    })?;
    let restored = tempfile::tempdir()?;
    done(program("restore")?.arg(&folder).arg(restored.path().join("data")))?;
    let server = CortexServer::open(restored, 2)?;
    value(&mut server.connect()?, read)
}

#[test]
fn backup_has_sequence_values_and_parents_used_while_it_began() -> Result<()> {
    let _alone = super::alone();
    let cluster = ClusterServer::start(2, 1)?;
    let mut client = cluster.connect(1)?;
    client.simple("CREATE SEQUENCE s")?;
    let advance = "SELECT nextval('s') FROM generate_series(1, 100)";
    let next = restored_value(&cluster, advance, "SELECT nextval('s')")?;
    ensure!(next == "101", "the restored sequence continues at {next}");

    client.simple(
        "CREATE TABLE r (id int PRIMARY KEY) WITH (shard_by = 'reference');
         CREATE TABLE child (id int PRIMARY KEY, r int REFERENCES r) WITH (shard_by = 'hash(id)')",
    )?;
    let n_parents = restored_value(&cluster, "INSERT INTO r VALUES (1)", "SELECT count(*) FROM r")?;
    ensure!(n_parents == "1", "the backup lacks the reference row");
    Ok(())
}

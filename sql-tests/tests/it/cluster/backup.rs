//! Tests of cluster backups, taken through a gateway or with certificates, and restored to a
//! cluster or a single process.

use anyhow::{Result, ensure};
use cortex_sql_tests::{
    ClusterServer, CortexServer,
    cluster::{ClusterOptions, Node, certificate_flags, free_port},
};

use super::kills::eventually;
use crate::backup::{QUESTIONS, SCHEMA, SHARDS, answers, back_up, done, program, refused};

#[test]
fn a_cluster_is_restored_beside_the_one_that_was_copied() -> Result<()> {
    let _alone = super::alone();
    let directory = tempfile::tempdir()?;
    let certificates = directory.path().join("certificates");
    done(program("certs")?.arg("--dir").arg(&certificates).args(["meta", "shard", "gateway"]))?;
    let options = || -> Result<ClusterOptions> {
        let new = ClusterOptions::new(SHARDS, 1)?;
        Ok(ClusterOptions { certificates: Some(certificates.clone()), ..new })
    };
    let mut old = ClusterServer::start_with(options()?)?;
    let mut client = old.connect(1)?;
    client.simple(SCHEMA)?;
    // One shard is led by a process other than its creator.
    client.simple("SELECT cortex.add_replica(3, 1)")?;
    client.simple("SELECT cortex.transfer(3, 1)")?;
    let expected = answers(&mut client)?;
    let by_gateway = directory.path().join("by_gateway");
    back_up(&old.target(1)?, &by_gateway)?;
    let by_certificate = directory.path().join("by_certificate");
    let old_meta = old.address(Node::Meta)?;
    let join = ["--meta", &old_meta];
    let flags = certificate_flags(&certificates, &certificates.join("gateway"));
    done(program("backup")?.arg(&by_certificate).args(join).args(flags))?;
    refused(program("backup")?.arg(directory.path().join("x")).args(join), &["certificate"])?;

    // A cluster's backup also restores to a single process.
    let single = tempfile::tempdir()?;
    done(program("restore")?.arg(&by_gateway).arg(single.path().join("data")))?;
    let single = CortexServer::open(single, SHARDS)?;
    ensure!(answers(&mut single.connect()?)? == expected, "{}", single.log());
    drop(single);

    let restored = directory.path().join("restored");
    done(program("restore")?.arg(&by_certificate).arg(&restored).arg("--cluster"))?;
    let options = ClusterOptions { directory: Some(restored), ..options()? };
    let mut new = ClusterServer::start_with(options)?;
    let mut other = new.connect(1)?;
    ensure!(answers(&mut other)? == expected, "{}", new.logs());
    other.simple("INSERT INTO refs VALUES ('FR', 'France'); CREATE TABLE more (id int)")?;
    other.simple("SELECT cortex.add_replica(1, 2)")?;
    ensure!(answers(&mut client)? == expected, "the old cluster has changed");

    // The two clusters reject each other's processes, even with valid certificates.
    old.stop(Node::Shard(2))?;
    new.stop(Node::Shard(2))?;
    let new_meta = new.address(Node::Meta)?;
    for (cluster, meta) in [(&old, &new_meta), (&new, &old_meta)] {
        let listen = format!("127.0.0.1:{}", free_port()?);
        let mut shard = program("shard")?;
        shard.args(["--listen", &listen, "--join", meta, "--data-dir"]);
        shard.arg(cluster.directory().join("shard-2"));
        shard.args(certificate_flags(&certificates, &certificates.join("shard")));
        refused(&mut shard, &["the data directory belongs to cluster"])?;
    }
    old.restart(Node::Shard(2))?;
    new.restart(Node::Shard(2))?;
    ensure!(eventually(&mut client, QUESTIONS[1])? == expected[1], "{}", old.logs());
    ensure!(eventually(&mut other, QUESTIONS[1])? == expected[1], "{}", new.logs());
    new.stop_all()?;
    old.stop_all()
}

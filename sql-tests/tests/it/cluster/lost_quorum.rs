//! Views, metrics and health checks report a shard that cannot serve.

use anyhow::{Context, Result, ensure};
use cortex_sql_tests::{
    cluster::{Node, free_port},
    nodes::Nodes,
    patience::await_value,
};

use super::recovery::{await_voters, three_replicas};
use crate::{
    http::curl,
    limits::{eventually, http_status},
};

#[test]
fn lost_quorum_and_unreachable_meta_leader_are_critical() -> Result<()> {
    let _alone = super::alone();
    let (mut cluster, _) = three_replicas()?;
    let http = format!("127.0.0.1:{}", free_port()?);
    cluster.kill(Node::Gateway(1))?;
    cluster.add_flags(Node::Gateway(1), &["--http", &http])?;
    cluster.restart(Node::Gateway(1))?;
    let mut client = cluster.connect(1)?;
    let answers = |path, code| eventually(path, || Ok(http_status(&http, path)? == code));
    let mut checked = || {
        await_voters(&mut client, 1, "1 2 3")?;
        cluster.kill(Node::Replica(1))?;
        cluster.kill(Node::Replica(2))?;
        let critical = "SELECT message FROM cortex.problems WHERE severity = 'critical'";
        let lost = "shard 1 has lost its quorum: nodes 2, 3 are unreachable";
        await_value(&mut client, critical, lost)?;
        await_value(&mut client, "SELECT state FROM cortex.shards", "down")?;
        let page = curl(&format!("http://{http}/metrics"), &[], None)?.text();
        ensure!(page.contains("cortexdb_shard_up{shard=\"1\"} 0"), "{page}");
        answers("/health", "503")?;
        // Start scripts of 0.3 wait for this, and may start the shards later.
        ensure!(cluster.is_ready(Node::Gateway(1))?);

        cluster.restart(Node::Replica(1))?;
        answers("/primary", "200")?;
        cluster.kill(Node::Meta)?;
        answers("/primary", "503")?;
        answers("/primary?partial", "200")?;

        cluster.kill(Node::Replica(1))?;
        await_value(&mut client, &format!("{critical} AND subject = 'shard 1'"), lost)?;
        await_value(&mut client, "SELECT count(*) FROM cortex.replicas WHERE state = 'up'", "1")
    };
    checked().with_context(|| cluster.logs())
}

#[test]
fn frozen_majority_is_reported_as_a_lost_quorum_without_the_meta_leader() -> Result<()> {
    let _alone = super::alone();
    let (cluster, _) = three_replicas()?;
    let mut client = cluster.connect(1)?;
    await_voters(&mut client, 1, "1 2 3")?;
    client.simple("CREATE TABLE frozen (a int)")?;
    for node in [Node::Meta, Node::Replica(1), Node::Replica(2)] {
        cluster.signal(node, "STOP")?;
    }
    // The leader serves reads until its lease ends.
    eventually("a lost quorum", || {
        let Err(error) = client.simple("SELECT * FROM frozen") else { return Ok(false) };
        ensure!(error.to_string().contains("shard 1 has lost its quorum"), "{error}");
        Ok(true)
    })
}

#[test]
fn node_without_a_quorum_is_not_ready() -> Result<()> {
    let _alone = super::alone();
    Nodes::test(|nodes| {
        nodes.form(1)?;
        let ready = "cortexdb ready --connect a:5432";
        eventually("a ready node", || Ok(nodes.run("a", ready).is_ok()))?;
        nodes.kill("b");
        nodes.kill("c");
        eventually("a lost quorum", || {
            Ok(nodes.run("a", ready).is_err_and(|it| it.to_string().contains("lost its quorum")))
        })
    })
}

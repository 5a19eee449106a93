//! Views, metrics and health checks report a shard that cannot serve.

use anyhow::{Context, Result, ensure};
use cortex_sql_tests::{
    cluster::{Node, free_port},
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

//! Tests that a request with `Cortex-Request-Key` runs at most once.

use std::thread;

use anyhow::Result;
use cortex_cluster::{
    clock::now_micros,
    request_keys::{Claim, RequestKey, sweep, sweep_before},
};
use cortex_shard_api::{ShardId, client::ShardClient};
use cortex_shard_node::{Shard, ShardConfig};
use cortex_sql_tests::{
    CortexServer,
    cluster::{ClusterServer, Node, free_port},
};

use super::{JSON, curl};
use crate::limits::{eventually, http_status};

const CREATE: &str = "CREATE TABLE t (id int PRIMARY KEY, n int); INSERT INTO t VALUES (1, 0)";
const RAN: &str = "200 none";
const REFUSED: &str = "409 40003";

/// Returns a UUID of version 7 whose time is some minutes after now.
fn key(minutes: i64, serial: u8) -> String {
    let millis = now_micros() / 1000 + minutes * 60_000;
    format!("{:08x}-{:04x}-7000-8000-{serial:012x}", millis >> 16, millis & 0xffff)
}

fn increment(address: &str, key: &str) -> Result<String> {
    let header = format!("Cortex-Request-Key: {key}");
    let options = [&JSON[..], &["--header", &header]].concat();
    let body = br#"{"query": "UPDATE t SET n = n + 1"}"#;
    curl(&format!("http://{address}/v1/sql"), &options, Some(body))?.refusal()
}

#[test]
fn resent_request_runs_once_also_after_a_crash() -> Result<()> {
    let mut server = CortexServer::start(2)?;
    server.connect()?.simple(CREATE)?;
    let (address, first) = (server.http_address()?, key(0, 1));
    let mut outcomes = thread::scope(|scope| {
        let copies = [(); 4].map(|()| scope.spawn(|| increment(&address, &first)));
        copies.into_iter().map(|it| it.join().expect("no panic")).collect::<Result<Vec<_>>>()
    })?;
    outcomes.sort();
    assert_eq!(outcomes, [RAN, REFUSED, REFUSED, REFUSED]);

    server.kill()?;
    let n_starts = server.log().matches("console: ").count();
    server.restart()?;
    eventually("the restart", || Ok(server.log().matches("console: ").count() > n_starts))?;
    let address = server.http_address()?;
    for (key, expected) in [
        (key(-14, 2), RAN),
        (first, REFUSED),
        (key(-16, 3), REFUSED),
        (key(16, 4), REFUSED),
        (key(0, 5).replace("-7000-8000", "-4000-8000"), "400 22023"),
    ] {
        assert_eq!(increment(&address, &key)?, expected, "{key}");
    }
    assert_eq!(server.connect()?.simple("SELECT n FROM t")?.text(), [[Some("2".to_owned())]]);
    Ok(())
}

#[test]
fn resent_request_runs_on_no_other_gateway_and_not_without_the_meta_shard() -> Result<()> {
    let _alone = crate::cluster::alone();
    let (mut cluster, mut addresses) = (ClusterServer::start(1, 2)?, Vec::new());
    for node in [Node::Gateway(1), Node::Gateway(2)] {
        let address = format!("127.0.0.1:{}", free_port()?);
        cluster.stop(node)?;
        cluster.add_flags(node, &["--http", &address, "--drain-delay", "0"])?;
        cluster.restart(node)?;
        eventually("the gateway", || Ok(http_status(&address, "/primary")? == "200"))?;
        addresses.push(address);
    }
    let (mut client, first) = (cluster.connect(1)?, key(0, 1));
    client.simple(CREATE)?;
    assert_eq!(increment(&addresses[0], &first)?, RAN);
    assert_eq!(increment(&addresses[1], &first)?, REFUSED);
    assert_eq!(increment(&addresses[1], &key(0, 2))?, RAN);
    cluster.kill(Node::Meta)?;
    assert_eq!(increment(&addresses[1], &first)?, "503 40003");
    assert_eq!(client.simple("SELECT n FROM t")?.text(), [[Some("2".to_owned())]]);
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn sweep_deletes_old_keys_and_keeps_valid_ones() -> Result<()> {
    let directory = tempfile::tempdir()?;
    let shard = Shard::open(ShardConfig::new(ShardId::META, directory.path().join("meta")))?.0;
    let (meta, now): (&dyn ShardClient, _) = (&*shard, now_micros().cast_unsigned() / 1000);
    let keys = [now - 600_000, now].map(|it| RequestKey((u128::from(it) << 80).to_be_bytes()));
    for key in keys {
        assert_eq!(key.claim(meta).await?, Claim::Granted);
    }
    sweep(meta).await?;
    assert_eq!(keys[0].claim(meta).await?, Claim::Repeated);
    sweep_before(meta, now - 300_000).await?;
    assert_eq!(keys[0].claim(meta).await?, Claim::Granted);
    assert_eq!(keys[1].claim(meta).await?, Claim::Repeated);
    sweep_before(meta, now + 300_000).await?;
    assert_eq!(meta.meta_scan(&[6, 41]).await?, []);
    Ok(())
}

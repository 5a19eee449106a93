//! Tests of shard moves and draining during leader changes. A move addresses shards, so it follows
//! their leaders.

use std::{
    thread,
    time::{Duration, Instant},
};

use anyhow::{Context, Result, ensure};
use cortex_sql_tests::{
    Client, ClusterServer, cluster::Node, patience::await_value, transfers::Bank,
};

const BANK: Bank = Bank { branches: 30 };
const PAUSE: Duration = Duration::from_millis(400);
const DRAIN_TIMEOUT: Duration = Duration::from_secs(90);

fn value(client: &mut Client, sql: &str) -> Result<String> {
    let rows = client.simple(sql).with_context(|| sql.to_owned())?.text();
    rows.into_iter().flatten().flatten().next().with_context(|| format!("{sql}: no value"))
}

#[test]
fn a_shard_is_emptied_while_leaders_change() -> Result<()> {
    let _alone = super::alone();
    let mut cluster = ClusterServer::start(3, 2)?;
    let mut client = cluster.connect(1)?;
    for sql in [
        "CREATE TABLE r (id int PRIMARY KEY, gone timestamptz) WITH (shard_by = 'reference')",
        "CREATE TABLE h (id serial PRIMARY KEY, r int REFERENCES r, e vector(2)) WITH (shard_by = 'hash(id)')",
        "CREATE INDEX ON h USING hnsw (e vector_l2_ops)",
        "INSERT INTO r SELECT generate_series(1, 50)",
        "INSERT INTO h (r, e) SELECT g % 50 + 1, ARRAY[g, 1]::vector FROM generate_series(1, 1000) g",
    ] {
        client.simple(sql)?;
    }
    for (shard, node) in [(1, 2), (2, 1), (3, 2)] {
        client.simple(&format!("SELECT cortex.add_replica({shard}, {node})"))?;
    }
    client.simple("ALTER SYSTEM SET synchronous_standby_names = 'ANY 1 (*)'")?;
    super::under_load(&mut cluster, BANK, |cluster| {
        let mut client = cluster.connect(2)?;
        client.simple("SELECT cortex.drain_shard(3)")?;
        // The target shard, the source shard, and the shard whose leader is killed.
        for shard in [1, 3, 2] {
            thread::sleep(PAUSE);
            client.simple(&format!("SELECT cortex.promote({shard})"))?;
        }
        cluster.kill(Node::Shard(1))?;
        client.simple("SELECT cortex.promote(2)")?;
        thread::sleep(PAUSE);
        // Shards with this process as their only follower need it to commit.
        cluster.restart(Node::Shard(1))?;
        client.simple("CREATE INDEX h_r ON h (r)")?;
        let begun = Instant::now();
        let open =
            "SELECT count(*) FROM cortex.rebalance_status() WHERE phase NOT IN ('done', 'aborted')";
        while value(&mut client, open)? != "0" {
            let status =
                client.simple("SELECT subject, phase, error FROM cortex.rebalance_status()")?;
            ensure!(begun.elapsed() < DRAIN_TIMEOUT, "{:?}", status.text());
            thread::sleep(PAUSE);
        }
        Ok(())
    })?;
    let mut client = cluster.connect(1)?;
    let refused = client.simple("SELECT cortex.remove_shard(3)");
    ensure!(refused.is_err(), "it has a follower: {refused:?}");
    let follower = "SELECT node_id FROM cortex.replicas WHERE shard_id = 3 AND role = 'follower'";
    let follower = value(&mut client, follower)?;
    client.simple(&format!("SELECT cortex.remove_replica(3, {follower})"))?;
    client.simple("SELECT cortex.remove_shard(3)").with_context(|| cluster.logs())?;
    ensure!(value(&mut client, "SELECT count(*) FROM h JOIN r ON r.id = h.r")? == "1000");
    let nearest = "SELECT id FROM h ORDER BY e <-> '[700,1]' LIMIT 1";
    ensure!(value(&mut client, nearest)? == "700");
    for shard in 1..=2 {
        let equal = format!("SELECT count(*) FROM cortex.verify_replicas({shard}) WHERE is_equal");
        await_value(&mut client, &equal, "2")?;
    }
    Ok(())
}

//! A leader without a quorum answers nothing, and its state in memory ends when it steps down.

use std::{
    thread,
    time::{Duration, Instant},
};

use anyhow::{Context, Result, bail, ensure};
use cortex_sql_tests::{
    Client, ClusterServer,
    cluster::{ClusterOptions, Node},
    patience::{await_value, insist},
};

/// Longest wait for an error that needs no election, on a busy machine.
const PROMPT: Duration = Duration::from_secs(8);

const PATIENCE: Duration = Duration::from_secs(60);

pub(super) const META_FOLLOWERS: [Node; 2] = [Node::MetaFollower(1), Node::MetaFollower(2)];

pub(super) fn value(client: &mut Client, sql: &str) -> Result<String> {
    let rows = client.simple(sql).with_context(|| sql.to_owned())?.text();
    rows.into_iter().flatten().flatten().next().with_context(|| format!("{sql}: no value"))
}

/// Runs a statement that must fail with one of `codes`.
pub(super) fn expect_error(client: &mut Client, sql: &str, codes: &[&str]) -> Result<()> {
    match client.simple(sql) {
        Ok(reply) => bail!("{sql} succeeded: {:?}", reply.text()),
        Err(error) if error.code().is_some_and(|code| codes.contains(&code)) => Ok(()),
        Err(error) => bail!("{sql}: {error}"),
    }
}

/// Switches a shard with three replicas to Raft, and waits until all of them vote.
fn use_raft(client: &mut Client, shard: u32) -> Result<()> {
    await_followers(client, shard)?;
    client.simple(&format!("SELECT cortex.set_replication({shard}, 'raft')"))?;
    Ok(())
}

/// Waits until both followers of a shard have caught up.
pub(super) fn await_followers(client: &mut Client, shard: u32) -> Result<()> {
    let caught_up = format!(
        "SELECT count(*) FROM cortex.replicas \
         WHERE shard_id = {shard} AND role = 'follower' AND state = 'up' AND lag_bytes = 0"
    );
    await_value(client, &caught_up, "2")
}

/// Starts a cluster. Three meta processes use Raft; with three shards, shard 1 does, on all nodes.
pub(super) fn start(n_metas: usize, n_shards: usize, n_gateways: usize) -> Result<ClusterServer> {
    let options = ClusterOptions { n_metas, ..ClusterOptions::new(n_shards, n_gateways)? };
    let cluster = ClusterServer::start_with(options)?;
    let mut client = cluster.connect(1)?;
    if n_metas == 3 {
        use_raft(&mut client, 0)?;
    }
    if n_shards == 3 {
        client.simple("SELECT cortex.add_replica(1, 2)")?;
        client.simple("SELECT cortex.add_replica(1, 3)")?;
        use_raft(&mut client, 1)?;
    }
    Ok(cluster)
}

#[test]
fn meta_leader_without_quorum_acknowledges_no_ddl() -> Result<()> {
    let _alone = super::alone();
    let mut cluster = start(3, 1, 1)?;
    let mut client = cluster.connect(1)?;
    client.simple("CREATE TABLE earlier (id int PRIMARY KEY)")?;
    for follower in META_FOLLOWERS {
        cluster.kill(follower)?;
    }
    expect_error(&mut client, "CREATE TABLE t (id int PRIMARY KEY)", &["40003", "58000"])?;
    let since = Instant::now();
    expect_error(&mut client, "CREATE TABLE u (id int PRIMARY KEY)", &["58000"])?;
    ensure!(since.elapsed() < PROMPT, "the lost quorum was reported after {:?}", since.elapsed());
    client.simple("INSERT INTO earlier VALUES (1)")?;

    cluster.kill(Node::Meta)?;
    for follower in META_FOLLOWERS {
        cluster.restart(follower)?;
    }
    client.simple("CREATE TABLE t (id int PRIMARY KEY)").with_context(|| cluster.logs())?;
    ensure!(value(&mut client, "SELECT count(*) FROM earlier")? == "1");
    Ok(())
}

#[test]
fn transaction_of_an_earlier_leadership_fails_with_40001() -> Result<()> {
    let _alone = super::alone();
    let cluster = start(1, 3, 2)?;
    let (mut client, mut stale) = (cluster.connect(1)?, cluster.connect(2)?);
    client.simple("CREATE TABLE a (id int PRIMARY KEY, v int, u int UNIQUE)")?;
    client.simple("INSERT INTO a VALUES (1, 0, 0)")?;
    stale.simple("BEGIN; UPDATE a SET v = v + 1 WHERE id = 1; INSERT INTO a VALUES (2, 0, 7)")?;
    // After its poll for members has ended, the frozen gateway misses both switchovers.
    cluster.signal(Node::Gateway(2), "STOP")?;
    thread::sleep(Duration::from_millis(2500));
    client.simple("SELECT cortex.transfer(1, 2)")?;
    client.simple("UPDATE a SET v = v + 100 WHERE id = 1")?;
    client.simple("INSERT INTO a VALUES (3, 0, 7)")?;
    client.simple("SELECT cortex.transfer(1, 1)")?;
    cluster.signal(Node::Gateway(2), "CONT")?;
    expect_error(&mut stale, "COMMIT", &["40001"])?;
    let rows = "SELECT string_agg(concat_ws(':', id, v, u), ' ' ORDER BY id) FROM a";
    ensure!(value(&mut client, rows)? == "1:100:0 3:0:7");
    Ok(())
}

#[test]
fn row_ids_reserved_during_a_pause_are_not_reused() -> Result<()> {
    let _alone = super::alone();
    let cluster = start(1, 3, 2)?;
    let (mut client, mut locker) = (cluster.connect(1)?, cluster.connect(1)?);
    let mut waiter = cluster.connect(2)?;
    // Without a primary key, rows are stored by row ID.
    client.simple("CREATE TABLE log (n int)")?;
    locker.simple("BEGIN; LOCK TABLE log")?;
    waiter.simple("BEGIN")?;
    waiter.send_query("INSERT INTO log VALUES (0)")?;
    cluster.connect(2)?.await_statement("INSERT INTO log%")?;
    // Writes stay paused for a moment after this call.
    client.simple("SELECT * FROM cortex.verify_replicas(1)")?;
    locker.simple("ROLLBACK")?;
    waiter.answer()?;
    // Waits for the end of the pause.
    insist(&mut client, "INSERT INTO log SELECT generate_series(1, 99)", PATIENCE)?;
    waiter.simple("COMMIT")?;
    client.simple("SELECT cortex.transfer(1, 2)")?;
    client.simple("INSERT INTO log SELECT generate_series(100, 149)")?;
    let n_rows = value(&mut client, "SELECT count(DISTINCT n) FROM log")?;
    ensure!(n_rows == "150", "{n_rows} of 150 rows");
    Ok(())
}

#[test]
fn uncommitted_reference_row_reaches_no_other_shard() -> Result<()> {
    let _alone = super::alone();
    let mut cluster = start(1, 2, 1)?;
    let followers = [cluster.add_replica(1)?, cluster.add_replica(1)?];
    let mut client = cluster.connect(1)?;
    use_raft(&mut client, 1)?;
    client.simple(
        "CREATE TABLE r (id int PRIMARY KEY) WITH (shard_by = 'reference');
         CREATE TABLE child (id int PRIMARY KEY, r int REFERENCES r) WITH (shard_by = 'hash(id)')",
    )?;
    client.simple("BEGIN; INSERT INTO r VALUES (2)")?;
    for follower in followers {
        cluster.kill(follower)?;
    }
    expect_error(&mut client, "COMMIT", &["40001", "40003"])?;
    // Some of these rows belong to shard 2, which has a copy of `r`.
    for id in 1..=12 {
        let insert = format!("INSERT INTO child VALUES ({id}, 2)");
        expect_error(&mut client, &insert, &["23503", "58000"])?;
    }

    cluster.kill(Node::Shard(1))?;
    for follower in followers {
        cluster.restart(follower)?;
    }
    insist(&mut client, "INSERT INTO r VALUES (1)", PATIENCE)?;
    client.simple("INSERT INTO child SELECT generate_series(1, 12), 1")?;
    let parents = "SELECT string_agg(DISTINCT r.id::text, ' ') FROM child, r";
    ensure!(value(&mut client, parents)? == "1");
    Ok(())
}

#[test]
fn meta_leader_without_lease_grants_no_advisory_lock() -> Result<()> {
    let _alone = super::alone();
    let mut cluster = start(3, 1, 1)?;
    let mut client = cluster.connect(1)?;
    ensure!(value(&mut client, "SELECT pg_try_advisory_lock(1)")? == "t");
    cluster.signal(Node::Meta, "STOP")?;
    for follower in META_FOLLOWERS {
        cluster.kill(follower)?;
    }
    client.send_query("SELECT pg_try_advisory_lock(7)")?;
    // The lease ends after 700 ms. The leader steps down only after a second.
    thread::sleep(Duration::from_millis(750));
    cluster.signal(Node::Meta, "CONT")?;
    let answer = client.answer();
    ensure!(answer.as_ref().is_err_and(|error| error.code() == Some("58000")), "{answer:?}");
    Ok(())
}

#[test]
#[ignore = "waits twice for the 10 s in which a new meta leader grants no advisory lock"]
fn advisory_lock_has_one_holder_when_a_frozen_meta_leader_wakes() -> Result<()> {
    let _alone = super::alone();
    let mut cluster = start(3, 1, 2)?;
    let mut first = cluster.connect(1)?;
    // Gateway 2 starts while the leader is frozen, with the leader's address last in its list.
    cluster.stop(Node::Gateway(2))?;
    let frozen = META_FOLLOWERS[1];
    let address = cluster.address(frozen)?;
    let node = format!("SELECT node_id FROM cortex.replicas WHERE address = '{address}'");
    let node = value(&mut first, &node)?;
    first.simple(&format!("SELECT cortex.transfer(0, {node})"))?;
    first.simple("SELECT pg_advisory_lock(7), pg_advisory_unlock(7)")?;
    await_followers(&mut first, 0)?;

    cluster.signal(frozen, "STOP")?;
    cluster.restart(Node::Gateway(2))?;
    let mut second = cluster.connect(2)?;
    second.simple("SELECT pg_advisory_lock(7)")?;
    first.send_query("SELECT pg_try_advisory_lock(7)")?;
    thread::sleep(Duration::from_millis(200));
    cluster.signal(frozen, "CONT")?;
    ensure!(first.answer()?.text() == [[Some("f".to_owned())]], "lock 7 has two holders");
    ensure!(value(&mut second, "SELECT pg_advisory_unlock(7)")? == "t");
    Ok(())
}

//! Tests the change stream of a cluster across moves, failovers, new shards and stalled consumers.

use std::{
    path::{Path, PathBuf},
    sync::atomic::AtomicBool,
    thread,
    time::Duration,
};

use anyhow::{Context, Result, anyhow, ensure};
use cortex_sql_tests::{
    ClusterServer, SetAtEnd,
    cluster::Node,
    patience::{await_value, insist},
    postgres::{Postgres, bin_dir},
};

use super::point_in_time::{kill_leader, ledger, skewed_cluster, use_raft};
use crate::locks::{refused, value};

const PATIENCE: Duration = Duration::from_secs(60);

const SUBSCRIBER_SCHEMA: &str = "
    CREATE TABLE accounts (id int PRIMARY KEY, balance int);
    CREATE TABLE legs (account int, writer int, n int, amount int, serial bigint,
        PRIMARY KEY (account, writer, n));
    CREATE TABLE changing (id int PRIMARY KEY, v text);
    CREATE TABLE rounds (n int)";

/// Changes the schema, moves slots, and kills a leader and the subscriber's gateway in each round.
fn disturb(cluster: &mut ClusterServer, n_rounds: usize) -> Result<()> {
    let mut client = cluster.connect(1)?;
    for round in 0..n_rounds {
        let (ty, from, to) = [("text", 1, 2), ("int", 2, 1)][round % 2];
        for sql in [
            format!("ALTER TABLE changing ALTER v TYPE {ty} USING v::{ty}"),
            format!("INSERT INTO rounds VALUES ({round}); UPDATE changing SET id = id + 1000"),
            format!("SELECT cortex.move_slots('accounts', {from}, {to}, '0-200')"),
            "TRUNCATE changing; INSERT INTO changing SELECT generate_series(1, 50), 1".to_owned(),
        ] {
            value(&mut client, &sql)?;
        }
        kill_leader(cluster, &mut client, round % 3 + 1)?;
        cluster.kill(Node::Gateway(2))?;
        insist(&mut client, "UPDATE changing SET v = '2' WHERE id = 7", PATIENCE)?;
        cluster.restart(Node::Gateway(2))?;
    }
    Ok(())
}

fn subscribe_under_faults(mut cluster: ClusterServer, bin: &Path, n_rounds: usize) -> Result<()> {
    let options = ["-c", "fsync=off", "-c", "wal_retrieve_retry_interval=200ms"];
    let postgres = Postgres::start_with(bin, &options)?;
    let (mut client, mut subscriber) = (cluster.connect(1)?, postgres.connect()?);
    use_raft(&mut client)?;
    client.simple(ledger::SCHEMA)?;
    client.simple("CREATE PUBLICATION p FOR ALL TABLES")?;
    subscriber.simple(SUBSCRIBER_SCHEMA)?;
    let (target, stop) = (&cluster.target(1)?, &AtomicBool::new(false));
    let ports = format!("{},{}", cluster.target(2)?.port, target.port);
    thread::scope(|scope| {
        let end = SetAtEnd(stop);
        let writers = [0, 1, 2].map(|n| scope.spawn(move || ledger::write(target, n, stop)));
        await_value(&mut client, "SELECT count(*) > 20 FROM legs", "t")?;
        subscriber.simple(&format!(
            "CREATE SUBSCRIPTION s CONNECTION 'host=127.0.0.1,127.0.0.1 port={ports} \
             user=postgres dbname=postgres' PUBLICATION p"
        ))?;
        let copied = "SELECT count(*) FROM pg_subscription_rel WHERE srsubstate = 'r'";
        await_value(&mut subscriber, copied, "4")?;
        disturb(&mut cluster, n_rounds)?;
        drop(end);
        writers.into_iter().try_for_each(|it| it.join().map_err(|_| anyhow!("a panic"))?.map(drop))
    })
    .with_context(|| cluster.logs())?;
    for table in ["legs", "accounts", "changing", "rounds"] {
        let sum = format!("SELECT md5(string_agg(t::text, '' ORDER BY t::text)) FROM {table} t");
        await_value(&mut subscriber, &sum, &value(&mut client, &sum)?)?;
    }
    let caught_up = "SELECT confirmed_flush_lsn = pg_current_wal_lsn() FROM pg_replication_slots";
    await_value(&mut client, caught_up, "t")
}

#[test]
fn postgres_subscriber_under_load_and_faults_ends_with_equal_tables() -> Result<()> {
    let Some(bin) = bin_dir() else {
        cortex_sql_tests::note_skip("no PostgreSQL is installed");
        return Ok(());
    };
    let _alone = super::alone();
    subscribe_under_faults(ClusterServer::start_with_lease(3, 2, Duration::from_secs(5))?, &bin, 1)
}

#[test]
#[ignore = "needs PostgreSQL 18 and libfaketime: .ci/nightly consumers"]
fn postgres_18_subscriber_under_load_and_skewed_clocks_ends_with_equal_tables() -> Result<()> {
    let programs = std::env::var("CORTEX_POSTGRES_18");
    let programs = PathBuf::from(programs.context("CORTEX_POSTGRES_18")?);
    let _alone = super::alone();
    subscribe_under_faults(skewed_cluster(&programs)?, &programs.join("bin"), 6)
}

const PUBLISHED: &str =
    "CREATE TABLE t (id serial PRIMARY KEY, v text) WITH (shard_by = 'hash(id)');
    CREATE PUBLICATION p FOR TABLE t";

const CREATE_SLOT: &str = "SELECT pg_create_logical_replication_slot('s', 'pgoutput')";

const COUNT_ROWS: &str = "SELECT count(*) FROM pg_logical_slot_get_binary_changes('s', NULL, NULL, \
    'proto_version', '1', 'publication_names', 'p') WHERE chr(get_byte(data, 0)) IN ('I', 'U', 'D')";

const ADD_ROWS: &str = "INSERT INTO t SELECT FROM generate_series(1, 100)";

#[test]
fn stream_follows_shards_that_join_and_leave() -> Result<()> {
    let (_alone, mut cluster) = (super::alone(), ClusterServer::start(1, 1)?);
    let mut client = cluster.connect(1)?;
    for sql in [PUBLISHED, CREATE_SLOT, ADD_ROWS] {
        value(&mut client, sql)?;
    }
    let added = cluster.add_shard()?;
    let add = format!("SELECT cortex.add_shard('{}')", cluster.address(added)?);
    await_value(&mut client, &add, "2")?;
    await_value(&mut client, "SELECT count(*) FROM cortex.shards WHERE state = 'up'", "2")?;
    client.simple("SELECT cortex.move_slots('t', 1, 2, '0-500')")?;
    client.simple(ADD_ROWS)?;
    // No stream has met the new shard when this takes a checkpoint.
    cluster.stop(added)?;
    cluster.restart(added)?;
    await_value(&mut client, "SELECT count(*) FROM t", "200")?;
    client.simple("SELECT cortex.drain_shard(1)")?;
    client.simple("SET statement_timeout = '3s'")?;
    crate::limits::eventually("the removal waits for the slot", || {
        Ok(refused(&mut client, "SELECT cortex.remove_shard(1)")? == "57014")
    })?;
    client.simple("RESET statement_timeout")?;
    assert_eq!(value(&mut client, COUNT_ROWS)?, "200");
    let before = value(&mut client, "SELECT pg_current_wal_lsn()")?;
    client.simple("SELECT cortex.remove_shard(1)")?;
    assert_eq!(value(&mut client, "SELECT pg_current_wal_lsn()")?, before);
    client.simple(ADD_ROWS)?;
    assert_eq!(value(&mut client, COUNT_ROWS)?, "100");
    let caught_up = "SELECT confirmed_flush_lsn = pg_current_wal_lsn() FROM pg_replication_slots";
    assert_eq!(value(&mut client, caught_up)?, "t");
    Ok(())
}

#[test]
fn stalled_slot_is_reported_and_then_invalidated() -> Result<()> {
    let (_alone, mut cluster) = (super::alone(), ClusterServer::start(1, 1)?);
    let mut client = cluster.connect(1)?;
    let add = "INSERT INTO t (v) SELECT repeat('x', 1000) FROM generate_series(1, 400)";
    let problem = "SELECT kind FROM cortex.problems WHERE subject = 'replication slot \"s\"'";
    for sql in [PUBLISHED, "SET max_slot_wal_keep_size = '1MB'", CREATE_SLOT, add] {
        value(&mut client, sql)?;
    }
    await_value(&mut client, problem, "log_hold_lagging")?;
    client.simple(add)?;
    // The checkpoint of a shutdown purges the log.
    cluster.stop(Node::Shard(1))?;
    cluster.restart(Node::Shard(1))?;
    await_value(&mut client, problem, "log_hold_invalid")?;
    assert_eq!(value(&mut client, "SELECT wal_status FROM pg_replication_slots")?, "lost");
    assert_eq!(refused(&mut client, COUNT_ROWS)?, "55000");
    client.simple("SELECT pg_drop_replication_slot('s')")?;
    assert_eq!(value(&mut client, "SELECT count(*) FROM cortex.log_holds()")?, "0");
    Ok(())
}

#[test]
fn asynchronous_promotion_keeps_a_slot_unless_it_loses_sent_changes() -> Result<()> {
    let (_alone, mut cluster) = (super::alone(), ClusterServer::start(1, 1)?);
    let (mut client, follower) = (cluster.connect(1)?, cluster.add_replica(1)?);
    let is_following = "SELECT lag_bytes FROM cortex.replicas WHERE shard_id = 1 AND role = 'follower' AND state = 'up'";
    await_value(&mut client, is_following, "0")?;
    for sql in [PUBLISHED, CREATE_SLOT, ADD_ROWS] {
        value(&mut client, sql)?;
    }
    assert_eq!(value(&mut client, COUNT_ROWS)?, "100");
    cluster.kill(Node::Shard(1))?;
    crate::limits::eventually("promote", || Ok(client.simple("SELECT cortex.promote(1)").is_ok()))?;
    insist(&mut client, ADD_ROWS, PATIENCE)?;
    assert_eq!(value(&mut client, COUNT_ROWS)?, "100");

    cluster.restart(Node::Shard(1))?;
    await_value(&mut client, is_following, "0")?;
    cluster.stop(Node::Shard(1))?;
    insist(&mut client, ADD_ROWS, PATIENCE)?;
    assert_eq!(value(&mut client, COUNT_ROWS)?, "100");
    cluster.kill(follower)?;
    cluster.restart(Node::Shard(1))?;
    let forced = "SELECT cortex.promote(1, force => true)";
    crate::limits::eventually("promote", || Ok(client.simple(forced).is_ok()))?;
    ensure!(refused(&mut client, COUNT_ROWS)? == "55000");
    Ok(())
}

//! Tests of failover and switchover: leadership moves between processes, and no confirmed commit is
//! lost.

use std::{
    sync::atomic::{AtomicBool, Ordering},
    thread,
    time::{Duration, Instant},
};

use anyhow::{Context, Result, anyhow, ensure};
use cortex_sql_tests::{
    Client, ClientError, ClusterServer, SetAtEnd,
    cluster::{ClusterOptions, Node},
    patience::await_value,
    transfers::Bank,
};

use super::kills::eventually;
use crate::limits::http_status as status;

const BANK: Bank = Bank { branches: 30 };
/// Duration of the load while a process is down.
const OUTAGE: Duration = Duration::from_millis(1500);
/// Maximum time to the next successful write on a busy machine. On an idle one it is two seconds.
const PROMOTION_MAX: Duration = Duration::from_secs(8);

/// Commits wait for a follower, so a promotion after kill -9 loses none.
#[test]
fn confirmed_transfers_outlive_their_leaders() -> Result<()> {
    let _alone = super::alone();
    let mut cluster = ClusterServer::start(3, 2)?;
    let mut client = cluster.connect(1)?;
    for shard in 1..=3 {
        client.simple(&format!("SELECT cortex.add_replica({shard}, {})", shard % 3 + 1))?;
    }
    client.simple("ALTER SYSTEM SET synchronous_standby_names = 'ANY 1 (*)'")?;
    let ledgers = super::under_load(&mut cluster, BANK, |cluster| {
        let mut client = cluster.connect(2)?;
        await_transfers(&mut client)?;
        // One switchover and two failovers.
        client.simple("SELECT cortex.promote(1)")?;
        await_transfers(&mut client)?;
        for (shard, node) in [(3, Node::Shard(3)), (1, Node::Shard(2))] {
            println!("kill -9 {node}, which leads shard {shard}");
            cluster.kill(node)?;
            let since = Instant::now();
            client.simple(&format!("SELECT cortex.promote({shard})"))?;
            let took = since.elapsed();
            println!("promoted after {took:?}");
            ensure!(took < PROMOTION_MAX, "a promotion took {took:?}");
            thread::sleep(OUTAGE);
            cluster.restart(node)?;
            await_transfers(&mut client)?;
        }
        Ok(())
    })?;
    let n_done: usize = ledgers.iter().map(|ledger| ledger.acknowledged.len()).sum();
    ensure!(n_done > 100, "{n_done} transfers");
    let lagging = "SELECT count(*) FROM cortex.replicas WHERE lag_bytes > 0 OR state <> 'up'";
    await_value(&mut client, lagging, "0").with_context(|| cluster.logs())?;
    for shard in 1..=3 {
        let equal = format!("SELECT count(*) FROM cortex.verify_replicas({shard}) WHERE is_equal");
        await_value(&mut client, &equal, "2")?;
    }
    Ok(())
}

/// Sequences, indexes, deletions and TTL keep working on a promoted replica.
#[test]
fn a_replica_of_its_own_takes_over() -> Result<()> {
    let _alone = super::alone();
    let mut cluster = ClusterServer::start(2, 1)?;
    let mut client = cluster.connect(1)?;
    for sql in [
        "CREATE TABLE people (id serial PRIMARY KEY, city text, e vector(2))",
        "CREATE INDEX people_city ON people (city)",
        "CREATE INDEX people_e ON people USING hnsw (e vector_l2_ops)",
        "INSERT INTO people (city, e) SELECT 'c' || g % 10, ARRAY[g, 1]::vector FROM generate_series(1, 3000) g",
        "DELETE FROM people WHERE city = 'c3'",
        "CREATE TABLE gone (id int PRIMARY KEY)",
        "INSERT INTO gone SELECT generate_series(1, 100)",
    ] {
        client.simple(sql)?;
    }
    let replica = cluster.add_replica(1)?;
    let lag = "SELECT count(*) FROM pg_stat_replication WHERE state = 'streaming'";
    await_value(&mut client, lag, "1").with_context(|| cluster.logs())?;
    // The process requests its replica again, and must accept that it has one.
    cluster.kill(replica)?;
    cluster.restart(replica)?;
    client.simple("DROP TABLE gone")?;
    client.simple("DELETE FROM people WHERE city = 'c4'")?;
    client.simple("ALTER TABLE people ADD COLUMN age int DEFAULT 7")?;
    client.simple("SET synchronous_standby_names = 'shard-1@node-3'")?;
    client.simple("SET synchronous_commit = remote_apply")?;
    client.simple("INSERT INTO people (city, e) VALUES ('last', '[5000,1]')")?;
    cluster.kill(Node::Shard(1))?;
    let promoted = client.simple("SELECT cortex.promote(1)")?.text();
    ensure!(promoted == [[Some("3".to_owned())]], "{promoted:?}");
    client.simple("SET synchronous_commit = local")?;
    let found = eventually(&mut client, "SELECT count(*), sum(age), max(id) FROM people")?;
    ensure!(found == [["2401", "16807", "3001"].map(|it| Some(it.to_owned()))], "{found:?}");
    let nearest = "SELECT city FROM people ORDER BY e <-> '[4999,1]' LIMIT 1";
    ensure!(client.simple(nearest)?.text() == [[Some("last".to_owned())]]);
    ensure!(client.simple("SELECT id FROM people WHERE city = 'c4'")?.rows.is_empty());
    // No sequence value is returned twice, even across leaders.
    let sql = "INSERT INTO people (city) VALUES ('new') RETURNING id > 3001";
    ensure!(client.simple(sql)?.text() == [[Some("t".to_owned())]]);
    // The old leader rejoins as a follower and can lead again.
    cluster.restart(Node::Shard(1))?;
    let back = "SELECT lag_bytes FROM cortex.replicas WHERE shard_id = 1 AND node_id = 1";
    await_value(&mut client, back, "0").with_context(|| cluster.logs())?;
    client.simple("SELECT cortex.transfer(1, 1)")?;
    client.simple("SELECT cortex.remove_replica(1, 3)")?;
    ensure!(client.simple(sql)?.text() == [[Some("t".to_owned())]]);
    await_value(&mut client, "SELECT followers FROM cortex.shards WHERE shard_id = 1", "0")
}

/// The wait for followers can be cancelled. The commit then exists only on the leader.
#[test]
fn a_commit_waits_for_followers_until_it_is_cancelled() -> Result<()> {
    let _alone = super::alone();
    let cluster = ClusterServer::start(1, 1)?;
    let (mut client, mut other) = (cluster.connect(1)?, cluster.connect(1)?);
    client.simple("CREATE TABLE t (id int PRIMARY KEY)")?;
    client.simple("SET synchronous_standby_names = 'ANY 1 (*)'")?;
    client.send_query("INSERT INTO t VALUES (1)")?;
    let seen = "SELECT count(*) FROM pg_stat_activity WHERE wait_event = 'SyncRep'";
    await_value(&mut other, seen, "1")?;
    client.cancel_key.cancel()?;
    let reply = client.answer()?;
    ensure!(reply.n_rows() == 1, "{reply:?}");
    // A timeout also ends the wait.
    other.simple("SET synchronous_standby_names = 'ANY 1 (*)'")?;
    other.simple("SET statement_timeout = '700ms'")?;
    let reply = other.simple("INSERT INTO t VALUES (2)")?;
    ensure!(reply.n_rows() == 1, "{reply:?}");
    ensure!(client.simple("SELECT count(*) FROM t")?.text() == [[Some("2".to_owned())]]);
    let error = client.simple("SET synchronous_standby_names = 'server1'");
    ensure!(error.is_err(), "{error:?}");
    Ok(())
}

/// During a switchover, statements wait for the new leader and none fails.
#[test]
fn a_hand_over_fails_no_statement() -> Result<()> {
    const CLIENTS: usize = 4;
    let _alone = super::alone();
    let cluster = ClusterServer::start(2, 1)?;
    let mut client = cluster.connect(1)?;
    client.simple("CREATE TABLE t (id serial PRIMARY KEY, c int)")?;
    client.simple("SELECT cortex.add_replica(1, 2)")?;
    let is_over = AtomicBool::new(false);
    let written = thread::scope(|scope| -> Result<usize> {
        let _end = SetAtEnd(&is_over);
        let writers: Vec<_> = (0..CLIENTS)
            .map(|own| {
                let (cluster, is_over) = (&cluster, &is_over);
                scope.spawn(move || -> Result<usize> {
                    let mut client = cluster.connect(1)?;
                    let mut n = 0;
                    while !is_over.load(Ordering::Relaxed) {
                        let insert = format!("INSERT INTO t (c) VALUES ({own})");
                        if own > 0 {
                            client.simple(&insert)?;
                            n += 1;
                            continue;
                        }
                        // One transaction. Its commit may be rejected, but a retry of a later
                        // statement must not lose the earlier ones.
                        match client.simple(&format!("SET application_name = 'n{n}'; {insert}")) {
                            Ok(_) => {
                                let name = client.simple("SHOW application_name")?.text();
                                ensure!(name == [[Some(format!("n{n}"))]], "{name:?}, not n{n}");
                                n += 1;
                            }
                            Err(ClientError::Db(error)) if error.code == "40001" => {}
                            Err(error) => return Err(error.into()),
                        }
                    }
                    Ok(n)
                })
            })
            .collect();
        // On a busy machine the writers need more than ten switchovers for their rows.
        let has_enough = "SELECT count(*) > 100 FROM t";
        for round in 0..200 {
            if round >= 10 && client.simple(has_enough)?.text() == [[Some("t".to_owned())]] {
                break;
            }
            thread::sleep(Duration::from_millis(100));
            client.simple("SELECT cortex.promote(1)").with_context(|| cluster.logs())?;
        }
        is_over.store(true, Ordering::Relaxed);
        writers.into_iter().map(|it| it.join().map_err(|_| anyhow!("panic"))?).sum()
    })?;
    let found = client.simple("SELECT count(*) FROM t")?.text();
    ensure!(found == [[Some(written.to_string())]], "{found:?} of {written} rows");
    ensure!(written > 100, "{written} rows");
    Ok(())
}

/// Clients do not notice a rolling restart.
#[test]
fn a_rolling_restart_fails_no_statement() -> Result<()> {
    let _alone = super::alone();
    let mut cluster = ClusterServer::start(3, 1)?;
    let mut client = cluster.connect(1)?;
    client.simple("CREATE TABLE t (id serial PRIMARY KEY, c int) WITH (shard_by = 'hash(id)')")?;
    for shard in 1..=3 {
        client.simple(&format!("SELECT cortex.add_replica({shard}, {})", shard % 3 + 1))?;
    }
    let is_over = AtomicBool::new(false);
    let target = cluster.target(1)?;
    let written = thread::scope(|scope| -> Result<usize> {
        let _end = SetAtEnd(&is_over);
        let (target, is_over) = (&target, &is_over);
        let writers: Vec<_> = (0..3)
            .map(|own| {
                scope.spawn(move || -> Result<usize> {
                    let mut client = Client::connect(target)?;
                    let mut n = 0;
                    while !is_over.load(Ordering::Relaxed) {
                        client.simple(&format!("INSERT INTO t (c) VALUES ({own})"))?;
                        client.simple(&format!("SELECT count(*) FROM t WHERE c = {own}"))?;
                        n += 1;
                    }
                    Ok(n)
                })
            })
            .collect();
        let restarted = (1..=3).try_for_each(|n| {
            cluster.stop(Node::Shard(n))?;
            cluster.restart(Node::Shard(n))?;
            let lagging = "SELECT count(*) FROM cortex.replicas WHERE shard_id > 0 AND \
                           (role = 'follower' AND lag_bytes IS DISTINCT FROM 0 OR state <> 'up')";
            await_value(&mut client, lagging, "0")
        });
        is_over.store(true, Ordering::Relaxed);
        let written: Result<usize> =
            writers.into_iter().map(|it| it.join().map_err(|_| anyhow!("panic"))?).sum();
        restarted.and(written)
    });
    let written = written.with_context(|| cluster.logs())?;
    let found = client.simple("SELECT count(*) FROM t")?.text();
    ensure!(found == [[Some(written.to_string())]], "{found:?} of {written} rows");
    Ok(())
}

/// Schema changes survive the loss of the meta leader: its follower is promoted, and the old leader
/// rejoins as a follower.
#[test]
fn a_meta_process_is_replaced() -> Result<()> {
    let _alone = super::alone();
    let options = ClusterOptions { n_metas: 2, ..ClusterOptions::new(1, 2)? };
    let mut cluster = ClusterServer::start_with(options)?;
    let (mut client, mut other) = (cluster.connect(1)?, cluster.connect(2)?);
    let follows = "SELECT count(*) FROM cortex.replicas WHERE shard_id = 0 AND role = 'follower' \
                   AND lag_bytes = 0";
    await_value(&mut client, follows, "1").with_context(|| cluster.logs())?;
    client.simple("CREATE TABLE before (id int PRIMARY KEY)")?;
    for (gone, name) in [(Node::Meta, "one"), (Node::MetaFollower(1), "two")] {
        cluster.kill(gone)?;
        let refused = client.simple("CREATE TABLE refused (id int)");
        ensure!(refused.is_err(), "{refused:?}");
        client.simple("INSERT INTO before SELECT count(*) FROM before")?;
        client.simple("SELECT cortex.promote(0)").with_context(|| cluster.logs())?;
        let create = format!("CREATE TABLE {name} (id serial PRIMARY KEY)");
        client.simple(&create).with_context(|| cluster.logs())?;
        // The other gateway finds the new meta leader automatically and sees its changes.
        eventually(&mut other, &format!("INSERT INTO {name} DEFAULT VALUES RETURNING id"))?;
        cluster.restart(gone)?;
        await_value(&mut client, follows, "1").with_context(|| cluster.logs())?;
    }
    // A switchover works both at shutdown and on request.
    let leads = "SELECT node_id FROM cortex.replicas WHERE shard_id = 0 AND role = 'leader'";
    let leader = client.simple(leads)?.text();
    let node = if leader == [[Some("0".to_owned())]] { Node::Meta } else { Node::MetaFollower(1) };
    cluster.stop(node)?;
    eventually(&mut client, "CREATE TABLE three (id int)")?;
    cluster.restart(node)?;
    await_value(&mut client, follows, "1").with_context(|| cluster.logs())?;
    client.simple("SELECT cortex.promote(0)").with_context(|| cluster.logs())?;
    client.simple("ALTER TABLE two ADD COLUMN x int").with_context(|| cluster.logs())?;
    await_value(&mut other, "SELECT count(*) FROM one, two", "1")
}

/// Any process may crash: its shards fail over, and clients only wait briefly.
#[test]
fn nobody_is_missed() -> Result<()> {
    let _alone = super::alone();
    let options = ClusterOptions { n_metas: 3, ..ClusterOptions::new(3, 1)? };
    let mut cluster = ClusterServer::start_with(options)?;
    let mut client = cluster.connect(1)?;
    client.simple("CREATE TABLE t (id serial PRIMARY KEY) WITH (shard_by = 'hash(id)')")?;
    for shard in 1..=3 {
        for node in (1..=3).filter(|node| *node != shard) {
            client.simple(&format!("SELECT cortex.add_replica({shard}, {node})"))?;
        }
    }
    for shard in 0..=3 {
        client.simple(&format!("SELECT cortex.set_replication({shard}, 'raft')"))?;
    }
    for (n, gone) in
        [Node::Meta, Node::Shard(1), Node::Shard(2), Node::Shard(3)].into_iter().enumerate()
    {
        println!("kill -9 {gone}");
        cluster.kill(gone)?;
        let since = Instant::now();
        // On each shard.
        client
            .simple("INSERT INTO t SELECT FROM generate_series(1, 20)")
            .with_context(|| cluster.logs())?;
        println!("the next write is answered after {:?}", since.elapsed());
        eventually(&mut client, &format!("CREATE TABLE t{n} (id int)"))?;
        println!("the next schema change after {:?}", since.elapsed());
        cluster.restart(gone)?;
        let away = "SELECT count(*) FROM cortex.replicas WHERE state <> 'up' \
                    OR role = 'follower' AND lag_bytes IS DISTINCT FROM 0";
        await_value(&mut client, away, "0").with_context(|| cluster.logs())?;
    }
    ensure!(client.simple("SELECT count(*) FROM t")?.text() == [[Some("80".to_owned())]]);
    let led_anew = "SELECT count(*) FROM cortex.shards WHERE term > 1 AND leader IS NOT NULL";
    ensure!(client.simple(led_anew)?.text() == [[Some("3".to_owned())]]);
    // Quorum reads do not depend on clocks.
    client.simple("SET cortex.read_consistency = 'quorum'")?;
    for sql in ["SELECT count(*) FROM t", "SELECT 80 FROM t WHERE id = 1"] {
        let since = Instant::now();
        let rows = client.simple(sql).with_context(|| cluster.logs())?.text();
        ensure!(rows == [[Some("80".to_owned())]], "{sql}: {rows:?}");
        println!("{sql} takes {:?} with the replicas' word", since.elapsed());
    }
    client.simple("RESET cortex.read_consistency")?;
    // With two of three replicas down, there is no quorum.
    cluster.kill(Node::Shard(1))?;
    cluster.kill(Node::Shard(2))?;
    let since = Instant::now();
    let refused = client.simple("INSERT INTO t SELECT FROM generate_series(1, 20)");
    let is_refused = matches!(&refused, Err(ClientError::Db(error))
        if ["58000", "40003"].contains(&error.code.as_str()));
    ensure!(is_refused && since.elapsed() < Duration::from_secs(9), "{refused:?}");
    println!("without two of three a write is refused after {:?}: {refused:?}", since.elapsed());
    let since = Instant::now();
    let refused = client.simple("INSERT INTO t SELECT FROM generate_series(1, 20)");
    let told = "has lost its quorum: nodes 1, 2 are unreachable";
    let is_refused = matches!(&refused, Err(ClientError::Db(error))
        if error.code == "58000" && error.message.contains(told));
    ensure!(is_refused, "{refused:?}");
    println!("and the next one after {:?}", since.elapsed());
    // The two are permanently lost, so the third continues alone.
    for shard in 1..=3 {
        let promote = format!("SELECT cortex.promote({shard}, force => true)");
        client.notices.clear();
        client.simple(&promote).with_context(|| cluster.logs())?;
        let told =
            format!("shard {shard} continues without commits that only these nodes had: 1, 2");
        ensure!(client.notices.contains(&told), "{:?}", client.notices);
        for gone in 1..=2 {
            let remove = format!("SELECT cortex.remove_replica({shard}, {gone})");
            client.simple(&remove).with_context(|| cluster.logs())?;
        }
    }
    let since = Instant::now();
    client
        .simple("INSERT INTO t SELECT FROM generate_series(1, 20)")
        .with_context(|| cluster.logs())?;
    println!("without the others a write is answered after {:?}", since.elapsed());
    let n_rows = client.simple("SELECT count(*) >= 100 FROM t")?.text();
    ensure!(n_rows == [[Some("t".to_owned())]], "{n_rows:?}");
    Ok(())
}

/// A session that reads from followers sees its own writes.
#[test]
fn sessions_read_from_followers() -> Result<()> {
    let _alone = super::alone();
    let mut cluster = ClusterServer::start(2, 1)?;
    let mut client = cluster.connect(1)?;
    client.simple("CREATE TABLE t (id int PRIMARY KEY, v int) WITH (shard_by = 'hash(id)')")?;
    client.simple("INSERT INTO t SELECT g, 0 FROM generate_series(1, 100) g")?;
    for sql in [
        "CREATE TABLE r (id int PRIMARY KEY) WITH (shard_by = 'reference')",
        "INSERT INTO r SELECT generate_series(1, 100)",
        "CREATE TABLE e (id int PRIMARY KEY, e vector(2)) WITH (shard_by = 'hash(id)')",
        "CREATE INDEX ON e USING hnsw (e vector_l2_ops)",
        "INSERT INTO e SELECT g, ARRAY[g, 1]::vector FROM generate_series(1, 500) g",
    ] {
        client.simple(sql)?;
    }
    let mut reader = cluster.connect(1)?;
    reader.simple("SET cortex.read_from = 'replica'")?;
    // Without followers, reads go to the leaders.
    ensure!(reader.simple("SELECT count(*) FROM t")?.text() == [[Some("100".to_owned())]]);
    for (shard, node) in [(1, 2), (2, 1)] {
        client.simple(&format!("SELECT cortex.add_replica({shard}, {node})"))?;
    }
    let value = |client: &mut Client, sql: &str| -> Result<String> {
        let rows = client.simple(sql)?.text();
        rows.into_iter().flatten().flatten().next().context("a value")
    };
    for n in 1..=50 {
        client.simple(&format!("UPDATE t SET v = {n}"))?;
        let position = value(&mut client, "SELECT cortex.position()")?;
        let is_there =
            value(&mut reader, &format!("SELECT cortex.wait_for_position('{position}')"))?;
        ensure!(is_there == "t", "{position} does not come");
        for sql in ["SELECT min(v) FROM t", "SELECT v FROM t WHERE id = 7"] {
            ensure!(value(&mut reader, sql)? == n.to_string(), "{sql} lacks {n}");
        }
    }
    // A newly created table must not appear missing, nor a newly rewritten table empty.
    for n in 0..10 {
        client.simple(&format!("ALTER TABLE t ALTER v TYPE {}", ["bigint", "int"][n % 2]))?;
        ensure!(value(&mut reader, "SELECT count(*) FROM t")? == "100");
    }
    ensure!(value(&mut reader, "SELECT count(*) FROM t JOIN r USING (id)")? == "100");
    ensure!(value(&mut reader, "SELECT id FROM e ORDER BY e <-> '[77,1]' LIMIT 1")? == "77");
    // Writes go to leaders, and a transaction that has written reads there.
    reader.simple("BEGIN; UPDATE t SET v = -1 WHERE id = 1")?;
    ensure!(value(&mut reader, "SELECT v FROM t WHERE id = 1")? == "-1");
    reader.simple("ROLLBACK")?;
    // A shard without a leader is still readable, unless the lag is limited.
    cluster.kill(Node::Shard(2))?;
    await_value(&mut reader, "SELECT min(v) FROM t", "50")?;
    reader.simple("SET cortex.max_lag = '1ms'")?;
    let refused = reader.simple("SELECT min(v) FROM t");
    let is_refused = matches!(&refused, Err(ClientError::Db(error)) if error.code == "58000");
    ensure!(is_refused, "{refused:?}");
    Ok(())
}

/// Promoting a standby promotes the replicas of unreachable leaders and lets its sessions write.
#[test]
fn a_standby_is_promoted() -> Result<()> {
    let _alone = super::alone();
    let mut cluster = ClusterServer::start(2, 1)?;
    let mut client = cluster.connect(1)?;
    client.simple("CREATE TABLE t (id int PRIMARY KEY) WITH (shard_by = 'hash(id)')")?;
    client.simple("INSERT INTO t SELECT generate_series(1, 100)")?;
    client.simple("SELECT cortex.add_replica(2, 1)")?;
    cluster.add_standby()?;
    let mut standby = cluster.connect(2)?;
    await_value(&mut standby, "SELECT count(*) FROM t", "100")?;
    let lsn = "SELECT pg_last_wal_replay_lsn() IS NOT NULL";
    ensure!(standby.simple(lsn)?.text() == [[Some("t".to_owned())]]);
    cluster.kill(Node::Shard(2))?;
    let promoted = standby.simple("SELECT pg_promote()").with_context(|| cluster.logs())?;
    ensure!(promoted.text() == [[Some("t".to_owned())]], "{promoted:?}");
    ensure!(standby.simple("SELECT pg_is_in_recovery()")?.text() == [[Some("f".to_owned())]]);
    standby.simple("INSERT INTO t SELECT generate_series(101, 200)")?;
    standby.simple("CREATE TABLE u (id int)")?;
    await_value(&mut client, "SELECT count(*) FROM t", "200")
}

/// Drivers and load balancers see a gateway that reads from followers as a standby.
#[test]
fn a_read_only_gateway_is_a_standby() -> Result<()> {
    let _alone = super::alone();
    let mut cluster = ClusterServer::start(2, 1)?;
    let mut client = cluster.connect(1)?;
    client.simple("CREATE TABLE t (id int PRIMARY KEY, v int) WITH (shard_by = 'hash(id)')")?;
    client.simple("INSERT INTO t SELECT g, g FROM generate_series(1, 300) g")?;
    for (shard, node) in [(1, 2), (2, 1)] {
        client.simple(&format!("SELECT cortex.add_replica({shard}, {node})"))?;
    }
    let (_, health) = cluster.add_standby()?;
    let mut standby = cluster.connect(2)?;
    let told = "SELECT pg_is_in_recovery(), current_setting('in_hot_standby'), current_setting('transaction_read_only')";
    ensure!(standby.simple(told)?.text() == [["t", "on", "on"].map(|it| Some(it.to_owned()))]);
    await_value(&mut standby, "SELECT sum(v) FROM t", "45150")?;
    for write in [
        "INSERT INTO t VALUES (1000, 1)",
        "SET transaction_read_only = off; DELETE FROM t",
        "BEGIN READ WRITE; UPDATE t SET v = 0",
        "CREATE TABLE u (id int)",
        "SELECT id FROM t FOR UPDATE",
    ] {
        let refused = standby.simple(write);
        let is_refused = matches!(&refused, Err(ClientError::Db(error)) if error.code == "25006");
        ensure!(is_refused, "{write}: {refused:?}");
        standby.simple("ROLLBACK")?;
    }
    // The standby sees writes and schema changes made through other gateways.
    client.simple("ALTER TABLE t ADD COLUMN w int DEFAULT 2")?;
    client.simple("DELETE FROM t WHERE id > 100")?;
    await_value(&mut standby, "SELECT sum(w) FROM t", "200")?;
    let answers = [
        ("/health", "200"),
        ("/replica", "200"),
        ("/replica?lag=1MB", "200"),
        ("/replica?lag=much", "400"),
        ("/primary", "503"),
        ("/nothing", "404"),
    ];
    for (path, expected) in answers {
        let found = status(&health, path)?;
        ensure!(found == expected, "{path}: {found}, not {expected}");
    }
    // Without followers it reads from leaders.
    client.simple("SELECT cortex.remove_replica(1, 2)")?;
    await_value(&mut standby, "SELECT sum(w) FROM t", "200")
}

#[test]
fn standby_continues_on_another_follower() -> Result<()> {
    let _alone = super::alone();
    let (mut cluster, mut client) = super::recovery::three_replicas()?;
    client.simple("CREATE TABLE one AS SELECT 1 AS n")?;
    cluster.add_standby()?;
    let mut standby = cluster.connect(2)?;
    await_value(&mut standby, "TABLE one", "1")?;
    // A standby reads the first follower.
    cluster.kill(Node::Replica(1))?;
    ensure!(super::recovery::value(&mut standby, "TABLE one")? == "1");
    Ok(())
}

/// Waits until the writers have committed some more transfers.
fn await_transfers(client: &mut cortex_sql_tests::Client) -> Result<()> {
    let before = eventually(client, "SELECT count(*) FROM transfers")?.concat().pop().flatten();
    let before = before.context("no count")?;
    await_value(client, &format!("SELECT count(*) > {before} + 50 FROM transfers"), "t")
}

//! Tests that an advisory lock never has two holders while two gateways and the meta process are
//! killed, restarted and paused.

use std::{
    sync::atomic::{AtomicBool, AtomicI32, AtomicU32, Ordering},
    thread,
    time::{Duration, Instant},
};

use anyhow::{Context, Result, ensure};
use cortex_sql_tests::{
    ClusterServer, SetAtEnd,
    client::{Client, Target},
    cluster::{ClusterOptions, Host, Node, SHORT_LEASE},
    patience::await_value,
};

/// Longer than a lease.
const OUTAGE: Duration = Duration::from_secs(SHORT_LEASE.as_secs() + 4);

/// Maximum wait for a session to get the lock, on a busy machine.
const PATIENCE: Duration = Duration::from_secs(90);

/// How long a session uses its lock.
const USE: Duration = Duration::from_millis(150);

fn one(client: &mut Client, sql: &str) -> Result<String> {
    let answer = client.simple(sql).with_context(|| sql.to_owned())?.text();
    answer.into_iter().flatten().flatten().next().context("no value")
}

/// Sessions on all gateways that repeatedly take one lock during faults.
#[derive(Default)]
struct Contest {
    holders: AtomicI32,
    taken: AtomicU32,
    lost: AtomicU32,
    doubled: AtomicBool,
    /// While set, the holder does not release the lock.
    outage: AtomicBool,
    stop: AtomicBool,
}

impl Contest {
    /// Takes the lock, checks for a while that there is no other holder, and releases it.
    fn hold(&self, client: &mut Client) -> Result<()> {
        client.simple("SELECT pg_advisory_lock(42)")?;
        if self.holders.fetch_add(1, Ordering::SeqCst) != 0 {
            self.doubled.store(true, Ordering::SeqCst);
        }
        self.taken.fetch_add(1, Ordering::SeqCst);
        let begun = Instant::now();
        let used = loop {
            // A failure here means that the session has lost the lock.
            if let Err(error) = client.simple("SELECT 1") {
                self.lost.fetch_add(1, Ordering::SeqCst);
                break Err(error);
            }
            let is_outage = self.outage.load(Ordering::SeqCst) && !self.stop.load(Ordering::SeqCst);
            if begun.elapsed() > USE && !is_outage {
                break Ok(());
            }
            thread::sleep(Duration::from_millis(10));
        };
        self.holders.fetch_sub(1, Ordering::SeqCst);
        used?;
        client.simple("SELECT pg_advisory_unlock(42)")?;
        Ok(())
    }

    fn take_part(&self, target: &Target) {
        while !self.stop.load(Ordering::SeqCst) {
            if let Ok(mut client) = Client::connect(target) {
                while self.hold(&mut client).is_ok() {
                    if self.stop.load(Ordering::SeqCst) {
                        return;
                    }
                }
            }
            thread::sleep(Duration::from_millis(50));
        }
    }

    /// Makes the next holder keep the lock.
    fn await_holder(&self) -> Result<()> {
        self.outage.store(true, Ordering::SeqCst);
        let begun = Instant::now();
        while self.holders.load(Ordering::SeqCst) == 0 {
            ensure!(begun.elapsed() < PATIENCE, "nobody holds the lock");
            thread::sleep(Duration::from_millis(5));
        }
        Ok(())
    }

    /// Waits until the lock has been taken `n` more times.
    fn await_taken(&self, n: u32) -> Result<()> {
        let (begun, wanted) = (Instant::now(), self.taken.load(Ordering::SeqCst) + n);
        while self.taken.load(Ordering::SeqCst) < wanted {
            ensure!(begun.elapsed() < PATIENCE, "nobody gets the lock");
            thread::sleep(Duration::from_millis(20));
        }
        Ok(())
    }
}

#[test]
fn a_lock_has_one_holder_whatever_happens_to_the_meta_process() -> Result<()> {
    let _alone = super::alone();
    let mut cluster = ClusterServer::start_with_lease(1, 2, SHORT_LEASE)?;
    let contest = Contest::default();
    let targets = [cluster.target(1)?, cluster.target(2)?, cluster.target(1)?];
    let disturbed = thread::scope(|scope| {
        let _end = SetAtEnd(&contest.stop);
        for target in &targets {
            scope.spawn(|| contest.take_part(target));
        }
        let disturbed = (|| {
            contest.await_taken(6)?;
            // After an immediate restart, the holder keeps the lock.
            cluster.kill(Node::Meta)?;
            cluster.restart(Node::Meta)?;
            contest.await_taken(4)?;
            // The meta process is down for longer than a lease while the lock is held.
            contest.await_holder()?;
            cluster.kill(Node::Meta)?;
            thread::sleep(OUTAGE);
            ensure!(contest.lost.load(Ordering::SeqCst) > 0, "a session went on with its lock");
            contest.outage.store(false, Ordering::SeqCst);
            cluster.restart(Node::Meta)?;
            contest.await_taken(4)?;
            // A paused process does not notice that time has passed.
            contest.await_holder()?;
            cluster.signal(Node::Meta, "STOP")?;
            thread::sleep(OUTAGE);
            cluster.signal(Node::Meta, "CONT")?;
            contest.outage.store(false, Ordering::SeqCst);
            contest.await_taken(4)
        })();
        contest.stop.store(true, Ordering::SeqCst);
        disturbed
    });
    disturbed.with_context(|| cluster.logs())?;
    ensure!(!contest.doubled.load(Ordering::SeqCst), "two holders at once");
    Ok(())
}

#[test]
fn a_gateway_without_the_meta_process_ends_the_sessions_that_hold_locks() -> Result<()> {
    let _alone = super::alone();
    let mut cluster = ClusterServer::start_with_lease(1, 2, SHORT_LEASE)?;
    let (mut holder, mut other) = (cluster.connect(1)?, cluster.connect(1)?);
    holder.simple("CREATE TABLE t (id int PRIMARY KEY)")?;
    holder.simple("SELECT pg_advisory_lock(1)")?;
    ensure!(one(&mut cluster.connect(2)?, "SELECT pg_try_advisory_lock(1)")? == "f");
    cluster.kill(Node::Meta)?;
    // In the middle of a statement, too.
    let ended = holder.simple("SELECT pg_sleep(60)").err().context("the session went on")?;
    ensure!(ended.code() == Some("57P01"), "{ended}");
    // Sessions without locks serve rows as before.
    ensure!(other.simple("INSERT INTO t VALUES (1)")?.n_rows() == 1);
    let refused = other.simple("SELECT pg_try_advisory_lock(1)").err().context("nobody to ask")?;
    ensure!(refused.code() == Some("58000"), "{refused}");
    cluster.restart(Node::Meta)?;
    ensure!(one(&mut cluster.connect(2)?, "SELECT pg_try_advisory_lock(1)")? == "t");
    Ok(())
}

#[test]
fn locks_of_a_dead_or_stopped_gateway_expire() -> Result<()> {
    let _alone = super::alone();
    let mut cluster = ClusterServer::start_with_lease(1, 2, SHORT_LEASE)?;
    let (mut first, mut second) = (cluster.connect(1)?, cluster.connect(2)?);
    first.simple("CREATE TABLE t (id int PRIMARY KEY)")?;
    first.simple("SELECT pg_advisory_lock(1)")?;
    first.simple("BEGIN")?;
    first.simple("INSERT INTO t VALUES (1)")?;
    cluster.signal(Node::Gateway(1), "STOP")?;
    second.simple("SELECT pg_advisory_lock(1)")?;
    second.simple("INSERT INTO t VALUES (2)")?;
    cluster.signal(Node::Gateway(1), "CONT")?;
    let late = first.simple("COMMIT").err().context("a holder of the past has committed")?;
    ensure!(late.code() == Some("57P01"), "{late}");
    ensure!(one(&mut second, "SELECT string_agg(id::text, ' ') FROM t")? == "2");

    // kill -9 of the gateway that has it now.
    cluster.kill(Node::Gateway(2))?;
    let mut third = cluster.connect(1)?;
    ensure!(one(&mut third, "SELECT pg_try_advisory_lock(1)")? == "f", "its lease is not over");
    let begun = Instant::now();
    third.simple("SELECT pg_advisory_lock(1)")?;
    ensure!(begun.elapsed() < Duration::from_secs(20), "{:?}", begun.elapsed());
    Ok(())
}

/// Ecto and EF Core lock their migrations table. Table locks are held on the shards, so they apply
/// to every gateway.
#[test]
fn lock_table_holds_over_gateways() -> Result<()> {
    let _alone = super::alone();
    let mut cluster = ClusterServer::start(2, 2)?;
    let (mut first, mut second) = (cluster.connect(1)?, cluster.connect(2)?);
    second.simple("SET lock_timeout = '100ms'")?;
    for kind in ["none", "hash(id)"] {
        let create = format!("CREATE TABLE t (id int PRIMARY KEY) WITH (shard_by = '{kind}')");
        first.simple(&create)?;
        for mode in ["SHARE UPDATE EXCLUSIVE", "ACCESS EXCLUSIVE"] {
            first.simple("BEGIN")?;
            first.simple(&format!("LOCK TABLE t IN {mode} MODE"))?;
            second.simple("BEGIN")?;
            let lock = format!("LOCK TABLE t IN {mode} MODE");
            let refused = second.simple(&lock).err().context("two holders")?;
            ensure!(refused.code() == Some("55P03"), "{refused}");
            second.simple("ROLLBACK")?;
            let writes = second.simple("INSERT INTO t VALUES (1)").is_ok();
            ensure!(writes == (mode == "SHARE UPDATE EXCLUSIVE"), "{kind} {mode}");
            let changes = second.simple("ALTER TABLE t ADD COLUMN c int").is_ok();
            ensure!(!changes, "{kind} {mode}: the schema was changed");
            first.simple("COMMIT")?;
            second.simple("BEGIN")?;
            second.simple(&lock)?;
            second.simple("COMMIT")?;
        }
        first.simple("DROP TABLE t")?;
    }
    // A crashed gateway's table locks are released when its shard connection closes.
    first.simple("CREATE TABLE t (id int PRIMARY KEY)")?;
    first.simple("BEGIN")?;
    first.simple("LOCK TABLE t")?;
    cluster.kill(Node::Gateway(1))?;
    second.simple("SET lock_timeout = 0")?;
    ensure!(second.simple("INSERT INTO t VALUES (1)")?.n_rows() == 1);
    Ok(())
}

#[test]
fn switchover_of_the_meta_leader_passes_the_locks_on() -> Result<()> {
    let _alone = super::alone();
    let prefix = ["env", "RUST_LOG=cortex_cluster=info"].map(String::from);
    let host = Box::new(move |_| Host { prefix: prefix.to_vec(), ..Host::loopback() });
    let options = ClusterOptions { n_metas: 3, host, ..ClusterOptions::new(1, 2)? };
    let mut cluster = ClusterServer::start_with(options)?;
    let (mut holder, mut other) = (cluster.connect(1)?, cluster.connect(2)?);
    holder.simple("SELECT pg_advisory_lock(1)")?;
    let metas = "FROM cortex.replicas WHERE shard_id = 0 AND state = 'up'";
    for (n, step) in ["async", "raft", "shutdown"].into_iter().enumerate() {
        await_value(&mut other, &format!("SELECT count(*) {metas}"), "3")?;
        if step == "raft" {
            other.simple("SELECT cortex.set_replication(0, 'raft')")?;
            await_value(&mut other, &format!("SELECT count(*) {metas} AND votes"), "3")?;
        }
        let begun = Instant::now();
        if step == "shutdown" {
            let address = one(&mut other, &format!("SELECT address {metas} AND role = 'leader'"))?;
            let leader =
                cluster.nodes().find(|it| cluster.address(*it).is_ok_and(|it| it == address));
            cluster.stop(leader.context("no leader")?)?;
        } else {
            other.simple("SELECT cortex.promote(0)")?;
        }
        assert_eq!(one(&mut other, "SELECT pg_try_advisory_lock(1)")?, "f");
        assert_eq!(one(&mut other, "SELECT pg_try_advisory_xact_lock(2)")?, "t");
        println!("{step}: {:?}", begun.elapsed());
        let logs: String = cluster.nodes().map(|it| cluster.log(it)).collect();
        ensure!(logs.matches("received the advisory locks").count() > n, "{step}: {logs}");
    }
    assert_eq!(one(&mut holder, "SELECT pg_advisory_unlock(1)")?, "t");
    other.simple("SELECT pg_advisory_lock(1)")?;
    Ok(())
}

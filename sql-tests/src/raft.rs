//! Scenarios for a Raft shard with three replicas. Tests run them small, and benchmarks large.

use std::{
    path::Path,
    sync::atomic::{AtomicBool, Ordering},
    thread,
    time::{Duration, Instant, SystemTime},
};

use anyhow::{Context, Result, anyhow, bail, ensure};

use crate::{
    Client, ClusterServer, SetAtEnd,
    cluster::{ClusterOptions, Node},
    patience::{await_value, insist},
};

/// Replicas of shard 1, each in its own process.
pub const REPLICAS: usize = 3;

/// Longer than any failover.
const WRITE_MAX: Duration = Duration::from_secs(60);

/// Timeout of a large statement in an unoptimized build.
const STATEMENT_MAX: Duration = Duration::from_secs(1200);

const WRITERS: usize = 4;
const INSERT: &str = "INSERT INTO events DEFAULT VALUES";
const POLL: Duration = Duration::from_millis(20);

/// What happens to a leader.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Fault {
    Kill,
    /// SIGSTOP: the process keeps its connections and answers nothing.
    Freeze,
}

/// Result of [`RaftCluster::kill_loaded_leader`].
#[derive(Debug, Default)]
pub struct Rejoins {
    /// From the restart of each process until it has caught up.
    pub times: Vec<Duration>,
    pub n_full_copies: usize,
}

/// A cluster whose shard 1 uses Raft, with the table `events` on that shard.
pub struct RaftCluster {
    pub cluster: ClusterServer,
    pub client: Client,
}

/// Adds replicas of shard 1 on nodes 2 and 3, and waits until they vote.
pub fn replicate(client: &mut Client) -> Result<()> {
    for node in 2..=REPLICAS {
        client.simple(&format!("SELECT cortex.add_replica(1, {node})"))?;
    }
    client.simple("SELECT cortex.set_replication(1, 'raft')")?;
    let all_vote = "SELECT count(*) = 2 FROM pg_stat_replication \
                    WHERE sync_state = 'quorum' AND application_name LIKE 'shard-1@%'";
    await_value(client, all_vote, "t")
}

impl RaftCluster {
    /// Starts the cluster. Several meta processes use Raft too.
    pub fn start(binary: &Path, n_metas: usize) -> Result<RaftCluster> {
        let options =
            ClusterOptions { binary: binary.into(), n_metas, ..ClusterOptions::new(REPLICAS, 1)? };
        let cluster = ClusterServer::start_with(options)?;
        let mut client = cluster.connect(1)?;
        client.simple("CREATE TABLE events (id bigserial PRIMARY KEY)")?;
        replicate(&mut client)?;
        if n_metas > 1 {
            client.simple("SELECT cortex.set_replication(0, 'raft')")?;
            let voting = "SELECT count(*) FROM cortex.replicas WHERE shard_id = 0 AND votes";
            await_value(&mut client, voting, &n_metas.to_string())?;
        }
        Ok(RaftCluster { cluster, client })
    }

    fn value(&mut self, sql: &str) -> Result<String> {
        let rows = self.client.simple(sql)?.text();
        rows.into_iter().flatten().flatten().next().with_context(|| format!("no value: {sql}"))
    }

    /// Returns the process that leads a shard.
    fn leader(&mut self, shard: u32) -> Result<Node> {
        let leads = format!("FROM cortex.replicas WHERE shard_id = {shard} AND role = 'leader'");
        await_value(&mut self.client, &format!("SELECT count(*) {leads}"), "1")?;
        let address = self.value(&format!("SELECT address {leads}"))?;
        let is_there = |node: &Node| self.cluster.address(*node).is_ok_and(|it| it == address);
        self.cluster.nodes().find(is_there).with_context(|| format!("no process at {address}"))
    }

    fn term(&mut self) -> Result<u64> {
        Ok(self.value("SELECT term FROM cortex.shards WHERE shard_id = 1")?.parse()?)
    }

    fn await_caught_up(&mut self) -> Result<()> {
        let lagging = "SELECT count(*) FROM cortex.replicas \
                       WHERE role = 'follower' AND lag_bytes IS DISTINCT FROM 0 OR state <> 'up'";
        await_value(&mut self.client, lagging, "0")
    }

    fn check_replicas_equal(&mut self) -> Result<()> {
        self.await_caught_up()?;
        self.client.set_read_timeout(STATEMENT_MAX)?;
        let equal = "SELECT count(*) FROM cortex.verify_replicas(1) WHERE is_equal";
        await_value(&mut self.client, equal, &REPLICAS.to_string())
    }

    /// Stops the leader of shard 1, with the meta leader if asked, and brings them back afterwards.
    /// Returns the time until the next acknowledged write.
    pub fn fail_over(&mut self, fault: Fault, with_meta: bool) -> Result<Duration> {
        self.client.simple(INSERT)?;
        let mut nodes = vec![self.leader(1)?];
        if with_meta {
            nodes.push(self.leader(0)?);
        }
        for node in &nodes {
            match fault {
                Fault::Kill => self.cluster.kill(*node)?,
                Fault::Freeze => self.cluster.signal(*node, "STOP")?,
            }
        }
        let since = Instant::now();
        insist(&mut self.client, INSERT, WRITE_MAX)?;
        let waited = since.elapsed();
        for node in nodes {
            match fault {
                Fault::Kill => self.cluster.restart(node)?,
                Fault::Freeze => self.cluster.signal(node, "CONT")?,
            }
        }
        self.await_caught_up()?;
        Ok(waited)
    }

    /// Stores rows of 1,000 bytes that hardly compress.
    pub fn fill(&mut self, megabytes: usize) -> Result<()> {
        self.client.simple("CREATE TABLE filler (id int PRIMARY KEY, v text)")?;
        let value: Vec<String> = (0..31).map(|n| format!("md5((i * 31 + {n})::text)")).collect();
        let value = value.join(" || ");
        for first in (0..megabytes * 1000).step_by(1000) {
            let rows = format!("generate_series({first}, {first} + 999) i");
            self.client.simple(&format!("INSERT INTO filler SELECT i, {value} FROM {rows}"))?;
        }
        Ok(())
    }

    /// Kills the leader repeatedly while clients write, and restarts it after each failover.
    /// Fails if an acknowledged row is lost or the replicas differ.
    pub fn kill_loaded_leader(&mut self, n_kills: u32) -> Result<Rejoins> {
        let (target, stop) = (self.cluster.target(1)?, AtomicBool::new(false));
        let count =
            |this: &mut Self| anyhow::Ok(this.value("SELECT count(*) FROM events")?.parse()?);
        let mut n_expected: u64 = count(self)?;
        let write = || -> Result<u64> {
            let (mut client, mut n_acknowledged) = (Client::connect(&target)?, 0);
            while !stop.load(Ordering::Relaxed) {
                insist(&mut client, INSERT, WRITE_MAX)?;
                n_acknowledged += 1;
            }
            Ok(n_acknowledged)
        };
        let mut rejoins = Rejoins::default();
        thread::scope(|scope| -> Result<()> {
            let end = SetAtEnd(&stop);
            let writers: Vec<_> = (0..WRITERS).map(|_| scope.spawn(write)).collect();
            for _ in 0..n_kills {
                thread::sleep(Duration::from_millis(300));
                self.kill_and_rejoin(&mut rejoins)?;
            }
            drop(end);
            for writer in writers {
                n_expected += writer.join().map_err(|_| anyhow!("a writer panicked"))??;
            }
            Ok(())
        })?;
        // A retry after an unknown outcome can add a row.
        let n_rows: u64 = count(self)?;
        ensure!(n_rows >= n_expected, "{n_rows} rows of {n_expected} acknowledged");
        self.check_replicas_equal()?;
        Ok(rejoins)
    }

    /// Kills a leader whose last entry no follower has, and restarts it after a failover.
    pub fn kill_leader_with_unreplicated_entry(&mut self) -> Result<Rejoins> {
        let leader = self.leader(1)?;
        let followers: Vec<Node> =
            (1..=REPLICAS).map(Node::Shard).filter(|node| *node != leader).collect();
        self.client.simple("BEGIN; INSERT INTO events VALUES (-1)")?;
        followers.iter().try_for_each(|node| self.cluster.kill(*node))?;
        ensure!(self.client.simple("COMMIT").is_err(), "a commit succeeded without a quorum");
        self.cluster.kill(leader)?;
        followers.iter().try_for_each(|node| self.cluster.restart(*node))?;
        let mut rejoins = Rejoins::default();
        self.rejoin(leader, &mut rejoins)?;
        ensure!(self.value("SELECT count(*) FROM events WHERE id = -1")? == "0", "the row exists");
        self.check_replicas_equal()?;
        Ok(rejoins)
    }

    fn kill_and_rejoin(&mut self, rejoins: &mut Rejoins) -> Result<()> {
        let node = self.leader(1)?;
        self.cluster.kill(node)?;
        self.rejoin(node, rejoins)
    }

    /// Restarts a killed leader after the next acknowledged write, and waits until it catches up.
    fn rejoin(&mut self, node: Node, rejoins: &mut Rejoins) -> Result<()> {
        let created = self.replica_created(node)?;
        insist(&mut self.client, INSERT, WRITE_MAX)?;
        let since = Instant::now();
        self.cluster.restart(node)?;
        // Under load the lag is never zero, so the replica must pass a position of the new leader.
        let replicas = "FROM cortex.replicas WHERE shard_id = 1";
        let goal = self.value(&format!("SELECT applied_lsn {replicas} AND role = 'leader'"))?;
        let address = self.cluster.address(node)?;
        let rejoined = format!(
            "SELECT count(*) {replicas} AND address = '{address}' AND applied_lsn >= '{goal}' \
             AND lag_bytes IS NOT NULL"
        );
        while self.value(&rejoined)? != "1" {
            ensure!(since.elapsed() < STATEMENT_MAX / 4, "{node} does not rejoin");
            thread::sleep(POLL);
        }
        rejoins.times.push(since.elapsed());
        rejoins.n_full_copies += usize::from(self.replica_created(node)? != created);
        Ok(())
    }

    /// Returns when a process's replica of shard 1 was created. A full copy creates it again.
    fn replica_created(&self, node: Node) -> Result<SystemTime> {
        let folder = match node {
            Node::Shard(1) => "shard",
            Node::Shard(_) => "replicas/1",
            _ => bail!("{node} has no replica of shard 1"),
        };
        let file = self.cluster.directory().join(node.to_string()).join(folder).join("FORMAT");
        Ok(file.metadata().with_context(|| file.display().to_string())?.modified()?)
    }

    /// Inserts rows of 200 bytes with one statement and indexes their text. Returns the time of
    /// each statement. Fails if the shard has an election meanwhile.
    pub fn insert_and_index(&mut self, n_rows: u32) -> Result<[Duration; 2]> {
        self.client.simple("CREATE TABLE large (id int PRIMARY KEY, v text)")?;
        self.client.set_read_timeout(STATEMENT_MAX)?;
        let term = self.term()?;
        let rows = format!("i, repeat(md5(i::text), 6) FROM generate_series(1, {n_rows}) i");
        let mut time = |sql: &str| -> Result<Duration> {
            let since = Instant::now();
            self.client.simple(sql).with_context(|| sql.to_owned())?;
            Ok(since.elapsed())
        };
        let times = [
            time(&format!("INSERT INTO large SELECT {rows}"))?,
            time("CREATE INDEX ON large (v)")?,
        ];
        self.client.simple(INSERT)?;
        self.await_caught_up()?;
        let term_after = self.term()?;
        ensure!(term_after == term, "an election raised the term from {term} to {term_after}");
        ensure!(
            self.value("SELECT count(*) FROM large")? == n_rows.to_string(),
            "rows are missing"
        );
        Ok(times)
    }
}

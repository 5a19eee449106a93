//! Tests continuous backups of a cluster, across schema changes, moves, failovers and new shards.

pub(super) mod ledger;
mod s3;

use std::{
    path::{Path, PathBuf},
    process::{Child, Command},
    sync::atomic::AtomicBool,
    thread,
};

use anyhow::{Context, Result, anyhow, ensure};
use cortex_sql_tests::{
    Client, ClusterServer, CortexServer, SetAtEnd,
    cluster::{ClusterOptions, Host, Node, terminate},
    patience::await_value,
};
use rand::seq::IndexedRandom;

use crate::{
    backup::{done, program},
    continuous_backup::{backup, output, restore, restored},
    limits::eventually,
    locks::value,
};

/// A process that ends with the test.
struct Background(Child);

impl Background {
    fn stop(mut self) -> Result<()> {
        terminate(self.0.id())?;
        ensure!(self.0.wait()?.success(), "the process has failed");
        Ok(())
    }
}

impl Drop for Background {
    fn drop(&mut self) {
        let _ = self.0.kill().and_then(|()| self.0.wait());
    }
}

struct Scenario<'a> {
    location: &'a Path,
    variables: &'a [(&'a str, &'a str)],
    /// The microseconds by which a clock may be ahead.
    skew: i64,
    n_rounds: usize,
    n_restores: usize,
}

pub(super) fn use_raft(client: &mut Client) -> Result<()> {
    let pairs = "generate_series(1, 3) s, generate_series(1, 3) n WHERE s <> n";
    client.simple(&format!("SELECT cortex.add_replica(s, n) FROM {pairs}"))?;
    client.simple("SELECT cortex.set_replication(s, 'raft') FROM generate_series(1, 3) s")?;
    await_value(client, "SELECT count(*) FROM cortex.replicas WHERE votes AND shard_id > 0", "9")
}

/// Kills the leader of a shard, and restarts it after the ledger's accounts are readable again.
pub(super) fn kill_leader(
    cluster: &mut ClusterServer,
    client: &mut Client,
    shard: usize,
) -> Result<()> {
    let leader = format!("FROM cortex.replicas WHERE shard_id = {shard} AND role = 'leader'");
    let node = value(client, &format!("SELECT node_id {leader}"))?.parse()?;
    cluster.kill(Node::Shard(node))?;
    await_value(client, "SELECT count(*) FROM accounts", "300")?;
    cluster.restart(Node::Shard(node))
}

/// Starts a cluster whose clocks differ by up to 5 s. `programs` has libfaketime.
pub(super) fn skewed_cluster(programs: &Path) -> Result<ClusterServer> {
    let programs = programs.to_owned();
    let host = Box::new(move |node| {
        let seconds = match node {
            Node::Shard(1) | Node::Gateway(2) => "-3",
            Node::Shard(2) => "+2",
            _ => return Host::loopback(),
        };
        let library = format!("LD_PRELOAD={}/lib/faketime/libfaketimeMT.so.1", programs.display());
        let prefix = ["env", &library, "DONT_FAKE_MONOTONIC=1", &format!("FAKETIME={seconds}")];
        Host { prefix: prefix.map(str::to_owned).into(), ..Host::loopback() }
    });
    let cluster = ClusterServer::start_with(ClusterOptions { host, ..ClusterOptions::new(3, 2)? })?;
    let is_slow = format!("SELECT extract(epoch FROM now()) < {}", ledger::now() / 1_000_000);
    ensure!(value(&mut cluster.connect(2)?, &is_slow)? == "t", "the clocks are not skewed");
    Ok(cluster)
}

impl Scenario<'_> {
    fn with_variables(&self, mut command: Command) -> Command {
        command.envs(self.variables.iter().copied());
        command
    }

    /// Changes the schema, moves slots, and kills a leader and the backup in each round.
    fn disturb(&self, cluster: &mut ClusterServer) -> Result<Background> {
        let (mut client, mut follower) = (cluster.connect(1)?, None);
        for round in 0..self.n_rounds {
            drop(follower.take());
            let flags = "--follow --interval 500ms --full-every 15s";
            let command = backup(&cluster.target(round % 2 + 1)?, self.location, flags)?;
            follower = Some(Background(self.with_variables(command).spawn()?));
            let (ty, from, to) = [("text", 1, 2), ("int", 2, 1)][round % 2];
            for sql in [
                format!("ALTER TABLE changing ALTER v TYPE {ty} USING v::{ty}"),
                format!("CREATE TABLE round_{round} (); INSERT INTO rounds VALUES ({round})"),
                format!("SELECT cortex.move_slots('accounts', {from}, {to}, '0-200')"),
            ] {
                value(&mut client, &sql)?;
            }
            kill_leader(cluster, &mut client, round % 3 + 1)?;
            let now = value(&mut client, "SELECT now()")?;
            await_value(
                &mut client,
                &format!("SELECT max(restorable_until) > '{now}' FROM cortex.log_holds()"),
                "t",
            )?;
        }
        follower.context("no round")
    }

    fn run(&self, cluster: &mut ClusterServer) -> Result<()> {
        let (mut client, targets) = (cluster.connect(1)?, [cluster.target(1)?, cluster.target(2)?]);
        use_raft(&mut client)?;
        client.simple(ledger::SCHEMA)?;
        done(&mut self.with_variables(backup(&targets[0], self.location, "--incremental")?))?;
        let (first, stop) = (ledger::now() + self.skew, &AtomicBool::new(false));
        let (follower, writers) = thread::scope(|scope| {
            let end = SetAtEnd(stop);
            let writers = [0, 1, 2].map(|n| (n, &targets[n % 2]));
            let writers =
                writers.map(|(n, target)| scope.spawn(move || ledger::write(target, n, stop)));
            let follower = self.disturb(cluster);
            drop(end);
            let joined = writers
                .into_iter()
                .map(|it| it.join().map_err(|_| anyhow!("a writer panicked"))?);
            anyhow::Ok((follower?, joined.collect::<Result<Vec<_>>>()?))
        })?;
        let last = ledger::now();
        follower.stop()?;
        let listed =
            output(self.with_variables(program("backup")?).arg(self.location).arg("--verify"))?;
        ensure!(listed.matches("restorable").count() == 1, "the backup has a gap: {listed}");
        let commits =
            writers.iter().flatten().filter_map(|it| Some((it.sent, it.acknowledged? + self.skew)));
        let commits = Vec::from_iter(commits.filter(|it| first < it.0 && it.1 < last));
        for n in 0..self.n_restores {
            // Every other moment lies within a commit, which it may divide.
            let commit = *commits.choose(&mut rand::rng()).context("no commit")?;
            let (from, to) = if n % 2 == 0 { (first, last) } else { commit };
            let moment = rand::random_range(from..to);
            let time = value(
                &mut client,
                &format!("SELECT timestamptz 'epoch' + interval '{moment} microseconds'"),
            )?;
            let n_divided =
                self.check(&writers, (moment, &time), n % 3 == 0).context(time.clone())?;
            println!("restored {time} with {n_divided} divided transfers");
        }
        Ok(())
    }

    fn check(
        &self,
        writers: &[Vec<ledger::Transfer>],
        (moment, time): (i64, &str),
        as_cluster: bool,
    ) -> Result<usize> {
        let directory = tempfile::tempdir()?;
        let data = directory.path().join("data");
        let mut command = self.with_variables(restore(self.location, &data, Some(time))?);
        let said = output(command.args(as_cluster.then_some("--cluster")))?;
        let check = |mut client: Client| {
            // A restored cluster first completes the schema change that the moment has interrupted.
            eventually("the schema can change", || {
                Ok(client.simple("CREATE TABLE later ()").is_ok())
            })?;
            ledger::check(&mut client, writers, (moment, self.skew), &said)
        };
        if as_cluster {
            let cluster = ClusterServer::start_with(ClusterOptions {
                directory: Some(data),
                ..ClusterOptions::new(3, 1)?
            })?;
            return check(cluster.connect(1)?).with_context(|| cluster.logs());
        }
        let server = CortexServer::open(directory, 3)?;
        check(server.connect()?).with_context(|| server.log())
    }
}

#[test]
fn restores_of_a_cluster_under_load_match_the_ledger() -> Result<()> {
    let (_alone, directory) = (super::alone(), tempfile::tempdir()?);
    let scenario = Scenario {
        location: directory.path(),
        variables: &[],
        skew: 1000,
        n_rounds: 2,
        n_restores: 3,
    };
    scenario.run(&mut ClusterServer::start(3, 2)?)
}

#[test]
#[ignore = "needs SeaweedFS and libfaketime: .ci/nightly point_in_time"]
fn restores_from_faulty_s3_with_skewed_clocks_match_the_ledger() -> Result<()> {
    let programs =
        PathBuf::from(std::env::var("CORTEX_BACKUP_PROGRAMS").context("CORTEX_BACKUP_PROGRAMS")?);
    let (_alone, s3) = (super::alone(), s3::S3::start(&programs.join("bin/weed"))?);
    let mut cluster = skewed_cluster(&programs)?;
    let location = Path::new("s3://backups/some/prefix");
    // SeaweedFS sometimes keeps a connection open for minutes, and the proxy waits for its end.
    let variables =
        &[("AWS_ENDPOINT_URL", &*s3.faulty), ("AWS_SKIP_SIGNATURE", "true"), ("AWS_TIMEOUT", "5s")];
    let scenario = Scenario { location, variables, skew: 2_001_000, n_rounds: 6, n_restores: 20 };
    scenario.run(&mut cluster)?;

    // The first full backup expires only after another one is older than `--keep`.
    let full = backup(&cluster.target(1)?, location, "--incremental --full-every 1s")?;
    done(&mut scenario.with_variables(full))?;
    thread::sleep(std::time::Duration::from_secs(2));
    let expire = backup(&cluster.target(1)?, location, "--incremental --keep 1s --full-every 1d")?;
    let said = output(&mut scenario.with_variables(expire))?;
    ensure!(!said.contains("could not"), "{said}");
    let listed = output(
        program("backup")?.arg(location).arg("--verify").env("AWS_ENDPOINT_URL", &s3.direct),
    )?;
    ensure!(listed.matches("full backup").count() == 1, "{listed}");
    let objects =
        crate::http::curl(&format!("{}/backups?list-type=2", s3.direct), &[], None)?.text();
    ensure!(
        objects.matches("meta.pages<").count() == 1 && !objects.contains("/000000000003"),
        "{objects}"
    );
    s3.check_faults_happened()
}

#[test]
fn backup_follows_shards_that_join_and_leave() -> Result<()> {
    let (_alone, directory) = (super::alone(), tempfile::tempdir()?);
    let (mut cluster, location) = (ClusterServer::start(1, 1)?, directory.path());
    let mut client = cluster.connect(1)?;
    client.simple("CREATE TABLE t (id serial PRIMARY KEY) WITH (shard_by = 'hash(id)')")?;
    let meta = cluster.address(Node::Meta)?;
    done(program("backup")?.arg(location).args(["--incremental", "--meta", &meta]))?;
    let mark = |client: &mut Client| {
        super::kills::eventually(client, "INSERT INTO t SELECT FROM generate_series(1, 100)")?;
        value(client, "SELECT now()")
    };
    let alone = mark(&mut client)?;
    let added = cluster.add_shard()?;
    await_value(
        &mut client,
        &format!("SELECT cortex.add_shard('{}')", cluster.address(added)?),
        "2",
    )?;
    await_value(&mut client, "SELECT count(*) FROM cortex.shards WHERE state = 'up'", "2")?;
    client.simple("SELECT cortex.move_slots('t', 1, 2, '0-500')")?;
    let joined = mark(&mut client)?;
    // No backup has met the new shard when this takes a checkpoint.
    cluster.stop(added)?;
    cluster.restart(added)?;
    await_value(&mut client, "SELECT count(*) FROM t", "200")?;
    client.simple("SELECT cortex.drain_shard(1)")?;
    client.simple("SET statement_timeout = '3s'")?;
    eventually("the removal waits for the backup", || {
        Ok(crate::locks::refused(&mut client, "SELECT cortex.remove_shard(1)")? == "57014")
    })?;
    client.simple("RESET statement_timeout")?;
    let mut increment = backup(&cluster.target(1)?, location, "--incremental")?;
    done(&mut increment)?;
    let drained = mark(&mut client)?;
    client.simple("SELECT cortex.remove_shard(1)")?;
    let removed = mark(&mut client)?;
    done(&mut increment)?;
    for (time, n_shards, n_rows) in
        [(alone, 1, "100"), (joined, 2, "200"), (drained, 2, "300"), (removed, 1, "400")]
    {
        let server = restored(location, Some(&time), n_shards)?;
        assert_eq!(value(&mut server.connect()?, "SELECT count(*) FROM t")?, n_rows);
    }
    Ok(())
}

//! `cargo xtask bench replicas`: measures the commit overhead of a follower, its catch-up rate and
//! the promotion time.
//!
//! One shard has a follower in another process, on loopback. Runs with and without the follower
//! alternate, and medians are reported.

use std::{
    path::Path,
    thread,
    time::{Duration, Instant},
};

use anyhow::{Context, Result, anyhow, ensure};
use cortex_sql_tests::{
    Client, ClusterServer,
    client::Target,
    cluster::{ClusterOptions, Node},
};

use crate::{
    measure::median,
    results::{self, Better},
};

/// Clients that commit at the same time.
const CLIENTS: [usize; 2] = [1, 16];
/// Row size in bytes of the catch-up load.
const ROW_BYTES: usize = 1_000;
/// Rows per statement of the catch-up load.
const ROWS: usize = 5_000;
const POLL: Duration = Duration::from_millis(5);

pub struct Plan {
    pub seconds: u32,
    pub runs: u32,
    pub megabytes: usize,
    pub promotions: u32,
}

pub fn run(binary: &Path, plan: &Plan) -> Result<()> {
    let options = ClusterOptions { binary: binary.into(), ..ClusterOptions::new(2, 1)? };
    let mut cluster = ClusterServer::start_with(options)?;
    let target = cluster.target(1)?;
    let mut client = Client::connect(&target)?;
    client.simple("CREATE TABLE t (id serial PRIMARY KEY, v text)")?;
    client.simple("SELECT cortex.add_replica(1, 2)")?;
    commits(&target, plan)?;
    catch_up(&mut cluster, &mut client, plan)?;
    promotions(&mut client, plan)
}

fn commits(target: &Target, plan: &Plan) -> Result<()> {
    for n_clients in CLIENTS {
        let mut rates = [Vec::new(), Vec::new()];
        for _ in 0..plan.runs {
            for (i, standbys) in ["", "ANY 1 (*)"].iter().enumerate() {
                rates[i].push(rate(target, standbys, n_clients, plan.seconds)?);
            }
        }
        let [local, confirmed] = rates.each_mut().map(|rates| median(rates));
        let (what, sides) = (
            format!("INSERT, {} (commits/s)", results::clients(n_clients)),
            ["local commits", "replicated commits"],
        );
        results::compare(&what, sides, [local, confirmed], Better::Higher);
        println!(
            "commits of {n_clients} clients: {local:.0}/s on the leader's disk, {confirmed:.0}/s on \
             a follower's, too; ratio {:.2}",
            confirmed / local
        );
    }
    Ok(())
}

/// Returns the rows inserted per second, each in its own transaction.
fn rate(target: &Target, standbys: &str, n_clients: usize, seconds: u32) -> Result<f64> {
    let time = Duration::from_secs(seconds.into());
    let insert = || -> Result<f64> {
        let mut client = Client::connect(target)?;
        client.simple(&format!("SET synchronous_standby_names = '{standbys}'"))?;
        let (since, mut n) = (Instant::now(), 0);
        while since.elapsed() < time {
            client.simple("INSERT INTO t (v) VALUES ('x')")?;
            n += 1;
        }
        Ok(f64::from(n) / since.elapsed().as_secs_f64())
    };
    thread::scope(|scope| {
        let clients: Vec<_> = (0..n_clients).map(|_| scope.spawn(insert)).collect();
        let rates = clients.into_iter().map(|it| it.join().map_err(|_| anyhow!("a panic"))?);
        rates.sum()
    })
}

fn lag(client: &mut Client) -> Result<Option<u64>> {
    let lag = "SELECT lag_bytes FROM cortex.replicas WHERE shard_id = 1 AND role = 'follower' \
               AND state = 'up'";
    let rows = client.simple(lag)?.text();
    let lag = rows.first().and_then(|row| row[0].as_deref());
    lag.map(|lag| lag.parse().context("a lag")).transpose()
}

fn catch_up(cluster: &mut ClusterServer, client: &mut Client, plan: &Plan) -> Result<()> {
    cluster.kill(Node::Shard(2))?;
    for _ in 0..plan.megabytes * 1_000_000 / (ROWS * ROW_BYTES) {
        client.simple(&format!(
            "INSERT INTO t (v) SELECT rpad(g::text, {ROW_BYTES}, md5(g::text)) FROM generate_series(1, {ROWS}) g"
        ))?;
    }
    cluster.restart(Node::Shard(2))?;
    let mut first = None;
    loop {
        let now = Instant::now();
        match (lag(client)?, first) {
            (Some(0), Some((began, bytes))) => {
                let seconds = now.duration_since(began).as_secs_f64();
                let megabytes = bytes as f64 / 1e6;
                println!(
                    "catch-up: {megabytes:.0} MB in {seconds:.2} s, {:.0} MB/s",
                    megabytes / seconds
                );
                return Ok(());
            }
            (Some(bytes), None) if bytes > 0 => first = Some((now, bytes)),
            _ => {}
        }
        thread::sleep(POLL);
    }
}

fn promotions(client: &mut Client, plan: &Plan) -> Result<()> {
    let mut times = Vec::new();
    for _ in 0..plan.promotions {
        let since = Instant::now();
        client.simple("SELECT cortex.promote(1)")?;
        client.simple("INSERT INTO t (v) VALUES ('after')")?;
        times.push(since.elapsed().as_secs_f64() * 1e3);
        thread::sleep(Duration::from_millis(500));
    }
    ensure!(!times.is_empty(), "no promotion was requested");
    println!(
        "promotion to the next commit: median {:.0} ms, maximum {:.0} ms",
        median(&mut times),
        times.iter().copied().fold(0.0, f64::max)
    );
    Ok(())
}

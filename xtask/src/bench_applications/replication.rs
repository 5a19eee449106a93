//! `cargo xtask bench replication`: logical decoding and applying on a cluster, beside PostgreSQL.

use std::{
    io::{BufRead, BufReader},
    path::Path,
    process::{Command, Stdio},
    thread,
    time::{Duration, Instant},
};

use anyhow::{Context, Result, anyhow, ensure};
use clap::{Args, ValueEnum, value_parser};
use cortex_sql_tests::{Client, KillAtEnd, patience::await_value};

use super::{
    report::{Report, Sample},
    servers::{Placement, Side, start_cluster, start_postgres},
};
use crate::measure::median;

const N_WRITERS: u64 = 8;

/// Single commits whose lag is measured.
const N_PROBES: usize = 100;

const PUBLISH: &str = "CREATE PUBLICATION p FOR TABLE events";

#[derive(Clone, Copy, ValueEnum)]
enum Part {
    /// CPU time of sending changes to pg_recvlogical, and their lag
    Decode,
    /// CPU time of applying the changes of a PostgreSQL server, and their lag
    Apply,
}

#[derive(Args)]
pub struct Plan {
    part: Part,
    /// Gives each shard three replicas with Raft
    #[arg(long)]
    raft: bool,
    /// Alternating runs of each side
    #[arg(long, default_value_t = 3, value_parser = value_parser!(u32).range(1..))]
    runs: u32,
    /// Rows of the large transaction. There are a tenth as many small ones
    #[arg(long, default_value_t = 400_000, value_parser = value_parser!(u64).range(100..))]
    rows: u64,
}

fn create_table(side: &Side) -> Result<()> {
    let with = side.with_clause(Placement::Hash, "shard_by = 'hash(id)'");
    side.execute(&[format!(
        "CREATE TABLE events (id bigint PRIMARY KEY, n int, at timestamptz, note text) {with}"
    )])
}

/// Writes one large transaction, or many that each insert and update a row. Returns the number of
/// changes. The IDs start after `first`.
fn write(side: &Side, is_large: bool, first: u64, n_rows: u64) -> Result<u64> {
    if is_large {
        side.execute(&[format!(
            "INSERT INTO events SELECT id, 0, now(), md5(id::text) \
             FROM generate_series({first} + 1, {first} + {n_rows}) id"
        )])?;
        return Ok(n_rows);
    }
    let n_each = n_rows / 10 / N_WRITERS;
    let transaction = |id: u64| {
        format!(
            "INSERT INTO events VALUES ({id}, 0, now(), md5('{id}'));
             UPDATE events SET n = n + 1 WHERE id = {id}"
        )
    };
    thread::scope(|scope| {
        let writers = Vec::from_iter((0..N_WRITERS).map(|writer| {
            let ids = (1..=n_each).map(|n| first + writer * n_each + n);
            let statements = Vec::from_iter(ids.map(transaction));
            scope.spawn(move || side.execute(&statements))
        }));
        writers
            .into_iter()
            .try_for_each(|it| it.join().map_err(|_| anyhow!("a writer panicked"))?)
    })?;
    Ok(2 * N_WRITERS * n_each)
}

fn current_lsn(client: &mut Client) -> Result<String> {
    let rows = client.simple("SELECT pg_current_wal_lsn()")?.text();
    rows.into_iter().flatten().flatten().next().context("no LSN")
}

fn receiver(bin: &Path, side: &Side) -> Command {
    let mut command = Command::new(bin.join("pg_recvlogical"));
    command
        .args(["-h", &side.target.host, "-p", &side.target.port.to_string()])
        .args([
            "-U", "postgres", "-d", "postgres", "-S", "s", "--start", "-n", "-f", "-", "-F", "0",
        ])
        .args(["-o", "proto_version=1", "-o", "publication_names=p"]);
    command
}

/// Prints the time from a commit's acknowledgement until `await_row` returns for its ID.
fn print_lag(
    name: &str,
    source: &Side,
    mut await_row: impl FnMut(usize) -> Result<()>,
) -> Result<()> {
    let (mut client, mut lags) = (source.connect()?, Vec::new());
    for id in 1..=N_PROBES {
        thread::sleep(Duration::from_millis(id as u64 % 30));
        client.simple(&format!("INSERT INTO events VALUES (-{id}, 0, now(), 'probe {id}')"))?;
        let committed = Instant::now();
        await_row(id)?;
        lags.push(committed.elapsed().as_secs_f64() * 1e3);
    }
    println!("{name}: median lag {:.1} ms", median(&mut lags));
    Ok(())
}

/// Runs `measure` for both kinds of transactions on both sides, with the first ID of its rows.
fn compare(
    what: &str,
    plan: &Plan,
    mut measure: impl FnMut(usize, bool, u64) -> Result<Sample>,
) -> Result<()> {
    let mut first = 0;
    for (kind, is_large) in [("small transactions", false), ("one large transaction", true)] {
        let mut report = Report::new(format!("{what} {kind}"), "change");
        for _ in 0..plan.runs {
            for side in [0, 1] {
                report.add(side, measure(side, is_large, first)?);
            }
            first += plan.rows;
        }
        println!("{}", report.summary());
    }
    Ok(())
}

fn decode(bin: &Path, sides: &[Side; 2], plan: &Plan) -> Result<()> {
    let slot = "SELECT pg_create_logical_replication_slot('s', 'pgoutput')";
    sides.iter().try_for_each(|side| side.execute(&[PUBLISH, slot]))?;
    compare("decoding", plan, |side, is_large, first| {
        let side = &sides[side];
        let n_changes = write(side, is_large, first, plan.rows)?;
        let end = current_lsn(&mut side.connect()?)?;
        sides.iter().try_for_each(Side::wait_until_idle)?;
        side.measure(&[], || {
            let status = receiver(bin, side).args(["-E", &end]).stdout(Stdio::null()).status()?;
            ensure!(status.success(), "pg_recvlogical has failed");
            Ok(n_changes)
        })
    })?;
    sides.iter().try_for_each(|side| {
        let mut receiver = KillAtEnd(receiver(bin, side).stdout(Stdio::piped()).spawn()?);
        let mut lines = BufReader::new(receiver.0.stdout.take().context("no output")?).split(b'\n');
        print_lag(side.name, side, |id| {
            while !lines
                .next()
                .context("the stream has ended")??
                .ends_with(format!("probe {id}").as_bytes())
            {}
            Ok(())
        })
    })
}

fn apply(bin: &Path, sides: &[Side; 2], plan: &Plan) -> Result<()> {
    // Each side has its own publisher, so that the other side's rows do not reach it.
    let mut publishers = Vec::new();
    for side in sides {
        let (running, publisher) = start_postgres(bin, &["wal_level=logical", "fsync=off"])?;
        create_table(&publisher)?;
        publisher.execute(&[PUBLISH])?;
        side.execute(&[format!(
            "CREATE SUBSCRIPTION s CONNECTION 'host=127.0.0.1 port={} user=postgres dbname=postgres' \
             PUBLICATION p WITH (copy_data = false)",
            publisher.target.port
        )])?;
        publishers.push((running, publisher));
    }
    compare("applying", plan, |at, is_large, first| {
        let (side, publisher) = (&sides[at], &publishers[at].1);
        let mut client = publisher.connect()?;
        side.execute(&["ALTER SUBSCRIPTION s DISABLE"])?;
        await_value(&mut client, "SELECT active FROM pg_replication_slots", "f")?;
        let n_changes = write(publisher, is_large, first, plan.rows)?;
        let end = current_lsn(&mut client)?;
        sides.iter().try_for_each(Side::wait_until_idle)?;
        side.measure(&[], || {
            side.execute(&["ALTER SUBSCRIPTION s ENABLE"])?;
            let applied = format!("SELECT flush_lsn >= '{end}' FROM pg_stat_replication");
            await_value(&mut client, &applied, "t").map(|()| n_changes)
        })
    })?;
    sides.iter().zip(&publishers).try_for_each(|(side, (_, publisher))| {
        let mut client = side.connect()?;
        print_lag(side.name, publisher, |id| {
            while client.simple(&format!("SELECT FROM events WHERE id = -{id}"))?.rows.is_empty() {
                thread::sleep(Duration::from_millis(1));
            }
            Ok(())
        })
    })
}

pub fn run(bin: &Path, binary: &Path, plan: &Plan) -> Result<()> {
    let (_postgres, baseline) = start_postgres(bin, &["wal_level=logical", "autovacuum=off"])?;
    create_table(&baseline)?;
    let (_cluster, side) = start_cluster(binary, 3, plan.raft, create_table)?;
    match plan.part {
        Part::Decode => decode(bin, &[baseline, side], plan),
        Part::Apply => apply(bin, &[baseline, side], plan),
    }
}

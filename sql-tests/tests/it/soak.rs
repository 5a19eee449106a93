//! Runs a mixed load on data of constant size. Memory, disk use and latency must stay level.
//!
//! The first half is one process, so that a leak can grow. Each later period ends with a kill.

use std::{
    fs,
    path::Path,
    sync::atomic::{AtomicBool, Ordering},
    thread,
    time::{Duration, Instant},
};

use anyhow::{Context, Result, anyhow, ensure};
use cortex_sql_tests::{Client, CortexServer, SetAtEnd};

use crate::monitoring::table;

const PERIODS: u32 = 12;
const MEMORY_MB: u64 = 512;
const ACCOUNTS: u64 = 10_000;
const JOBS: u64 = 200;

/// A load has this many rows for each second of the test, up to the limit.
const LOAD_ROWS_PER_SECOND: u64 = 100;
const LOAD_ROWS_MAX: u64 = 200_000;

const SAMPLE_PAUSE: Duration = Duration::from_millis(250);
const STATEMENT_MAX: Duration = Duration::from_secs(120);

/// A later figure may be this factor of an earlier one, plus the constant. The log alone varies by
/// 256 MB between two checkpoints.
const LIMITS: [(&str, f64, f64); 3] =
    [("memory in MB", 1.25, 64.0), ("disk use in MB", 1.25, 256.0), ("p99 in ms", 3.0, 50.0)];

/// Each writer numbers its transactions, and stores the number in the same transaction.
#[derive(Clone, Copy, Debug)]
enum Writer {
    Updates,
    Queue,
    Loads,
}

const WRITERS: [Writer; 3] = [Writer::Updates, Writer::Queue, Writer::Loads];

impl Writer {
    fn commit(self, client: &mut Client, n: u64, load_rows: u64) -> Result<()> {
        let sql = match self {
            Writer::Updates => format!(
                "UPDATE accounts SET n = n + 1, body = repeat(md5((id + n + 1)::text), 10) WHERE id = {}",
                n * 7_919 % ACCOUNTS
            ),
            Writer::Queue => format!(
                "DELETE FROM jobs; INSERT INTO jobs SELECT generate_series({n} * {JOBS} + 1, {n} * {JOBS} + {JOBS})"
            ),
            Writer::Loads => "DELETE FROM loaded".to_owned(),
        };
        client.simple(&format!("BEGIN; {sql}"))?;
        if let Writer::Loads = self {
            let scattered = |it: u64| it.wrapping_mul(0x9e37_79b9_7f4a_7c15);
            let line = |row: u64| {
                let id = scattered(n * load_rows + row);
                let body = Vec::from_iter((1..30).map(|it| format!("{:x}", scattered(id ^ it))));
                format!("{}\t{n}\t{}\n", id as i64, body.concat())
            };
            client.copy_in(
                "COPY loaded FROM STDIN",
                String::from_iter((0..load_rows).map(line)).as_bytes(),
            )?;
        }
        client.simple(&format!(
            "UPDATE progress SET n = {n} WHERE writer = {}; COMMIT",
            self as u8
        ))?;
        Ok(())
    }
}

/// Verifies that the tables hold exactly the transactions in `progress`, and returns their numbers.
fn verify(client: &mut Client, load_rows: u64) -> Result<Vec<u64>> {
    let numbers = table(client, "SELECT n FROM progress ORDER BY writer")?;
    let numbers = numbers.split(';').map(str::parse).collect::<Result<Vec<u64>, _>>()?;
    let (updates, queue, loads) = (numbers[0], numbers[1], numbers[2]);
    for (sql, expected) in [
        (
            "count(*), sum(n) FROM accounts WHERE body = repeat(md5((id + n)::text), 10)",
            format!("{ACCOUNTS}|{updates}"),
        ),
        ("sum(n) FROM accounts WHERE n > 0", updates.to_string()),
        ("count(*), min(id) - 1 FROM jobs", format!("{JOBS}|{}", queue * JOBS)),
        ("count(body), min(n), max(n) FROM loaded", format!("{load_rows}|{loads}|{loads}")),
    ] {
        let found = table(client, &format!("SELECT {sql}"))?;
        ensure!(found == expected, "SELECT {sql} returns {found}, not {expected}");
    }
    Ok(numbers)
}

fn bytes_in(path: &Path) -> u64 {
    match fs::read_dir(path) {
        Ok(entries) => entries.flatten().map(|it| bytes_in(&it.path())).sum(),
        // A compaction may have deleted the file.
        Err(_) => path.metadata().map_or(0, |it| it.len()),
    }
}

fn resident_mb(server: &CortexServer) -> Result<u64> {
    let status = fs::read_to_string(format!("/proc/{}/status", server.process_id()))?;
    let field = status.split_once("RssAnon:").and_then(|it| it.1.split_whitespace().next());
    Ok(field.context("the server has ended")?.parse::<u64>()? >> 10)
}

fn connect(server: &CortexServer) -> Result<Client> {
    let client = server.connect()?;
    client.set_read_timeout(STATEMENT_MAX)?;
    Ok(client)
}

/// Runs all writers beside one open snapshot. Returns the figures of `LIMITS`.
fn run_period(
    server: &mut CortexServer,
    time: Duration,
    load_rows: u64,
    kills: bool,
) -> Result<[f64; 3]> {
    let mut reader = connect(server)?;
    reader.simple("BEGIN ISOLATION LEVEL REPEATABLE READ")?;
    let before = verify(&mut reader, load_rows)?;
    let (stops, begun) = (&AtomicBool::new(false), Instant::now());
    let (mut memory, mut disk) = (0, 0);
    let mut latencies = thread::scope(|scope| {
        let (end, mut threads) = (SetAtEnd(stops), Vec::new());
        for (writer, first) in WRITERS.into_iter().zip(&before) {
            let mut client = connect(server)?;
            threads.push(scope.spawn(move || {
                let mut latencies = Vec::new();
                while !stops.load(Ordering::SeqCst) {
                    let since = Instant::now();
                    match writer.commit(&mut client, first + 1 + latencies.len() as u64, load_rows)
                    {
                        Ok(()) => latencies.push(since.elapsed()),
                        Err(_) if kills && stops.load(Ordering::SeqCst) => {}
                        Err(error) => return Err(error.context(format!("{writer:?}"))),
                    }
                }
                Ok(latencies)
            }));
        }
        while begun.elapsed() < time {
            thread::sleep(SAMPLE_PAUSE);
            memory = memory.max(resident_mb(server)?);
            disk = disk.max(bytes_in(&server.data_dir()) >> 20);
        }
        ensure!(verify(&mut reader, load_rows)? == before, "the snapshot has changed");
        drop(end);
        if kills {
            server.kill()?;
        }
        threads
            .into_iter()
            .map(|it| it.join().map_err(|_| anyhow!("a writer panicked"))?)
            .collect::<Result<Vec<_>>>()
    })?;
    if kills {
        server.restart()?;
    }
    let after = verify(&mut connect(server)?, load_rows)?;
    for (at, writer) in WRITERS.iter().enumerate() {
        let acknowledged = before[at] + latencies[at].len() as u64;
        let possible = acknowledged..=acknowledged + u64::from(kills);
        ensure!(
            possible.contains(&after[at]),
            "{writer:?}: {} of {acknowledged} commits",
            after[at]
        );
    }
    let updates = &mut latencies[Writer::Updates as usize];
    updates.sort();
    let p99 = updates.get(updates.len() * 99 / 100).context("no update has committed")?;
    println!(
        "memory {memory} MB, disk {disk} MB, p99 {p99:.1?}, commits {after:?}, killed: {kills}"
    );
    ensure!(memory <= MEMORY_MB, "the server has used {memory} MB");
    Ok([memory as f64, disk as f64, p99.as_secs_f64() * 1e3])
}

#[test]
#[ignore = "takes CORTEX_SOAK_SECONDS, or 30 minutes"]
fn mixed_load_with_kills_keeps_the_data_and_stays_level() -> Result<()> {
    let seconds: u64 = std::env::var("CORTEX_SOAK_SECONDS").map_or(Ok(1_800), |it| it.parse())?;
    let load_rows = (seconds * LOAD_ROWS_PER_SECOND).min(LOAD_ROWS_MAX);
    let mut server = CortexServer::start_with(1, &["--memory", &format!("{MEMORY_MB}MB")])?;
    let mut client = connect(&server)?;
    client.simple(&format!(
        "CREATE TABLE progress (writer int PRIMARY KEY, n bigint); \
         CREATE TABLE accounts (id int PRIMARY KEY, n int, body text); \
         CREATE INDEX ON accounts (n); CREATE TABLE jobs (id bigint PRIMARY KEY); \
         CREATE TABLE loaded (id bigint PRIMARY KEY, n int, body text); \
         INSERT INTO progress SELECT generate_series(0, 2), 0; \
         INSERT INTO accounts SELECT id, 0, repeat(md5(id::text), 10) \
         FROM generate_series(0, {ACCOUNTS} - 1) id"
    ))?;
    WRITERS.iter().try_for_each(|it| it.commit(&mut client, 1, load_rows))?;
    let (time, mut figures) = (Duration::from_secs(seconds) / PERIODS, Vec::new());
    for period in 0..PERIODS {
        let found = run_period(&mut server, time, load_rows, period >= PERIODS / 2);
        figures.push(found.with_context(|| server.log())?);
    }
    for (at, (name, factor, constant)) in LIMITS.into_iter().enumerate() {
        // The first period fills the caches. One high period is noise, and two are a trend.
        let early = figures[1][at].max(figures[2][at]);
        for pair in figures[3..].windows(2) {
            let later = pair[0][at].min(pair[1][at]);
            ensure!(later <= early * factor + constant, "{name} has grown from {early} to {later}");
        }
    }
    Ok(())
}

//! Runs the slt files with three replicas per shard while a leader is killed every few seconds. A
//! client that retries on retryable errors must get the usual results.

use std::{
    path::Path,
    sync::atomic::{AtomicBool, AtomicU32, Ordering},
    thread,
    time::{Duration, Instant},
};

use anyhow::{Context, Result, anyhow, ensure};
use cortex_sql_tests::{
    Client, ClusterServer, SetAtEnd,
    client::Target,
    cluster::Node,
    patience::{await_value, insist},
    slt::{self, Outcome, Protocol},
};
use parking_lot::RwLock;

use super::faults::leader;
use crate::matrix::{cortex_case, files, in_schema, is_plan};

const SHARDS: u32 = 3;

/// Interval between one leader's restart and the next kill.
const PAUSE: Duration = Duration::from_secs(3);

/// After this many interrupted runs, a file runs without faults.
const DISTURBED_MAX: u32 = 3;

/// Errors that indicate an interrupted statement, or its consequences later in the file. CX001 is
/// the result of a kill between the commits of two shards.
const INTERRUPTIONS: [&str; 5] = ["40001", "40003", "58000", "57P01", "CX001"];

/// A sequence skips values after a failover, without an error. Files with these words may see that.
const SEQUENCE_WORDS: [&str; 4] = ["serial", "identity", "nextval", "sequence"];

/// Lists the statements that drop what a file can create outside of its schema, dependents first.
const DROPS: &str = "
    SELECT format('DROP %s IF EXISTS %I%s', kind, name, behavior) FROM (
        SELECT 1, 'PUBLICATION', pubname, '' FROM pg_publication
        UNION ALL SELECT 2, 'SCHEMA', nspname, ' CASCADE' FROM pg_namespace WHERE nspname !~ '^pg_'
        UNION ALL SELECT 3, 'TABLE', tablename, ' CASCADE' FROM pg_tables WHERE schemaname = 'public'
        UNION ALL SELECT 4, 'EXTENSION', extname, '' FROM pg_extension
        UNION ALL SELECT 5, 'ROLE', rolname, '' FROM pg_roles
    ) objects (place, kind, name, behavior) ORDER BY place, name <> 'earthdistance'";

/// Time for a statement to outlast an election.
const DROP_MAX: Duration = Duration::from_secs(60);

#[test]
#[ignore = "ten minutes: part of .ci/nightly"]
fn files_answer_alike_while_leaders_die() -> Result<()> {
    let _alone = super::alone();
    let mut cluster = ClusterServer::start(SHARDS as usize, 1)?;
    let mut client = cluster.connect(1)?;
    for shard in 1..=SHARDS {
        for node in (1..=SHARDS).filter(|node| *node != shard) {
            client.simple(&format!("SELECT cortex.add_replica({shard}, {node})"))?;
        }
        client.simple(&format!("SELECT cortex.set_replication({shard}, 'raft')"))?;
    }
    let (target, files) = (cluster.target(1)?, files()?);
    let (is_over, n_killed, calm) = (AtomicBool::new(false), AtomicU32::new(0), RwLock::new(()));
    let answered = thread::scope(|scope| {
        let _end = SetAtEnd(&is_over);
        let killing = scope.spawn(|| {
            let killed = kill(&mut cluster, &is_over, &n_killed, &calm);
            // Stop the other threads after a failure too.
            is_over.store(true, Ordering::Relaxed);
            killed
        });
        let answered = files.iter().try_for_each(|file| {
            ensure!(!is_over.load(Ordering::Relaxed), "leaders are not killed any more");
            answer(file, &target, &calm, &n_killed)
        });
        is_over.store(true, Ordering::Relaxed);
        killing.join().map_err(|_| anyhow!("killing panicked"))?.and(answered)
    });
    answered.with_context(|| cluster.logs())?;
    println!("{} files, {} leaders killed", files.len(), n_killed.load(Ordering::Relaxed));
    Ok(())
}

/// Kills and restarts the leaders in turn.
fn kill(
    cluster: &mut ClusterServer,
    is_over: &AtomicBool,
    n_killed: &AtomicU32,
    calm: &RwLock<()>,
) -> Result<()> {
    let mut client = cluster.connect(1)?;
    let all_follow = "SELECT count(*) FROM cortex.replicas WHERE state <> 'up' OR role = 'follower' \
                      AND lag_bytes IS DISTINCT FROM 0";
    for shard in (1..=SHARDS).cycle() {
        let since = Instant::now();
        while since.elapsed() < PAUSE && !is_over.load(Ordering::Relaxed) {
            thread::sleep(Duration::from_millis(50));
        }
        if is_over.load(Ordering::Relaxed) {
            break;
        }
        let _disturbing = calm.write();
        let node: Node = leader(&mut client, shard)?;
        cluster.kill(node)?;
        cluster.restart(node)?;
        n_killed.fetch_add(1, Ordering::Relaxed);
        await_value(&mut client, all_follow, "0")?;
    }
    Ok(())
}

/// Runs a file until nothing interrupts it.
fn answer(file: &Path, target: &Target, calm: &RwLock<()>, n_killed: &AtomicU32) -> Result<()> {
    let text = std::fs::read_to_string(file)?.to_lowercase();
    let uses_sequences = SEQUENCE_WORDS.iter().any(|word| text.contains(word));
    let case = cortex_case(target, Protocol::Extended, &["sharded", "extended", "processes"]);
    let mut owner = Client::connect(target)?;
    let kept = owner.simple(DROPS)?.text();
    for n in 0.. {
        let is_calm = n >= DISTURBED_MAX;
        let _calm = is_calm.then(|| calm.read());
        let n_killed_before = n_killed.load(Ordering::Relaxed);
        let outcome = in_schema(target, file, &case, |case| slt::run_file(file, case));
        let error = match outcome {
            Ok(outcome) => match wrong(outcome) {
                None => {
                    println!("{}: interrupted {n} times", file.display());
                    return Ok(());
                }
                Some(error) => anyhow!(error),
            },
            Err(error) => error,
        };
        let text = format!("{error:#}");
        let is_interrupted = INTERRUPTIONS.iter().any(|code| text.contains(code));
        // Taking the lock waits for a kill in progress, which is counted at its end.
        let may_have_gaps = uses_sequences && !is_calm && {
            let _calm = calm.read();
            n_killed.load(Ordering::Relaxed) != n_killed_before
        };
        ensure!((is_interrupted || may_have_gaps) && !is_calm, "{}: {text}", file.display());
        // The next run must not meet the objects of this one.
        let _calm = calm.read();
        for row in owner.simple(DROPS)?.text().into_iter().filter(|row| !kept.contains(row)) {
            insist(&mut owner, row[0].as_deref().context("a statement")?, DROP_MAX)?;
        }
    }
    Ok(())
}

/// Returns a file's failures, ignoring plans, which name shards.
fn wrong(outcome: Outcome) -> Option<String> {
    let failures = outcome.failures.into_iter().filter(|(_, error)| !is_plan(error));
    let failures: Vec<String> =
        failures.map(|(line, error)| format!("line {line}: {error}")).collect();
    (!failures.is_empty()).then(|| failures.join("\n"))
}

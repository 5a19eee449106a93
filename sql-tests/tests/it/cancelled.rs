//! Tests that a statement that fails with 57014 had no effect, so that the client can retry it.
//!
//! An autocommit write queues behind the shard's current commit. If it were reported as cancelled
//! during that wait but still committed, a retry would apply it twice.

use std::{
    collections::BTreeMap,
    sync::atomic::{AtomicBool, AtomicI64, Ordering},
    thread,
    time::Duration,
};

use anyhow::{Context, Result, anyhow, ensure};
use cortex_sql_tests::{
    ClusterServer, CortexServer, SetAtEnd,
    client::{CancelKey, Client, ClientError},
};

/// Just too few to be staged, so their commit keeps the shard busy.
const LARGE_ROWS: u32 = 30_000;

/// Client timeout of an insert, far shorter than the large commit.
const PATIENCE: Duration = Duration::from_millis(10);

/// How a client abandons its statement.
#[derive(Clone, Copy, Debug)]
enum End {
    Timeout,
    Cancel,
    /// The client closes its socket and receives no response.
    Vanish,
}

/// Inserts a row and returns the outcome as a SQLSTATE.
fn insert(client: &mut Client, id: i64, end: End) -> Result<String> {
    let key = client.cancel_key.clone();
    let sql = format!("INSERT INTO small VALUES ({id}) RETURNING id");
    let answer = match end {
        End::Timeout | End::Vanish => client.simple(&sql),
        End::Cancel => {
            let canceller = thread::spawn(move || cancel(&key));
            let answer = client.simple(&sql);
            canceller.join().map_err(|_| anyhow!("the canceller panicked"))??;
            answer
        }
    };
    match answer {
        Ok(reply) => {
            ensure!(reply.rows.len() == 1, "an answer without its row");
            Ok("00000".to_owned())
        }
        Err(ClientError::Db(error)) => Ok(error.code),
        Err(error) => Err(error.into()),
    }
}

fn cancel(key: &CancelKey) -> Result<()> {
    thread::sleep(PATIENCE);
    Ok(key.cancel()?)
}

/// Clients insert single rows while a large transaction commits. Each row's presence must match the
/// reported outcome.
fn what_was_cancelled_is_not_there(connect: &(dyn Fn() -> Result<Client> + Sync)) -> Result<()> {
    let mut large = connect()?;
    large.simple("CREATE TABLE large (id int PRIMARY KEY, v text)")?;
    large.simple("CREATE TABLE small (id int8 PRIMARY KEY)")?;
    large.simple("BEGIN")?;
    large.simple(&format!(
        "INSERT INTO large SELECT g, repeat('x', 200) FROM generate_series(1, {LARGE_ROWS}) g"
    ))?;
    // The first inserts wait for a lock, so that one is cancelled even if the commit is quick.
    let (mut blocker, has_failed) = (connect()?, &AtomicBool::new(false));
    blocker.simple("BEGIN; LOCK TABLE small")?;
    let (is_over, next) = (AtomicBool::new(false), AtomicI64::new(1));
    let outcomes = thread::scope(|scope| {
        let _end = SetAtEnd(&is_over);
        let clients: Vec<_> = [End::Timeout, End::Cancel, End::Timeout, End::Cancel, End::Vanish]
            .into_iter()
            .map(|end| {
                let (is_over, next) = (&is_over, &next);
                scope.spawn(move || -> Result<BTreeMap<i64, String>> {
                    let mut client = connect()?;
                    // Once only: the timeout would also apply to another SET.
                    if matches!(end, End::Timeout) {
                        let limit = PATIENCE.as_millis();
                        client.simple(&format!("SET statement_timeout = {limit}"))?;
                    }
                    let mut outcomes = BTreeMap::new();
                    while !is_over.load(Ordering::SeqCst) {
                        let id = next.fetch_add(1, Ordering::SeqCst);
                        if matches!(end, End::Vanish) {
                            let mut vanishing = connect()?;
                            vanishing.send_query(&format!("INSERT INTO small VALUES ({id})"))?;
                            thread::sleep(PATIENCE);
                            continue;
                        }
                        outcomes.insert(id, insert(&mut client, id, end)?);
                        has_failed.store(true, Ordering::SeqCst);
                    }
                    Ok(outcomes)
                })
            })
            .collect();
        while !has_failed.load(Ordering::SeqCst) && !clients.iter().any(|it| it.is_finished()) {
            thread::sleep(PATIENCE);
        }
        blocker.simple("ROLLBACK")?;
        let committed = large.simple("COMMIT");
        is_over.store(true, Ordering::SeqCst);
        let mut outcomes = BTreeMap::new();
        for client in clients {
            outcomes.extend(client.join().map_err(|_| anyhow!("a client panicked"))??);
        }
        committed?;
        anyhow::Ok(outcomes)
    })?;
    let rows = large.simple("SELECT id FROM small")?.text();
    let there: Vec<i64> = rows
        .iter()
        .map(|row| Ok(row[0].as_deref().context("no id")?.parse()?))
        .collect::<Result<_>>()?;
    let mut counts: BTreeMap<(&str, bool), u32> = BTreeMap::new();
    for (id, code) in &outcomes {
        *counts.entry((code, there.contains(id))).or_default() += 1;
    }
    println!("by SQLSTATE, and whether the row is there: {counts:?}");
    ensure!(counts.contains_key(&("57014", false)), "nobody was cancelled: {counts:?}");
    ensure!(!counts.contains_key(&("57014", true)), "cancelled, and there: {counts:?}");
    ensure!(!counts.contains_key(&("00000", false)), "acknowledged, and lost: {counts:?}");
    ensure!(counts.keys().all(|(code, _)| ["00000", "57014"].contains(code)), "{counts:?}");
    // No lock has leaked.
    large.simple("SET lock_timeout = '5s'")?;
    large.simple("DELETE FROM small")?;
    for id in outcomes.keys() {
        large.simple(&format!("INSERT INTO small VALUES ({id})"))?;
    }
    Ok(())
}

#[test]
fn a_cancelled_write_is_not_committed() -> Result<()> {
    let server = CortexServer::start(1)?;
    what_was_cancelled_is_not_there(&|| server.connect())
}

#[test]
fn a_write_cancelled_in_another_process_is_not_committed() -> Result<()> {
    let cluster = ClusterServer::start(1, 1)?;
    what_was_cancelled_is_not_there(&|| cluster.connect(1))
}

//! Tests that CREATE INDEX waits for the shards to build a vector index. Other sessions do not
//! wait, and interrupting the wait has no other effect.

use std::{
    thread::{self, JoinHandle},
    time::{Duration, Instant},
};

use anyhow::{Context, Result, anyhow, ensure};
use cortex_sql_tests::client::{Client, ClientError};

use super::{Database, faulty::Health};

const SHARDS: u32 = 3;
const PATIENCE: Duration = Duration::from_secs(30);

/// Result and notices of a statement run in another thread.
type Ended = (Result<(), ClientError>, Vec<String>);

fn start() -> Result<(Database, Client)> {
    let database = Database::start(SHARDS)?;
    let mut client = database.connect()?;
    for sql in [
        "CREATE EXTENSION IF NOT EXISTS vector",
        "CREATE TABLE t (id int PRIMARY KEY, e vector(2)) WITH (shard_by = 'hash(id)')",
        "INSERT INTO t SELECT g, ARRAY[g, 1] FROM generate_series(1, 100) g",
    ] {
        client.simple(sql).with_context(|| sql.to_owned())?;
    }
    database.faults.hold_builds(true);
    Ok((database, client))
}

fn in_background(mut client: Client, sql: &'static str) -> JoinHandle<Ended> {
    thread::spawn(move || {
        let ended = client.simple(sql).map(drop);
        (ended, client.notices)
    })
}

fn end(statement: JoinHandle<Ended>) -> Result<Ended> {
    statement.join().map_err(|_| anyhow!("the client panicked"))
}

fn value(client: &mut Client, sql: &str) -> Result<Option<String>> {
    let rows = client.simple(sql).with_context(|| sql.to_owned())?.text();
    Ok(rows.first().and_then(|row| row.first().cloned()).flatten())
}

/// Waits until a session is waiting for an index build, and returns its statement.
fn await_waiting(client: &mut Client) -> Result<String> {
    let began = Instant::now();
    loop {
        let sql = "SELECT a.query || ': ' || p.phase || ', ' || partitions_done || ' of ' || partitions_total \
                   FROM pg_stat_progress_create_index p JOIN pg_stat_activity a USING (pid)";
        if let Some(progress) = value(client, sql)? {
            return Ok(progress);
        }
        ensure!(began.elapsed() < PATIENCE, "nobody waits for an index");
        thread::sleep(Duration::from_millis(10));
    }
}

#[test]
fn other_sessions_continue_during_an_index_build() -> Result<()> {
    let (database, mut client) = start()?;
    let create = "CREATE INDEX i ON t USING hnsw (e vector_l2_ops)";
    let statement = in_background(database.connect()?, create);
    let progress = await_waiting(&mut client)?;
    let expected =
        "CREATE INDEX i ON t USING hnsw (e vector_l2_ops): building index: linking tuples, 0 of 3";
    ensure!(progress == expected, "{progress}");
    client.simple("INSERT INTO t VALUES (1000, '[7.2,1]')")?;
    let nearest = value(&mut client, "SELECT id FROM t ORDER BY e <-> '[7.3,1]' LIMIT 1")?;
    ensure!(nearest.as_deref() == Some("1000"), "{nearest:?}");
    ensure!(!statement.is_finished(), "it did not wait");
    database.faults.hold_builds(false);
    let (ended, notices) = end(statement)?;
    ended?;
    ensure!(notices.is_empty(), "{notices:?}");
    let left = value(&mut client, "SELECT count(*) FROM pg_stat_progress_create_index")?;
    ensure!(left.as_deref() == Some("0"), "{left:?}");
    Ok(())
}

#[test]
fn index_is_built_after_its_client_stops_waiting() -> Result<()> {
    let (database, mut client) = start()?;
    let waiting = database.connect()?;
    let key = waiting.cancel_key.clone();
    let statement = in_background(waiting, "CREATE INDEX i ON t USING hnsw (e vector_l2_ops)");
    await_waiting(&mut client)?;
    key.cancel()?;
    let (ended, notices) = end(statement)?;
    // 57014 would imply that the index was not created.
    ended?;
    ensure!(notices == ["index \"i\" was created and is still being built"], "{notices:?}");

    // An unreachable shard does not block the statement forever.
    let create = "CREATE INDEX j ON t USING hnsw (e vector_ip_ops)";
    let statement = in_background(database.connect()?, create);
    await_waiting(&mut client)?;
    database.faults.set_health(SHARDS, Health::Down);
    let (ended, notices) = end(statement)?;
    ended?;
    ensure!(notices == ["index \"j\" was created and is still being built"], "{notices:?}");
    database.faults.set_health(SHARDS, Health::Up);

    // In a block, the build starts at COMMIT and nothing waits for it.
    client.simple("BEGIN")?;
    client.simple("CREATE INDEX k ON t USING hnsw (e vector_cosine_ops)")?;
    client.simple("COMMIT")?;
    let names = "SELECT string_agg(indexname::text, ' ' ORDER BY indexname) FROM pg_indexes WHERE tablename = 't'";
    let names = value(&mut client, names)?;
    ensure!(names.as_deref() == Some("i j k t_pkey"), "{names:?}");
    let building = value(&mut client, "SELECT count(*) FROM pg_stat_progress_create_index")?;
    ensure!(building.as_deref() == Some("3"), "{building:?}");
    Ok(())
}

//! Tests paging with CURSOR during concurrent inserts and deletes, and across server restarts.

use std::collections::BTreeSet;

use anyhow::{Context, Result, ensure};
use cortex_sql_tests::{Client, CortexServer};

const ROWS: u32 = 200;

/// Returns true for permanent rows (every third). The others are inserted and deleted concurrently.
fn stays(number: u32) -> bool {
    number.is_multiple_of(3)
}

fn key(number: u32) -> String {
    format!("user:{number:03}")
}

/// A page by the extended protocol: its keys, and the token of its last row.
fn page(
    client: &mut Client,
    pipeline: &str,
    token: Option<String>,
) -> Result<(Vec<String>, Option<String>)> {
    let rows = client.extended(pipeline, &[Some("user:".into()), token], false)?.text();
    let last = rows.last().and_then(|row| row.last().cloned()).flatten();
    let keys = rows.into_iter().map(|row| row.into_iter().next().flatten().context("a key"));
    Ok((keys.collect::<Result<_>>()?, last))
}

/// Checks that the scan returns each permanent row once, in order, and no row deleted before the
/// scan reached it.
fn walk(server: &CortexServer, pipeline: &str, is_reverse: bool) -> Result<()> {
    let (mut reader, mut writer) =
        (Client::connect(&server.target)?, Client::connect(&server.target)?);
    for number in 0..ROWS {
        writer.simple(&format!("PUT '{}' {{\"n\": {number}}}", key(number)))?;
    }
    let (mut met, mut token, mut step) = (Vec::new(), None, 0);
    let mut gone = BTreeSet::new();
    loop {
        let (keys, next) = page(&mut reader, pipeline, token)?;
        ensure!(keys.iter().all(|key| !gone.contains(key)), "a deleted row: {keys:?}");
        met.extend(keys);
        let Some(next) = next else { break };
        token = Some(next);
        // The row that the token points to, one far ahead, and one behind.
        let last = met.last().cloned().context("a row")?;
        let at: u32 = last.split(':').nth(1).context("a number")?.parse()?;
        for number in [at, (at + 100) % ROWS, (at + ROWS - 5) % ROWS] {
            if !stays(number) {
                writer.simple(&format!("DELETE '{}'", key(number)))?;
                gone.insert(key(number));
            }
        }
        writer.simple(&format!("PUT 'user:{at:03}:{step}' 'new'"))?;
        step += 1;
    }
    let mut sorted = met.clone();
    sorted.sort();
    sorted.dedup();
    ensure!(sorted.len() == met.len(), "a row twice: {met:?}");
    if is_reverse {
        sorted.reverse();
    }
    ensure!(sorted == met, "out of order: {met:?}");
    let missed = (0..ROWS).filter(|it| stays(*it)).map(key).find(|key| !met.contains(key));
    ensure!(missed.is_none(), "missed {missed:?}");
    writer.simple("DELETE ALL")?;
    Ok(())
}

#[test]
fn a_walk_is_exact_while_rows_come_and_go() -> Result<()> {
    for n_shards in [4, 1] {
        let server = CortexServer::start(n_shards)?;
        let mut client = Client::connect(&server.target)?;
        client.simple("CREATE KEYSPACE kv SPLIT AT ('user:050', 'user:100', 'user:150')")?;
        walk(&server, "SCAN PREFIX $1 | LIMIT 7 | CURSOR $2", false)?;
        walk(&server, "SCAN PREFIX $1 REVERSE | CURSOR $2 | LIMIT 11", true)?;
        client.simple("DROP KEYSPACE kv")?;
        client.simple("CREATE KEYSPACE kv SHARD BY HASH")?;
        walk(&server, "SCAN PREFIX $1 | LIMIT 7 | CURSOR $2", false)?;
    }
    Ok(())
}

#[test]
fn a_token_outlives_the_server() -> Result<()> {
    let mut server = CortexServer::start(1)?;
    let pipeline = "SCAN PREFIX $1 | LIMIT 2 | CURSOR $2";
    let mut client = server.connect()?;
    for number in 0..3 {
        client.simple(&format!("PUT '{}' {number}", key(number)))?;
    }
    let (keys, token) = page(&mut client, pipeline, None)?;
    ensure!(keys == [key(0), key(1)], "{keys:?}");
    server.kill()?;
    server.restart()?;
    let (keys, token) = page(&mut server.connect()?, pipeline, token)?;
    ensure!(keys == [key(2)], "{keys:?}");
    let (keys, token) = page(&mut server.connect()?, pipeline, token)?;
    ensure!(keys.is_empty() && token.is_none(), "{keys:?}");
    Ok(())
}

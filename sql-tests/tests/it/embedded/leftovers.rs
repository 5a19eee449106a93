//! Tests that a finished transaction leaks no state in the shards or in the connections to them.
//!
//! Query results do not reveal such leaks. For example, a connection that remembers finished
//! transactions rejects new ones after 65,536. Transactions that write on one shard and read on
//! another are prone to this.
//!
//! `CORTEX_LEFTOVER_TRANSACTIONS` sets the number of transactions (a few by default).

use std::{
    thread,
    time::{Duration, Instant},
};

use anyhow::{Context, Result, anyhow, ensure};
use cortex_shard_node::OpenWork;
use cortex_sql_tests::client::{Client, ClientError};

use super::{Database, Way};

const SHARDS: u32 = 3;
const CLIENTS: u32 = 4;
const TRANSACTIONS: u32 = 280;

/// Maximum time for the background cleanup of abandoned transactions.
const PATIENCE: Duration = Duration::from_secs(20);

/// Rows that are there from the start; each client adds and deletes others.
const ROWS: u32 = 60;

/// Kinds of transactions, and those among them that scan or wait: they take ten times as long as
/// the others, and come in every tenth round.
const KINDS: u32 = 14;
const SLOW: [u32; 7] = [2, 4, 7, 9, 11, 12, 13];

/// Runs transaction number `n`. Some errors are expected.
fn transact(client: &mut Client, n: u32, own: u32) -> Result<()> {
    let (one, other) = (n % ROWS + 1, (n * 7 + own) % ROWS + 1);
    let new = ROWS + 1 + own * 1000 + n % 1000;
    let write = format!("UPDATE t SET v = v + 1 WHERE id = {one}");
    let read = format!("SELECT v FROM t WHERE id = {other}");
    let taken = "INSERT INTO t VALUES (1, 1)";
    let is_short = SLOW.contains(&(n % KINDS)) && !(n / KINDS).is_multiple_of(10);
    let kind = if is_short { KINDS } else { n % KINDS };
    let (sql, fails): (String, bool) = match kind {
        KINDS => (format!("BEGIN; {write}; {read}; COMMIT"), false),
        0 => (write, false),
        1 => (read, false),
        2 => (format!("BEGIN; {write}; {read}; SELECT count(*) FROM t; COMMIT"), false),
        3 => (format!("BEGIN; {write}; {read}; ROLLBACK"), false),
        4 => (format!("BEGIN; {read}; SELECT sum(v) FROM t; COMMIT"), false),
        5 => (taken.to_owned(), true),
        6 => (format!("BEGIN; {write}; {read}; {taken}"), true),
        7 => (
            format!(
                "BEGIN; SAVEPOINT s; {write}; {read}; ROLLBACK TO s; SELECT max(v) FROM t; COMMIT"
            ),
            false,
        ),
        8 => (format!("BEGIN; SELECT v FROM t WHERE id = {one} FOR UPDATE; {read}; COMMIT"), false),
        9 => (
            format!("BEGIN; {write}; DECLARE c CURSOR FOR SELECT * FROM t; FETCH 2 FROM c; COMMIT"),
            false,
        ),
        10 => (format!("INSERT INTO t VALUES ({new}, 0), ({new} + 100000, 0)"), false),
        11 => (format!("DELETE FROM t WHERE id > {ROWS} AND id % {CLIENTS} = {own}"), false),
        12 => (format!("BEGIN; {write}; {read}; SELECT pg_sleep(1) FROM t"), true),
        _ => (format!("BEGIN; {write}; SELECT 1 / (v - v) FROM t"), true),
    };
    if kind == 12 {
        client.simple("SET statement_timeout = '5ms'")?;
    }
    match client.simple(&sql) {
        Ok(_) => ensure!(!fails, "{sql} did not fail"),
        // Conflicts with other sessions are expected.
        Err(ClientError::Db(error)) => {
            let is_expected = fails || ["40P01", "40001", "23505"].contains(&error.code.as_str());
            ensure!(is_expected, "{sql}: {error:?}");
        }
        Err(error) => return Err(error.into()),
    }
    // On a busy machine the short timeout also ends the statement that turns it off.
    loop {
        match client.simple("ROLLBACK; SET statement_timeout = 0") {
            Err(error) if error.code() == Some("57014") => {}
            other => return Ok(other.map(drop)?),
        }
    }
}

fn nothing_is_left(way: Way) -> Result<()> {
    let wanted = std::env::var("CORTEX_LEFTOVER_TRANSACTIONS").ok();
    let transactions: u32 = match wanted {
        Some(number) => number.parse().context("CORTEX_LEFTOVER_TRANSACTIONS is not a number")?,
        None => TRANSACTIONS,
    };
    let database = Database::start_with(SHARDS, way)?;
    let mut client = database.connect()?;
    client.simple("CREATE TABLE t (id int PRIMARY KEY, v int) WITH (shard_by = 'hash(id)')")?;
    client.simple(&format!("INSERT INTO t SELECT g, 0 FROM generate_series(1, {ROWS}) g"))?;
    thread::scope(|scope| {
        let clients: Vec<_> = (0..CLIENTS)
            .map(|own| {
                let database = &database;
                scope.spawn(move || -> Result<()> {
                    let mut client = database.connect()?;
                    for n in 0..transactions / CLIENTS {
                        transact(&mut client, n, own)?;
                        if n % 100 == 99 {
                            // The client disconnects in the middle of a transaction.
                            client.send_query("BEGIN; UPDATE t SET v = 0; SELECT pg_sleep(9)")?;
                            client = database.connect()?;
                        }
                    }
                    Ok(())
                })
            })
            .collect();
        clients.into_iter().try_for_each(|client| client.join().map_err(|_| anyhow!("panic"))?)
    })?;
    let since = Instant::now();
    loop {
        let shards: Vec<OpenWork> = database.shards.iter().map(|it| it.open_work()).collect();
        let remembered: Vec<usize> = database.remote.iter().map(|it| it.n_transactions()).collect();
        let locks = client.simple("SELECT count(*) FROM pg_locks")?.text();
        let is_free = locks[0][0].as_deref() == Some("0");
        let is_over = shards.iter().all(|it| *it == OpenWork::default());
        if is_free && is_over && remembered.iter().all(|n| *n == 0) {
            return Ok(());
        }
        ensure!(
            since.elapsed() < PATIENCE,
            "left behind: {shards:?}, in connections {remembered:?}, locks {locks:?}"
        );
        thread::sleep(Duration::from_millis(50));
    }
}

#[test]
fn nothing_of_a_transaction_is_left_in_a_shard() -> Result<()> {
    nothing_is_left(Way::Embedded)
}

#[test]
fn nothing_of_a_transaction_is_left_in_a_connection() -> Result<()> {
    nothing_is_left(Way::Served)
}

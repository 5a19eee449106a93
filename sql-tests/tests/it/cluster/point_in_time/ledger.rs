//! Transfers between shards, and the rules that a restored moment must satisfy.

use std::{
    collections::BTreeMap,
    sync::atomic::{AtomicBool, Ordering},
    thread,
    time::{Duration, UNIX_EPOCH},
};

use anyhow::{Result, ensure};
use cortex_sql_tests::{Client, client::Target, patience::await_value};

use crate::locks::value;

pub const SCHEMA: &str = "
    CREATE TABLE accounts (id int PRIMARY KEY, balance int) WITH (shard_by = 'hash(id)');
    CREATE TABLE legs (account int REFERENCES accounts, writer int, n int, amount int, serial bigserial,
        PRIMARY KEY (account, writer, n)) WITH (shard_by = 'hash(account)');
    CREATE TABLE changing (id int PRIMARY KEY, v int) WITH (shard_by = 'hash(id)');
    CREATE TABLE rounds (n int) WITH (shard_by = 'reference');
    INSERT INTO accounts SELECT generate_series(0, 299), 0;
    INSERT INTO changing SELECT g, g FROM generate_series(1, 200) g";

/// Times are in microseconds since 1970.
pub struct Transfer {
    /// By the gateway's clock, before COMMIT.
    pub sent: i64,
    /// By the test's clock, after a successful COMMIT.
    pub acknowledged: Option<i64>,
}

pub fn now() -> i64 {
    UNIX_EPOCH.elapsed().map_or(0, |it| it.as_micros() as i64)
}

/// Each writer has its own accounts, and runs one transfer after another.
pub fn write(target: &Target, writer: usize, stop: &AtomicBool) -> Result<Vec<Transfer>> {
    let (mut client, mut transfers) = (Client::connect(target)?, Vec::new());
    while !stop.load(Ordering::Relaxed) {
        thread::sleep(Duration::from_millis(30));
        let n = transfers.len();
        let legs = [(n % 50, -7), (50 + n % 47, 7)].map(|(account, amount)| {
            let account = 100 * writer + account;
            format!(
                "UPDATE accounts SET balance = balance + {amount} WHERE id = {account};
                 INSERT INTO legs VALUES ({account}, {writer}, {n}, {amount});"
            )
        });
        if client.simple(&format!("BEGIN; {}", legs.concat())).is_err() {
            client.simple("ROLLBACK")?;
            continue;
        }
        let sent =
            value(&mut client, "SELECT (extract(epoch FROM clock_timestamp()) * 1000000)::bigint")?
                .parse()?;
        transfers
            .push(Transfer { sent, acknowledged: client.simple("COMMIT").ok().map(|_| now()) });
    }
    Ok(transfers)
}

/// Checks a restore to `moment`, if no clock is more than `skew` ahead. `said` is its output.
/// Returns the number of divided transfers.
pub fn check(
    client: &mut Client,
    writers: &[Vec<Transfer>],
    (moment, skew): (i64, i64),
    said: &str,
) -> Result<usize> {
    for sql in [
        "SELECT count(*) = 300 FROM accounts
         WHERE balance = (SELECT coalesce(sum(amount), 0) FROM legs WHERE account = id)",
        "SELECT sum(v::int) = 20100 FROM changing",
        "SELECT nextval('legs_serial_seq') > (SELECT coalesce(max(serial), 0) FROM legs)",
        "SELECT count(*) = 300 * (SELECT count(*) FROM rounds) FROM rounds, accounts",
        "SELECT count(*) = (SELECT count(*) FROM rounds) FROM pg_tables WHERE tablename ~ '^round_'",
    ] {
        ensure!(value(client, sql)? == "t", "{sql}");
    }
    let mut n_divided = 0;
    for (writer, transfers) in writers.iter().enumerate() {
        let mut legs = BTreeMap::<usize, usize>::new();
        for n in value(client, &format!("SELECT n FROM legs WHERE writer = {writer}"))?
            .split_whitespace()
        {
            *legs.entry(n.parse()?).or_default() += 1;
        }
        for (n, transfer) in transfers.iter().enumerate() {
            let (n_legs, has_effect) = (legs.remove(&n).unwrap_or(0), !legs.is_empty());
            let is_required =
                transfer.acknowledged.is_some_and(|it| it + skew <= moment || has_effect);
            ensure!(
                n_legs == 2 || !is_required,
                "transfer {n} of writer {writer} has {n_legs} legs"
            );
            ensure!(
                n_legs == 0 || transfer.sent < moment,
                "transfer {n} of writer {writer} is too new"
            );
            if n_legs == 1 && transfer.acknowledged.is_some() {
                let listed = format!(
                    "FROM cortex.partial_commits WHERE is_committed AND keys::text LIKE '%, {writer}, {n})%'"
                );
                await_value(client, &format!("SELECT count(*) {listed}"), "1")?;
                let id = value(client, &format!("SELECT transaction_id {listed}"))?;
                ensure!(said.contains(&format!("transaction {id} ")), "{id} is not listed: {said}");
                n_divided += 1;
            }
        }
        ensure!(legs.is_empty(), "unknown transfers: {legs:?}");
    }
    Ok(n_divided)
}

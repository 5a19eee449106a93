//! A subscriber follows a hash table through faults, moves, shard key changes and TRUNCATE.
//!
//! It reads from any gateway, and often confirms nothing. Every reading must give a transaction the
//! same LSN, each change must fit the subscriber's rows, and the tables must be equal in the end.

use std::{cell::Cell, collections::BTreeMap};

use anyhow::{Context, Result, bail};
use async_trait::async_trait;
use bytes::Buf;
use cortex_shard_api::{Datum, ShardId};

use super::{Workload, moves};
use crate::{
    client::{Client, integers},
    cluster::eventually,
    faults, scenario,
    world::{history::violation, process::Layout, random, tasks::sleep},
};

const SETUP: [&str; 4] = [
    "CREATE TABLE streamed (id int PRIMARY KEY, n int, body text)",
    "SELECT create_distributed_table('streamed', 'id', colocate_with => 'none')",
    "CREATE PUBLICATION streamed FOR TABLE streamed",
    "SELECT pg_create_logical_replication_slot('streamed', 'pgoutput')",
];

#[derive(Default)]
struct Writes {
    n_ids: Cell<u64>,
    is_moving: Cell<bool>,
}

impl Writes {
    /// Returns an INSERT of new rows. Some of them make a transaction large enough for a stage.
    fn insert(&self, n_rows: u64) -> String {
        let first = self.n_ids.replace(self.n_ids.get() + n_rows);
        format!(
            "INSERT INTO streamed SELECT id, 0, repeat('x', id % 2 * 1600) \
             FROM generate_series({first}, {}) AS id",
            first + n_rows - 1
        )
    }
}

#[async_trait(?Send)]
impl Workload for Writes {
    fn name(&self) -> &'static str {
        "streamed"
    }

    fn critical_shards(&self) -> &'static [ShardId] {
        &[ShardId::META, ShardId(1), ShardId(2)]
    }

    fn n_clients(&self) -> usize {
        3
    }

    async fn step(&self, client: &mut Client) -> Result<()> {
        let old = self.n_ids.get().saturating_sub(random::within(1..12));
        let sql = match random::within(0..16) {
            0 if !self.is_moving.replace(true) => {
                let moved = moves::move_slots(client, "streamed").await;
                self.is_moving.set(false);
                return moved;
            }
            1 => "TRUNCATE streamed".to_owned(),
            2 => format!("{}; TRUNCATE streamed; {}", self.insert(2), self.insert(4)),
            3 => self.insert(30),
            4 | 5 => format!("DELETE FROM streamed WHERE id = {old}"),
            6 | 7 => {
                let new = self.n_ids.replace(self.n_ids.get() + 1);
                format!("UPDATE streamed SET id = {new} WHERE id = {old}")
            }
            8..12 => format!("UPDATE streamed SET n = n + 1 WHERE id BETWEEN {old} AND {old} + 2"),
            _ => self.insert(1),
        };
        client.run(sql).await?;
        Ok(())
    }

    async fn check(&self, client: &mut Client) -> Result<()> {
        moves::finish(client).await
    }
}

#[derive(Default)]
struct Subscriber {
    /// The column `n` by the key.
    rows: BTreeMap<i64, i64>,
    /// The row messages of each applied transaction, by its end.
    applied: BTreeMap<u64, Vec<Vec<u8>>>,
}

/// Takes the integers at the start of a tuple, and passes its other columns.
fn tuple(message: &mut &[u8]) -> Vec<i64> {
    message.advance(1);
    let values = (0..message.get_u16()).map(|_| {
        let length = if message.get_u8() == b't' { message.get_u32() } else { 0 };
        String::from_utf8_lossy(&message.copy_to_bytes(length as usize)).parse().ok()
    });
    Vec::from_iter(values).into_iter().map_while(|it| it).collect()
}

impl Subscriber {
    fn apply(&mut self, mut message: &[u8]) {
        let kind = message.get_u8();
        message.advance(4);
        if kind == b'T' {
            return self.rows.clear();
        }
        let first = tuple(&mut message);
        if self.rows.remove(&first[0]).is_some() == (kind == b'I') {
            violation(format_args!("streamed: {} of {first:?} does not fit", char::from(kind)));
        }
        if kind != b'D' {
            let new = if message.is_empty() { first } else { tuple(&mut message) };
            self.rows.insert(new[0], new[1]);
        }
    }

    fn commit(&mut self, end: u64, changes: Vec<Vec<u8>>) {
        if self.applied.last_key_value().is_none_or(|(last, _)| *last < end) {
            changes.iter().for_each(|it| self.apply(it));
            self.applied.insert(end, changes);
        } else if self.applied.get(&end) != Some(&changes) {
            violation(format_args!("streamed: another transaction ends at {end:X} this time"));
        }
    }

    async fn read(&mut self) -> Result<()> {
        let mut client = Client::of_any_gateway("subscriber");
        let peek = "SELECT * FROM pg_logical_slot_peek_binary_changes('streamed', NULL, NULL, \
                    'proto_version', '1', 'publication_names', 'streamed')";
        let mut changes = Vec::new();
        for row in client.run(peek).await? {
            let Datum::Bytea(message) = &row[2] else { bail!("unexpected row: {row:?}") };
            match message[0] {
                b'I' | b'U' | b'D' | b'T' => changes.push(message.to_vec()),
                b'C' => self.commit((&message[10..]).get_u64(), std::mem::take(&mut changes)),
                _ => {}
            }
        }
        if random::one_in(2) {
            let n_unconfirmed = random::within(0..3) as usize;
            let end = *self.applied.keys().nth_back(n_unconfirmed).context("too few commits")?;
            let lsn = format!("{:X}/{:X}", end >> 32, end as u32);
            client.run(format!("SELECT pg_replication_slot_advance('streamed', '{lsn}')")).await?;
        }
        Ok(())
    }
}

pub async fn run() -> Result<()> {
    let (mut client, mut subscriber) = (Client::of_any_gateway("setup"), Subscriber::default());
    for statement in SETUP {
        client.run(statement).await?;
    }
    let mut workloads = super::of(Layout::Processes);
    let other = workloads.swap_remove(random::within(0..workloads.len() as u64) as usize);
    scenario::run_workloads(vec![Box::<Writes>::default(), other], async |_| {
        while !faults::is_healed() {
            sleep(random::millis(50..1500)).await;
            // Errors are expected under faults.
            drop(subscriber.read().await);
        }
        Ok(())
    })
    .await?;
    eventually("read the changes", async || subscriber.read().await).await?;
    let mut client = Client::of_any_gateway("check");
    let read = async || Ok(client.run("SELECT id, n FROM streamed").await?);
    let rows = eventually("read the table", read).await?;
    let rows = BTreeMap::from_iter(integers(&rows, 0).into_iter().zip(integers(&rows, 1)));
    if rows != subscriber.rows {
        violation(format_args!("streamed has {rows:?}, its subscriber {:?}", subscriber.rows));
    }
    Ok(())
}

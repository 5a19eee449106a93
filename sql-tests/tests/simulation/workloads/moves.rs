//! Inserts and reads of a distributed table while its slots move between the shards.

use std::cell::Cell;

use anyhow::{Result, ensure};
use async_trait::async_trait;
use cortex_shard_api::{Datum, ShardId};

use super::{Workload, ledger::Ledger};
use crate::{
    client::{Client, integers},
    world::random,
};

#[derive(Default)]
pub struct Moves {
    items: Ledger,
    is_moving: Cell<bool>,
}

/// Returns the moves that are not finished, and whether each waits for the operator.
async fn unfinished(client: &mut Client) -> Result<Vec<(i64, bool)>> {
    let sql = "SELECT move, phase = 'failed' FROM cortex.rebalance_status() \
               WHERE move IS NOT NULL AND phase NOT IN ('done', 'aborted', 'stopped')";
    let rows = client.run(sql).await?;
    let has_failed = rows.iter().map(|row| matches!(row[1], Datum::Bool(true)));
    Ok(integers(&rows, 0).into_iter().zip(has_failed).collect())
}

/// Retries the failed moves. Fails until all moves have ended.
pub async fn finish(client: &mut Client) -> Result<()> {
    let moves = unfinished(client).await?;
    for (id, _) in moves.iter().filter(|(_, has_failed)| *has_failed) {
        client.run(format!("SELECT cortex.retry({id})")).await?;
    }
    ensure!(moves.is_empty(), "moves do not finish: {moves:?}");
    Ok(())
}

pub async fn move_slots(client: &mut Client, table: &str) -> Result<()> {
    let (from, to) = random::pick(&[(1, 2), (2, 1)]);
    let moved = client.run(format!("SELECT cortex.move_slots('{table}', {from}, {to})")).await;
    if moved.is_err() && random::one_in(2) {
        for (id, _) in unfinished(client).await? {
            client.run(format!("SELECT cortex.abort({id})")).await?;
        }
    }
    Ok(())
}

#[async_trait(?Send)]
impl Workload for Moves {
    fn name(&self) -> &'static str {
        "moves"
    }

    fn schema(&self) -> &'static [&'static str] {
        &[
            "CREATE TABLE items (id int PRIMARY KEY, n int, body text)",
            "SELECT create_distributed_table('items', 'id', colocate_with => 'none')",
            "CREATE FUNCTION number_in(body text) RETURNS int IMMUTABLE LANGUAGE plpgsql AS \
             'BEGIN body := ltrim(body); RETURN body; END'",
            "CREATE INDEX ON items (number_in(body))",
            "CREATE TEXT SEARCH CONFIGURATION numbers (COPY = simple)",
            "CREATE INDEX ON items (length(to_tsvector('numbers', body)))",
        ]
    }

    fn critical_shards(&self) -> &'static [ShardId] {
        &[ShardId::META, ShardId::META, ShardId(1), ShardId(2)]
    }

    async fn step(&self, client: &mut Client) -> Result<()> {
        let n_items = self.items.n_writes() as u64;
        if n_items > 2 && random::one_in(3) && !self.is_moving.replace(true) {
            let result = move_slots(client, "items").await;
            self.is_moving.set(false);
            result
        } else if n_items > 0 && random::one_in(3) {
            self.items.read(client, "items", random::within(0..n_items) as i64).await
        } else if n_items > 0 && random::one_in(4) {
            // The log has these rows without their large values.
            client
                .run(format!(
                    "UPDATE items SET n = n + 1 WHERE id = {}",
                    random::within(0..n_items)
                ))
                .await?;
            Ok(())
        } else {
            let insert = |id| {
                format!("INSERT INTO items VALUES ({id}, 0, lpad('{id}', {id} % 2 * 1600 + 9))")
            };
            self.items.write(client, insert).await?;
            Ok(())
        }
    }

    async fn check(&self, client: &mut Client) -> Result<()> {
        self.items.check_table(client, "items").await?;
        finish(client).await?;
        self.items
            .check_table(client, "items WHERE body::int = id AND number_in(body) >= 0")
            .await?;
        self.items.check_table(client, "items WHERE length(to_tsvector('numbers', body)) = 1").await
    }
}

//! Transactions that stay open for a while. Each increments a counter and claims a unique key.
//!
//! No increment is lost, no key is claimed twice, and a transaction commits as a whole.

use std::collections::BTreeSet;

use anyhow::Result;
use async_trait::async_trait;
use cortex_shard_api::ShardId;

use super::{
    Workload,
    ledger::{Ledger, Outcome},
};
use crate::{
    client::{Answer, Client, integers},
    world::{history::violation, random, tasks::sleep},
};

#[derive(Default)]
pub struct Transactions {
    claims: Ledger,
}

/// Runs a transaction up to its COMMIT. Its key is the counter's new value, so two transactions
/// that both see the same value also claim the same key.
async fn prepare(client: &mut Client, id: i64) -> Answer {
    client.run("BEGIN").await?;
    let rows = client.run("UPDATE counters SET n = n + 1 WHERE id = 1 RETURNING n").await?;
    let [key] = integers(&rows, 0)[..] else {
        violation("counters: the row is lost");
        return Ok(rows);
    };
    client.run(format!("INSERT INTO claims VALUES ({id}, {key})")).await
}

#[async_trait(?Send)]
impl Workload for Transactions {
    fn name(&self) -> &'static str {
        "transactions"
    }

    fn schema(&self) -> &'static [&'static str] {
        &[
            "CREATE TABLE counters (id int PRIMARY KEY, n int)",
            "INSERT INTO counters VALUES (1, 0)",
            "CREATE TABLE claims (id int PRIMARY KEY, key int UNIQUE)",
        ]
    }

    fn critical_shards(&self) -> &'static [ShardId] {
        &[ShardId(1)]
    }

    fn n_clients(&self) -> usize {
        3
    }

    async fn step(&self, client: &mut Client) -> Result<()> {
        let id = self.claims.begin();
        if let Err(failure) = prepare(client, id).await {
            self.claims.settle(id, Outcome::Refused);
            client.disconnect();
            return Err(failure.into());
        }
        sleep(random::millis(0..500)).await;
        if random::one_in(8) {
            self.claims.settle(id, Outcome::Refused);
            client.run("ROLLBACK").await?;
        } else {
            self.claims.end(id, &client.run("COMMIT").await);
        }
        Ok(())
    }

    async fn check(&self, client: &mut Client) -> Result<()> {
        let claims = client.run("SELECT id, key, (SELECT n FROM counters) FROM claims").await?;
        self.claims.check("claims", &integers(&claims, 0));
        let (keys, n_claims) = (integers(&claims, 1), claims.len() as i64);
        if keys.iter().copied().collect::<BTreeSet<_>>() != (1..=n_claims).collect() {
            violation(format_args!("claims: the keys have a duplicate or a gap: {keys:?}"));
        }
        if let Some(n) = integers(&claims, 2).into_iter().find(|n| *n != n_claims) {
            violation(format_args!("counters: {n_claims} increments have led to {n}"));
        }
        Ok(())
    }
}

//! Inserts into a table without a primary key. A row ID that is used twice overwrites a row.

use anyhow::Result;
use async_trait::async_trait;
use cortex_shard_api::ShardId;

use futures::future::join3;

use super::{
    Workload,
    administration::{transfer, verify_replicas},
    ledger::Ledger,
};
use crate::{
    client::Client,
    world::{random, tasks::sleep},
};

#[derive(Default)]
pub struct RowIds {
    events: Ledger,
}

impl RowIds {
    /// Lets an insert reserve its row IDs while `verify_replicas` pauses the leader's writes.
    async fn insert_into_paused_leader(&self, client: &mut Client) -> Result<()> {
        let mut locker = Client::of_any_gateway("locker");
        let mut operator = Client::of_any_gateway("operator");
        locker.run("BEGIN").await?;
        locker.run("LOCK TABLE events").await?;
        client.run("BEGIN").await?;
        let id = self.events.begin();
        let insert = client.run(format!("INSERT INTO events VALUES ({id})"));
        let pause = async {
            sleep(random::millis(40..50)).await;
            verify_replicas(&mut operator, ShardId(1)).await
        };
        let unlock = async {
            sleep(random::millis(40..80)).await;
            locker.run("ROLLBACK").await
        };
        join3(insert, pause, unlock).await.0?;
        self.events.end(id, &client.run("COMMIT").await);
        Ok(())
    }
}

#[async_trait(?Send)]
impl Workload for RowIds {
    fn name(&self) -> &'static str {
        "row_ids"
    }

    fn schema(&self) -> &'static [&'static str] {
        &["CREATE TABLE events (id int)"]
    }

    fn critical_shards(&self) -> &'static [ShardId] {
        &[ShardId(1)]
    }

    fn n_clients(&self) -> usize {
        1
    }

    async fn step(&self, client: &mut Client) -> Result<()> {
        let is_first = self.events.n_writes() == 0;
        if !is_first && !random::one_in(6) {
            self.events.write(client, |id| format!("INSERT INTO events VALUES ({id})")).await?;
            return Ok(());
        }
        // A leader reserves row IDs with its first insert.
        if !is_first {
            transfer(client, ShardId(1)).await?;
        }
        self.insert_into_paused_leader(client).await.inspect_err(|_| client.disconnect())
    }

    async fn check(&self, client: &mut Client) -> Result<()> {
        self.events.check_table(client, "events").await
    }
}

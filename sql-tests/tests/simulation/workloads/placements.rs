//! Inserts, updates and deletes of a table while its placement changes.

use std::cell::Cell;

use anyhow::{Result, ensure};
use async_trait::async_trait;
use cortex_shard_api::ShardId;

use super::{Workload, ledger::Ledger};
use crate::{
    client::{Client, integers},
    world::{history::violation, random},
};

/// The rows at the start. The first half can be updated, and the second half deleted.
const N_OLD: i64 = 400;

const PLACEMENTS: &[&str] = &[
    "'hash(tenant)', colocate_with = 'none'",
    "'hash(id)', colocate_with = 'none'",
    "'hash(code)', colocate_with = 'none'",
    "'none'",
    "'reference'",
];

#[derive(Default)]
pub struct Placements {
    inserts: Ledger,
    updates: Ledger,
    deletes: Ledger,
    is_changing: Cell<bool>,
}

#[async_trait(?Send)]
impl Workload for Placements {
    fn name(&self) -> &'static str {
        "placements"
    }

    fn schema(&self) -> &'static [&'static str] {
        &[
            "CREATE TABLE placed (id int PRIMARY KEY, tenant int, code int UNIQUE, body text)",
            "INSERT INTO placed SELECT -g, g % 9, -g FROM generate_series(1, 400) g",
        ]
    }

    fn critical_shards(&self) -> &'static [ShardId] {
        &[ShardId::META, ShardId(1), ShardId(2)]
    }

    fn n_clients(&self) -> usize {
        3
    }

    async fn step(&self, client: &mut Client) -> Result<()> {
        let half = N_OLD / 2;
        if random::one_in(4) && !self.is_changing.replace(true) {
            let sql = format!("ALTER TABLE placed SET (shard_by = {})", random::pick(PLACEMENTS));
            let changed = client.run(sql).await;
            self.is_changing.set(false);
            changed?;
        } else if random::one_in(40) {
            client.run("SELECT cortex.cancel_table_change('placed')").await?;
        } else if random::one_in(3) && self.updates.n_writes() < half {
            // The log has these rows without their large values.
            let update = |n| {
                format!("UPDATE placed SET body = lpad('', {n} % 2 * 1600) WHERE id = -1 - {n}")
            };
            self.updates.write(client, update).await?;
        } else if random::one_in(2) && self.deletes.n_writes() < half {
            self.deletes
                .write(client, |n| format!("DELETE FROM placed WHERE code = {n} - {N_OLD}"))
                .await?;
        } else {
            self.inserts
                .write(client, |n| format!("INSERT INTO placed VALUES ({n}, {n} % 9, {n})"))
                .await?;
        }
        Ok(())
    }

    async fn check(&self, client: &mut Client) -> Result<()> {
        let mut read = async |sql: &str| anyhow::Ok(integers(&client.run(sql).await?, 0));
        let changes =
            read("SELECT 1 FROM cortex.table_changes WHERE table_name = 'placed'").await?;
        ensure!(changes.is_empty(), "a change of the placement does not finish");
        self.inserts.check("inserts", &read("SELECT id FROM placed WHERE id >= 0").await?);
        self.updates
            .check("updates", &read("SELECT -1 - id FROM placed WHERE body IS NOT NULL").await?);
        let old = read(&format!("SELECT id + {N_OLD} FROM placed WHERE id < 0")).await?;
        self.deletes.check("deletes", &Vec::from_iter((0..N_OLD).filter(|it| !old.contains(it))));
        for id in read("SELECT id FROM placed WHERE id % 16 = 0").await? {
            if read(&format!("SELECT id FROM placed WHERE code = {id}")).await? != [id] {
                violation(format_args!("placed: a lookup misses the code {id}"));
            }
        }
        Ok(())
    }
}

//! Migrations that alter a table and then write to both of its shards.
//!
//! Even after a partial commit, all rows are readable and agree with the indexes and constraints.

use std::cell::Cell;

use anyhow::Result;
use async_trait::async_trait;
use cortex_shard_api::ShardId;

use super::Workload;
use crate::{
    client::{Client, integers},
    cluster::DATA_SHARDS,
    scenario,
    world::history::violation,
};

const N_ROWS: usize = 8;

#[derive(Default)]
struct Alterations {
    n_begun: Cell<i64>,
}

pub async fn run() -> Result<()> {
    let mut client = Client::of_any_gateway("setup");
    client.run("CREATE TABLE altered (id int PRIMARY KEY, v int)").await?;
    client.run("SELECT create_distributed_table('altered', 'id', colocate_with => 'none')").await?;
    client.run(format!("INSERT INTO altered SELECT generate_series(1, {N_ROWS}), 0")).await?;
    scenario::run_workloads(vec![Box::<Alterations>::default()], async |_| Ok(())).await
}

async fn migrate(client: &mut Client, n: i64) -> Result<()> {
    client.run("BEGIN").await?;
    client.run("DROP INDEX IF EXISTS by_v").await?;
    client
        .run(format!("ALTER TABLE altered ADD c{n} text, DROP CONSTRAINT IF EXISTS one_v"))
        .await?;
    client.run(format!("UPDATE altered SET v = {n}, c{n} = 'of {n}'")).await?;
    client.run("CREATE INDEX by_v ON altered (v)").await?;
    client.run(format!("ALTER TABLE altered ADD CONSTRAINT one_v CHECK (v = {n})")).await?;
    client.run("COMMIT").await?;
    Ok(())
}

#[async_trait(?Send)]
impl Workload for Alterations {
    fn name(&self) -> &'static str {
        "alterations"
    }

    fn critical_shards(&self) -> &'static [ShardId] {
        &DATA_SHARDS
    }

    fn n_clients(&self) -> usize {
        1
    }

    async fn step(&self, client: &mut Client) -> Result<()> {
        // The next migration would repair the table.
        self.check(client).await?;
        self.n_begun.update(|n| n + 1);
        migrate(client, self.n_begun.get()).await.inspect_err(|_| client.disconnect())
    }

    async fn check(&self, client: &mut Client) -> Result<()> {
        // A schema change waits until an interrupted one is finished.
        client.run("ALTER TABLE altered ALTER v SET DEFAULT 0").await?;
        let whole = "SELECT DISTINCT v FROM altered a WHERE v = 0 OR a::text ~ ('of ' || v)";
        let (values, mut n_found) = (integers(&client.run(whole).await?, 0), 0);
        for value in &values {
            n_found += client.run(format!("SELECT id FROM altered WHERE v = {value}")).await?.len();
        }
        if n_found != N_ROWS {
            violation(format_args!("altered: {n_found} rows have the values {values:?}"));
        }
        let valid = "SELECT 1 FROM pg_constraint WHERE conname = 'one_v' AND convalidated";
        if values.len() > 1 && !client.run(valid).await?.is_empty() {
            violation(format_args!("altered: the values {values:?} violate a valid check"));
        }
        Ok(())
    }
}

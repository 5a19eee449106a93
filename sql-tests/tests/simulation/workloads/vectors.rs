//! Vector searches beside inserts, updates, deletes and shard moves.

use anyhow::{Result, ensure};
use async_trait::async_trait;
use cortex_shard_api::ShardId;

use super::{
    Workload,
    ledger::{Ledger, Outcome},
    moves::Moves,
};
use crate::{
    client::{Client, integers},
    runner::{SEED, use_one_core},
    scenario,
    world::{history::violation, random},
};

const K: usize = 4;

/// Each row lies on a line at its ID. New rows count up from 0, and deletes count down from -1.
#[derive(Default)]
struct Vectors {
    inserts: Ledger,
    deletes: Ledger,
}

/// The table is not in the common setup, because lists need thousands of rows.
pub async fn run() -> Result<()> {
    use_one_core()?;
    let (method, n_rows) = [("ivfflat", 4_600), ("hnsw", 400)][SEED.get() as usize % 2];
    let mut client = Client::of_any_gateway("setup");
    client.run("CREATE TABLE points (id int PRIMARY KEY, n int, e vector(2))").await?;
    client.run("SELECT create_distributed_table('points', 'id', colocate_with => 'items')").await?;
    // A simulated commit may take a log entry for each row.
    for n in (0..n_rows).step_by(200) {
        let ids = format!("generate_series({n} + 1, {n} + 200) g");
        client.run(format!("INSERT INTO points SELECT -g, 0, ARRAY[-g, 1] FROM {ids}")).await?;
    }
    client.run(format!("CREATE INDEX ON points USING {method} (e vector_l2_ops)")).await?;
    let workloads: Vec<Box<dyn Workload>> =
        vec![Box::<Vectors>::default(), Box::<Moves>::default()];
    scenario::run_workloads(workloads, async |_| Ok(())).await
}

impl Vectors {
    /// Searches at the row of an insert or delete.
    async fn search(&self, client: &mut Client, id: i64) -> Result<()> {
        let outcome = if id < 0 { self.deletes.outcome(-id - 1) } else { self.inserts.outcome(id) };
        let filter =
            random::pick(&["", "WHERE n >= 0", "JOIN rates ON rates.id = 1 WHERE rate >= 0"]);
        let lock = random::pick(&["", "", "FOR KEY SHARE OF points"]);
        let sql = format!(
            "SELECT points.id FROM points {filter} ORDER BY e <-> '[{id},1]' LIMIT {K} {lock}"
        );
        client.run("SET cortex.vector_exact_below = 0").await?;
        let found = integers(&client.run(sql).await?, 0);
        let is_whole = std::collections::BTreeSet::from_iter(&found).len() == K
            && found.is_sorted_by_key(|it| it.abs_diff(id));
        let exists = (outcome == Outcome::Committed) == (id >= 0);
        if !is_whole || outcome != Outcome::Unknown && found.contains(&id) != exists {
            violation(format_args!("points: a search at {id} ({outcome:?}) has found {found:?}"));
        }
        Ok(())
    }
}

#[async_trait(?Send)]
impl Workload for Vectors {
    fn name(&self) -> &'static str {
        "vectors"
    }

    fn critical_shards(&self) -> &'static [ShardId] {
        &[ShardId(1), ShardId(2)]
    }

    async fn step(&self, client: &mut Client) -> Result<()> {
        let id = if random::one_in(3) {
            let delete = |n| format!("DELETE FROM points WHERE id = -{n} - 1");
            -self.deletes.write(client, delete).await? - 1
        } else {
            let insert = |id| format!("INSERT INTO points VALUES ({id}, 0, '[{id},1]')");
            self.inserts.write(client, insert).await?
        };
        client.run(format!("UPDATE points SET n = n + 1 WHERE id = {id} - 1")).await?;
        self.search(client, id).await?;
        self.search(client, if id < 0 { -1 } else { id / 2 }).await
    }

    async fn check(&self, client: &mut Client) -> Result<()> {
        let sql = "SELECT 1 FROM cortex.indexes WHERE table_name = 'points' AND state <> 'ready'";
        ensure!(client.run(sql).await?.is_empty(), "the index is not ready");
        for id in -self.deletes.n_writes()..self.inserts.n_writes() {
            self.search(client, id).await?;
        }
        Ok(())
    }
}

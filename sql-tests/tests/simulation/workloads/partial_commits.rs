//! Transactions that write both shards.
//!
//! `cortex.partial_commits` lists exactly the missing rows of the divided ones, and the shards
//! delete all participant records.

use std::{cell::RefCell, collections::BTreeSet};

use anyhow::{Context, Result, ensure};
use async_trait::async_trait;
use cortex_shard_api::{ShardId, TxnId, client::ShardClient};
use futures::channel::oneshot;

use super::{Workload, ledger::Ledger};
use crate::{
    client::{Client, integers},
    cluster::DATA_SHARDS,
    scripts::leader_of,
    world::{history::violation, random, tasks},
};

/// Rows of each transaction: enough for both shards to get some.
const N_ROWS: i64 = 8;

#[derive(Default)]
pub struct PartialCommits {
    batches: Ledger,
    /// True if a promotion may lose acknowledged commits.
    is_lossy: bool,
    /// The batches that failed with CX001.
    reported: RefCell<Vec<i64>>,
}

impl PartialCommits {
    pub fn without_raft() -> PartialCommits {
        PartialCommits { is_lossy: true, ..PartialCommits::default() }
    }
}

fn ids(batch: i64) -> std::ops::Range<i64> {
    batch * N_ROWS..(batch + 1) * N_ROWS
}

async fn check_no_records(shard: ShardId) -> Result<()> {
    let (leader, (reply, records)) = (leader_of(shard)?, oneshot::channel());
    let replica = leader.replica(shard).context("the leader has no replica")?;
    tasks::spawn_in(leader, async move { drop(reply.send(replica.list_records(TxnId(0)).await)) });
    ensure!(records.await??.is_empty(), "shard {shard} keeps participant records");
    Ok(())
}

#[async_trait(?Send)]
impl Workload for PartialCommits {
    fn name(&self) -> &'static str {
        "batches"
    }

    fn schema(&self) -> &'static [&'static str] {
        &[
            "CREATE TABLE batches (id int PRIMARY KEY)",
            "SELECT create_distributed_table('batches', 'id', colocate_with => 'none')",
        ]
    }

    fn critical_shards(&self) -> &'static [ShardId] {
        &DATA_SHARDS
    }

    async fn step(&self, client: &mut Client) -> Result<()> {
        let batch = self.batches.begin();
        let rows: Vec<_> = ids(batch).map(|id| format!("({id})")).collect();
        // With a notification the shards commit one after the other.
        let notify = random::pick(&["", " RETURNING pg_notify('batches', '')"]);
        match client.run(format!("INSERT INTO batches VALUES {}{notify}", rows.join(", "))).await {
            _ if self.is_lossy => {}
            Err(failure) if failure.code == "CX001" => self.reported.borrow_mut().push(batch),
            answer => self.batches.end(batch, &answer),
        }
        Ok(())
    }

    async fn check(&self, client: &mut Client) -> Result<()> {
        if self.batches.n_writes() > 0 {
            for shard in DATA_SHARDS {
                check_no_records(shard).await?;
            }
        }
        let stored = BTreeSet::from_iter(integers(&client.run("TABLE batches").await?, 0));
        let begun: BTreeSet<_> = stored.iter().map(|id| id / N_ROWS).collect();
        let missing: Vec<_> =
            begun.iter().flat_map(|it| ids(*it)).filter(|id| !stored.contains(id)).collect();
        let divided: BTreeSet<_> = missing.iter().map(|id| id / N_ROWS).collect();
        self.batches.check("batches", &Vec::from_iter(&begun - &divided));
        self.batches.check("parts of batches", &Vec::from_iter(begun));
        if let Some(batch) = self.reported.borrow().iter().find(|it| !divided.contains(it)) {
            violation(format_args!("batch {batch} got CX001, but is not divided"));
        }
        let listed = "SELECT btrim(key, '(id)=')::int \
                      FROM cortex.partial_commits, unnest(keys) key \
                      WHERE table_name = 'batches' AND NOT is_committed ORDER BY 1";
        let listed = integers(&client.run(listed).await?, 0);
        ensure!(listed == missing, "rows {missing:?} are missing, but {listed:?} are listed");
        Ok(())
    }
}

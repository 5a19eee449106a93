//! A subscription copies and follows two hash tables through faults, moves and restarts of its worker.
//!
//! Updates move rows between shards and omit a value. The second table has no key here, so that a
//! repeated insert shows. Once all changes are confirmed, the tables must equal the publisher's.

use std::cell::Cell;

use anyhow::{Result, ensure};
use async_trait::async_trait;
use cortex_shard_api::ShardId;

use super::{Workload, moves};
use crate::{
    client::{Client, integers},
    scenario,
    world::{
        history::violation,
        publisher::{self, Change, Rows, TABLES},
        random,
    },
};

const SETUP: [&str; 3] = [
    "CREATE TABLE subscribed (id int PRIMARY KEY, tenant int, n int, kept int) \
     WITH (shard_by = 'hash(tenant)', colocate_with = 'none')",
    "CREATE TABLE subscribed_log (id int, tenant int, n int, kept int) \
     WITH (shard_by = 'hash(tenant)', colocate_with = 'subscribed')",
    "CREATE SUBSCRIPTION s CONNECTION 'host=publisher' PUBLICATION p WITH (enabled = false)",
];

const ENABLE: &str = "ALTER SUBSCRIPTION s ENABLE";

#[derive(Default)]
struct Subscription {
    n_ids: Cell<u64>,
    is_moving: Cell<bool>,
}

impl Subscription {
    fn change(&self, rows: &Rows) -> Change {
        let (id, tenant) = (self.n_ids.replace(self.n_ids.get() + 1), random::within(0..8));
        let old = rows[0].values().nth_back(random::within(0..10) as usize);
        let update = |old_id, new| Change::Update { old_id, new };
        match (random::within(0..100), old) {
            (0, _) => Change::Truncate,
            (1..10, Some(old)) => Change::Delete(old[0]),
            (10..20, Some(&[old, _, n, kept])) => update(old, [id, tenant, n + 1, kept]),
            (20..40, Some(&[old, _, n, kept])) => update(old, [old, tenant, n + 1, kept]),
            (40..55, Some(&[old, tenant, n, kept])) => update(old, [old, tenant, n + 1, kept]),
            (kind, _) => Change::Insert(usize::from(kind >= 80), [id, tenant, 0, id]),
        }
    }

    fn publish(&self, n_changes: u64) {
        publisher::commit(n_changes, |rows| self.change(rows));
    }
}

#[async_trait(?Send)]
impl Workload for Subscription {
    fn name(&self) -> &'static str {
        "subscription"
    }

    fn critical_shards(&self) -> &'static [ShardId] {
        &[ShardId::META, ShardId(1), ShardId(2)]
    }

    fn n_clients(&self) -> usize {
        3
    }

    async fn step(&self, client: &mut Client) -> Result<()> {
        self.publish(random::within(1..8));
        match random::within(0..16) {
            0 if !self.is_moving.replace(true) => {
                let moved = moves::move_slots(client, TABLES[0]).await;
                self.is_moving.set(false);
                moved
            }
            // This replaces the worker, and ends its pause after an error.
            1 | 2 => client.run(ENABLE).await.map(drop).map_err(Into::into),
            _ => Ok(()),
        }
    }

    async fn check(&self, client: &mut Client) -> Result<()> {
        moves::finish(client).await?;
        if !publisher::is_confirmed() {
            let problems = client.run("SELECT message FROM cortex.problems").await?;
            ensure!(publisher::is_confirmed(), "changes are not confirmed: {problems:?}");
        }
        for (table, expected) in TABLES.iter().zip(publisher::rows()) {
            let rows = client.run(format!("SELECT * FROM {table} ORDER BY id")).await?;
            let columns = [0, 1, 2, 3].map(|at| integers(&rows, at));
            let found = (0..rows.len()).map(|at| columns.each_ref().map(|it| it[at] as u64));
            let (found, expected) = (Vec::from_iter(found), Vec::from_iter(expected.into_values()));
            if found != expected {
                violation(format_args!("{table} has {found:?}, its publisher {expected:?}"));
            }
        }
        Ok(())
    }
}

pub async fn run() -> Result<()> {
    let (mut client, workload) = (Client::of_any_gateway("setup"), Box::<Subscription>::default());
    workload.publish(40);
    for statement in SETUP {
        client.run(statement).await?;
    }
    // The initial copy then meets the first faults.
    let enable = async |_: &[&str]| {
        crate::world::tasks::sleep(random::millis(0..2000)).await;
        crate::cluster::eventually("enable", async || Ok(client.run(ENABLE).await.map(drop)?)).await
    };
    scenario::run_workloads(vec![workload], enable).await
}

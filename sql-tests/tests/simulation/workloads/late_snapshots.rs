//! REPEATABLE READ transactions that reach further shards late, beside small and bulk updates.
//!
//! Each sees all commits that were acknowledged before its first statement, and none that began
//! after it. All copies of a reference table show it the same rows.

use std::cell::Cell;

use anyhow::Result;
use async_trait::async_trait;
use cortex_shard_api::ShardId;

use super::Workload;
use crate::{
    client::{Client, integers},
    world::{history::violation, random, tasks::sleep},
};

/// Counter 0 is the row of the reference table.
const N_COUNTERS: usize = 7;

#[derive(Default)]
pub struct LateSnapshots {
    n_begun: Cell<[i64; N_COUNTERS]>,
    n_acknowledged: Cell<[i64; N_COUNTERS]>,
}

fn add(counts: &Cell<[i64; N_COUNTERS]>, counters: &[usize]) {
    let mut all = counts.get();
    counters.iter().for_each(|it| all[*it] += 1);
    counts.set(all);
}

fn any_counter() -> usize {
    random::within(0..N_COUNTERS as u64) as usize
}

fn read(counter: usize) -> String {
    match counter {
        0 if random::one_in(2) => "SELECT n FROM shared_counter WHERE id = 0".to_owned(),
        0 => "SELECT max(s.n) FROM shared_counter s, tenant_counters".to_owned(),
        _ => format!("SELECT n FROM tenant_counters WHERE id = {counter}"),
    }
}

impl LateSnapshots {
    async fn write(&self, client: &mut Client) -> Result<()> {
        let (counters, sql) = match any_counter() {
            0 => (vec![0], "UPDATE shared_counter SET n = n + 1".to_owned()),
            1 => (
                Vec::from_iter(1..N_COUNTERS),
                "SET LOCAL cortex.row_executor = off; UPDATE tenant_counters SET n = n + 1"
                    .to_owned(),
            ),
            id => (vec![id], format!("UPDATE tenant_counters SET n = n + 1 WHERE id = {id}")),
        };
        add(&self.n_begun, &counters);
        client.run(sql).await?;
        add(&self.n_acknowledged, &counters);
        Ok(())
    }

    async fn read(&self, client: &mut Client) -> Result<()> {
        client.run("BEGIN ISOLATION LEVEL REPEATABLE READ").await?;
        let (mut lowest, mut highest) = (self.n_acknowledged.get(), None);
        for _ in 0..5 {
            let counter = any_counter();
            let seen = integers(&client.run(read(counter)).await?, 0);
            let highest = highest.get_or_insert(self.n_begun.get());
            let allowed = lowest[counter]..=highest[counter];
            match seen[..] {
                [seen] if allowed.contains(&seen) => {
                    (lowest[counter], highest[counter]) = (seen, seen)
                }
                _ => violation(format_args!("counter {counter} is {seen:?}, outside {allowed:?}")),
            }
            sleep(random::millis(0..if random::one_in(10) { 5000 } else { 100 })).await;
        }
        Ok(())
    }
}

#[async_trait(?Send)]
impl Workload for LateSnapshots {
    fn name(&self) -> &'static str {
        "late snapshots"
    }

    fn schema(&self) -> &'static [&'static str] {
        &[
            "CREATE TABLE shared_counter (id int PRIMARY KEY, n int) WITH (shard_by = 'reference')",
            "INSERT INTO shared_counter VALUES (0, 0)",
            "CREATE TABLE tenant_counters (id int PRIMARY KEY, n int) WITH (shard_by = 'hash(id)')",
            "INSERT INTO tenant_counters SELECT id, 0 FROM generate_series(1, 6) AS id",
        ]
    }

    fn critical_shards(&self) -> &'static [ShardId] {
        &[ShardId(1), ShardId(2)]
    }

    fn n_clients(&self) -> usize {
        4
    }

    async fn step(&self, client: &mut Client) -> Result<()> {
        if !random::one_in(5) {
            return self.write(client).await;
        }
        self.check(client).await
    }

    async fn check(&self, client: &mut Client) -> Result<()> {
        let result = self.read(client).await;
        if client.run("ROLLBACK").await.is_err() {
            client.disconnect();
        }
        result
    }
}

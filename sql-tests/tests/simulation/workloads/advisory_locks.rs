//! Sessions on both gateways compete for one advisory lock. It never has two holders.

use std::{cell::RefCell, ops::Range, time::Duration};

use anyhow::{Result, ensure};
use async_trait::async_trait;
use cortex_shard_api::ShardId;

use super::Workload;
use crate::{
    client::{Client, is_true},
    faults,
    world::{clock, history::violation, random, tasks::sleep},
};

#[derive(Default)]
pub struct AdvisoryLocks {
    /// For each grant, the time from its answer to the start of the holder's last successful
    /// statement. A session that loses its lock must not run another statement.
    holds: RefCell<Vec<Range<Duration>>>,
}

impl AdvisoryLocks {
    async fn hold(&self, client: &mut Client) -> Result<()> {
        if !is_true(&client.call("pg_try_advisory_lock(7)", "bool").await?) {
            return Ok(());
        }
        let (granted, hold) = (clock::now(), self.holds.borrow().len());
        self.holds.borrow_mut().push(granted..granted);
        let release_at = granted + random::millis(random::pick(&[100..1000, 1000..15000]));
        while clock::now() < release_at && !faults::is_healed() {
            sleep(random::millis(50..500)).await;
            let sent = clock::now();
            client.run("SELECT 1").await?;
            self.confirm(hold, sent);
        }
        if !random::one_in(4) {
            client.call("pg_advisory_unlock(7)", "bool").await?;
        }
        Ok(())
    }

    fn confirm(&self, hold: usize, time: Duration) {
        let mut holds = self.holds.borrow_mut();
        holds[hold].end = time;
        let ours = &holds[hold];
        let overlaps = |other: &&Range<Duration>| {
            *other != ours && !other.is_empty() && other.start < ours.end && ours.start < other.end
        };
        if let Some(other) = holds.iter().find(overlaps) {
            violation(format_args!("the advisory lock had two holders: {other:?} and {ours:?}"));
        }
    }
}

#[async_trait(?Send)]
impl Workload for AdvisoryLocks {
    fn name(&self) -> &'static str {
        "locks"
    }

    fn critical_shards(&self) -> &'static [ShardId] {
        &[ShardId::META]
    }

    /// A new meta leader grants no lock for the 10 seconds of a lease.
    fn duration(&self) -> Duration {
        Duration::from_secs(if random::one_in(2) { 20 } else { 8 })
    }

    async fn step(&self, client: &mut Client) -> Result<()> {
        let result = self.hold(client).await;
        // The end of the session releases the lock if the statement has not.
        *client = Client::of_any_gateway("locks");
        result
    }

    async fn check(&self, client: &mut Client) -> Result<()> {
        let answer = client.call("pg_try_advisory_lock(7)", "bool").await;
        client.disconnect();
        ensure!(is_true(&answer?), "the advisory lock is not free");
        Ok(())
    }
}

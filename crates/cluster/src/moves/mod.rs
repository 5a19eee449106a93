//! Moves rows between shards while both shards keep serving.
//!
//! This file is the coordinator: the gateway that holds the lock runs moves one at a time, and
//! resumes those that another gateway abandoned. `machine` is the state machine, `driver` executes
//! its commands, and `record` stores them. `subject` applies a move to a catalog, and `plan`
//! chooses moves.
//!
//! The SQL functions are in `cortex_session::administration`, and the shard side is in
//! `shard_node::moves`.

pub mod record;

pub mod machine;

pub mod subject;

pub mod copies;

mod lost;

pub mod driver;

pub mod plan;

use std::{
    sync::{Arc, Weak},
    time::Duration,
};

use cortex_errors::{PgError, SqlState};
use cortex_shard_api::{ShardId, cluster::ClusterLock, ids::MoveId};
use tokio::sync::Notify;

use self::{
    driver::{Driver, Stopped, Timing},
    record::{Record, Records},
};
use crate::{ClusterGuard, catalog::CatalogStore};

/// Timeout of one wait for the lock, after which the task checks whether the gateway still exists.
const LOCK_WAIT: Duration = Duration::from_secs(5);

/// Interval between checks for moves that other gateways have added.
const IDLE_WAIT: Duration = Duration::from_secs(1);

/// A gateway's handle to the shard moves.
#[derive(Debug)]
pub struct Moves {
    pub store: Arc<CatalogStore>,
    pub records: Records,
    timing: Timing,
    /// Signals that there may be work.
    wake: Notify,
}

impl Moves {
    /// Starts a task that competes to be the coordinator, until the handle is dropped.
    pub fn start(store: Arc<CatalogStore>, timing: Timing) -> Arc<Moves> {
        let moves = Moves::passive(store, timing);
        tokio::spawn(coordinate(Arc::downgrade(&moves)));
        moves
    }

    /// Creates a handle that never coordinates.
    #[doc(hidden)]
    pub fn passive(store: Arc<CatalogStore>, timing: Timing) -> Arc<Moves> {
        let records = Records(store.meta().clone());
        Arc::new(Moves { store, records, timing, wake: Notify::new() })
    }

    /// Wakes the coordinator after a move or a user request was written.
    pub fn wake(&self) {
        self.wake.notify_one();
    }

    /// Gives a shard copies of all reference tables.
    pub async fn add_copies(&self, shard: ShardId) -> Result<(), PgError> {
        copies::add(&self.store, shard, self.timing).await.map_err(failed)
    }

    /// Removes a shard's copies of reference tables from the placements.
    pub async fn drop_copies(&self, shard: ShardId) -> Result<(), PgError> {
        copies::remove(&self.store, shard, self.timing).await.map_err(failed)
    }

    /// Removes the copies of reference tables from drained shards that hold nothing else.
    async fn finish_drains(&self) -> Result<(), PgError> {
        let catalog = self.store.current();
        let members = self.store.cluster().members();
        for member in members.shards().filter(|member| member.is_draining) {
            let shard = ShardId(member.id);
            if copies::held_by(&catalog, shard).is_none() {
                self.drop_copies(shard).await?;
            }
        }
        Ok(())
    }

    /// Advances one move. Returns false if there is none.
    async fn step(&self, guard: &Arc<ClusterGuard>, last: &mut MoveId) -> Result<bool, PgError> {
        let records = self.records.all().await?;
        let wishes = self.records.wishes().await?;
        let wants = |record: &&Record| {
            let goes_on = record.is_open() && record.failed.is_none();
            // Requests for moves that have ended are consumed without effect.
            goes_on || !record.fenced.is_empty() || wishes.contains(&record.id)
        };
        let wanting: Vec<&Record> = records.iter().filter(wants).collect();
        // Round robin, so that a failing move does not block the others.
        let next = wanting.iter().find(|record| record.id > *last).or(wanting.first());
        let Some(record) = next.map(|record| (*record).clone()) else {
            self.finish_drains().await?;
            return Ok(false);
        };
        *last = record.id;
        let (store, records) = (self.store.clone(), self.records.clone());
        let driver = Driver::new(store, records, self.timing, guard.clone(), record);
        Ok(driver.run().await != Stopped::LostLock)
    }
}

fn failed(failure: machine::Failure) -> PgError {
    PgError::new(SqlState::OBJECT_NOT_IN_PREREQUISITE_STATE, failure.message)
}

/// Waits for the coordinator lock, and runs moves while it holds the lock.
async fn coordinate(moves: Weak<Moves>) {
    let mut last = MoveId(0);
    loop {
        let Some(this) = moves.upgrade() else { return };
        let cluster = this.store.cluster().clone();
        let pause = this.timing.pause;
        drop(this);
        if cluster.is_standby() {
            // A standby gateway reaches followers, which accept no writes.
            tokio::time::sleep(IDLE_WAIT).await;
            continue;
        }
        let guard = match cluster.lock(ClusterLock::Moves, LOCK_WAIT).await {
            Ok(Some(guard)) => Arc::new(guard),
            Ok(None) => continue,
            Err(error) => {
                tracing::debug!(%error, "could not acquire the shard move lock");
                tokio::time::sleep(pause).await;
                continue;
            }
        };
        loop {
            let Some(this) = moves.upgrade() else { return };
            match this.step(&guard, &mut last).await {
                Ok(true) => {}
                Ok(false) => {
                    // Holding a strong reference while waiting would keep the gateway alive
                    // forever.
                    let idle = tokio::time::timeout(IDLE_WAIT, this.wake.notified());
                    let _ = idle.await;
                }
                Err(error) => {
                    tracing::debug!(%error, "could not read the shard moves");
                    tokio::time::sleep(pause).await;
                }
            }
            if !matches!(guard.is_held().await, Ok(true)) {
                break;
            }
        }
    }
}

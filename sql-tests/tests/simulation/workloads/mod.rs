//! Workloads: what clients do, what they record of the answers, and the invariants that follow.

pub mod administration;
mod advisory_locks;
pub mod alterations;
pub mod bookings;
pub mod change_stream;
pub mod constraints;
pub mod delegation;
pub mod late_snapshots;
mod ledger;
pub mod log_consumer;
pub mod membership;
pub mod migrations;
mod moves;
pub mod partial_commits;
pub mod placements;
mod references;
mod row_ids;
mod schema_changes;
pub mod sequences;
pub mod subscription;
pub mod sync;
mod transactions;
pub mod vectors;

use std::time::Duration;

use anyhow::Result;
use async_trait::async_trait;
use cortex_shard_api::ShardId;

use crate::{client::Client, world::process::Layout};

/// A workload reports a broken invariant with `history::violation`. An `Err` is only a statement
/// that has failed.
#[async_trait(?Send)]
pub trait Workload {
    fn name(&self) -> &'static str;

    /// Returns the statements that create the workload's objects.
    fn schema(&self) -> &'static [&'static str] {
        &[]
    }

    /// Returns the shards whose commits the faults should hit.
    fn critical_shards(&self) -> &'static [ShardId];

    fn n_clients(&self) -> usize {
        2
    }

    /// Returns how long the workload must run to meet several faults.
    fn duration(&self) -> Duration {
        Duration::from_secs(8)
    }

    /// Runs one operation.
    async fn step(&self, client: &mut Client) -> Result<()>;

    /// Compares the healed cluster with the recorded answers. It is called again after an `Err`.
    async fn check(&self, client: &mut Client) -> Result<()>;
}

pub fn of(layout: Layout) -> Vec<Box<dyn Workload>> {
    let mut all: Vec<Box<dyn Workload>> = vec![
        Box::new(administration::Administration),
        Box::<advisory_locks::AdvisoryLocks>::default(),
        Box::new(constraints::Constraints),
        Box::<delegation::Delegation>::default(),
        Box::<late_snapshots::LateSnapshots>::default(),
        Box::new(membership::Membership),
        Box::<migrations::Migrations>::default(),
        Box::<moves::Moves>::default(),
        Box::<partial_commits::PartialCommits>::default(),
        Box::<placements::Placements>::default(),
        Box::<references::References>::default(),
        Box::<row_ids::RowIds>::default(),
        Box::<schema_changes::SchemaChanges>::default(),
        Box::<sequences::Sequences>::default(),
        Box::<transactions::Transactions>::default(),
    ];
    // Nodes place their replicas by a plan.
    all.retain(|it| layout == Layout::Processes || it.name() != membership::NAME);
    all
}

//! The engine of a shard: its log, state, transactions and query execution.
//!
//! The gateway uses only `Shard`, through `cortex_shard_api::client::ShardClient`. Modules are
//! listed in reading order.

/// The facade: requests in, answers out.
mod shard;

/// What all its parts share.
mod core;

/// Opening a shard: its files and formats, replay.
mod recovery;

/// Up to where the state has everything.
mod checkpoint;

/// From entries of the log to the state.
mod apply;

/// What entries change of what is known in memory.
mod effects;

/// Which opening wrote which part of the log.
mod openings;

/// Reads on one snapshot: by key, by range, by index.
mod scan;

/// Runs fragments of distributed plans.
pub mod exec;

/// Rows that are there until a certain time.
mod expiry;

/// Writes, with everything that rows must satisfy.
mod write;

/// Indexes that a shard makes by itself from its rows.
mod index;

/// Copies of tables as columns, for whole scans.
mod columns;

/// Transactions: locks, write sets, snapshots, and the sequencer.
mod txn;

/// Which versions of tables and shard maps are served.
mod fences;

/// Sequences and hidden row ids.
mod sequences;

/// Several copies of the shard, of which one leads.
mod replica;

/// Moves: rows that go to another shard, or come from one.
mod moves;

/// Whether there is room for what is to be written.
mod space;

/// Work behind the scenes: checkpoints, deletion of what is dropped or moved away.
mod maintenance;

/// What a shard does, as bytes.
mod entry;

/// The shard log: segments, group commit, recovery.
pub mod log;

/// The state that the log adds up to.
mod storage;

/// Exact counts by storage id.
mod stats;

/// Samples of tables for the planner.
mod statistics;

/// Shards without threads, for deterministic simulations.
pub mod simulation;

/// Reference tables: copies follow the log of the shard with the primary copy.
mod reference_copies;

#[cfg(test)]
mod tests;

use std::time::{SystemTime, UNIX_EPOCH};

pub use crate::reference_copies::follow::Follower;
pub use columns::ColumnConfig;
pub use expiry::sweeper::Sweeper;
pub use recovery::{FORMAT_VERSION, OpenError, OpenReport, ShardConfig, StorageKind};
pub use replica::{
    follow::Replication,
    install::{
        NextPage, PARTS, copy_shard, put_in_place, release_shard, replace_shard, restore_shard,
    },
};
pub use shard::{OpenWork, Shard};
pub use simulation::blocking;

/// Microseconds since 1970-01-01 UTC.
fn now_micros() -> i64 {
    let elapsed = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    i64::try_from(elapsed.as_micros()).unwrap_or(i64::MAX)
}

//! The engine of a shard: its log, state, transactions and query execution.
//!
//! The gateway uses only `Shard`, through `cortex_shard_api::client::ShardClient`. Modules are
//! listed in reading order.

/// The facade that serves requests.
mod shard;

/// Data shared by all parts of a shard.
mod core;

/// Opening a shard: its files and formats, replay.
mod recovery;

/// Checkpoints of the state.
mod checkpoint;

/// Applies log entries to the state.
mod apply;

/// Effects of entries on in-memory metadata.
mod effects;

/// The queue of NOTIFY.
mod notifications;

/// Which leader incarnation wrote which part of the log.
mod incarnations;

/// Reads on one snapshot: by key, by range, by index.
mod scan;

/// Runs fragments of distributed plans.
pub mod exec;

/// Row expiry (TTL).
mod expiry;

/// Writes and constraints.
mod write;

/// Unlogged indexes that a shard builds from its rows.
mod index;

/// The column cache, for full scans.
mod columns;

/// Transactions: locks, write sets, snapshots, and the sequencer.
mod txn;

/// Which versions of tables and shard maps are served.
mod fences;

/// Sequences and hidden row ids.
mod sequences;

/// Replicas of the shard, of which one leads.
mod replica;

/// Moves: rows that go to another shard, or come from one.
mod moves;

/// The disk space guard.
mod space;

/// Background work: checkpoints, and deleting dropped or moved data.
mod maintenance;

/// The encoding of log entries.
mod entry;

/// The shard log: segments, group commit, recovery.
pub mod log;

/// The state that results from applying the log.
mod storage;

/// Exact counts by storage id.
mod stats;

mod usage;

/// Samples of tables for the planner.
mod statistics;

/// Shards without threads, for deterministic simulations.
pub mod simulation;

mod blocking;
/// Reference tables: copies follow the log of the shard with the primary copy.
mod reference_copies;
mod sequence_keys;

#[cfg(test)]
mod tests;

use std::time::{SystemTime, UNIX_EPOCH};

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

pub use crate::{blocking::blocking, reference_copies::follow::Follower};

/// Microseconds since 1970-01-01 UTC.
fn now_micros() -> i64 {
    let elapsed = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    i64::try_from(elapsed.as_micros()).unwrap_or(i64::MAX)
}

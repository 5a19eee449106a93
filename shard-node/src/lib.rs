//! The engine of a shard: its log, state, transactions and query execution.
//!
//! The gateway uses only `Shard`, through `cortex_shard_api::client::ShardClient`. Modules are
//! listed in reading order.
//!
//! # Subsystems
//!
//! - **GIN indexes**: the terms of a value and of a condition; the intersection of their entries;
//!   conditions that need no recheck.
//!   - `crates/functions/kernels/src/terms/`
//!   - `planner/queries/src/route/terms.rs`
//!   - `planner/queries/src/rules/exact_search.rs`
//!   - `shard-node/src/scan/terms/`
//! - **BM25 indexes**: global statistics, cached postings and block skipping (docs/adr/0027).
//!   - `planner/queries/src/bind/bm25.rs`
//!   - `crates/session/src/session/corpus.rs`
//!   - `shard-node/src/index/bm25/`
//! - **LSM trees**: flushes, compactions and manifests, on threads that all shards share
//!   (docs/adr/0032).
//!   - `shard-node/src/storage/tree/`
//! - **Page cache**: reads of the LSM tree's memtables and files, with decoded blocks in one cache
//!   per process (docs/adr/0020).
//!   - `shard-node/src/storage/sources/`
//! - **Memory budget**: caches use free memory; memtables and write sets share limits
//!   (docs/adr/0034).
//!   - `shard-node/src/budget.rs`
//!   - `crates/limits/src/{budget,process}.rs`
//! - **Column cache**: Arrow copies of tables that are scanned, brought up to date between scans or
//!   by the next one (docs/adr/0017).
//!   - `shard-node/src/columns/`
//! - **Vector indexes**: each shard builds them from its rows and follows the sequencer; searches
//!   also read the rows that are not yet indexed (docs/adr/0011).
//!   - `shard-node/src/index/vector/`
//! - **TTL**: expired rows are invisible, block no writer, and are deleted in the background.
//!   - `shard-node/src/expiry/`
//!   - `shard-node/src/write/expired.rs`
//!   - `crates/cluster/src/catalog/expiring.rs`
//! - **Disk space**: new rows are rejected before a volume is full; space reclamation
//!   (docs/operations.md).
//!   - `shard-node/src/{space,volume,maintenance}.rs`
//! - **Damage**: the scrub, the repair of files and replicas, and `cortexdb check` (docs/adr/0035).
//!   - `shard-node/src/{scrub,salvage}.rs`
//!   - `shard-node/src/storage/tree/{remains,repair}.rs`
//!   - `crates/server/src/process/{repair,check}.rs`
//! - **Replicas**: log shipping, replica states assigned by the meta shard, synchronous commit and
//!   promotion (docs/adr/0015).
//!   - `shard-node/src/replica/`
//!   - `crates/server/src/process/replicas/`
//!   - `crates/cluster/src/promotion.rs`
//!   - `crates/session/src/{transaction/standbys,administration/promotion}.rs`
//! - **Raft**: commit index, leases, elections and truncation (docs/adr/0016).
//!   - `shard-node/src/replica/{tail,quorum,election,diverged,pacing}.rs`
//!   - `crates/server/src/process/replicas/terms.rs`

/// The facade that serves requests.
mod shard;

/// Data shared by all parts of a shard.
mod core;

/// Opening a shard: its files and formats, replay.
mod recovery;

/// Point-in-time restore of one shard.
mod roll_forward;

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

/// Values that are stored apart from their rows (docs/adr/0037).
mod large_values;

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

/// Tables and indexes that a forced promotion has lost.
mod missing;

/// Sequences and hidden row ids.
mod sequences;

/// Replicas of the shard, of which one leads.
mod replica;

/// Moves: rows that go to another shard, or come from one.
mod moves;

/// The memory limits that all shards of a process share.
mod budget;

/// The disk space guard.
mod space;

/// The free space of a volume, which shards and compactions reserve.
mod volume;

/// Background work: checkpoints, and deleting dropped or moved data.
mod maintenance;

/// Background verification of checksums.
mod scrub;

/// Checks and salvages the directory of a stopped shard.
#[doc(hidden)]
pub mod salvage;

/// Reads the log for replicas, moves, reference copies and backups.
mod log_reader;

/// Retention of the log for backups and replication slots.
mod log_holds;

/// The row changes of published tables, in the log.
mod row_changes;

/// Stamps and restore points in the log.
#[doc(hidden)]
pub mod stamps;

/// The encoding of log entries.
mod entry;

/// The shard log: segments, group commit, recovery.
pub mod log;

/// The state that results from applying the log.
mod storage;

/// Exact counts by storage id.
mod stats;

mod usage;

mod tenant_usage;

mod rekeys;

/// Samples of tables for the planner.
mod statistics;

/// Shards without threads, for deterministic simulations.
pub mod simulation;

mod blocking;
/// Reference tables: copies follow the log of the shard with the primary copy.
mod reference_copies;

mod release;
mod sequence_keys;
mod table_versions;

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
#[doc(hidden)]
pub use roll_forward::roll_forward;
pub use shard::{OpenWork, Shard};

pub use crate::{blocking::blocking, reference_copies::follow::Follower};

/// Microseconds since 1970-01-01 UTC.
fn now_micros() -> i64 {
    let elapsed = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    i64::try_from(elapsed.as_micros()).unwrap_or(i64::MAX)
}

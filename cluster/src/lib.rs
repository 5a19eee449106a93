//! Coordinates the processes of a cluster: membership, the meta service, locks, shard moves and the
//! publication of the catalog.
//!
//! The meta process side is `service` (with its durable `records`), `advisory`, `metas`, `recovery`
//! and `renewed`. `remote` carries the service over the network. In embedded mode the service runs
//! in the gateway's process, and everything else is the same.
//!
//! The gateway side consists of:
//!
//! - `membership`, `shards`: the gateway's view of the members, and its shard clients.
//! - `elections`, `promotion`: waiting for a leader, and choosing a new one.
//! - `followers`, `quorum_reads`, `snapshot_reads`: shard clients for the read modes.
//! - `catalog`: loading, locking and publishing catalog versions.
//! - `advisory_client`, `shield`: the locks of sessions, and ending a session that lost them.
//! - `moves`: moving rows between shards.
//!
//! The catalog's data structures are in `cortex_catalog`. Processes and their flags are in the
//! gateway's `process` module.

/// What of the membership is durable.
mod records;

/// Who holds each shard.
mod held;

/// Another cluster of the entries of one that was copied.
pub mod renewed;

/// Makes a surviving replica of the meta shard its only voter.
pub mod recovery;

/// The meta process's part: members, numbers, locks.
pub mod service;

/// What meta processes know of each other.
pub mod metas;

/// The meta process's part in advisory locks.
pub mod advisory;

/// The meta service over the network.
pub mod remote;

/// Clients of the shards, as they come and go.
pub mod shards;

/// Followers that sessions read from.
pub mod followers;

/// Leaders that ask the other replicas before they answer.
pub mod quorum_reads;

/// Shards that show one transaction the same all the time.
pub mod snapshot_reads;

/// Another replica leads.
pub mod promotion;

/// Waiting for elections.
pub mod elections;

/// One gateway's place in its cluster.
pub mod membership;

pub mod shield;

/// Rows that change their shard.
pub mod moves;

/// Advisory locks.
pub mod advisory_client;

/// The time.
pub mod clock;

pub mod catalog;

pub use membership::{Cluster, ClusterGuard, Reach, new_gateway};
pub use service::MetaService;
pub use shards::Shards;

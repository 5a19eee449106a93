//! The cluster around a gateway: who is a member, how shards are reached, who may change the catalog.
//!
//! Lives here: the meta service (`service`, with its durable `records`), the registry of shards (`shards`), and a gateway's own
//! place in it all (`membership`). Not here: the catalog (`crate::catalog`), moves, processes and their flags
//! (`crate::process`). Embedded, the service is in the gateway's process; everything else is the same.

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

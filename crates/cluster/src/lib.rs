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
//! - `leaders`: the leaders that shards have elected without the meta service.
//! - `copy_lease`: reading the copies of reference tables without asking their primary copy.
//! - `dependencies`, `sequences`: waiting for asynchronous followers before entries are relied on.
//! - `sequence_queue`: one request for the concurrent calls of a sequence.
//! - `followers`, `quorum_reads`, `snapshot_reads`, `statement_reads`, `observed_reads`: shard
//!   clients for the read modes.
//! - `rekeys`, `follower_horizon`: hiding the two commits of a shard key change from readers.
//! - `partial_commits`: finding the transactions that only some of their shards committed.
//! - `backup`, `log_holds`: reading the states and the retained logs of all shards.
//! - `changes`: replication slots, and one stream of the row changes of all shards.
//! - `catalog`: loading, locking and publishing catalog versions.
//! - `advisory_client`, `shield`: the locks of sessions, and ending a session that lost them.
//! - `moves`: moving rows between shards.
//! - `request_keys`: the keys that keep a resent HTTP request from running twice.
//!
//! The catalog's data structures are in `cortex_catalog`. Processes and their flags are in
//! `cortex_server`.
//!
//! # Subsystems
//!
//! - **Advisory locks**: the locks of sessions, held under their gateway's lease; the lock table of
//!   the meta process (docs/adr/0013).
//!   - `crates/cluster/src/advisory_client/`
//!   - `crates/cluster/src/advisory/`
//! - **Cluster**: membership, locks and ID allocation; the meta service, in process or over the
//!   network.
//!   - `crates/cluster/src/`
//!   - `crates/shard-api/src/cluster.rs`
//! - **Placement**: the names and zones of nodes, replica moves and leader balance
//!   (docs/adr/0041).
//!   - `crates/cluster/src/{topology/,voters.rs}`
//! - **Failover of clients**: waiting through an election; leaving a frozen meta leader.
//!   - `crates/cluster/src/{elections.rs,remote/failover.rs}`
//! - **Shard moves**: a pure state machine (`machine.rs`), its driver (`driver.rs`) and durable
//!   records; the shard's side of a move (docs/adr/0008).
//!   - `crates/cluster/src/moves/`
//!   - `shard-node/src/moves/`

mod deprecated;

mod records;

mod replica_set;

pub mod redundancy;

pub mod voters;

pub mod topology;

pub mod renewed;

pub mod recovery;

pub mod service;

pub mod metas;

pub mod advisory;

pub mod remote;

pub mod shards;

pub mod followers;

mod watched_follower;

pub mod quorum_reads;

pub mod snapshot_reads;

#[doc(hidden)]
pub mod late_snapshots;

pub mod observed_reads;

pub mod statement_reads;

pub mod promotion;

pub mod elections;

pub mod leaders;

#[doc(hidden)]
pub mod copy_lease;

#[doc(hidden)]
pub mod rekeys;

mod follower_horizon;

pub mod membership;

mod observation;

mod sequence_queue;

pub mod shield;

pub mod moves;

pub mod advisory_client;

pub mod clock;

pub mod catalog;

pub mod backup;

pub mod standby_names;

#[doc(hidden)]
pub mod subscriptions;

#[doc(hidden)]
pub mod request_keys;

mod sequences;

pub mod dependencies;

#[doc(hidden)]
pub mod partial_commits;

#[doc(hidden)]
pub mod log_holds;

#[doc(hidden)]
pub mod changes;

mod meta_keys;

#[doc(hidden)]
pub use cortex_shard_rpc::client::scattered;
pub use membership::{Cluster, ClusterGuard, Reach, new_gateway};
pub use service::MetaService;
pub use shards::Shards;

#[doc(hidden)]
pub use cortex_shard_node::blocking;

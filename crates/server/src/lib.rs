//! The life of a server process: configuration, data directory, start, reload and shutdown.
//!
//! `process` has the meta and shard servers. The gateway's own start is in `cortex_gateway`.
//!
//! # Subsystems
//!
//! - **Disaster recovery**: detection of lost and outdated directories; `cortexdb recover`
//!   (docs/recovery.md).
//!   - `crates/server/src/process/{recover.rs,replicas/directory.rs}`
//!   - `crates/cluster/src/{recovery.rs,service/positions.rs}`
//! - **The meta process**: its leader and follower modes, the meta service, and discovery by other
//!   processes.
//!   - `crates/server/src/process/meta/`
//!   - `crates/cluster/src/{service/,remote.rs,metas.rs}`
//! - **Nodes**: `cortexdb node` and `cortexdb init` (docs/adr/0040).
//!   - `crates/server/src/process/{node/,init.rs,member.rs}`
//!   - `crates/server/src/data_dir/node.rs`
//! - **Process controls**: reload, health checks and shutdown; cancel and terminate across
//!   gateways.
//!   - `crates/server/src/process/`
//!   - `crates/session/src/session/signals.rs`
//! - **Backups**: shards are copied like new replicas, under one catalog version; a restore creates
//!   a new cluster.
//!   - `crates/server/src/backup/`
//!   - `shard-node/src/replica/install.rs`
//! - **Process types**: `cortexdb meta`, `shard` and `gateway`: claim the data directory, join,
//!   serve, stop.
//!   - `crates/server/src/process/`
//!   - `crates/server/src/{run,data_dir}.rs`

pub mod config;

pub mod run;

pub mod data_dir;

pub mod open_files;

pub mod query_runtime;

pub mod process;

pub mod backup;

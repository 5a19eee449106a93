//! The SQL test kit: a small wire client, test servers, and the sqllogictest adapter.
//!
//! The test binary in `tests/it` and `cargo xtask` share this crate. The test cases are in `slt/`.
//! The kit uses no CortexDB internals: it connects to a database process over TCP, as a user does.
//!
//! # Subsystems
//!
//! - **Simulation**: a cluster on one thread under seeded faults (docs/testing.md).
//!   - `sql-tests/tests/simulation/`
//!   - `crates/shard-rpc/src/network.rs`
//!   - `shard-node/src/simulation.rs`

pub mod at_end;

pub mod client;

mod ports;

pub mod server;

pub mod cluster;

pub mod nodes;

pub mod postgres;

pub mod kill9;

pub mod pgbench;

pub mod raft;

pub mod patience;

pub mod transfers;

pub mod histories;

pub mod cycles;

pub mod slt;

pub mod packages;

pub mod tpch;

pub use at_end::{KillAtEnd, SetAtEnd};
pub use client::{Client, ClientError, Reply};
pub use cluster::ClusterServer;
pub use cortex_test_support::{embeddings, note_skip};
pub use server::CortexServer;

/// Ends a test that cannot run on this machine: `return skip("psql is not installed")`.
pub fn skip(reason: impl std::fmt::Display) -> anyhow::Result<()> {
    note_skip(reason);
    Ok(())
}

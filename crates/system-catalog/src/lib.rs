//! The relations and functions of `pg_catalog`, `information_schema` and `cortex`.
//!
//! # Subsystems
//!
//! - **System catalogs**: the relations and functions of `pg_catalog`, `information_schema` and
//!   `cortex`.
//!   - `crates/system-catalog/src/`
//! - **Monitoring**: statement statistics, counters, lock waits, problems and metrics
//!   (docs/adr/0024).
//!   - `crates/system-catalog/src/monitoring/`
//!   - `crates/session/src/session/recorder.rs`
//!   - `shard-node/src/usage.rs`

pub mod relations;

pub mod functions;

pub mod session_info;

pub(crate) mod row_types;

pub mod administration;

pub mod monitoring;

pub mod statistics;

//! The source of the statistics views, the metrics and the console.
//!
//! `system_catalog` turns these facts into rows, and `http` into Prometheus metrics.

pub(crate) mod cluster;
pub(crate) mod metrics;
pub(crate) mod problems;
pub(crate) mod samples;
pub(crate) mod sessions;
mod state;
pub(crate) mod statements;
pub(crate) mod totals;
pub(crate) mod waits;

pub use state::Monitoring;

//! The source of the statistics views, the metrics and the console.
//!
//! `relations` turns these facts into rows, and `cortex_http` into Prometheus metrics.

pub mod activity;
pub(crate) mod cluster;
mod history;
mod losses;
pub mod metrics;

#[doc(hidden)]
pub mod log_holds;
pub(crate) mod problems;
pub(crate) mod samples;
#[doc(hidden)]
pub mod senders;
pub(crate) mod sessions;
mod state;
pub mod statements;
pub(crate) mod subscriptions;
pub mod totals;
pub mod waits;

pub use state::Monitoring;

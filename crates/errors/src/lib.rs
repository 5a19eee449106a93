//! The errors of statements, with the SQLSTATE that clients see.
//!
//! The catalog, the planner, the cluster and the gateway all return them (docs/adr/0022).

pub mod client;
pub mod plan;

pub use client::{PgError, SqlState};
pub use plan::{PlanError, PlanErrorKind};

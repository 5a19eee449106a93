//! PostgreSQL's functions, operators and casts over single values, without DataFusion.
//!
//! One registry holds all signatures. Each has a kernel over `Datum`, which is the reference
//! implementation and serves the fast path, checks and defaults. The modules are in reading order.

pub mod registry;

pub mod version;

pub mod kernels;

#[doc(hidden)]
pub mod aggregates;

pub mod distance;

pub mod document;

pub mod scalar;

#[doc(hidden)]
pub mod compiled;

pub mod row_checks;

#[doc(hidden)]
pub mod partitions;

pub mod session;

pub mod terms;

mod deprecated;

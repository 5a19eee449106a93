//! PostgreSQL's functions, operators, casts and aggregates, shared by the planner and the shards.
//!
//! One registry holds all signatures. Each has a scalar kernel over `Datum`, which is the reference
//! implementation and serves the fast path, checks and defaults. Each also has a lowering to
//! DataFusion, which is vectorized where worthwhile and otherwise calls the kernel row by row. The
//! modules are listed in reading order.

pub mod registry;

pub mod version;

mod kernels;

pub use cortex_shard_api::{collation, encoding, quoting};

pub mod distance;

pub mod document;

pub mod scalar;

pub mod session;

pub mod shuffle;

pub mod lower;

pub mod condition;

pub mod effects;

pub mod failure;

pub mod leaf;

pub mod operator;

pub mod table_scan;
// The terms that inverted indexes store and search for.
pub mod terms;

pub mod broadcast_rows;

pub mod lookup_join;

pub mod bounded;

pub mod series;

pub mod fragment;

pub mod codec;

pub mod window_filter;

#[cfg(test)]
mod tests;

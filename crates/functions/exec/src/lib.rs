//! The functions and operators that CortexDB adds to DataFusion, in gateways and in shards.
//!
//! `lower` turns a call into a DataFusion expression. That is vectorized where worthwhile, and
//! otherwise calls the kernel row by row. `codec` serializes plans. The modules are in reading
//! order.
//!
//! # Subsystems
//!
//! - **Lookup joins**: the keys of a hash join's small side narrow the scan of its large side
//!   (docs/adr/0019).
//!   - `crates/functions/exec/src/lookup_join/`
//! - **Spilling**: the memory pool; hash joins, windows and DISTINCT aggregates beyond the budget.
//!   - `crates/functions/exec/src/bounded/`
//!   - `planner/queries/src/query/distinct_groups.rs`

pub mod session;

pub mod walk;

pub mod lower;

pub mod condition;

pub mod effects;

pub mod failure;

pub mod leaf;

pub mod operator;

pub mod table_scan;

pub mod broadcast_rows;

pub mod lookup_join;

pub mod bounded;

pub mod series;

pub mod window_filter;

pub mod shuffle;

pub mod fragment;

pub mod codec;

#[cfg(test)]
mod tests;

//! PostgreSQL's functions, operators, casts and aggregates, shared by the planner and the shards.
//!
//! `cortex_kernels` implements them for single values, and `cortex_exec` for DataFusion.

pub use cortex_exec::*;
#[doc(hidden)]
pub use cortex_kernels::{compiled, partitions};
pub use cortex_kernels::{distance, document, registry, row_checks, scalar, terms, version};
pub use cortex_shard_api::{collation, encoding, quoting};

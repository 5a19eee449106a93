//! TPC-H: its eight tables with their data, and its 22 queries with the validation parameters.
//!
//! Shared by `tests/it/tpch.rs` and `cargo xtask bench analytics`. Each caller chooses the
//! placement of the tables.
//!
//! The queries, and the data that the crate `tpchgen` generates, are those of TPC Benchmark H by
//! the Transaction Processing Performance Council (tpc.org).

mod queries;

mod tables;

pub use queries::{NUMBERS, Query, query};
pub use tables::{index, load};

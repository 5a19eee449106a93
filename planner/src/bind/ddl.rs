//! Plans statements that change the catalog.
//!
//! `plan` turns a parsed command and a catalog into an edited catalog and a list of work on shards.
//! It performs no I/O; `gateway::catalog` executes the work.

pub mod plan;

pub use cortex_sql_parser::ddl::*;

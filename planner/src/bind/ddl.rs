//! Statements that change the catalog.
//!
//! `plan` turns a parsed command and a catalog into an edited catalog and a list of work on shards.
//! It reads and writes nothing; `gateway::catalog` does the work.

/// Commands to catalog edits and work.
pub mod plan;

pub use cortex_sql_parser::ddl::*;

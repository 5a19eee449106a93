//! SQL types and values: their text, binary, stored, key and Arrow representations.
//!
//! This crate is independent of tables, shards and DataFusion.
//!
//! # Subsystems
//!
//! - **Collations**: language-specific ordering compares collation keys; equality, row keys and
//!   index keys use only code points.
//!   - `crates/types/src/collation/`
//!   - `planner/queries/src/bind/collation.rs`

pub mod collation;
pub mod encoding;
pub mod error;
pub mod ids;
pub mod key;
pub mod quoting;
mod range_type;
pub mod row;
pub mod types;
pub mod value;
pub mod version;

#[cfg(test)]
mod test_values;

pub use error::{ValueError, ValueErrorKind};
pub use ids::Oid;
pub use types::{SqlType, TypeMod};
pub use value::Datum;

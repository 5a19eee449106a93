//! The vocabulary between gateway, planner and shards: ids, types, values, table descriptors, requests, errors.
//!
//! No DataFusion, no sockets, no disk. Modules in reading order.

/// pgvector's operator classes.
pub mod vector_classes;

/// What a shard knows about a table.
pub mod descriptor;

/// Scalar expressions that travel to shards.
pub mod expr;

/// Functions whose meaning has changed since they were stored.
pub mod revision;

/// Memcomparable keys of rows and index entries.
pub mod key;

/// The stored form of a row.
pub mod row;

/// Modes of LOCK TABLE.
mod table_mode;

/// Requests and the `ShardClient` trait.
pub mod client;

/// The requests in one table.
mod requests;

/// The trait that is made of it.
mod shard;

/// Vector indexes and searches.
pub mod vector;

/// Rows that expire.
pub mod expiry;

/// Copies of tables as columns.
pub mod columns;

/// Samples of tables for the planner.
pub mod statistics;

/// What the operators of a fragment did.
pub mod report;

/// How copies of reference tables follow their primary copy.
pub mod copies;

/// How a shard's followers get its log.
pub mod replica;

/// Log positions that detect an outdated data directory.
pub mod position;

/// How rows move from shard to shard.
pub mod moves;

/// Membership and locks of a cluster.
pub mod cluster;

/// Advisory locks of a cluster.
pub mod advisory;

/// Process IDs of sessions, and signals to them.
pub mod backend;

/// Value and shard errors.
pub mod error;

/// Bounds on what is read from bytes.
mod nesting;

mod row_batch;

#[cfg(test)]
#[path = "../../types/src/test_values.rs"]
mod test_values;

/// SQL values and their representations.
pub mod value {
    pub use cortex_types::value::*;

    /// Values and stored rows as Arrow arrays.
    pub mod arrow {
        pub use cortex_types::value::arrow::*;

        pub use crate::row_batch::{BATCH_BYTES_MAX, RowBatchBuilder};
    }
}

pub use cortex_types::{collation, encoding, ids, quoting, types, version};
pub use descriptor::TableDescriptor;
pub use error::{ShardError, ValueError, ValueErrorKind};
pub use expr::ScalarExpr;
pub use ids::{LogIndex, MoveId, Oid, ShardId, SnapshotId, StorageId, TxnId};
pub use table_mode::TableMode;
pub use types::{SqlType, TypeMod};
pub use value::Datum;

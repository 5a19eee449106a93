//! Types shared by the gateway, the planner and shards: table descriptors, keys, rows, requests and
//! errors. IDs, SQL types and values are defined in `cortex_types`.
//!
//! This crate does not use DataFusion, sockets or the disk. The modules are listed in reading
//! order.

pub mod vector_classes;

#[doc(hidden)]
pub mod damage;

pub mod descriptor;

pub mod expr;

pub mod histogram;

pub mod trace;

pub mod usage;

pub mod revision;

pub mod key;

pub mod row;

mod table_mode;

pub mod client;

#[doc(hidden)]
pub mod commits;

#[doc(hidden)]
pub mod rekeys;

#[doc(hidden)]
pub mod removals;

#[doc(hidden)]
pub mod row_reads;

#[doc(hidden)]
pub mod cross_shard;

#[doc(hidden)]
pub mod delegation;

mod requests;

mod shard;

pub mod vector;

#[doc(hidden)]
pub mod centroids;

pub mod expiry;

pub mod columns;

pub mod statistics;

pub mod report;

pub mod copies;

pub mod replica;

pub mod position;

#[doc(hidden)]
pub mod hybrid_clock;

#[doc(hidden)]
pub mod log_holds;

#[doc(hidden)]
pub mod published;

#[doc(hidden)]
pub mod partition;

#[doc(hidden)]
pub mod changes;

#[doc(hidden)]
pub mod varint;

#[doc(hidden)]
pub mod takeover;

pub mod moves;

pub mod isolation;

pub mod notifications;

pub mod cluster;

pub mod advisory;

pub mod backend;

pub mod bm25;

pub mod error;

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

//! Status of the column cache, which shards keep in memory for queries that read whole tables.

use serde::{Deserialize, Serialize};

use crate::ids::StorageId;

/// Column cache status of one table on one shard.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ColumnCopyStatus {
    pub storage: StorageId,
    /// Positions of the cached columns.
    pub columns: Vec<usize>,
    /// Cached rows, and rows of the table on this shard.
    pub rows: u64,
    pub rows_total: u64,
    /// Rows that changed after they were cached. The next query rereads them.
    pub rows_changed: u64,
    /// Memory usage in bytes.
    pub bytes: u64,
    /// Time of the last scan by the shard's clock, in microseconds since 1970-01-01 UTC. `None` if
    /// there was no scan since the cached rows were dropped.
    pub scanned_micros: Option<i64>,
}

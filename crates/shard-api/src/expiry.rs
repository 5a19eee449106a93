//! Status of TTL deletion on a shard.

use serde::{Deserialize, Serialize};

/// Maximum number of tables per request. A descriptor takes a few kilobytes, and a connection
/// caches a few thousand descriptors.
pub const EXPIRING_TABLES_MAX: usize = 256;

/// Progress of a shard in deleting the expired rows of a table.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ExpiryStatus {
    /// Rows deleted since the shard was started.
    pub rows_swept: u64,
    /// Exact number of stored rows with an expiry time, whether expired or not.
    pub rows_expiring: u64,
    /// Time of the last TTL sweep by the shard's clock, in microseconds since 1970-01-01 UTC.
    /// `None` before the first sweep.
    pub swept_micros: Option<i64>,
    /// The earliest expiry time among the rows that this sweep left. It is in the past if that row
    /// was locked.
    pub earliest_micros: Option<i64>,
}

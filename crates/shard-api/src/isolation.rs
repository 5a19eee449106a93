//! The parts of requests that transactions above READ COMMITTED add.

use serde::{Deserialize, Serialize};

use crate::ids::{LogIndex, SnapshotId};

/// First protocol version in which these transactions can write.
pub const SINCE: u32 = 13;

/// The snapshot that all statements of a transaction read on one shard.
///
/// A read sees this snapshot and the transaction's writes so far. A write or row lock fails with
/// `ShardError::Conflict` if its row has changed since the snapshot.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Base {
    pub snapshot: SnapshotId,
    /// True if the commit must fail when anything that was read from the snapshot has changed. The
    /// snapshot must have been opened with `RequestContext::tracks_reads`.
    pub validates: bool,
}

/// The version of a shard's reference tables that a snapshot shows.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct CopyVersion {
    /// The snapshot has the changes up to this index in the log of the primary copies' shard.
    pub first: LogIndex,
    /// The tables are known to be unchanged from `first` up to this index.
    pub last: LogIndex,
}

impl CopyVersion {
    /// True if two snapshots show the same rows of the reference tables.
    pub fn is_same(self, other: CopyVersion) -> bool {
        self.first <= other.last && other.first <= self.last
    }
}

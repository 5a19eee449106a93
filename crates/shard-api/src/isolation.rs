//! The parts of requests that transactions above READ COMMITTED add.

use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::ids::{LogIndex, ShardId, SnapshotId};

/// First protocol version in which these transactions can write.
pub const SINCE: u32 = 13;

/// First protocol version with `ShardClient::open_recent`.
pub const RECENT_SINCE: u32 = 14;

/// How long a shard keeps a superseded state for `open_recent`.
pub const RECENT_AGE_MAX: Duration = Duration::from_secs(3);

/// How long after the last `open_recent` it goes on keeping them.
pub const RECENT_KEPT_FOR: Duration = Duration::from_secs(60);

/// Selects the state for `ShardClient::open_recent`.
#[doc(hidden)]
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub enum RecentState {
    /// The state that was the newest so long ago, or else the oldest.
    Aged(Duration),
    /// The last state without a higher stamp. Fails with `ShardError::Conflict` if it is not kept.
    Stamped(crate::hybrid_clock::Stamp),
}

/// The answer to `ShardClient::open_recent`.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct RecentSnapshot {
    pub id: SnapshotId,
    /// The time since its state was published.
    pub age: Duration,
    /// Its version of the reference tables, by the shard of their primary copies.
    pub copies: Vec<(ShardId, CopyVersion)>,
    /// The newest rekey that it may show.
    pub rekey: Option<crate::rekeys::Ticket>,
    /// For `RecentState::Stamped`, the position after its row changes.
    #[doc(hidden)]
    pub cursor: Option<crate::changes::ChangeCursor>,
}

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

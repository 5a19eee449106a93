//! Requests that replicate reference tables from the primary copy to the other shards.
//!
//! A shard reads the changes from the source shard's log, in log order and in parts of limited
//! size. It applies them in stored form: keys and values of rows and index entries, including
//! versions. `shard_node::reference_copies` requests and applies the changes, and the gateway waits
//! for them.

use std::time::Duration;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::{
    client::Key,
    ids::{LogIndex, SnapshotId},
    version::Since,
};

/// The keyspace of a table that contains a key.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum CopyKeyspace {
    Rows,
    Index,
}

/// A stored key and its value. A value of `None` deletes the key.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct CopyEntry {
    pub keyspace: CopyKeyspace,
    pub key: Key,
    pub value: Option<Bytes>,
}

/// Position of a change reader in the log.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct CopyCursor {
    /// The reader has received all transactions up to this log entry.
    pub after: LogIndex,
    /// Set if the reader is inside a large transaction, which is the next one with changes.
    pub part: Option<CopyPart>,
    /// The leader incarnation that wrote that entry, or 0 if unknown. A shard restored from an
    /// older backup writes different entries, and makes its readers start over.
    pub opening: u64,
    /// The operations of the next entry that the reader has received. With its large values, one
    /// entry can exceed any answer.
    #[serde(default, with = "Since::<14>")]
    pub n_passed_ops: u32,
}

impl CopyCursor {
    /// Returns a cursor after an entry, with an unknown leader incarnation.
    pub fn behind(after: LogIndex) -> CopyCursor {
        CopyCursor { after, ..CopyCursor::default() }
    }
}

/// A position inside a transaction that spans several log entries.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct CopyPart {
    pub first: LogIndex,
    pub next: LogIndex,
    /// The entry that commits it.
    pub commit: LogIndex,
}

/// Asks for changes of the reference tables whose primary copies are on the shard.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub enum ChangesRequest {
    /// Reads the log after the cursor. Waits up to `wait` if there are no new entries.
    Log { cursor: CopyCursor, wait: Duration },
    /// Reads one page of all data in an open snapshot, from `start` (`None` for the first page).
    Snapshot { snapshot: SnapshotId, start: Option<(CopyKeyspace, Key)> },
}

/// Changes, about `CHANGES_BYTES` at a time.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub enum Changes {
    /// Changes in log order. If the cursor is inside a transaction, its changes must stay invisible
    /// until the rest has arrived.
    Log { entries: Vec<CopyEntry>, next: CopyCursor },
    /// The log at the cursor has been purged. The reader must take a snapshot.
    Behind,
    /// All entries in a key range. The copy must delete any other keys in that range.
    Page {
        keyspace: CopyKeyspace,
        start: Key,
        /// Exclusive.
        end: Key,
        entries: Vec<CopyEntry>,
        /// Where the next page begins.
        next: Option<(CopyKeyspace, Key)>,
        /// The cursor after the last log entry in the snapshot.
        log: CopyCursor,
    },
}

/// Bytes of keys and values per response, equal to one chunk of a large transaction. A single row
/// may be larger.
pub const CHANGES_BYTES: usize = 1 << 20;

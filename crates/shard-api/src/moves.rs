//! Requests of a shard move, which transfers rows between shards while both serve requests.
//!
//! A coordinator reads the moving ranges from the source: first pages of a snapshot, then the log
//! after that snapshot. The target stores the rows and derives their index entries. The coordinator
//! orders the steps, and `shard_node::moves` serves the requests.
//!
//! Ranges are ascending, disjoint `[start, end)` intervals of stored row keys
//! (`[storage][slot?][primary key]`). For a table with `omits_slot`, they select the slots whose
//! `key::slot_prefix` they contain.

use std::{sync::Arc, time::Duration};

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::{
    client::Key,
    copies::CopyCursor,
    descriptor::TableDescriptor,
    ids::{MoveId, SnapshotId},
};

/// The part of a table that moves.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct TableRanges {
    pub table: Arc<TableDescriptor>,
    pub ranges: Vec<(Bytes, Bytes)>,
}

/// A stored row without its version. A value of `None` means that the row was deleted.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct MovedRow {
    pub key: Key,
    pub value: Option<Bytes>,
}

/// Progress of a move's target.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum MovePosition {
    /// The target has the snapshot's rows with keys below `next` (all rows if `None`). Log replay
    /// starts at `log`.
    Copying { next: Option<Key>, log: CopyCursor },
    /// The target has all changes up to this position in the source's log.
    Following { log: CopyCursor },
}

/// Asks the source for rows.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct MovingRequest {
    pub id: MoveId,
    pub tables: Vec<TableRanges>,
    pub from: MovingFrom,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub enum MovingFrom {
    /// A page of an open snapshot: rows with keys from `start` on (`None`: the first).
    Snapshot { snapshot: SnapshotId, start: Option<Key> },
    /// Reads the log after the cursor, and temporarily prevents that part from being purged. Waits
    /// up to `wait` if there are no new entries.
    Log { cursor: CopyCursor, wait: Duration },
}

/// Rows of the moving ranges, about `copies::CHANGES_BYTES` at a time.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub enum MovingRows {
    /// All rows with keys in `[start, end)`, which lies in one table's ranges.
    Page {
        start: Key,
        end: Key,
        rows: Vec<MovedRow>,
        /// Where the next page begins; `None`: this is the last.
        next: Option<Key>,
        /// The cursor after the last log entry in the snapshot.
        log: CopyCursor,
    },
    /// Changes in log order. If the cursor is inside a transaction, the target must also receive
    /// the rest. `behind_bytes` estimates the amount of log left to read.
    Log { rows: Vec<MovedRow>, next: CopyCursor, behind_bytes: u64 },
    /// The log at the cursor has been purged. The move must restart from a snapshot.
    Behind,
}

/// Asks the target to store rows.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct ApplyMoving {
    pub id: MoveId,
    pub tables: Vec<TableRanges>,
    /// Rows outside `[start, end)` are rejected. `None` for changes from the log.
    pub page: Option<(Key, Key)>,
    pub rows: Vec<MovedRow>,
    /// The target's expected position. Any other position fails with `ShardError::Conflict`, so the
    /// request is safe to send twice.
    pub from: Option<MovePosition>,
    pub to: MovePosition,
}

/// Asks the source to block writes to the moving ranges.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct HoldRanges {
    pub id: MoveId,
    pub tables: Vec<TableRanges>,
    pub grace: Duration,
    pub limit: Duration,
}

/// Result of `checksum_ranges` for one table.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct RangeChecksum {
    pub rows: u64,
    /// Order-independent checksum: the sum modulo 2^64 of a hash of each row's key (without the
    /// storage ID) and stored value.
    pub checksum: u64,
}

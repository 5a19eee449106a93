//! Log positions that are stored outside of a replica's directory.
//!
//! A replica reports a position only when the entry is applied and on its disk. No crash removes
//! such an entry, so a directory that lacks it was replaced by an older copy.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use crate::{
    ids::{LogIndex, NodeId, ShardId, Term},
    replica::ReplicaStatus,
};

/// First protocol version in which the meta shard stores positions.
pub const POSITIONS_SINCE: u32 = 11;

/// An applied entry of a shard's log.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct LogPosition {
    /// Term of a leader whose log contains the entry. A later promotion may discard the entry.
    pub term: Term,
    pub index: LogIndex,
    /// Mark of the leader incarnation that wrote the entry, or 0 if unknown.
    pub opening: u64,
}

impl LogPosition {
    /// Returns the position of a replica's last applied entry.
    pub fn of(status: &ReplicaStatus) -> LogPosition {
        LogPosition::at(status, status.progress.flushed.index)
    }

    /// Returns the position of the last entry up to `index` that the replica has applied.
    pub fn at(status: &ReplicaStatus, index: LogIndex) -> LogPosition {
        let index = index.min(status.progress.applied.index);
        LogPosition { term: status.last_term, index, opening: incarnation_at(status, index) }
    }

    /// True if the replica's log contains this entry.
    pub fn is_in(&self, status: &ReplicaStatus) -> bool {
        let opening = incarnation_at(status, self.index);
        let is_same = opening == self.opening || opening == 0 || self.opening == 0;
        self.index <= status.progress.flushed.index && is_same
    }
}

fn incarnation_at(status: &ReplicaStatus, index: LogIndex) -> u64 {
    let opening = status.openings.iter().rev().find(|opening| opening.first <= index);
    opening.map_or(0, |opening| opening.mark)
}

/// Periodic report of a shard process to the meta service.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct PositionReport {
    pub node: NodeId,
    /// Replicas that have advanced since the last report.
    pub positions: BTreeMap<ShardId, LogPosition>,
    /// All replicas of the process that are stopped.
    pub stopped: BTreeSet<ShardId>,
    /// Newest position of the meta shard that the process has stored.
    pub meta: Option<LogPosition>,
}

//! Replication requests between a follower and its leader, and replica status.
//!
//! A follower stores the leader's log entries at the same positions and applies them. It requests
//! the entries after its position, and that request also reports its progress.
//! `shard_node::replica` requests and applies the entries. The meta shard records which replica is
//! the leader.

use std::{collections::BTreeSet, fmt, time::Duration};

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::{
    client::StorageStats,
    ids::{LogIndex, Lsn, NodeId, StorageId, Term},
    version::Since,
};

/// A leader incarnation, which identifies the writer of a part of the log. Each start of a leader
/// generates a random mark.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Opening {
    /// The first entry that it wrote.
    pub first: LogIndex,
    /// Never 0.
    pub mark: u64,
}

/// A log position, as entry index and byte offset.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Place {
    pub index: LogIndex,
    pub lsn: Lsn,
}

/// Replication progress of a follower.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Progress {
    /// End of the follower's durable log.
    pub flushed: Place,
    /// End of the entries that are visible to the follower's readers.
    pub applied: Place,
}

/// Requests the leader's log entries after the end of a follower's log.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct LogRequest {
    pub follower: NodeId,
    pub progress: Progress,
    /// The leader incarnation that wrote the last entry of the follower's log.
    pub opening: u64,
    /// The newest term that the follower has seen. A leader with an older term has been replaced.
    pub term: Term,
    /// The `number` of the last response that the follower received.
    pub heard: u64,
    /// Maximum wait if there are no new entries.
    pub wait: Duration,
    /// The follower's commit index; the leader answers early when its own is higher. `None`: the
    /// follower applies entries as they arrive.
    #[serde(with = "Since::<11>")]
    pub committed: Option<LogIndex>,
    /// The term of the last entry of the follower's log; 0 if unknown.
    #[serde(with = "Since::<11>")]
    pub last_term: Term,
    /// Renews the leader's lease and asks for no entries: the follower is still storing some.
    #[serde(with = "Since::<11>")]
    pub is_heartbeat: bool,
    /// Asks for the entries after those of earlier answers, which may still be on their way.
    #[serde(default, with = "Since::<14>")]
    pub is_pipelined: bool,
}

/// The entry that precedes those of an answer. A follower must have it at the end of its log.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct LogPipeline {
    pub after: LogIndex,
    /// The leader incarnation that wrote it.
    pub opening: u64,
}

/// A log entry in its stored form.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct LogRecord {
    pub term: Term,
    pub payload: Bytes,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub enum LogAnswer {
    /// The next entries, about `LOG_BYTES` at a time. Empty if no entry arrived during the wait.
    Entries {
        /// The leader's term. A follower that has promised a later term rejects the entries.
        term: Term,
        entries: Vec<LogRecord>,
        /// End of the entries that are visible to the leader's readers.
        leader: Place,
        /// ID of this response. The follower echoes it, so the leader learns which response
        /// arrived.
        number: u64,
        /// The leader's commit index; `None`: the index of `leader`.
        #[serde(with = "Since::<11>")]
        committed: Option<LogIndex>,
        /// Some replica may still need the log after this position, so followers retain it too.
        #[serde(with = "Since::<11>")]
        retained: Option<Place>,
        /// Set while the leader wants pipelined requests.
        #[serde(default, with = "Since::<14>")]
        pipeline: Option<LogPipeline>,
    },
    /// The leader's log does not contain the follower's position: that part was purged, or the logs
    /// have diverged.
    Apart,
}

/// Bytes of entries per response. A single entry may be larger.
pub const LOG_BYTES: usize = 4 << 20;

/// Start of a full copy of a shard. Describes the state after all pages have been read.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct CopyStart {
    /// ID of the copy in page requests. It expires after `COPY_PAUSE_MAX` without a request.
    pub copy: u64,
    pub place: Place,
    /// Term of the last log entry in the copy.
    pub term: Term,
    /// Index of the newest change to a reference table in the copy.
    pub linked: LogIndex,
    pub counts: Vec<(StorageId, StorageStats)>,
}

/// Requests a page of a full copy: keys of one part of the state, in order.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct PageRequest {
    pub copy: u64,
    /// Counts from 1.
    pub part: u8,
    /// Start key of the page. Empty for the first page.
    pub start: Bytes,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Page {
    pub entries: Vec<(Bytes, Bytes)>,
    /// Start key of the next page of this part. `None` after the last page.
    pub next: Option<Bytes>,
}

/// Node ID for a copy that a backup takes. No follower has this ID, and no log is retained for it.
pub const BACKUP: NodeId = NodeId(u32::MAX);

/// Idle time after which a full copy expires.
pub const COPY_PAUSE_MAX: Duration = Duration::from_secs(60);

/// Role of a replica.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum ReplicaRole {
    /// Accepts writes.
    Leader,
    /// A leader that has stopped accepting writes and waits for a switchover.
    Paused,
    Follower,
}

impl fmt::Display for ReplicaRole {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            ReplicaRole::Leader => "leader",
            ReplicaRole::Paused => "paused",
            ReplicaRole::Follower => "follower",
        })
    }
}

/// Status of a follower as its leader sees it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct FollowerStatus {
    pub node: NodeId,
    pub progress: Progress,
    /// Time of the follower's last request, in microseconds since 1970.
    pub seen_micros: i64,
    /// Time for which the leader has had entries that the follower has not applied.
    pub lag: Duration,
}

/// Asks a leader whether followers have received all of its commits.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct ConfirmRequest {
    /// Number of followers required.
    pub count: usize,
    pub by: Confirmers,
    /// True if the followers must have applied the entries, not only flushed them.
    pub is_applied: bool,
    /// Maximum wait for the followers.
    pub wait: Duration,
}

/// Returns the number of followers that form a majority together with the leader.
pub fn followers_needed(n_others: usize) -> usize {
    n_others.div_ceil(2)
}

impl ConfirmRequest {
    /// Returns a request that a majority has flushed the entries. `others` are the replicas other
    /// than the leader.
    pub fn quorum(others: Vec<NodeId>, wait: Duration) -> ConfirmRequest {
        let count = followers_needed(others.len());
        ConfirmRequest { count, by: Confirmers::Of(others), is_applied: false, wait }
    }
}

/// Minimum time without contact to a leader before a replica votes for another one. Until then, the
/// leader may serve reads without contacting the other replicas.
pub const SILENCE_MIN: Duration = Duration::from_millis(1000);

/// Asks a replica to vote for a leader.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub struct VoteRequest {
    pub term: Term,
    /// The candidate's `ReplicaStatus::rank`.
    pub rank: (Term, LogIndex),
    /// True for a pre-vote, which promises nothing.
    pub is_trial: bool,
    /// The intended voter. A different process at the same address must not vote in its place.
    #[serde(with = "Since::<11>")]
    pub voter: Option<NodeId>,
}

/// The followers whose confirmations count.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Confirmers {
    Any,
    Of(Vec<NodeId>),
    /// The first reachable followers in the list. Later ones replace unreachable ones.
    First(Vec<NodeId>),
}

/// Checksum over a replica's entire state.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct StateChecksum {
    /// Number of rows, index entries and internal entries of the engine.
    pub entries: u64,
    pub checksum: u64,
}

/// A leader's log position and the time of that report, in microseconds since 1970.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct LeaderSeen {
    pub place: Place,
    pub seen_micros: i64,
}

/// Status of a replica.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct ReplicaStatus {
    pub role: ReplicaRole,
    /// The newest term that the replica has seen.
    pub term: Term,
    /// Term of the last log entry. Of two replicas, the one with the later term has all confirmed
    /// commits. With equal terms, the one with the longer log has them.
    pub last_term: Term,
    pub progress: Progress,
    /// On a follower, the leader's last reported position.
    pub leader: Option<LeaderSeen>,
    /// The leader incarnations that wrote the log, in log order.
    pub openings: Vec<Opening>,
    /// On a leader, the status of its followers.
    pub followers: Vec<FollowerStatus>,
    /// The other voters. A majority, counting the leader, must have an entry before it becomes
    /// visible. `None` if no quorum is required.
    pub voters: Option<BTreeSet<NodeId>>,
    /// The other voters, also while `voters` is `None` after an election or a change.
    #[serde(with = "Since::<11>")]
    pub electors: Option<BTreeSet<NodeId>>,
    /// The node that holds this replica, if its process has set it.
    #[serde(with = "Since::<11>")]
    pub node: Option<NodeId>,
}

impl ReplicaStatus {
    /// Returns the election rank. The replica with the highest rank has every commit that another
    /// replica has confirmed.
    pub fn rank(&self) -> (Term, LogIndex) {
        (self.last_term, self.progress.flushed.index)
    }
}

/// Returns the last index up to which two logs agree. Each log is given by its leader incarnations
/// and its last index.
pub fn common_end(one: (&[Opening], LogIndex), other: (&[Opening], LogIndex)) -> LogIndex {
    // The end of the part that the opening at a position wrote.
    let end = |(openings, last): (&[Opening], LogIndex), at: usize| match openings.get(at + 1) {
        Some(next) => LogIndex(next.first.0 - 1),
        None => last,
    };
    for (at, opening) in one.0.iter().enumerate().rev() {
        if let Some(same) = other.0.iter().position(|it| it == opening) {
            return end(one, at).min(end(other, same));
        }
    }
    LogIndex(0)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn majority_includes_the_leader() {
        assert_eq!([0, 1, 2, 3, 4].map(followers_needed), [0, 1, 1, 2, 2]);
    }

    #[test]
    fn logs_diverge_where_another_leader_writes() {
        let opening = |first, mark| Opening { first: LogIndex(first), mark };
        let old = [opening(1, 7), opening(50, 8)];
        let promoted = [opening(1, 7), opening(50, 8), opening(81, 9)];
        let end = |one, other| common_end(one, other).0;
        // The old leader had 20 unreplicated entries.
        assert_eq!(end((&old, LogIndex(100)), (&promoted, LogIndex(300))), 80);
        assert_eq!(end((&promoted, LogIndex(300)), (&old, LogIndex(100))), 80);
        // Nothing is written after the promotion yet.
        assert_eq!(end((&old, LogIndex(100)), (&old, LogIndex(80))), 80);
        let restored = [opening(1, 7), opening(31, 10)];
        assert_eq!(end((&restored, LogIndex(90)), (&promoted, LogIndex(300))), 30);
        assert_eq!(end((&old, LogIndex(100)), (&[opening(1, 3)], LogIndex(5))), 0);
    }
}

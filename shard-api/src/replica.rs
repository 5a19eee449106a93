//! Replicas of a shard: what a follower asks of its leader, and how either of them is.
//!
//! A follower has the leader's log, entry by entry at the same places, and makes its state of it.
//! It asks for what comes behind its place; the question itself tells the leader how far it is.
//! Lives here: what these requests say. Not here: who asks and applies (`shard_node::replica`), and
//! who leads (the meta shard).

use std::{collections::BTreeSet, fmt, time::Duration};

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::{
    client::StorageStats,
    ids::{LogIndex, Lsn, NodeId, StorageId, Term},
    version::Since,
};

/// Who wrote a part of a log: each start of a leader draws a mark.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Opening {
    /// The first entry that it wrote.
    pub first: LogIndex,
    /// Never 0.
    pub mark: u64,
}

/// A place in a log, by number and by bytes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Place {
    pub index: LogIndex,
    pub lsn: Lsn,
}

/// How far a follower is.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Progress {
    /// Its log ends there, durably.
    pub flushed: Place,
    /// What its readers see.
    pub applied: Place,
}

/// Asks a leader for what its log has behind a follower's.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct LogRequest {
    pub follower: NodeId,
    pub progress: Progress,
    /// The opening that wrote the last entry of the follower's log.
    pub opening: u64,
    /// The newest term that the follower knows. A leader of an older one has been replaced.
    pub term: Term,
    /// The last answer that it got.
    pub heard: u64,
    /// Without anything new, how long to wait for it.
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
}

/// An entry as the log has it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct LogRecord {
    pub term: Term,
    pub payload: Bytes,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub enum LogAnswer {
    /// What comes next, about `LOG_BYTES` at a time; nothing, if nothing came.
    Entries {
        /// The leader's: a follower that has pledged itself to a later one takes nothing.
        term: Term,
        entries: Vec<LogRecord>,
        /// What the leader's readers see.
        leader: Place,
        /// Drawn for this answer. A leader knows by it what has arrived.
        number: u64,
        /// The leader's commit index; `None`: the index of `leader`.
        #[serde(with = "Since::<11>")]
        committed: Option<LogIndex>,
        /// Some replica may still need the log after this position, so followers retain it too.
        #[serde(with = "Since::<11>")]
        retained: Option<Place>,
    },
    /// The leader does not have the follower's place: it has given up that part of its log, or has
    /// other entries there.
    Apart,
}

/// Bytes of entries in one answer; a single one may be larger.
pub const LOG_BYTES: usize = 4 << 20;

/// The beginning of a whole copy: what it will be once its pages have been read.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct CopyStart {
    /// Names the copy in requests for pages. Forgotten when nobody asks for so long
    /// (`COPY_PAUSE_MAX`).
    pub copy: u64,
    pub place: Place,
    /// Of the entry there.
    pub term: Term,
    /// The newest change of a reference table up to there.
    pub linked: LogIndex,
    pub counts: Vec<(StorageId, StorageStats)>,
}

/// A page of a copy: keys of one part of the state, in order.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct PageRequest {
    pub copy: u64,
    /// Counts from 1.
    pub part: u8,
    /// Where the page begins; empty: with the first key.
    pub start: Bytes,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Page {
    pub entries: Vec<(Bytes, Bytes)>,
    /// Where the next page of this part begins; `None`: there is none.
    pub next: Option<Bytes>,
}

/// Copies a shard for a backup. No follower has this number, and no log is kept for it.
pub const BACKUP: NodeId = NodeId(u32::MAX);

/// How long a copy may pause before it is forgotten.
pub const COPY_PAUSE_MAX: Duration = Duration::from_secs(60);

/// What a replica does.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum ReplicaRole {
    /// It takes writes.
    Leader,
    /// It has taken writes, and waits for another one to lead.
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

/// A follower, as its leader knows it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct FollowerStatus {
    pub node: NodeId,
    pub progress: Progress,
    /// When it last asked, microseconds since 1970.
    pub seen_micros: i64,
    /// For how long the leader has had something that the follower has not applied.
    pub lag: Duration,
}

/// Asks a leader whether followers have all that it has committed.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct ConfirmRequest {
    /// So many of them.
    pub count: usize,
    pub by: Confirmers,
    /// They must show it, and not only have it on their disks.
    pub is_applied: bool,
    /// How long to wait for them.
    pub wait: Duration,
}

/// Followers that are more than half of the replicas, with their leader.
pub fn followers_needed(n_others: usize) -> usize {
    n_others.div_ceil(2)
}

impl ConfirmRequest {
    /// More than half of the replicas, of which the others are these, have it on their disks.
    pub fn quorum(others: Vec<NodeId>, wait: Duration) -> ConfirmRequest {
        let count = followers_needed(others.len());
        ConfirmRequest { count, by: Confirmers::Of(others), is_applied: false, wait }
    }
}

/// A replica that has not heard of a leader for so long votes for another one. Until then a leader
/// may answer reads that nobody else hears of.
pub const SILENCE_MIN: Duration = Duration::from_millis(1000);

/// Asks a replica to vote for a leader.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub struct VoteRequest {
    pub term: Term,
    /// The candidate's, as `ReplicaStatus::rank` has it.
    pub rank: (Term, LogIndex),
    /// Whether it would: nothing is promised.
    pub is_trial: bool,
    /// The voter that is meant. Another process at its address must not vote in its name.
    #[serde(with = "Since::<11>")]
    pub voter: Option<NodeId>,
}

/// Whose word counts.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Confirmers {
    Any,
    Of(Vec<NodeId>),
    /// The first of these that are there; later ones stand in for those that are away.
    First(Vec<NodeId>),
}

/// Everything that a replica has, in one number.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct StateChecksum {
    /// Rows, index entries, and what the engine keeps besides.
    pub entries: u64,
    pub checksum: u64,
}

/// Where a leader was, and when that was said, microseconds since 1970.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct LeaderSeen {
    pub place: Place,
    pub seen_micros: i64,
}

/// How a replica is.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct ReplicaStatus {
    pub role: ReplicaRole,
    /// The newest that it knows.
    pub term: Term,
    /// In which the last entry of its log was written. Of two replicas, the one with the later term
    /// has all that was confirmed; of the same term, the one with the longer log.
    pub last_term: Term,
    pub progress: Progress,
    /// A follower's, when it last heard of it.
    pub leader: Option<LeaderSeen>,
    /// Who wrote its log, in the order of that.
    pub openings: Vec<Opening>,
    /// A leader's.
    pub followers: Vec<FollowerStatus>,
    /// The others of which more than half, with a leader, must have what it shows; `None`: nobody
    /// must.
    pub voters: Option<BTreeSet<NodeId>>,
    /// The other voters, also while `voters` is `None` after an election or a change.
    #[serde(with = "Since::<11>")]
    pub electors: Option<BTreeSet<NodeId>>,
    /// The node that holds this replica, if its process has set it.
    #[serde(with = "Since::<11>")]
    pub node: Option<NodeId>,
}

impl ReplicaStatus {
    /// Whoever has the highest has every commit that another replica has confirmed.
    pub fn rank(&self) -> (Term, LogIndex) {
        (self.last_term, self.progress.flushed.index)
    }
}

/// Up to where two logs are one: each by its openings and its last entry.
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
    fn more_than_half_with_the_leader() {
        assert_eq!([0, 1, 2, 3, 4].map(followers_needed), [0, 1, 1, 2, 2]);
    }

    #[test]
    fn logs_part_where_somebody_else_writes() {
        let opening = |first, mark| Opening { first: LogIndex(first), mark };
        let old = [opening(1, 7), opening(50, 8)];
        let promoted = [opening(1, 7), opening(50, 8), opening(81, 9)];
        let end = |one, other| common_end(one, other).0;
        // The old leader had 20 entries that nobody else has.
        assert_eq!(end((&old, LogIndex(100)), (&promoted, LogIndex(300))), 80);
        assert_eq!(end((&promoted, LogIndex(300)), (&old, LogIndex(100))), 80);
        // Nothing is written behind the promotion yet.
        assert_eq!(end((&old, LogIndex(100)), (&old, LogIndex(80))), 80);
        let restored = [opening(1, 7), opening(31, 10)];
        assert_eq!(end((&restored, LogIndex(90)), (&promoted, LogIndex(300))), 30);
        assert_eq!(end((&old, LogIndex(100)), (&[opening(1, 3)], LogIndex(5))), 0);
    }
}

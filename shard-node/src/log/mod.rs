//! The shard log: the authoritative, ordered history of a shard.
//!
//! This module has the segmented, checksummed, group-committed log, its recovery and its file
//! layer. `txn` and `storage` interpret entries, and `replica` decides which replica may write. The
//! log is the WAL, the stream that followers pull, and the Raft log. So it stores terms and a vote
//! and supports truncation, but makes no decisions about them.
//!
//! ```text
//!  append ──► encode batch ──► pwrite ──────────► readable, Ticket          (one sequencer thread)
//!                                 │
//!  wait(ticket) ──► first waiter fdatasyncs for everyone ──► durable         (group commit)
//!                                 │
//!                   nothing newer? write the idle mark
//! ```
//!
//! - **Order.** Indexes are contiguous from 1. The durable entries are always a prefix of the
//!   appended entries.
//! - **Integrity.** An acknowledged entry is read back exactly, or the log refuses to open
//!   (`LogError::Corrupt`). Only a tail that is not proven durable is dropped, and `OpenReport`
//!   reports it. The log cannot detect the loss of the last batch together with both of its marks.
//!   So a shard rejects a state that is ahead of its log.
//! - **Fail-stop.** After a failed write or fsync, the page cache and the disk may disagree
//!   permanently. The log is then poisoned: every later append, wait or purge fails until the
//!   process restarts and recovers from the disk.
//!
//! The format is described in `docs/format/log.md`.

pub mod crash_files;

mod error;

mod files;

mod format;

mod segment;

mod metadata;

mod recovery;

mod segmented;

mod append;

mod group_commit;

mod read;

mod retire;

mod filler;

pub(crate) mod salvage;

#[cfg(test)]
mod tests;

#[cfg(test)]
mod crash_tests;

#[cfg(test)]
mod damage_tests;

use std::ops::Range;

use bytes::Bytes;
use cortex_shard_api::ids::{LogIndex, Term};

pub use error::LogError;
pub use files::{DirLock, DiskFiles, LogFile, LogFiles};
pub use format::{ENTRY_BYTES_MAX, LogId};
pub(crate) use metadata::carry_vote;
pub use recovery::OpenReport;
pub use segmented::SegmentedLog;

/// One entry of the log. `txn` defines the payload.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Entry {
    pub term: Term,
    pub index: LogIndex,
    /// At most [`ENTRY_BYTES_MAX`]. Bigger transactions are cut into several entries by the engine.
    pub payload: Bytes,
}

/// A log index with the term in which it was written. Raft calls this a log ID.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct LogPoint {
    pub index: LogIndex,
    pub term: Term,
}

/// A handle that [`ShardLog::append`] returns and [`ShardLog::wait`] takes to wait for durability.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Ticket {
    /// The last batch that must be synced.
    pub(crate) batch: u64,
    /// The last entry that the ticket covers.
    pub last: LogIndex,
}

/// A Raft vote. It is fsynced before the reply is sent.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Vote {
    pub term: Term,
    /// The node voted for, or `None` if the term is known but no vote was cast.
    pub node: Option<u64>,
    /// True if a quorum granted the vote (openraft distinguishes the two cases).
    pub is_committed: bool,
}

/// Options for opening a log.
#[derive(Clone, Debug)]
pub struct LogOptions {
    /// Size of a segment once the log is busy. The first segments are smaller, so that small shards stay small.
    pub segment_bytes: u64,
    /// How segments are filled with zeros before use.
    pub prefill: Prefill,
    /// Create the log if the directory holds none. Without it a missing log is an error: a shard that lost its log must
    /// not start as an empty one.
    pub create: bool,
    /// The ID that a new log gets and an existing log must have. With `None`, a new log gets a
    /// random ID and any existing log is accepted.
    pub log_id: Option<LogId>,
}

impl Default for LogOptions {
    fn default() -> LogOptions {
        LogOptions {
            segment_bytes: 16 << 20,
            prefill: Prefill::Background,
            create: true,
            log_id: None,
        }
    }
}

/// The strategy for preallocating segments.
///
/// Overwriting existing blocks costs one disk write per fsync, while growing a file also costs a
/// journal commit. So the next segment is filled with zeros before it is needed, which gives 1.4 to
/// 2 times the throughput.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Prefill {
    /// Files grow as they are written. For tests, and where space matters more than speed.
    Off,
    /// The append that opens a segment fills it. Deterministic, for the crash tests.
    Inline,
    /// A thread fills the next segment when the active one is half full.
    Background,
}

/// The contract between a shard and its log.
///
/// - One thread appends, truncates and resets (the sequencer); any thread may wait, read, purge and ask.
/// - An entry is readable when `append` returns, and durable when `wait` returns. Apply and send only what is durable.
/// - Errors: after an I/O error every mutation fails with [`LogError::Poisoned`].
pub trait ShardLog: Send + Sync {
    /// Returns the ID stored in every file of this log. Two histories never share an ID.
    fn log_id(&self) -> LogId;

    /// Writes entries whose indexes continue the log. A gap is [`LogError::Gap`] and writes nothing.
    fn append(&self, entries: Vec<Entry>) -> Result<Ticket, LogError>;

    /// Blocks until everything the ticket covers is durable. Waiters share one fdatasync.
    fn wait(&self, ticket: Ticket) -> Result<(), LogError>;

    /// Makes everything appended so far durable.
    fn sync(&self) -> Result<(), LogError>;

    /// Returns the oldest readable index, or `last_index + 1` if the log is empty.
    fn first_index(&self) -> LogIndex;

    /// Returns the newest index, durable or not, or the purge point's index if the log is empty.
    fn last_index(&self) -> LogIndex;

    /// Returns `last_index` with its term.
    fn last_point(&self) -> LogPoint;

    /// Returns the newest index that survives a crash.
    fn durable_index(&self) -> LogIndex;

    /// Returns entries from `range` in order: as many as fit in `max_bytes` of payload, but at
    /// least one. The result is empty if the range begins after the end. Fails with
    /// [`LogError::Purged`] if it begins before `first_index`.
    fn read(&self, range: Range<LogIndex>, max_bytes: usize) -> Result<Vec<Entry>, LogError>;

    /// Removes `index` and everything after it, durably.
    fn truncate_from(&self, index: LogIndex) -> Result<(), LogError>;

    /// Discards everything up to and including `index`, which must be durable. Whole segments are
    /// reused.
    fn purge_to(&self, index: LogIndex) -> Result<(), LogError>;

    /// Returns the purge point: the entry before `first_index`.
    fn purge_point(&self) -> LogPoint;

    /// Discards every entry and continues after `point`. Used when a follower has installed a
    /// snapshot.
    fn reset_to(&self, point: LogPoint) -> Result<(), LogError>;

    /// Returns a small durable value.
    fn metadata(&self, key: &str) -> Option<Bytes>;

    /// Sets a small durable value (`None` removes it); durable on return.
    fn set_metadata(&self, key: &str, value: Option<Bytes>) -> Result<(), LogError>;

    /// Returns the last vote that was set.
    fn vote(&self) -> Option<Vote>;

    /// Sets the vote; durable on return.
    fn set_vote(&self, vote: Vote) -> Result<(), LogError>;

    /// Returns the reason why the log rejects writes, if it does.
    fn poisoned(&self) -> Option<String>;

    /// Returns the damage that a read has found in a segment that is still in use.
    fn damage(&self) -> Option<String> {
        None
    }
}

/// How much a replay holds in memory at a time (one entry may be larger).
const REPLAY_BYTES: usize = 4 << 20;

impl dyn ShardLog + '_ {
    /// Streams `range`, holding a few MiB at a time. Ends early only at the end of the log or with an error.
    pub fn replay(&self, range: Range<LogIndex>) -> Replay<'_> {
        Replay { log: self, range, ready: Vec::new().into_iter(), is_done: false }
    }
}

/// Iterator over [`ShardLog::read`], returned by `replay`.
pub struct Replay<'a> {
    log: &'a dyn ShardLog,
    range: Range<LogIndex>,
    ready: std::vec::IntoIter<Entry>,
    is_done: bool,
}

impl Iterator for Replay<'_> {
    type Item = Result<Entry, LogError>;

    fn next(&mut self) -> Option<Self::Item> {
        if let Some(entry) = self.ready.next() {
            return Some(Ok(entry));
        }
        if self.is_done || self.range.start >= self.range.end {
            return None;
        }
        match self.log.read(self.range.clone(), REPLAY_BYTES) {
            Ok(entries) => {
                let last = entries.last()?.index;
                self.range.start = LogIndex(last.0 + 1);
                self.ready = entries.into_iter();
                self.ready.next().map(Ok)
            }
            Err(error) => {
                self.is_done = true;
                Some(Err(error))
            }
        }
    }
}

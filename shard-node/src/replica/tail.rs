//! The end of a replica's log: appending, the commit index, and truncation.
//!
//! ```text
//!   checkpoint ≤ applied ≤ replayed ≤ committed ≤ flushed ≤ appended
//! ```
//!
//! Only committed entries reach the state. Entries after the commit index can be truncated.
//! `replayed` is ahead of `applied` by the chunks of a transaction without a commit record.
//!
//! Every change goes through a [`LogWriter`]. It is a lock and not a request to the sequencer, so
//! a follower acknowledges entries and votes while the sequencer applies a large commit.

use std::{
    collections::VecDeque,
    io,
    ops::Range,
    sync::atomic::{AtomicU64, Ordering},
};

use cortex_shard_api::{
    LogIndex, ShardError,
    ids::{Lsn, Term},
    replica::{LOG_BYTES, Place},
};
use parking_lot::{Mutex, MutexGuard};
use tokio::sync::watch;

use crate::{
    core::Core,
    incarnations,
    log::{Entry, LogError, Vote},
    replica::commit_file::CommitFile,
};

/// Payload bytes of the newest entries that stay in memory for shipping and applying.
const CACHE_BYTES: usize = 256 << 10;

/// The last durable entry of a log.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct LogEnd {
    pub place: Place,
    pub term: Term,
    /// Mark of the leader incarnation that wrote the entry.
    pub opening: u64,
}

/// Positions at the end of the log.
pub(crate) struct Tail {
    /// The writer's lock, held during file operations.
    appended: Mutex<Place>,
    flushed: Mutex<LogEnd>,
    /// The last entry that followers may fetch. It is ahead of `flushed` during the leader's sync.
    pub logged: watch::Sender<LogIndex>,
    pub committed: watch::Sender<LogIndex>,
    /// The last entry that the sequencer has passed to the state.
    pub replayed: watch::Sender<LogIndex>,
    /// Parts of the state may hold entries up to this index. Keyspaces flush independently, and
    /// the stored commit index can be too low after a power loss.
    uncertain: AtomicU64,
    /// The term of the stored vote. The term in memory can be later.
    stored_term: AtomicU64,
    cache: Mutex<Cache>,
    file: CommitFile,
}

/// Consecutive entries at the end of the log.
#[derive(Default)]
struct Cache {
    entries: VecDeque<Entry>,
    n_bytes: usize,
}

impl Cache {
    fn push(&mut self, entry: Entry) {
        if self.entries.back().is_some_and(|last| last.index.0 + 1 != entry.index.0) {
            *self = Cache::default();
        }
        self.n_bytes += entry.payload.len();
        self.entries.push_back(entry);
        while self.n_bytes > CACHE_BYTES
            && let Some(oldest) = self.entries.pop_front()
        {
            self.n_bytes -= oldest.payload.len();
        }
    }
}

impl Tail {
    /// `replayed`: the entry at which recovery stopped.
    pub(crate) fn new(
        end: LogEnd,
        replayed: LogIndex,
        stored_term: Term,
        file: CommitFile,
    ) -> Tail {
        Tail {
            appended: Mutex::new(end.place),
            flushed: Mutex::new(end),
            logged: watch::Sender::new(end.place.index),
            committed: watch::Sender::new(replayed),
            replayed: watch::Sender::new(replayed),
            uncertain: AtomicU64::new(end.place.index.0),
            stored_term: AtomicU64::new(stored_term.0),
            cache: Mutex::default(),
            file,
        }
    }

    pub(crate) fn flushed(&self) -> LogEnd {
        *self.flushed.lock()
    }

    /// Returns the last entry that followers may fetch.
    pub(crate) fn offered(&self) -> LogIndex {
        let logged = *self.logged.borrow();
        logged.max(self.flushed().place.index)
    }

    pub(crate) fn stored_term(&self) -> Term {
        Term(self.stored_term.load(Ordering::Acquire))
    }

    pub(crate) fn commit_index(&self) -> LogIndex {
        *self.committed.borrow()
    }

    /// Returns the last entry that parts of the state may hold since before the restart.
    pub(crate) fn uncertain(&self) -> LogIndex {
        LogIndex(self.uncertain.load(Ordering::Acquire))
    }

    /// True if all parts of the state are at the same entry.
    pub(crate) fn is_consistent(&self) -> bool {
        *self.replayed.borrow() >= self.uncertain()
    }

    /// True if committed entries wait to be applied.
    pub(crate) fn is_applying(&self) -> bool {
        let committed = self.commit_index();
        *self.replayed.borrow() < committed
    }

    /// Waits until the entries that are committed now are applied.
    pub(crate) async fn applied(&self) {
        let (committed, mut replayed) = (self.commit_index(), self.replayed.subscribe());
        // The sender lives as long as `self`.
        let _ = replayed.wait_for(|replayed| *replayed >= committed).await;
    }

    /// Lets the next recovery replay up to `index`. Called before the entries are applied.
    pub(crate) fn record_commit(&self, index: LogIndex) -> io::Result<()> {
        self.file.update(index)
    }

    /// Returns the entries of `range` if all of them are in memory.
    pub(crate) fn cached(&self, range: Range<LogIndex>) -> Option<Vec<Entry>> {
        if range.is_empty() {
            return Some(Vec::new());
        }
        let entries = &self.cache.lock().entries;
        let first = entries.front()?.index.0;
        let (start, end) = (range.start.0.checked_sub(first)?, range.end.0 - first);
        (end <= entries.len() as u64)
            .then(|| entries.range(start as usize..end as usize).cloned().collect())
    }

    fn set_flushed(&self, end: LogEnd) {
        *self.flushed.lock() = end;
        self.logged.send_replace(end.place.index);
    }
}

/// Exclusive access to the end of the log and to the stored vote. Its methods block on the disk.
pub(crate) struct LogWriter<'a> {
    core: &'a Core,
    end: MutexGuard<'a, Place>,
}

impl Core {
    /// Waits for the current writer. Fails once the shard is poisoned.
    pub(crate) fn log_writer(&self) -> Result<LogWriter<'_>, ShardError> {
        let end = self.tail.appended.lock();
        self.check_healthy()?;
        Ok(LogWriter { core: self, end })
    }

    /// Reads the first entries of `range`, about `LOG_BYTES` of them.
    pub(crate) fn read_entries(&self, range: Range<LogIndex>) -> Result<Vec<Entry>, LogError> {
        match self.tail.cached(range.clone()) {
            Some(entries) => Ok(entries),
            None => self.log.read(range, LOG_BYTES),
        }
    }
}

impl LogWriter<'_> {
    /// Returns the position of the last appended entry.
    pub(crate) fn end(&self) -> Place {
        *self.end
    }

    /// Appends entries without a sync. `is_replicated`: they will soon be read again.
    pub(crate) fn append(
        &mut self,
        entries: Vec<Entry>,
        is_replicated: bool,
    ) -> Result<(), ShardError> {
        let core = self.core;
        let Some(index) = entries.last().map(|last| last.index) else { return Ok(()) };
        let n_bytes: u64 = entries.iter().map(|entry| entry.payload.len() as u64).sum();
        core.log_bytes.fetch_add(n_bytes, Ordering::Relaxed);
        // Logs are compared by incarnation, also where they are not committed.
        entries
            .iter()
            .filter_map(incarnations::begun_by)
            .for_each(|it| core.incarnations.begin(it));
        if is_replicated {
            let mut cache = core.tail.cache.lock();
            entries.iter().for_each(|entry| cache.push(entry.clone()));
        }
        self.write(|| core.log.append(entries).map(drop))?;
        *self.end = Place { index, lsn: Lsn(self.end.lsn.0 + n_bytes) };
        Ok(())
    }

    /// Lets followers fetch the appended entries during the sync. A commit still waits for the
    /// sync, and a leader that loses the entries in a crash never resumes its term.
    pub(crate) fn offer(&self) {
        let (tail, end) = (&self.core.tail, self.end.index);
        let first = tail.cache.lock().entries.front().map(|entry| entry.index);
        if first.is_some_and(|first| first.0 <= tail.flushed().place.index.0 + 1) {
            tail.logged.send_replace(end);
        }
    }

    /// Makes the appended entries durable, and available to followers.
    pub(crate) fn sync(&mut self) -> Result<(), ShardError> {
        let (core, place) = (self.core, *self.end);
        if place != core.tail.flushed().place {
            self.write(|| core.log.sync())?;
            let (term, opening) = (core.log.last_point().term, core.incarnations.of(place.index));
            core.tail.set_flushed(LogEnd { place, term, opening });
        }
        Ok(())
    }

    /// Makes recovery stop at the commit index. Called before uncommitted entries are appended.
    pub(crate) fn limit_recovery(&self) -> Result<(), ShardError> {
        let tail = &self.core.tail;
        let created = || tail.file.create(tail.commit_index());
        self.write(|| created().map_err(|error| LogError::io("create COMMIT", error)))
    }

    /// Raises the commit index. The entry must be durable here.
    pub(crate) fn commit(&self, index: LogIndex) {
        self.core.tail.committed.send_if_modified(|committed| {
            let is_newer = index > *committed;
            *committed = index.max(*committed);
            is_newer
        });
    }

    /// Removes the entries after `last`, which must not be committed.
    pub(crate) fn truncate(&mut self, last: LogIndex) -> Result<(), ShardError> {
        let (core, removed) = (self.core, LogIndex(last.0 + 1));
        let failed = |error: LogError| error.into_shard_error(core.id);
        let mut lsn = self.end.lsn;
        for entry in core.log.replay(removed..LogIndex(self.end.index.0 + 1)) {
            lsn.0 -= entry.map_err(failed)?.payload.len() as u64;
        }
        let (place, term) = (Place { index: last, lsn }, term_of(core, last).map_err(failed)?);
        // First, so that no request acknowledges a removed entry.
        core.tail.set_flushed(LogEnd { place, term, opening: core.incarnations.of(last) });
        *core.tail.cache.lock() = Cache::default();
        self.write(|| core.log.truncate_from(removed))?;
        core.incarnations.truncate(last);
        core.tail.uncertain.fetch_min(last.0, Ordering::AcqRel);
        *self.end = place;
        Ok(())
    }

    /// Stops leading and stores the term, so that entries of earlier terms are rejected.
    /// `leads`: this replica is about to lead in it.
    pub(crate) fn enter_term(&mut self, term: Term, leads: bool) -> Result<(), ShardError> {
        let core = self.core;
        core.replica_state.follow(term);
        // A vote compares durable entries, so none may become durable after it.
        self.sync()?;
        self.write(|| core.log.set_vote(Vote { term, node: None, is_committed: leads }))?;
        core.tail.stored_term.store(term.0, Ordering::Release);
        Ok(())
    }

    /// Runs a disk write. After a failure the disk's contents are unknown until a restart.
    fn write(&self, write: impl FnOnce() -> Result<(), LogError>) -> Result<(), ShardError> {
        let core = self.core;
        core.quorum.begin_write();
        write().map_err(|error| {
            core.stop_writes(&error.to_string());
            error.into_shard_error(core.id)
        })?;
        core.quorum.end_write();
        Ok(())
    }
}

/// The term of an entry that may be purged.
pub(crate) fn term_of(core: &Core, index: LogIndex) -> Result<Term, LogError> {
    let purged = core.log.purge_point();
    if index <= purged.index {
        return Ok(purged.term);
    }
    let read = core.log.read(index..LogIndex(index.0 + 1), 1)?;
    Ok(read.first().map_or(purged.term, |entry| entry.term))
}

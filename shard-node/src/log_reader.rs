//! Reads the log for its consumers: as entries for replicas and backups, and as transactions for
//! shard moves and the copies of reference tables.
//!
//! A `LogReader` reads only applied entries, so a consumer is never ahead of the shard, even after
//! a crash.

use std::{ops::Range, sync::Arc};

use cortex_shard_api::{
    LogIndex, ShardError, ShardId,
    copies::{CopyCursor, CopyPart},
    log_holds::HeldEntries,
    replica::{LOG_BYTES, LogRecord},
};

use crate::{
    core::Core,
    entry::{Chunks, Entry, EntryError, OpenChunks, StoredOps},
    log::LogError,
    storage::{StorageError, storage_error},
};

/// Maximum log bytes scanned per answer. If nothing is found, the consumer receives the position
/// reached.
const SCANNED_BYTES_MAX: usize = 32 << 20;

/// The reason why a read has failed.
#[derive(Debug, thiserror::Error)]
pub(crate) enum Stop {
    #[error("the position belongs to another log")]
    Foreign,
    #[error(transparent)]
    Log(#[from] LogError),
    #[error(transparent)]
    Storage(#[from] StorageError),
}

impl From<EntryError> for Stop {
    fn from(error: EntryError) -> Stop {
        Stop::Storage(error.into())
    }
}

impl Stop {
    /// Returns `answer` if the log lacks the position, so that the consumer must start over.
    pub(crate) fn if_lost<T>(self, shard: ShardId, answer: T) -> Result<T, ShardError> {
        match self {
            Stop::Foreign | Stop::Log(LogError::Purged { .. }) => Ok(answer),
            Stop::Log(error) => Err(error.into_shard_error(shard)),
            Stop::Storage(error) => Err(storage_error(shard, error)),
        }
    }
}

/// Returns the first entries of a range, about `LOG_BYTES` of them.
pub(crate) async fn records(core: &Core, range: Range<LogIndex>) -> Result<Vec<LogRecord>, Stop> {
    let entries = match core.tail.cached(range.clone()) {
        Some(entries) => entries,
        None => {
            let end = range.end.min(LogIndex(core.tail.flushed().place.index.0 + 1));
            let log = Arc::clone(&core.log);
            let read = crate::blocking(move || log.read(range.start..end, LOG_BYTES)).await;
            read.map_err(|_| StorageError::Io("a read of the log was interrupted".to_owned()))??
        }
    };
    Ok(entries.into_iter().map(|it| LogRecord { term: it.term, payload: it.payload }).collect())
}

/// Collects the changes of one answer.
pub(crate) trait Consumer {
    /// Decides by a transaction's first operations whether `take` receives the transaction.
    fn wants(&mut self, head: StoredOps) -> Result<bool, Stop>;

    /// Takes a small transaction, or a chunk of a large one. After `false`, the next answer begins
    /// with the same operations.
    fn take(&mut self, ops: StoredOps, is_chunk: bool) -> Result<bool, Stop>;

    fn is_empty(&self) -> bool;

    fn is_full(&self) -> bool;
}

/// A consumer's position, for one answer.
pub(crate) struct LogReader<'a> {
    core: &'a Core,
    cursor: CopyCursor,
    last: LogIndex,
    /// The bytes and the entries that were scanned.
    pub n_bytes: usize,
    pub n_entries: u64,
}

impl LogReader<'_> {
    /// `last` is an applied entry, at which the reader stops.
    pub(crate) fn new(
        core: &Core,
        cursor: CopyCursor,
        last: LogIndex,
    ) -> Result<LogReader<'_>, Stop> {
        let is_ordered =
            |it: CopyPart| it.first.0 > 0 && [it.first, it.next, it.commit].is_sorted();
        if cursor.after > last
            || !core.incarnations.contains(cursor)
            || !cursor.part.is_none_or(is_ordered)
        {
            return Err(Stop::Foreign);
        }
        Ok(LogReader { core, cursor, last, n_bytes: 0, n_entries: 0 })
    }

    /// Returns the position at which the next answer begins.
    pub(crate) fn cursor(&self) -> CopyCursor {
        self.core.incarnations.marked(self.cursor)
    }

    /// Passes the entries up to `index` without reading them.
    pub(crate) fn skip_to(&mut self, index: LogIndex) {
        self.cursor.after = self.cursor.after.max(index);
    }

    fn unread(&self) -> Range<LogIndex> {
        LogIndex(self.cursor.after.0 + 1)..LogIndex(self.last.0 + 1)
    }

    /// Returns the next entries as they are stored.
    pub(crate) async fn entries(mut self) -> Result<HeldEntries, Stop> {
        let entries = records(self.core, self.unread()).await?;
        self.cursor.after.0 += entries.len() as u64;
        Ok(HeldEntries { entries, next: self.cursor() })
    }

    /// Reads whole transactions in commit order, or a part of one large transaction.
    pub(crate) fn transactions(&mut self, consumer: &mut impl Consumer) -> Result<(), Stop> {
        if let Some(part) = self.cursor.part {
            let chunks = self.wanted_chunks(part, consumer)?.ok_or(Stop::Foreign)?;
            return self.read_part(part, chunks, consumer);
        }
        let (core, mut begun) = (self.core, None);
        for entry in core.log.replay(self.unread()) {
            let (entry, before) = (entry?, begun.take());
            match Entry::decode(&entry.payload)? {
                Entry::Batch { ops, .. } => {
                    let ops = ops.at(entry.index);
                    if consumer.wants(ops.clone())? && !consumer.take(ops, false)? {
                        break;
                    }
                }
                Entry::Commit { chunks, .. } => {
                    let first = chunks.begin_at(before)?;
                    let part = CopyPart { first, next: first, commit: entry.index };
                    if self.wanted_chunks(part, consumer)?.is_some() {
                        if consumer.is_empty() {
                            self.read_part(part, chunks, consumer)?;
                        }
                        break;
                    }
                }
                // A chunk counts only with its commit record, so the cursor stays before it.
                Entry::Chunk { id, .. } => {
                    begun = Some(OpenChunks::with(before, id, entry.index));
                    continue;
                }
                Entry::Stage
                | Entry::StagedChunk { .. }
                | Entry::Discard { .. }
                | Entry::Drop { .. }
                | Entry::Dropped { .. } => {}
            }
            self.cursor.after = entry.index;
            if self.count(entry.payload.len()) || consumer.is_full() {
                break;
            }
        }
        Ok(())
    }

    /// Counts an entry. Returns true if the answer has scanned enough.
    fn count(&mut self, n_bytes: usize) -> bool {
        self.n_bytes += n_bytes;
        self.n_entries += 1;
        self.n_bytes >= SCANNED_BYTES_MAX
    }

    fn wanted_chunks(
        &self,
        part: CopyPart,
        consumer: &mut impl Consumer,
    ) -> Result<Option<Chunks>, Stop> {
        let read = |index: LogIndex| -> Result<Entry, Stop> {
            let entry = self.core.log.replay(index..LogIndex(index.0 + 1)).next();
            Ok(Entry::decode(&entry.ok_or(Stop::Foreign)??.payload)?)
        };
        let Entry::Commit { chunks, ops, .. } = read(part.commit)? else {
            return Err(Stop::Foreign);
        };
        let head = match chunks {
            Chunks::Staged(_) => ops,
            Chunks::Of(_) | Chunks::From(_) => {
                chunks.ops_of(read(part.first)?).ok_or(Stop::Foreign)?
            }
        };
        Ok(consumer.wants(head.at(part.commit))?.then_some(chunks))
    }

    fn read_part(
        &mut self,
        mut part: CopyPart,
        chunks: Chunks,
        consumer: &mut impl Consumer,
    ) -> Result<(), Stop> {
        let core = self.core;
        for entry in core.log.replay(part.next..part.commit) {
            let entry = entry?;
            if let Some(ops) = chunks.ops_of(Entry::decode(&entry.payload)?)
                && !consumer.take(ops.at(part.commit), true)?
            {
                break;
            }
            part.next = LogIndex(entry.index.0 + 1);
            if self.count(entry.payload.len()) || consumer.is_full() {
                break;
            }
        }
        self.cursor = chunks.cursor(part);
        Ok(())
    }
}

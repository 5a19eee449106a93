//! The source of a move: returns pages of a snapshot, then the logged changes of the moving rows.
//!
//! Only durable, applied data is read, so a target is never ahead of its source, even after a
//! crash.

use std::ops::ControlFlow;

use bytes::Bytes;
use cortex_shard_api::{
    LogIndex, ShardError,
    client::{Key, RequestContext},
    copies::{CHANGES_BYTES, CopyCursor, CopyPart},
    moves::{MovedRow, MovingFrom, MovingRequest, MovingRows},
    row::apart::has_references,
};

use super::{Ranges, is_cleaning};
use crate::{
    core::Core,
    entry::{Entry, OpenChunks, StoredOps},
    log::LogError,
    shard::Shard,
    storage::{KeyRange, Keyspace, StorageError, storage_error},
    txn::snapshot::{ReadView, split, version_and_row},
};

/// Size at which an answer is split. Tests use a small size, so that transactions of many parts
/// stay fast.
const ANSWER_BYTES: usize = if cfg!(test) { 1 << 10 } else { CHANGES_BYTES };

/// Maximum log bytes scanned per answer. If nothing is found, the reader receives the position
/// reached.
const LOOKED_THROUGH_BYTES: usize = 32 << 20;

/// Assumed size of a log entry if none has been read.
const ENTRY_BYTES_GUESS: u64 = 256;

/// Answers `read_moving`.
pub(crate) async fn read(shard: &Shard, request: MovingRequest) -> Result<MovingRows, ShardError> {
    let MovingRequest { id, tables, from } = request;
    let core = shard.core.clone();
    let ranges = Ranges::new(core.id, &tables)?;
    let answer = match from {
        MovingFrom::Snapshot { snapshot, start } => {
            let context = RequestContext { snapshot: Some(snapshot), ..RequestContext::default() };
            let view = shard.view(&context)?;
            core.moves.lease_snapshot(id, view.applied());
            crate::blocking(move || page(&core, &view, &ranges, start)).await
        }
        MovingFrom::Log { cursor, wait } => {
            let needed = cursor.part.map_or(cursor.after, |part| LogIndex(part.first.0 - 1));
            core.moves.lease(id, needed.min(cursor.after));
            if cursor.part.is_none() {
                let mut applied = core.applied.subscribe();
                let newer = applied.wait_for(|applied| *applied > cursor.after);
                // After a timeout the answer is empty.
                let _ = tokio::time::timeout(wait, newer).await;
            }
            crate::blocking(move || of_log(&core, &ranges, cursor)).await
        }
    };
    answer.map_err(|_| shard.stopped())?
}

/// Returns a row of the view as it travels: with its large values, and without its version.
fn moved(view: &ReadView, key: Bytes, stored: Option<Bytes>) -> Result<MovedRow, StorageError> {
    let row = stored.map(|stored| view.with_values(split(key.clone(), stored)?)).transpose()?;
    Ok(MovedRow { key, value: row.map(|row| row.value) })
}

fn page(
    core: &Core,
    view: &ReadView,
    ranges: &Ranges,
    start: Option<Key>,
) -> Result<MovingRows, ShardError> {
    let from = start.unwrap_or_default();
    let mut spans = ranges.from(&from);
    let log = core.incarnations.marked(CopyCursor::behind(view.applied()));
    let Some(span) = spans.next() else {
        let (start, end) = (from.clone(), from.clone());
        return Ok(MovingRows::Page { start, end, rows: Vec::new(), next: None, log });
    };
    let start = from.clone().max(span.start.clone());
    let range = KeyRange { start: start.clone(), end: Some(span.end.clone()) };
    let (mut rows, mut n_bytes) = (Vec::new(), 0);
    let rest = span.visit(view.committed(), range, |key, stored| {
        let row = moved(view, key, Some(stored)).map_err(|error| core.storage_error(error))?;
        n_bytes += row.key.len() + row.value.as_ref().map_or(0, Bytes::len);
        rows.push(row);
        Ok(if n_bytes < ANSWER_BYTES { ControlFlow::Continue(()) } else { ControlFlow::Break(()) })
    })?;
    let end = rest.clone().unwrap_or_else(|| span.end.clone());
    let next = rest.or_else(|| spans.next().map(|span| span.start.clone()));
    Ok(MovingRows::Page { start, end, rows, next, log })
}

/// Why reading the log stops.
enum Stop {
    /// The log was purged at the reader's position.
    Purged,
    Failed(ShardError),
}

struct LogReader<'a> {
    core: &'a Core,
    ranges: &'a Ranges,
    /// The state after the last entry that is read.
    view: ReadView,
    /// `CopyCursor::n_passed_ops` of the next entry.
    n_passed_ops: u32,
    rows: Vec<MovedRow>,
    /// Of the rows found.
    n_bytes: usize,
    n_looked_through: usize,
    n_entries: u64,
}

fn of_log(core: &Core, ranges: &Ranges, cursor: CopyCursor) -> Result<MovingRows, ShardError> {
    if !core.incarnations.contains(cursor) {
        return Ok(MovingRows::Behind);
    }
    let view = ReadView::of_state(core.published.load_full());
    let applied = view.applied();
    let mut reader = LogReader {
        core,
        ranges,
        view,
        n_passed_ops: cursor.n_passed_ops,
        rows: Vec::new(),
        n_bytes: 0,
        n_looked_through: 0,
        n_entries: 0,
    };
    let read = match cursor.part {
        Some(part) => reader.read_part(part),
        None => reader.read_log(cursor.after, applied),
    };
    match read {
        Ok(next) => {
            let at = next.part.map_or(next.after, |part| LogIndex(part.next.0 - 1));
            let behind_bytes = reader.guess_behind(applied.0.saturating_sub(at.0));
            let next =
                core.incarnations.marked(CopyCursor { n_passed_ops: reader.n_passed_ops, ..next });
            Ok(MovingRows::Log { rows: reader.rows, next, behind_bytes })
        }
        Err(Stop::Purged) => Ok(MovingRows::Behind),
        Err(Stop::Failed(error)) => Err(error),
    }
}

impl LogReader<'_> {
    /// Estimates the bytes of `n_entries` entries from the entries read so far.
    fn guess_behind(&self, n_entries: u64) -> u64 {
        let average = match self.n_entries {
            0 => ENTRY_BYTES_GUESS,
            // Large values are sent although the log does not have them.
            n => (self.n_looked_through.max(self.n_bytes) as u64).div_ceil(n).max(1),
        };
        n_entries.saturating_mul(average)
    }

    fn stop(&self, error: LogError) -> Stop {
        match error {
            LogError::Purged { .. } => Stop::Purged,
            other => Stop::Failed(other.into_shard_error(self.core.id)),
        }
    }

    fn corrupt(&self, error: impl Into<StorageError>) -> Stop {
        Stop::Failed(storage_error(self.core.id, error.into()))
    }

    fn is_full(&self) -> bool {
        self.n_bytes >= ANSWER_BYTES || self.n_looked_through >= LOOKED_THROUGH_BYTES
    }

    fn read_log(&mut self, after: LogIndex, applied: LogIndex) -> Result<CopyCursor, Stop> {
        // A position after the end belongs to another history: a log that was lost and recreated.
        if after > applied || self.core.log.first_index().0 > after.0 + 1 {
            return Err(Stop::Purged);
        }
        let mut next = CopyCursor::behind(after);
        let log = self.core.log.clone();
        let mut begun = None;
        for entry in log.replay(LogIndex(after.0 + 1)..LogIndex(applied.0 + 1)) {
            let entry = entry.map_err(|error| self.stop(error))?;
            let before = begun.take();
            match Entry::decode(&entry.payload).map_err(|error| self.corrupt(error))? {
                Entry::Batch { ops, .. } => {
                    let n_earlier = self.rows.len();
                    if !self.take(ops.at(entry.index))? {
                        // A part of a transaction could repeat a unique value of an earlier row.
                        if n_earlier > 0 {
                            self.rows.truncate(n_earlier);
                            self.n_passed_ops = 0;
                        }
                        break;
                    }
                }
                Entry::Commit { chunks, .. } => {
                    let first = chunks.begin_at(before).map_err(|error| self.corrupt(error))?;
                    let part = CopyPart { first, next: first, commit: entry.index };
                    if self.rows.is_empty() {
                        return self.read_part(part);
                    }
                    break;
                }
                // Its commit record tells whether it counts.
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
            self.n_looked_through += entry.payload.len();
            self.n_entries += 1;
            next.after = entry.index;
            if self.is_full() {
                break;
            }
        }
        Ok(next)
    }

    /// The next chunks of a big transaction.
    fn read_part(&mut self, mut part: CopyPart) -> Result<CopyCursor, Stop> {
        let is_sane = part.first <= part.next && part.next <= part.commit && part.first.0 > 0;
        if !is_sane {
            return Err(Stop::Purged);
        }
        let log = self.core.log.clone();
        let record = log.replay(part.commit..LogIndex(part.commit.0 + 1)).next();
        let record = record.ok_or(Stop::Purged)?.map_err(|error| self.stop(error))?;
        let record = Entry::decode(&record.payload).map_err(|error| self.corrupt(error))?;
        let Entry::Commit { chunks, .. } = record else { return Err(Stop::Purged) };
        for entry in log.replay(part.next..part.commit) {
            let entry = entry.map_err(|error| self.stop(error))?;
            let decoded = Entry::decode(&entry.payload).map_err(|error| self.corrupt(error))?;
            if let Some(ops) = chunks.ops_of(decoded)
                && !self.take(ops.at(part.commit))?
            {
                break;
            }
            self.n_looked_through += entry.payload.len();
            self.n_entries += 1;
            part.next = LogIndex(entry.index.0 + 1);
            if self.is_full() {
                break;
            }
        }
        Ok(chunks.cursor(part))
    }

    /// Collects the moving rows of a batch or chunk. Returns false if it stops before the end.
    fn take(&mut self, ops: StoredOps) -> Result<bool, Stop> {
        for (n, op) in (0..).zip(ops).skip(std::mem::take(&mut self.n_passed_ops) as usize) {
            let mut op = op.map_err(|error| self.corrupt(error))?;
            if n == 0 && is_cleaning(&op) {
                break;
            } else if op.keyspace != Keyspace::Rows || !self.ranges.contains(&op.key) {
                continue;
            }
            if op
                .value
                .as_ref()
                .is_some_and(|it| version_and_row(it).is_ok_and(|it| has_references(it.1)))
            {
                if self.n_bytes >= ANSWER_BYTES {
                    self.n_passed_ops = n;
                    return Ok(false);
                }
                // Only the state has all values. If the row has changed again, the target deletes
                // it until it reaches that change.
                let newest = self.view.committed().get(Keyspace::Rows, &op.key);
                let newest = newest.map_err(|error| self.corrupt(error))?;
                op.value = op.value.filter(|logged| newest.as_ref() == Some(logged));
            }
            // A slice would keep its whole log entry in memory.
            let key = Bytes::copy_from_slice(&op.key);
            let row = moved(&self.view, key, op.value).map_err(|error| self.corrupt(error))?;
            self.n_bytes += row.key.len() + row.value.as_ref().map_or(0, Bytes::len);
            self.rows.push(row);
        }
        Ok(true)
    }
}

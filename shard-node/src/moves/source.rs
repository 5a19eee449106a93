//! The source of a move: returns pages of a snapshot, then the logged changes of the moving rows.

use std::ops::ControlFlow;

use bytes::Bytes;
use cortex_shard_api::{
    LogIndex, ShardError,
    client::{Key, RequestContext},
    copies::{CHANGES_BYTES, CopyCursor},
    moves::{MovedRow, MovingFrom, MovingRequest, MovingRows},
    row::apart::has_references,
};

use super::{Ranges, is_cleaning};
use crate::{
    core::Core,
    entry::StoredOps,
    log_reader::{Consumer, LogReader, Stop},
    shard::Shard,
    storage::{KeyRange, Keyspace, StorageError},
    txn::snapshot::{ReadView, split, version_and_row},
};

/// Size at which an answer is split. Tests use a small size, so that transactions of many parts
/// stay fast.
const ANSWER_BYTES: usize = if cfg!(test) { 1 << 10 } else { CHANGES_BYTES };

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
            crate::blocking(move || {
                of_log(&core, &ranges, cursor).or_else(|it| it.if_lost(core.id, MovingRows::Behind))
            })
            .await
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

fn of_log(core: &Core, ranges: &Ranges, cursor: CopyCursor) -> Result<MovingRows, Stop> {
    let view = ReadView::of_state(core.published.load_full());
    let (applied, n_passed_ops) = (view.applied(), cursor.n_passed_ops);
    let mut reader = LogReader::new(core, cursor, applied)?;
    let mut found = MovingChanges { ranges, view, n_passed_ops, rows: Vec::new(), n_bytes: 0 };
    reader.transactions(&mut found)?;
    let next = CopyCursor { n_passed_ops: found.n_passed_ops, ..reader.cursor() };
    let entry_bytes = match reader.n_entries {
        0 => ENTRY_BYTES_GUESS,
        // Large values are sent although the log does not have them.
        n => (reader.n_bytes.max(found.n_bytes) as u64).div_ceil(n).max(1),
    };
    let at = next.part.map_or(next.after, |part| LogIndex(part.next.0 - 1));
    let behind_bytes = applied.0.saturating_sub(at.0).saturating_mul(entry_bytes);
    Ok(MovingRows::Log { rows: found.rows, next, behind_bytes })
}

/// Collects the changes of the moving rows.
struct MovingChanges<'a> {
    ranges: &'a Ranges,
    /// The state after the last entry that is read.
    view: ReadView,
    /// `CopyCursor::n_passed_ops` of the next entry.
    n_passed_ops: u32,
    rows: Vec<MovedRow>,
    n_bytes: usize,
}

impl Consumer for MovingChanges<'_> {
    fn wants(&mut self, mut head: StoredOps) -> Result<bool, Stop> {
        Ok(!head.next().transpose()?.as_ref().is_some_and(is_cleaning))
    }

    fn take(&mut self, ops: StoredOps, is_chunk: bool) -> Result<bool, Stop> {
        let n_earlier = self.rows.len();
        for (n, op) in (0..).zip(ops).skip(std::mem::take(&mut self.n_passed_ops) as usize) {
            let mut op = op?;
            if op.keyspace != Keyspace::Rows || !self.ranges.contains(&op.key) {
                continue;
            }
            if op
                .value
                .as_ref()
                .is_some_and(|it| version_and_row(it).is_ok_and(|it| has_references(it.1)))
            {
                if self.is_full() {
                    if is_chunk || n_earlier == 0 {
                        self.n_passed_ops = n;
                    } else {
                        // A part of a transaction could repeat a unique value of an earlier row.
                        self.rows.truncate(n_earlier);
                    }
                    return Ok(false);
                }
                // Only the state has all values. If the row has changed again, the target deletes
                // it until it reaches that change.
                let newest = self.view.committed().get(Keyspace::Rows, &op.key)?;
                op.value = op.value.filter(|logged| newest.as_ref() == Some(logged));
            }
            // A slice would keep its whole log entry in memory.
            let row = moved(&self.view, Bytes::copy_from_slice(&op.key), op.value)?;
            self.n_bytes += row.key.len() + row.value.as_ref().map_or(0, Bytes::len);
            self.rows.push(row);
        }
        Ok(true)
    }

    fn is_empty(&self) -> bool {
        self.rows.is_empty()
    }

    fn is_full(&self) -> bool {
        self.n_bytes >= ANSWER_BYTES
    }
}

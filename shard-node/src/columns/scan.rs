//! Scans a table through its column cache, and caches the data that had to be read from rows.

use std::{
    collections::VecDeque,
    ops::ControlFlow,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
};

use arrow::{
    array::{BooleanArray, TimestampMicrosecondArray},
    compute::filter_record_batch,
    error::ArrowError,
    record_batch::RecordBatch,
};
use bytes::Bytes;
use cortex_shard_api::{
    ShardError, ShardId, TableDescriptor,
    client::{Access, ScanSpec},
    key::{is_owned, prefix_end},
    row::apart::SkippedColumns,
    value::arrow::RowBatchBuilder,
};

use super::{
    Budget,
    copy::{ColumnCopy, Found, Shape},
    needed,
    segment::{SEGMENT_ROWS, Segment},
};
use crate::{
    large_values::ValueReader,
    storage::{KeyRange, Keyspace, after, storage_error},
    txn::snapshot::{ReadView, version_and_row},
};

/// A segment whose range has grown beyond this many full batches is dropped instead of refreshed.
const REFRESHED_BATCHES_MAX: usize = 4;

/// Batches of the rows of a table, all or those of some ranges of keys, in key order.
pub(crate) struct CopyScan {
    copy: Arc<ColumnCopy>,
    shape: Shape,
    budget: Budget,
    /// The columns that segments should have.
    columns: Arc<[usize]>,
    /// The columns that this scan needs.
    needed: Arc<[usize]>,
    /// Whether the scan extends the cache. A range scan never does, because the cache has no gaps.
    is_taken: bool,
    /// Whether the scan reads only rows.
    is_bypassing: bool,
    view: ReadView,
    shard: ShardId,
    table: Arc<TableDescriptor>,
    /// The columns of the output batches.
    wanted: Vec<usize>,
    with_identity: bool,
    batch_rows: usize,
    /// The next key in the current range, or `None` at its end.
    at: Option<Bytes>,
    /// The end of the range, exclusive.
    until: Bytes,
    /// The remaining ranges.
    ranges: std::vec::IntoIter<(Bytes, Bytes)>,
    ready: VecDeque<RecordBatch>,
    /// Counts the rows served from the cache.
    pub(super) copied: Arc<AtomicU64>,
}

impl CopyScan {
    pub(super) fn new(
        copy: Arc<ColumnCopy>,
        shape: Shape,
        columns: Arc<[usize]>,
        budget: Budget,
        view: ReadView,
        spec: &ScanSpec,
        shard: ShardId,
    ) -> CopyScan {
        let ranges = match &spec.access {
            Access::KeyRanges(ranges) => ranges.clone(),
            _ => Vec::from_iter(prefix_end(&copy.start).map(|end| (copy.start.clone(), end))),
        };
        CopyScan {
            at: None,
            until: Bytes::new(),
            ranges: ranges.into_iter(),
            copy,
            shape,
            budget,
            columns,
            needed: needed(spec).into(),
            is_taken: matches!(spec.access, Access::Full),
            is_bypassing: false,
            view,
            shard,
            table: spec.table.clone(),
            wanted: spec.columns.clone(),
            with_identity: spec.with_identity,
            batch_rows: if spec.batch_rows == 0 { SEGMENT_ROWS } else { spec.batch_rows },
            ready: VecDeque::new(),
            copied: Arc::default(),
        }
    }

    /// Makes the scan ignore the cache.
    pub(super) fn bypass(&mut self) {
        (self.is_bypassing, self.is_taken) = (true, false);
    }

    /// Returns the cache's contents at the current key, and that key. Returns `None` at the end.
    fn look(&mut self) -> Option<(Found, Bytes)> {
        loop {
            if let Some(at) = self.at.take().filter(|at| *at < self.until) {
                if self.is_bypassing {
                    return Some((Found::Nothing, at));
                }
                let found = self.copy.find(&self.shape, &at, self.view.applied(), &self.needed);
                return Some((found, at));
            }
            let (start, end) = self.ranges.next()?;
            (self.at, self.until) = (Some(start), end);
        }
    }

    /// Brings the copy's next segment up to this scan's state; false when there is none.
    /// `with_rest`: rows behind the copy's end become segments, too.
    pub(super) fn refresh_next(&mut self, with_rest: bool) -> Result<bool, ShardError> {
        match self.look() {
            None => return Ok(false),
            Some((Found::UpToDate { end, .. } | Found::TooNew { end }, _)) => self.at = Some(end),
            Some((Found::Nothing, at)) if with_rest && self.is_taken => self.read_on(at)?,
            Some((Found::Nothing, _)) => return Ok(false),
            Some((found @ Found::Behind { .. }, at)) => self.take_found(found, at)?,
        }
        self.ready.clear();
        Ok(true)
    }

    fn take_found(&mut self, found: Found, at: Bytes) -> Result<(), ShardError> {
        let columns = self.columns.clone();
        match found {
            Found::UpToDate { segment, end } => {
                let n_rows = self.give(&segment, &at)?;
                self.copied.fetch_add(n_rows, Ordering::Relaxed);
                self.at = Some(end);
            }
            Found::Behind { segment, start, end, changed } => {
                let changed = changed.filter(|_| segment.has_columns(&self.needed));
                let patched = changed.as_ref().map(|changed| self.patch(&segment, changed));
                let patched = patched.transpose()?.flatten();
                let changed = changed.filter(|_| patched.is_some());
                let new = match patched {
                    Some(patched) => Some(vec![(patched, end.clone())]),
                    None => self.read_range(&columns, start, &end)?,
                };
                let Some(new) = new else {
                    self.copy.cut_at(&segment);
                    self.at = Some(at);
                    return Ok(());
                };
                // These segments stay in the cache.
                let compact =
                    |(segment, end): (Segment, Bytes)| Ok((Arc::new(segment.compact()?), end));
                let new: Result<Vec<_>, ArrowError> = new.into_iter().map(compact).collect();
                let new = new.map_err(|error| self.engine_error(&error))?;
                let mut n_rows = 0;
                for (segment, end) in &new {
                    if *end > at {
                        n_rows += self.give(segment, &at)?;
                    }
                }
                if let Some(changed) = changed {
                    let n_read = changed.len() as u64;
                    self.copied.fetch_add(n_rows.saturating_sub(n_read), Ordering::Relaxed);
                }
                self.copy.replace(&segment, &new, &self.budget);
                self.at = Some(end);
            }
            Found::TooNew { end } => {
                let end = end.min(self.until.clone());
                let Read { segment, next } = self.read(&self.needed, at.clone(), &end)?;
                self.give(&segment, &at)?;
                self.at = Some(next.unwrap_or(end));
            }
            Found::Nothing => {
                self.read_on(at)?;
                // A scan that stops early does not need the rest.
                if self.at.is_none() && !self.is_bypassing {
                    self.copy.want_rest();
                }
            }
        }
        Ok(())
    }

    /// Returns the segment as of this scan's state, or `None` if the rows no longer fit in one
    /// segment.
    fn patch(&self, segment: &Segment, changed: &[Bytes]) -> Result<Option<Segment>, ShardError> {
        let mut builder = RowBatchBuilder::new(&self.table, segment.columns(), true, changed.len());
        let mut values =
            ValueReader::new(SkippedColumns::ALL.except(segment.columns().iter().copied()), false);
        for key in changed {
            let stored = self.view.committed().get(Keyspace::Rows, key);
            if let Some(stored) = stored.map_err(|error| storage_error(self.shard, error))?
                && !self.add(&mut builder, &mut values, key, &stored)?
            {
                return Ok(None);
            }
        }
        let newer = Segment::new(segment.columns().clone(), builder.finish()?, self.view.applied());
        let patched = segment.patched(changed, &newer).map_err(|it| self.engine_error(&it))?;
        Ok(Some(patched).filter(|patched| !patched.is_overgrown()))
    }

    /// Returns all rows of a key range in at least one segment, or `None` if they are too large.
    fn read_range(
        &self,
        columns: &Arc<[usize]>,
        mut start: Bytes,
        end: &Bytes,
    ) -> Result<Option<Vec<(Segment, Bytes)>>, ShardError> {
        let (mut segments, mut n_bytes) = (Vec::new(), 0);
        while start < *end {
            if segments.len() > 1
                && n_bytes > REFRESHED_BATCHES_MAX * cortex_limits::process::batch_bytes()
            {
                return Ok(None);
            }
            let Read { segment, next } = self.read(columns, start, end)?;
            start = next.unwrap_or_else(|| end.clone());
            n_bytes += segment.bytes();
            segments.push((segment, start.clone()));
        }
        Ok(Some(segments))
    }

    /// Reads the next rows after the cache's end, and extends the cache with them.
    fn read_on(&mut self, at: Bytes) -> Result<(), ShardError> {
        // Rows that are not cached need only this scan's columns.
        let columns = if self.is_taken { &self.columns } else { &self.needed };
        let Read { segment, next } = self.read(columns, at.clone(), &self.until)?;
        let segment = match self.is_taken {
            true => segment.compact().map_err(|error| self.engine_error(&error))?,
            false => segment,
        };
        let segment = Arc::new(segment);
        self.give(&segment, &at)?;
        let last = segment.last_key();
        if self.is_taken && !last.is_empty() {
            let end = next.clone().unwrap_or_else(|| after(last));
            let copy = &self.copy;
            self.is_taken = copy.append(&self.shape, &at, segment.clone(), end, &self.budget);
        }
        self.at = next;
        Ok(())
    }

    /// Takes rows until they are enough for a segment.
    fn read(&self, columns: &Arc<[usize]>, start: Bytes, end: &Bytes) -> Result<Read, ShardError> {
        let mut builder = RowBatchBuilder::new(&self.table, columns, true, SEGMENT_ROWS);
        let mut values =
            ValueReader::new(SkippedColumns::ALL.except(columns.iter().copied()), true);
        let mut next = Ok(None);
        let mut take =
            |key: &[u8], stored: &[u8]| match self.add(&mut builder, &mut values, key, stored) {
                Ok(true) => ControlFlow::Continue(()),
                added => {
                    next = added.map(|_| Some(after(key)));
                    ControlFlow::Break(())
                }
            };
        // A transaction that has written to the table does not come here.
        let range = KeyRange { start, end: Some(end.clone()) };
        let visited = self.view.committed().visit(Keyspace::Rows, range, &mut take);
        visited.map_err(|error| storage_error(self.shard, error))?;
        let next = next?;
        let segment = Segment::new(columns.clone(), builder.finish()?, self.view.applied());
        Ok(Read { segment, next })
    }

    /// Adds a row if this shard owns it. Returns true if the segment can take another row.
    #[inline]
    fn add(
        &self,
        builder: &mut RowBatchBuilder,
        values: &mut ValueReader,
        key: &[u8],
        stored: &[u8],
    ) -> Result<bool, ShardError> {
        if is_owned(&self.table, key, self.shard) {
            let failed = |error| storage_error(self.shard, error);
            let (version, row) = version_and_row(stored).map_err(failed)?;
            let whole = values.attach(&self.view, (key, version), row).map_err(failed)?;
            builder.push(key, version, whole.as_deref().unwrap_or(row))?;
        }
        // Wide rows make short segments.
        Ok(builder.len() < SEGMENT_ROWS && !builder.is_full())
    }

    /// Outputs a segment's rows from a key to the end of the range. Returns their number.
    fn give(&mut self, segment: &Segment, from: &Bytes) -> Result<u64, ShardError> {
        let rows = segment.rows(from, &self.until);
        let batch = segment.select(&self.wanted, self.with_identity, &rows);
        let mut batch = batch.map_err(|error| self.engine_error(&error))?;
        if let Some(expires) = self.table.ttl {
            let ends = segment.select(&[expires], false, &rows);
            let ends = ends.map_err(|error| self.engine_error(&error))?;
            if let Some(lives) = lives(&ends, self.view.at_micros()) {
                batch = filter_record_batch(&batch, &lives).map_err(|it| self.engine_error(&it))?;
            }
        }
        for start in (0..batch.num_rows()).step_by(self.batch_rows) {
            let length = self.batch_rows.min(batch.num_rows() - start);
            self.ready.push_back(batch.slice(start, length));
        }
        Ok(batch.num_rows() as u64)
    }

    fn engine_error(&self, error: &ArrowError) -> ShardError {
        ShardError::Internal { shard: self.shard, what: format!("column cache: {error}") }
    }
}

impl Iterator for CopyScan {
    type Item = Result<RecordBatch, ShardError>;

    fn next(&mut self) -> Option<Self::Item> {
        loop {
            if let Some(batch) = self.ready.pop_front() {
                return Some(Ok(batch));
            }
            let (found, at) = self.look()?;
            if let Err(error) = self.take_found(found, at) {
                (self.at, self.ranges) = Default::default();
                return Some(Err(error));
            }
        }
    }
}

/// The rows read for a segment.
struct Read {
    segment: Segment,
    /// The key at which more rows may follow.
    next: Option<Bytes>,
}

/// Returns a mask of the rows that have not expired at a given time, or `None` if none has.
fn lives(ends: &RecordBatch, at_micros: i64) -> Option<BooleanArray> {
    let ends = ends.columns().first()?.as_any().downcast_ref::<TimestampMicrosecondArray>()?;
    let lives = |end: Option<i64>| end.is_none_or(|end| end > at_micros);
    if ends.iter().all(lives) {
        return None;
    }
    Some(ends.iter().map(|end| Some(lives(end))).collect())
}

//! Cursors: incremental reading of a result, with FETCH and MOVE in both directions.
//!
//! `crate::names` stores cursors by name, `cortex_session::read::cursor` runs the statements, and
//! `cortex_wire::connection::portal` sends the rows.
//!
//! ```text
//!   before the first    row 1    row 2   ...   row n    after the last
//!        row 0                                          row n, is_past_end
//! ```

use std::{any::Any, sync::Arc};

use arrow::record_batch::RecordBatch;
use cortex_catalog::OutputColumn;
use cortex_errors::{PgError, SqlState};
use futures::StreamExt;

use crate::{
    parse::{ALL_ROWS, FetchDirection},
    statement::{RowSource, RowsTag, SqlSession},
};

mod encode;
mod kept;

pub use kept::{KeptRows, batch_of};

/// Whether a cursor can scan backward.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Scroll {
    Never,
    /// Only while the rows read so far fit in memory. Few clients scan backward, and a forward scan
    /// of a whole table must not pay for it.
    WhileSmall,
    Always,
}

/// A query that only its session can continue.
pub type Suspended = Box<dyn Any + Send>;

/// A result that is read incrementally.
pub struct Cursor {
    pub columns: Arc<[OutputColumn]>,
    pub tag: RowsTag,
    /// The rows that have not been read yet.
    pub source: RowSource,
    /// The query that computes the rows after those of `source`.
    pub suspended: Option<Suspended>,
    /// The batch that is being read, and its next row.
    pub batch: Option<(RecordBatch, usize)>,
    /// The number of the current row; 0 is before the first.
    pub row: u64,
    is_past_end: bool,
    scroll: Scroll,
    /// Rows already read from the source, if they may be needed again.
    pub kept: Option<Box<KeptRows>>,
    /// The last row that FETCH or MOVE has passed, if it is not in `kept`.
    last: Option<RecordBatch>,
    /// For each table that the query locks, the key of each row.
    pub locked_keys: Vec<(cortex_shard_api::Oid, Vec<Option<cortex_shard_api::client::Key>>)>,
}

impl Cursor {
    /// Creates a forward-only cursor.
    pub fn new(columns: Arc<[OutputColumn]>, source: RowSource, tag: RowsTag) -> Cursor {
        let scroll = Scroll::Never;
        Cursor {
            columns,
            tag,
            source,
            suspended: None,
            batch: None,
            row: 0,
            is_past_end: false,
            scroll,
            kept: None,
            last: None,
            locked_keys: Vec::new(),
        }
    }

    /// Sets the scroll mode. The cursor must be before its first row.
    pub fn scrolling(self, scroll: Scroll) -> Cursor {
        let kept = (scroll != Scroll::Never).then(Box::default);
        Cursor { scroll, kept, ..self }
    }

    /// Returns the index of the row that the cursor is on, counted from 0.
    pub fn current_index(&self) -> Option<u64> {
        self.row.checked_sub(1).filter(|_| !self.is_past_end)
    }

    /// Returns the row that the cursor is on.
    pub fn current_row(&mut self) -> Result<Option<RecordBatch>, PgError> {
        let Some(index) = self.current_index() else { return Ok(None) };
        match &mut self.kept {
            Some(kept) => Ok(kept.behind(index)?.map(|(batch, place)| batch.slice(place, 1))),
            None => Ok(self.last.clone()),
        }
    }

    pub fn can_go_back(&self) -> bool {
        self.scroll != Scroll::Never
    }

    /// Loads the rows after the current position into `batch`. Returns false if there are none.
    /// A suspended query computes at most `n_wanted` rows.
    pub async fn read_on(
        &mut self,
        session: &mut dyn SqlSession,
        n_wanted: u64,
    ) -> Result<bool, PgError> {
        if self.is_past_end {
            return Ok(false);
        }
        if let Some(kept) = &mut self.kept
            && let Some(found) = kept.behind(self.row)?
        {
            self.batch = Some(found);
            return Ok(true);
        }
        let batch = loop {
            let batch = match &mut self.source {
                RowSource::Batches(batches) => batches.next().await.transpose()?,
                RowSource::Rows(rows) if rows.len() == 0 => None,
                RowSource::Rows(rows) => Some(kept::batch_of(&self.columns, rows.collect())?),
            };
            if batch.is_some() || self.suspended.is_none() {
                break batch;
            }
            session.resume(self, n_wanted).await?;
        };
        let Some(batch) = batch else {
            // Release the source's snapshots immediately.
            self.source = RowSource::Rows(Vec::new().into_iter());
            self.is_past_end = true;
            return Ok(false);
        };
        self.keep(&batch)?;
        self.batch = Some((batch, 0));
        Ok(true)
    }

    fn keep(&mut self, batch: &RecordBatch) -> Result<(), PgError> {
        let Some(kept) = &mut self.kept else { return Ok(()) };
        if self.scroll == Scroll::WhileSmall && !kept.has_room_for(batch) {
            (self.scroll, self.kept) = (Scroll::Never, None);
            return Ok(());
        }
        kept.push(batch.clone())
    }

    /// Materializes the remaining rows of the query. The cursor then needs no shard and no
    /// transaction.
    pub async fn hold(&mut self, session: &mut dyn SqlSession) -> Result<(), PgError> {
        if self.kept.is_none() {
            let mut kept = KeptRows::after(self.row);
            if let Some((batch, next)) = self.batch.take() {
                kept.push(batch.slice(next, batch.num_rows() - next))?;
            }
            self.kept = Some(Box::new(kept));
        }
        let place = (self.row, self.is_past_end);
        self.forward(session, ALL_ROWS, None).await?;
        (self.row, self.is_past_end) = place;
        self.batch = None;
        Ok(())
    }

    /// Runs FETCH, or MOVE if `rows` is `None`, and returns the row count. The steps follow
    /// PostgreSQL's `DoPortalRunFetch`, so that a forward-only cursor rejects the same requests.
    pub async fn fetch(
        &mut self,
        session: &mut dyn SqlSession,
        direction: FetchDirection,
        rows: Option<&mut KeptRows>,
    ) -> Result<u64, PgError> {
        use FetchDirection::{Absolute, Backward, Forward, Relative};
        let is_on_row = self.row > 0 && !self.is_past_end;
        match direction {
            // A count of zero fetches the current row again.
            Forward(0) | Relative(0) if rows.is_none() => Ok(is_on_row.into()),
            Forward(0) | Relative(0) if is_on_row => {
                self.backward(1, None)?;
                self.forward(session, 1, rows).await
            }
            Forward(count) => self.forward(session, count, rows).await,
            Backward(ALL_ROWS) if rows.is_none() => {
                let passed = self.rows_behind();
                self.rewind()?;
                Ok(passed)
            }
            Backward(count) => self.backward(count, rows),
            Absolute(0) => self.rewind().map(|()| 0),
            Absolute(number) if number > 0 => {
                let number = number.unsigned_abs();
                if number <= self.row + u64::from(self.is_past_end) {
                    self.rewind()?;
                }
                self.forward(session, number - 1 - self.row, None).await?;
                self.forward(session, 1, rows).await
            }
            Absolute(from_end) => {
                self.forward(session, ALL_ROWS, None).await?;
                self.step_back(from_end.unsigned_abs(), rows)
            }
            Relative(count) if count < 0 => self.step_back(count.unsigned_abs(), rows),
            Relative(count) => {
                self.forward(session, count.unsigned_abs().saturating_sub(1), None).await?;
                self.forward(session, count.unsigned_abs().min(1), rows).await
            }
        }
    }

    /// Moves `count` rows forward and copies them.
    async fn forward(
        &mut self,
        session: &mut dyn SqlSession,
        count: u64,
        mut rows: Option<&mut KeptRows>,
    ) -> Result<u64, PgError> {
        let mut passed = 0;
        if rows.is_none()
            && let Some(kept) = &self.kept
        {
            // Skip stored rows without reading them.
            passed = count.min(kept.end() - self.row);
            if passed > 0 {
                self.row += passed;
                self.batch = None;
            }
        }
        while passed < count {
            let Some((batch, next)) = &mut self.batch else {
                if self.read_on(session, count - passed).await? {
                    continue;
                }
                break;
            };
            let left = usize::try_from(count - passed).unwrap_or(usize::MAX);
            let n = left.min(batch.num_rows() - *next);
            if let Some(rows) = &mut rows {
                rows.push(batch.slice(*next, n))?;
            }
            *next += n;
            if n > 0 && self.kept.is_none() {
                self.last = Some(batch.slice(*next - 1, 1));
            }
            if *next == batch.num_rows() {
                self.batch = None;
            }
            self.row += n as u64;
            passed += n as u64;
        }
        Ok(passed)
    }

    /// Moves `count` rows backward and copies them in reverse order.
    fn backward(&mut self, count: u64, rows: Option<&mut KeptRows>) -> Result<u64, PgError> {
        self.check_scroll()?;
        let behind = self.rows_behind();
        let passed = count.min(behind);
        if let (Some(rows), Some(kept)) = (rows, &mut self.kept) {
            kept.copy_back(behind - passed..behind, rows)?;
        }
        if count > 0 {
            self.row = if passed < count { 0 } else { behind - passed + 1 };
            self.is_past_end = false;
            self.batch = None;
        }
        Ok(passed)
    }

    /// Moves `count` rows backward, at least one, and copies only the final row.
    fn step_back(&mut self, count: u64, rows: Option<&mut KeptRows>) -> Result<u64, PgError> {
        if count > 1 {
            self.backward(count - 1, None)?;
        }
        self.backward(1, rows)
    }

    /// Returns the number of rows before the current position.
    fn rows_behind(&self) -> u64 {
        if self.is_past_end { self.row } else { self.row.saturating_sub(1) }
    }

    /// Moves to the position before the first row.
    fn rewind(&mut self) -> Result<(), PgError> {
        if self.row > 0 || self.is_past_end {
            self.check_scroll()?;
            (self.row, self.is_past_end, self.batch) = (0, false, None);
        }
        Ok(())
    }

    fn check_scroll(&self) -> Result<(), PgError> {
        if self.can_go_back() {
            return Ok(());
        }
        Err(PgError::new(
            SqlState::OBJECT_NOT_IN_PREREQUISITE_STATE,
            "cursor can only scan forward",
        )
        .with_hint("Declare it with SCROLL option to enable backward scan."))
    }
}

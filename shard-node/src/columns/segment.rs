//! A key range of a table, stored as Arrow arrays.

use std::{ops::Range, sync::Arc};

use arrow::{
    array::{Array, ArrayRef, BinaryArray, UInt64Array},
    compute::{concat, concat_batches, take},
    error::ArrowError,
    record_batch::{RecordBatch, RecordBatchOptions},
};
use bytes::Bytes;
use cortex_limits::process::batch_bytes;
use cortex_shard_api::LogIndex;
use datafusion::common::utils::memory::get_record_batch_memory_size;

/// Rows of a new segment. It grows to twice as many before it is split.
pub(super) const SEGMENT_ROWS: usize = if cfg!(test) { 32 } else { 8192 };

/// All rows of a range of keys, in their order, as of one state. Expired ones are among them.
pub(super) struct Segment {
    pub as_of: LogIndex,
    /// Positions of the columns in the table, ascending.
    columns: Arc<[usize]>,
    /// These columns, then the row keys and the versions.
    batch: RecordBatch,
    /// Memory that the arrays take. Those of a file share one allocation.
    bytes: usize,
}

/// A range of unchanged rows, and the newer row that follows them.
type Run = (Range<usize>, Option<usize>);

impl Segment {
    pub(super) fn new(columns: Arc<[usize]>, batch: RecordBatch, as_of: LogIndex) -> Segment {
        let bytes = get_record_batch_memory_size(&batch);
        Segment { as_of, columns, batch, bytes }
    }

    pub(super) fn batch(&self) -> &RecordBatch {
        &self.batch
    }

    /// Frees the spare capacity that a builder leaves.
    pub(super) fn compact(self) -> Result<Segment, ArrowError> {
        let (schema, mut columns, rows) = self.batch.into_parts();
        columns.iter_mut().for_each(Array::shrink_to_fit);
        let options = RecordBatchOptions::new().with_row_count(Some(rows));
        let batch = RecordBatch::try_new_with_options(schema, columns, &options)?;
        Ok(Segment::new(self.columns, batch, self.as_of))
    }

    pub(super) fn len(&self) -> usize {
        self.batch.num_rows()
    }

    pub(super) fn bytes(&self) -> usize {
        self.bytes
    }

    pub(super) fn columns(&self) -> &Arc<[usize]> {
        &self.columns
    }

    /// Empty if there are no rows.
    pub(super) fn last_key(&self) -> &[u8] {
        self.len().checked_sub(1).map_or(&[], self.keys())
    }

    pub(super) fn has_columns(&self, wanted: &[usize]) -> bool {
        wanted.iter().all(|column| self.columns.binary_search(column).is_ok())
    }

    /// Returns true if the two segments can be merged.
    pub(super) fn can_join(&self, other: &Segment) -> bool {
        self.columns == other.columns
            && self.len() + other.len() <= SEGMENT_ROWS
            && self.bytes + other.bytes <= batch_bytes()
    }

    /// Returns true if the segment must be split.
    pub(super) fn is_overgrown(&self) -> bool {
        // A batch ends by the bytes of its variable-width values only.
        let fixed_bytes_max = self.len() * self.batch.num_columns() * size_of::<u128>();
        self.len() > 2 * SEGMENT_ROWS || self.bytes > 2 * batch_bytes() + fixed_bytes_max
    }

    /// Returns a function from a row to its key. The key is empty after the last row.
    fn keys<'a>(&'a self) -> impl Fn(usize) -> &'a [u8] {
        let keys = self.batch.columns().get(self.columns.len());
        let keys = keys.and_then(|keys| keys.as_any().downcast_ref::<BinaryArray>());
        move |row| keys.filter(|keys| row < keys.len()).map_or(&[], |keys| keys.value(row))
    }

    /// The first row from `from` on whose key is not below this one.
    fn position(&self, from: usize, key: &[u8]) -> usize {
        let key_of = self.keys();
        let (mut low, mut high) = (from, self.len());
        // Keys are asked for in their order: the next one is often near.
        let mut step = 1;
        while low + step < high && key_of(low + step) < key {
            low += step;
            step *= 2;
        }
        high = high.min(low + step + 1);
        while low < high {
            let middle = low + (high - low) / 2;
            if key_of(middle) < key { low = middle + 1 } else { high = middle }
        }
        low
    }

    /// The rows with keys from `from` to before `until`.
    pub(super) fn rows(&self, from: &[u8], until: &[u8]) -> Range<usize> {
        let start = self.position(0, from);
        start..if self.last_key() < until { self.len() } else { self.position(start, until) }
    }

    /// Columns of some rows, then keys and versions if they are wanted.
    pub(super) fn select(
        &self,
        columns: &[usize],
        with_identity: bool,
        rows: &Range<usize>,
    ) -> Result<RecordBatch, ArrowError> {
        let position = |column: &usize| {
            self.columns.binary_search(column).map_err(|_| {
                ArrowError::InvalidArgumentError(format!("the column cache lacks column {column}"))
            })
        };
        let mut positions: Vec<usize> = columns.iter().map(position).collect::<Result<_, _>>()?;
        if with_identity {
            positions.extend([self.columns.len(), self.columns.len() + 1]);
        }
        let batch = self.batch.project(&positions)?;
        Ok(if rows.len() == self.len() { batch } else { batch.slice(rows.start, rows.len()) })
    }

    /// The same range as of a later state: `changed` are the keys that have changed since,
    /// ascending, and `newer` has their rows. Columns that are as they were are not copied.
    pub(super) fn patched(
        &self,
        changed: &[Bytes],
        newer: &Segment,
    ) -> Result<Segment, ArrowError> {
        let (runs, updated) = self.runs(changed, newer);
        let patch = |(old, new): (&ArrayRef, &ArrayRef)| {
            // Arrow compares the bytes of values, so -0 is not taken for 0.
            if let Some(updated) = &updated
                && take(old, updated, None)?.to_data() == new.to_data()
            {
                return Ok(old.clone());
            }
            let mut pieces = Vec::with_capacity(2 * runs.len());
            for (kept, next) in &runs {
                pieces.push(old.slice(kept.start, kept.len()));
                pieces.extend(next.map(|row| new.slice(row, 1)));
            }
            concat(&pieces.iter().map(AsRef::as_ref).collect::<Vec<_>>())
        };
        let columns = self.batch.columns().iter().zip(newer.batch.columns()).map(patch);
        let batch = RecordBatch::try_new(self.batch.schema(), columns.collect::<Result<_, _>>()?)?;
        Ok(Segment::new(self.columns.clone(), batch, newer.as_of))
    }

    /// Computes how the old and the newer rows interleave. If no row was inserted or deleted, also
    /// returns the positions of the newer rows.
    fn runs(&self, changed: &[Bytes], newer: &Segment) -> (Vec<Run>, Option<UInt64Array>) {
        let (old_key, new_key) = (self.keys(), newer.keys());
        let mut runs = Vec::with_capacity(changed.len() + 1);
        let mut updated = Vec::with_capacity(newer.len());
        let (mut at, mut at_newer, mut has_same_keys) = (0, 0, true);
        for key in changed {
            let place = self.position(at, key);
            let (was_there, is_there) = (old_key(place) == key, new_key(at_newer) == key);
            runs.push((at..place, is_there.then_some(at_newer)));
            updated.extend(is_there.then_some(place as u64));
            has_same_keys &= was_there == is_there;
            at = place + usize::from(was_there);
            at_newer += usize::from(is_there);
        }
        runs.push((at..self.len(), None));
        (runs, has_same_keys.then(|| updated.into()))
    }

    /// Concatenates this segment and the next.
    pub(super) fn joined(&self, next: &Segment) -> Result<Segment, ArrowError> {
        let batch = concat_batches(self.batch.schema_ref(), [&self.batch, &next.batch])?;
        Ok(Segment::new(self.columns.clone(), batch, next.as_of))
    }
}

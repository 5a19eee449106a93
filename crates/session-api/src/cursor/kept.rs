//! Stores a cursor's rows for rereading, like PostgreSQL's tuplestore. Rows beyond a memory limit
//! spill to disk.

use std::{mem::size_of, ops::Range, sync::Arc};

use arrow::{
    array::{Array, ArrayData, UInt64Array},
    compute::take_record_batch,
    datatypes::{DataType, Field, Schema},
    record_batch::{RecordBatch, RecordBatchOptions},
};
use cortex_catalog::OutputColumn;
use cortex_errors::PgError;
use cortex_functions::{bounded::Spool, failure::query_error};
use cortex_shard_api::{Datum, client::Row, value::arrow::array_from_datums};
use futures::stream;

use crate::statement::RowSource;

/// Memory limit for the rows of one cursor, equal to PostgreSQL's default `work_mem`. A session may
/// have a thousand cursors.
const MEMORY_BYTES_MAX: usize = 4 << 20;

/// An ordered store of rows, in batches.
#[derive(Default)]
pub struct KeptRows {
    /// The number of rows before the first stored row.
    first: u64,
    pieces: Vec<Piece>,
    memory_bytes: usize,
    spilled: Option<Spool>,
    /// The batch that was last read from disk, with its index.
    loaded: Option<(usize, RecordBatch)>,
}

struct Piece {
    /// The number of its last row.
    end: u64,
    rows: PieceRows,
}

enum PieceRows {
    InMemory(RecordBatch),
    /// The position of the batch in `spilled`.
    OnDisk(usize),
}

impl KeptRows {
    /// Creates an empty store for the rows after row `first`.
    pub fn after(first: u64) -> KeptRows {
        KeptRows { first, ..KeptRows::default() }
    }

    /// Returns the number of the last row.
    pub fn end(&self) -> u64 {
        self.pieces.last().map_or(self.first, |piece| piece.end)
    }

    /// Whether the batch fits within the memory limit.
    pub fn has_room_for(&self, batch: &RecordBatch) -> bool {
        self.memory_bytes + bytes_of(batch) <= MEMORY_BYTES_MAX
    }

    /// Appends rows. Fails with 53100 if they cannot be written to disk.
    pub fn push(&mut self, batch: RecordBatch) -> Result<(), PgError> {
        if batch.num_rows() == 0 {
            return Ok(());
        }
        let end = self.end() + batch.num_rows() as u64;
        let rows = if self.has_room_for(&batch) {
            self.memory_bytes += bytes_of(&batch);
            PieceRows::InMemory(batch)
        } else {
            let spilled = self.spilled.get_or_insert_with(|| Spool::new(Default::default()));
            spilled.push(batch).map_err(query_error)?;
            PieceRows::OnDisk(spilled.n_batches() - 1)
        };
        self.pieces.push(Piece { end, rows });
        Ok(())
    }

    /// Returns the batch and offset of the row after row `row`, or `None` if it is not stored.
    pub fn behind(&mut self, row: u64) -> Result<Option<(RecordBatch, usize)>, PgError> {
        let index = self.pieces.partition_point(|piece| piece.end <= row);
        if index == self.pieces.len() {
            return Ok(None);
        }
        let start = match index.checked_sub(1) {
            Some(before) => self.pieces[before].end,
            None => self.first,
        };
        let place = row.checked_sub(start).and_then(|place| usize::try_from(place).ok());
        let place = place
            .ok_or_else(|| PgError::internal("the cursor position precedes its stored rows"))?;
        Ok(Some((self.load(index)?, place)))
    }

    fn load(&mut self, index: usize) -> Result<RecordBatch, PgError> {
        let place = match &self.pieces[index].rows {
            PieceRows::InMemory(batch) => return Ok(batch.clone()),
            PieceRows::OnDisk(place) => place,
        };
        if let Some((loaded, batch)) = &self.loaded
            && *loaded == index
        {
            return Ok(batch.clone());
        }
        let spilled = self.spilled.as_ref();
        let spilled = spilled.ok_or_else(|| PgError::internal("spilled rows without a file"))?;
        let batch = spilled.get(*place).map_err(query_error)?;
        self.loaded = Some((index, batch.clone()));
        Ok(batch)
    }

    /// Copies the rows after `range.start`, up to row `range.end`, in reverse order.
    pub fn copy_back(&mut self, range: Range<u64>, to: &mut KeptRows) -> Result<(), PgError> {
        let mut end = range.end;
        while end > range.start {
            let found = self.behind(end - 1)?;
            let (batch, last) =
                found.ok_or_else(|| PgError::internal("a stored row of the cursor is missing"))?;
            let wanted = usize::try_from(end - range.start).unwrap_or(usize::MAX);
            let n = wanted.min(last + 1);
            let reversed = (last + 1 - n..=last).rev().map(|index| index as u64);
            let reversed = UInt64Array::from_iter_values(reversed);
            let rows = take_record_batch(&batch, &reversed);
            to.push(rows.map_err(|error| PgError::internal(error.to_string()))?)?;
            end -= n as u64;
        }
        Ok(())
    }

    /// Converts the store into a source that yields all its rows once.
    pub fn into_source(mut self) -> RowSource {
        let batches = (0..self.pieces.len()).map(move |index| self.load(index));
        RowSource::Batches(Box::pin(stream::iter(batches)))
    }
}

/// Returns the memory size of a batch. A slice counts only its own rows.
fn bytes_of(batch: &RecordBatch) -> usize {
    let column_bytes = |column: &Arc<dyn Array>| match column.data_type() {
        // View arrays do not record which part of their buffers they use.
        DataType::Utf8View | DataType::BinaryView => column.get_array_memory_size(),
        _ => {
            let bytes = column.to_data().get_slice_memory_size();
            size_of::<ArrayData>() + bytes.unwrap_or_else(|_| column.get_array_memory_size())
        }
    };
    batch.columns().iter().map(column_bytes).sum()
}

/// Converts rows of the fast path to a batch.
pub fn batch_of(columns: &[OutputColumn], mut rows: Vec<Row>) -> Result<RecordBatch, PgError> {
    let mut arrays = Vec::with_capacity(columns.len());
    for (index, column) in columns.iter().enumerate() {
        let value = |row: &mut Row| row.get_mut(index).map_or(Datum::Null, std::mem::take);
        let values: Vec<Datum> = rows.iter_mut().map(value).collect();
        arrays.push(array_from_datums(column.ty.ty, &values)?);
    }
    let field = |array: &Arc<dyn Array>| Field::new("", array.data_type().clone(), true);
    let schema = Schema::new(arrays.iter().map(field).collect::<Vec<_>>());
    let options = RecordBatchOptions::new().with_row_count(Some(rows.len()));
    RecordBatch::try_new_with_options(Arc::new(schema), arrays, &options)
        .map_err(|error| PgError::internal(error.to_string()))
}

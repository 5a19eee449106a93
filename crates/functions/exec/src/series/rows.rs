//! Computes the rows of series, and of the lists beside them, for one input batch.
//!
//! The sets of an input row advance in step, and the shorter ones are padded with NULL.

use std::{ops::Range, sync::Arc};

use arrow::{
    array::{Array, ArrayRef, AsArray, Int64Builder, ListArray, UInt32Array, UInt32Builder},
    compute::{cast, take},
    datatypes::{DataType, SchemaRef},
    record_batch::RecordBatch,
};
use cortex_kernels::kernels::{call::Call, series::Series};
use cortex_shard_api::{Datum, SqlType, ValueError, value::arrow::array_from_datums};
use datafusion::error::Result;

use super::{ORDINALITY_COLUMN, SERIES_COLUMN, bounds::arguments};
use crate::{bounded, bounded::check, lower::external, session::EvalContext};

pub(super) struct Rows {
    input: RecordBatch,
    schema: SchemaRef,
    sets: Vec<Set>,
    keeps_empty: bool,
    batch_rows: usize,
    context: Arc<EvalContext>,
    /// The input row that is being expanded.
    row: usize,
    /// The rows that it has produced, or `None` before its sets are opened.
    n_produced: Option<usize>,
    /// An error that follows the rows of the last batch. A LIMIT may never reach it.
    failure: Option<ValueError>,
}

/// One list column of the input, with its values for the next batch.
struct Set {
    column: usize,
    lists: ListArray,
    kind: Kind,
    /// The values of the current input row that a LIMIT may still read.
    n_wanted: usize,
}

enum Kind {
    Series { ty: SqlType, rest: Option<Series>, integers: Int64Builder, others: Vec<Datum> },
    List { rest: Range<u32>, positions: UInt32Builder },
    Ordinality(Int64Builder),
}

impl Rows {
    pub fn new(
        input: RecordBatch,
        schema: &SchemaRef,
        lists: &[usize],
        keeps_empty: bool,
        batch_rows: usize,
        context: Arc<EvalContext>,
    ) -> Result<Rows> {
        let sets = lists.iter().map(|&column| {
            let (field, integers) = (schema.field(column), Int64Builder::with_capacity(0));
            let kind = if field.name().starts_with(SERIES_COLUMN) {
                let ty = series_type(field.data_type());
                Kind::Series { ty, rest: None, integers, others: Vec::new() }
            } else if field.name().starts_with(ORDINALITY_COLUMN) {
                Kind::Ordinality(integers)
            } else {
                Kind::List { rest: 0..0, positions: UInt32Builder::with_capacity(0) }
            };
            Set { column, lists: input.column(column).as_list().clone(), kind, n_wanted: 0 }
        });
        let sets = sets.collect();
        let copied: Vec<usize> =
            (0..input.num_columns()).filter(|it| !lists.contains(it)).collect();
        let batch_rows =
            batch_rows.min(bounded::rows_for(bounded::row_bytes(&input.project(&copied)?)));
        let (schema, row, n_produced, failure) = (schema.clone(), 0, None, None);
        Ok(Rows { input, schema, sets, keeps_empty, batch_rows, context, row, n_produced, failure })
    }

    pub fn next_batch(&mut self) -> Result<Option<RecordBatch>> {
        check()?;
        let mut sources = Vec::new();
        while sources.len() < self.batch_rows
            && self.row < self.input.num_rows()
            && self.failure.is_none()
        {
            bounded::guard(|| self.expand(&mut sources))?;
        }
        if sources.is_empty() {
            self.row = self.input.num_rows();
            return self.failure.take().map_or(Ok(None), |error| Err(external(error)));
        }
        let sources = UInt32Array::from(sources);
        let columns = self.schema.fields().iter().enumerate().map(|(column, field)| {
            match self.sets.iter_mut().find(|set| set.column == column) {
                Some(set) => set.finish(sources.len(), field.data_type()),
                None => Ok(take(self.input.column(column), &sources, None)?),
            }
        });
        let columns = columns.collect::<Result<_>>()?;
        Ok(Some(RecordBatch::try_new(self.schema.clone(), columns)?))
    }

    /// Adds rows of the current input row to the batch, and its position once for each.
    fn expand(&mut self, sources: &mut Vec<u32>) -> Result<()> {
        let before = self.n_produced.unwrap_or(0);
        if self.n_produced.is_none() {
            for set in &mut self.sets {
                set.open(self.row, &self.context).map_err(external)?;
            }
        }
        let (n_rows, room) = (sources.len(), self.batch_rows - sources.len());
        let (mut longest, mut valid) = (0, room);
        for set in &mut self.sets {
            let failed = set.fill(room, &self.context).err();
            longest = longest.max(set.len() - n_rows.min(set.len()));
            if let Some(error) = failed {
                valid = valid.min(set.len() - n_rows);
                self.failure.get_or_insert(error);
            }
        }
        let is_padded = self.keeps_empty && before + longest == 0;
        let n_added = longest.max(is_padded.into()).min(valid);
        self.sets.iter_mut().for_each(|set| set.pad(n_rows + n_added, before, is_padded));
        sources.resize(n_rows + n_added, self.row as u32);
        self.n_produced = (longest == room).then_some(before + longest);
        self.row += usize::from(self.n_produced.is_none());
        Ok(())
    }
}

fn series_type(element: &DataType) -> SqlType {
    match element {
        DataType::Int32 => SqlType::Int4,
        DataType::Int64 => SqlType::Int8,
        DataType::Timestamp(_, None) => SqlType::Timestamp,
        DataType::Timestamp(_, Some(_)) => SqlType::Timestamptz,
        _ => SqlType::Numeric,
    }
}

impl Set {
    fn open(&mut self, row: usize, context: &EvalContext) -> Result<(), ValueError> {
        let offsets = self.lists.value_offsets();
        let list = if self.lists.is_valid(row) { offsets[row]..offsets[row + 1] } else { 0..0 };
        self.n_wanted = usize::MAX;
        match &mut self.kind {
            Kind::Series { rest, .. } if list.is_empty() => *rest = None,
            Kind::Series { ty, rest, .. } => {
                let list = list.start as usize..list.end as usize;
                let (args, rows_max) = arguments(self.lists.values(), list, *ty)?;
                self.n_wanted = rows_max;
                *rest = Some(Series::new(
                    &Call { context, args: &[*ty], returns: *ty, signature: "" },
                    &args,
                )?);
            }
            Kind::List { rest, .. } => *rest = list.start as u32..list.end as u32,
            Kind::Ordinality(_) => {}
        }
        Ok(())
    }

    fn len(&self) -> usize {
        use arrow::array::ArrayBuilder;
        match &self.kind {
            Kind::Series { integers, others, .. } => integers.len() + others.len(),
            Kind::List { positions, .. } => positions.len(),
            Kind::Ordinality(numbers) => numbers.len(),
        }
    }

    /// Adds at most so many values of the current input row.
    fn fill(&mut self, n_rows: usize, context: &EvalContext) -> Result<(), ValueError> {
        let n_rows = n_rows.min(self.n_wanted);
        self.n_wanted -= n_rows;
        match &mut self.kind {
            Kind::Series { rest: Some(Series::Integers(rest)), integers, .. } => {
                integers.append_slice(&rest.take(n_rows));
            }
            Kind::Series { ty, rest: Some(rest), others, .. } => {
                let call = Call { context, args: &[*ty], returns: *ty, signature: "" };
                for value in (0..n_rows).map_while(|_| rest.next(&call).transpose()) {
                    others.push(value?);
                }
            }
            Kind::List { rest, positions } => positions.extend(rest.take(n_rows).map(Some)),
            Kind::Series { rest: None, .. } | Kind::Ordinality(_) => {}
        }
        Ok(())
    }

    /// Extends the values to `len`. `before` rows of the current input row are in earlier batches.
    fn pad(&mut self, len: usize, before: usize, is_padded: bool) {
        let n_missing = len.saturating_sub(self.len());
        match &mut self.kind {
            Kind::Ordinality(numbers) if !is_padded => {
                numbers.extend((1..=n_missing).map(|n| Some((before + n) as i64)));
            }
            _ if n_missing == 0 => {}
            Kind::Series { ty, integers, .. } if ty.is_integer() => {
                integers.append_nulls(n_missing)
            }
            Kind::Series { others, .. } => others.resize(len, Datum::Null),
            Kind::List { positions, .. } => positions.append_nulls(n_missing),
            Kind::Ordinality(numbers) => numbers.append_nulls(n_missing),
        }
    }

    fn finish(&mut self, n_rows: usize, to: &DataType) -> Result<ArrayRef> {
        let values: ArrayRef = match &mut self.kind {
            Kind::Series { ty, integers, .. } if ty.is_integer() => cast(&integers.finish(), to)?,
            Kind::Series { ty, others, .. } => {
                array_from_datums(*ty, &std::mem::take(others)).map_err(external)?
            }
            Kind::List { positions, .. } => take(self.lists.values(), &positions.finish(), None)?,
            Kind::Ordinality(numbers) => Arc::new(numbers.finish()),
        };
        // After an error, other sets have more values than the failed one.
        Ok(values.slice(0, n_rows))
    }
}

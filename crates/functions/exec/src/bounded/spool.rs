//! A sequence of batches that can be read in any order, from memory or from a temporary file.

use std::{ops::Range, sync::Arc};

use arrow::{
    array::Array,
    ipc::{reader::StreamReader, writer::StreamWriter},
    record_batch::RecordBatch,
};
use cortex_limits::spill::{Space, TempFile};
use cortex_shard_api::ValueError;
use datafusion::{
    common::internal_datafusion_err,
    error::Result,
    execution::{TaskContext, memory_pool::MemoryReservation},
};
use futures::StreamExt;

use super::{
    check,
    runtime::{space, spillable},
    source::Batches,
};
use crate::lower::external;

/// Returns the memory of a batch. A slice of a much larger buffer counts as twice its own part.
pub fn batch_bytes(batch: &RecordBatch) -> usize {
    let bytes = |column: &dyn Array| {
        let used = column.to_data().get_slice_memory_size().unwrap_or(usize::MAX);
        column.get_buffer_memory_size().min(used.saturating_mul(2))
    };
    batch.columns().iter().map(|column| bytes(column)).sum()
}

enum Stored {
    Memory(RecordBatch),
    /// An Arrow IPC stream of its own.
    Disk(Range<u64>),
}

/// An append-only list of batches.
pub struct Spool {
    batches: Vec<Stored>,
    file: TempFile,
    /// Batches stay in memory while this reservation can grow.
    memory: Option<MemoryReservation>,
    n_rows: usize,
    bytes: usize,
}

impl Spool {
    /// Returns a spool that writes every batch to disk.
    pub fn new(space: Arc<Space>) -> Spool {
        Spool { batches: Vec::new(), file: TempFile::new(space), memory: None, n_rows: 0, bytes: 0 }
    }

    /// Returns a spool that keeps batches in memory as far as the query's budget allows.
    pub fn within_budget(name: &'static str, context: &TaskContext) -> Spool {
        Spool { memory: Some(spillable(name, context)), ..Spool::new(space(context)) }
    }

    pub fn n_batches(&self) -> usize {
        self.batches.len()
    }

    pub(super) fn n_rows(&self) -> usize {
        self.n_rows
    }

    /// Returns the memory that all batches would take.
    pub(super) fn bytes(&self) -> usize {
        self.bytes
    }

    pub fn push(&mut self, batch: RecordBatch) -> Result<()> {
        check()?;
        let bytes = batch_bytes(&batch);
        self.n_rows += batch.num_rows();
        self.bytes += bytes;
        if self.memory.as_ref().is_some_and(|memory| memory.try_grow(bytes).is_ok()) {
            self.batches.push(Stored::Memory(batch));
            return Ok(());
        }
        let encoded = Vec::with_capacity(bytes + bytes / 8);
        let mut writer = StreamWriter::try_new(encoded, &batch.schema())?;
        writer.write(&batch)?;
        let place = self.file.append(&writer.into_inner()?).map_err(file_error)?;
        self.batches.push(Stored::Disk(place));
        Ok(())
    }

    pub fn get(&self, position: usize) -> Result<RecordBatch> {
        check()?;
        match &self.batches[position] {
            Stored::Memory(batch) => Ok(batch.clone()),
            Stored::Disk(place) => {
                let bytes = self.file.read(place.clone()).map_err(file_error)?;
                let batch = StreamReader::try_new(&bytes[..], None)?.next().transpose()?;
                batch.ok_or_else(|| internal_datafusion_err!("a spilled batch is empty"))
            }
        }
    }

    pub(super) fn iter(
        self: &Arc<Self>,
    ) -> impl DoubleEndedIterator<Item = Result<RecordBatch>> + use<> {
        let spool = self.clone();
        (0..spool.n_batches()).map(move |position| spool.get(position))
    }

    pub(super) fn stream(self: &Arc<Self>) -> Batches {
        futures::stream::iter(self.iter()).boxed()
    }
}

fn file_error(error: std::io::Error) -> datafusion::error::DataFusionError {
    external(ValueError::temporary_file(&error))
}

//! Splits one side of a join into files by the hash of its keys.

use std::sync::Arc;

use arrow::{
    array::Array,
    compute::interleave,
    record_batch::{RecordBatch, RecordBatchOptions},
};
use datafusion::{
    common::hash_utils::{QualityRandomState, create_hashes},
    error::Result,
    execution::{TaskContext, memory_pool::MemoryReservation},
    physical_expr::PhysicalExpr,
};

use crate::bounded::{
    Spool, batch_bytes,
    runtime::{space, spillable},
};

const N_PARTS: usize = 32;

/// Input that is gathered before it is written, so that the parts get batches of a useful size.
const GATHERED_BYTES_MAX: usize = 4 << 20;

pub(super) struct Splitter {
    keys: Vec<Arc<dyn PhysicalExpr>>,
    hasher: QualityRandomState,
    gathered: Vec<RecordBatch>,
    /// For each part, its rows as positions in `gathered` and in a batch.
    rows: Vec<Vec<(usize, usize)>>,
    memory: MemoryReservation,
    parts: Vec<Spool>,
    batch_rows: usize,
    has_null: bool,
}

impl Splitter {
    /// Each `depth` has its own hash function, so a part can be split again.
    pub fn new(keys: Vec<Arc<dyn PhysicalExpr>>, depth: u64, context: &TaskContext) -> Splitter {
        let space = space(context);
        Splitter {
            keys,
            hasher: QualityRandomState::with_seed(depth + 1),
            gathered: Vec::new(),
            rows: vec![Vec::new(); N_PARTS],
            memory: spillable("hash join partitions", context),
            parts: (0..N_PARTS).map(|_| Spool::new(space.clone())).collect(),
            batch_rows: context.session_config().batch_size(),
            has_null: false,
        }
    }

    /// Returns true if the first key of any row is NULL.
    pub fn has_null(&self) -> bool {
        self.has_null
    }

    pub fn push(&mut self, batch: RecordBatch) -> Result<()> {
        let n_rows = batch.num_rows();
        let keys = self.keys.iter().map(|key| key.evaluate(&batch)?.into_array(n_rows));
        let keys = keys.collect::<Result<Vec<_>>>()?;
        self.has_null |= keys.first().is_some_and(|key| key.logical_null_count() > 0);
        let mut hashes = vec![0; n_rows];
        create_hashes(&keys, &self.hasher, &mut hashes)?;
        for (row, hash) in hashes.into_iter().enumerate() {
            self.rows[(hash >> 32) as usize % N_PARTS].push((self.gathered.len(), row));
        }
        let bytes = batch_bytes(&batch) + n_rows * size_of::<(usize, usize)>();
        self.gathered.push(batch);
        if self.memory.size() + bytes > GATHERED_BYTES_MAX || self.memory.try_grow(bytes).is_err() {
            self.write()?;
        }
        Ok(())
    }

    fn write(&mut self) -> Result<()> {
        let gathered = std::mem::take(&mut self.gathered);
        let Some(schema) = gathered.first().map(RecordBatch::schema) else { return Ok(()) };
        let columns: Vec<Vec<&dyn Array>> = (0..schema.fields().len())
            .map(|column| gathered.iter().map(|batch| &**batch.column(column)).collect())
            .collect();
        for (rows, part) in self.rows.iter_mut().zip(&mut self.parts) {
            for rows in rows.chunks(self.batch_rows) {
                let taken = columns.iter().map(|arrays| interleave(arrays, rows));
                let taken = taken.collect::<Result<_, _>>()?;
                let options = RecordBatchOptions::new().with_row_count(Some(rows.len()));
                part.push(RecordBatch::try_new_with_options(schema.clone(), taken, &options)?)?;
            }
            rows.clear();
        }
        self.memory.free();
        Ok(())
    }

    pub fn finish(mut self) -> Result<Vec<Arc<Spool>>> {
        self.write()?;
        Ok(self.parts.into_iter().map(Arc::new).collect())
    }
}

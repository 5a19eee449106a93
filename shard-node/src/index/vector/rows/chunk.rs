//! Chunks of `CHUNK_ROWS` row numbers: full chunks, which only lose rows, and the growing last
//! chunk.

use std::sync::Arc;

use cortex_shard_api::TableDescriptor;
use parking_lot::RwLock;

use super::{
    CHUNK_ROWS,
    columns::{Columns, ColumnsBuilder},
    keys::{Keys, Since},
    numbers,
};

/// Rows of a chunk that ended, each with the log index from which on it is not seen. In no order.
type Ended = Vec<(u16, u64)>;

/// `CHUNK_ROWS` numbers.
#[derive(Debug)]
pub(super) struct Chunk {
    pub keys: Keys,
    pub since: Since,
    pub columns: Columns,
    ended: RwLock<Ended>,
}

/// The rows after the last full chunk.
#[derive(Debug)]
pub(super) struct Tail {
    pub keys: Keys,
    pub since: Vec<u64>,
    /// No value of `since` is greater.
    pub newest: u64,
    pub columns: ColumnsBuilder,
    ended: Ended,
}

impl Chunk {
    pub fn new(keys: Keys, since: &[u64], ended: Ended, columns: Columns) -> Chunk {
        Chunk { keys, since: Since::new(since), columns, ended: RwLock::new(ended) }
    }

    pub fn end(&self, row: usize, at: u64) {
        self.ended.write().push((row as u16, at));
    }

    /// Sets the bits of the rows that a reader at `at` sees.
    pub fn select_visible(&self, at: u64, selected: &mut [u64]) {
        if self.since.last() <= at {
            numbers::fill(selected, self.keys.len());
        } else {
            let came = (0..self.keys.len()).filter(|row| self.since.get(*row) <= at);
            came.for_each(|row| numbers::insert(selected, row));
        }
        remove_ended(&self.ended.read(), at, selected);
    }

    pub fn memory_bytes(&self) -> usize {
        let ended = self.ended.read().capacity() * size_of::<(u16, u64)>();
        let names = self.keys.memory_bytes() + self.since.memory_bytes();
        size_of::<Chunk>() + names + self.columns.memory_bytes() + ended
    }
}

impl Tail {
    pub fn new(table: &Arc<TableDescriptor>) -> Tail {
        Tail {
            keys: Keys::default(),
            since: Vec::new(),
            newest: 0,
            columns: ColumnsBuilder::new(table),
            ended: Vec::new(),
        }
    }

    pub fn end(&mut self, row: usize, at: u64) {
        self.ended.push((row as u16, at));
    }

    /// Sets the bits of the visible rows, like `Chunk::select_visible`.
    pub fn select_visible(&self, at: u64, selected: &mut [u64]) {
        if self.newest <= at {
            numbers::fill(selected, self.since.len());
        } else {
            let came = self.since.iter().enumerate().filter(|(_, since)| **since <= at);
            came.for_each(|(row, _)| numbers::insert(selected, row));
        }
        remove_ended(&self.ended, at, selected);
    }

    /// Returns the chunk once it is full, and starts the next chunk.
    pub fn take_whole(&mut self) -> Option<Chunk> {
        if self.keys.len() < CHUNK_ROWS {
            return None;
        }
        let mut keys = std::mem::take(&mut self.keys);
        keys.shrink();
        let ended = std::mem::take(&mut self.ended);
        let chunk = Chunk::new(keys, &self.since, ended, self.columns.finish());
        self.since.clear();
        Some(chunk)
    }

    pub fn memory_bytes(&self) -> usize {
        let columns = self.columns.memory_bytes();
        let ended = self.ended.capacity() * size_of::<(u16, u64)>();
        self.keys.memory_bytes() + self.since.capacity() * size_of::<u64>() + ended + columns
    }
}

fn remove_ended(ended: &Ended, at: u64, selected: &mut [u64]) {
    let gone = ended.iter().filter(|(_, ended_at)| *ended_at <= at);
    gone.for_each(|(row, _)| numbers::remove(selected, usize::from(*row)));
}

//! The row changes of a transaction in execution order. They are undone and spilled with its writes.

use std::{borrow::Cow, sync::Arc};

use cortex_shard_api::TableDescriptor;

use super::{
    WriteSet,
    file::{Appender, Extent, SpillFile},
};
use crate::{entry::CHUNK_BYTES, row_changes::definitions::Definition, storage::StorageError};

/// The records of a transaction, as one sequence of bytes in blocks of `CHUNK_BYTES`.
#[derive(Default)]
pub(crate) struct ChangeBuffer {
    /// Each definition with the last descriptor that had it.
    definitions: Vec<(Arc<TableDescriptor>, Arc<Definition>)>,
    /// Each mark with the length before its first record.
    marks: Vec<(u32, u64)>,
    /// The blocks on disk, each with the length after it. An undo may have shortened a block.
    spilled: Vec<(Extent, u64)>,
    file: Option<Arc<SpillFile>>,
    /// The bytes after the last block on disk.
    tail: Vec<u8>,
}

impl ChangeBuffer {
    fn n_spilled(&self) -> u64 {
        self.spilled.last().map_or(0, |it| it.1)
    }

    pub(crate) fn len(&self) -> u64 {
        self.n_spilled() + self.tail.len() as u64
    }

    /// Returns the length, and the definitions that the records refer to by position.
    pub(crate) fn summary(&self) -> (u64, Vec<Arc<Definition>>) {
        (self.len(), self.definitions.iter().map(|it| it.1.clone()).collect())
    }

    /// Returns a block by its number, or `None` after the last.
    pub(crate) fn block(&self, number: usize) -> Result<Option<Cow<'_, [u8]>>, StorageError> {
        let Some(((extent, end), file)) = self.spilled.get(number).zip(self.file.as_ref()) else {
            let is_tail = number == self.spilled.len() && !self.tail.is_empty();
            return Ok(is_tail.then(|| Cow::Borrowed(&self.tail[..])));
        };
        let start = number.checked_sub(1).map_or(0, |before| self.spilled[before].1);
        let mut block = file.read(*extent)?;
        block.truncate((end - start) as usize);
        Ok(Some(Cow::Owned(block)))
    }

    pub(crate) fn whole(&self) -> Result<Cow<'_, [u8]>, StorageError> {
        let mut whole = self.block(0)?.unwrap_or_default();
        for number in 1..=self.spilled.len() {
            whole.to_mut().extend_from_slice(&self.block(number)?.unwrap_or_default());
        }
        Ok(whole)
    }

    /// Undoes the records with this mark or a later one. Returns true if there were any.
    pub(super) fn rollback_to(&mut self, mark: u32) -> bool {
        let n_kept = self.marks.iter().rposition(|it| it.0 < mark).map_or(0, |at| at + 1);
        let Some(&(_, length)) = self.marks.get(n_kept) else { return false };
        self.marks.truncate(n_kept);
        self.tail.truncate(length.saturating_sub(self.n_spilled()) as usize);
        if length == 0 {
            *self = ChangeBuffer::default();
        } else if length < self.n_spilled() {
            let last = self.spilled.partition_point(|it| it.1 < length);
            self.spilled.truncate(last + 1);
            self.spilled[last].1 = length;
        }
        true
    }

    fn position(
        &mut self,
        table: &Arc<TableDescriptor>,
        define: impl FnOnce() -> Result<Arc<Definition>, StorageError>,
    ) -> Result<usize, StorageError> {
        if let Some(at) = self.definitions.iter().rposition(|it| Arc::ptr_eq(&it.0, table)) {
            return Ok(at);
        }
        let definition = define()?;
        let Some(at) = self.definitions.iter().rposition(|it| it.1.id == definition.id) else {
            self.definitions.push((table.clone(), definition));
            return Ok(self.definitions.len() - 1);
        };
        self.definitions[at].0 = table.clone();
        Ok(at)
    }
}

impl WriteSet {
    pub(crate) fn changes(&self) -> &ChangeBuffer {
        &self.changes
    }

    /// Adds the record that `write` appends. It receives the position of the table's definition.
    pub(crate) fn put_change(
        &mut self,
        (table, mark): (&Arc<TableDescriptor>, u32),
        define: impl FnOnce() -> Result<Arc<Definition>, StorageError>,
        write: impl FnOnce(&mut Vec<u8>, usize),
    ) -> Result<(), StorageError> {
        let changes = &mut self.changes;
        let position = changes.position(table, define)?;
        if changes.marks.last().is_none_or(|it| it.0 != mark) {
            changes.marks.push((mark, changes.len()));
        }
        write(&mut changes.tail, position);
        self.revision += 1;
        if changes.tail.len() < CHUNK_BYTES {
            return Ok(());
        }
        cortex_limits::threads::hand_over();
        let file = changes.file.take().map_or_else(|| SpillFile::create(&self.directory), Ok)?;
        let file = changes.file.insert(file).clone();
        let (mut appender, mut blocks, mut end) =
            (Appender::new(&file), Vec::new(), changes.n_spilled());
        for block in changes.tail.chunks(CHUNK_BYTES + CHUNK_BYTES / 16) {
            end += block.len() as u64;
            blocks.push((appender.append(block)?, end));
        }
        appender.finish()?;
        changes.spilled.extend(blocks);
        changes.tail.clear();
        changes.tail.shrink_to(2 * CHUNK_BYTES);
        Ok(())
    }
}

//! A sorted run: the writes of a buffer on disk, in key order and the newest of a key first.
//!
//! ```text
//!  write:  [shared][length][rest of the key] [tag] [epoch][mark][base]? [value or extent]?
//! ```
//!
//! Numbers are varints. A write shares the start of its key with the previous one of its block, and
//! omits its origin if that is the same too. Large values lie between the blocks, so that a merge
//! of many runs holds only one of them at a time.

use std::sync::Arc;

use super::{
    buffer::Buffer,
    file::{Appender, Extent, SpillFile},
    version::{Origin, Value},
};
use crate::{
    entry::{put_bytes, put_varint, take_varint},
    storage::{KeyRange, StorageError, key_word::shared_len},
};

/// The memory of a block that has been read.
const BLOCK_BYTES: usize = if cfg!(test) { 1 << 10 } else { 32 << 10 };

/// A tag is twice one of these, plus 1 if an origin follows. `INLINE` is added to a length.
const DELETED: usize = 0;
const STORED: usize = 1;
const INLINE: usize = 2;

/// The position of a write in a block that has been read.
#[derive(Clone, Copy)]
struct Slot {
    origin: Origin,
    key_start: u32,
    key_end: u32,
    value_start: u32,
    kind: u32,
}

struct Block {
    /// The position in `Content::separators` of a key between the previous block and this one.
    separator: (u32, u32),
    extent: Extent,
}

struct Content {
    file: Arc<SpillFile>,
    blocks: Box<[Block]>,
    separators: Box<[u8]>,
    bounds: [Box<[u8]>; 2],
    marks: [u32; 2],
    log_bytes: u64,
    n_writes: usize,
}

#[derive(Clone)]
pub(super) struct Run {
    content: Arc<Content>,
    /// Writes with this mark or a later one are undone.
    undone_from: u32,
}

impl Run {
    /// Writes a buffer that is not empty.
    pub(super) fn write(buffer: &Buffer, file: &Arc<SpillFile>) -> Result<Run, StorageError> {
        let (sorted, mut appender) = (buffer.sorted(), Appender::new(file));
        let (mut blocks, mut separators, mut separator) = (Vec::new(), Vec::new(), (0, 0));
        let (mut block, mut memory, mut marks) = (Vec::new(), 0, [u32::MAX, 0]);
        let (mut previous, mut previous_origin): (&[u8], _) = (&[], None);
        for (position, at) in sorted.iter().enumerate() {
            buffer.preload(&sorted, position);
            let (key, origin) = (buffer.key(*at), buffer.origin(*at));
            let mut n_shared = shared_len(key, previous);
            if block.is_empty() {
                separators.extend_from_slice(&key[..key.len().min(n_shared + 1)]);
                separator = (separator.1, separators.len() as u32);
                (n_shared, previous_origin) = (0, None);
            }
            put_varint(&mut block, n_shared as u64);
            put_bytes(&mut block, &key[n_shared..]);
            let (kind, value) = match buffer.value(*at).in_memory() {
                None => (DELETED, &[][..]),
                Some(value) if value.len() <= BLOCK_BYTES / 2 => (INLINE + value.len(), value),
                Some(value) => (STORED, &appender.append(value)?.encode()[..]),
            };
            let has_origin = previous_origin.replace(origin) != Some(origin);
            put_varint(&mut block, 2 * kind as u64 + u64::from(has_origin));
            if has_origin {
                marks = [marks[0].min(origin.mark), marks[1].max(origin.mark)];
                for number in [origin.epoch, origin.mark.into(), origin.base.into()] {
                    put_varint(&mut block, number);
                }
            }
            block.extend_from_slice(value);
            memory += key.len() + value.len() + size_of::<Slot>();
            if memory >= BLOCK_BYTES || position + 1 == sorted.len() {
                blocks.push(Block { separator, extent: appender.append(&block)? });
                block.clear();
                memory = 0;
            }
            previous = key;
        }
        appender.finish()?;
        let content = Content {
            file: file.clone(),
            blocks: blocks.into(),
            separators: separators.into(),
            bounds: [buffer.key(sorted[0]).into(), previous.into()],
            marks,
            log_bytes: buffer.log_bytes(),
            n_writes: buffer.len(),
        };
        Ok(Run { content: Arc::new(content), undone_from: u32::MAX })
    }

    pub(super) fn log_bytes(&self) -> u64 {
        self.content.log_bytes
    }

    pub(super) fn n_writes(&self) -> usize {
        self.content.n_writes
    }

    pub(super) fn n_blocks(&self) -> usize {
        self.content.blocks.len()
    }

    /// Returns the first and the last key.
    pub(super) fn bounds(&self) -> (&[u8], &[u8]) {
        (&self.content.bounds[0], &self.content.bounds[1])
    }

    pub(super) fn overlaps(&self, range: &KeyRange) -> bool {
        let (first, last) = self.bounds();
        *last >= *range.start && range.end.as_ref().is_none_or(|end| *first < **end)
    }

    /// True if a write with this mark or a later one may remain.
    pub(super) fn has_marks_from(&self, mark: u32) -> bool {
        mark <= self.content.marks[1] && mark < self.undone_from
    }

    pub(super) fn rollback_to(&mut self, mark: u32) {
        self.undone_from = self.undone_from.min(mark);
    }

    pub(super) fn is_undone(&self) -> bool {
        self.undone_from <= self.content.marks[0]
    }
}

/// A position in a run, which moves in one direction. It leaves out the writes that are undone.
pub(super) struct RunReader {
    run: Run,
    reverse: bool,
    block: Option<usize>,
    bytes: Vec<u8>,
    keys: Vec<u8>,
    slots: Vec<Slot>,
    /// Outside of `slots` at the end.
    at: usize,
}

impl RunReader {
    pub(super) fn new(run: &Run, reverse: bool) -> RunReader {
        let (bytes, keys, slots) = Default::default();
        RunReader { run: run.clone(), reverse, block: None, bytes, keys, slots, at: 0 }
    }

    /// Moves to the first key from `key` on, or in reverse to the last one below it. `None` is above
    /// all keys. Returns false if there is no such key.
    pub(super) fn seek(&mut self, key: Option<&[u8]>) -> Result<bool, StorageError> {
        let is_below = |keys: &[u8], (start, end): (u32, u32)| {
            key.is_none_or(|key| keys[start as usize..end as usize] < *key)
        };
        let Content { blocks, separators, .. } = &*self.run.content;
        let n_below = blocks.partition_point(|block| is_below(separators, block.separator));
        self.load(n_below.saturating_sub(1))?;
        let at = self.slots.partition_point(|it| is_below(&self.keys, (it.key_start, it.key_end)));
        self.at = at.wrapping_sub(self.reverse.into());
        self.skip_ended_blocks()
    }

    /// Moves to the next write. Returns false at the end.
    #[inline]
    pub(super) fn advance(&mut self) -> Result<bool, StorageError> {
        self.at = self.next(self.at);
        if self.at < self.slots.len() { Ok(true) } else { self.skip_ended_blocks() }
    }

    fn next(&self, position: usize) -> usize {
        position.wrapping_add_signed(if self.reverse { -1 } else { 1 })
    }

    fn skip_ended_blocks(&mut self) -> Result<bool, StorageError> {
        while self.at >= self.slots.len() {
            let next = self.block.map(|it| self.next(it)).filter(|it| *it < self.run.n_blocks());
            let Some(next) = next else { return Ok(false) };
            self.load(next)?;
            self.at = if self.reverse { self.next(self.slots.len()) } else { 0 };
        }
        Ok(true)
    }

    fn load(&mut self, block: usize) -> Result<(), StorageError> {
        if self.block.take() != Some(block) {
            self.bytes = self.run.content.file.read(self.run.content.blocks[block].extent)?;
            self.decode().ok_or_else(|| self.run.content.file.damaged())?;
        }
        self.block = Some(block);
        Ok(())
    }

    fn decode(&mut self) -> Option<()> {
        self.keys.clear();
        self.slots.clear();
        let (rest, mut origin, mut start) = (&mut &self.bytes[..], Origin::default(), 0);
        while !rest.is_empty() {
            let (n_shared, n_own) = (take_varint(rest)? as usize, take_varint(rest)? as usize);
            let previous = std::mem::replace(&mut start, self.keys.len());
            self.keys.extend_from_within(previous..start.min(previous + n_shared));
            self.keys.extend_from_slice(rest.split_off(..n_own)?);
            let tag = take_varint(rest)? as usize;
            if tag % 2 == 1 {
                let (epoch, mark) = (take_varint(rest)?, take_varint(rest)? as u32);
                origin = Origin { epoch, mark, base: take_varint(rest)? as u32 };
            }
            let (kind, value_start) = (tag / 2, (self.bytes.len() - rest.len()) as u32);
            let len = if kind == STORED { Extent::BYTES } else { kind.saturating_sub(INLINE) };
            *rest = rest.get(len..)?;
            if origin.mark < self.run.undone_from {
                let (key_start, key_end, kind) =
                    (start as u32, self.keys.len() as u32, kind as u32);
                self.slots.push(Slot { origin, key_start, key_end, value_start, kind });
            }
        }
        Some(())
    }

    pub(super) fn key(&self) -> &[u8] {
        let slot = &self.slots[self.at];
        &self.keys[slot.key_start as usize..slot.key_end as usize]
    }

    pub(super) fn origin(&self) -> Origin {
        self.slots[self.at].origin
    }

    pub(super) fn value(&self) -> Value<'_> {
        let slot = &self.slots[self.at];
        let bytes = &self.bytes[slot.value_start as usize..];
        match slot.kind as usize {
            DELETED => Value::Deleted,
            STORED => {
                let extent = Extent::decode(std::array::from_fn(|at| bytes[at]));
                Value::Stored(&self.run.content.file, extent)
            }
            kind => Value::Inline(&bytes[..kind - INLINE]),
        }
    }
}

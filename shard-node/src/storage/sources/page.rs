//! A block of a file, decoded so that a binary search finds a key and no read has to copy it.

use std::{hint::black_box, ops::Range};

use bytes::Bytes;
use cortex_shard_api::LogIndex;
use lsm_tree::table::{Block, BlockHandle, BlockOffset, IndexBlock};

use super::directory::Directory;
use crate::storage::{block::BlockReader, prepared::set_version};

/// Memory of a cached page besides its entries.
const OVERHEAD_BYTES: usize = 192;

/// Steps of a binary search whose possible keys are loaded in advance.
const STEPS_AHEAD: u32 = 3;

/// Marks a tombstone in `Page::ends`.
const DELETED: u32 = 1 << 31;

/// Sorted keys with values. The entries of an index page are the last keys of other blocks, with
/// their handles.
pub(super) struct Page {
    /// All keys, then all values.
    data: Bytes,
    /// 0, then the end of each key in `data`, then the end of each value.
    ends: Box<[u32]>,
    /// Only an index page has one.
    directory: Option<Box<Directory>>,
}

/// Collects the entries of a block.
struct Builder {
    keys: Vec<u8>,
    ends: Vec<u32>,
}

impl Builder {
    fn new(n_entries: usize, n_bytes: usize) -> Builder {
        let mut ends = Vec::with_capacity(2 * n_entries + 1);
        ends.push(0);
        Builder { keys: Vec::with_capacity(n_bytes), ends }
    }

    #[inline]
    fn push_key(&mut self, prefix: &[u8], rest: &[u8]) {
        self.keys.extend_from_slice(prefix);
        self.keys.extend_from_slice(rest);
        self.ends.push(self.keys.len() as u32);
    }

    /// Removes the last key if it equals the one before, and returns whether it did.
    fn pop_repeated(&mut self) -> bool {
        let [.., first, middle, last] = self.ends[..] else { return false };
        let (before, key) =
            self.keys[first as usize..last as usize].split_at((middle - first) as usize);
        let is_repeated = before.last() == key.last() && before == key;
        if is_repeated {
            self.keys.truncate(middle as usize);
            self.ends.pop();
        }
        is_repeated
    }

    /// Adds one value for each key; `None` is a tombstone.
    fn finish<'v>(
        mut self,
        values: impl Iterator<Item = Option<&'v [u8]>> + Clone,
        commit: Option<&LogIndex>,
    ) -> Page {
        let n_bytes: usize = values.clone().flatten().map(<[u8]>::len).sum();
        let mut data = Vec::with_capacity(self.keys.len() + n_bytes);
        data.extend_from_slice(&self.keys);
        for value in values {
            let start = data.len();
            data.extend_from_slice(value.unwrap_or_default());
            commit.inspect(|commit| set_version(&mut data[start..], **commit));
            self.ends.push(data.len() as u32 | if value.is_some() { 0 } else { DELETED });
        }
        Page { data: data.into(), ends: self.ends.into(), directory: None }
    }
}

impl Page {
    /// Keeps only the newest version of each key. Rows without a version get that of `commit`.
    pub(super) fn of_data(block: Block, commit: Option<&LogIndex>) -> lsm_tree::Result<Page> {
        let bytes = Bytes::from(block.data);
        let mut block = BlockReader::new(bytes.clone())?;
        let mut builder = Builder::new(block.n_left, 2 * bytes.len().min(8 << 10));
        let mut values = Vec::with_capacity(block.n_left);
        while let Some(entry) = block.next_entry()? {
            builder.push_key(&bytes[entry.prefix], &bytes[entry.rest]);
            if !builder.pop_repeated() {
                values.push(entry.value.map(|value| &bytes[value]));
            }
        }
        Ok(builder.finish(values.iter().copied(), commit))
    }

    pub(super) fn of_index(block: Block) -> Page {
        let block = IndexBlock::new(block);
        let bytes = &block.as_slice()[..];
        let mut builder = Builder::new(block.len(), bytes.len());
        let mut handles = Vec::with_capacity(block.len());
        for item in block.iter() {
            let prefix = item.prefix.map_or(0..0, |it| it.0..it.1);
            builder.push_key(&bytes[prefix], &bytes[item.end_key.0..item.end_key.1]);
            let mut handle = [0; 12];
            handle[..8].copy_from_slice(&item.offset.0.to_le_bytes());
            handle[8..].copy_from_slice(&item.size.to_le_bytes());
            handles.push(handle);
        }
        let page = builder.finish(handles.iter().map(|handle| Some(&handle[..])), None);
        let directory = Directory::new((0..page.len()).map(|at| page.key(at))).map(Box::new);
        Page { directory, ..page }
    }

    /// Returns a page without entries that only holds the block's bytes.
    pub(super) fn of_filter(block: Block) -> Page {
        Page { data: block.data.into(), ends: Box::new([0]), directory: None }
    }

    /// Returns a page that only has `data`.
    pub(super) fn of_bytes(data: Bytes) -> Page {
        Page { data, ends: Box::new([0]), directory: None }
    }

    pub(super) fn data(&self) -> &Bytes {
        &self.data
    }

    pub(super) fn memory(&self) -> usize {
        OVERHEAD_BYTES
            + self.data.len()
            + size_of_val(&*self.ends)
            + self.directory.as_ref().map_or(0, |it| it.memory())
    }

    #[inline]
    pub(super) fn len(&self) -> usize {
        self.ends.len() / 2
    }

    #[inline]
    pub(super) fn key_range(&self, at: usize) -> Range<usize> {
        self.ends[at] as usize..self.ends[at + 1] as usize
    }

    #[inline]
    pub(super) fn key(&self, at: usize) -> &[u8] {
        &self.data[self.key_range(at)]
    }

    /// Returns `None` for a tombstone.
    #[inline]
    pub(super) fn value_range(&self, at: usize) -> Option<Range<usize>> {
        let (start, end) = (self.ends[self.len() + at], self.ends[self.len() + at + 1]);
        (end & DELETED == 0).then_some((start & !DELETED) as usize..end as usize)
    }

    /// Returns the block that an entry of an index page names.
    pub(super) fn handle(&self, at: usize) -> BlockHandle {
        let mut handle = [0; 16];
        handle[..12].copy_from_slice(&self.data[self.value_range(at).unwrap_or_default()]);
        let handle = u128::from_le_bytes(handle);
        BlockHandle::new(BlockOffset(handle as u64), (handle >> 64) as u32)
    }

    /// Returns the place of a key's value in `data`: `Some(None)` is a tombstone.
    pub(super) fn find(&self, key: &[u8]) -> Option<Option<Range<usize>>> {
        let at = self.position(key);
        (at < self.len() && self.key(at) == key).then(|| self.value_range(at))
    }

    /// Returns the block that an index page names for a key.
    pub(super) fn child(&self, key: &[u8]) -> Option<BlockHandle> {
        let at = self.position(key);
        (at < self.len()).then(|| self.handle(at))
    }

    /// Returns the first entry of an index page that can name the block of a key. Compares no keys.
    pub(super) fn first_candidate(&self, key: &[u8]) -> Option<usize> {
        Some(self.directory.as_ref()?.candidates(key).start).filter(|it| *it < self.len())
    }

    /// Returns the number of keys below `key`.
    pub(super) fn position(&self, key: &[u8]) -> usize {
        let Range { start: mut low, end: mut high } =
            self.directory.as_ref().map_or(0..self.len(), |it| it.candidates(key));
        while low < high {
            // Each step would wait for memory in turn, so the keys of the next ones load together.
            let probes = (1..1 << STEPS_AHEAD).map(|n| low + (((high - low) * n) >> STEPS_AHEAD));
            let bytes = probes.filter_map(|at| self.data.get(self.ends[at] as usize));
            black_box(bytes.fold(0, |all, byte| all ^ byte));
            for _ in 0..STEPS_AHEAD {
                let middle = low.midpoint(high);
                if middle < high && self.key(middle) < key {
                    low = middle + 1
                } else {
                    high = middle
                }
            }
        }
        low
    }
}

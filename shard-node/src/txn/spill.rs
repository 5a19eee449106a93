//! Sorted runs: the part of a large write set that stays on disk until commit.
//!
//! This module writes a run, looks up keys in it and reads it in order. A run is a private
//! temporary file without a stable format. It is deleted when its transaction ends or, after a
//! crash, at the next open. It keeps one index entry per block and twelve bits per key in memory.
//!
//! ```text
//!  block:  [entry]...  [offset of each entry, u16]...  [number of entries, u16]  [CRC-32]
//!  entry:  [keyspace u8][length u32][key][base][number of versions][version]...
//! ```

use std::{
    fs::{self, File, OpenOptions},
    io::{self, BufWriter, Write},
    os::unix::fs::FileExt,
    path::{Path, PathBuf},
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
};

use bytes::{Buf, BufMut, Bytes};
use cortex_shard_api::StorageId;
use smallvec::SmallVec;
use xxhash_rust::xxh3::xxh3_64_with_seed;

use super::write_set::{Version, Written};
use crate::{
    entry::{EntryError, get_bytes, get_varint, put_bytes, put_varint},
    storage::{Keyspace, StorageError},
};

/// Entries are found by binary search over blocks of about this size.
const BLOCK_BYTES: usize = 16 << 10;

/// Blocks read at a time in order.
const READ_AHEAD_BLOCKS: usize = 16;

/// Each lookup checks all spans, so further tables of a run share one.
const SPANS_MAX: usize = 32;

/// Gives a false positive rate of about 1%.
const BLOOM_BITS_PER_KEY: usize = 12;
const BLOOM_HASHES: u32 = 5;

/// Numbers the files of this process.
static NEXT_RUN: AtomicU64 = AtomicU64::new(0);

fn io_error(error: io::Error) -> StorageError {
    StorageError::io("spilling a transaction's writes", &error)
}

impl From<EntryError> for StorageError {
    fn from(error: EntryError) -> StorageError {
        StorageError::Corrupt(error.to_string())
    }
}

struct Bloom(Vec<u64>);

impl Bloom {
    fn new(n_keys: usize) -> Bloom {
        Bloom(vec![0; (n_keys * BLOOM_BITS_PER_KEY).div_ceil(64).max(1)])
    }

    /// All bits of a key are in one word, so a key costs one cache miss.
    fn bits(&self, keyspace: Keyspace, key: &[u8]) -> (usize, u64) {
        let hash = xxh3_64_with_seed(key, keyspace as u64);
        let word = ((hash >> 32) * self.0.len() as u64) >> 32;
        (word as usize, (0..BLOOM_HASHES).fold(0, |bits, n| bits | 1 << (hash >> (6 * n) & 63)))
    }

    fn insert(&mut self, (word, bits): (usize, u64)) {
        self.0[word] |= bits;
    }

    fn may_contain(&self, keyspace: Keyspace, key: &[u8]) -> bool {
        let (word, bits) = self.bits(keyspace, key);
        self.0[word] & bits == bits
    }
}

/// A run's file, deleted when its last user is dropped.
struct RunFile {
    file: File,
    path: PathBuf,
}

impl Drop for RunFile {
    fn drop(&mut self) {
        if let Err(error) = fs::remove_file(&self.path) {
            tracing::warn!(path = %self.path.display(), %error, "could not remove a spill file");
        }
    }
}

struct BlockStart {
    keyspace: Keyspace,
    first_key: Bytes,
    offset: u64,
}

/// A block as it was read.
struct Block {
    entries: Bytes,
    /// The offsets of the entries.
    starts: Bytes,
}

impl Block {
    fn new(mut bytes: Bytes) -> Option<Block> {
        let (content, checksum) = bytes.split_last_chunk::<4>()?;
        let length =
            (crc32fast::hash(content) == u32::from_be_bytes(*checksum)).then_some(content.len())?;
        bytes.truncate(length);
        let n_entries = usize::from(u16::from_be_bytes(*bytes.last_chunk::<2>()?));
        let starts = bytes.len().checked_sub(2 * n_entries + 2)?;
        let starts = bytes.split_off(starts);
        Some(Block { entries: bytes, starts })
    }

    fn start(&self, position: usize) -> Option<usize> {
        let start = self.starts.get(2 * position..)?.first_chunk::<2>()?;
        Some(usize::from(u16::from_be_bytes(*start)))
    }

    /// A keyspace's number and the key.
    fn key(&self, position: usize) -> Option<(u8, &[u8])> {
        let (keyspace, entry) = self.entries.get(self.start(position)?..)?.split_first()?;
        let (length, entry) = entry.split_first_chunk::<4>()?;
        Some((*keyspace, entry.get(..u32::from_be_bytes(*length) as usize)?))
    }

    /// Returns the entries from the first one at or after the key. The search decodes only keys.
    fn entries_from(&self, keyspace: Keyspace, key: &[u8]) -> Option<Bytes> {
        let n_entries = self.starts.len() / 2 - 1;
        let (mut low, mut high) = (0, n_entries);
        while low < high {
            let middle = low.midpoint(high);
            if self.key(middle)? < (keyspace as u8, key) {
                low = middle + 1;
            } else {
                high = middle;
            }
        }
        let start = if low == n_entries { self.entries.len() } else { self.start(low)? };
        Some(self.entries.slice(start..))
    }
}

/// First and last key of a table or an index in a run.
struct Span {
    keyspace: Keyspace,
    first: Vec<u8>,
    last: Vec<u8>,
}

struct Content {
    file: RunFile,
    blocks: Vec<BlockStart>,
    spans: Vec<Span>,
    bytes: u64,
    bloom: Bloom,
    first_mark: u32,
    last_mark: u32,
}

/// A sorted run. Cheap to clone with other marks cancelled.
pub(crate) struct Run {
    content: Arc<Content>,
    /// Versions with marks from here on are undone.
    cancelled_from: u32,
}

/// Writes a run in (keyspace, key) order.
pub(crate) struct RunWriter {
    writer: BufWriter<File>,
    file: RunFile,
    blocks: Vec<BlockStart>,
    block: Vec<u8>,
    /// Where the entries of the block begin.
    starts: Vec<u16>,
    /// The filter bits of the block's keys. They are set together, so that the cache misses overlap.
    bloom_bits: Vec<(usize, u64)>,
    spans: Vec<Span>,
    offset: u64,
    bloom: Bloom,
    first_mark: u32,
    last_mark: u32,
}

impl RunWriter {
    pub(crate) fn create(directory: &Path, n_keys: usize) -> Result<RunWriter, StorageError> {
        fs::create_dir_all(directory).map_err(io_error)?;
        let number = NEXT_RUN.fetch_add(1, Ordering::Relaxed);
        let path = directory.join(format!("{}-{number}.run", std::process::id()));
        let file = OpenOptions::new().read(true).write(true).create_new(true).open(&path);
        // From here on the file is deleted on drop, even if the disk fills before the run is
        // complete.
        let file = RunFile { file: file.map_err(io_error)?, path };
        Ok(RunWriter {
            writer: BufWriter::with_capacity(1 << 20, file.file.try_clone().map_err(io_error)?),
            file,
            blocks: Vec::new(),
            block: Vec::with_capacity(2 * BLOCK_BYTES),
            starts: Vec::new(),
            bloom_bits: Vec::new(),
            spans: Vec::new(),
            offset: 0,
            bloom: Bloom::new(n_keys),
            first_mark: u32::MAX,
            last_mark: 0,
        })
    }

    pub(crate) fn push(
        &mut self,
        keyspace: Keyspace,
        key: &[u8],
        written: &Written,
    ) -> Result<(), StorageError> {
        let versions = written.versions.iter().map(|it| (it.epoch, it.mark, it.value.as_deref()));
        self.push_versions((keyspace, key), written.base, versions)
    }

    /// Adds a key with the epoch, the mark and the value of each version.
    pub(crate) fn push_versions<'v>(
        &mut self,
        (keyspace, key): (Keyspace, &[u8]),
        base: Option<u64>,
        versions: impl ExactSizeIterator<Item = (u64, u32, Option<&'v [u8]>)>,
    ) -> Result<(), StorageError> {
        if self.block.is_empty() {
            // A copy, because the key shares its allocation with many others.
            let first_key = Bytes::copy_from_slice(key);
            let block = BlockStart { keyspace, first_key, offset: self.offset };
            self.blocks.push(block);
        }
        self.bloom_bits.push(self.bloom.bits(keyspace, key));
        let is_full = self.spans.len() >= SPANS_MAX;
        let storage = key.get(..size_of::<StorageId>()).unwrap_or_default();
        match self.spans.last_mut() {
            Some(span)
                if span.keyspace == keyspace && (is_full || span.first.starts_with(storage)) =>
            {
                key.clone_into(&mut span.last);
            }
            Some(_) | None => {
                self.spans.push(Span { keyspace, first: key.to_vec(), last: key.to_vec() });
            }
        }
        // A block ends with the entry that reaches its size, so all begin within it.
        self.starts.push(self.block.len() as u16);
        self.block.push(keyspace as u8);
        self.block.put_u32(key.len() as u32);
        self.block.extend_from_slice(key);
        // 0 is "nothing committed", so that a size is shifted by one.
        put_varint(&mut self.block, base.map_or(0, |base| base + 1));
        put_varint(&mut self.block, versions.len() as u64);
        for (epoch, mark, value) in versions {
            self.first_mark = self.first_mark.min(mark);
            self.last_mark = self.last_mark.max(mark);
            put_varint(&mut self.block, epoch);
            self.block.put_u32(mark);
            self.block.push(u8::from(value.is_some()));
            if let Some(value) = value {
                put_bytes(&mut self.block, value);
            }
        }
        if self.block.len() >= BLOCK_BYTES {
            self.end_block()?;
        }
        Ok(())
    }

    fn end_block(&mut self) -> Result<(), StorageError> {
        if self.starts.is_empty() {
            return Ok(());
        }
        self.bloom_bits.drain(..).for_each(|bits| self.bloom.insert(bits));
        let n_entries = self.starts.len() as u16;
        self.starts.drain(..).for_each(|start| self.block.put_u16(start));
        self.block.put_u16(n_entries);
        self.block.put_u32(crc32fast::hash(&self.block));
        self.writer.write_all(&self.block).map_err(io_error)?;
        self.offset += self.block.len() as u64;
        self.block.clear();
        Ok(())
    }

    pub(crate) fn finish(mut self) -> Result<Run, StorageError> {
        self.end_block()?;
        self.writer.flush().map_err(io_error)?;
        let content = Content {
            file: self.file,
            blocks: self.blocks,
            spans: self.spans,
            bytes: self.offset,
            bloom: self.bloom,
            first_mark: self.first_mark,
            last_mark: self.last_mark,
        };
        Ok(Run { content: Arc::new(content), cancelled_from: u32::MAX })
    }
}

impl Run {
    pub(crate) fn bytes(&self) -> u64 {
        self.content.bytes
    }

    pub(crate) fn first_mark(&self) -> u32 {
        self.content.first_mark
    }

    /// The last mark that is not undone.
    pub(crate) fn last_mark(&self) -> u32 {
        self.content.last_mark.min(self.cancelled_from.saturating_sub(1))
    }

    pub(crate) fn without_marks_from(&self, mark: u32) -> Run {
        Run { content: self.content.clone(), cancelled_from: mark.min(self.cancelled_from) }
    }

    /// Returns true if the run's key bounds show that it has no key from `first` to `last` (or the
    /// end).
    pub(crate) fn is_outside(&self, keyspace: Keyspace, first: &[u8], last: Option<&[u8]>) -> bool {
        let mut spans = self.content.spans.iter().filter(|span| span.keyspace == keyspace);
        spans.all(|span| span.last[..] < *first || last.is_some_and(|last| span.first[..] > *last))
    }

    pub(crate) fn get(
        &self,
        keyspace: Keyspace,
        key: &[u8],
    ) -> Result<Option<Written>, StorageError> {
        if self.is_outside(keyspace, key, Some(key))
            || !self.content.bloom.may_contain(keyspace, key)
        {
            return Ok(None);
        }
        let position = self.content.block_of(keyspace, key);
        let block = Block::new(self.content.read(position, 1)?).ok_or_else(damaged)?;
        let mut entries = block.entries_from(keyspace, key).ok_or_else(damaged)?;
        if entries.is_empty() {
            return Ok(None);
        }
        let (at, found, mut written) = parse(&mut entries, self.cancelled_from)?;
        if (at, &found[..]) != (keyspace, key) || written.versions.is_empty() {
            return Ok(None);
        }
        // Copy the values, so that they do not keep their block alive.
        for value in written.versions.iter_mut().filter_map(|version| version.value.as_mut()) {
            *value = Bytes::copy_from_slice(value);
        }
        Ok(Some(written))
    }

    /// Reads entries from the first one at or after the key.
    pub(crate) fn read_from(
        &self,
        keyspace: Keyspace,
        key: &[u8],
    ) -> Result<RunReader, StorageError> {
        let mut reader = RunReader {
            content: self.content.clone(),
            cancelled_from: self.cancelled_from,
            next_block: self.content.block_of(keyspace, key),
            // Most reads are of few keys.
            n_ahead: 1,
            read: Bytes::new(),
            entries: Bytes::new(),
            head: None,
        };
        if let Some(block) = reader.next_block()? {
            reader.entries = block.entries_from(keyspace, key).ok_or_else(damaged)?;
        }
        Ok(reader)
    }
}

impl Content {
    /// Returns the only block that can contain a key, or that begins after it.
    fn block_of(&self, keyspace: Keyspace, key: &[u8]) -> usize {
        let is_before =
            |block: &BlockStart| (block.keyspace, &block.first_key[..]) <= (keyspace, key);
        self.blocks.partition_point(is_before).saturating_sub(1)
    }

    fn offset(&self, block: usize) -> u64 {
        self.blocks.get(block).map_or(self.bytes, |block| block.offset)
    }

    fn read(&self, first_block: usize, n_blocks: usize) -> Result<Bytes, StorageError> {
        let start = self.offset(first_block);
        let mut bytes = vec![0; (self.offset(first_block + n_blocks) - start) as usize];
        self.file.file.read_exact_at(&mut bytes, start).map_err(io_error)?;
        Ok(Bytes::from(bytes))
    }
}

type Item = (Keyspace, Bytes, Written);

fn damaged() -> StorageError {
    StorageError::Corrupt("a spilled run is damaged".to_owned())
}

/// Parses and consumes one entry.
fn parse(bytes: &mut Bytes, cancelled_from: u32) -> Result<Item, StorageError> {
    let keyspace = bytes.try_get_u8().ok().and_then(Keyspace::from_byte).ok_or_else(damaged)?;
    let length = bytes.try_get_u32().map_err(|_| damaged())? as usize;
    if length > bytes.len() {
        return Err(damaged());
    }
    let key = bytes.split_to(length);
    let base = get_varint(bytes)?.checked_sub(1);
    let n_versions = get_varint(bytes)?;
    let mut versions = SmallVec::new();
    for _ in 0..n_versions {
        let epoch = get_varint(bytes)?;
        let mark = bytes.try_get_u32().map_err(|_| damaged())?;
        let has_value = bytes.try_get_u8().map_err(|_| damaged())? == 1;
        let value = if has_value { Some(get_bytes(bytes)?) } else { None };
        if mark < cancelled_from {
            versions.push(Version { epoch, mark, value });
        }
    }
    Ok((keyspace, key, Written { base, versions }))
}

/// Reads a run in order. Entries whose versions are all undone are left out.
pub(crate) struct RunReader {
    content: Arc<Content>,
    cancelled_from: u32,
    next_block: usize,
    n_ahead: usize,
    /// Blocks that were read ahead and not yet started.
    read: Bytes,
    /// The remainder of the current block.
    entries: Bytes,
    /// An entry that was given back.
    head: Option<Item>,
}

impl RunReader {
    pub(super) fn read_next(&mut self) -> Result<Option<Item>, StorageError> {
        if let Some(item) = self.head.take() {
            return Ok(Some(item));
        }
        loop {
            while self.entries.is_empty() {
                let Some(block) = self.next_block()? else { return Ok(None) };
                self.entries = block.entries;
            }
            let item = parse(&mut self.entries, self.cancelled_from)?;
            if !item.2.versions.is_empty() {
                return Ok(Some(item));
            }
        }
    }

    /// Pushes back the last entry.
    pub(super) fn give_back(&mut self, item: Item) {
        self.head = Some(item);
    }

    fn next_block(&mut self) -> Result<Option<Block>, StorageError> {
        let content = &self.content;
        if self.next_block >= content.blocks.len() {
            return Ok(None);
        }
        if self.read.is_empty() {
            self.read = content.read(self.next_block, self.n_ahead)?;
            self.n_ahead = READ_AHEAD_BLOCKS;
        }
        let length = content.offset(self.next_block + 1) - content.offset(self.next_block);
        self.next_block += 1;
        Block::new(self.read.split_to(length as usize)).ok_or_else(damaged).map(Some)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn flipped_bit_in_a_run_is_an_error() {
        let directory = tempfile::tempdir().expect("a directory");
        let mut writer = RunWriter::create(directory.path(), 1).expect("a file");
        let versions = [(0, 1, Some(&b"value"[..]))].into_iter();
        writer.push_versions((Keyspace::Rows, b"key"), None, versions).expect("an entry");
        let run = writer.finish().expect("a run");
        let RunFile { file, path } = &run.content.file;
        for (byte, at) in fs::read(path).expect("its bytes").into_iter().zip(0..) {
            file.write_all_at(&[byte ^ 1], at).expect("damage");
            assert!(matches!(run.get(Keyspace::Rows, b"key"), Err(StorageError::Corrupt(_))));
            assert!(run.read_from(Keyspace::Rows, b"").is_err());
            file.write_all_at(&[byte], at).expect("a repair");
        }
        assert!(run.get(Keyspace::Rows, b"key").expect("a read").is_some());
    }
}

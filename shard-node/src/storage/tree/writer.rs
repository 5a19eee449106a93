//! Writes one file in lsm-tree's format. Its own writer needs an owned copy of each entry.

use std::{
    fs,
    io::{BufWriter, Seek, Write},
    path::PathBuf,
};

use lsm_tree::{
    Checksum, CompressionType, Result, TableId,
    checksum::ChecksummedWriter,
    coding::Encode,
    table::{
        BlockHandle, BlockOffset, IndexBlock, KeyedBlockHandle, block::BlockType,
        filter::standard_bloom,
    },
};

use crate::storage::{
    block::{BlockBuilder, RESTART_INTERVAL},
    frame::write_block,
};

/// The keys and values of a data block.
const BLOCK_BYTES: usize = 4 << 10;

/// Indexes and filters are read in parts of this size, so a lookup needs little of the cache.
const PARTITION_BYTES: usize = 8 << 10;

const FILTER_BITS_PER_KEY: usize = 10;

const BUFFER_BYTES: usize = 128 << 10;

type Archive = sfa::Writer<ChecksummedWriter<BufWriter<fs::File>>>;

fn handle(last_key: &[u8], offset: u64, size: u32) -> KeyedBlockHandle {
    KeyedBlockHandle::new(last_key.into(), 0, BlockHandle::new(BlockOffset(offset), size))
}

fn index_block(handles: &[KeyedBlockHandle]) -> Result<Vec<u8>> {
    let mut bytes = Vec::new();
    IndexBlock::encode_into(&mut bytes, handles).map(|()| bytes)
}

/// The finished parts of the index or of the filter, which follow the data blocks.
#[derive(Default)]
struct Partitions {
    bytes: Vec<u8>,
    handles: Vec<KeyedBlockHandle>,
}

impl Partitions {
    fn add(&mut self, last_key: &[u8], block: &[u8], kind: BlockType) -> Result<()> {
        let offset = self.bytes.len() as u64;
        self.handles.push(handle(last_key, offset, write_block(&mut self.bytes, block, kind)?));
        Ok(())
    }

    fn write(&mut self, to: &mut Archive, [parts, root]: [&str; 2]) -> Result<()> {
        let start = BlockOffset(to.get_mut().stream_position()?);
        self.handles.iter_mut().for_each(|it| it.shift(start));
        to.start(parts)?;
        to.write_all(&self.bytes)?;
        to.start(root)?;
        write_block(to, &index_block(&self.handles)?, BlockType::Index).map(drop)
    }
}

#[derive(Default)]
pub(super) struct Counts {
    pub entries: u64,
    /// Of all keys and values, before compression.
    pub bytes: u64,
    tombstones: u64,
    blocks: u64,
    stored_bytes: u64,
    /// The bytes in the open data block, and in the open part of the index.
    in_block: usize,
    in_index: usize,
}

pub(super) struct FileWriter {
    id: TableId,
    path: PathBuf,
    archive: Archive,
    block: BlockBuilder,
    /// The open parts of the index and of the filter.
    handles: Vec<KeyedBlockHandle>,
    hashes: Vec<u64>,
    index: Partitions,
    filter: Partitions,
    first_key: Vec<u8>,
    last_key: Vec<u8>,
    pub counts: Counts,
}

impl FileWriter {
    pub(super) fn create(path: PathBuf, id: TableId) -> Result<FileWriter> {
        let file = BufWriter::with_capacity(BUFFER_BYTES, fs::File::create_new(&path)?);
        let mut archive = sfa::Writer::from_writer(ChecksummedWriter::new(file));
        archive.start("data")?;
        let (block, handles, hashes, index, filter, first_key, last_key, counts) =
            Default::default();
        Ok(FileWriter {
            id,
            path,
            archive,
            block,
            handles,
            hashes,
            index,
            filter,
            first_key,
            last_key,
            counts,
        })
    }

    /// Adds an entry above all earlier ones. `None` is a tombstone.
    #[inline]
    pub(super) fn push(&mut self, key: &[u8], value: Option<&[u8]>) -> Result<()> {
        let n_bytes = key.len() + value.map_or(0, <[u8]>::len);
        if self.counts.entries == 0 {
            self.first_key = key.to_vec();
        } else if self.counts.in_block.max(n_bytes) >= BLOCK_BYTES {
            // A large value has its own block, so that no read of a neighbor includes it.
            self.end_block(false)?;
        }
        self.block.push(key, value);
        self.hashes.push(standard_bloom::Builder::get_hash(key));
        key.clone_into(&mut self.last_key);
        self.counts.entries += 1;
        self.counts.tombstones += u64::from(value.is_none());
        self.counts.bytes += n_bytes as u64;
        self.counts.in_block += n_bytes;
        Ok(())
    }

    fn end_block(&mut self, is_last: bool) -> Result<()> {
        let size = self.block.finish(|it| write_block(&mut self.archive, it, BlockType::Data))?;
        let (counts, key) = (&mut self.counts, &self.last_key);
        self.handles.push(handle(key, counts.stored_bytes, size));
        counts.blocks += 1;
        counts.stored_bytes += u64::from(size);
        counts.in_block = 0;
        counts.in_index += key.len() + size_of::<KeyedBlockHandle>();
        if is_last || counts.in_index >= PARTITION_BYTES {
            self.index.add(key, &index_block(&self.handles)?, BlockType::Index)?;
            self.handles.clear();
            counts.in_index = 0;
        }
        if is_last || self.hashes.len() * FILTER_BITS_PER_KEY / 8 >= PARTITION_BYTES {
            let mut filter =
                standard_bloom::Builder::with_bpk(self.hashes.len(), FILTER_BITS_PER_KEY as f32);
            self.hashes.drain(..).for_each(|hash| filter.set_with_hash(hash));
            self.filter.add(key, &filter.build(), BlockType::Filter)?;
        }
        Ok(())
    }

    /// Returns the properties of the file, in the order of their names.
    fn properties(&self) -> Vec<(&'static str, Vec<u8>)> {
        let (counts, number) = (&self.counts, |value: u64| value.to_le_bytes().to_vec());
        let nanos = 1_000 * i128::from(crate::now_micros());
        vec![
            ("block_count#data", number(counts.blocks)),
            ("block_count#filter", number(self.filter.handles.len() as u64)),
            ("block_count#index", number(self.index.handles.len() as u64)),
            ("checksum_type", vec![0]),
            ("compression#data", CompressionType::Lz4.encode_into_vec()),
            ("compression#index", CompressionType::None.encode_into_vec()),
            ("created_at", nanos.to_le_bytes().to_vec()),
            ("file_size", number(counts.stored_bytes)),
            ("filter_hash_type", vec![0]),
            ("item_count", number(counts.entries)),
            ("key#max", self.last_key.clone()),
            ("key#min", self.first_key.clone()),
            ("restart_interval#data", vec![RESTART_INTERVAL]),
            ("restart_interval#index", vec![1]),
            // The order of the runs decides which version is newer.
            ("seqno#max", number(0)),
            ("seqno#min", number(0)),
            ("table_id", number(self.id)),
            ("table_version", vec![3]),
            ("tombstone_count", number(counts.tombstones)),
            ("weak_tombstone_count", number(0)),
            ("weak_tombstone_reclaimable", number(0)),
        ]
    }

    /// Completes a file that has entries, and makes it durable.
    pub(super) fn finish(mut self) -> Result<(TableId, Checksum)> {
        self.end_block(true)?;
        self.index.write(&mut self.archive, ["index", "tli"])?;
        self.filter.write(&mut self.archive, ["filter", "filter_tli"])?;
        self.archive.start("table_version")?;
        self.archive.write_all(&[3])?;
        self.archive.start("meta")?;
        for (name, value) in self.properties() {
            self.block.push(name.as_bytes(), Some(&value));
        }
        self.block.finish(|it| write_block(&mut self.archive, it, BlockType::Meta))?;
        let mut file = self.archive.into_inner()?;
        file.flush()?;
        file.inner_mut().get_mut().sync_all()?;
        self.path.pop();
        fs::File::open(&self.path)?.sync_all()?;
        Ok((self.id, file.checksum()))
    }
}

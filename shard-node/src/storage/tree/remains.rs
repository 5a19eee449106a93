//! Reads the intact rows of a damaged file, and writes them to a new file.
//!
//! Data blocks come first in a file, and each has checksums of its header and its content. So
//! neither the index nor the metadata is needed.

use std::{fs, io, os::unix::fs::FileExt, sync::Arc};

use lsm_tree::{
    Checksum, CompressionType, InternalValue, Table, TableId, UserKey,
    coding::Decode,
    table::{
        Block, BlockHandle, BlockOffset, DataBlock, Writer,
        block::{BlockType, Header, decoder::ParsedItem},
    },
};

use crate::storage::{
    StorageError,
    sources::{File, FileOpener},
};

const BLOCK_MAGIC: &[u8] = b"LSM\x03";

/// The search for the next block reads this much at a time, and skips an unreadable part.
const SEARCH_BYTES: usize = 4 << 10;

/// A range of keys whose entries cannot be read. `None` is an unknown bound.
pub(super) struct Hole {
    pub first: Option<UserKey>,
    pub last: Option<UserKey>,
}

impl Hole {
    pub(super) fn is_within(&self, prefix: &[u8]) -> bool {
        [&self.first, &self.last]
            .iter()
            .all(|key| key.as_ref().is_some_and(|it| it.starts_with(prefix)))
    }
}

/// The readable part of a file.
pub(super) struct Remains {
    /// `None` if the file is missing.
    file: Option<fs::File>,
    blocks: Vec<(BlockHandle, CompressionType)>,
    pub n_entries: u64,
    pub holes: Vec<Hole>,
}

impl Remains {
    /// Verifies each data block. `table` is the file's metadata, if that is readable.
    pub(super) fn of(
        opener: &FileOpener,
        id: TableId,
        table: Option<&Table>,
    ) -> Result<Remains, StorageError> {
        let path = opener.path_of(id);
        let failed = |error| StorageError::io(&path.display().to_string(), &error);
        let file = match fs::File::open(&path) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => None,
            file => Some(file.map_err(failed)?),
        };
        let length = file.as_ref().map(fs::File::metadata).transpose().map_err(failed)?;
        let (length, metadata) = (length.map_or(0, |it| it.len()), table.map(|it| &it.metadata));
        let (mut blocks, mut holes, mut n_entries) = (Vec::new(), Vec::new(), 0);
        let mut previous = metadata.map(|it| it.key_range.min().clone());
        let (mut at, mut is_in_hole, mut has_end) = (0, false, false);
        while let Some(file) = file.as_ref().filter(|_| at < length && !has_end) {
            let Some(header) = header_at(file, at) else {
                (at, is_in_hole) = (next_magic(file, at + 1), true);
                continue;
            };
            if header.block_type != BlockType::Data {
                has_end = true;
                break;
            }
            let size = header.data_length.saturating_add(Header::serialized_len() as u32);
            let handle = BlockHandle::new(BlockOffset(at), size);
            at += u64::from(size);
            // Release 0.3 also wrote uncompressed files. Their blocks are never valid LZ4.
            let may_be_plain = header.data_length == header.uncompressed_length;
            let read = [CompressionType::Lz4]
                .into_iter()
                .chain(may_be_plain.then_some(CompressionType::None))
                .filter(|_| at <= length)
                .find_map(|it| Some((it, entries_of(file, handle, it).ok()?)));
            let key = |entry: Option<&InternalValue>| entry.map(|it| it.key.user_key.clone());
            let Some((compression, entries)) = read.filter(|it| key(it.1.first()) >= previous)
            else {
                is_in_hole = true;
                continue;
            };
            if std::mem::take(&mut is_in_hole) {
                holes.push(Hole { first: previous, last: key(entries.first()) });
            }
            previous = key(entries.last());
            n_entries += entries.len() as u64;
            blocks.push((handle, compression));
            has_end = metadata.is_some_and(|it| it.item_count == n_entries);
        }
        let lacks_entries =
            holes.is_empty() && metadata.is_some_and(|it| it.item_count != n_entries);
        if is_in_hole || !has_end || lacks_entries {
            holes.push(Hole {
                first: previous,
                last: metadata.map(|it| it.key_range.max().clone()),
            });
        }
        Ok(Remains { file, blocks, n_entries, holes })
    }

    /// Writes the entries to a file that no manifest lists yet. Returns `None` if there are none.
    pub(super) fn write(
        &self,
        opener: &Arc<FileOpener>,
        id: TableId,
    ) -> Result<Option<Arc<File>>, StorageError> {
        let Some(file) = &self.file else { return Ok(None) };
        let write = || -> lsm_tree::Result<Option<(TableId, Checksum)>> {
            let mut writer = Writer::new(opener.path_of(id), id, 0)?
                .use_data_block_compression(CompressionType::Lz4)
                .use_partitioned_index()
                .use_partitioned_filter();
            for (handle, compression) in &self.blocks {
                entries_of(file, *handle, *compression)?
                    .into_iter()
                    .try_for_each(|it| writer.write(it))?;
            }
            writer.finish()
        };
        let opened = write().map_err(StorageError::from).and_then(|written| {
            written.map(|(id, checksum)| File::open(opener, id, checksum)).transpose()
        });
        Ok(opened
            .inspect_err(|_| _ = fs::remove_file(opener.path_of(id)))?
            .inspect(|it| it.set_listed(false)))
    }
}

fn header_at(file: &fs::File, at: u64) -> Option<Header> {
    let mut bytes = [0; Header::serialized_len()];
    file.read_exact_at(&mut bytes, at).ok()?;
    Header::decode_from(&mut &bytes[..]).ok()
}

/// Returns the next offset at which a block may begin.
fn next_magic(file: &fs::File, from: u64) -> u64 {
    let mut bytes = [0; SEARCH_BYTES];
    let n_read = file.read_at(&mut bytes, from).unwrap_or(0);
    let found = bytes[..n_read].windows(BLOCK_MAGIC.len()).position(|it| it == BLOCK_MAGIC);
    from + found.unwrap_or(SEARCH_BYTES - BLOCK_MAGIC.len()) as u64
}

fn entries_of(
    file: &fs::File,
    handle: BlockHandle,
    compression: CompressionType,
) -> lsm_tree::Result<Vec<InternalValue>> {
    let block = DataBlock::new(Block::from_file(file, handle, compression)?);
    Ok(block.iter().map(|item| item.materialize(block.as_slice())).collect())
}

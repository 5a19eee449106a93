//! Reads all entries of some files in order, without the page cache.

use std::{
    fs,
    io::{BufReader, Read},
    ops::Range,
    sync::Arc,
};

use lsm_tree::{
    coding::Decode,
    table::block::{BlockType, Header},
};

use crate::storage::{
    StorageError, block::BlockReader, frame::open_block, prepared::set_version, sources::File,
};

const BUFFER_BYTES: usize = 64 << 10;

#[derive(Default)]
pub(super) struct Scanner<'a> {
    /// The current file and the later ones.
    files: &'a [Arc<File>],
    reader: Option<BufReader<fs::File>>,
    n_blocks_read: u64,
    block: BlockReader,
    key: Vec<u8>,
    value: Option<Range<usize>>,
    /// A copy of the value that has the version of its file.
    row: Vec<u8>,
}

impl<'a> Scanner<'a> {
    pub(super) fn new(files: &'a [Arc<File>]) -> Scanner<'a> {
        Scanner { files, ..Scanner::default() }
    }

    /// Returns `None` at the end.
    #[inline]
    pub(super) fn key(&self) -> Option<&[u8]> {
        (!self.files.is_empty()).then_some(&self.key)
    }

    /// Returns the current key and its value. `None` is a tombstone.
    #[inline]
    pub(super) fn entry(&mut self) -> (&[u8], Option<&[u8]>) {
        let value = self.value.clone().map(|value| &self.block.bytes[value]);
        let Some((value, commit)) = value.zip(self.files[0].commit.get()) else {
            return (&self.key, value);
        };
        value.clone_into(&mut self.row);
        set_version(&mut self.row, *commit);
        (&self.key, Some(&self.row))
    }

    /// Moves to the first or the next entry.
    #[inline]
    pub(super) fn advance(&mut self) -> Result<(), StorageError> {
        while let [file, ..] = self.files {
            let failed = |error| file.failed("a block", error);
            if let Some(entry) = self.block.next_entry().map_err(failed)? {
                self.key.clear();
                self.key.extend_from_slice(&self.block.bytes[entry.prefix]);
                self.key.extend_from_slice(&self.block.bytes[entry.rest]);
                self.value = entry.value;
                break;
            }
            self.read_block(file).map_err(failed)?;
        }
        Ok(())
    }

    /// Reads the next block of the current file, or moves to the next file.
    fn read_block(&mut self, file: &File) -> lsm_tree::Result<()> {
        let metadata = &file.table.metadata;
        if self.n_blocks_read == metadata.data_block_count {
            *self = Scanner::new(&self.files[1..]);
            return Ok(());
        }
        let reader = match &mut self.reader {
            Some(reader) => reader,
            None => self
                .reader
                .insert(BufReader::with_capacity(BUFFER_BYTES, fs::File::open(&*file.table.path)?)),
        };
        let header = Header::decode_from(reader)?;
        let mut stored = vec![0; header.data_length as usize];
        reader.read_exact(&mut stored)?;
        let block =
            open_block(header, &stored, (BlockType::Data, metadata.data_block_compression))?;
        self.block = BlockReader::new(block.data.into())?;
        self.n_blocks_read += 1;
        Ok(())
    }
}

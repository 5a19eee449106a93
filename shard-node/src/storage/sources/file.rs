//! One file of a tree: its blocks as cached pages, and the lookup of a key.

use std::sync::{
    Arc,
    atomic::{AtomicU64, Ordering},
};

use bytes::Bytes;
use lsm_tree::{
    AbstractTree, AnyTree, CompressionType, DescriptorTable, GlobalTableId, Table, TreeId,
    table::{
        Block, BlockHandle,
        block::BlockType,
        filter::standard_bloom::{Builder, StandardBloomFilterReader},
    },
};

use super::{
    cache::{PageCache, PageId},
    page::Page,
};
use crate::storage::StorageError;

/// Numbers the files of all trees of this process.
static NEXT_FILE: AtomicU64 = AtomicU64::new(0);

/// What the files of one tree share.
pub(super) struct FileOpener {
    tree: TreeId,
    /// fjall's, so that its limit of open files holds and it closes the files that it deletes.
    descriptors: Option<Arc<DescriptorTable>>,
    pages: Arc<PageCache>,
}

impl FileOpener {
    pub(super) fn new(tree: &AnyTree, pages: Arc<PageCache>) -> FileOpener {
        let descriptors = tree.tree_config().descriptor_table.clone();
        FileOpener { tree: tree.id(), descriptors, pages }
    }
}

/// The index pages of the previous lookup, by level. A nearby key needs the same pages.
pub(super) type IndexPath = [Option<(PageId, Arc<Page>)>; 2];

pub(super) struct File {
    pub table: Table,
    number: u64,
    opener: Arc<FileOpener>,
}

impl File {
    pub(super) fn new(table: Table, opener: Arc<FileOpener>) -> File {
        File { number: NEXT_FILE.fetch_add(1, Ordering::Relaxed), table, opener }
    }

    /// Returns the number of index pages on the way to a page of data.
    pub(super) fn n_index_levels(&self) -> usize {
        1 + usize::from(self.table.regions.index.is_some())
    }

    pub(super) fn root(&self) -> Result<Arc<Page>, StorageError> {
        self.page(self.table.regions.tli, BlockType::Index)
    }

    fn cached(&self, handle: BlockHandle) -> Option<Arc<Page>> {
        self.opener.pages.get((self.number, handle.offset().0))
    }

    pub(super) fn page(
        &self,
        handle: BlockHandle,
        kind: BlockType,
    ) -> Result<Arc<Page>, StorageError> {
        self.cached(handle).map_or_else(|| self.load(handle, kind), Ok)
    }

    fn open(&self) -> lsm_tree::Result<Arc<std::fs::File>> {
        let id = GlobalTableId::from((self.opener.tree, self.table.id()));
        let descriptors = self.opener.descriptors.as_ref();
        if let Some(file) = descriptors.and_then(|all| all.access_for_table(&id)) {
            return Ok(file);
        }
        let file = Arc::new(std::fs::File::open(&*self.table.path)?);
        descriptors.inspect(|all| all.insert_for_table(id, file.clone()));
        Ok(file)
    }

    /// Reads a block, verifies its checksum, and adds it to the cache.
    fn load(&self, handle: BlockHandle, kind: BlockType) -> Result<Arc<Page>, StorageError> {
        let metadata = &self.table.metadata;
        let (compression, decode): (_, fn(Block) -> Page) = match kind {
            BlockType::Index => (metadata.index_block_compression, Page::of_index),
            BlockType::Filter => (CompressionType::None, Page::of_filter),
            BlockType::Data | BlockType::Meta => (metadata.data_block_compression, Page::of_data),
        };
        let damaged = |cause: &str| {
            let (offset, path) = (handle.offset().0, self.table.path.display());
            StorageError::Corrupt(format!(
                "could not read the block at offset {offset} of {path}: {cause}"
            ))
        };
        let read = Block::from_file(&*self.open()?, handle, compression);
        let block = read.map_err(|error| match StorageError::from(error) {
            StorageError::Corrupt(cause) => damaged(&cause),
            other => other,
        })?;
        if block.header.block_type != kind {
            return Err(damaged("the block has the wrong type"));
        }
        let page = Arc::new(decode(block));
        self.opener.pages.insert((self.number, handle.offset().0), page.clone());
        Ok(page)
    }

    /// Returns the block that an index page names for a key.
    fn child(&self, index: BlockHandle, key: &[u8]) -> Result<Option<BlockHandle>, StorageError> {
        Ok(self.page(index, BlockType::Index)?.child(key))
    }

    /// Asks the file's Bloom filter.
    fn may_contain(&self, key: &[u8]) -> Result<bool, StorageError> {
        let (regions, hash) = (&self.table.regions, Builder::get_hash(key));
        if let Some(filter) = &self.table.pinned_filter_block {
            return Ok(filter.maybe_contains_hash(hash)?);
        }
        let handle = regions.filter_tli.map_or(Ok(regions.filter), |it| self.child(it, key))?;
        let handle = handle.filter(|handle| self.opener.pages.has_room_for(handle.size()));
        let Some(handle) = handle else { return Ok(true) };
        let filter = self.page(handle, BlockType::Filter)?;
        Ok(StandardBloomFilterReader::new(filter.data())?.contains_hash(hash))
    }

    /// Returns the newest version of a key: `Some(None)` is a tombstone.
    pub(super) fn get(&self, key: &[u8]) -> Result<Option<Option<Bytes>>, StorageError> {
        let page = self.page_for(key, &mut IndexPath::default())?;
        Ok(page.and_then(|page| Some(page.find(key)?.map(|value| page.data().slice(value)))))
    }

    /// Returns the only page of data that can have the newest version of a key.
    pub(super) fn page_for(
        &self,
        key: &[u8],
        path: &mut IndexPath,
    ) -> Result<Option<Arc<Page>>, StorageError> {
        let mut handle = self.table.regions.tli;
        for level in &mut path[..self.n_index_levels()] {
            let id = (self.number, handle.offset().0);
            let page = match level {
                Some((known, page)) if *known == id => &*page,
                _ => &level.insert((id, self.page(handle, BlockType::Index)?)).1,
            };
            let Some(child) = page.child(key) else { return Ok(None) };
            handle = child;
        }
        // Searching a cached page is as cheap as asking the filter.
        match self.cached(handle) {
            None if self.may_contain(key)? => self.load(handle, BlockType::Data).map(Some),
            cached => Ok(cached),
        }
    }
}

//! One file of a tree: its blocks as cached pages, and the lookup of a key.

use std::{
    os::unix::fs::FileExt,
    sync::{
        Arc, OnceLock,
        atomic::{AtomicBool, AtomicU64, Ordering},
    },
};

use bytes::Bytes;
use cortex_shard_api::LogIndex;
use lsm_tree::{
    Checksum, CompressionType, Table, TableId,
    coding::Decode,
    table::{
        BlockHandle,
        block::{BlockType, Header},
        filter::standard_bloom::{Builder, StandardBloomFilterReader},
    },
};

use super::{cache::PageId, opener::FileOpener, page::Page};
use crate::storage::{StorageError, frame::open_block};

/// Numbers the files of all trees of this process.
pub(super) static NEXT_FILE: AtomicU64 = AtomicU64::new(0);

/// The lowest index page of the previous lookup. A nearby key needs the same page.
pub(super) type IndexPath = Option<(PageId, Arc<Page>)>;

pub(in crate::storage) struct File {
    pub table: Table,
    /// The size on disk.
    pub bytes: u64,
    /// The version of the rows that were written without one, before their commit.
    pub commit: OnceLock<LogIndex>,
    number: u64,
    opener: Arc<FileOpener>,
    /// The top pages of a partitioned index and filter. They are small, and every lookup needs them.
    index_root: OnceLock<Arc<Page>>,
    filter_root: OnceLock<Arc<Page>>,
    is_listed: AtomicBool,
    damage: OnceLock<String>,
    is_beyond_repair: AtomicBool,
    /// True if a compaction of this file has panicked.
    pub has_panicked: AtomicBool,
    /// Bytes that long scans have read from disk.
    scanned_bytes: AtomicU64,
}

impl Drop for File {
    fn drop(&mut self) {
        self.opener.pages().forget(self.number);
        if !*self.is_listed.get_mut() {
            self.opener.delete(self.id());
        }
    }
}

impl File {
    pub(in crate::storage) fn open(
        opener: &Arc<FileOpener>,
        id: TableId,
        checksum: Checksum,
    ) -> Result<Arc<File>, StorageError> {
        let failed = |error| StorageError::reading(opener.path_of(id).display(), error);
        let table = opener.table(id, checksum).map_err(failed)?;
        if table.id() != id {
            return Err(failed(lsm_tree::Error::InvalidHeader("table ID")));
        }
        Ok(Arc::new(File {
            // The metadata is the last section.
            bytes: table.regions.metadata.offset().0,
            table,
            commit: OnceLock::new(),
            number: NEXT_FILE.fetch_add(1, Ordering::Relaxed),
            opener: opener.clone(),
            index_root: OnceLock::new(),
            filter_root: OnceLock::new(),
            is_listed: AtomicBool::new(true),
            damage: OnceLock::new(),
            is_beyond_repair: AtomicBool::new(false),
            has_panicked: AtomicBool::new(false),
            scanned_bytes: AtomicU64::new(0),
        }))
    }

    pub(in crate::storage) fn id(&self) -> TableId {
        self.table.id()
    }

    /// Returns the first and the last key.
    pub(in crate::storage) fn bounds(&self) -> (&[u8], &[u8]) {
        let keys = &self.table.metadata.key_range;
        (keys.min(), keys.max())
    }

    pub(in crate::storage) fn set_commit(&self, commit: Option<&LogIndex>) {
        commit.inspect(|commit| _ = self.commit.set(**commit));
    }

    /// True if the file's range includes keys with this prefix.
    pub(in crate::storage) fn overlaps(&self, prefix: &[u8]) -> bool {
        let (first, last) = self.bounds();
        last >= prefix && (first < prefix || first.starts_with(prefix))
    }

    /// A file that the manifest does not list is deleted when it is dropped.
    pub(in crate::storage) fn set_listed(&self, is_listed: bool) {
        self.is_listed.store(is_listed, Ordering::Relaxed);
    }

    pub(in crate::storage) fn is_listed(&self) -> bool {
        self.is_listed.load(Ordering::Relaxed)
    }

    /// Returns the first damage that a read has found.
    pub(in crate::storage) fn damage(&self) -> Option<&str> {
        self.damage.get().map(String::as_str)
    }

    /// True if compactions must leave the file as it is.
    pub(in crate::storage) fn is_frozen(&self) -> bool {
        self.damage().is_some() || self.has_panicked.load(Ordering::Relaxed)
    }

    /// True for a damaged file whose data blocks have not been examined.
    pub(in crate::storage) fn may_be_repairable(&self) -> bool {
        self.damage().is_some() && !self.is_beyond_repair.load(Ordering::Relaxed)
    }

    pub(in crate::storage) fn give_up_repair(&self) {
        self.is_beyond_repair.store(true, Ordering::Relaxed);
    }

    /// Returns the error for a part that could not be read, and records damage.
    pub(in crate::storage) fn failed(&self, part: &str, error: lsm_tree::Error) -> StorageError {
        let error = StorageError::reading(
            format!("{part} of {}", self.opener.location_of(self.id())),
            error,
        );
        if let StorageError::Corrupt(what) = &error
            && self.damage.set(self.opener.naming(what, self.bounds())).is_ok()
        {
            tracing::error!(%error, "a storage file is damaged");
        }
        error
    }

    /// Adds the storages of the keys that were being read to an error.
    #[cold]
    pub(super) fn naming(&self, error: StorageError, keys: (&[u8], &[u8])) -> StorageError {
        match error {
            StorageError::Corrupt(what) => StorageError::Corrupt(self.opener.naming(&what, keys)),
            other => other,
        }
    }

    fn pinned<'p>(
        &self,
        place: &'p OnceLock<Arc<Page>>,
        handle: BlockHandle,
    ) -> Result<&'p Arc<Page>, StorageError> {
        match place.get() {
            Some(page) => Ok(page),
            None => self.load(handle, BlockType::Index).map(|page| place.get_or_init(|| page)),
        }
    }

    /// Returns the number of index pages on the way to a page of data.
    pub(super) fn n_index_levels(&self) -> usize {
        1 + usize::from(self.table.regions.index.is_some())
    }

    pub(super) fn root(&self) -> Result<Arc<Page>, StorageError> {
        match self.n_index_levels() {
            1 => self.page(self.table.regions.tli, BlockType::Index),
            _ => self.pinned(&self.index_root, self.table.regions.tli).cloned(),
        }
    }

    pub(super) fn cached(&self, handle: BlockHandle) -> Option<Arc<Page>> {
        self.opener.pages().get((self.number, handle.offset().0))
    }

    pub(super) fn page(
        &self,
        handle: BlockHandle,
        kind: BlockType,
    ) -> Result<Arc<Page>, StorageError> {
        self.cached(handle).map_or_else(|| self.load(handle, kind), Ok)
    }

    /// Counts a block that a long scan has missed. Returns the bytes of files that it may cache.
    pub(super) fn note_scan(&self, handle: BlockHandle) -> u64 {
        /// From the second pass on, the files may have this part of the process's memory.
        const REPEATED_PART: usize = 8;
        match self.scanned_bytes.fetch_add(handle.size().into(), Ordering::Relaxed) > self.bytes {
            true => cortex_limits::process::share(REPEATED_PART) as u64,
            false => self.opener.pages().minimum(),
        }
    }

    /// Reads a block, and adds it to the cache.
    fn load(&self, handle: BlockHandle, kind: BlockType) -> Result<Arc<Page>, StorageError> {
        let page = self.read(handle, kind)?;
        self.opener.pages().insert((self.number, handle.offset().0), page.clone());
        Ok(page)
    }

    /// Reads a block, and verifies its checksum.
    pub(super) fn read(
        &self,
        handle: BlockHandle,
        kind: BlockType,
    ) -> Result<Arc<Page>, StorageError> {
        let metadata = &self.table.metadata;
        let compression = match kind {
            BlockType::Index => metadata.index_block_compression,
            BlockType::Filter => CompressionType::None,
            BlockType::Data | BlockType::Meta => metadata.data_block_compression,
        };
        let read = || {
            let mut bytes = vec![0; handle.size() as usize];
            self.opener.descriptor(self.id())?.read_exact_at(&mut bytes, handle.offset().0)?;
            let mut stored = &bytes[..];
            open_block(Header::decode_from(&mut stored)?, stored, (kind, compression))
        };
        let failed =
            |error| self.failed(&format!("the block at offset {}", handle.offset().0), error);
        let block = read().map_err(failed)?;
        Ok(Arc::new(match kind {
            BlockType::Index => Page::of_index(block),
            BlockType::Filter => Page::of_filter(block),
            BlockType::Data | BlockType::Meta => {
                Page::of_data(block, self.commit.get()).map_err(failed)?
            }
        }))
    }

    /// Asks the file's Bloom filter.
    fn may_contain(&self, key: &[u8]) -> Result<bool, StorageError> {
        let (regions, hash) = (&self.table.regions, Builder::get_hash(key));
        let handle = match regions.filter_tli {
            Some(root) => self.pinned(&self.filter_root, root)?.child(key),
            None => regions.filter,
        };
        let handle = handle.filter(|handle| self.opener.pages().has_room_for(handle.size()));
        let Some(handle) = handle else { return Ok(true) };
        let filter = self.page(handle, BlockType::Filter)?;
        Ok(StandardBloomFilterReader::new(filter.data())?.contains_hash(hash))
    }

    /// Returns the newest version of a key: `Some(None)` is a tombstone.
    pub(in crate::storage) fn get(
        &self,
        key: &[u8],
    ) -> Result<Option<Option<Bytes>>, StorageError> {
        let Some(index) = self.index_for(key, &mut IndexPath::default())? else { return Ok(None) };
        let page = self.page_for(key, &index)?;
        Ok(page.and_then(|page| Some(page.find(key)?.map(|value| page.data().slice(value)))))
    }

    /// Returns the lowest index page on the way to a key.
    pub(super) fn index_for(
        &self,
        key: &[u8],
        path: &mut IndexPath,
    ) -> Result<Option<Arc<Page>>, StorageError> {
        let mut find = || {
            let mut handle = self.table.regions.tli;
            if self.n_index_levels() > 1 {
                let Some(part) = self.pinned(&self.index_root, handle)?.child(key) else {
                    return Ok(None);
                };
                handle = part;
            }
            let id = (self.number, handle.offset().0);
            let index = match path {
                Some((known, page)) if *known == id => &*page,
                _ => &path.insert((id, self.page(handle, BlockType::Index)?)).1,
            };
            Ok(Some(index.clone()))
        };
        find().map_err(|error| self.naming(error, (key, key)))
    }

    /// Returns the only page of data that can have the newest version of a key.
    pub(super) fn page_for(
        &self,
        key: &[u8],
        index: &Page,
    ) -> Result<Option<Arc<Page>>, StorageError> {
        let Some(handle) = index.child(key) else { return Ok(None) };
        // Searching a cached page is as cheap as asking the filter.
        let find = || match self.cached(handle) {
            None if self.may_contain(key)? => self.load(handle, BlockType::Data).map(Some),
            cached => Ok(cached),
        };
        find().map_err(|error| self.naming(error, (key, key)))
    }
}

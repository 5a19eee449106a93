//! The files of one version of a tree, by the storages whose keys they contain.
//!
//! All tables of a shard share one tree, so the key range of a file often covers storages of which
//! it has no key. Reads of those storages leave the file out.

use std::{hash::Hash, ops::Range, sync::Arc};

use bytes::Bytes;
use hashbrown::HashMap;
use lsm_tree::{
    TableId,
    table::{BlockHandle, block::BlockType},
};
use parking_lot::{Mutex, RwLock};
use smallvec::SmallVec;

use super::{Prefix, Scan, file::File, page::Page, prefix_of};
use crate::storage::{KEY_BYTES_MAX, StorageError, gaps::Span};

/// Storages that a map remembers. A full map is cleared, and reads fill it again.
const STORAGES_MAX: usize = 4_096;

/// A cursor always caches this much of what it reads: a scan of a large range may stop early.
const CACHED_BYTES_MIN: usize = 128 << 10;

fn remember<K: Eq + Hash, T>(map: &mut HashMap<K, T>, prefix: K, value: T) {
    if map.len() >= STORAGES_MAX {
        map.clear();
    }
    map.insert(prefix, value);
}

/// The keys that a file has of one storage, tombstones included.
#[derive(Clone)]
struct Extent {
    file: Arc<File>,
    first: Bytes,
    last: Bytes,
}

/// A file with its extents. They stay valid in later versions, because a file never changes.
struct FileExtents {
    whole: Extent,
    extents: Mutex<HashMap<Prefix, Option<Extent>>>,
}

impl FileExtents {
    fn new(file: Arc<File>) -> FileExtents {
        let keys = &file.table.metadata.key_range;
        let (first, last) = (keys.min().clone().into(), keys.max().clone().into());
        FileExtents { whole: Extent { file, first, last }, extents: Mutex::default() }
    }

    fn extent(&self, prefix: Option<Prefix>) -> Result<Option<Extent>, StorageError> {
        let Some(prefix) = prefix else { return Ok(Some(self.whole.clone())) };
        let (first, last) = (prefix_of(&self.whole.first), prefix_of(&self.whole.last));
        if first.is_some_and(|first| first > prefix) || last.is_some_and(|last| last < prefix) {
            return Ok(None);
        }
        let next = prefix.checked_add(1).filter(|_| first != last || first.is_none());
        let Some(next) = next else { return Ok(Some(self.whole.clone())) };
        if let Some(known) = self.extents.lock().get(&prefix) {
            return Ok(known.clone());
        }
        let [start, end] = [prefix, next].map(|it| Bytes::copy_from_slice(&it.to_be_bytes()));
        let outermost = |reverse| {
            let scan = Scan { span: (start.clone(), end.clone()), reverse };
            let mut cursor = FileCursor::new(Arc::new([self.whole.clone()]), 0..1);
            let is_found = match cursor.advance(&scan) {
                // A wider extent limits the error to the reads that need the damaged block.
                Err(StorageError::Corrupt(_)) if reverse => {
                    let highest = Bytes::from([&start[..], &[u8::MAX; KEY_BYTES_MAX]].concat());
                    return Ok(Some(highest.min(self.whole.last.clone())));
                }
                Err(StorageError::Corrupt(_)) => {
                    return Ok(Some((&start).max(&self.whole.first).clone()));
                }
                found => found?,
            };
            // A copy, because the extent outlives the page.
            Ok::<_, StorageError>(is_found.then(|| Bytes::copy_from_slice(cursor.key())))
        };
        let extent = outermost(false)?.zip(outermost(true)?);
        let extent =
            extent.map(|(first, last)| Extent { file: self.whole.file.clone(), first, last });
        remember(&mut self.extents.lock(), prefix, extent.clone());
        Ok(extent)
    }
}

#[derive(Default)]
pub(in crate::storage) struct Files {
    /// The newest run first. The files of a run are sorted and disjoint.
    runs: Vec<Vec<Arc<FileExtents>>>,
    by_storage: RwLock<HashMap<Option<Prefix>, Arc<[Run]>>>,
}

impl Files {
    /// Returns the files of another version, given the oldest run first.
    pub(in crate::storage) fn next(&self, runs: &[Vec<Arc<File>>]) -> Files {
        let known: HashMap<TableId, &Arc<FileExtents>> =
            self.runs.iter().flatten().map(|it| (it.whole.file.table.id(), it)).collect();
        let file = |file: &Arc<File>| match known.get(&file.id()) {
            Some(known) => Arc::clone(known),
            None => Arc::new(FileExtents::new(file.clone())),
        };
        let runs = runs.iter().rev().map(|run| run.iter().map(file).collect()).collect();
        Files { runs, by_storage: RwLock::default() }
    }

    /// Returns the runs that have keys of a storage, or all runs. The newest comes first.
    pub(super) fn of(&self, prefix: Option<Prefix>) -> Result<Arc<[Run]>, StorageError> {
        if let Some(known) = self.by_storage.read().get(&prefix) {
            return Ok(known.clone());
        }
        let mut runs = Vec::new();
        for run in &self.runs {
            let extents = run.iter().filter_map(|file| file.extent(prefix).transpose());
            let extents = extents.collect::<Result<Vec<Extent>, StorageError>>()?;
            runs.extend((!extents.is_empty()).then(|| Run(extents.into())));
        }
        let runs: Arc<[Run]> = runs.into();
        remember(&mut self.by_storage.write(), prefix, runs.clone());
        Ok(runs)
    }
}

/// The files of a run that have keys of one storage.
pub(super) struct Run(Arc<[Extent]>);

impl Run {
    /// Returns the position of the first file that does not end before the key.
    fn position(&self, key: &[u8]) -> usize {
        self.0.partition_point(|extent| *extent.last < *key)
    }

    pub(super) fn containing(&self, key: &[u8]) -> Option<&File> {
        let extent = self.0.get(self.position(key))?;
        (*extent.first <= *key).then_some(&extent.file)
    }

    /// Returns `None` if the run has no key in the span.
    pub(super) fn cursor(&self, (start, end): &Span) -> Option<FileCursor> {
        let unread = self.position(start)..self.0.partition_point(|extent| extent.first < *end);
        (!unread.is_empty()).then(|| FileCursor::new(self.0.clone(), unread))
    }
}

/// Visits the newest version of each key in the files of a run.
pub(super) struct FileCursor {
    extents: Arc<[Extent]>,
    unread: Range<usize>,
    current: usize,
    /// Bytes of the blocks that were not cached.
    missed_bytes: usize,
    /// The pages from the root of the current file down, each with a position. A position outside
    /// of its page means that the page is done.
    path: SmallVec<(Arc<Page>, usize), 3>,
}

impl FileCursor {
    fn new(extents: Arc<[Extent]>, unread: Range<usize>) -> FileCursor {
        FileCursor { extents, unread, current: 0, missed_bytes: 0, path: SmallVec::new() }
    }

    /// Returns the page and the position of the current entry.
    #[inline]
    pub(super) fn entry(&self) -> (&Page, usize) {
        let (page, at) = &self.path[self.path.len() - 1];
        (page, *at)
    }

    #[inline]
    pub(super) fn key(&self) -> &[u8] {
        let (page, at) = self.entry();
        page.key(at)
    }

    #[inline]
    fn step(&mut self, scan: &Scan) {
        if let Some((_, at)) = self.path.last_mut() {
            *at = at.wrapping_add_signed(if scan.reverse { -1 } else { 1 });
        }
    }

    /// Moves to another entry of the current page.
    pub(super) fn move_to(&mut self, position: usize) {
        if let Some((_, at)) = self.path.last_mut() {
            *at = position;
        }
    }

    /// Moves to the first or the next entry. Returns false at the end of the scan.
    #[inline]
    pub(super) fn advance(&mut self, scan: &Scan) -> Result<bool, StorageError> {
        self.step(scan);
        let is_inside = self.path.last().is_some_and(|(page, at)| (1..page.len()).contains(at));
        let is_found = is_inside || self.descend(scan).map_err(|error| self.naming(error))?;
        Ok(is_found && !scan.is_beyond(self.key()))
    }

    #[cold]
    fn naming(&self, error: StorageError) -> StorageError {
        let extent = &self.extents[self.current];
        // The path ends at the index entry of the block. A file can span many intact tables.
        let path = || self.path.iter().rev().filter(|(page, at)| *at < page.len());
        let first = path().find(|(_, at)| *at > 0).map_or(&[][..], |(page, at)| page.key(at - 1));
        let last = path().next().map_or(&extent.last[..], |(page, at)| page.key(*at));
        let [first, last] = [first, last].map(|key| key.max(&extent.first).min(&extent.last));
        extent.file.naming(error, (first, last))
    }

    /// Completes the path to an entry. Returns false after the last file.
    fn descend(&mut self, scan: &Scan) -> Result<bool, StorageError> {
        loop {
            let Some((page, at)) = self.path.last() else {
                let next = if scan.reverse { self.unread.next_back() } else { self.unread.next() };
                let Some(next) = next else { return Ok(false) };
                self.current = next;
                self.enter(self.extents[next].file.root()?, BlockType::Index, scan);
                continue;
            };
            let file = &self.extents[self.current].file;
            if *at >= page.len() {
                self.path.pop();
                self.step(scan);
            } else if self.path.len() <= file.n_index_levels() {
                let is_data = self.path.len() == file.n_index_levels();
                let kind = if is_data { BlockType::Data } else { BlockType::Index };
                let child = self.page(page.handle(*at), kind)?;
                self.enter(child, kind, scan);
            } else if *at == 0 && self.end_of_previous_page() == Some(page.key(0)) {
                // The previous page has a newer version of this key.
                self.step(scan);
            } else {
                return Ok(true);
            }
        }
    }

    /// Returns a page of the current file. A long scan caches only its last files, because filling
    /// new memory costs more than reading a block does.
    fn page(&mut self, handle: BlockHandle, kind: BlockType) -> Result<Arc<Page>, StorageError> {
        let file = &self.extents[self.current].file;
        if let Some(page) = file.cached(handle) {
            return Ok(page);
        }
        self.missed_bytes += handle.size() as usize;
        let mut rest = std::iter::once(self.current).chain(self.unread.clone());
        let take = |free: u64, at: usize| free.checked_sub(self.extents[at].file.bytes);
        let is_cached = kind == BlockType::Index
            || self.missed_bytes <= CACHED_BYTES_MIN
            || rest.try_fold(file.note_scan(handle), take).is_some();
        if is_cached { file.page(handle, kind) } else { file.read(handle, kind) }
    }

    /// Adds a page to the path, at the first of its entries that the scan can need.
    fn enter(&mut self, page: Arc<Page>, kind: BlockType, scan: &Scan) {
        let at = match (scan.reverse, kind) {
            (false, _) => page.position(&scan.span.0),
            (true, BlockType::Data) => page.position(&scan.span.1).wrapping_sub(1),
            (true, _) => page.position(&scan.span.1).min(page.len().wrapping_sub(1)),
        };
        self.path.push((page, at));
    }

    fn end_of_previous_page(&self) -> Option<&[u8]> {
        let (index, at) = self.path.iter().rev().skip(1).find(|(_, at)| *at > 0)?;
        Some(index.key(at - 1))
    }
}

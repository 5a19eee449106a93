//! Reads directly from the memtables and files of an LSM tree.
//!
//! fjall writes and compacts the tree. Its own reads are too slow for index lookups, so this module
//! replaces them (docs/adr/0020).

mod batch;
mod cache;
mod directory;
mod file;
mod files;
mod memtable;
mod merge;
mod page;
#[cfg(test)]
mod tests;

use std::sync::Arc;

use bytes::Bytes;
use lsm_tree::{AbstractTree, AnyTree, SeqNo};

pub(super) use self::{cache::PageCache, merge::Merge};
use self::{
    file::FileOpener,
    files::Files,
    memtable::{FilteredMemtable, MemoryCursor},
    merge::Cursor,
};
use super::{StorageError, gaps::Span};

/// The first bytes of a key. For a row or an index entry, that is its storage id.
type Prefix = u32;

fn prefix_of(key: &[u8]) -> Option<Prefix> {
    key.first_chunk().copied().map(Prefix::from_be_bytes)
}

impl From<lsm_tree::Error> for StorageError {
    fn from(error: lsm_tree::Error) -> StorageError {
        fjall::Error::from(error).into()
    }
}

/// Follows the memtables and files of one tree. The writer has it during each write.
pub(super) struct Tracker {
    tree: AnyTree,
    opener: Arc<FileOpener>,
    files: Arc<Files>,
    /// The memtables that may not be flushed yet, the newest first.
    memtables: Arc<[Arc<FilteredMemtable>]>,
    /// The hashes of the write in progress, for `FilteredMemtable::note`.
    hashes: Vec<u64>,
    last_prefix: Option<Prefix>,
}

/// Identifies the files and the memtables that a tree has at one moment.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) struct Layout {
    version: u64,
    active: u64,
}

impl Tracker {
    /// The tree's memtable must be empty.
    pub(super) fn new(tree: AnyTree, pages: Arc<PageCache>) -> Tracker {
        Tracker {
            opener: Arc::new(FileOpener::new(&tree, pages)),
            files: Arc::default(),
            memtables: Arc::new([Arc::new(FilteredMemtable::new(tree.active_memtable()))]),
            hashes: Vec::new(),
            last_prefix: None,
            tree,
        }
    }

    pub(super) fn layout(&self) -> Layout {
        let (version, active) = (self.tree.current_version(), self.tree.active_memtable());
        Layout { version: version.id(), active: active.id() }
    }

    /// Adds the active memtable to the list, and returns its id.
    fn follow_active(&mut self) -> u64 {
        let active = self.tree.active_memtable();
        let id = active.id();
        if self.memtables[0].id() != id {
            // Counted after the active one was read, so all memtables before `oldest` are flushed.
            let oldest = id.saturating_sub(self.tree.sealed_memtable_count() as u64);
            let older = self.memtables.iter().filter(|it| it.id() >= oldest).cloned();
            self.memtables =
                [Arc::new(FilteredMemtable::new(active))].into_iter().chain(older).collect();
        }
        id
    }

    /// Announces a write of this key. `end_write` must follow before the next snapshot.
    pub(super) fn begin_write(&mut self, key: &[u8]) {
        if self.hashes.is_empty() {
            self.follow_active();
        }
        let prefix = prefix_of(key);
        if std::mem::replace(&mut self.last_prefix, prefix) != prefix {
            self.hashes.extend(prefix.map(|prefix| memtable::hash(&prefix.to_be_bytes())));
        }
        self.hashes.push(memtable::hash(key));
    }

    pub(super) fn end_write(&mut self) {
        if self.hashes.is_empty() {
            return;
        }
        // Memtables rotate at any time, so each one that was active may have received the write.
        let first = self.memtables[0].id();
        self.follow_active();
        for recent in self.memtables.iter().take_while(|it| it.id() >= first) {
            recent.note(&self.hashes);
        }
        self.hashes.clear();
        self.last_prefix = None;
    }

    /// Returns the sources of a snapshot that was taken after `before`, or `None` if the layout has
    /// changed meanwhile.
    pub(super) fn sources(&mut self, before: Layout, seqno: SeqNo) -> Option<Sources> {
        let n_memtables = 1 + self.tree.sealed_memtable_count();
        let (version, active) = (self.tree.current_version(), self.follow_active());
        // A memtable that came and went between two calls of `follow_active` is not in the list.
        let oldest = self.memtables.get(n_memtables - 1)?.id();
        if before != (Layout { version: version.id(), active })
            || active - oldest != n_memtables as u64 - 1
        {
            return None;
        }
        if self.memtables.len() > n_memtables {
            self.memtables = self.memtables[..n_memtables].into();
        }
        if self.files.version != Some(version.id()) {
            let runs = version.iter_levels().flat_map(|level| level.iter()).map(|run| &run[..]);
            self.files = Arc::new(self.files.next(version.id(), runs, &self.opener));
        }
        Some(Sources { files: self.files.clone(), memtables: self.memtables.clone(), seqno })
    }
}

/// The memtables and files of one snapshot. Of two versions of a key, the newer one is in the
/// earlier source.
pub(super) struct Sources {
    memtables: Arc<[Arc<FilteredMemtable>]>,
    /// The snapshot contains the versions below this number, which includes all that are in files.
    seqno: SeqNo,
    files: Arc<Files>,
}

impl Sources {
    /// Returns the memtables that may have keys with this prefix.
    fn memtables(&self, prefix: Option<Prefix>) -> impl Iterator<Item = &Arc<FilteredMemtable>> {
        let hash = prefix.map(|prefix| memtable::hash(&prefix.to_be_bytes()));
        self.memtables.iter().filter(move |it| hash.is_none_or(|hash| it.may_contain(hash)))
    }

    /// The key must not exceed `KEY_BYTES_MAX`.
    pub(super) fn get(&self, key: &[u8]) -> Result<Option<Bytes>, StorageError> {
        let prefix = prefix_of(key);
        if let Some(found) = self.memtables(prefix).find_map(|it| it.get(key, self.seqno)) {
            return Ok(found);
        }
        for run in self.files.of(prefix)?.iter() {
            if let Some(file) = run.containing(key)
                && let Some(found) = file.get(key)?
            {
                return Ok(found);
            }
        }
        Ok(None)
    }

    /// The span must not be empty, and its bounds must not exceed `KEY_BYTES_MAX`.
    pub(super) fn entries(&self, span: Span, reverse: bool) -> Merge {
        let prefix = prefix_of(&span.0).filter(|prefix| {
            prefix.checked_add(1).is_some_and(|next| span.1[..] <= next.to_be_bytes()[..])
        });
        let mut merge = Merge::new(span, reverse);
        for recent in self.memtables(prefix) {
            merge.add(Cursor::Memory(MemoryCursor::new(recent.clone(), self.seqno)));
        }
        match self.files.of(prefix) {
            Ok(runs) => {
                for run in runs.iter() {
                    if let Some(cursor) = run.cursor(merge.span()) {
                        merge.add(Cursor::Files(cursor));
                    }
                }
            }
            Err(error) => merge.fail(error),
        }
        merge
    }
}

/// The direction and the keys of a scan.
struct Scan {
    span: Span,
    reverse: bool,
}

impl Scan {
    /// True if the scan ends before this key.
    fn is_beyond(&self, key: &[u8]) -> bool {
        if self.reverse { *key < self.span.0[..] } else { *key >= self.span.1[..] }
    }
}

//! Reads the memtables and files of an LSM tree. lsm-tree's own reads are too slow for index
//! lookups (docs/adr/0020).

mod batch;
mod cache;
mod directory;
mod file;
mod files;
mod memtable;
mod merge;
mod opener;
mod page;
#[cfg(test)]
mod tests;

use std::sync::Arc;

use bytes::Bytes;
use lsm_tree::SeqNo;

pub(crate) use self::cache::SegmentCache;
pub(super) use self::{
    cache::maintain_page_cache,
    file::File,
    files::Files,
    memtable::FilteredMemtable,
    merge::Merge,
    opener::{Caches, FileOpener},
};
use self::{memtable::MemoryCursor, merge::Cursor};
use super::{StorageError, gaps::Span};

/// The first bytes of a key. For a row or an index entry, that is its storage id.
pub(super) type Prefix = u32;

pub(super) fn prefix_of(key: &[u8]) -> Option<Prefix> {
    key.first_chunk().copied().map(Prefix::from_be_bytes)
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
    pub(super) fn new(
        memtables: Arc<[Arc<FilteredMemtable>]>,
        seqno: SeqNo,
        files: Arc<Files>,
    ) -> Sources {
        Sources { memtables, seqno, files }
    }

    /// Returns the memtables that may have keys with this prefix.
    fn memtables(&self, prefix: Option<Prefix>) -> impl Iterator<Item = &Arc<FilteredMemtable>> {
        let hash = prefix.map(|prefix| memtable::hash(&prefix.to_be_bytes()));
        self.memtables.iter().filter(move |it| hash.is_none_or(|hash| it.may_contain(hash)))
    }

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

    /// The span must not be empty.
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

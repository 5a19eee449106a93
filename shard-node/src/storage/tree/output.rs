//! Writes sorted entries to new files, and decides where each file ends.

use std::sync::{Arc, atomic::Ordering};

use lsm_tree::TableId;

use super::{
    Tree,
    runs::{Run, bytes_of, needs_tombstone},
    writer::FileWriter,
};
use crate::storage::{
    StorageError,
    sources::{File, Prefix, prefix_of},
};

/// A file ends together with an older one once it has this part of that file's entries.
const ALIGNED_PART: u64 = 8;

/// Each file costs two syncs. After so many, a few rows of a large storage share their file.
const SMALL_FILES_MAX: usize = 32;

/// The new files of one run. They are deleted unless a manifest lists them.
pub(super) struct Output<'a> {
    tree: &'a Tree,
    runs: &'a [Run],
    /// The runs below the new files.
    older: &'a [Run],
    /// The remaining files of the older run that holds most of the current storage.
    guide: &'a [Arc<File>],
    is_one_file: bool,
    keeps_tombstones: bool,
    open: Option<FileWriter>,
    unfinished: Option<TableId>,
    last_key: Vec<u8>,
    files: Run,
}

impl<'a> Output<'a> {
    /// `target` is the position of the new files in `runs`, or its length for a new run.
    pub(super) fn new(tree: &'a Tree, runs: &'a [Run], target: usize) -> Output<'a> {
        Output {
            tree,
            runs,
            older: &runs[..target],
            guide: &[],
            is_one_file: false,
            keeps_tombstones: false,
            open: None,
            unfinished: None,
            last_key: Vec::new(),
            files: Run::new(),
        }
    }

    pub(super) fn keep_in_one_file(&mut self) {
        self.is_one_file = true;
    }

    /// For files below which others may still be added.
    pub(super) fn keep_tombstones(&mut self) {
        self.keeps_tombstones = true;
    }

    /// Adds an entry. Of several entries with one key, the first is the newest and is kept.
    pub(super) fn push(&mut self, key: &[u8], value: Option<&[u8]>) -> Result<(), StorageError> {
        let order = key.cmp(&self.last_key);
        if order.is_eq() {
            return Ok(());
        } else if order.is_lt() {
            return Err(StorageError::Corrupt("the keys of a new file are out of order".into()));
        }
        self.tree.check_open()?;
        if !self.is_one_file && self.ends_before(key) {
            self.end_file()?;
        }
        key.clone_into(&mut self.last_key);
        if value.is_none() && !self.keeps_tombstones && !needs_tombstone(self.older, key) {
            return Ok(());
        }
        let open = match &mut self.open {
            Some(open) => open,
            None => {
                let id = self.tree.next_file.fetch_add(1, Ordering::Relaxed);
                self.unfinished = Some(id);
                self.open.insert(FileWriter::create(self.tree.opener.path_of(id), id)?)
            }
        };
        open.push(key, value)?;
        crate::budget::note_progress(open.counts.bytes, key.len() + value.map_or(0, <[u8]>::len));
        Ok(())
    }

    /// A large storage gets files of its own, which DROP can delete. Within a storage, files end
    /// where older ones do, so that a later compaction needs few of those.
    fn ends_before(&mut self, key: &[u8]) -> bool {
        let (n_bytes, n_entries) =
            self.open.as_ref().map_or((0, 0), |it| (it.counts.bytes, it.counts.entries));
        let (previous, next) = (prefix_of(&self.last_key), prefix_of(key));
        let sizes = self.tree.sizes;
        if previous != next {
            let files = self.older.iter().map(|run| starting_in(run, next, next));
            self.guide = files.max_by_key(|files| bytes_of(files)).unwrap_or_default();
            let around = self.runs.iter().map(|run| bytes_of(starting_in(run, previous, next)));
            return n_bytes >= sizes.large_storage()
                || self.files.len() < SMALL_FILES_MAX
                    && around.sum::<u64>() >= sizes.large_storage();
        }
        let mut is_aligned = false;
        while let [passed, rest @ ..] = self.guide
            && passed.bounds().1 < key
        {
            is_aligned |= n_bytes >= sizes.file / 2
                || passed.bytes >= sizes.small_file()
                    && n_entries * ALIGNED_PART >= passed.table.metadata.item_count;
            self.guide = rest;
        }
        is_aligned || n_bytes >= sizes.file
    }

    pub(super) fn end_file(&mut self) -> Result<(), StorageError> {
        if let Some(open) = self.open.take() {
            let (id, checksum) = open.finish()?;
            let file = File::open(&self.tree.opener, id, checksum)?;
            file.set_listed(false);
            self.files.push(file);
            self.unfinished = None;
        }
        Ok(())
    }

    pub(super) fn finish(mut self) -> Result<Run, StorageError> {
        self.end_file()?;
        Ok(std::mem::take(&mut self.files))
    }
}

impl Drop for Output<'_> {
    fn drop(&mut self) {
        self.unfinished.inspect(|id| self.tree.opener.delete(*id));
    }
}

/// Returns the files that begin in the storages from `first` to `last`.
fn starting_in(run: &Run, first: Option<Prefix>, last: Option<Prefix>) -> &[Arc<File>] {
    let start = run.partition_point(|file| prefix_of(file.bounds().0) < first);
    let n_files = run[start..].partition_point(|file| prefix_of(file.bounds().0) <= last);
    &run[start..start + n_files]
}

//! The LSM tree of one keyspace (docs/adr/0032).
//!
//! A snapshot owns the memtables and files that it reads. So a new file keeps only the newest
//! version of each key, and a replaced file is deleted when its last reader ends.
//!
//! `policy` chooses a compaction, `compaction` runs it, and `output` writes files. `background`
//! schedules that work. Reads are in `storage::sources`.

mod background;
mod compaction;
mod manifest;
mod output;
mod policy;
mod remains;
mod repair;
mod runs;
pub(super) mod salvage;
mod scanner;
mod scrub;
#[cfg(test)]
mod tests;
mod vacuum;
mod writer;

use std::{
    path::{Path, PathBuf},
    sync::{
        Arc, Weak,
        atomic::{AtomicBool, AtomicU64, Ordering},
    },
};

use hashbrown::HashSet;
use lsm_tree::SeqNo;
use parking_lot::Mutex;

pub(super) use self::policy::GARBAGE_SHARE_ON_FULL_DISK;
use self::{
    background::{Background, Work},
    manifest::Manifest,
    output::Output,
    runs::{Run, bytes_of, stack},
};
use super::{
    Fill, StorageError,
    sources::{Caches, File, FileOpener, Files, FilteredMemtable, Sources},
};
use crate::volume::{Purpose, Reservation, Volume};

/// The sizes of a tree, which tests scale down.
#[derive(Clone, Copy)]
pub(super) struct Sizes {
    /// The keys and values of a full file, before compression.
    file: u64,
}

impl Sizes {
    pub(super) const DEFAULT: Sizes = Sizes { file: 32 << 20 };

    fn small_file(self) -> u64 {
        self.file / 128
    }

    fn large_storage(self) -> u64 {
        self.file / 16
    }

    /// The most that a compaction reads, and therefore the free space that it needs.
    fn compaction(self) -> u64 {
        self.file * 8
    }
}

struct Layout {
    /// The active memtable, and then the sealed ones from the newest to the oldest.
    memtables: Arc<[Arc<FilteredMemtable>]>,
    runs: Arc<[Run]>,
    /// `runs`, arranged for reads.
    files: Arc<Files>,
    /// True if the files have changed since the last snapshot.
    is_new: bool,
    /// True if the manifest lacks some linked files.
    is_unsaved: bool,
    /// Flushed memtables that a snapshot may still hold.
    retired: Vec<Weak<FilteredMemtable>>,
}

/// The locks are taken in the order of the fields.
pub(super) struct Tree {
    directory: PathBuf,
    volume: Volume,
    sizes: Sizes,
    pub opener: Arc<FileOpener>,
    next_file: AtomicU64,
    is_closed: AtomicBool,
    /// Held during a flush, so that files arrive in the order of their writes.
    flushing: Mutex<()>,
    /// Held while files are replaced or removed.
    replacing: Mutex<()>,
    manifest: Mutex<Manifest>,
    layout: Mutex<Layout>,
    background: Background,
}

impl Tree {
    pub(super) fn open(
        directory: &Path,
        caches: Arc<Caches>,
        sizes: Sizes,
    ) -> Result<Arc<Tree>, StorageError> {
        let (mut manifest, listed) = Manifest::open(directory)?;
        let opener = Arc::new(FileOpener::new(directory.join("tables"), caches));
        let runs = repair::open_files(&opener, &mut manifest, &listed)?;
        let ids: HashSet<_> = runs.iter().flatten().map(|file| file.id()).collect();
        let removed = manifest.remove_others().and_then(|()| opener.delete_all_but(&ids));
        removed.map_err(|error| StorageError::io(&directory.display().to_string(), &error))?;
        let layout = Layout {
            memtables: Arc::new([Arc::new(FilteredMemtable::new(0))]),
            files: Arc::new(Files::default().next(&runs)),
            runs: runs.into(),
            is_new: false,
            is_unsaved: false,
            retired: Vec::new(),
        };
        Ok(Arc::new(Tree {
            directory: directory.to_owned(),
            volume: Volume::of(directory).map_err(lsm_tree::Error::from)?,
            sizes,
            opener,
            next_file: AtomicU64::new(ids.iter().max().map_or(0, |id| id + 1)),
            is_closed: AtomicBool::new(false),
            flushing: Mutex::default(),
            replacing: Mutex::default(),
            manifest: Mutex::new(manifest),
            layout: Mutex::new(layout),
            background: Background::default(),
        }))
    }

    /// Ends all work. Afterwards nothing changes the directory, so it can be opened again.
    pub(super) fn close(&self) {
        self.is_closed.store(true, Ordering::Relaxed);
        let _idle = (self.flushing.lock(), self.replacing.lock());
        self.opener.close();
    }

    fn check_open(&self) -> Result<(), StorageError> {
        match self.is_closed.load(Ordering::Relaxed) {
            true => Err(StorageError::Io("the storage is closed".to_owned())),
            false => Ok(()),
        }
    }

    /// Returns the memtable that takes writes. Writes must not overlap with `seal` or `sources`.
    pub(super) fn active(&self) -> Arc<FilteredMemtable> {
        self.layout.lock().memtables[0].clone()
    }

    /// Returns a snapshot. `seqno` must be above those of all writes so far.
    pub(super) fn sources(&self, seqno: SeqNo) -> Sources {
        let mut layout = self.layout.lock();
        layout.is_new = false;
        Sources::new(layout.memtables.clone(), seqno, layout.files.clone())
    }

    pub(super) fn has_new_layout(&self) -> bool {
        self.layout.lock().is_new
    }

    /// Starts a new memtable, unless the active one is empty.
    pub(super) fn seal(&self) {
        let memtables = &mut self.layout.lock().memtables;
        if memtables[0].bytes() > 0 {
            let active = Arc::new(FilteredMemtable::new(memtables[0].id() + 1));
            *memtables = [active].into_iter().chain(memtables.iter().cloned()).collect();
        }
    }

    pub(super) fn is_flushed_before(&self, memtable: u64) -> bool {
        let layout = self.layout.lock();
        !layout.is_unsaved && layout.memtables.iter().all(|it| it.id() >= memtable)
    }

    fn is_unsaved(&self) -> bool {
        self.layout.lock().is_unsaved
    }

    fn n_sealed(&self) -> usize {
        self.layout.lock().memtables.len() - 1
    }

    fn runs(&self) -> Arc<[Run]> {
        self.layout.lock().runs.clone()
    }

    pub(super) fn height(&self) -> usize {
        self.layout.lock().runs.len()
    }

    /// Returns the newest version of the manifest that is certainly durable.
    pub(super) fn durable_version(&self) -> u64 {
        self.manifest.lock().durable
    }

    pub(super) fn unflushed_bytes(&self) -> u64 {
        self.layout.lock().memtables.iter().map(|it| it.bytes()).sum()
    }

    /// Returns the memory that only snapshots need.
    pub(super) fn retained_bytes(&self) -> u64 {
        let retired = self.layout.lock().retired.clone();
        retired.iter().filter_map(Weak::upgrade).map(|it| it.bytes()).sum()
    }

    /// Returns the free space that the largest compaction can need.
    pub(super) fn compaction_bytes(&self) -> u64 {
        self.runs().iter().map(|run| bytes_of(run)).sum::<u64>().min(self.sizes.compaction())
    }

    /// Writes the oldest sealed memtable to files. Returns false if there is none.
    fn flush_one(&self) -> Result<bool, StorageError> {
        let _flushing = self.flushing.lock();
        let Some(oldest) = self.layout.lock().memtables[1..].last().cloned() else {
            return Ok(false);
        };
        let runs = self.runs();
        let mut output = Output::new(self, &runs, runs.len());
        oldest.entries().try_for_each(|it| {
            output.push(&it.key.user_key, (!it.is_tombstone()).then_some(&it.value))
        })?;
        let added = output.finish()?;
        self.install(|files| files.extend(added), Some(&oldest)).map(|()| true)
    }

    /// Writes sorted entries to files that are not yet part of the tree.
    pub(super) fn prepare(&self, fill: Fill<'_>) -> Result<Run, StorageError> {
        let runs = self.runs();
        let mut output = Output::new(self, &runs, runs.len());
        output.keep_tombstones();
        fill(&mut |key, value| output.push(key, value))?;
        output.finish()
    }

    /// Adds prepared files as the newest. The active memtable must be empty until it ends.
    ///
    /// Commits wait for this call, so the next flush writes the manifest. Until then, the log has
    /// the entries.
    pub(super) fn link(&self, added: Run) -> Result<(), StorageError> {
        let memtables = self.layout.lock().memtables.clone();
        if memtables.iter().any(|it| added.iter().any(|file| it.has_keys_in(file.bounds()))) {
            while self.flush_one()? {}
        }
        let _manifest = self.manifest.lock();
        self.check_open()?;
        self.set_runs(stack([self.runs().concat(), added].concat())).is_unsaved = true;
        Ok(())
    }

    /// Makes the linked files durable. Returns false if they already are.
    pub(super) fn save(&self) -> Result<bool, StorageError> {
        let _flushing = self.flushing.lock();
        if self.is_unsaved() { self.install(|_| {}, None).map(|()| true) } else { Ok(false) }
    }

    /// Shows new files to readers. The caller holds the lock of the manifest.
    fn set_runs(&self, runs: Vec<Run>) -> parking_lot::MutexGuard<'_, Layout> {
        let old_files = self.layout.lock().files.clone();
        let files = Arc::new(old_files.next(&runs));
        let mut layout = self.layout.lock();
        (layout.runs, layout.files, layout.is_new) = (runs.into(), files, true);
        layout
    }

    /// Runs the most urgent compaction. Returns false if none is due, or none fits on the disk.
    pub(super) fn compact_once(&self, garbage_share: f64) -> Result<bool, StorageError> {
        self.compact_around(garbage_share, None)
    }

    fn compact_around(
        &self,
        garbage_share: f64,
        wanted: policy::Wanted<'_>,
    ) -> Result<bool, StorageError> {
        let _replacing = self.replacing.lock();
        let bytes_max = self.volume.spare_for_compaction().min(self.sizes.compaction());
        if bytes_max < self.compaction_bytes() {
            self.retry_later(Work::Compaction);
        }
        let runs = self.runs();
        let Some(inputs) = policy::choose(&runs, self.sizes, bytes_max, garbage_share, wanted)
        else {
            return Ok(false);
        };
        let Some(_space) = self.reserve(inputs.iter().map(|it| bytes_of(it.files)).sum()) else {
            return Ok(false);
        };
        let compacted =
            compaction::guarded(&inputs, || compaction::run(self, &runs, inputs.clone()))?;
        let known: HashSet<_> = runs.iter().flatten().map(|file| file.id()).collect();
        let replace = |files: &mut Vec<Arc<File>>| {
            // Files that were added meanwhile are newer than all others.
            files.retain(|file| !known.contains(&file.id()));
            files.splice(..0, compacted);
        };
        self.install(replace, None).map(|()| true)
    }

    /// Reserves the space for rewriting files, or schedules another attempt.
    fn reserve(&self, bytes: u64) -> Option<Reservation> {
        let reservation = self.volume.reserve(Purpose::Compaction, bytes);
        if reservation.is_none() {
            self.retry_later(Work::Compaction);
        }
        reservation
    }

    /// Removes the files that hold only keys with this prefix. Returns false if there are none.
    pub(super) fn drop_files(&self, prefix: &[u8]) -> Result<bool, StorageError> {
        let is_dropped = |file: &Arc<File>| {
            file.bounds().0.starts_with(prefix) && file.bounds().1.starts_with(prefix)
        };
        if !self.runs().iter().flatten().any(is_dropped) {
            return Ok(false);
        }
        let _replacing = self.replacing.lock();
        self.install(|files| files.retain(|file| !is_dropped(file)), None).map(|()| true)
    }

    /// Changes the list of files durably. `edit` gets the oldest first.
    fn install(
        &self,
        edit: impl FnOnce(&mut Vec<Arc<File>>),
        flushed: Option<&Arc<FilteredMemtable>>,
    ) -> Result<(), StorageError> {
        let mut manifest = self.manifest.lock();
        self.check_open()?;
        let old_runs = self.runs();
        if manifest.is_uncertain() {
            // Releases the files of a failed commit, so that retries do not fill the disk.
            manifest.write(&old_runs)?;
        }
        let mut listed = old_runs.concat();
        edit(&mut listed);
        let runs = stack(listed);
        let ids: HashSet<_> = runs.iter().flatten().map(|file| file.id()).collect();
        // A memtable of a queue often has only tombstones that no file needs.
        if self.is_unsaved() || ids != old_runs.iter().flatten().map(|file| file.id()).collect() {
            manifest.write(&runs)?;
            old_runs.iter().flatten().for_each(|file| file.set_listed(ids.contains(&file.id())));
        }
        let layout = &mut *self.set_runs(runs);
        layout.is_unsaved = false;
        if let Some(flushed) = flushed {
            layout.memtables = layout.memtables[..layout.memtables.len() - 1].into();
            layout.retired.retain(|it| it.strong_count() > 0);
            layout.retired.push(Arc::downgrade(flushed));
        }
        Ok(())
    }
}

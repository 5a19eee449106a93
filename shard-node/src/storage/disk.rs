//! Storage in fjall, an LSM tree.
//!
//! fjall's own journal is never trusted: with a flipped bit it opens silently and loses all later
//! data. The shard log is replayed from the last checkpoint anyway, so `open` empties the journals
//! first. The state is then exactly the contents of the SSTables. See
//! docs/adr/0004-state-from-sstables.md.

use std::{
    fs,
    io::ErrorKind,
    ops::Bound,
    path::{Path, PathBuf},
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering},
    },
    thread,
    time::Duration,
};

use bytes::Bytes;
use either::Either;
use fjall::{
    AbstractTree, CompressionType, Database, KeyspaceCreateOptions, PersistMode, Readable,
    config::PartitioningPolicy,
};

use parking_lot::Mutex;

use super::{
    Entries, FlushToken, KEY_BYTES_MAX, KeyRange, Keyspace, Op, PendingWrites, Storage,
    StorageError, StorageSnapshot, Versions, Visitor,
    gaps::{Batches, Gaps, Skipping, Span},
    hot_keys::HotKeys,
    manifests,
    sources::{Layout, PageCache, Sources, Tracker},
};

/// Background threads for flushes and compactions of one shard. The first thread only flushes, and
/// requeues each compaction request in a busy loop until another thread takes it. One thread for
/// each of the two large keyspaces, plus one more, prevents that. With two threads in total, a bulk
/// load took 25% more CPU time.
const WORKER_THREADS: usize = 4;

/// Memory that rows may fill before they go to an SSTable.
const ROWS_MEMTABLE_BYTES: u64 = 32 << 20;
const INDEX_MEMTABLE_BYTES: u64 = 16 << 20;
/// Small keyspaces with few keys.
const SMALL_MEMTABLE_BYTES: u64 = 4 << 20;

/// fjall's block cache gets one of this many parts of the cache memory, and pages get the rest.
const CACHE_PARTS: u64 = 16;

/// A snapshot is taken again if a flush or a compaction ends at the same moment.
const SNAPSHOT_ATTEMPTS: usize = 3;

/// fjall's commits begin to wait for its workers at 4 and 30.
const SEALED_MEMTABLES_MAX: usize = 3;
const L0_RUNS_MAX: usize = 25;

/// Approximate bytes that a compaction writes before it removes anything: a few 64 MB tables and
/// the tables that they overlap.
const COMPACTION_BYTES_MAX: u64 = 512 << 20;

impl From<fjall::Error> for StorageError {
    fn from(error: fjall::Error) -> StorageError {
        match error {
            fjall::Error::Io(error) | fjall::Error::Storage(fjall::LsmError::Io(error)) => {
                StorageError::io("", &error)
            }
            fjall::Error::Poisoned => StorageError::Io(
                "a background write of the state failed: check whether its disk is full or \
                 broken"
                    .to_owned(),
            ),
            fjall::Error::Locked => StorageError::Io("another process uses the state".to_owned()),
            other => StorageError::Corrupt(describe_damage(&other).to_owned()),
        }
    }
}

/// Returns a cause in words. fjall displays its errors in Rust's debug format.
fn describe_damage(error: &fjall::Error) -> &'static str {
    use fjall::{Error, LsmError};
    match error {
        Error::Storage(LsmError::ChecksumMismatch { .. }) => "the data does not match its checksum",
        Error::Decompress(_) | Error::Storage(LsmError::Decompress(_)) => {
            "the data cannot be decompressed"
        }
        Error::InvalidVersion(_) | Error::Storage(LsmError::InvalidVersion(_)) => {
            "a storage file has an unknown format version"
        }
        Error::Unrecoverable | Error::Storage(LsmError::Unrecoverable) => {
            "a storage file is missing or incomplete"
        }
        Error::JournalRecovery(_) => "the storage journal is damaged",
        _ => "the stored data is malformed",
    }
}

/// The storage on disk.
pub(crate) struct DiskStorage {
    path: PathBuf,
    keyspaces: [fjall::Keyspace; 4],
    database: Database,
    /// Compactions outside of fjall's workers, which fjall does not count.
    n_own_compactions: AtomicUsize,
    writer: Mutex<Writer>,
    gaps: Arc<Gaps>,
}

/// The state that changes with each write.
struct Writer {
    hot_keys: [HotKeys; 4],
    /// For all keyspaces but `Meta`, which is rarely read.
    trackers: [Tracker; 3],
    /// The layouts that the last snapshot has.
    layouts: Option<[Layout; 3]>,
}

/// The parts of a state that must already exist.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Expect {
    /// Missing parts are created empty.
    Anything,
    /// All parts must exist. A missing part was lost.
    Whole,
}

/// How to open a state.
#[derive(Clone, Copy, Debug)]
pub(crate) struct DiskOptions {
    /// Memory for blocks read from disk.
    pub cache_bytes: u64,
    /// Maximum number of open SSTables, at least 10.
    pub open_tables_max: usize,
    pub expect: Expect,
}

impl DiskStorage {
    /// Opens the state in `path` as its SSTables have it, or creates it.
    pub(crate) fn open(path: &Path, options: DiskOptions) -> Result<DiskStorage, StorageError> {
        let expect = options.expect;
        let io_error = |error: std::io::Error| StorageError::Io(error.to_string());
        if expect == Expect::Whole
            && let Some(missing) = find_missing(path).map_err(io_error)?
        {
            return Err(StorageError::Corrupt(format!("{} is missing", missing.display())));
        }
        manifests::verify(path)?;
        let opened = DiskStorage::open_parts(path, options);
        opened.map_err(|error| match error {
            fjall::Error::Io(error) | fjall::Error::Storage(fjall::LsmError::Io(error))
                if expect == Expect::Whole && is_loss(&error) =>
            {
                StorageError::Corrupt(format!("{}: {error}", path.display()))
            }
            other => other.into(),
        })
    }

    fn open_parts(path: &Path, options: DiskOptions) -> Result<DiskStorage, fjall::Error> {
        let DiskOptions { cache_bytes, open_tables_max, expect } = options;
        empty_journals(path)?;
        let database = Database::builder(path)
            .cache_size(cache_bytes / CACHE_PARTS)
            .max_cached_files(Some(open_tables_max.max(10)))
            .worker_threads(WORKER_THREADS)
            .manual_journal_persist(true)
            .journal_compression(CompressionType::None)
            .open()?;
        let open = |keyspace: Keyspace| {
            if expect == Expect::Whole && !database.keyspace_exists(keyspace.name()) {
                let what = format!("keyspace {} is missing", keyspace.name());
                return Err(std::io::Error::new(ErrorKind::NotFound, what).into());
            }
            let memtable = match keyspace {
                Keyspace::Rows => ROWS_MEMTABLE_BYTES,
                Keyspace::Index => INDEX_MEMTABLE_BYTES,
                Keyspace::Kv | Keyspace::Meta => SMALL_MEMTABLE_BYTES,
            };
            let mut options = KeyspaceCreateOptions::default()
                .max_memtable_size(memtable)
                .manual_journal_persist(true);
            if keyspace == Keyspace::Index {
                // Below level 0, a file has millions of entries. Writing one filter for all of them misses
                // the processor's cache for every bit.
                options = options
                    .filter_block_partitioning_policy(PartitioningPolicy::new([false, true]));
            }
            database.keyspace(keyspace.name(), || options)
        };
        let keyspaces = [
            open(Keyspace::Rows)?,
            open(Keyspace::Index)?,
            open(Keyspace::Kv)?,
            open(Keyspace::Meta)?,
        ];
        let pages = Arc::new(PageCache::new(cache_bytes - cache_bytes / CACHE_PARTS));
        let trackers = [0, 1, 2].map(|at| Tracker::new(keyspaces[at].tree.clone(), pages.clone()));
        Ok(DiskStorage {
            path: path.to_owned(),
            keyspaces,
            database,
            n_own_compactions: AtomicUsize::new(0),
            writer: Mutex::new(Writer { hot_keys: Default::default(), trackers, layouts: None }),
            gaps: Arc::default(),
        })
    }

    fn keyspace(&self, keyspace: Keyspace) -> &fjall::Keyspace {
        match keyspace {
            Keyspace::Rows => &self.keyspaces[0],
            Keyspace::Index => &self.keyspaces[1],
            Keyspace::Kv => &self.keyspaces[2],
            Keyspace::Meta => &self.keyspaces[3],
        }
    }

    fn compact_all(&self) -> Result<(), fjall::Error> {
        for keyspace in &self.keyspaces {
            // A compaction rewrites the live data before it removes anything. A larger state is
            // left to fjall's incremental compactions.
            if keyspace.disk_space() <= COMPACTION_BYTES_MAX {
                keyspace.major_compact()?;
            }
        }
        Ok(())
    }

    /// Waits until fjall's workers have caught up. A fjall commit also waits for them, but forever
    /// if they have failed, so it must find nothing to wait for.
    fn wait_for_workers(&self) -> Result<(), StorageError> {
        for keyspace in &self.keyspaces {
            loop {
                // A flush adds a run, so the runs are counted last.
                let awaits_flush = keyspace.tree.sealed_memtable_count() >= SEALED_MEMTABLES_MAX;
                let awaits_compaction = keyspace.tree.l0_run_count() >= L0_RUNS_MAX;
                if !awaits_flush && !awaits_compaction {
                    break;
                }
                self.check()?;
                if awaits_compaction {
                    self.count_compaction(|| self.compact_once(keyspace))?;
                }
                thread::sleep(Duration::from_millis(5));
            }
        }
        Ok(())
    }

    /// Runs the next compaction of a keyspace whose level 0 is full. fjall requests compactions
    /// only after a flush, and discards a request if the level is busy. A waiting writer causes no
    /// flush, so no worker may ever start this compaction.
    fn compact_once(&self, keyspace: &fjall::Keyspace) -> Result<(), fjall::Error> {
        let tree = &keyspace.tree;
        let version = tree.current_version().id();
        let oldest_read = self.database.supervisor.snapshot_tracker.get_seqno_safe_to_gc();
        tree.compact(keyspace.config.compaction_strategy.clone(), oldest_read)?;
        // The strategy considers only the fullest level, in which it may find no files to merge.
        let is_stuck = self.database.active_compactions() == 0
            && self.n_own_compactions.load(Ordering::Relaxed) == 1
            && tree.current_version().id() == version
            && tree.l0_run_count() >= L0_RUNS_MAX;
        if is_stuck {
            tracing::warn!(state = %self.path.display(), "writes wait for a full compaction");
            keyspace.major_compact()?;
        }
        Ok(())
    }

    fn count_compaction<T>(&self, compact: impl FnOnce() -> T) -> T {
        self.n_own_compactions.fetch_add(1, Ordering::Relaxed);
        let result = compact();
        self.n_own_compactions.fetch_sub(1, Ordering::Relaxed);
        result
    }
}

/// Returns true if a file is missing or too short, as opposed to temporarily inaccessible.
fn is_loss(error: &std::io::Error) -> bool {
    let kind = error.kind();
    matches!(kind, ErrorKind::NotFound | ErrorKind::UnexpectedEof | ErrorKind::InvalidData)
        || matches!(kind, ErrorKind::InvalidInput | ErrorKind::NotADirectory)
}

/// Returns the first file or directory that is missing from the state. fjall would recreate it, and
/// delete the files that it can no longer assign.
fn find_missing(path: &Path) -> std::io::Result<Option<PathBuf>> {
    let keyspaces = path.join("keyspaces");
    // fjall's own keyspace, with the names of the others.
    let mut needed = vec![path.join("version"), keyspaces.join("0")];
    if keyspaces.try_exists()? {
        for entry in fs::read_dir(&keyspaces)? {
            let entry = entry?;
            if entry.file_type()?.is_dir() {
                needed.extend(["current", "tables"].map(|name| entry.path().join(name)));
            }
        }
    }
    for needed in needed {
        if !needed.try_exists()? {
            return Ok(Some(needed));
        }
    }
    Ok(None)
}

/// Removes sealed journals and empties the newest. One must stay: without any, fjall 3.1 takes the database for one
/// whose sequence numbers begin at 0.
fn empty_journals(path: &Path) -> std::io::Result<()> {
    if !path.join("version").try_exists()? {
        return Ok(());
    }
    let mut journals = Vec::new();
    for entry in fs::read_dir(path)? {
        let entry = entry?.path();
        if entry.extension().is_some_and(|extension| extension == "jnl") {
            let number = entry
                .file_stem()
                .and_then(|stem| stem.to_str())
                .and_then(|stem| stem.parse::<u64>().ok());
            journals.push((number, entry));
        }
    }
    journals.sort();
    match journals.pop() {
        Some((_, newest)) => fs::File::create(newest)?.sync_all()?,
        None => fs::File::create(path.join("0.jnl"))?.sync_all()?,
    }
    for (_, journal) in journals {
        fs::remove_file(journal)?;
    }
    fs::File::open(path)?.sync_all()
}

impl DiskStorage {
    fn trees(&self) -> Trees {
        let (writer, mut n_attempts) = (&mut *self.writer.lock(), 0);
        loop {
            let layouts = writer.trackers.each_ref().map(Tracker::layout);
            let snapshot = self.database.snapshot();
            let sources =
                [0, 1, 2].map(|at| writer.trackers[at].sources(layouts[at], snapshot.seqno()));
            (writer.layouts, n_attempts) = (Some(layouts), n_attempts + 1);
            if sources.iter().all(Option::is_some) || n_attempts == SNAPSHOT_ATTEMPTS {
                return Trees { snapshot, keyspaces: self.keyspaces.clone(), sources };
            }
        }
    }

    fn commit(&self, ops: Vec<Op>) -> Result<(), StorageError> {
        let mut batch = fjall::OwnedWriteBatch::with_capacity(self.database.clone(), ops.len());
        let Writer { hot_keys, trackers, .. } = &mut *self.writer.lock();
        for op in ops {
            hot_keys[op.keyspace.position()].note(&op.key, op.value.is_none());
            if let Some(tracker) = trackers.get_mut(op.keyspace.position()) {
                tracker.begin_write(&op.key);
            }
            let keyspace = self.keyspace(op.keyspace);
            match op.value {
                Some(value) => batch.insert(keyspace, op.key, value),
                None => batch.remove(keyspace, op.key),
            }
        }
        let committed = batch.commit();
        trackers.iter_mut().for_each(Tracker::end_write);
        committed?;
        for (hot_keys, keyspace) in hot_keys.iter_mut().zip(&self.keyspaces) {
            let bytes = keyspace.tree.active_memtable().size();
            if hot_keys.take_due() || (bytes >= SMALL_MEMTABLE_BYTES && is_over_share(bytes)) {
                keyspace.rotate_memtable()?;
            }
        }
        Ok(())
    }
}

/// Returns true if a memtable of this size is too large for the memory of the process.
fn is_over_share(bytes: u64) -> bool {
    const MEMTABLE_PART: usize = 64;
    bytes >= cortex_limits::process::share(MEMTABLE_PART) as u64
}

impl Storage for DiskStorage {
    fn apply(&self, ops: Vec<Op>) -> Result<(), StorageError> {
        self.wait_for_workers()?;
        self.gaps.apply(ops, |ops| self.commit(ops))
    }

    fn ingest(
        &self,
        keyspace: Keyspace,
        ops: &mut dyn Iterator<Item = Result<Op, StorageError>>,
    ) -> Result<(), StorageError> {
        let mut ingestion = self.keyspace(keyspace).start_ingestion()?;
        for op in ops {
            let op = op?;
            match op.value {
                Some(value) => ingestion.write(op.key, value)?,
                None => ingestion.write_tombstone(op.key)?,
            }
        }
        // No snapshot has the new keys before this call returns.
        let finished = ingestion.finish();
        self.gaps.forget(keyspace);
        Ok(finished?)
    }

    fn drop_files(&self, keyspace: Keyspace, prefix: &[u8]) -> Result<bool, StorageError> {
        let (tree, range) = (&self.keyspace(keyspace).tree, KeyRange::prefix(prefix));
        // `drop_range` waits for all compactions and syncs a manifest, even without a file to drop.
        let has_files = tree.current_version().iter_tables().any(|file| {
            let keys = &file.metadata.key_range;
            keys.min().starts_with(prefix) && keys.max().starts_with(prefix)
        });
        if has_files {
            let end = range.end.map_or(Bound::Unbounded, Bound::Excluded);
            let dropped = tree.drop_range::<Bytes, _>((Bound::Included(range.start), end));
            self.gaps.forget(keyspace);
            dropped.map_err(fjall::Error::from)?;
        }
        Ok(has_files)
    }

    fn snapshot(&self) -> Arc<dyn StorageSnapshot> {
        let (trees, batches) = self.gaps.snapshot(|| self.trees());
        Arc::new(DiskSnapshot { trees: Arc::new(trees), gaps: self.gaps.clone(), batches })
    }

    fn has_new_layout(&self) -> bool {
        let writer = self.writer.lock();
        writer.layouts != Some(writer.trackers.each_ref().map(Tracker::layout))
    }

    fn begin_flush(&self) -> Result<FlushToken, StorageError> {
        let mut newest = Vec::new();
        for keyspace in &self.keyspaces {
            newest.push(keyspace.tree.get_highest_memtable_seqno());
            keyspace.rotate_memtable()?;
        }
        Ok(FlushToken(newest))
    }

    fn is_flushed(&self, token: &FlushToken) -> bool {
        self.keyspaces.iter().zip(&token.0).all(|(keyspace, newest)| {
            let Some(newest) = newest else { return true };
            // Compaction may zero sequence numbers, so an empty queue counts too.
            keyspace.tree.sealed_memtable_count() == 0
                || keyspace.tree.get_highest_persisted_seqno() >= Some(*newest)
        })
    }

    fn is_persistent(&self) -> bool {
        true
    }

    fn versions(&self) -> std::io::Result<Versions> {
        Versions::of(&self.path)
    }

    fn bytes_kept(&self) -> u64 {
        let trees = self.keyspaces.iter().map(|keyspace| keyspace.tree.version_memtable_size_sum());
        trees.sum::<u64>().saturating_sub(self.database.write_buffer_size())
    }

    fn ahead(&self) -> PendingWrites {
        let largest = self.keyspaces.iter().map(fjall::Keyspace::disk_space).max();
        PendingWrites {
            flush: 2 * self.database.write_buffer_size(),
            compaction: largest.unwrap_or(0).min(COMPACTION_BYTES_MAX),
            is_compacting: self.database.active_compactions() > 0
                || self.n_own_compactions.load(Ordering::Relaxed) > 0,
        }
    }

    fn check(&self) -> Result<(), StorageError> {
        // Nothing is synced. This call is how fjall reports a failed worker.
        Ok(self.database.persist(PersistMode::Buffer)?)
    }

    fn compact(&self) -> Result<(), StorageError> {
        Ok(self.count_compaction(|| self.compact_all())?)
    }
}

struct DiskSnapshot {
    trees: Arc<Trees>,
    gaps: Arc<Gaps>,
    batches: Batches,
}

struct Trees {
    snapshot: fjall::Snapshot,
    keyspaces: [fjall::Keyspace; 4],
    /// See `Writer::trackers`. fjall reads whatever they cannot.
    sources: [Option<Sources>; 3],
}

impl Trees {
    fn sources(&self, keyspace: Keyspace) -> Option<&Sources> {
        self.sources.get(keyspace.position())?.as_ref()
    }

    fn sources_for(&self, keyspace: Keyspace, (start, end): &Span) -> Option<&Sources> {
        self.sources(keyspace).filter(|_| start.len().max(end.len()) <= KEY_BYTES_MAX)
    }

    fn get(&self, keyspace: Keyspace, key: &[u8]) -> Result<Option<Bytes>, StorageError> {
        match self.sources(keyspace) {
            Some(sources) => sources.get(key),
            None => Ok(self.snapshot.get(self.keyspace(keyspace), key)?.map(Bytes::from)),
        }
    }

    fn span(
        &self,
        keyspace: Keyspace,
        span: Span,
        reverse: bool,
    ) -> impl Iterator<Item = Result<(Bytes, Bytes), StorageError>> + use<> {
        match self.sources_for(keyspace, &span) {
            Some(sources) => Either::Left(sources.entries(span, reverse)),
            None => {
                let range = KeyRange { start: span.0, end: Some(span.1) };
                Either::Right(self.entries(keyspace, range, reverse))
            }
        }
    }

    fn entries(
        &self,
        keyspace: Keyspace,
        range: KeyRange,
        reverse: bool,
    ) -> impl Iterator<Item = Result<(Bytes, Bytes), StorageError>> + use<> {
        let mut iterator = self.iterator(keyspace, range);
        let guards =
            std::iter::from_fn(
                move || if reverse { iterator.next_back() } else { iterator.next() },
            );
        guards.map(|guard| {
            let (key, value) = guard.into_inner()?;
            Ok((Bytes::from(key), Bytes::from(value)))
        })
    }

    fn iterator(&self, keyspace: Keyspace, range: KeyRange) -> fjall::Iter {
        let keyspace = self.keyspace(keyspace);
        // No stored key is between a bound that is too long and its beginning.
        let start = match range.start {
            start if start.len() > KEY_BYTES_MAX => Bound::Excluded(start.slice(..KEY_BYTES_MAX)),
            start => Bound::Included(start),
        };
        let end = match range.end {
            Some(end) if end.len() > KEY_BYTES_MAX => Bound::Included(end.slice(..KEY_BYTES_MAX)),
            Some(end) => Bound::Excluded(end),
            None => Bound::Unbounded,
        };
        self.snapshot.range(keyspace, (start, end))
    }

    fn keyspace(&self, keyspace: Keyspace) -> &fjall::Keyspace {
        match keyspace {
            Keyspace::Rows => &self.keyspaces[0],
            Keyspace::Index => &self.keyspaces[1],
            Keyspace::Kv => &self.keyspaces[2],
            Keyspace::Meta => &self.keyspaces[3],
        }
    }
}

impl StorageSnapshot for DiskSnapshot {
    fn get(&self, keyspace: Keyspace, key: &[u8]) -> Result<Option<Bytes>, StorageError> {
        if key.len() > KEY_BYTES_MAX {
            return Ok(None);
        }
        self.trees.get(keyspace, key)
    }

    fn get_many(
        &self,
        keyspace: Keyspace,
        keys: &[Bytes],
    ) -> Result<Vec<Option<Bytes>>, StorageError> {
        match self.trees.sources(keyspace) {
            Some(sources) if keys.iter().all(|key| key.len() <= KEY_BYTES_MAX) => {
                sources.get_many(keys)
            }
            _ => keys.iter().map(|key| self.get(keyspace, key)).collect(),
        }
    }

    fn range(&self, keyspace: Keyspace, range: KeyRange, reverse: bool) -> Entries {
        if range.is_empty() {
            return Box::new(std::iter::empty());
        }
        let Some(end) = range.end else {
            return Box::new(self.trees.entries(keyspace, range, reverse));
        };
        let trees = self.trees.clone();
        let open = move |span: Span| trees.span(keyspace, span, reverse);
        let (source, span) = ((keyspace, self.batches), (range.start, end));
        Box::new(Skipping::new(self.gaps.clone(), source, (span, reverse), open))
    }

    fn visit(
        &self,
        keyspace: Keyspace,
        range: KeyRange,
        visitor: Visitor<'_>,
    ) -> Result<(), StorageError> {
        if range.is_empty() {
            return Ok(());
        }
        if let Some(span) = range.end.clone().map(|end| (range.start.clone(), end))
            && let Some(sources) = self.trees.sources_for(keyspace, &span)
        {
            return sources.entries(span, false).visit(visitor);
        }
        for guard in self.trees.iterator(keyspace, range) {
            let (key, value) = &guard.into_inner()?;
            if visitor(key, value).is_break() {
                break;
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::apply::next_deletes;

    const SMALL: DiskOptions =
        DiskOptions { cache_bytes: 1 << 20, open_tables_max: 10, expect: Expect::Anything };

    /// fjall's commits wait for its workers, also for those that have ended.
    #[test]
    fn background_failure_is_reported_and_not_awaited() {
        let directory = tempfile::tempdir().expect("a directory");
        let storage = DiskStorage::open(directory.path(), SMALL);
        let storage = Arc::new(storage.expect("a storage"));
        let tables = directory.path().join("keyspaces/1/tables");
        fs::rename(&tables, directory.path().join("away")).expect("nothing can be flushed");
        let (sender, failed) = std::sync::mpsc::channel();
        let writer = storage.clone();
        thread::spawn(move || {
            for n in 0..400u32 {
                let key = Bytes::copy_from_slice(&n.to_be_bytes());
                let value = Some(Bytes::from(vec![n as u8; 1 << 20]));
                let op = Op { keyspace: Keyspace::Rows, key, value };
                if let Err(error) = writer.apply(vec![op]) {
                    let _ = sender.send(error);
                    return;
                }
            }
        });
        let error = failed.recv_timeout(Duration::from_secs(60)).expect("an answer");
        assert!(matches!(&error, StorageError::Io(what) if what.contains("disk")), "{error:?}");
        assert!(storage.check().is_err());
    }

    #[test]
    fn write_to_a_full_level_0_proceeds_without_a_requested_compaction() {
        let directory = tempfile::tempdir().expect("a directory");
        let storage = Arc::new(DiskStorage::open(directory.path(), SMALL).expect("a storage"));
        // Unlike fjall's ingestion, that of the tree requests no compaction.
        for keyspace in &storage.keyspaces {
            for n in 0..=L0_RUNS_MAX {
                let mut file = keyspace.tree.ingestion().expect("an ingestion");
                file.write("key", n.to_string()).expect("a row");
                file.finish().expect("a file");
            }
            assert!(keyspace.tree.l0_run_count() > L0_RUNS_MAX);
        }
        let (before, writer) = (storage.snapshot(), storage.clone());
        let (sender, written) = std::sync::mpsc::channel();
        let delete = Op { keyspace: Keyspace::Rows, key: Bytes::from_static(b"key"), value: None };
        thread::spawn(move || sender.send(writer.apply(vec![delete])).is_ok());
        written.recv_timeout(Duration::from_secs(60)).expect("an answer").expect("written");
        assert!(storage.keyspaces.iter().all(|it| it.tree.l0_run_count() < L0_RUNS_MAX));
        let found =
            [before, storage.snapshot()].map(|it| it.get(Keyspace::Rows, b"key").expect("a read"));
        assert_eq!(found, [Some(Bytes::from(L0_RUNS_MAX.to_string())), None]);
    }

    #[test]
    fn damaged_block_is_reported_with_its_file_and_offset() {
        let directory = tempfile::tempdir().expect("a directory");
        let storage = DiskStorage::open(directory.path(), SMALL).expect("a storage");
        for keyspace in &storage.keyspaces {
            let mut file = keyspace.tree.ingestion().expect("an ingestion");
            file.write("key", "0123456789abcdefghijklmnopqrstuvwxyz").expect("a row");
            file.finish().expect("a file");
            for table in keyspace.tree.current_version().iter_tables() {
                let mut bytes = fs::read(&*table.path).expect("a file");
                // The first block is the data block, and its header is shorter than this.
                bytes[50] ^= 1;
                fs::write(&*table.path, bytes).expect("a file");
            }
        }
        let error = storage.snapshot().get(Keyspace::Rows, b"key").expect_err("damage").to_string();
        assert!(error.starts_with("could not read the block at offset 0 of /"), "{error}");
        assert!(error.ends_with(": the data does not match its checksum"), "{error}");
    }

    /// Each flushed memtable stays in memory for as long as a snapshot from before it is open.
    #[test]
    fn deleting_much_keeps_no_memtables() {
        let directory = tempfile::tempdir().expect("a directory");
        let storage = DiskStorage::open(directory.path(), SMALL);
        let storage = storage.expect("a storage");
        let key = |n: u32| Bytes::copy_from_slice(&n.to_be_bytes());
        let mut rows = (0..300_000).map(|n| {
            Ok(Op {
                keyspace: Keyspace::Rows,
                key: key(n),
                value: Some(Bytes::from_static(b"row")),
            })
        });
        storage.ingest(Keyspace::Rows, &mut rows).expect("rows");
        let mut left = KeyRange { start: Bytes::new(), end: None };
        let mut most = 0;
        while let Some(ops) =
            next_deletes(&*storage.snapshot(), Keyspace::Rows, &mut left).expect("a read")
        {
            storage.apply(ops).expect("deleted");
            let token = storage.begin_flush().expect("a flush");
            while !storage.is_flushed(&token) {
                thread::sleep(Duration::from_millis(1));
            }
            most = most.max(storage.keyspaces[0].tree.version_memtable_size_sum());
        }
        assert!(most < 8 << 20, "{most} bytes of memtables");
        let snapshot = storage.snapshot();
        assert!(snapshot.range(Keyspace::Rows, KeyRange::prefix(&[]), false).next().is_none());
    }

    #[test]
    fn dropping_files_spares_other_prefixes_and_open_snapshots() {
        let directory = tempfile::tempdir().expect("a directory");
        let storage = DiskStorage::open(directory.path(), SMALL).expect("a storage");
        for prefix in [b'a', b'b', b'c'] {
            let put = |n: u8| Op {
                keyspace: Keyspace::Rows,
                key: Bytes::from(vec![prefix, n]),
                value: Some(Bytes::from_static(b"row")),
            };
            storage.ingest(Keyspace::Rows, &mut (0..100).map(put).map(Ok)).expect("a file");
        }
        let before = storage.snapshot();
        assert!(storage.drop_files(Keyspace::Rows, b"b").expect("dropped"));
        assert!(!storage.drop_files(Keyspace::Rows, b"b").expect("nothing to drop"));
        let counts = |snapshot: Arc<dyn StorageSnapshot>| {
            [b"a", b"b", b"c"]
                .map(|it| snapshot.range(Keyspace::Rows, KeyRange::prefix(it), false).count())
        };
        assert_eq!(counts(storage.snapshot()), [100, 0, 100]);
        assert_eq!(counts(before), [100, 100, 100]);
    }

    #[test]
    fn deleted_jobs_of_a_queue_do_not_pile_up() {
        let directory = tempfile::tempdir().expect("a directory");
        let storage = DiskStorage::open(directory.path(), SMALL).expect("a storage");
        let op = |n: u32, is_put: bool| Op {
            keyspace: Keyspace::Rows,
            key: Bytes::copy_from_slice(&u64::from(n).to_be_bytes()),
            value: is_put.then(|| Bytes::from_static(b"job")),
        };
        for n in 0..50_000 {
            storage.apply(vec![op(n, false), op(n + 1, true)]).expect("written");
        }
        let rows = &storage.keyspaces[0].tree;
        assert!(rows.active_memtable().len() < 10_000, "{}", rows.active_memtable().len());
        let jobs = storage.snapshot().range(Keyspace::Rows, KeyRange::prefix(&[0; 4]), false);
        assert_eq!(
            jobs.map(|job| job.expect("a job").0).collect::<Vec<_>>(),
            [op(50_000, true).key]
        );
    }

    #[test]
    fn lookups_of_oversized_keys_find_nothing() {
        let directory = tempfile::tempdir().expect("a directory");
        let storage = DiskStorage::open(directory.path(), SMALL).expect("a storage");
        let key = |byte: u8, length: usize| Bytes::from(vec![byte; length]);
        let keys = [key(b'a', 1), key(b'b', KEY_BYTES_MAX), key(b'c', 1)];
        let put = |key: &Bytes| Op {
            keyspace: Keyspace::Rows,
            key: key.clone(),
            value: Some(Bytes::from_static(b"v")),
        };
        storage.apply(keys.iter().map(put).collect()).expect("three rows");
        let snapshot = storage.snapshot();
        let long = key(b'b', KEY_BYTES_MAX + 1);
        assert_eq!(snapshot.get(Keyspace::Rows, &long).expect("a read"), None);
        let within = |start: &Bytes, end: Option<&Bytes>| -> Vec<Bytes> {
            let range = KeyRange { start: start.clone(), end: end.cloned() };
            let found = snapshot.range(Keyspace::Rows, range, false);
            found.map(|entry| entry.expect("an entry").0).collect()
        };
        assert_eq!(within(&long, None), keys[2..]);
        assert_eq!(within(&keys[0], Some(&long)), keys[..2]);
        assert_eq!(within(&keys[1], Some(&long)), keys[1..2]);
        assert!(within(&long, Some(&key(b'b', KEY_BYTES_MAX + 2))).is_empty());
    }
}

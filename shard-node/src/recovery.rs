//! Opens a shard: checks its files, loads the checkpoint, and replays the log.
//!
//! This module defines the directory's layout and versions. `checkpoint` has the checkpoint format,
//! and `apply` applies entries to the state.
//!
//! ```text
//!  dir/FORMAT       version of the layout, the shard's id
//!  dir/CHECKPOINT   index C: everything up to C is in SSTables; the counts at C
//!  dir/VERSIONS     the version of each part of the state at C
//!  dir/COMMIT       under Raft: a lower bound of the commit index, where replay stops
//!  dir/log/         the shard log: authoritative after C
//!  dir/state/       the LSM trees
//!  dir/spill/       write sets of open transactions; emptied here
//! ```
//!
//! Parts of the state may be ahead of C, because each keyspace flushes separately, and the state
//! may lag the log. Replay from C corrects both, because applying is idempotent. These cases are
//! corruption: a log that does not reach back to C, a state ahead of the log, and a state that is
//! older than C or lacks a part.

use std::{
    fs, io,
    path::{Path, PathBuf},
    sync::Arc,
    time::Instant,
};

use cortex_shard_api::{
    LogIndex, ShardId, StorageId,
    ids::Lsn,
    replica::{Opening, Place, ReplicaRole},
};

use crate::{
    apply::{APPLIED_KEY, Applier, dropping},
    checkpoint::{Checkpoint, check_versions, read_file, write_file},
    columns::ColumnConfig,
    entry::{Entry, EntryError, OpenChunks},
    incarnations,
    log::{DiskFiles, LogError, LogFiles, LogOptions, SegmentedLog, ShardLog},
    replica::{clock::Clock, commit_file::CommitFile},
    simulation,
    stats::Counters,
    storage::{
        Keyspace, Storage, StorageError,
        disk::{DiskOptions, DiskStorage, Expect},
        memory::MemoryStorage,
    },
};

/// Version of the directory's layout and of all contents without a version of their own. A
/// directory of an earlier version is upgraded when it opens; its contents are read unchanged.
pub const FORMAT_VERSION: u32 = 2;
const FORMAT_VERSION_MIN: u32 = 1;
const FORMAT_FILE: &str = "FORMAT";

/// Blocks of a shard take at least this part of the memory, within these bounds.
const CACHE_PART: u64 = 64;
const CACHE_BYTES_MIN: u64 = 64 << 20;
const CACHE_BYTES_MAX: u64 = 1 << 30;
/// The lower bound is at most this part of the memory.
const SMALL_CACHE_PART: u64 = 32;

/// The storage backend for a shard's state.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum StorageKind {
    /// In LSM trees, under the shard's directory.
    Disk,
    /// In memory, rebuilt from the log at every open: for tests.
    Memory,
    /// On disk, but without syncing: a crash may lose everything.
    Temporary,
}

/// Settings for opening a shard.
#[derive(Clone, Debug)]
pub struct ShardConfig {
    pub id: ShardId,
    pub directory: PathBuf,
    pub storage: StorageKind,
    /// Minimum memory for blocks read from disk. The shards of a process pool it, up to a 16th of
    /// the memory limit. The cache also uses free memory.
    pub cache_bytes: u64,
    /// Maximum number of open SSTables, at least 10. Each takes a file descriptor.
    pub open_tables_max: usize,
    /// Memory of one transaction's writes, before they go to disk.
    pub write_set_bytes: usize,
    /// Memory of a fragment whose statement has sent no budget.
    pub fragment_memory_bytes: usize,
    /// Log bytes after which a checkpoint is taken.
    pub checkpoint_log_bytes: u64,
    /// Settings of the column cache.
    pub columns: ColumnConfig,
}

impl ShardConfig {
    /// The defaults for a shard in a directory of its own.
    pub fn new(id: ShardId, directory: impl Into<PathBuf>) -> ShardConfig {
        ShardConfig {
            id,
            directory: directory.into(),
            storage: StorageKind::Disk,
            cache_bytes: default_cache_bytes(),
            open_tables_max: 900,
            write_set_bytes: crate::txn::write_set::WRITE_SET_BYTES_MAX,
            fragment_memory_bytes: 512 << 20,
            checkpoint_log_bytes: 256 << 20,
            columns: ColumnConfig::default(),
        }
    }
}

/// A part of the memory: a process has several shards, and their columns and vector indexes.
fn default_cache_bytes() -> u64 {
    let Some(memory) = cortex_limits::process::limit() else { return CACHE_BYTES_MIN };
    let least = CACHE_BYTES_MIN.min(memory as u64 / SMALL_CACHE_PART);
    (memory as u64 / CACHE_PART).clamp(least, CACHE_BYTES_MAX)
}

/// An error that prevents a shard from opening.
#[derive(Debug, thiserror::Error)]
pub enum OpenError {
    /// Written by another version of CortexDB.
    #[error("{path} has format version {found}, this program reads version {FORMAT_VERSION}")]
    Version { path: String, found: String },
    /// The directory of another shard.
    #[error("{path} belongs to shard {found}, not to shard {expected}")]
    Foreign { path: String, found: String, expected: ShardId },
    #[error("shard {shard} is corrupt: {what}")]
    Corrupt { shard: ShardId, what: String },
    #[error(transparent)]
    Log(#[from] LogError),
    #[error("shard {shard}: {context}: {error}")]
    Io { shard: ShardId, context: String, error: String },
}

/// The findings and actions of opening a shard.
#[derive(Clone, Debug)]
pub struct OpenReport {
    pub log: crate::log::OpenReport,
    /// The log index at which replay began.
    pub checkpoint: LogIndex,
    /// Entries replayed.
    pub n_replayed: u64,
    /// The number of storages whose deletion resumes.
    pub n_dropping: usize,
    pub seconds: f64,
}

/// Removes what is in a directory, which may be a volume of its own.
fn empty_dir(path: &Path) -> io::Result<()> {
    let entries = match fs::read_dir(path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(()),
        entries => entries?,
    };
    for entry in entries {
        let entry = entry?;
        if entry.file_name() == "lost+found" {
            continue;
        }
        if entry.file_type()?.is_dir() {
            fs::remove_dir_all(entry.path())?;
        } else {
            fs::remove_file(entry.path())?;
        }
    }
    Ok(())
}

/// Opens the state, given the index up to which a checkpoint guarantees that it is complete.
pub(crate) type OpenStorage =
    Box<dyn FnOnce(Option<LogIndex>) -> Result<Box<dyn Storage>, StorageError> + Send>;

/// The pieces a shard is made of; tests bring their own.
pub(crate) struct Parts {
    /// The shard's directory, for FORMAT and CHECKPOINT.
    pub files: Arc<dyn LogFiles>,
    pub log_files: Arc<dyn LogFiles>,
    pub log_options: LogOptions,
    pub storage: OpenStorage,
    pub clock: Clock,
}

impl Parts {
    pub(crate) fn on_disk(config: &ShardConfig) -> Result<Parts, OpenError> {
        let io_error = |error: io::Error| OpenError::Io {
            shard: config.id,
            context: format!("cannot use {}", config.directory.display()),
            error: error.to_string(),
        };
        if let Some(host) = simulation::host() {
            return simulation::parts(&*host, config).map_err(io_error);
        }
        let open = |path: PathBuf| match config.storage {
            StorageKind::Temporary => DiskFiles::temporary(path),
            StorageKind::Disk | StorageKind::Memory => DiskFiles::open(path),
        };
        let files = Arc::new(open(config.directory.clone()).map_err(io_error)?);
        let log_files = open(config.directory.join("log")).map_err(io_error)?;
        let state = config.directory.join("state");
        let state_files = files.clone();
        let (kind, cache_bytes) = (config.storage, config.cache_bytes);
        let open_tables_max = config.open_tables_max;
        let storage = move |complete: Option<LogIndex>| -> Result<Box<dyn Storage>, StorageError> {
            if kind == StorageKind::Memory {
                return Ok(Box::new(MemoryStorage::default()));
            }
            // Without a checkpoint the state has no guarantees, and may be only partly created.
            if complete.is_none_or(|index| index.0 == 0) {
                empty_dir(&state)
                    .map_err(|error| StorageError::io("emptying the state", &error))?;
            }
            let expect = match complete {
                Some(LogIndex(1..)) => Expect::Whole,
                Some(_) | None => Expect::Anything,
            };
            if expect == Expect::Whole {
                check_versions(&*state_files, &state)?;
            }
            let options = DiskOptions { cache_bytes, open_tables_max, expect };
            Ok(Box::new(DiskStorage::open(&state, options)?))
        };
        Ok(Parts {
            files,
            log_files: Arc::new(log_files),
            log_options: LogOptions::default(),
            storage: Box::new(storage),
            clock: Clock::default(),
        })
    }
}

/// A shard's durable parts, after recovery.
pub(crate) struct Recovered {
    pub files: Arc<dyn LogFiles>,
    pub log: Arc<dyn ShardLog>,
    pub storage: Box<dyn Storage>,
    pub counters: Counters,
    /// See `Checkpoint`.
    pub linked: LogIndex,
    pub end: End,
    pub suffix: Suffix,
    pub commit_file: CommitFile,
    /// The start of the log. Its byte position is estimated from the size of the files.
    pub start: Place,
    /// Size of the log after the checkpoint.
    pub replayed_bytes: u64,
    pub dropping: Vec<StorageId>,
    pub report: OpenReport,
}

/// How far a log is and what of it is applied.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct End {
    /// The last entry that is not in a transaction whose commit record is missing.
    pub applied: LogIndex,
    /// The LSN at `applied`.
    pub applied_lsn: Lsn,
    /// The last entry that was replayed.
    pub replayed: Place,
    /// The transaction whose commit record is missing, if any.
    pub begun: Option<OpenChunks>,
}

/// The part of the log that is not known to be committed.
pub(crate) struct Suffix {
    /// The end of the log.
    pub end: Place,
    pub incarnations: Vec<Opening>,
}

/// Opens everything and replays the log from the checkpoint. A follower stops at the commit index.
/// A shard that opens as the leader has no quorum to ask, so its whole log counts.
pub(crate) fn recover(
    config: &ShardConfig,
    parts: Parts,
    role: ReplicaRole,
) -> Result<Recovered, OpenError> {
    let started = Instant::now();
    let shard = config.id;
    let io_error = |context: &str, error: io::Error| OpenError::Io {
        shard,
        context: context.to_owned(),
        error: error.to_string(),
    };
    let corrupt = |what: String| OpenError::Corrupt { shard, what };
    // FORMAT is written after the log's first files. So if it exists, a missing log was lost.
    let format = find_format(shard, &*parts.files)?;
    let is_new = format.is_none();
    let _ = empty_dir(&config.directory.join("spill"));
    let checkpoint = Checkpoint::read(&*parts.files)
        .map_err(|error| io_error("reading the checkpoint", error))?;
    let has_checkpoint = checkpoint.is_some();
    let checkpoint = match checkpoint {
        Some(Some(checkpoint)) => checkpoint,
        Some(None) => {
            return Err(corrupt(format!(
                "the checkpoint file in {} is damaged",
                parts.files.location()
            )));
        }
        None => Checkpoint::default(),
    };
    let log_options = LogOptions { create: is_new, ..parts.log_options };
    let (log, log_report) = SegmentedLog::open(parts.log_files.clone(), log_options)?;
    let log: Arc<dyn ShardLog> = Arc::new(log);
    if is_new {
        if has_checkpoint || log.last_index().0 > 0 {
            return Err(corrupt(format!("{FORMAT_FILE} is missing, but there is data")));
        }
        write_format(shard, &*parts.files).map_err(|error| io_error("writing FORMAT", error))?;
    }
    let storage_error = |error: StorageError| match error {
        StorageError::Corrupt(what) => OpenError::Corrupt { shard, what },
        StorageError::Io(error) | StorageError::Full(error) => {
            OpenError::Io { shard, context: "state".to_owned(), error }
        }
    };
    let (first, last) = (log.first_index(), log.last_index());
    if first.0 > checkpoint.index.0 + 1 {
        return Err(corrupt(format!(
            "the log begins at entry {first}, but the state is complete only up to {}",
            checkpoint.index
        )));
    }
    if last < checkpoint.index {
        return Err(corrupt(format!(
            "the state is at entry {}, but the log ends at {last}",
            checkpoint.index
        )));
    }
    // Only the state has the data that the checkpoint covers. Opening without it would silently
    // lose that data.
    let lost = |what: &str| {
        corrupt(format!(
            "{what}. Commits up to log entry {} are stored only in the state. Put back the \
             shard's directory as it was (is a volume not mounted?) or restore all of it from one \
             backup. \"cortexdb check\" can salvage damaged files",
            checkpoint.index
        ))
    };
    let complete = has_checkpoint.then_some(checkpoint.index);
    let storage = (parts.storage)(complete).map_err(|error| match error {
        StorageError::Corrupt(what) if checkpoint.index.0 > 0 => lost(&what),
        other => storage_error(other),
    })?;
    let applied = storage.snapshot().get(Keyspace::Meta, APPLIED_KEY).map_err(storage_error)?;
    let applied =
        applied.and_then(|bytes| bytes.first_chunk::<8>().map(|b| u64::from_be_bytes(*b)));
    if applied.is_some_and(|applied| applied > last.0) {
        return Err(corrupt(format!(
            "the state is at entry {}, but the log ends at {last}",
            applied.unwrap_or(0)
        )));
    }
    if applied.unwrap_or(0) < checkpoint.index.0 {
        let applied = applied.map_or("without any".to_owned(), |applied| format!("at {applied}"));
        return Err(lost(&format!("the state is older than its checkpoint, {applied}")));
    }
    let (commit_file, committed) = CommitFile::open(parts.files.clone())
        .map_err(|error| io_error("reading the commit index", error))?;
    let committed = match committed {
        Some(committed) if committed > last => {
            return Err(corrupt(format!(
                "entry {committed} is committed, but the log ends at {last}"
            )));
        }
        Some(committed) if role == ReplicaRole::Follower => {
            committed.max(LogIndex(applied.unwrap_or(0)))
        }
        Some(_) | None => last,
    };
    let Checkpoint { index: checkpoint_index, lsn, linked, .. } = checkpoint;
    let (end, counters) = replay(shard, &*log, &*storage, checkpoint, committed)?;
    let suffix = scan_suffix(&*log, end.replayed)?;
    let start_lsn = Lsn(suffix.end.lsn.0.saturating_sub(size_of_files(&*parts.log_files)));
    let start = Place { index: LogIndex(first.0 - 1), lsn: start_lsn };
    let dropping = dropping(&*storage.snapshot()).map_err(storage_error)?;
    if format.is_some_and(|format| format < FORMAT_VERSION) {
        // Recovery is complete. Later writes use the current format.
        write_format(shard, &*parts.files).map_err(|error| io_error("writing FORMAT", error))?;
    }
    let report = OpenReport {
        log: log_report,
        checkpoint: checkpoint_index,
        n_replayed: committed.0 - checkpoint_index.0,
        n_dropping: dropping.len(),
        seconds: started.elapsed().as_secs_f64(),
    };
    Ok(Recovered {
        files: parts.files,
        log,
        storage,
        counters,
        linked,
        end,
        replayed_bytes: suffix.end.lsn.0 - lsn.0,
        suffix,
        commit_file,
        start,
        dropping,
        report,
    })
}

/// Whether a shard was made in a directory.
pub(crate) fn exists(directory: &Path) -> bool {
    directory.join(FORMAT_FILE).exists()
}

/// The version in FORMAT, if that is there; an error if it cannot be read here, or is another
/// shard's.
pub(crate) fn find_format(shard: ShardId, files: &dyn LogFiles) -> Result<Option<u32>, OpenError> {
    let io_error = |error: io::Error| OpenError::Io {
        shard,
        context: format!("{FORMAT_FILE} in {}", files.location()),
        error: error.to_string(),
    };
    let path = || format!("{}/{FORMAT_FILE}", files.location());
    let Some(bytes) = read_file(files, FORMAT_FILE).map_err(io_error)? else { return Ok(None) };
    let text = String::from_utf8_lossy(&bytes);
    let field = |name: &str| {
        let mut fields = text.trim().split(", ");
        fields.find_map(|field| field.strip_prefix(name)).unwrap_or("unknown").trim().to_owned()
    };
    let found = field("format ");
    let version = found.parse().ok();
    let version = version.filter(|it| (FORMAT_VERSION_MIN..=FORMAT_VERSION).contains(it));
    let Some(version) = version else {
        return Err(OpenError::Version { path: path(), found });
    };
    let found = field("id ");
    if found != shard.to_string() {
        return Err(OpenError::Foreign { path: path(), found, expected: shard });
    }
    Ok(Some(version))
}

/// Replaces FORMAT: a crash leaves one or the other.
pub(crate) fn write_format(shard: ShardId, files: &dyn LogFiles) -> io::Result<()> {
    let text = format!("cortexdb shard, format {FORMAT_VERSION}, id {shard}\n");
    write_file(files, FORMAT_FILE, text.as_bytes())
}

/// Reads the entries after `replayed` without applying them.
fn scan_suffix(log: &dyn ShardLog, replayed: Place) -> Result<Suffix, LogError> {
    let mut suffix = Suffix { end: replayed, incarnations: Vec::new() };
    for entry in log.replay(LogIndex(replayed.index.0 + 1)..LogIndex(log.last_index().0 + 1)) {
        let entry = entry?;
        let lsn = Lsn(suffix.end.lsn.0 + entry.payload.len() as u64);
        suffix.end = Place { index: entry.index, lsn };
        suffix.incarnations.extend(incarnations::begun_by(&entry));
    }
    Ok(suffix)
}

/// Returns the total size of a directory's files, without those that cannot be read.
fn size_of_files(files: &dyn LogFiles) -> u64 {
    let names = files.list().unwrap_or_default();
    names.iter().filter_map(|name| files.open(name).and_then(|file| file.len()).ok()).sum()
}

/// Applies the entries after the checkpoint, up to `last`.
pub(crate) fn replay(
    shard: ShardId,
    log: &dyn ShardLog,
    storage: &dyn Storage,
    checkpoint: Checkpoint,
    last: LogIndex,
) -> Result<(End, Counters), OpenError> {
    let Checkpoint { index: mut applied, lsn, mut counters, .. } = checkpoint;
    let (mut applied_lsn, mut lsn) = (lsn, lsn);
    let storage_error = |error: StorageError| match error {
        StorageError::Corrupt(what) => OpenError::Corrupt { shard, what },
        StorageError::Io(error) | StorageError::Full(error) => {
            OpenError::Io { shard, context: "replay".to_owned(), error }
        }
    };
    let mut applier = Applier::new(storage, log, None, None);
    let mut expected = LogIndex(applied.0 + 1);
    for entry in log.replay(expected..LogIndex(last.0 + 1)) {
        let entry = entry?;
        if entry.index != expected {
            let what = format!("the log has entry {} where {expected} belongs", entry.index);
            return Err(OpenError::Corrupt { shard, what });
        }
        expected.0 += 1;
        lsn.0 += entry.payload.len() as u64;
        let decoded = Entry::decode(&entry.payload).map_err(|error| match error {
            EntryError::Version(found) => OpenError::Version {
                path: format!("log entry {}", entry.index),
                found: found.to_string(),
            },
            EntryError::Malformed(_) => {
                OpenError::Corrupt { shard, what: format!("log entry {}: {error}", entry.index) }
            }
        })?;
        if let Entry::Dropped { storage: dropped } = &decoded {
            applier.delete_storage(*dropped).map_err(storage_error)?;
        }
        applier.apply(entry.index, decoded).map_err(storage_error)?;
        if applier.begun().is_none() {
            (applied, applied_lsn) = (entry.index, lsn);
        }
    }
    if expected.0 != last.0 + 1 {
        let what = format!("the log ends before entry {expected}");
        return Err(OpenError::Corrupt { shard, what });
    }
    let begun = applier.begun();
    if last.0 > 0 {
        let changes = applier.finish(applied).map_err(storage_error)?;
        changes.iter().for_each(|change| counters.change(change));
    }
    Ok((End { applied, applied_lsn, replayed: Place { index: last, lsn }, begun }, counters))
}

//! Creates a replica by copying a leader's entire state into a new directory.
//!
//! The directory is built beside its final path and renamed when it is complete, so an interrupted
//! copy leaves nothing that opens. Data that only the replaced replica has is saved first. A backup
//! is such a copy stored in a file, and `restore_shard` creates a shard from it.

use std::{
    fmt::Display,
    fs,
    io::{self, BufWriter, Write},
    path::{Path, PathBuf},
    sync::Arc,
    thread,
    time::{Duration, Instant},
};

use bytes::Bytes;
use cortex_shard_api::{
    LogIndex, ShardError, ShardId,
    client::ShardClient,
    ids::NodeId,
    replica::{CopyStart, PageRequest},
};
use tokio::sync::{Semaphore, mpsc};

use crate::{
    checkpoint::Checkpoint,
    incarnations,
    log::{DirLock, DiskFiles, LogFiles, LogOptions, LogPoint, SegmentedLog, ShardLog, carry_vote},
    recovery::{Parts, ShardConfig, write_format},
    replica::{diverged::last_shared, log_part},
    shard::Shard,
    simulation,
    storage::{Keyspace, Op, Storage, StorageError},
};

/// How long readers may take to release a replica that is being replaced.
const RELEASE_WAIT: Duration = Duration::from_secs(30);
const RELEASE_POLL: Duration = Duration::from_millis(5);

/// Pages that are read ahead of those being stored.
const PAGES_AHEAD: usize = 2;

/// First bytes of a file with entries that only this replica had.
const LOST_MAGIC: &[u8; 8] = b"CXLOST01";

/// The input of the state's builder: the entries of each keyspace in turn, each followed by an end
/// marker.
enum Piece {
    Page(Entries),
    End,
}

/// Keys with their values, in order.
type Entries = Vec<(Bytes, Bytes)>;

/// The number of parts of a state. Parts are numbered from 1.
pub const PARTS: u8 = Keyspace::ALL.len() as u8;

/// Returns the next page of a part of the state (numbered from 1), or `None` at the end of the
/// part.
pub type NextPage<'a> = dyn FnMut(u8) -> io::Result<Option<Entries>> + 'a;

fn beside(directory: &Path, suffix: &str) -> PathBuf {
    let mut name = directory.as_os_str().to_owned();
    name.push(suffix);
    PathBuf::from(name)
}

/// Copies the leader's current state into a follower's directory beside the final path.
/// `put_in_place` renames it.
pub async fn copy_shard(
    config: &ShardConfig,
    node: NodeId,
    leader: &dyn ShardClient,
) -> Result<(), ShardError> {
    let directory = beside(&config.directory, ".new");
    remove(&directory).map_err(|error| failed(config.id, &error))?;
    let new = ShardConfig { directory, ..config.clone() };
    let parts = Parts::on_disk(&new).map_err(|error| failed(config.id, &error))?;
    transfer(config.id, parts, node, leader).await
}

fn failed(shard: ShardId, error: &dyn Display) -> ShardError {
    ShardError::Io { shard, context: "copying a replica".to_owned(), error: error.to_string() }
}

/// Awaits a request of a copy, and fails once the leader stops answering status requests. A voter
/// does not vote during its copy, so a frozen leader could not be replaced until the copy fails.
async fn unless_silent<T>(
    shard: ShardId,
    leader: &dyn ShardClient,
    request: impl Future<Output = Result<T, ShardError>>,
) -> Result<T, ShardError> {
    const PROBE_PAUSE: Duration = Duration::from_millis(500);
    const SILENCE_MAX: Duration = Duration::from_secs(2);
    let silence = async {
        loop {
            tokio::time::sleep(PROBE_PAUSE).await;
            if tokio::time::timeout(SILENCE_MAX, leader.replica_status()).await.is_err() {
                return;
            }
        }
    };
    tokio::select! {
        biased;
        answer = request => answer,
        () = silence => {
            let reason = "the leader stopped answering during a copy".to_owned();
            Err(ShardError::Unavailable { shard, reason })
        }
    }
}

/// Copies a leader's state into empty parts.
pub(crate) async fn transfer(
    shard: ShardId,
    parts: Parts,
    node: NodeId,
    leader: &dyn ShardClient,
) -> Result<(), ShardError> {
    let start = unless_silent(shard, leader, leader.begin_copy(node)).await?;
    tracing::info!(%shard, entry = %start.place.index, "started copying a replica");
    // A simulation has no thread that could wait for pages, so it reads all of them first.
    let is_simulated = simulation::host().is_some();
    let ahead = if is_simulated { Semaphore::MAX_PERMITS } else { PAGES_AHEAD };
    let (pieces, mut queue) = mpsc::channel(ahead);
    let copy = start.copy;
    let store = move || {
        let mut next = || if is_simulated { queue.try_recv().ok() } else { queue.blocking_recv() };
        let mut next_page = |_: u8| match next() {
            Some(Piece::Page(entries)) => Ok(Some(entries)),
            Some(Piece::End) => Ok(None),
            None => Err(io::Error::other("the leader's state is incomplete")),
        };
        build(shard, parts, &start, &mut next_page)
    };
    let reading = async move {
        let mut has_log = false;
        for part in 1..=log_part::PART {
            let mut next = (part != log_part::PART || has_log).then(Bytes::new);
            while let Some(start) = next {
                let request = PageRequest { copy, part, start };
                let page = unless_silent(shard, leader, leader.read_page(request)).await?;
                next = page.next;
                has_log |= part == Keyspace::Meta as u8
                    && page.entries.iter().any(|(key, _)| log_part::is_needed_by(key));
                // A receiver that has stopped reports its own error.
                if pieces.send(Piece::Page(page.entries)).await.is_err() {
                    return Ok(());
                }
            }
            let _ = pieces.send(Piece::End).await;
        }
        Ok::<_, ShardError>(())
    };
    let (read, built) = if is_simulated {
        (reading.await, Ok(store()))
    } else {
        let building = tokio::task::spawn_blocking(store);
        (reading.await, building.await)
    };
    let built = built.map_err(|error| failed(shard, &error))?;
    read?;
    built.map_err(|error| failed(shard, &error))
}

/// Creates a shard in an empty directory from pages that were read earlier, as of `start`. An
/// interrupted restore does not open.
///
/// The result is a different shard from the original: it discards the record of earlier leader
/// incarnations. So log positions of the original's followers are invalid in its log.
pub fn restore_shard(
    config: &ShardConfig,
    start: &CopyStart,
    next_page: &mut NextPage,
) -> io::Result<()> {
    let parts = Parts::on_disk(config).map_err(io::Error::other)?;
    let mut next_page = |part| {
        let mut page = next_page(part)?;
        if part == Keyspace::Meta as u8
            && let Some(entries) = &mut page
        {
            entries.retain(|(key, _)| {
                !key.starts_with(incarnations::PREFIX) && !log_part::is_needed_by(key)
            });
        }
        Ok(page)
    };
    build(config.id, parts, start, &mut next_page)
}

/// Shuts a shard down and waits until all references to it are dropped. Until then it may write to
/// files by name, even if another shard now owns those paths.
pub async fn release_shard(shard: Arc<Shard>) -> Result<(), ShardError> {
    let (id, core) = (shard.core.id, Arc::downgrade(&shard.core));
    shard.shutdown().await?;
    drop(shard);
    let begun = Instant::now();
    while core.strong_count() > 0 {
        if begun.elapsed() > RELEASE_WAIT {
            let reason = "the replica to be replaced is still in use".to_owned();
            return Err(ShardError::Unavailable { shard: id, reason });
        }
        tokio::time::sleep(RELEASE_POLL).await;
    }
    Ok(())
}

/// Replaces a replica whose log has diverged from the leader's, or whose position the leader has
/// purged. Returns the location of the entries that only this replica had, if any. `let_go` is
/// called once the copy is complete; from then on no other reference to the shard may be held.
pub async fn replace_shard(
    shard: Arc<Shard>,
    config: &ShardConfig,
    node: NodeId,
    leader: &dyn ShardClient,
    let_go: impl FnOnce(),
) -> Result<Option<PathBuf>, ShardError> {
    let theirs = leader.replica_status().await?;
    let last = shard.core.log.last_index();
    let common = last_shared(&shard.core, &theirs)?;
    if theirs.electors.is_some() && theirs.progress.applied.index < common {
        // The copy would lack entries that this replica has acknowledged, and it could then vote
        // for a log without them.
        let reason = "its leader has not yet applied the entries of earlier terms".to_owned();
        return Err(ShardError::Unavailable { shard: config.id, reason });
    }
    // It goes on serving readers meanwhile.
    copy_shard(config, node, leader).await?;
    let failed = |error: io::Error| failed(config.id, &error);
    let lost = beside(&config.directory, &format!(".lost-{}-{last}", common.0 + 1));
    let is_lost = common < last;
    let has_all = shard.core.log.first_index().0 <= common.0 + 1;
    if is_lost && has_all {
        write_lost(&lost, &*shard.core.log, common, last).map_err(failed)?;
    }
    let_go();
    release_shard(shard).await?;
    if is_lost && !has_all {
        // The log does not reach back that far, so the whole state is kept.
        drop(carry_promises(&config.directory).map_err(failed)?);
        fs::rename(&config.directory, &lost).map_err(failed)?;
    }
    put_in_place(&config.directory).map_err(failed)?;
    Ok(is_lost.then_some(lost))
}

/// Renames a complete directory to its final path, even if an earlier process left it behind.
pub fn put_in_place(directory: &Path) -> io::Result<()> {
    let (new, old) = (beside(directory, ".new"), beside(directory, ".old"));
    if Shard::exists(&new) {
        if directory.try_exists()? {
            let _lock = carry_promises(directory)?;
            remove(&old)?;
            fs::rename(directory, &old)?;
        }
        fs::rename(&new, directory)?;
        if let Some(parent) = directory.parent() {
            fs::File::open(parent)?.sync_all()?;
        }
    }
    remove(&new)?;
    remove(&old)
}

/// Carries the old replica's vote over to the copy, so that it does not vote twice in a term. The
/// returned lock keeps the old replica from being opened.
fn carry_promises(directory: &Path) -> io::Result<Box<dyn DirLock>> {
    let log = DiskFiles::open(directory.join("log"))?;
    // A process that has it open would continue writing to that path.
    let lock = log.lock()?;
    let copied = DiskFiles::open(beside(directory, ".new").join("log"))?;
    carry_vote(&log, &copied).map_err(io::Error::other)?;
    Ok(lock)
}

fn remove(directory: &Path) -> io::Result<()> {
    match fs::remove_dir_all(directory) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => Err(error),
        _ => Ok(()),
    }
}

/// Stores the incoming pieces. If they end early, the directory does not open.
fn build(
    shard: ShardId,
    parts: Parts,
    start: &CopyStart,
    next_page: &mut NextPage,
) -> io::Result<()> {
    let storage = (parts.storage)(None).map_err(io_error)?;
    let has_log = store_pages(&*storage, next_page)?;
    Checkpoint::of_copy(start).write(&*parts.files, &storage.versions()?)?;
    drop(storage);
    let options = LogOptions { create: true, ..parts.log_options };
    let (log, _) = SegmentedLog::open(parts.log_files, options).map_err(io::Error::other)?;
    let point = LogPoint { index: start.place.index, term: start.term };
    match has_log {
        true => log_part::store(&log, point, next_page)?,
        false => log.reset_to(point).map_err(io::Error::other)?,
    }
    drop(log);
    // Written last: its presence proves that everything else exists.
    write_format(shard, &*parts.files)
}

pub(crate) fn io_error(error: StorageError) -> io::Error {
    match error {
        StorageError::Full(what) => io::Error::new(io::ErrorKind::StorageFull, what),
        error => io::Error::other(error.to_string()),
    }
}

/// Stores the keyspaces durably. Returns true if a replica with this state needs a `log_part`.
pub(crate) fn store_pages(storage: &dyn Storage, next_page: &mut NextPage) -> io::Result<bool> {
    let mut has_log = false;
    for keyspace in Keyspace::ALL {
        let mut wrong = None;
        let pages = std::iter::from_fn(|| {
            next_page(keyspace as u8).unwrap_or_else(|error| {
                wrong = Some(error);
                None
            })
        });
        let op = |(key, value): (Bytes, Bytes)| {
            has_log |= keyspace == Keyspace::Meta && log_part::is_needed_by(&key);
            Ok(Op { keyspace, key, value: Some(value) })
        };
        let mut ops = pages.flatten().map(op).peekable();
        if ops.peek().is_some() {
            storage.ingest(keyspace, &mut ops).map_err(io_error)?;
        }
        drop(ops);
        if let Some(error) = wrong {
            return Err(error);
        }
    }
    flush(storage).map_err(io_error)?;
    Ok(has_log)
}

pub(crate) fn flush(storage: &dyn Storage) -> Result<(), StorageError> {
    let token = storage.begin_flush()?;
    while !storage.is_flushed(&token) {
        storage.check()?;
        thread::sleep(Duration::from_millis(2));
    }
    Ok(())
}

/// Saves the entries after `common`.
fn write_lost(path: &Path, log: &dyn ShardLog, common: LogIndex, last: LogIndex) -> io::Result<()> {
    let mut file = BufWriter::new(fs::File::create(path)?);
    file.write_all(LOST_MAGIC)?;
    for entry in log.replay(LogIndex(common.0 + 1)..LogIndex(last.0 + 1)) {
        let entry = entry.map_err(io::Error::other)?;
        file.write_all(&entry.index.0.to_be_bytes())?;
        file.write_all(&entry.term.0.to_be_bytes())?;
        file.write_all(&(entry.payload.len() as u32).to_be_bytes())?;
        file.write_all(&entry.payload)?;
    }
    file.into_inner().map_err(io::IntoInnerError::into_error)?.sync_all()
}

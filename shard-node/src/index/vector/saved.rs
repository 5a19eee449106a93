//! Snapshot files of vector indexes, which avoid a full rebuild at startup. Format:
//! docs/format/vector-snapshot.md.
//!
//! A file may be of any age, or missing: the rows determine what must be indexed since. An
//! unreadable file is reported, and the index is rebuilt.

use std::{
    collections::HashSet,
    fs::{self, File},
    io::{self, BufReader, BufWriter, Read, Write},
    path::{Path, PathBuf},
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
    time::{Duration, Instant, UNIX_EPOCH},
};

use bytes::{Buf, Bytes};
use cortex_shard_api::{LogIndex, ShardId, StorageId, TableDescriptor, version};
use cortex_vector_index::ivf::{Cache, Store};
use serde::{Deserialize, Serialize};
use xxhash_rust::xxh3::xxh3_64;

use super::{
    contents::{is_numbered_here, name_of},
    engine::Engine,
    index::{Built, Index, IndexId},
    rows::Refill,
};
use crate::{core::Core, storage::SegmentCache, txn::snapshot::ReadView};

const MAGIC: &[u8; 8] = b"CXVECSNP";
const VERSION: u32 = 1;
/// The magic number, the version, and the length of the header.
const START_BYTES: u64 = 16;

const EXTENSION: &str = "vectors";
const SEGMENT_EXTENSION: &str = "segment";

/// A running shard saves an index after this many changes and this share of its rows. That limits
/// the relinking after a crash. Tests save earlier.
const CHANGES_MIN: u64 = if cfg!(test) { 50 } else { 1_000 };
const CHANGES_SHARE: u64 = 8;

/// Minimum interval between saves, because an index is written whole.
const INTERVAL: Duration = if cfg!(test) { Duration::ZERO } else { Duration::from_secs(60) };

/// The interval during a build or a load, which change the index all the time.
const LINKING_INTERVAL: Duration = Duration::from_secs(300);

/// A graph with its numbering and `Built::n_unsettled`.
type Opened = (Engine, Refill, u64);

/// The file header.
#[derive(Serialize, Deserialize)]
struct Header {
    shard: ShardId,
    /// The state that it was saved at.
    applied: LogIndex,
    table: TableDescriptor,
    /// Position of the index in the table.
    position: usize,
    numbering_bytes: u64,
    /// `Built::n_unsettled`
    rows_unsettled: u64,
}

/// Why a file is not used.
#[derive(Debug, thiserror::Error)]
enum Unusable {
    #[error(transparent)]
    Io(#[from] io::Error),
    #[error("{0}")]
    Damaged(&'static str),
    #[error("invalid row numbering: {0}")]
    Numbering(#[from] super::rows::NumberingError),
    #[error(transparent)]
    Graph(#[from] cortex_vector_index::Error),
}

fn path_of(directory: &Path, id: IndexId) -> PathBuf {
    directory.join(format!("{}-{}.{EXTENSION}", id.table.0, id.index.0))
}

/// Parses the index ID from a file's name.
fn id_of(path: &Path) -> Option<IndexId> {
    let (name, _) = path.file_name()?.to_str()?.split_once('.')?;
    let (table, index) = name.split_once('-')?;
    Some(IndexId { table: StorageId(table.parse().ok()?), index: StorageId(index.parse().ok()?) })
}

/// The segment files of an IVF index.
pub(super) struct Segments(PathBuf);

impl Segments {
    pub(super) fn new(core: &Core, index: &Index) -> Arc<Segments> {
        Arc::new(Segments(path_of(core.vectors.directory(), index.id)))
    }
}

impl Store for Segments {
    /// Uses the time, so that a snapshot never names a segment of another process.
    fn new_segment(&self) -> u64 {
        static NEXT: AtomicU64 = AtomicU64::new(0);
        NEXT.fetch_max(
            UNIX_EPOCH.elapsed().map_or(0, |it| it.as_nanos() as u64),
            Ordering::Relaxed,
        );
        NEXT.fetch_add(1, Ordering::Relaxed)
    }

    fn path(&self, segment: u64) -> PathBuf {
        self.0.with_extension(format!("{segment:x}.{SEGMENT_EXTENSION}"))
    }

    fn new_cache(&self) -> Box<dyn Cache> {
        Box::new(SegmentCache::new())
    }
}

/// Deletes the segments that the index's snapshot does not name. No replacement may be in progress.
fn remove_unused(core: &Core, index: &Index, saved: Option<&Engine>) {
    let store = Segments::new(core, index);
    let used = saved.and_then(Engine::lists).map(|it| it.ivf.segments());
    remove_files(index.shard, core.vectors.directory(), |path| {
        id_of(path) == Some(index.id)
            && path.extension().is_some_and(|it| it == SEGMENT_EXTENSION)
            && used.iter().flatten().all(|it| store.path(*it) != path)
    });
}

fn files(directory: &Path) -> io::Result<Vec<PathBuf>> {
    match fs::read_dir(directory) {
        Ok(entries) => entries.map(|entry| Ok(entry?.path())).collect(),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(Vec::new()),
        Err(error) => Err(error),
    }
}

impl Index {
    /// Returns the rows that were appended, or else linked, since the last save.
    pub(super) fn n_unsaved(&self) -> u64 {
        let saved = self.progress.rows_saved.load(Ordering::Relaxed);
        let linked = self.progress.rows_linked.load(Ordering::Relaxed).saturating_sub(saved);
        linked.max(self.unsaved.load(Ordering::Relaxed))
    }

    /// Whether so much has changed that the file is worth writing.
    pub(super) fn is_save_due(&self, built: &Built) -> bool {
        let (unsaved, saved_at) = (self.n_unsaved(), *self.saved_at.lock());
        let n_rows = built.contents.rows.counts().open as u64;
        let is_recent = match built.contents.engine.has_work() {
            false => saved_at.is_some_and(|at| at.elapsed() < INTERVAL),
            true => saved_at.unwrap_or(built.begun).elapsed() < LINKING_INTERVAL,
        };
        !is_recent && unsaved >= CHANGES_MIN.max(n_rows / CHANGES_SHARE)
    }
}

/// Replaces the index's file. A failure is only logged, because no result depends on the file. No
/// other thread changes the index meanwhile.
pub(super) fn save(core: &Core, index: &Index, built: &Built) {
    let (directory, table) = (core.vectors.directory(), index.table.load_full());
    *index.saved_at.lock() = Some(Instant::now());
    index.unsaved.store(0, Ordering::Relaxed);
    index
        .progress
        .rows_saved
        .store(index.progress.rows_linked.load(Ordering::Relaxed), Ordering::Relaxed);
    if let Err(error) = write(core, index, &table, built) {
        tracing::warn!(
            shard = %index.shard,
            table = table.qualified_name(),
            index = %index.id.index,
            %error,
            "could not save a vector index; the next start must index more rows again"
        );
    }
    // The index may have been dropped, and its files deleted, before this file was written.
    if index.is_gone() {
        remove(index.shard, directory, |id| *id == index.id);
    }
}

/// Serializes the numbering with identifiers that survive a restart.
fn numbering(
    core: &Core,
    index: &Index,
    table: &TableDescriptor,
    built: &Built,
) -> Result<Vec<u8>, Unusable> {
    let rows = &built.contents.rows;
    if is_numbered_here(table) {
        return Ok(rows.numbering());
    }
    let view = ReadView::of_state(core.published.load_full());
    let unseen = index.delta.unseen(view.applied(), usize::MAX);
    let unseen = unseen.ok_or(Unusable::Damaged("too many rows have changed"))?;
    // The graph has outdated vectors for these rows.
    let unseen: HashSet<Bytes> = unseen.into_iter().collect();
    Ok(rows.numbering_by(|key, _| {
        let stored = view.committed_row(&key).ok().flatten();
        stored.filter(|_| !unseen.contains(&key)).map(|stored| name_of(table, &stored))
    }))
}

fn write(
    core: &Core,
    index: &Index,
    table: &TableDescriptor,
    built: &Built,
) -> Result<(), Unusable> {
    let position = table.indexes.iter().position(|it| it.storage == index.id.index);
    let numbering = numbering(core, index, table, built)?;
    let header = Header {
        shard: index.shard,
        applied: built.since,
        table: table.clone(),
        position: position.ok_or(Unusable::Damaged("the table no longer has the index"))?,
        numbering_bytes: numbering.len() as u64,
        rows_unsettled: built.n_unsettled.load(Ordering::Relaxed),
    };
    let header = postcard::to_vec(&header)
        .map_err(|_| Unusable::Damaged("could not serialize the table"))?;
    let directory = core.vectors.directory();
    fs::create_dir_all(directory)?;
    let path = path_of(directory, index.id);
    let temporary = path.with_extension("new");
    let mut file = BufWriter::new(File::create(&temporary)?);
    file.write_all(MAGIC)?;
    file.write_all(&VERSION.to_le_bytes())?;
    file.write_all(&(header.len() as u32).to_le_bytes())?;
    file.write_all(&header)?;
    file.write_all(&xxh3_64(&header).to_le_bytes())?;
    file.write_all(&numbering)?;
    built.contents.engine.snapshot(built.since.0, &mut file)?;
    file.into_inner().map_err(io::IntoInnerError::into_error)?.sync_data()?;
    fs::rename(&temporary, &path)?;
    File::open(directory)?.sync_all()?;
    remove_unused(core, index, Some(&built.contents.engine));
    Ok(())
}

/// Returns the size of the index's file, which is close to the memory of the loaded index.
pub(super) fn size(core: &Core, index: &Index) -> Option<usize> {
    let file = fs::metadata(path_of(core.vectors.directory(), index.id)).ok()?;
    usize::try_from(file.len()).ok()
}

/// Loads the graph and its numbering from the index's file. Returns `None` if there is no usable
/// file.
pub(super) fn open(core: &Core, index: &Index) -> Option<Opened> {
    let path = path_of(core.vectors.directory(), index.id);
    let opened = read(core, index, &path);
    remove_unused(core, index, opened.as_ref().ok().map(|it| &it.0));
    match opened {
        Ok(opened) => Some(opened),
        Err(Unusable::Io(error)) if error.kind() == io::ErrorKind::NotFound => None,
        Err(error) => {
            let table = index.table.load();
            tracing::warn!(
                shard = %index.shard,
                table = table.qualified_name(),
                file = %path.display(),
                %error,
                "could not load a vector index snapshot; rebuilding the index from its rows"
            );
            None
        }
    }
}

fn read(core: &Core, index: &Index, path: &Path) -> Result<Opened, Unusable> {
    let mut file = BufReader::new(File::open(path)?);
    let header = read_header(&mut file)?;
    if header.shard != index.shard || header.table.storage != index.id.table {
        return Err(Unusable::Damaged("the file belongs to another index"));
    }
    if header.applied > core.published.load().applied {
        return Err(Unusable::Damaged("the file is newer than the shard's state"));
    }
    let numbering = Bytes::from(read_part(&mut file, header.numbering_bytes)?);
    let numbers = Refill::open(&index.table.load_full(), &numbering)?;
    drop(numbering);
    Ok((Engine::open(core, index, &mut file)?, numbers, header.rows_unsettled))
}

/// Reads `len` bytes, without trusting the length before the bytes have been read.
fn read_part(file: &mut impl Read, len: u64) -> Result<Vec<u8>, Unusable> {
    let mut part = Vec::new();
    file.take(len).read_to_end(&mut part)?;
    if part.len() as u64 == len { Ok(part) } else { Err(Unusable::Damaged("truncated file")) }
}

fn read_header(file: &mut impl Read) -> Result<Header, Unusable> {
    let mut start = Bytes::from(read_part(file, START_BYTES)?);
    if !start.starts_with(MAGIC) {
        return Err(Unusable::Damaged("invalid magic number"));
    }
    start.advance(MAGIC.len());
    if start.get_u32_le() != VERSION {
        return Err(Unusable::Damaged("unsupported format version"));
    }
    let header = read_part(file, u64::from(start.get_u32_le()))?;
    if read_part(file, 8)? != xxh3_64(&header).to_le_bytes() {
        return Err(Unusable::Damaged("header checksum mismatch"));
    }
    // The descriptor has the fields of its writer's protocol version, which the file does not name.
    let decode = |protocol| match version::in_version(protocol, || {
        postcard::take_from_bytes::<Header>(&header)
    }) {
        Ok((header, [])) => Some(header)
            .filter(|it| it.table.indexes.get(it.position).is_some_and(|it| it.vector().is_some())),
        _ => None,
    };
    (version::VERSION_MIN..=version::VERSION)
        .rev()
        .find_map(decode)
        .ok_or(Unusable::Damaged("malformed header"))
}

/// Returns the table and position of each index that has a file. Unreadable files are handled when
/// the index is requested.
pub(super) fn indexes(shard: ShardId, directory: &Path) -> Vec<(Arc<TableDescriptor>, usize)> {
    let read = |path: PathBuf| {
        path.extension().filter(|it| *it == EXTENSION).and(id_of(&path))?;
        let mut file = BufReader::new(File::open(path).ok()?);
        let header = read_header(&mut file).ok().filter(|header| header.shard == shard)?;
        Some((Arc::new(header.table), header.position))
    };
    files(directory).unwrap_or_default().into_iter().filter_map(read).collect()
}

/// Deletes files of indexes that are gone.
pub(super) fn remove(shard: ShardId, directory: &Path, is_gone: impl Fn(&IndexId) -> bool) {
    remove_files(shard, directory, |path| id_of(path).is_some_and(|id| is_gone(&id)));
}

fn remove_files(shard: ShardId, directory: &Path, is_gone: impl Fn(&Path) -> bool) {
    let removed = files(directory).and_then(|files| {
        // A segment that was never saved deletes its own file.
        let errors =
            files.iter().filter(|it| is_gone(it)).filter_map(|it| fs::remove_file(it).err());
        errors.into_iter().find(|it| it.kind() != io::ErrorKind::NotFound).map_or(Ok(()), Err)
    });
    if let Err(error) = removed {
        tracing::warn!(
            %shard,
            directory = %directory.display(),
            %error,
            "could not delete the unused files of vector indexes"
        );
    }
}

//! Saves the column cache to files at shutdown, so that the first scan after a restart need not
//! read rows.
//!
//! A file reflects the state at shutdown. It is deleted when the shard opens, so an older file is
//! never read. A damaged file is treated as missing, which only costs time. Format:
//! docs/format/columns.md.

use std::{
    fs::{self, File},
    io::{self, BufReader, BufWriter, Read, Write},
    path::{Path, PathBuf},
    sync::Arc,
};

use arrow::{
    ipc::{reader::StreamReader, writer::StreamWriter},
    record_batch::RecordBatch,
};
use cortex_shard_api::{LogIndex, ShardId, StorageId};
use serde::{Deserialize, Serialize};
use xxhash_rust::xxh3::xxh3_64;

use super::{
    copy::{ColumnCopy, Shape},
    segment::Segment,
};

const MAGIC: &[u8; 8] = b"CXCOLUMN";
const VERSION: u32 = 1;
const EXTENSION: &str = "columns";

/// A longer part indicates a damaged file.
const PART_BYTES_MAX: u64 = 1 << 30;

/// The file header, which precedes the segments.
#[derive(Serialize, Deserialize)]
struct Header {
    version: u32,
    shard: ShardId,
    storage: StorageId,
    /// The state that it was saved at.
    applied: LogIndex,
    shape: Shape,
    /// `Segment::columns`
    columns: Vec<usize>,
}

/// The columns of a table as they were when the shard was stopped.
pub(super) struct Saved {
    pub shape: Shape,
    pub columns: Arc<[usize]>,
    applied: LogIndex,
    file: BufReader<File>,
}

impl Saved {
    /// Returns the saved segments in order, up to the first damaged segment.
    pub fn segments(self) -> impl Iterator<Item = Segment> {
        let Saved { columns, applied, mut file, .. } = self;
        std::iter::from_fn(move || {
            let part = read_part(&mut file).ok()??;
            let batch = StreamReader::try_new(&part[..], None).ok()?.next()?.ok()?;
            // Two more: keys and versions.
            let is_whole = batch.num_columns() == columns.len() + 2 && batch.num_rows() > 0;
            is_whole.then(|| Segment::new(columns.clone(), batch, applied))
        })
    }
}

/// Writes a table's columns: all segments up to the first that lacks changes.
pub(super) fn save(
    directory: &Path,
    shard: ShardId,
    copy: &ColumnCopy,
    applied: LogIndex,
) -> io::Result<()> {
    let Some((shape, segments)) = copy.up_to_date(applied) else { return Ok(()) };
    let Some(columns) = segments.first().map(|segment| segment.columns().to_vec()) else {
        return Ok(());
    };
    let same = segments.iter().take_while(|segment| segment.columns()[..] == columns[..]);
    let batches: Vec<RecordBatch> = same.map(|segment| segment.batch().clone()).collect();
    let header = Header { version: VERSION, shard, storage: copy.storage, applied, shape, columns };
    let header = postcard::to_vec(&header).map_err(io::Error::other)?;
    fs::create_dir_all(directory)?;
    let path = directory.join(format!("{}.{EXTENSION}", copy.storage.0));
    let mut file = BufWriter::new(File::create(path)?);
    file.write_all(MAGIC)?;
    write_part(&mut file, &header)?;
    for batch in batches {
        let mut part = Vec::with_capacity(batch.get_array_memory_size() + 4096);
        let mut writer =
            StreamWriter::try_new(&mut part, batch.schema_ref()).map_err(io::Error::other)?;
        writer.write(&batch).and_then(|()| writer.finish()).map_err(io::Error::other)?;
        drop(writer);
        write_part(&mut file, &part)?;
    }
    file.flush()
}

/// Opens the files of the last shutdown, and deletes them all.
pub(super) fn take(directory: &Path, shard: ShardId, applied: LogIndex) -> Vec<(StorageId, Saved)> {
    let paths = match fs::read_dir(directory) {
        Ok(entries) => entries.filter_map(|entry| Some(entry.ok()?.path())).collect(),
        Err(_) => Vec::new(),
    };
    let open = |path: PathBuf| {
        let opened = open(&path, shard, applied);
        // An open file stays readable after it is removed.
        if let Err(error) = fs::remove_file(&path) {
            tracing::warn!(
                %shard,
                file = %path.display(),
                %error,
                "could not delete a saved column cache file; ignoring it"
            );
            return None;
        }
        opened
    };
    paths.into_iter().filter_map(open).collect()
}

fn open(path: &Path, shard: ShardId, applied: LogIndex) -> Option<(StorageId, Saved)> {
    let mut file = BufReader::with_capacity(1 << 20, File::open(path).ok()?);
    let mut magic = [0; MAGIC.len()];
    file.read_exact(&mut magic).ok()?;
    if &magic != MAGIC {
        return None;
    }
    let header = read_part(&mut file).ok()??;
    let header: Header = postcard::from_bytes(&header).ok()?;
    let is_ours = header.version == VERSION && header.shard == shard && header.applied == applied;
    let Header { storage, shape, columns, applied, .. } = header;
    is_ours.then(|| (storage, Saved { shape, columns: columns.into(), applied, file }))
}

/// `[length u64][checksum u64][bytes]`
fn write_part(file: &mut impl Write, part: &[u8]) -> io::Result<()> {
    file.write_all(&(part.len() as u64).to_le_bytes())?;
    file.write_all(&xxh3_64(part).to_le_bytes())?;
    file.write_all(part)
}

/// Returns `None` at the end of the file and for a damaged part.
fn read_part(file: &mut impl Read) -> io::Result<Option<Vec<u8>>> {
    let (mut length, mut checksum) = ([0; 8], [0; 8]);
    file.read_exact(&mut length)?;
    file.read_exact(&mut checksum)?;
    let length = u64::from_le_bytes(length);
    if length > PART_BYTES_MAX {
        return Ok(None);
    }
    let mut part = Vec::new();
    file.take(length).read_to_end(&mut part)?;
    let is_whole = part.len() as u64 == length && xxh3_64(&part).to_le_bytes() == checksum;
    Ok(is_whole.then_some(part))
}

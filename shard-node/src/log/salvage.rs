//! Checks a log without changing it, and copies the readable part of a damaged log.

use std::{io, sync::Arc};

use bytes::Bytes;
use cortex_shard_api::ids::LogIndex;

use super::{
    DirLock, LogError, LogFile, LogFiles, LogId, LogOptions, LogPoint, Prefill, SegmentedLog,
    ShardLog,
    format::{
        BATCH_ALIGN, BatchHeader, BatchKind, FIRST_BATCH, Place, decode_entries,
        parse_segment_name, segment_name, u128_at,
    },
    metadata,
};

/// The offset of the log's ID in a segment.
const LOG_ID_OFFSET: usize = 16;

/// An unreadable part of this size is taken as zeros.
const SECTOR_BYTES: usize = 4 << 10;

/// Opens a log as a shard would, but discards all writes. Returns its purge point and last index.
pub(crate) fn check(files: Arc<dyn LogFiles>) -> Result<(LogIndex, LogIndex), LogError> {
    let options = LogOptions { create: false, prefill: Prefill::Off, ..LogOptions::default() };
    let (log, _) = SegmentedLog::open(Arc::new(Unchanged(files)), options)?;
    Ok((log.purge_point().index, log.last_index()))
}

/// Returns the purge point of a damaged log, if that is readable.
pub(crate) fn purged(files: &dyn LogFiles) -> Option<LogIndex> {
    Some(metadata::read(files).ok()??.purged.index)
}

/// Copies the entries after `start` into an empty log, up to the first unreadable entry. Returns
/// the last index that the damaged log is known to have had.
pub(crate) fn copy(
    from: &dyn LogFiles,
    start: LogIndex,
    to: &dyn ShardLog,
) -> Result<LogIndex, LogError> {
    let failed = |error| LogError::io(format!("read {}", from.location()), error);
    let meta = metadata::read(from).ok().flatten();
    let mut segments =
        Vec::from_iter(from.list().map_err(failed)?.iter().filter_map(|it| parse_segment_name(it)));
    segments.sort_unstable();
    let mut point =
        LogPoint { index: start, term: meta.as_ref().map(|it| it.purged.term).unwrap_or_default() };
    let (mut end, mut has_begun) = (start.0, false);
    for segment in segments {
        let bytes = read(&*from.open(&segment_name(segment)).map_err(failed)?).map_err(failed)?;
        let log_id =
            meta.as_ref().map(|it| it.log_id).or(u128_at(&bytes, LOG_ID_OFFSET).map(LogId));
        let mut at = FIRST_BATCH as usize;
        while let Some((rest, log_id)) = bytes.get(at..).zip(log_id) {
            let place = Place { log_id, segment, offset: at as u64 };
            let Some(header) =
                BatchHeader::decode(rest, place).filter(|it| it.kind != BatchKind::Mark)
            else {
                at += BATCH_ALIGN;
                continue;
            };
            at += header.total_bytes();
            end = (header.first_index.0 + u64::from(header.n_entries)).saturating_sub(1);
            // Every kind of batch replaces the entries from its first index on.
            to.truncate_from(header.first_index.max(LogIndex(start.0 + 1)))?;
            let body = header.body(rest, place).filter(|_| header.kind == BatchKind::Entries);
            let entries = body.and_then(|it| decode_entries(&header, Bytes::copy_from_slice(it)));
            for entry in entries.unwrap_or_default() {
                if entry.index <= start {
                    point.term = entry.term;
                } else if entry.index.0 == to.last_index().max(start).0 + 1 {
                    if !std::mem::replace(&mut has_begun, true) {
                        to.reset_to(point)?;
                    }
                    to.append(vec![entry])?;
                }
            }
        }
    }
    if !has_begun {
        to.reset_to(point)?;
    }
    meta.and_then(|it| it.vote()).map_or(Ok(()), |vote| to.set_vote(vote))?;
    Ok(LogIndex(end))
}

fn read(file: &dyn LogFile) -> io::Result<Vec<u8>> {
    let mut bytes = vec![0; file.len()? as usize];
    for (n, sector) in bytes.chunks_mut(SECTOR_BYTES).enumerate() {
        // The checksum of the batch reveals the missing bytes.
        let _ = file.read_at(sector, (n * SECTOR_BYTES) as u64);
    }
    Ok(bytes)
}

/// A directory or file that ignores changes.
struct Unchanged<T: ?Sized>(Arc<T>);

impl LogFiles for Unchanged<dyn LogFiles> {
    fn location(&self) -> String {
        self.0.location()
    }

    fn list(&self) -> io::Result<Vec<String>> {
        self.0.list()
    }

    /// Only the metadata is ever replaced, and any handle serves for discarded writes.
    fn create(&self, _name: &str) -> io::Result<Arc<dyn LogFile>> {
        self.open(metadata::META_FILE)
    }

    fn open(&self, name: &str) -> io::Result<Arc<dyn LogFile>> {
        Ok(Arc::new(Unchanged(self.0.open(name)?)))
    }

    fn rename(&self, _from: &str, _to: &str) -> io::Result<()> {
        Ok(())
    }

    fn remove(&self, _name: &str) -> io::Result<()> {
        Ok(())
    }

    fn sync_dir(&self) -> io::Result<()> {
        Ok(())
    }

    fn lock(&self) -> io::Result<Box<dyn DirLock>> {
        self.0.lock()
    }
}

impl LogFile for Unchanged<dyn LogFile> {
    fn len(&self) -> io::Result<u64> {
        self.0.len()
    }

    fn read_at(&self, buffer: &mut [u8], offset: u64) -> io::Result<usize> {
        self.0.read_at(buffer, offset)
    }

    fn write_at(&self, _bytes: &[u8], _offset: u64) -> io::Result<()> {
        Ok(())
    }

    fn sync_data(&self) -> io::Result<()> {
        Ok(())
    }
}

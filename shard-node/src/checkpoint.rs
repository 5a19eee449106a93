//! Checkpoints: the log index up to which the state is complete, and the row counts at that index.
//!
//! This module handles the files CHECKPOINT and VERSIONS, and writes small files durably.
//! `maintenance` decides when to take a checkpoint, and `recovery` uses it when the shard opens.

use std::{io, path::Path};

use bytes::{Buf, BufMut};
use cortex_shard_api::{
    LogIndex, StorageId, client::StorageStats, damage, ids::Lsn, replica::CopyStart,
};

use crate::{
    log::LogFiles,
    stats::Counters,
    storage::{StorageError, Versions},
};

const CHECKPOINT_FILE: &str = "CHECKPOINT";
/// Versions of the state's parts at a checkpoint. Written after the checkpoint, so it never exists
/// without one.
const VERSIONS_FILE: &str = "VERSIONS";

const MAGIC: &[u8; 8] = b"CXCKPT02";
/// Magic number of format 1, which has no LSNs or links.
const MAGIC_1: &[u8; 8] = b"CXCKPT01";

/// The counts and the index that a checkpoint guarantees.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Checkpoint {
    pub index: LogIndex,
    /// The LSN at the checkpoint's log index.
    pub lsn: Lsn,
    /// The newest link up to the checkpoint, or a later one; see `reference_copies`.
    pub linked: LogIndex,
    pub counters: Counters,
}

impl Checkpoint {
    pub(crate) fn of_copy(start: &CopyStart) -> Checkpoint {
        let mut counters = Counters::default();
        start.counts.iter().for_each(|(storage, stats)| counters.set(*storage, *stats));
        Checkpoint {
            index: start.place.index,
            lsn: start.place.lsn,
            linked: start.linked,
            counters,
        }
    }

    fn encode(&self) -> Vec<u8> {
        let mut bytes = MAGIC.to_vec();
        bytes.put_u64(self.index.0);
        bytes.put_u64(self.lsn.0);
        bytes.put_u64(self.linked.0);
        bytes.put_u64(self.counters.iter().len() as u64);
        for (storage, stats) in self.counters.iter() {
            bytes.put_u32(storage.0);
            bytes.put_u64(stats.rows);
            bytes.put_u64(stats.bytes);
        }
        let crc = crc32fast::hash(&bytes);
        bytes.put_u32(crc);
        bytes
    }

    fn decode(bytes: &[u8]) -> Option<Checkpoint> {
        let (mut body, crc) = bytes.split_last_chunk::<4>()?;
        if crc32fast::hash(body) != u32::from_be_bytes(*crc) {
            return None;
        }
        let magic = body.split_off(..MAGIC.len())?;
        let is_first = magic == &MAGIC_1[..];
        if !is_first && magic != &MAGIC[..] {
            return None;
        }
        let index = LogIndex(body.try_get_u64().ok()?);
        let (lsn, linked) = match is_first {
            // The newest link may be as late as the checkpoint.
            true => (Lsn(0), index),
            false => (Lsn(body.try_get_u64().ok()?), LogIndex(body.try_get_u64().ok()?)),
        };
        let n_counters = body.try_get_u64().ok()?;
        let mut counters = Counters::default();
        for _ in 0..n_counters {
            let storage = StorageId(body.try_get_u32().ok()?);
            let rows = body.try_get_u64().ok()?;
            let n_bytes = body.try_get_u64().ok()?;
            counters.set(storage, StorageStats { rows, bytes: n_bytes });
        }
        body.is_empty().then_some(Checkpoint { index, lsn, linked, counters })
    }

    /// Replaces the checkpoint file durably. `versions` describes the state that contains the
    /// checkpoint.
    pub(crate) fn write(&self, files: &dyn LogFiles, versions: &Versions) -> io::Result<()> {
        write_file(files, CHECKPOINT_FILE, &self.encode())?;
        write_file(files, VERSIONS_FILE, damage::with_checksum(&versions.to_string()).as_bytes())
    }

    /// `Some(None)`: the file is damaged.
    pub(crate) fn read(files: &dyn LogFiles) -> io::Result<Option<Option<Checkpoint>>> {
        Ok(read_file(files, CHECKPOINT_FILE)?.map(|bytes| Checkpoint::decode(&bytes)))
    }
}

/// Rejects a state with a part that is older than at the last checkpoint.
pub(crate) fn check_versions(files: &dyn LogFiles, state: &Path) -> Result<(), StorageError> {
    let io_error =
        |error: io::Error| StorageError::io("could not read the state's versions", &error);
    let Some(bytes) = read_file(files, VERSIONS_FILE).map_err(io_error)? else { return Ok(()) };
    let text = String::from_utf8_lossy(&bytes);
    if !damage::matches_checksum(&text) {
        // The file holds no data, and the next checkpoint replaces it.
        tracing::warn!(directory = files.location(), "ignoring the damaged file {VERSIONS_FILE}");
        return Ok(());
    }
    let kept = Versions::parse(&text);
    // A later check detects parts that are missing entirely.
    let Ok(found) = Versions::of(state) else { return Ok(()) };
    match kept.find_older(&found) {
        Some((part, before, found)) => Err(StorageError::Corrupt(format!(
            "{} is older than its checkpoint: it is at version {found}, and was at {before}",
            state.join("keyspaces").join(part).display()
        ))),
        None => Ok(()),
    }
}

pub(crate) fn write_file(files: &dyn LogFiles, name: &str, bytes: &[u8]) -> io::Result<()> {
    let temporary = format!("{name}.new");
    match files.remove(&temporary) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
        Ok(()) | Err(_) => {}
    }
    let file = files.create(&temporary)?;
    file.write_at(bytes, 0)?;
    file.sync_data()?;
    files.rename(&temporary, name)?;
    files.sync_dir()
}

pub(crate) fn read_file(files: &dyn LogFiles, name: &str) -> io::Result<Option<Vec<u8>>> {
    let file = match files.open(name) {
        Ok(file) => file,
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
        Err(error) => return Err(error),
    };
    let mut bytes = vec![0; file.len()? as usize];
    let n_read = file.read_at(&mut bytes, 0)?;
    bytes.truncate(n_read);
    Ok(Some(bytes))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn checkpoints_of_both_formats_are_read_and_damage_is_found() {
        let mut counters = Counters::default();
        counters.set(StorageId(7), StorageStats { rows: 3, bytes: 90 });
        let (index, lsn, linked) = (LogIndex(50), Lsn(4_000), LogIndex(40));
        let checkpoint = Checkpoint { index, lsn, linked, counters };
        let bytes = checkpoint.encode();
        assert_eq!(Checkpoint::decode(&bytes).as_ref(), Some(&checkpoint));
        let mut first = [&MAGIC_1[..], &bytes[8..16], &bytes[32..bytes.len() - 4]].concat();
        first.put_u32(crc32fast::hash(&first));
        let expected = Checkpoint { lsn: Lsn(0), linked: index, ..checkpoint };
        assert_eq!(Checkpoint::decode(&first), Some(expected));
        for at in 0..bytes.len() {
            let mut damaged = bytes.clone();
            damaged[at] ^= 1;
            assert_eq!(Checkpoint::decode(&damaged), None, "byte {at}");
        }
    }
}

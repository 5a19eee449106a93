//! The file COMMIT: a lower bound of the commit index, which limits recovery.
//!
//! A shard without the file has only committed entries in its log. The file is created durably
//! before the first entry that needs a quorum. Later updates are not synced: a second fsync would
//! double the cost of a commit. After a power loss the stored index can therefore be too low, and
//! the leader supplies the rest.

use std::{io, sync::Arc};

use cortex_shard_api::LogIndex;
use parking_lot::Mutex;

use crate::{
    checkpoint::{read_file, write_file},
    log::{LogFile, LogFiles},
};

const NAME: &str = "COMMIT";

/// Handle of the file, which may not exist yet.
pub(crate) struct CommitFile {
    files: Arc<dyn LogFiles>,
    file: Mutex<Option<Arc<dyn LogFile>>>,
}

impl CommitFile {
    /// Returns the handle, and the stored index if the file exists.
    pub(crate) fn open(files: Arc<dyn LogFiles>) -> io::Result<(CommitFile, Option<LogIndex>)> {
        let stored = read_file(&*files, NAME)?;
        let file = stored.as_ref().map(|_| files.open(NAME)).transpose()?;
        // A torn update proves nothing, so it counts as the lowest bound.
        let index = stored.map(|bytes| decode(&bytes).unwrap_or_default());
        Ok((CommitFile { files, file: Mutex::new(file) }, index))
    }

    /// Creates the file durably, unless it exists.
    pub(crate) fn create(&self, committed: LogIndex) -> io::Result<()> {
        let mut file = self.file.lock();
        if file.is_none() {
            write_file(&*self.files, NAME, &encode(committed))?;
            *file = Some(self.files.open(NAME)?);
        }
        Ok(())
    }

    /// Stores a newer commit index, if the file exists.
    pub(crate) fn update(&self, committed: LogIndex) -> io::Result<()> {
        self.file.lock().as_ref().map_or(Ok(()), |file| file.write_at(&encode(committed), 0))
    }
}

fn encode(index: LogIndex) -> Vec<u8> {
    let index = index.0.to_be_bytes();
    [&index[..], &crc32fast::hash(&index).to_be_bytes()].concat()
}

fn decode(bytes: &[u8]) -> Option<LogIndex> {
    let index = LogIndex(u64::from_be_bytes(*bytes.first_chunk()?));
    (encode(index) == bytes).then_some(index)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_damaged_index_is_not_trusted() {
        let bytes = encode(LogIndex(77));
        assert_eq!(decode(&bytes), Some(LogIndex(77)));
        for at in 0..bytes.len() {
            let mut damaged = bytes.clone();
            damaged[at] ^= 1;
            assert_eq!(decode(&damaged), None, "byte {at}");
            assert_eq!(decode(&bytes[..at]), None, "{at} bytes");
        }
    }
}

//! The temporary files of a write set. They have no stable format, and are deleted with their last
//! user or, after a crash, at the next open.

use std::{
    fs::{self, File, OpenOptions},
    io,
    os::unix::fs::FileExt,
    path::{Path, PathBuf},
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
};

use cortex_limits::spill::write_behind;

use crate::{
    release::{STEP_BYTES, release},
    storage::StorageError,
    volume::charge_spill,
};

const WRITE_BYTES: usize = 256 << 10;

/// Numbers the files of this process.
static NEXT_FILE: AtomicU64 = AtomicU64::new(0);

fn io_error(error: io::Error) -> StorageError {
    StorageError::io("spilling a transaction's writes", &error)
}

/// The position and the CRC-32 of some bytes in a file.
#[derive(Clone, Copy)]
pub(super) struct Extent {
    offset: u64,
    len: u32,
    checksum: u32,
}

impl Extent {
    pub(super) const BYTES: usize = size_of::<u128>();

    pub(super) fn encode(self) -> [u8; Extent::BYTES] {
        let low = u64::from(self.len) << 32 | u64::from(self.checksum);
        (u128::from(self.offset) << 64 | u128::from(low)).to_le_bytes()
    }

    pub(super) fn decode(bytes: [u8; Extent::BYTES]) -> Extent {
        let all = u128::from_le_bytes(bytes);
        Extent { offset: (all >> 64) as u64, len: (all >> 32) as u32, checksum: all as u32 }
    }
}

pub(super) struct SpillFile {
    /// `None` only during the drop.
    file: Option<File>,
    path: PathBuf,
    len: AtomicU64,
}

impl SpillFile {
    pub(super) fn create(directory: &Path) -> Result<Arc<SpillFile>, StorageError> {
        fs::create_dir_all(directory).map_err(io_error)?;
        let number = NEXT_FILE.fetch_add(1, Ordering::Relaxed);
        let path = directory.join(format!("{}-{number}.run", std::process::id()));
        let file = OpenOptions::new().read(true).write(true).create_new(true).open(&path);
        let file = Some(file.map_err(io_error)?);
        Ok(Arc::new(SpillFile { file, path, len: AtomicU64::new(0) }))
    }

    pub(super) fn len(&self) -> u64 {
        self.len.load(Ordering::Relaxed)
    }

    fn with(&self, work: impl FnOnce(&File) -> io::Result<()>) -> Result<(), StorageError> {
        self.file.as_ref().map_or(Err(io::ErrorKind::NotFound.into()), work).map_err(io_error)
    }

    pub(super) fn read(&self, extent: Extent) -> Result<Vec<u8>, StorageError> {
        #[cfg(test)]
        super::tests::BYTES_READ.with(|it| it.set(it.get() + u64::from(extent.len)));
        let mut bytes = vec![0; extent.len as usize];
        self.with(|file| file.read_exact_at(&mut bytes, extent.offset))?;
        if crc32fast::hash(&bytes) == extent.checksum { Ok(bytes) } else { Err(self.damaged()) }
    }

    pub(super) fn damaged(&self) -> StorageError {
        StorageError::Corrupt(format!("temporary file {} is damaged", self.path.display()))
    }
}

impl Drop for SpillFile {
    fn drop(&mut self) {
        if let Err(error) = fs::remove_file(&self.path) {
            tracing::warn!(path = %self.path.display(), %error, "could not remove a spill file");
        }
        let (file, mut len) = (self.file.take(), self.len());
        release(len, move || {
            len = len.saturating_sub(STEP_BYTES);
            len > 0 && file.as_ref().is_some_and(|file| file.set_len(len).is_ok())
        });
    }
}

/// Appends to a file, which has one appender at a time. Without `finish`, nothing is appended.
pub(super) struct Appender<'f> {
    file: &'f SpillFile,
    /// Where the buffer goes.
    offset: u64,
    buffer: Vec<u8>,
}

impl Appender<'_> {
    pub(super) fn new(file: &SpillFile) -> Appender<'_> {
        Appender { file, offset: file.len(), buffer: Vec::new() }
    }

    pub(super) fn append(&mut self, bytes: &[u8]) -> Result<Extent, StorageError> {
        let offset = self.offset + self.buffer.len() as u64;
        self.buffer.extend_from_slice(bytes);
        if self.buffer.len() >= WRITE_BYTES {
            self.flush()?;
        }
        Ok(Extent { offset, len: bytes.len() as u32, checksum: crc32fast::hash(bytes) })
    }

    fn flush(&mut self) -> Result<(), StorageError> {
        let written = self.file.with(|file| {
            charge_spill(&self.file.path, self.offset, self.buffer.len() as u64)?;
            file.write_all_at(&self.buffer, self.offset)?;
            write_behind(file, self.offset..self.offset + self.buffer.len() as u64);
            Ok(())
        });
        if let Err(error) = written {
            // The disk may be full. If this fails too, the space returns with the file.
            let _ = self.file.with(|file| file.set_len(self.file.len()));
            return Err(error);
        }
        self.offset += self.buffer.len() as u64;
        self.buffer.clear();
        Ok(())
    }

    pub(super) fn finish(mut self) -> Result<(), StorageError> {
        self.flush()?;
        self.file.len.store(self.offset, Ordering::Relaxed);
        Ok(())
    }
}

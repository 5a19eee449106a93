//! Compares whole files with the checksums in the manifest.

use std::{
    fs, io,
    os::unix::fs::FileExt,
    path::Path,
    sync::{Arc, Weak},
};

use lsm_tree::Checksum;
use xxhash_rust::xxh3::Xxh3Default;

use super::{Tree, manifest::Manifest};
use crate::storage::{ScrubStep, StorageError, sources::File};

const STEP_BYTES: usize = 1 << 20;

/// Direct reads need a buffer that begins at a multiple of the sector size.
const ALIGNMENT: usize = 4 << 10;

/// The checksum of the first bytes of a file.
#[derive(Default)]
pub(super) struct Digest {
    hasher: Xxh3Default,
    offset: u64,
}

impl Digest {
    /// Reads the next part and returns its size. Returns 0 at the end of an intact file.
    pub(super) fn advance(&mut self, path: &Path, expected: Checksum) -> lsm_tree::Result<u64> {
        let mut buffer = vec![0; STEP_BYTES + ALIGNMENT];
        let start = buffer.as_ptr().addr().wrapping_neg() % ALIGNMENT;
        let buffer = &mut buffer[start..start + STEP_BYTES];
        let n_read = match open_uncached(path).and_then(|it| it.read_at(buffer, self.offset)) {
            Err(error) if error.kind() == io::ErrorKind::InvalidInput => {
                fs::File::open(path)?.read_at(buffer, self.offset)?
            }
            read => read?,
        };
        self.hasher.update(&buffer[..n_read]);
        self.offset += n_read as u64;
        let got = Checksum::from_raw(self.hasher.digest128());
        match n_read == 0 && got != expected {
            true => Err(lsm_tree::Error::ChecksumMismatch { got, expected }),
            false => Ok(n_read as u64),
        }
    }
}

/// The operating system's cache would hide damage of the disk, and lose the pages that queries use.
fn open_uncached(path: &Path) -> io::Result<fs::File> {
    let file = fs::File::open(path)?;
    #[cfg(target_os = "linux")]
    rustix::fs::fcntl_setfl(&file, rustix::fs::OFlags::DIRECT)?;
    Ok(file)
}

impl Tree {
    /// Rewrites a damaged manifest, and returns the work that verifies each current file.
    pub(in crate::storage) fn scrub(&self) -> Vec<ScrubStep> {
        if let Err(error) = self.scrub_manifest() {
            tracing::error!(%error, "could not replace a damaged manifest");
        }
        self.runs().iter().flatten().map(|file| step_of(Arc::downgrade(file))).collect()
    }

    fn scrub_manifest(&self) -> Result<(), StorageError> {
        let mut manifest = self.manifest.lock();
        if let Err(StorageError::Corrupt(error)) = Manifest::open(&self.directory) {
            self.check_open()?;
            manifest.write(&self.runs())?;
            tracing::warn!(error, "replaced a damaged manifest");
        }
        Ok(())
    }
}

/// The reference is weak, so that the scrub keeps no replaced file on disk.
fn step_of(file: Weak<File>) -> ScrubStep {
    let mut digest: Option<Box<Digest>> = None;
    Box::new(move || {
        let Some(file) = file.upgrade().filter(|it| it.damage().is_none()) else { return Ok(0) };
        let read = digest.get_or_insert_default().advance(&file.table.path, file.table.checksum());
        read.map_err(|error| file.failed("a block", error))
    })
}

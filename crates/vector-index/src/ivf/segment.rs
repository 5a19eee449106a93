//! Append-only files of checksummed extents, which are read through the caller's cache.

use std::{
    fs::{self, File},
    io,
    os::unix::fs::FileExt,
    path::PathBuf,
    sync::{
        Arc, OnceLock,
        atomic::{AtomicBool, AtomicU64, Ordering::Relaxed},
    },
};

use bytes::Bytes;
use rustix::{
    buffer::spare_capacity,
    io::{Errno, pread},
};
use xxhash_rust::xxh3::xxh3_64;

use crate::{Error, Result};

pub(super) const CHECKSUM_BYTES: usize = 8;

/// The files and the cache of one index.
pub trait Store: Send + Sync {
    /// Returns a number that no segment of the index has had, and that names no file.
    fn new_segment(&self) -> u64;

    fn path(&self, segment: u64) -> PathBuf;

    /// Returns an empty cache for a segment.
    fn new_cache(&self) -> Box<dyn Cache>;
}

/// Parts of one segment. The cache may drop them at any time.
pub trait Cache: Send + Sync {
    fn get(&self, key: u64) -> Option<Bytes>;

    fn insert(&self, key: u64, bytes: Bytes);
}

pub(super) struct Segment {
    pub number: u64,
    path: PathBuf,
    /// Created by the first write, so that a small index has no files.
    file: OnceLock<File>,
    len: AtomicU64,
    cache: Box<dyn Cache>,
    /// True if a snapshot may name the file, which must then outlive this value.
    is_saved: AtomicBool,
}

impl Segment {
    pub fn new(store: &dyn Store, number: u64) -> Arc<Segment> {
        let (file, len, is_saved) = Default::default();
        Arc::new(Segment {
            number,
            path: store.path(number),
            file,
            len,
            cache: store.new_cache(),
            is_saved,
        })
    }

    /// Opens the result of `save`, and discards the bytes that were written after it.
    pub fn open(store: &dyn Store, (number, len): (u64, u64)) -> Result<Arc<Segment>> {
        if len == 0 {
            return Ok(Segment::new(store, store.new_segment()));
        }
        let segment = Segment::new(store, number);
        segment.is_saved.store(true, Relaxed);
        let file = File::options().read(true).write(true).open(&segment.path)?;
        if file.metadata()?.len() < len {
            return Err(Error::Damaged { what: "a segment is truncated" });
        }
        file.set_len(len)?;
        segment.len.store(len, Relaxed);
        segment.file.get_or_init(|| file);
        Ok(segment)
    }

    /// Makes the contents durable, and returns their number and length.
    pub fn save(&self) -> Result<(u64, u64)> {
        self.file.get().map(File::sync_data).transpose()?;
        self.is_saved.store(true, Relaxed);
        Ok((self.number, self.len()))
    }

    pub fn len(&self) -> u64 {
        self.len.load(Relaxed)
    }

    /// Also detects an extent that was written to another place.
    fn checksum(&self, offset: u64, extent: &[u8]) -> [u8; CHECKSUM_BYTES] {
        (xxh3_64(extent) ^ offset ^ self.number.rotate_left(32)).to_le_bytes()
    }

    /// Appends extents of `size` bytes, and returns the offset of the first. There is one writer.
    pub fn append(&self, extents: &[u8], size: usize) -> Result<u64> {
        let file = match self.file.get() {
            Some(file) => file,
            None => {
                self.path.parent().map(fs::create_dir_all).transpose()?;
                let file = File::create_new(&self.path)?;
                self.file.get_or_init(|| file)
            }
        };
        let (offset, mut bytes) =
            (self.len(), Vec::with_capacity(extents.len() / size * (size + CHECKSUM_BYTES)));
        for extent in extents.chunks(size) {
            let checksum = self.checksum(offset + bytes.len() as u64, extent);
            bytes.extend_from_slice(extent);
            bytes.extend(checksum);
        }
        file.write_all_at(&bytes, offset)?;
        self.len.fetch_add(bytes.len() as u64, Relaxed);
        Ok(offset)
    }

    /// Returns `count` extents of `size` bytes, each followed by its checksum.
    pub fn read(&self, offset: u64, size: usize, count: usize) -> Result<Bytes> {
        let stride = size + CHECKSUM_BYTES;
        // A search with little memory reads megabytes, so the buffer is not zeroed first.
        let mut bytes = Vec::with_capacity(count * stride);
        while bytes.len() < count * stride {
            let next = offset + bytes.len() as u64;
            match self.file.get().map(|file| pread(file, spare_capacity(&mut bytes), next)) {
                None | Some(Ok(0)) => {
                    return Err(Error::Damaged { what: "a segment is truncated" });
                }
                Some(Ok(_) | Err(Errno::INTR)) => {}
                Some(Err(error)) => return Err(io::Error::from(error).into()),
            }
        }
        bytes.truncate(count * stride);
        for (extent, offset) in bytes.chunks(stride).zip((offset..).step_by(stride)) {
            if extent[size..] != self.checksum(offset, &extent[..size]) {
                return Err(Error::Damaged { what: "a segment has a wrong checksum" });
            }
        }
        Ok(bytes.into())
    }

    /// Prepares `read_cached` of single extents.
    pub fn cache_each(&self, offset: u64, size: usize, count: usize) -> Result<()> {
        let (extents, stride) = (self.read(offset, size, count)?, size + CHECKSUM_BYTES);
        for (extent, offset) in extents.chunks(stride).zip((offset..).step_by(stride)) {
            self.cache.insert(offset, Bytes::copy_from_slice(extent));
        }
        Ok(())
    }

    /// Like `read`, through the cache. A `count` above 1 must always be the same for an offset.
    pub fn read_cached(&self, offset: u64, size: usize, count: usize) -> Result<Bytes> {
        let key = offset + u64::from(count > 1);
        match self.cache.get(key) {
            Some(bytes) => Ok(bytes),
            None => self.read(offset, size, count).inspect(|it| self.cache.insert(key, it.clone())),
        }
    }
}

impl Drop for Segment {
    fn drop(&mut self) {
        if self.file.get().is_some() && !self.is_saved.load(Relaxed) {
            // The next snapshot removes a file that remains.
            let _ = fs::remove_file(&self.path);
        }
    }
}

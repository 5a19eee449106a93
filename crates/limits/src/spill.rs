//! Temporary files of queries and cursors.
//!
//! All files of a query are blocks of one unnamed file. So a query needs one file descriptor, and
//! the kernel frees the space after a cancel or a crash.

use std::{
    fs::File,
    io,
    ops::Range,
    os::unix::fs::FileExt,
    path::{Path, PathBuf},
    sync::{Arc, OnceLock},
};

use parking_lot::Mutex;

const BLOCK_BYTES: u64 = 64 << 10;

/// Each page of this size has a checksum in memory, and is read as a whole.
const PAGE_BYTES: u64 = 16 << 10;

/// Free space is checked whenever the file has grown by so many blocks.
const BLOCKS_PER_CHECK: u64 = 64;

/// Free space that is left to logs and compactions: this much, or a part of a small volume.
const KEPT_BYTES: u64 = 1 << 30;
const KEPT_PART: u64 = 4;

/// A smaller file is usually deleted before the kernel writes it.
const UNWRITTEN_BYTES_MAX: u64 = 256 << 20;

static DIRECTORY: OnceLock<PathBuf> = OnceLock::new();

/// Charges the growth of a file to the volume of a directory, given the old and the added bytes.
type Account = fn(&Path, u64, u64) -> io::Result<()>;

static ACCOUNT: OnceLock<Account> = OnceLock::new();

/// Makes temporary files leave the space that the shards of this process have reserved.
#[doc(hidden)]
pub fn set_account(account: Account) {
    let _ = ACCOUNT.set(account);
}

/// Sets the directory of the process's temporary files. It must exist before the first spill.
pub fn set_directory(path: PathBuf) {
    let _ = DIRECTORY.set(path);
}

/// Creates a directory for temporary files, and checks that files can be created in it.
pub fn prepare_directory(path: &Path) -> io::Result<()> {
    std::fs::create_dir_all(path)?;
    tempfile::tempfile_in(path).map(drop)
}

/// Returns the directory of temporary files, which is the system's unless another was set.
pub fn directory() -> PathBuf {
    DIRECTORY.get().cloned().unwrap_or_else(std::env::temp_dir)
}

/// Starts to write a growing file to disk, after each step that `written` completes.
///
/// Linux would write gigabytes at once some seconds later, and the syncs of commits would wait.
#[cfg_attr(not(target_os = "linux"), expect(unused_variables))]
pub fn write_behind(file: &File, written: Range<u64>) {
    const STEP_BYTES: u64 = 8 << 20;
    let [start, end] = [written.start, written.end].map(|it| it - it % STEP_BYTES);
    #[cfg(target_os = "linux")]
    if let Some(len) = std::num::NonZero::new(end - start) {
        // This advice neither waits nor drops dirty pages. A failure only leaves them for later.
        let _ = rustix::fs::fadvise(file, start, Some(len), rustix::fs::Advice::DontNeed);
    }
}

/// The disk space of one query. Nothing is created before the first write.
#[derive(Debug, Default)]
pub struct Space {
    file: OnceLock<File>,
    blocks: Mutex<Blocks>,
}

#[derive(Debug, Default)]
struct Blocks {
    count: u64,
    free: Vec<u64>,
}

impl Space {
    fn file(&self) -> io::Result<&File> {
        if let Some(file) = self.file.get() {
            return Ok(file);
        }
        let file = tempfile::tempfile_in(directory())?;
        Ok(self.file.get_or_init(|| file))
    }

    fn allocate(&self) -> io::Result<u64> {
        let mut blocks = self.blocks.lock();
        if let Some(block) = blocks.free.pop() {
            return Ok(block);
        }
        if blocks.count.is_multiple_of(BLOCKS_PER_CHECK) {
            let volume = rustix::fs::fstatvfs(self.file()?)?;
            let kept = KEPT_BYTES.min(volume.f_blocks * volume.f_frsize / KEPT_PART);
            if volume.f_bavail * volume.f_frsize < kept {
                let cause = format!("the last {} MB of the volume are reserved", kept >> 20);
                return Err(io::Error::new(io::ErrorKind::StorageFull, cause));
            }
            if let Some(charge) = ACCOUNT.get() {
                charge(&directory(), blocks.count * BLOCK_BYTES, BLOCKS_PER_CHECK * BLOCK_BYTES)?;
            }
        }
        blocks.count += 1;
        Ok(blocks.count - 1)
    }
}

/// An append-only temporary file. Its blocks are reused after it is dropped.
#[derive(Debug)]
pub struct TempFile {
    space: Arc<Space>,
    blocks: Vec<u64>,
    checksums: Vec<u32>,
    size: u64,
}

impl TempFile {
    pub fn new(space: Arc<Space>) -> TempFile {
        TempFile { space, blocks: Vec::new(), checksums: Vec::new(), size: 0 }
    }

    pub fn size(&self) -> u64 {
        self.size
    }

    /// Appends bytes and returns their position.
    pub fn append(&mut self, mut bytes: &[u8]) -> io::Result<Range<u64>> {
        let start = self.size;
        while !bytes.is_empty() {
            if self.size == self.blocks.len() as u64 * BLOCK_BYTES {
                self.blocks.push(self.space.allocate()?);
            }
            let (at, n) = self.locate(self.size, bytes.len());
            self.space.file()?.write_all_at(&bytes[..n], at)?;
            if at >= UNWRITTEN_BYTES_MAX {
                write_behind(self.space.file()?, at..at + n as u64);
            }
            self.extend_checksums(&bytes[..n]);
            bytes = &bytes[n..];
        }
        Ok(start..self.size)
    }

    fn extend_checksums(&mut self, mut bytes: &[u8]) {
        while !bytes.is_empty() {
            let within = self.size % PAGE_BYTES;
            let (part, rest) = bytes.split_at(bytes.len().min((PAGE_BYTES - within) as usize));
            let begun = if within > 0 { self.checksums.pop() } else { None };
            let mut hasher = crc32fast::Hasher::new_with_initial(begun.unwrap_or(0));
            hasher.update(part);
            self.checksums.push(hasher.finalize());
            (self.size, bytes) = (self.size + part.len() as u64, rest);
        }
    }

    /// Reads bytes that were appended. Fails with `InvalidData` if they have changed on disk.
    pub fn read(&self, range: Range<u64>) -> io::Result<Vec<u8>> {
        let end = range.end.min(self.size);
        if range.start >= end {
            return Ok(Vec::new());
        }
        let start = range.start - range.start % PAGE_BYTES;
        let mut bytes = vec![0; (end.next_multiple_of(PAGE_BYTES).min(self.size) - start) as usize];
        let mut done = 0;
        while done < bytes.len() {
            let (at, n) = self.locate(start + done as u64, bytes.len() - done);
            self.space.file()?.read_exact_at(&mut bytes[done..done + n], at)?;
            done += n;
        }
        let checksums = &self.checksums[(start / PAGE_BYTES) as usize..];
        let mut pages = bytes.chunks(PAGE_BYTES as usize).zip(checksums);
        if pages.any(|(page, checksum)| crc32fast::hash(page) != *checksum) {
            let cause = format!("data in {} does not match its checksum", directory().display());
            return Err(io::Error::new(io::ErrorKind::InvalidData, cause));
        }
        bytes.truncate((end - start) as usize);
        bytes.drain(..(range.start - start) as usize);
        Ok(bytes)
    }

    /// Returns the place of an offset in the shared file, and how many of `wanted` bytes follow it.
    fn locate(&self, offset: u64, wanted: usize) -> (u64, usize) {
        let (block, within) = (self.blocks[(offset / BLOCK_BYTES) as usize], offset % BLOCK_BYTES);
        (block * BLOCK_BYTES + within, wanted.min((BLOCK_BYTES - within) as usize))
    }
}

impl Drop for TempFile {
    fn drop(&mut self) {
        self.space.blocks.lock().free.append(&mut self.blocks);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn flipped_bit_fails_the_reads_of_its_page() -> io::Result<()> {
        let mut file = TempFile::new(Arc::default());
        let (first, second) = (file.append(&[6; 20_000])?, file.append(&[6; 20_000])?);
        file.space.file()?.write_all_at(&[7], 39_999)?;
        assert_eq!(file.read(first)?, [6; 20_000]);
        assert_eq!(file.read(second).map_err(|it| it.kind()), Err(io::ErrorKind::InvalidData));
        Ok(())
    }
}

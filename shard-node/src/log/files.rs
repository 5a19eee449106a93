//! The file layer: the few operations that the log performs on one directory.
//!
//! There are two implementations: `DiskFiles`, and `crash_files` for tests, which loses unsynced
//! data. All code that writes durable files in a shard uses this trait, so that the crash tests
//! cover it. The layer follows POSIX rules. Written bytes survive a crash after `sync_data` of the
//! file. A creation, rename or removal survives after `sync_dir`. Without these calls, any part of
//! either may survive.

use std::fs::{self, File, OpenOptions};
use std::io;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;

/// One directory without subdirectories.
pub trait LogFiles: Send + Sync {
    /// Returns the directory's location, for messages.
    fn location(&self) -> String;

    /// Returns the names of all files, unordered.
    fn list(&self) -> io::Result<Vec<String>>;

    /// Creates an empty file. Fails with `AlreadyExists` if the name is taken.
    fn create(&self, name: &str) -> io::Result<Arc<dyn LogFile>>;

    /// Opens an existing file for reading and writing.
    fn open(&self, name: &str) -> io::Result<Arc<dyn LogFile>>;

    /// Atomically renames a file, replacing any file with the new name.
    fn rename(&self, from: &str, to: &str) -> io::Result<()>;

    /// Removes a name. Open handles stay usable.
    fn remove(&self, name: &str) -> io::Result<()>;

    /// Makes created, renamed and removed names durable.
    fn sync_dir(&self) -> io::Result<()>;

    /// Locks the directory for this process until the lock is dropped. Fails with `WouldBlock` if
    /// another process holds the lock.
    fn lock(&self) -> io::Result<Box<dyn DirLock>>;
}

/// Held while the directory is in use.
pub trait DirLock: Send + Sync {}

/// An open file. All operations take an offset, so that threads can share it.
pub trait LogFile: Send + Sync {
    /// Current length.
    fn len(&self) -> io::Result<u64>;

    /// Returns true if the file is empty.
    fn is_empty(&self) -> io::Result<bool> {
        Ok(self.len()? == 0)
    }

    /// Reads until the buffer is full or the file ends. Returns the number of bytes read.
    fn read_at(&self, buffer: &mut [u8], offset: u64) -> io::Result<usize>;

    /// Writes all bytes, extending the file if necessary.
    fn write_at(&self, bytes: &[u8], offset: u64) -> io::Result<()>;

    /// Makes written bytes and the length durable.
    fn sync_data(&self) -> io::Result<()>;
}

/// The name of the lock file; the log leaves it alone otherwise.
pub(super) const LOCK_FILE: &str = "LOCK";

/// A directory of the operating system.
pub struct DiskFiles {
    path: PathBuf,
    /// If false, syncs are skipped.
    is_durable: bool,
}

impl DiskFiles {
    /// Uses `path`, creating it durably if it is missing.
    pub fn open(path: impl Into<PathBuf>) -> io::Result<DiskFiles> {
        let path = path.into();
        create_dir_durably(&path)?;
        Ok(DiskFiles { path, is_durable: true })
    }

    /// Uses `path` for files that need not outlive the process.
    pub fn temporary(path: impl Into<PathBuf>) -> io::Result<DiskFiles> {
        let path = path.into();
        fs::create_dir_all(&path)?;
        Ok(DiskFiles { path, is_durable: false })
    }
}

/// Creates a directory and syncs its parent, without which it may not survive a crash. An existing
/// directory may come from a process that crashed before that sync.
fn create_dir_durably(path: &Path) -> io::Result<()> {
    let parent = match path.parent() {
        Some(parent) if !parent.as_os_str().is_empty() => parent,
        Some(_) | None => Path::new("."),
    };
    let is_new = !path.is_dir();
    if is_new {
        create_dir_durably(parent)?;
        match fs::create_dir(path) {
            Err(error) if error.kind() != io::ErrorKind::AlreadyExists => return Err(error),
            Ok(()) | Err(_) => {}
        }
    }
    match File::open(parent).and_then(|parent| parent.sync_all()) {
        // Another user created it, in a directory that we may not read.
        Err(error) if !is_new && error.kind() == io::ErrorKind::PermissionDenied => Ok(()),
        synced => synced,
    }
}

impl LogFiles for DiskFiles {
    fn location(&self) -> String {
        self.path.display().to_string()
    }

    fn list(&self) -> io::Result<Vec<String>> {
        let mut names = Vec::new();
        for entry in fs::read_dir(&self.path)? {
            // A name that is not UTF-8 is not ours.
            if let Ok(name) = entry?.file_name().into_string() {
                names.push(name);
            }
        }
        Ok(names)
    }

    fn create(&self, name: &str) -> io::Result<Arc<dyn LogFile>> {
        let file = OpenOptions::new()
            .read(true)
            .write(true)
            .create_new(true)
            .open(self.path.join(name))?;
        Ok(Arc::new(DiskFile { file, is_durable: self.is_durable }))
    }

    fn open(&self, name: &str) -> io::Result<Arc<dyn LogFile>> {
        let file = OpenOptions::new().read(true).write(true).open(self.path.join(name))?;
        Ok(Arc::new(DiskFile { file, is_durable: self.is_durable }))
    }

    fn rename(&self, from: &str, to: &str) -> io::Result<()> {
        fs::rename(self.path.join(from), self.path.join(to))
    }

    fn remove(&self, name: &str) -> io::Result<()> {
        fs::remove_file(self.path.join(name))
    }

    fn sync_dir(&self) -> io::Result<()> {
        if !self.is_durable {
            return Ok(());
        }
        File::open(&self.path)?.sync_all()
    }

    fn lock(&self) -> io::Result<Box<dyn DirLock>> {
        let file = OpenOptions::new()
            .write(true)
            .create(true)
            .truncate(false)
            .open(self.path.join(LOCK_FILE))?;
        match file.try_lock() {
            Ok(()) => Ok(Box::new(DiskLock { _file: file })),
            Err(fs::TryLockError::WouldBlock) => Err(io::ErrorKind::WouldBlock.into()),
            Err(fs::TryLockError::Error(error)) => Err(error),
        }
    }
}

/// The operating system releases it when the file closes, also after a kill.
struct DiskLock {
    _file: File,
}

impl DirLock for DiskLock {}

struct DiskFile {
    file: File,
    is_durable: bool,
}

impl LogFile for DiskFile {
    fn len(&self) -> io::Result<u64> {
        Ok(self.file.metadata()?.len())
    }

    fn read_at(&self, buffer: &mut [u8], offset: u64) -> io::Result<usize> {
        let mut n_read = 0;
        while let Some(rest) = buffer.get_mut(n_read..).filter(|rest| !rest.is_empty()) {
            match self.file.read_at(rest, offset + n_read as u64) {
                Ok(0) => break,
                Ok(n) => n_read += n,
                Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                Err(error) => return Err(error),
            }
        }
        Ok(n_read)
    }

    fn write_at(&self, bytes: &[u8], offset: u64) -> io::Result<()> {
        self.file.write_all_at(bytes, offset)
    }

    fn sync_data(&self) -> io::Result<()> {
        if self.is_durable { self.file.sync_data() } else { Ok(()) }
    }
}

//! Simulated disks.
//!
//! Data directories are real, so production's code creates, renames and deletes them. While a shard
//! has a directory open, its files are on a `CrashDisk`, which knows what was synced. They are
//! written back when the directory is closed or the process ends; after a power loss, only what
//! the `CrashDisk` lets survive is written back.

use std::{
    cell::{Cell, RefCell},
    collections::BTreeMap,
    fs, io,
    path::{Path, PathBuf},
    sync::{Arc, Weak},
    time::Duration,
};

use cortex_shard_api::ShardId;
use cortex_shard_node::{
    Shard,
    log::{DirLock, LogFile, LogFiles, crash_files::CrashDisk},
    simulation::Protection,
};
use parking_lot::Mutex;

use super::{
    history,
    process::{self, Process},
    random,
};

/// Name of the only directory on each `CrashDisk`.
const ROOT: &str = "files";

/// Log bytes between checkpoints: some replicas take many in a run, others none.
const CHECKPOINT_LOG_BYTES: [u64; 3] = [1 << 10, 8 << 10, 1 << 20];

/// Called between a write to a log and its sync. Returns true once it has fired.
/// The last argument holds the bytes that the sync makes durable.
pub type Trap = Box<dyn FnMut(&'static Process, ShardId, &[u8]) -> bool>;

thread_local! {
    static TRAP: RefCell<Option<Trap>> = const { RefCell::new(None) };
    static HAS_SLOW_SYNCS: Cell<bool> = const { Cell::new(true) };
    static DISABLED: Cell<Option<Protection>> = const { Cell::new(None) };
}

/// Makes leaders sync at once from now on, so that a trap fires before followers get the entry.
pub fn end_slow_syncs() {
    HAS_SLOW_SYNCS.set(false);
}

/// Turns a protection off in all processes.
pub fn disable(protection: Protection) {
    history::note(format_args!("{protection:?} is off"));
    DISABLED.set(Some(protection));
}

/// Replaces the trap.
pub fn set_trap(trap: Option<Trap>) {
    TRAP.set(trap);
}

/// Copies the data directory of a process as `kill -9` would leave it now.
pub fn back_up(process: &Process, target: &Path) -> io::Result<()> {
    for directory in process.disk.open_directories() {
        directory.write_back(&directory.disk)?;
    }
    copy_tree(&process.data_directory(), target)
}

pub fn copy_tree(source: &Path, target: &Path) -> io::Result<()> {
    fs::create_dir_all(target)?;
    for entry in fs::read_dir(source)? {
        let entry = entry?;
        let target = target.join(entry.file_name());
        if entry.file_type()?.is_dir() {
            copy_tree(&entry.path(), &target)?;
        } else {
            fs::copy(entry.path(), target)?;
        }
    }
    Ok(())
}

/// The open directories of one process.
#[derive(Default)]
pub(super) struct Disk(RefCell<Vec<Weak<Directory>>>);

impl Disk {
    fn open_directories(&self) -> Vec<Arc<Directory>> {
        self.0.borrow().iter().filter_map(Weak::upgrade).collect()
    }

    /// Writes back what a process leaves behind, and fails all its later writes.
    pub fn detach(&self, has_power: bool) {
        for directory in self.open_directories() {
            match has_power {
                true => directory.close(&directory.disk),
                false => directory.close(&directory.disk.image(random::next())),
            }
        }
        self.0.take();
    }
}

pub(super) struct Disks;

impl cortex_shard_node::simulation::Host for Disks {
    fn open_directory(&self, shard: ShardId, path: &Path) -> io::Result<Arc<dyn LogFiles>> {
        let process = process::running();
        if !process.is_up() {
            return Err(io::Error::other("the process was killed"));
        }
        // Two shards with one directory share its lock, as they would on a real disk.
        let open = process.disk.open_directories().into_iter().find(|open| open.path == path);
        if let Some(open) = open {
            return Ok(open);
        }
        let directory = Arc::new(Directory::load(shard, path)?);
        process.disk.0.borrow_mut().push(Arc::downgrade(&directory));
        Ok(directory)
    }

    fn checkpoint_log_bytes(&self) -> u64 {
        random::pick(&CHECKPOINT_LOG_BYTES)
    }

    /// A slow sync lets followers store entries that a power loss then takes from the leader.
    fn sync_time(&self) -> Duration {
        let is_slow = HAS_SLOW_SYNCS.get() && random::one_in(3);
        if is_slow { random::millis(4..20) } else { Duration::ZERO }
    }

    /// Like a slow sync, staging would move the moment at which a script's fault strikes.
    fn staged_chunk_bytes(&self) -> Option<usize> {
        (HAS_SLOW_SYNCS.get() && random::one_in(4)).then_some(1)
    }

    fn disabled_protection(&self) -> Option<Protection> {
        DISABLED.get()
    }

    fn shard_opened(&self, shard: &Arc<Shard>) {
        process::running().add_replica(shard);
    }
}

struct Directory {
    shard: ShardId,
    path: PathBuf,
    disk: CrashDisk,
    files: Arc<dyn LogFiles>,
    /// Files of the `CrashDisk` as the real directory has them; `None` once it is closed.
    written: Mutex<Option<BTreeMap<String, Vec<u8>>>>,
}

impl Directory {
    fn load(shard: ShardId, path: &Path) -> io::Result<Directory> {
        fs::create_dir_all(path)?;
        let mut written = BTreeMap::new();
        for entry in fs::read_dir(path)? {
            let entry = entry?;
            if entry.file_type()?.is_file() {
                let name = entry.file_name().to_string_lossy().into_owned();
                written.insert(name, fs::read(entry.path())?);
            }
        }
        let disk = CrashDisk::new();
        let files = disk.directory(ROOT);
        for (name, bytes) in &written {
            let file = files.create(name)?;
            file.write_at(bytes, 0)?;
            file.sync_data()?;
        }
        files.sync_dir()?;
        let written = Mutex::new(Some(written));
        Ok(Directory { shard, path: path.to_owned(), disk, files, written })
    }

    fn write_back(&self, disk: &CrashDisk) -> io::Result<()> {
        let mut written = self.written.lock();
        let Some(written) = written.as_mut() else { return Ok(()) };
        let (files, names) = (disk.directory(ROOT), disk.names(ROOT));
        for (name, _) in written.extract_if(.., |name, _| !names.contains(name)) {
            fs::remove_file(self.path.join(name))?;
        }
        for name in &names {
            let file = files.open(name)?;
            let mut bytes = vec![0; file.len()? as usize];
            file.read_at(&mut bytes, 0)?;
            if written.get(name) != Some(&bytes) {
                fs::write(self.path.join(name), &bytes)?;
                written.insert(name.clone(), bytes);
            }
        }
        Ok(())
    }

    fn close(&self, image: &CrashDisk) {
        if let Err(error) = self.write_back(image) {
            let path = self.path.display();
            history::violation(format_args!("{path} was moved while a shard had it open: {error}"));
        }
        *self.written.lock() = None;
        self.disk.crash_after(0);
    }

    fn is_log(&self) -> bool {
        self.path.ends_with("log")
    }

    fn watched(&self, name: &str, file: Arc<dyn LogFile>) -> Arc<dyn LogFile> {
        if name.ends_with(".seg") {
            Arc::new(Segment { shard: self.shard, file, unsynced: Mutex::default() })
        } else {
            file
        }
    }
}

impl Drop for Directory {
    fn drop(&mut self) {
        self.close(&self.disk);
    }
}

impl LogFiles for Directory {
    fn location(&self) -> String {
        self.path.display().to_string()
    }

    fn list(&self) -> io::Result<Vec<String>> {
        self.files.list()
    }

    fn create(&self, name: &str) -> io::Result<Arc<dyn LogFile>> {
        Ok(self.watched(name, self.files.create(name)?))
    }

    fn open(&self, name: &str) -> io::Result<Arc<dyn LogFile>> {
        Ok(self.watched(name, self.files.open(name)?))
    }

    fn rename(&self, from: &str, to: &str) -> io::Result<()> {
        self.files.rename(from, to)
    }

    fn remove(&self, name: &str) -> io::Result<()> {
        self.files.remove(name)
    }

    fn sync_dir(&self) -> io::Result<()> {
        self.files.sync_dir()?;
        // The roles look for a shard's FORMAT file in the real directory.
        if self.is_log() { Ok(()) } else { self.write_back(&self.disk) }
    }

    fn lock(&self) -> io::Result<Box<dyn DirLock>> {
        self.files.lock()
    }
}

/// A segment of a log, whose syncs spring the trap.
struct Segment {
    shard: ShardId,
    file: Arc<dyn LogFile>,
    unsynced: Mutex<Vec<u8>>,
}

impl LogFile for Segment {
    fn len(&self) -> io::Result<u64> {
        self.file.len()
    }

    fn read_at(&self, buffer: &mut [u8], offset: u64) -> io::Result<usize> {
        self.file.read_at(buffer, offset)
    }

    fn write_at(&self, bytes: &[u8], offset: u64) -> io::Result<()> {
        self.unsynced.lock().extend_from_slice(bytes);
        self.file.write_at(bytes, offset)
    }

    fn sync_data(&self) -> io::Result<()> {
        let process = process::running();
        let bytes = std::mem::take(&mut *self.unsynced.lock());
        if process.is_up()
            && let Some(mut trap) = TRAP.take()
            && !trap(process, self.shard, &bytes)
        {
            TRAP.set(Some(trap));
        }
        self.file.sync_data()
    }
}

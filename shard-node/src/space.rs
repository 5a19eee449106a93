//! Disk space guard: rejects writes that would fill the disk while essential work still has space.
//!
//! A shard whose log or flushes hit a full disk rejects writes until a restart. So some space is
//! reserved, and free space is checked several times a second. New rows are rejected first. Deletes
//! are rejected once their own reserve is used up. Reads always continue, and writes resume as soon
//! as space is free. `maintenance` reclaims space.

use std::{
    fs,
    os::unix::fs::MetadataExt,
    path::{Path, PathBuf},
    sync::atomic::{AtomicBool, AtomicI64, AtomicU64, Ordering},
    time::{Duration, Instant},
};

use cortex_shard_api::{ShardError, ShardId};

use crate::storage::{PendingWrites, Storage};

/// Space that new rows must leave for deletes and for small catalog writes.
const FOR_DELETES: u64 = 64 << 20;

/// Space for log segments that are started or preallocated.
const FOR_LOG: u64 = 48 << 20;

/// On a small volume, each reserve is limited to the volume's size divided by this number.
const PART_MAX: u64 = 8;

/// Maximum age of a free-space measurement. A disk writes at most about 100 MB in that time, which
/// is less than the reserve.
const LOOK: Duration = Duration::from_millis(100);

/// Returns the space that a volume of this size keeps free for the log.
pub(crate) fn log_reserve(volume_bytes: u64) -> u64 {
    FOR_LOG.min(volume_bytes / PART_MAX)
}

/// The space that a write needs.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Need {
    /// The unknown amount written by a statement that adds or changes rows.
    Rows,
    /// Approximately this many bytes.
    Bytes(u64),
}

struct Volume {
    path: PathBuf,
    has_log: bool,
    has_state: bool,
}

/// The volumes of a shard.
pub(crate) struct Space {
    shard: ShardId,
    volumes: Vec<Volume>,
    begun: Instant,
    /// The time of the next measurement, in milliseconds since `begun`.
    look_at: AtomicU64,
    /// Bytes that may be written in total, and by new rows. Negative if free space is below the
    /// reserve.
    for_all: AtomicI64,
    for_rows: AtomicI64,
    /// True from the start of a compaction that reclaims space until its old files are removed.
    pub is_reclaiming: AtomicBool,
}

impl Space {
    /// Monitors those of the shard's directories that exist.
    pub(crate) fn new(shard: ShardId, directory: &Path) -> Space {
        let mut volumes: Vec<(u64, Volume)> = Vec::new();
        for name in ["log", "state"] {
            let path = directory.join(name);
            let Ok(device) = fs::metadata(&path).map(|it| it.dev()) else { continue };
            let (has_log, has_state) = (name == "log", name == "state");
            match volumes.iter_mut().find(|(other, _)| *other == device) {
                Some((_, volume)) => volume.has_state |= has_state,
                None => volumes.push((device, Volume { path, has_log, has_state })),
            }
        }
        Space {
            shard,
            volumes: volumes.into_iter().map(|(_, volume)| volume).collect(),
            begun: Instant::now(),
            look_at: AtomicU64::new(0),
            for_all: AtomicI64::new(i64::MAX),
            for_rows: AtomicI64::new(i64::MAX),
            is_reclaiming: AtomicBool::new(false),
        }
    }

    /// Returns the free and total bytes of the volume with the least free space.
    pub(crate) fn fullest_volume(&self) -> Option<(u64, u64)> {
        let found = self.volumes.iter().filter_map(|it| rustix::fs::statvfs(&it.path).ok());
        found
            .filter(|it| it.f_blocks > 0)
            .map(|it| (it.f_bavail * it.f_frsize, it.f_blocks * it.f_frsize))
            .min()
    }

    /// Rejects a write that would use the reserve.
    pub(crate) fn check(&self, storage: &dyn Storage, need: Need) -> Result<(), ShardError> {
        if self.has_room(storage, need) {
            return Ok(());
        }
        Err(ShardError::DiskFull { shard: self.shard })
    }

    pub(crate) fn has_room(&self, storage: &dyn Storage, need: Need) -> bool {
        let now = self.begun.elapsed().as_millis() as u64;
        if self.look_at.load(Ordering::Relaxed) <= now {
            self.look_at.store(now + LOOK.as_millis() as u64, Ordering::Relaxed);
            let (mut for_all, mut for_rows) = (i64::MAX, i64::MAX);
            let is_reclaiming = self.is_reclaiming.load(Ordering::Relaxed);
            for (all, rows) in self.volumes.iter().filter_map(|it| it.room(storage, is_reclaiming))
            {
                (for_all, for_rows) = (for_all.min(all), for_rows.min(rows));
            }
            self.for_all.store(for_all, Ordering::Relaxed);
            self.for_rows.store(for_rows, Ordering::Relaxed);
        }
        match need {
            Need::Rows => self.for_rows.load(Ordering::Relaxed) >= 0,
            Need::Bytes(n) => self.for_all.load(Ordering::Relaxed) >= n.min(1 << 60) as i64,
        }
    }
}

impl Volume {
    /// Returns the bytes that may be written in total and by new rows, or `None` if the system does
    /// not report free space.
    fn room(&self, storage: &dyn Storage, is_reclaiming: bool) -> Option<(i64, i64)> {
        let found = rustix::fs::statvfs(&self.path).ok().filter(|found| found.f_blocks > 0)?;
        let (free, size) = (found.f_bavail * found.f_frsize, found.f_blocks * found.f_frsize);
        let log = if self.has_log { log_reserve(size) } else { 0 };
        let ahead = if self.has_state { storage.ahead() } else { PendingWrites::default() };
        let left = free as i64 - (log + ahead.flush) as i64;
        // Deletes are still accepted while a compaction uses its reserve.
        let for_all = if ahead.is_compacting || is_reclaiming {
            left
        } else {
            left - ahead.compaction as i64
        };
        let deletes = FOR_DELETES.min(size / PART_MAX);
        Some((for_all, left - (ahead.compaction + deletes) as i64))
    }
}

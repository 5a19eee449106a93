//! Disk space guard: rejects writes that would fill the disk while essential work still has space.
//!
//! A shard whose log or flushes hit a full disk rejects writes until a restart. So some space is
//! reserved, and free space is checked several times a second. New rows are rejected first. Deletes
//! are rejected once their own reserve is used up. Reads always continue, and writes resume as soon
//! as space is free. `volume` has the accounts, and `maintenance` reclaims space.

use std::{
    path::Path,
    sync::atomic::{AtomicU64, AtomicUsize, Ordering},
    time::{Duration, Instant},
};

use cortex_shard_api::{ShardError, ShardId};
use parking_lot::Mutex;

use crate::{
    storage::{PendingWrites, Storage},
    volume::{Claim, MEASUREMENT_AGE_MAX, Purpose, Reservation, Volume, charge_spill},
};

/// A transaction of this size reserves its space while it grows. Otherwise some shards could commit
/// their part of a load, and others reject theirs.
pub(crate) const LARGE_BYTES: u64 = 1 << 20;

/// Writers wait only for compactions that run. If those keep failing, new rows are rejected at this
/// height, far below the 261 runs that a manifest can list.
const HEIGHT_MAX: usize = 64;

/// How long a write waits for retained tables to be deleted, and how long a gateway's offer lasts.
const OFFER_WAIT: Duration = Duration::from_secs(8);

/// After a wait in vain, writes fail at once for this time.
const OFFER_PAUSE: Duration = Duration::from_secs(30);

/// The space that a transaction holds on the volumes of its shard, until the value is dropped.
#[derive(Default)]
pub(crate) struct CommitSpace(Mutex<[Option<Reservation>; 2]>);

struct UsedVolume {
    volume: Volume,
    has_log: bool,
    has_state: bool,
}

/// The volumes of a shard.
pub(crate) struct Space {
    shard: ShardId,
    volumes: Vec<UsedVolume>,
    begun: Instant,
    /// The time of the next update of the claims, in milliseconds since `begun`.
    claim_at: AtomicU64,
    height: AtomicUsize,
    offered_at: Mutex<Option<Instant>>,
    timed_out_at: Mutex<Option<Instant>>,
}

impl Space {
    /// Monitors those of the shard's directories that exist.
    pub(crate) fn new(shard: ShardId, directory: &Path) -> Space {
        cortex_limits::spill::set_account(charge_spill);
        let mut volumes: Vec<UsedVolume> = Vec::new();
        for name in ["log", "state"] {
            let Ok(volume) = Volume::of(&directory.join(name)) else { continue };
            let (has_log, has_state) = (name == "log", name == "state");
            match volumes.iter_mut().find(|it| it.volume.is_same(&volume)) {
                Some(used) => used.has_state |= has_state,
                None => volumes.push(UsedVolume { volume, has_log, has_state }),
            }
        }
        let (claim_at, height, offered_at, timed_out_at) = Default::default();
        Space { shard, volumes, begun: Instant::now(), claim_at, height, offered_at, timed_out_at }
    }

    /// Returns the free and total bytes of the volume with the least free space.
    pub(crate) fn fullest_volume(&self) -> Option<(u64, u64)> {
        self.volumes.iter().filter_map(|it| it.volume.measure()).min()
    }

    fn update_claims(&self, storage: &dyn Storage) {
        let now = self.begun.elapsed().as_millis() as u64;
        if self.claim_at.load(Ordering::Relaxed) > now {
            return;
        }
        self.claim_at.store(now + MEASUREMENT_AGE_MAX.as_millis() as u64, Ordering::Relaxed);
        let pending = storage.ahead();
        self.height.store(pending.height, Ordering::Relaxed);
        for used in &self.volumes {
            let PendingWrites { flush, compaction, .. } =
                if used.has_state { pending } else { PendingWrites::default() };
            used.volume.claim(Claim { has_log: used.has_log, flush, compaction });
        }
    }

    /// True if new rows would leave the reserves.
    pub(crate) fn has_room(&self, storage: &dyn Storage) -> bool {
        self.update_claims(storage);
        self.volumes.iter().all(|it| it.volume.accepts_rows())
    }

    /// Retries `fits` for a while if a gateway has retained tables to delete.
    async fn await_space(&self, fits: impl Fn() -> bool) -> Result<(), ShardError> {
        let is_within =
            |at: &Mutex<Option<Instant>>, time| at.lock().is_some_and(|it| it.elapsed() < time);
        let mut begun = None;
        while !fits() {
            if begun.get_or_insert_with(Instant::now).elapsed() >= OFFER_WAIT {
                *self.timed_out_at.lock() = Some(Instant::now());
            }
            if !is_within(&self.offered_at, OFFER_WAIT)
                || is_within(&self.timed_out_at, OFFER_PAUSE)
            {
                return Err(ShardError::DiskFull { shard: self.shard });
            }
            tokio::time::sleep(MEASUREMENT_AGE_MAX).await;
        }
        Ok(())
    }

    /// Answers `offer_space`.
    pub(crate) fn offer(&self, storage: &dyn Storage) -> u64 {
        *self.offered_at.lock() = Some(Instant::now());
        self.shortage(storage)
    }

    /// Returns the bytes to free for a safe distance from the rejection of rows.
    pub(crate) fn shortage(&self, storage: &dyn Storage) -> u64 {
        self.update_claims(storage);
        self.volumes.iter().map(|it| it.volume.shortage()).max().unwrap_or(0)
    }

    /// Rejects a statement that adds or changes rows, if the disk cannot take them.
    pub(crate) async fn check(&self, storage: &dyn Storage) -> Result<(), ShardError> {
        let shard = self.shard;
        self.await_space(|| self.has_room(storage)).await?;
        match self.height.load(Ordering::Relaxed) {
            ..HEIGHT_MAX => Ok(()),
            height => Err(ShardError::Io {
                shard,
                context: "could not write rows".to_owned(),
                error: format!("{height} sorted runs are not compacted; see cortex.problems"),
            }),
        }
    }

    /// Reserves the bytes of a commit once for the log and once for the files of the state.
    pub(crate) async fn reserve(
        &self,
        storage: &dyn Storage,
        held: &CommitSpace,
        bytes: u64,
    ) -> Result<(), ShardError> {
        self.await_space(|| self.try_reserve(storage, held, bytes)).await
    }

    fn try_reserve(&self, storage: &dyn Storage, held: &CommitSpace, bytes: u64) -> bool {
        self.update_claims(storage);
        self.volumes.iter().zip(&mut *held.0.lock()).all(|(used, held)| {
            let bytes = bytes * (u64::from(used.has_log) + u64::from(used.has_state));
            match held {
                Some(reservation) => used.volume.resize(reservation, bytes),
                None => {
                    *held = used.volume.reserve(Purpose::Commit, bytes);
                    held.is_some()
                }
            }
        })
    }
}

//! Runs the flushes and compactions of a tree until none is due, and slows writers that outpace them.

use std::{
    panic::{AssertUnwindSafe, catch_unwind},
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
    thread,
    time::{Duration, Instant},
};

use cortex_shard_api::usage::StorageHealth;
use parking_lot::Mutex;

use super::{Tree, policy::GARBAGE_SHARE};
use crate::storage::{
    StorageError,
    workers::{COMPACTIONS, FLUSHES},
};

/// A writer waits while so many memtables wait for their flush.
const SEALED_MAX: usize = 3;

/// From this height on, writes are limited to `SLOWED_BYTES_PER_SECOND`. The rate halves with every
/// two further runs.
const SLOWED_HEIGHT: usize = 12;
const SLOWED_BYTES_PER_SECOND: f64 = 64e6;
const DELAY_MAX: Duration = Duration::from_millis(250);

/// From this height on, writes wait for compactions.
const HEIGHT_MAX: usize = 24;

const POLL: Duration = Duration::from_millis(2);

/// The pause after a failure, or after a compaction found too little free space.
const RETRY_PAUSE: Duration = Duration::from_secs(2);

#[derive(Clone, Copy, Debug)]
pub(super) enum Work {
    Flush,
    Compaction,
}

/// The state of one kind of work.
#[derive(Default)]
struct Progress {
    /// True from the request until the step has ended.
    is_active: bool,
    /// True if the tree has changed since the step began.
    is_outdated: bool,
    failure: Option<StorageError>,
    retry_at: Option<Instant>,
}

#[derive(Default)]
pub(super) struct Background {
    progress: [Mutex<Progress>; 2],
    stalled_micros: AtomicU64,
}

impl Tree {
    fn progress(&self, work: Work) -> parking_lot::MutexGuard<'_, Progress> {
        self.background.progress[work as usize].lock()
    }

    /// Starts the work that is due, without waiting for it.
    pub(in crate::storage) fn wake(self: &Arc<Tree>) {
        if self.n_sealed() > 0 || self.is_unsaved() {
            self.request(Work::Flush);
        } else if self.height() > 0 {
            self.request(Work::Compaction);
        }
    }

    fn request(self: &Arc<Tree>, work: Work) {
        let mut progress = self.progress(work);
        progress.is_outdated = true;
        if std::mem::replace(&mut progress.is_active, true) {
            return;
        }
        drop(progress);
        let tree = Arc::downgrade(self);
        let pool = match work {
            Work::Flush => &FLUSHES,
            Work::Compaction => &COMPACTIONS,
        };
        pool.run(move || tree.upgrade().into_iter().for_each(|tree| tree.step(work)));
    }

    fn step(self: &Arc<Tree>, work: Work) {
        self.progress(work).is_outdated = false;
        let run = || match work {
            Work::Flush => Ok(self.flush_one()? || self.save()?),
            Work::Compaction => {
                // A repair that fails must not block the compactions.
                let repaired = self.repair_once();
                Ok(self.compact_once(GARBAGE_SHARE)? || repaired?)
            }
        };
        let result = catch_unwind(AssertUnwindSafe(run))
            .unwrap_or_else(|_| Err(StorageError::Io("a storage thread panicked".to_owned())));
        if self.check_open().is_err() {
            return;
        }
        let has_changed = matches!(result, Ok(true));
        if result.is_err() {
            self.retry_later(work);
        }
        let mut progress = self.progress(work);
        if let (Err(error), None) = (&result, &progress.failure) {
            let directory = self.directory.display();
            tracing::error!(%directory, ?work, %error, "background work failed, and is retried");
        }
        (progress.is_active, progress.failure) = (false, result.err());
        let continues = has_changed || progress.is_outdated && progress.failure.is_none();
        drop(progress);
        if continues {
            self.request(work);
        }
        if has_changed && matches!(work, Work::Flush) {
            self.request(Work::Compaction);
        }
    }

    pub(super) fn retry_later(&self, work: Work) {
        self.progress(work).retry_at = Some(Instant::now() + RETRY_PAUSE);
    }

    /// Repeats work whose pause has ended.
    pub(in crate::storage) fn retry(self: &Arc<Tree>) {
        for work in [Work::Flush, Work::Compaction] {
            let due = self.progress(work).retry_at.take_if(|at| *at <= Instant::now());
            due.inspect(|_| self.request(work));
        }
        let is_paused = self.progress(Work::Compaction).retry_at.is_some();
        if !is_paused && self.runs().iter().flatten().any(|file| file.may_be_repairable()) {
            self.request(Work::Compaction);
        }
    }

    /// Fails if the last flush has failed.
    pub(in crate::storage) fn check(&self) -> Result<(), StorageError> {
        let Some(error) = self.progress(Work::Flush).failure.clone() else { return Ok(()) };
        let what = format!("could not flush {} to disk: {error}", self.directory.display());
        Err(match error {
            StorageError::Full(_) => StorageError::Full(what),
            StorageError::Io(_) | StorageError::Corrupt(_) => StorageError::Io(what),
        })
    }

    pub(in crate::storage) fn is_compacting(&self) -> bool {
        self.progress(Work::Compaction).is_active
    }

    /// Delays a write of this size as the backlog requires. It waits only for work in progress, so
    /// it cannot hang.
    pub(in crate::storage) fn admit(&self, n_bytes: usize) -> Result<(), StorageError> {
        let wait = |time: Duration| {
            thread::sleep(time);
            self.background.stalled_micros.fetch_add(time.as_micros() as u64, Ordering::Relaxed);
        };
        while self.n_sealed() >= if crate::budget::are_memtables_full() { 1 } else { SEALED_MAX } {
            self.check()?;
            wait(POLL);
        }
        while self.height() >= HEIGHT_MAX && self.is_compacting() {
            wait(POLL);
        }
        if let Some(excess) = self.height().checked_sub(SLOWED_HEIGHT)
            && self.is_compacting()
        {
            let rate = SLOWED_BYTES_PER_SECOND / 2_f64.powf(excess.min(HEIGHT_MAX) as f64 / 2.0);
            wait(Duration::from_secs_f64(n_bytes as f64 / rate).min(DELAY_MAX));
        }
        Ok(())
    }

    /// Adds this tree to the health of its shard.
    pub(in crate::storage) fn report(&self, health: &mut StorageHealth) {
        let runs = self.runs();
        health.n_runs = health.n_runs.max(runs.len() as u64);
        health.stalled_micros += self.background.stalled_micros.load(Ordering::Relaxed);
        health.is_stalled |= runs.len() >= SLOWED_HEIGHT || self.n_sealed() >= SEALED_MAX;
        for work in [Work::Flush, Work::Compaction] {
            if let Some(error) = &self.progress(work).failure {
                health.failure = Some(format!("{}: {error}", self.directory.display()));
            }
        }
        if runs.iter().flatten().any(|file| file.has_panicked.load(Ordering::Relaxed)) {
            health.failure = Some(format!("{}: a compaction panicked", self.directory.display()));
        }
        for damage in runs.iter().flatten().filter_map(|file| file.damage()) {
            health.n_damaged_files += 1;
            health.damage.get_or_insert_with(|| damage.to_owned());
        }
    }
}

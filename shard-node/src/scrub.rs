//! Reads all files of a shard slowly, to find damage while another replica still has the data.

use std::{
    sync::Arc,
    time::{Duration, Instant},
};

use cortex_shard_api::LogIndex;
use parking_lot::Mutex;

use crate::{
    core::Core,
    log::{LogError, LogId, ShardLog},
    storage::{ScrubStep, StorageError},
};

/// The limit for all shards of a process together, which is about 360 GB a day.
const BYTES_PER_SECOND: f64 = (4 << 20) as f64;

/// A restarted process first needs its disk to fill its caches.
const FIRST_PAUSE: Duration = Duration::from_secs(10 * 60);
const PAUSE: Duration = Duration::from_secs(24 * 60 * 60);

/// Time in which nothing was read is made up for, up to this limit.
const CREDIT_MAX: Duration = Duration::from_secs(1);

/// A smaller read costs a disk about as much.
const READ_BYTES_MIN: u64 = 64 << 10;
const LOG_STEP_BYTES: usize = 1 << 20;

/// The time until which earlier reads use up the rate.
static BUSY_UNTIL: Mutex<Option<Instant>> = Mutex::new(None);

pub(crate) struct Scrub {
    next_pass: Instant,
    steps: Vec<ScrubStep>,
}

impl Scrub {
    pub(crate) fn new() -> Scrub {
        Scrub { next_pass: Instant::now() + FIRST_PAUSE, steps: Vec::new() }
    }

    /// Reads as much as the rate allows. Returns true at the end of a pass.
    pub(crate) fn advance(&mut self, core: &Core, now: Instant) -> bool {
        if now < self.next_pass {
            return false;
        }
        if self.steps.is_empty() {
            self.steps = core.storage.scrub();
            // A process that restarts often must not verify the same files each time.
            let first = LogId::random().0 as usize % self.steps.len().max(1);
            self.steps.rotate_left(first);
            self.steps.push(log_step(core.log.clone()));
        }
        while let Some(step) = self.steps.last_mut() {
            if BUSY_UNTIL.lock().is_some_and(|until| until > now) {
                return false;
            }
            let n_bytes = step().unwrap_or_else(|error| {
                tracing::warn!(shard = %core.id, %error, "the scrub could not verify a file");
                0
            });
            if n_bytes == 0 {
                self.steps.pop();
            }
            let mut until = BUSY_UNTIL.lock();
            let cost =
                Duration::from_secs_f64(n_bytes.max(READ_BYTES_MIN) as f64 / BYTES_PER_SECOND);
            *until = Some((*until).max(now.checked_sub(CREDIT_MAX)).unwrap_or(now) + cost);
        }
        self.next_pass = now + PAUSE;
        true
    }
}

fn log_step(log: Arc<dyn ShardLog>) -> ScrubStep {
    let (mut next, end) = (LogIndex(0), LogIndex(log.durable_index().0 + 1));
    Box::new(move || match log.read(next.max(log.first_index())..end, LOG_STEP_BYTES) {
        Ok(entries) => {
            next = entries.last().map_or(end, |last| LogIndex(last.index.0 + 1));
            Ok(entries.iter().map(|it| it.payload.len() as u64).sum())
        }
        Err(LogError::Purged { .. }) => Ok(READ_BYTES_MIN),
        Err(error) => Err(StorageError::Io(error.to_string())),
    })
}

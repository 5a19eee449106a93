//! The threads that maintain a shard's vector indexes, and the process-wide limit on concurrent
//! linking.

use std::{
    num::NonZero,
    panic::{AssertUnwindSafe, catch_unwind},
    sync::Arc,
    thread::{self, JoinHandle},
    time::Duration,
};

use cortex_shard_api::ShardError;
use crossbeam_channel::{Receiver, RecvTimeoutError};
use parking_lot::{Condvar, Mutex};

use super::index::Index;
use crate::core::Core;

/// Threads of a shard: one may build for minutes while the other keeps the rest up to date.
pub(super) const WORKERS: usize = 2;

/// How often an idle thread checks for time-based work: entries that are no longer visible to any
/// reader.
const TICK: Duration = Duration::from_secs(1);

/// A job for a worker.
pub(super) enum Job {
    Index(Arc<Index>),
    /// Stops one worker.
    Stop,
}

/// Starts a worker.
pub(super) fn start(
    core: &Arc<Core>,
    jobs: Receiver<Job>,
    n: usize,
) -> std::io::Result<JoinHandle<()>> {
    let core = core.clone();
    let name = format!("shard-{}-vectors-{n}", core.id);
    thread::Builder::new().name(name).spawn(move || run(&core, &jobs))
}

fn run(core: &Core, jobs: &Receiver<Job>) {
    loop {
        match jobs.recv_timeout(TICK) {
            Ok(Job::Index(index)) => {
                index.turn.begin();
                // A panic costs one index, not the thread that all need.
                if catch_unwind(AssertUnwindSafe(|| index.work(core))).is_err() {
                    let what = "a thread for vector indexes panicked".to_owned();
                    index.fail(core, ShardError::Internal { shard: core.id, what });
                }
                if index.turn.end() {
                    core.vectors.queue(&index);
                }
            }
            Err(RecvTimeoutError::Timeout) => core.vectors.wake_aged(core),
            Ok(Job::Stop) | Err(RecvTimeoutError::Disconnected) => return,
        }
    }
}

/// Threads of this process that link vectors now: all shards together keep every core busy, and no more.
static LINKERS: Mutex<usize> = Mutex::new(0);
static LINKER_ENDED: Condvar = Condvar::new();

/// Permits for a number of threads to link.
pub(super) struct Linkers(pub usize);

impl Linkers {
    /// As many as are free, up to `n_wanted`; `None` if there are none.
    pub(super) fn try_take(n_wanted: usize) -> Option<Linkers> {
        let mut n_linking = LINKERS.lock();
        let n = n_wanted.min(n_cores().saturating_sub(*n_linking));
        *n_linking += n;
        (n > 0).then(|| Linkers(n))
    }

    /// Takes all free permits, waiting for at least one. Returns `None` if `is_stopping` becomes
    /// true meanwhile.
    pub(super) fn take(is_stopping: impl Fn() -> bool) -> Option<Linkers> {
        while !is_stopping() {
            if let Some(linkers) = Linkers::try_take(usize::MAX) {
                return Some(linkers);
            }
            LINKER_ENDED.wait_for(&mut LINKERS.lock(), TICK / 10);
        }
        None
    }
}

fn n_cores() -> usize {
    thread::available_parallelism().map_or(1, NonZero::get)
}

impl Drop for Linkers {
    fn drop(&mut self) {
        *LINKERS.lock() -= self.0;
        LINKER_ENDED.notify_all();
    }
}

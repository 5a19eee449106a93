//! The threads that flush and compact the trees of all shards of a process.
//!
//! Each tree queues at most one flush and one compaction, and queues its next one behind those of
//! the other trees. Flushes have their own threads, so that they never wait for a compaction.

use std::{sync::LazyLock, thread};

use crossbeam_channel::{Sender, unbounded};

/// Half of the cores may compact. With two threads, a small tree can pass a large one.
const THREADS_MIN: usize = 2;
const THREADS_MAX: usize = 16;

pub(super) static FLUSHES: LazyLock<Pool> = LazyLock::new(|| Pool::start("cortexdb-flush"));
pub(super) static COMPACTIONS: LazyLock<Pool> = LazyLock::new(|| Pool::start("cortexdb-compact"));

type Job = Box<dyn FnOnce() + Send>;

pub(super) struct Pool(Sender<Job>);

impl Pool {
    fn start(name: &str) -> Pool {
        let (sender, jobs) = unbounded::<Job>();
        let n_cores = thread::available_parallelism().map_or(1, usize::from);
        for _ in 0..(n_cores / 2).clamp(THREADS_MIN, THREADS_MAX) {
            let (thread, jobs) = (thread::Builder::new().name(name.to_owned()), jobs.clone());
            if let Err(error) = thread.spawn(move || jobs.iter().for_each(|job| job())) {
                tracing::error!(%error, name, "could not start a storage thread");
            }
        }
        Pool(sender)
    }

    /// Queues a job, or runs it at once if no thread could be started.
    pub(super) fn run(&self, job: impl FnOnce() + Send + 'static) {
        if let Err(unsent) = self.0.send(Box::new(job)) {
            unsent.0();
        }
    }
}

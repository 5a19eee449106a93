//! The threads that maintain a shard's vector indexes.

use std::{
    panic::{AssertUnwindSafe, catch_unwind},
    sync::{Arc, Weak},
    thread::{self, JoinHandle},
    time::Duration,
};

use cortex_shard_api::ShardError;
use crossbeam_channel::{Receiver, RecvTimeoutError};

use super::index::Index;
use crate::core::Core;

/// Threads of a shard: one may read or save a large index while the other keeps the rest up to date.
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
    let mut has_worked = false;
    loop {
        match jobs.recv_timeout(TICK) {
            Ok(Job::Index(index)) => {
                take_turn(core, &index);
                has_worked = true;
            }
            Err(RecvTimeoutError::Timeout) => {
                // The allocator returns the free pages of a thread only on that thread.
                if std::mem::take(&mut has_worked) {
                    cortex_limits::process::purge();
                }
                core.vectors.wake_aged(core);
            }
            Ok(Job::Stop) | Err(RecvTimeoutError::Disconnected) => return,
        }
    }
}

/// Replaces the workers in a simulation. The pauses let searches meet rows that are not indexed.
pub(super) async fn simulate(core: Weak<Core>, jobs: Receiver<Job>) {
    loop {
        tokio::time::sleep(TICK / 10).await;
        let Some(core) = core.upgrade() else { return };
        match jobs.try_recv() {
            Ok(Job::Index(index)) => take_turn(&core, &index),
            _ => core.vectors.wake_aged(&core),
        }
    }
}

fn take_turn(core: &Core, index: &Arc<Index>) {
    index.turn.begin();
    // A panic costs one index, not the thread that all need.
    if catch_unwind(AssertUnwindSafe(|| index.work(core))).is_err() {
        let what = "a thread for vector indexes panicked".to_owned();
        index.fail(core, ShardError::Internal { shard: core.id, what });
    }
    if index.turn.end() {
        core.vectors.queue(index);
    }
}

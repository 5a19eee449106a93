//! The memory limit of the process.
//!
//! The measure is resident memory, which is also the kernel's. As it rises, operators spill first.
//! Then the largest statement fails, and finally every large statement that goes on running.

use std::sync::{
    Arc, LazyLock, OnceLock, Weak,
    atomic::{AtomicU64, AtomicUsize, Ordering},
};

use parking_lot::Mutex;

use crate::{Interrupt, Monitor, clock, machine};

/// The three thresholds, in percent of the limit.
const SPILL_PERCENT: usize = 65;
const LARGEST_PERCENT: usize = 80;
const ALL_PERCENT: usize = 88;

/// One statement's budget is at most this part of the limit, because a growing buffer is briefly
/// there twice.
const BUDGET_PART: usize = 3;

/// A statement below this size never fails for the process's sake.
const LARGE_BYTES_MIN: usize = 2 << 20;

/// How long a stopped statement gets to free its memory before the next one is stopped.
const RELEASE_MILLIS: u64 = 100;

/// How often the allocator is asked to return free memory to the system.
const PURGE_MILLIS: u64 = 20;

static LIMIT: OnceLock<usize> = OnceLock::new();
static PURGE: OnceLock<fn()> = OnceLock::new();

/// The last measurement, its time, and the time of the last purge.
static RESIDENT: AtomicUsize = AtomicUsize::new(0);
static MEASURED_AT: AtomicU64 = AtomicU64::new(0);
static PURGED_AT: AtomicU64 = AtomicU64::new(0);

/// Bytes that statements are about to allocate.
static PROMISED: AtomicUsize = AtomicUsize::new(0);

static LARGE: Mutex<Large> = Mutex::new(Large { monitors: Vec::new(), stopped_at: 0 });

/// The statements that have been large at some time.
struct Large {
    monitors: Vec<Weak<Monitor>>,
    stopped_at: u64,
}

/// Replaces the limit that the machine and the cgroup give. It must precede the opening of shards.
pub fn set_limit(bytes: usize) {
    let _ = LIMIT.set(bytes);
}

/// Sets the function that returns the allocator's free memory to the system.
pub fn set_purge(purge: fn()) {
    let _ = PURGE.set(purge);
}

/// Returns the memory limit of the process in bytes, if it is known.
pub fn limit() -> Option<usize> {
    static DETECTED: LazyLock<Option<usize>> = LazyLock::new(machine::memory);
    LIMIT.get().copied().or_else(|| *DETECTED)
}

/// Returns `1 / part` of the limit, or `usize::MAX` if the limit is unknown.
pub fn share(part: usize) -> usize {
    limit().map_or(usize::MAX, |limit| limit / part)
}

pub(crate) fn budget_max() -> usize {
    share(BUDGET_PART)
}

/// Returns true if operators and write sets should go to disk, and caches should not grow.
pub fn is_short() -> bool {
    is_above(SPILL_PERCENT)
}

fn is_above(percent: usize) -> bool {
    let Some(threshold) = limit().map(|limit| limit / 100 * percent) else { return false };
    let now = clock::now();
    let measure = || RESIDENT.store(machine::resident().unwrap_or(0), Ordering::Relaxed);
    let is_over =
        || RESIDENT.load(Ordering::Relaxed) + PROMISED.load(Ordering::Relaxed) > threshold;
    if MEASURED_AT.swap(now, Ordering::Relaxed) != now {
        measure();
    }
    if is_over() && purge() {
        measure();
    }
    is_over()
}

/// Returns the allocator's free memory to the system. Returns false if that was just done.
pub fn purge() -> bool {
    let now = clock::now();
    let is_due = now >= PURGED_AT.load(Ordering::Relaxed) + PURGE_MILLIS;
    if is_due {
        PURGED_AT.store(now, Ordering::Relaxed);
        PURGE.get().inspect(|purge| purge());
    }
    is_due
}

/// Replaces an earlier announcement of an allocation with a new one.
pub(crate) fn promise(bytes: usize, before: usize) {
    if bytes != before {
        PROMISED.fetch_add(bytes.wrapping_sub(before), Ordering::Relaxed);
    }
}

/// Stops a statement if the process is near its limit. The caller is about to allocate `more`.
pub(crate) fn enforce(caller: &Arc<Monitor>, more: usize) {
    let own = caller.size().saturating_add(more);
    if own < LARGE_BYTES_MIN {
        return;
    }
    if !caller.is_listed.swap(true, Ordering::Relaxed) {
        let monitors = &mut LARGE.lock().monitors;
        monitors.retain(|monitor| monitor.strong_count() > 0);
        monitors.push(Arc::downgrade(caller));
    }
    if !is_above(LARGEST_PERCENT) {
        return;
    }
    let (mut large, now) = (LARGE.lock(), clock::now());
    if now >= large.stopped_at + RELEASE_MILLIS {
        let running = large.monitors.iter().filter_map(Weak::upgrade);
        let running = running.filter(|it| it.stopped().is_none() && !it.is_shielded());
        let largest = running.map(|it| (it.size(), it)).max_by_key(|(size, _)| *size);
        let largest = largest.filter(|(size, _)| *size > own);
        largest.as_ref().map_or(caller, |(_, monitor)| monitor).stop(Interrupt::ProcessMemory);
        large.stopped_at = now;
    }
    drop(large);
    if is_above(ALL_PERCENT) {
        caller.stop(Interrupt::ProcessMemory);
    }
}

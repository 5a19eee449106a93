//! The memory limit of the process.
//!
//! The measure is resident memory, which is also the kernel's. As it rises, caches shrink first,
//! and then operators spill. Then the largest statement fails, and finally every large statement
//! that goes on running (docs/adr/0034).

use std::sync::{
    Arc, LazyLock, OnceLock, Weak,
    atomic::{AtomicU64, AtomicUsize, Ordering},
};

use parking_lot::Mutex;

use crate::{Interrupt, Monitor, budget::Part, clock, huge_pages, machine};

/// The three thresholds, in percent of the limit.
const SPILL_PERCENT: usize = 65;
const LARGEST_PERCENT: usize = 80;
const ALL_PERCENT: usize = 88;

/// A cache grows while the process is below the first percentage, and shrinks above the second.
/// The cache that is cheapest to fill again comes first.
const CACHE_PERCENTS: [(Part, usize, usize); 3] =
    [(Part::PageCache, 50, 58), (Part::ColumnCache, 60, SPILL_PERCENT), (Part::Bm25Cache, 72, 77)];

/// Huge pages add about 200 MB of resident memory, which a smaller limit cannot spare.
const HUGE_PAGES_LIMIT_MIN: usize = 3 << 29;

/// A batch takes this part of the limit, because a statement holds dozens of batches.
const BATCH_PART: usize = 256;
const BATCH_BYTES_MAX: usize = 64 << 20;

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

/// The time at which caches were last asked to shrink. The lock is held while they do.
static RECLAIMED_AT: Mutex<u64> = Mutex::new(0);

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

/// Returns the size at which a batch of wide rows ends.
pub fn batch_bytes() -> usize {
    share(BATCH_PART).min(BATCH_BYTES_MAX)
}

/// Returns true if operators, write sets and memtables should go to disk. Caches shrink first.
pub fn is_short() -> bool {
    balance();
    demand() > level(SPILL_PERCENT)
}

/// Returns the bytes by which a cache may grow.
pub fn free_for(cache: Part) -> usize {
    balance();
    let percents = CACHE_PERCENTS.iter().find(|it| it.0 == cache);
    percents.map_or(0, |it| level(it.1).saturating_sub(demand()))
}

/// Returns true if `more` bytes fit below a percentage of the limit. Caches shrink for them,
/// unless that cannot be enough.
pub fn fits(more: usize, percent: usize) -> bool {
    let excess = || demand().saturating_add(more).saturating_sub(level(percent));
    measure();
    balance();
    if excess() > 0 {
        purge_now();
    }
    let cached: usize = CACHE_PERCENTS.iter().map(|it| it.0.bytes()).sum();
    if excess() <= cached && (more > 0 || excess() > 0) {
        let _reclaiming = RECLAIMED_AT.lock();
        reclaim(more);
    }
    excess() == 0
}

/// Shrinks caches if the process needs their memory. It is cheap enough to call for every batch.
pub fn balance() {
    let (now, (_, grow_percent, shrink_percent)) = (clock::now(), CACHE_PERCENTS[0]);
    if MEASURED_AT.swap(now, Ordering::Relaxed) != now {
        measure();
        if share(1) < HUGE_PAGES_LIMIT_MIN || demand() > level(LARGEST_PERCENT) {
            huge_pages::allow(false);
        } else if demand() < level(grow_percent) {
            huge_pages::allow(true);
        }
    }
    if demand() > level(shrink_percent)
        && let Some(mut reclaimed_at) = RECLAIMED_AT.try_lock()
        && now >= *reclaimed_at + PURGE_MILLIS
    {
        reclaim(0);
        *reclaimed_at = clock::now();
    }
}

/// Shrinks each cache whose threshold the process would exceed with `more` bytes.
fn reclaim(more: usize) {
    let mut is_purged = false;
    let above = |percent| demand().saturating_add(more).saturating_sub(level(percent));
    for (cache, grow_percent, shrink_percent) in CACHE_PERCENTS {
        // Statements soon reuse the allocator's free memory. Faulting it in after each purge would
        // cost more than a smaller page cache does.
        if cache != Part::PageCache && !is_purged && above(shrink_percent) > 0 {
            purge_now();
            is_purged = true;
        }
        // Scattered evictions free few whole pages, so one round may not be enough.
        while above(shrink_percent) > 0 && cache.shrink(above(grow_percent)) {
            purge_now();
            is_purged = true;
        }
    }
}

fn level(percent: usize) -> usize {
    share(100).saturating_mul(percent)
}

fn measure() {
    RESIDENT.store(machine::resident().unwrap_or(0), Ordering::Relaxed);
}

/// Returns the resident and the promised bytes.
fn demand() -> usize {
    RESIDENT.load(Ordering::Relaxed).saturating_add(PROMISED.load(Ordering::Relaxed))
}

/// Returns true if a statement must fail. Memtables and write sets are on their way to disk by
/// then, so they count only toward the last threshold.
fn is_exhausted() -> bool {
    let leaving = Part::Memtables.bytes() + Part::WriteSets.bytes();
    demand() > level(LARGEST_PERCENT).saturating_add(leaving).min(level(ALL_PERCENT))
}

fn purge_now() {
    PURGED_AT.store(clock::now(), Ordering::Relaxed);
    PURGE.get().inspect(|purge| purge());
    measure();
}

/// Returns the allocator's free memory to the system. Returns false if that was just done.
pub fn purge() -> bool {
    let now = clock::now();
    let is_due = now >= PURGED_AT.load(Ordering::Relaxed) + PURGE_MILLIS;
    if is_due {
        purge_now();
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
    balance();
    if is_exhausted() {
        // Waits for a thread that is shrinking the caches.
        let _reclaiming = RECLAIMED_AT.lock();
        reclaim(0);
    }
    if !is_exhausted() {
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
    if demand() > level(ALL_PERCENT) {
        caller.stop(Interrupt::ProcessMemory);
    }
}

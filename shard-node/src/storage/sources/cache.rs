//! The page cache. All shards of a process share it, so a busy shard uses the part of idle ones.
//!
//! Beyond its minimum size, the cache uses the memory that the process and the machine leave free
//! (docs/adr/0034). A full cache keeps a new page only if the page is read again soon, so a long
//! scan does not evict the pages in use.

use std::{
    sync::{
        Arc, Weak,
        atomic::{AtomicBool, AtomicU64, Ordering::Relaxed},
    },
    time::{Duration, Instant},
};

use bytes::Bytes;
use cortex_limits::{
    budget::{self, Charge, Part},
    count_bytes, machine, process, uncounted,
};
use hashbrown::{DefaultHashBuilder, HashSet};
use parking_lot::Mutex;
use quick_cache::{
    OptionsBuilder, Weighter,
    sync::{Cache, DefaultLifecycle},
};

use super::{file::NEXT_FILE, page::Page};

/// Each part of the cache has its own lock. A part must have room for the index of a large file.
const PART_BYTES_MIN: u64 = 32 << 20;
const PARTS_MAX: u64 = 64;

const TYPICAL_PAGE_BYTES: u64 = 4 << 10;

/// The minimum size is at most this part of the process's memory, for any number of shards.
const MINIMUM_PART: usize = 16;

/// The capacity is reconsidered after so many inserted bytes.
const STEP_BYTES: u64 = 1 << 20;

/// The cache does not grow for this long after it had to shrink: the demand is likely to return.
const GROWTH_PAUSE: Duration = Duration::from_secs(5);

/// Processes that share a machine or a cgroup each have its whole memory as their default limit.
/// So the cache stops growing, and then shrinks, when that memory is this full.
const MACHINE_GROW_PERCENT: usize = 65;
const MACHINE_SHRINK_PERCENT: usize = 80;
const MACHINE_POLL: Duration = Duration::from_millis(400);

/// The allocator returns free memory only while the process is busy. The rest would count as used.
const PURGE_PAUSE: Duration = Duration::from_secs(3);

/// The pages of closed files are removed after this part of the cache was inserted, or after so
/// many files. That spreads the cost of visiting all pages.
const SWEEP_PART: u64 = 8;
const CLOSED_FILES_MAX: usize = 1_024;

/// A full cache takes this part of the extents that vector searches miss. The other reads evict
/// nothing, and reuse buffers that are still in the CPU's cache.
const ADMITTED_PART: u64 = 8;

/// A number that is unique to a file in this process, and an offset in the file.
pub(super) type PageId = (u64, u64);

#[derive(Clone)]
struct ByMemory;

impl Weighter<PageId, Arc<Page>> for ByMemory {
    fn weight(&self, _: &PageId, page: &Arc<Page>) -> u64 {
        page.memory() as u64
    }
}

type Pages = Cache<PageId, Arc<Page>, ByMemory, DefaultHashBuilder>;

static SHARED: Mutex<Weak<Shared>> = Mutex::new(Weak::new());

struct Shared {
    pages: Pages,
    /// The sum of the shards' shares.
    shares: AtomicU64,
    /// Bytes inserted since the last sweep.
    inserted: AtomicU64,
    /// True if the last attempt to grow found too little free memory.
    is_full: AtomicBool,
    closed_files: Mutex<HashSet<u64>>,
    /// Held while the capacity changes.
    paused_until: Mutex<Instant>,
    machine_polled_at: Mutex<Instant>,
    purged_at: Mutex<Instant>,
    charge: Charge,
}

/// Rounds down to four significant bits, so that a small change of free memory resizes nothing.
fn rounded(bytes: u64) -> u64 {
    let bytes = bytes.max(STEP_BYTES);
    bytes & (u64::MAX << (bytes.ilog2() - 3))
}

impl Shared {
    fn new(bytes: u64) -> Shared {
        let options = OptionsBuilder::new()
            .shards((bytes / PART_BYTES_MIN).clamp(1, PARTS_MAX) as usize)
            .estimated_items_capacity((rounded(bytes) / TYPICAL_PAGE_BYTES) as usize)
            .weight_capacity(rounded(bytes))
            .build()
            .expect("both capacities are set");
        let (hasher, lifecycle) = (DefaultHashBuilder::default(), DefaultLifecycle::default());
        Shared {
            pages: Cache::with_options(options, ByMemory, hasher, lifecycle),
            shares: AtomicU64::new(0),
            inserted: AtomicU64::new(0),
            is_full: AtomicBool::new(false),
            closed_files: Mutex::default(),
            paused_until: Mutex::new(Instant::now()),
            machine_polled_at: Mutex::new(Instant::now()),
            purged_at: Mutex::new(Instant::now()),
            charge: Charge::new(Part::PageCache),
        }
    }

    fn minimum(&self) -> u64 {
        self.shares.load(Relaxed).min(process::share(MINIMUM_PART) as u64)
    }

    /// Returns the bytes of all pages, and reports them to the budget.
    fn weigh(&self) -> u64 {
        let bytes = self.pages.weight();
        self.charge.set(bytes as usize);
        bytes
    }

    /// Raises the capacity to at most a quarter above the contents, as far as memory is free.
    fn grow(&self, next_page_bytes: u64) {
        let free = process::limit().map_or(0, |_| process::free_for(Part::PageCache)) as u64;
        let Some(paused_until) = self.paused_until.try_lock() else { return };
        let free = if Instant::now() < *paused_until { 0 } else { free };
        let bytes = self.weigh();
        let next = 4 * next_page_bytes * self.pages.num_shards() as u64;
        let wanted = (bytes / 4).max(next).max(2 * STEP_BYTES);
        self.is_full.store(free < wanted, Relaxed);
        let capacity = rounded((bytes + wanted.min(free)).max(self.minimum()));
        if capacity > self.pages.capacity() {
            self.pages.set_capacity(capacity);
        }
    }

    /// Removes the pages of closed files. The cache would otherwise grow with every compaction.
    fn sweep(&self) {
        let is_due = self.inserted.load(Relaxed) >= self.weigh() / SWEEP_PART;
        let mut closed = self.closed_files.lock();
        if closed.len() >= if is_due { 1 } else { CLOSED_FILES_MAX } {
            let files = std::mem::take(&mut *closed);
            drop(closed);
            self.inserted.store(0, Relaxed);
            self.pages.retain(|(file, _), _| !files.contains(file));
        }
    }

    fn yield_to_other_processes(&self) {
        let percent = machine::used_percent().unwrap_or(0);
        if percent >= MACHINE_SHRINK_PERCENT {
            if budget::Cache::shrink(self, self.charge.bytes() / 4) > 0 {
                process::purge();
            }
        } else if percent >= MACHINE_GROW_PERCENT {
            *self.paused_until.lock() = Instant::now() + GROWTH_PAUSE;
        }
    }
}

impl budget::Cache for Shared {
    fn shrink(&self, bytes: usize) -> usize {
        let (mut paused_until, before) = (self.paused_until.lock(), self.weigh());
        *paused_until = Instant::now() + GROWTH_PAUSE;
        let capacity = rounded(before.saturating_sub(bytes as u64).max(self.minimum()));
        if capacity >= self.pages.capacity() {
            return 0;
        }
        self.pages.set_capacity(capacity);
        before.saturating_sub(self.weigh()) as usize
    }
}

/// Returns true once after each pause.
fn is_due(last: &Mutex<Instant>, pause: Duration) -> bool {
    let mut last = last.lock();
    let is_due = last.elapsed() >= pause;
    if is_due {
        *last = Instant::now();
    }
    is_due
}

/// Does the periodic work of the cache. Every shard calls it.
pub(in crate::storage) fn maintain_page_cache() {
    process::balance();
    let Some(shared) = SHARED.lock().upgrade() else { return };
    shared.sweep();
    if is_due(&shared.purged_at, PURGE_PAUSE) {
        process::purge();
    }
    if shared.weigh() > shared.minimum() / 2 && is_due(&shared.machine_polled_at, MACHINE_POLL) {
        shared.yield_to_other_processes();
    }
}

/// One shard's share of the cache, whose minimum is larger by so many bytes while the share exists.
pub(super) struct PageCache {
    shared: Arc<Shared>,
    bytes: u64,
}

impl PageCache {
    pub(super) fn new(bytes: u64) -> PageCache {
        let mut known = SHARED.lock();
        let shared =
            known.upgrade().unwrap_or_else(|| Part::PageCache.register(Shared::new(bytes)));
        *known = Arc::downgrade(&shared);
        shared.shares.fetch_add(bytes, Relaxed);
        PageCache { shared, bytes }
    }

    pub(super) fn get(&self, id: PageId) -> Option<Arc<Page>> {
        self.shared.pages.get(&id)
    }

    pub(super) fn insert(&self, id: PageId, page: Arc<Page>) {
        let bytes = page.memory() as u64;
        if self.shared.inserted.fetch_add(bytes, Relaxed) % STEP_BYTES + bytes >= STEP_BYTES {
            self.shared.grow(bytes);
        }
        if u32::try_from(bytes).is_ok_and(|bytes| self.has_room_for(bytes)) {
            // The page no longer belongs to the statement that read it.
            count_bytes(-(bytes as isize));
            uncounted(|| self.shared.pages.insert(id, page));
        }
    }

    pub(super) fn minimum(&self) -> u64 {
        self.shared.minimum()
    }

    /// Marks the pages of a file for removal.
    pub(super) fn forget(&self, file: u64) {
        self.shared.closed_files.lock().insert(file);
    }

    /// False if a block of this size would be evicted at once, or evict most of the others.
    pub(super) fn has_room_for(&self, bytes: u32) -> bool {
        u64::from(bytes) <= self.shared.pages.shard_capacity() / 4
    }
}

impl Drop for PageCache {
    fn drop(&mut self) {
        self.shared.shares.fetch_sub(self.bytes, Relaxed);
    }
}

/// The cached parts of a vector index's segment.
pub(crate) struct SegmentCache {
    pages: PageCache,
    file: u64,
    n_misses: AtomicU64,
}

impl SegmentCache {
    pub(crate) fn new() -> SegmentCache {
        SegmentCache {
            pages: PageCache::new(0),
            file: NEXT_FILE.fetch_add(1, Relaxed),
            n_misses: AtomicU64::new(0),
        }
    }
}

impl cortex_vector_index::ivf::Cache for SegmentCache {
    fn get(&self, key: u64) -> Option<Bytes> {
        self.pages.get((self.file, key)).map(|page| page.data().clone())
    }

    fn insert(&self, key: u64, bytes: Bytes) {
        if !self.pages.shared.is_full.load(Relaxed)
            || self.n_misses.fetch_add(1, Relaxed).is_multiple_of(ADMITTED_PART)
        {
            self.pages.insert((self.file, key), Arc::new(Page::of_bytes(bytes)));
        }
    }
}

impl Drop for SegmentCache {
    fn drop(&mut self) {
        self.pages.forget(self.file);
    }
}

#[cfg(all(test, target_os = "linux"))]
mod tests {
    use cortex_limits::budget::Cache as _;

    use super::*;

    /// Reads pages of 8 kB, and returns the number of misses.
    fn read(cache: &PageCache, file: u64, n_pages: u64) -> usize {
        let missed = (0..n_pages).filter(|at| cache.get((file, *at)).is_none());
        let insert = |at: &u64| {
            cache.insert((file, *at), Arc::new(Page::of_bytes(Bytes::from_static(&[0; 8_000]))))
        };
        missed.inspect(insert).count()
    }

    fn private_cache() -> PageCache {
        let bytes = 4 << 20;
        let shared = Arc::new(Shared { shares: bytes.into(), ..Shared::new(bytes) });
        PageCache { shared, bytes }
    }

    #[test]
    fn cache_grows_into_free_memory_and_shrinks_to_its_minimum() {
        let cache = private_cache();
        assert_eq!([read(&cache, 1, 2_000), read(&cache, 1, 2_000)], [2_000, 0]);
        assert!(cache.shared.shrink(usize::MAX) > 11 << 20);
        assert_eq!(cache.shared.pages.capacity(), cache.bytes);
    }

    #[test]
    fn scan_larger_than_the_cache_keeps_the_pages_in_use() {
        let cache = private_cache();
        *cache.shared.paused_until.lock() += Duration::from_secs(3_600);
        for n_missed in [100, 0, 0] {
            assert_eq!(read(&cache, 1, 100), n_missed);
            read(&cache, 2, 5_000);
        }
    }

    #[test]
    fn pages_of_closed_files_do_not_grow_the_cache() {
        let cache = private_cache();
        for file in 0..50 {
            read(&cache, file, 100);
            cache.forget(file);
            cache.shared.sweep();
        }
        assert_eq!((cache.shared.weigh(), cache.shared.pages.capacity()), (0, cache.bytes));
    }
}

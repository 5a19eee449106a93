//! The page cache. All shards of a process share it, so a busy shard uses the part of idle ones.

use std::sync::{Arc, Weak};

use hashbrown::DefaultHashBuilder;
use parking_lot::Mutex;
use quick_cache::{
    OptionsBuilder, Weighter,
    sync::{Cache, DefaultLifecycle},
};

use super::page::Page;

/// Each part of the cache has its own lock. A part must have room for the index of a large file.
const PART_BYTES_MIN: u64 = 32 << 20;
const PARTS_MAX: u64 = 64;

const TYPICAL_PAGE_BYTES: u64 = 6 << 10;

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

/// The cache, and the sum of its shares.
static SHARED: Mutex<(Weak<Pages>, u64)> = Mutex::new((Weak::new(), 0));

/// One shard's share of the cache, which is larger by so many bytes while the share exists.
pub(super) struct PageCache {
    pages: Arc<Pages>,
    bytes: u64,
}

impl PageCache {
    pub(super) fn new(bytes: u64) -> PageCache {
        let (shared, total) = &mut *SHARED.lock();
        let pages = shared.upgrade().unwrap_or_else(|| {
            let options = OptionsBuilder::new()
                .shards((bytes / PART_BYTES_MIN).clamp(1, PARTS_MAX) as usize)
                .estimated_items_capacity((bytes / TYPICAL_PAGE_BYTES) as usize)
                .weight_capacity(bytes)
                .build()
                .expect("both capacities are set");
            let (hasher, lifecycle) = (DefaultHashBuilder::default(), DefaultLifecycle::default());
            Arc::new(Cache::with_options(options, ByMemory, hasher, lifecycle))
        });
        (*shared, *total) = (Arc::downgrade(&pages), *total + bytes);
        pages.set_capacity(*total);
        PageCache { pages, bytes }
    }

    pub(super) fn get(&self, id: PageId) -> Option<Arc<Page>> {
        self.pages.get(&id)
    }

    pub(super) fn insert(&self, id: PageId, page: Arc<Page>) {
        self.pages.insert(id, page);
    }

    /// False if a block of this size would be evicted at once, or evict most of the others.
    pub(super) fn has_room_for(&self, bytes: u32) -> bool {
        u64::from(bytes) <= self.pages.shard_capacity() / 4
    }
}

impl Drop for PageCache {
    fn drop(&mut self) {
        let (_, total) = &mut *SHARED.lock();
        *total -= self.bytes;
        if *total > 0 {
            self.pages.set_capacity(*total);
        }
    }
}

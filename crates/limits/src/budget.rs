//! The parts of a process's memory, and the caches that can give memory back (docs/adr/0034).
//!
//! `process` decides when caches grow and shrink.

use std::sync::{
    Arc, Weak,
    atomic::{AtomicUsize, Ordering::Relaxed},
};

use parking_lot::Mutex;

use crate::uncounted;

/// A use of memory that outlasts a statement.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Part {
    PageCache,
    ColumnCache,
    Bm25Cache,
    Memtables,
    WriteSets,
    VectorIndexes,
}

const NAMES: [&str; 6] =
    ["page_cache", "column_cache", "bm25_cache", "memtables", "write_sets", "vector_indexes"];

static USED: [AtomicUsize; NAMES.len()] = [const { AtomicUsize::new(0) }; NAMES.len()];
static CACHES: Mutex<Vec<(Part, Weak<dyn Cache>)>> = Mutex::new(Vec::new());

/// Returns the name and the bytes of each part.
pub fn parts() -> impl Iterator<Item = (&'static str, usize)> {
    NAMES.into_iter().zip(USED.iter().map(|bytes| bytes.load(Relaxed)))
}

/// Memory that can be dropped at any time.
pub trait Cache: Send + Sync {
    /// Drops about `bytes`, and returns the bytes dropped. The calling thread may be using this
    /// cache, so locked contents must be skipped.
    fn shrink(&self, bytes: usize) -> usize;
}

impl Part {
    /// Returns the sum of this part's charges.
    pub fn bytes(self) -> usize {
        USED[self as usize].load(Relaxed)
    }

    /// Lets the process shrink a cache until the cache is dropped.
    pub fn register<C: Cache + 'static>(self, cache: C) -> Arc<C> {
        let (cache, mut caches) = (Arc::new(cache), CACHES.lock());
        caches.retain(|(_, cache)| cache.strong_count() > 0);
        caches.push((self, Arc::<C>::downgrade(&cache)));
        cache
    }

    /// Returns the number of this part's caches.
    pub fn n_caches(self) -> usize {
        CACHES.lock().iter().filter(|it| it.0 == self && it.1.strong_count() > 0).count()
    }

    /// Drops about `bytes`, evenly from this part's caches. Returns false if nothing was dropped.
    pub(crate) fn shrink(self, bytes: usize) -> bool {
        let caches: Vec<_> = CACHES
            .lock()
            .iter()
            .filter(|it| it.0 == self)
            .filter_map(|it| it.1.upgrade())
            .collect();
        let each = bytes.div_ceil(caches.len().max(1));
        uncounted(|| caches.iter().map(|cache| cache.shrink(each)).sum::<usize>() > 0)
    }
}

/// Memory that counts toward a part until this value is dropped.
#[derive(Debug)]
pub struct Charge {
    part: Part,
    bytes: AtomicUsize,
}

impl Charge {
    pub const fn new(part: Part) -> Charge {
        Charge { part, bytes: AtomicUsize::new(0) }
    }

    pub fn bytes(&self) -> usize {
        self.bytes.load(Relaxed)
    }

    pub fn set(&self, bytes: usize) {
        if bytes != self.bytes() {
            // Adding first keeps the sum from wrapping when two threads set one charge.
            USED[self.part as usize].fetch_add(bytes, Relaxed);
            USED[self.part as usize].fetch_sub(self.bytes.swap(bytes, Relaxed), Relaxed);
        }
    }
}

impl Drop for Charge {
    fn drop(&mut self) {
        self.set(0);
    }
}

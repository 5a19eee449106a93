//! Keeps the postings of searched terms in memory, and queues their changes.
//!
//! The stored entries are authoritative, so any part of a cache can be dropped at any time.

use std::{
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering::Relaxed},
    },
    time::Duration,
};

use bytes::Bytes;
use cortex_limits::{
    budget::{Cache, Charge, Part},
    process,
};
use cortex_shard_api::{
    LogIndex, StorageId, TableDescriptor, bm25::Occurrences, key::terms::end_of_term,
};
use hashbrown::HashMap;
use parking_lot::{Mutex, RwLock, RwLockReadGuard};

use super::{documents::Documents, postings::Postings};
use crate::{
    budget::share_of_shard,
    core::Core,
    stats::storage_of,
    storage::{Keyspace, Op},
    txn::snapshot::ReadView,
};

/// The caches of all shards of a process take at most this part of its memory.
const PROCESS_PART: usize = 4;

/// One search uses at most this part. It is smaller, so that a search never evicts its own lists.
const SEARCH_PART: usize = 5;

/// The usual memory of a document's ID and of its entry in the list of all documents.
const DOCUMENT_BYTES: usize = 70;

/// A search waits this long for the sequencer, and then goes on without adding to the cache.
const SEQUENCER_WAIT: Duration = Duration::from_millis(20);

/// A list is dropped after this many unread changes, and one more for every few of its documents.
const CHANGES_MIN: usize = 256;
const DOCUMENTS_PER_CHANGE: usize = 16;
const CHANGE_BYTES: usize = 80;

/// The key of an entry, and its new value.
pub(super) type Change = (Bytes, Option<Occurrences>);

/// The changes of a term that its cached postings lack, in log order.
pub(super) struct Queue {
    pub changes: Vec<(LogIndex, Change)>,
    len_max: usize,
}

/// One cached term.
pub(super) struct List {
    /// The state that was read from storage. Older snapshots cannot use the list.
    pub since: LogIndex,
    /// `None` if reading has failed. The lock is held meanwhile, so that other searches wait.
    pub postings: Mutex<Option<Arc<Postings>>>,
    /// `None` after an overflow.
    pub queue: Mutex<Option<Queue>>,
    last_use: AtomicU64,
    charge: Charge,
}

impl List {
    /// Adapts the limit of the queue and the counted memory to the size of the postings.
    pub fn resize(&self, postings: &Postings) {
        let len_max = CHANGES_MIN + postings.n_documents as usize / DOCUMENTS_PER_CHANGE;
        self.queue.lock().iter_mut().for_each(|queue| queue.len_max = len_max);
        self.charge.set(postings.bytes() + len_max * CHANGE_BYTES);
    }
}

/// The cache of one index, for the rows that the shard owns under one shard map.
pub(super) struct IndexCache {
    epoch: u64,
    /// The memory that one search may use. With 0, searches read only from storage.
    pub bytes_max: usize,
    pub documents: RwLock<Documents>,
    pub charge: Charge,
    /// By the bytes that the keys of the term's entries begin with.
    lists: RwLock<HashMap<Bytes, Arc<List>>>,
}

impl IndexCache {
    fn new(epoch: u64, bytes_max: usize) -> Arc<IndexCache> {
        let (documents, lists) = Default::default();
        Arc::new(IndexCache {
            epoch,
            bytes_max,
            documents,
            charge: Charge::new(Part::Bm25Cache),
            lists,
        })
    }
}

type Caches = HashMap<StorageId, Arc<IndexCache>>;

/// The caches of a shard's BM25 indexes.
#[derive(Default)]
pub(crate) struct PostingCaches {
    caches: RwLock<Caches>,
    clock: AtomicU64,
}

impl PostingCaches {
    pub(crate) fn new() -> Arc<PostingCaches> {
        Part::Bm25Cache.register(PostingCaches::default())
    }

    /// Returns the feed for one group of entries. It must live until the group is published.
    pub(crate) fn feed(&self) -> Feed<'_> {
        Feed(self.caches.read())
    }

    pub(crate) fn drop_storage(&self, storage: StorageId) {
        if self.caches.read().contains_key(&storage) {
            self.caches.write().remove(&storage);
        }
    }

    /// Returns the cache of an index. A reader with an outdated shard map gets a private one.
    ///
    /// A cache may stop receiving changes at any time. So the reader's view must be opened first.
    pub(super) fn of_index(
        &self,
        table: &TableDescriptor,
        storage: StorageId,
        n_rows: u64,
    ) -> Arc<IndexCache> {
        let epoch = table.epoch();
        // The IDs of deleted rows are freed only with their cache.
        let is_dense =
            |cache: &IndexCache| cache.documents.read().len() as u64 <= 2 * n_rows + 4_096;
        let known = self.caches.read().get(&storage).cloned();
        let bytes = n_rows as usize * DOCUMENT_BYTES;
        let is_usable =
            |it: &IndexCache| it.epoch == epoch && bytes <= it.bytes_max && is_dense(it);
        if let Some(known) = known.as_ref().filter(|it| is_usable(it)) {
            return known.clone();
        }
        let bytes_max = share_of_shard(table, SEARCH_PART);
        let yielding = Part::PageCache.bytes() / 2 + Part::ColumnCache.bytes();
        // A cache that cannot stay would be built again by every search.
        if bytes > bytes_max.min(process::free_for(Part::Bm25Cache).saturating_add(yielding)) {
            if let Some(mut caches) = known.and_then(|_| self.caches.try_write_for(SEQUENCER_WAIT))
            {
                caches.remove(&storage);
            }
            return IndexCache::new(epoch, 0);
        }
        let cache = IndexCache::new(epoch, bytes_max);
        if known.is_none_or(|it| it.epoch <= epoch)
            && let Some(mut caches) = self.caches.try_write_for(SEQUENCER_WAIT)
        {
            caches.insert(storage, cache.clone());
        }
        cache
    }

    /// Returns a cached term.
    pub(super) fn list(&self, cache: &IndexCache, term: &[u8]) -> Option<Arc<List>> {
        let list = cache.lists.read().get(term).cloned()?;
        list.last_use.store(self.clock.fetch_add(1, Relaxed), Relaxed);
        Some(list)
    }

    /// Caches a term, which `read` reads from the newest state.
    pub(super) fn add<E>(
        &self,
        core: &Core,
        (cache, term): (&IndexCache, &Bytes),
        read: impl FnOnce(&ReadView) -> Result<Postings, E>,
    ) -> Result<Option<Arc<List>>, E> {
        // Between two groups, everything that the sequencer has applied is published.
        let Some(paused) = self.caches.try_write_for(SEQUENCER_WAIT) else { return Ok(None) };
        let view = ReadView::of_state(core.published.load_full());
        let list = Arc::new(List {
            since: view.applied(),
            postings: Mutex::default(),
            queue: Mutex::new(Some(Queue { changes: Vec::new(), len_max: CHANGES_MIN << 10 })),
            last_use: self.clock.fetch_add(1, Relaxed).into(),
            charge: Charge::new(Part::Bm25Cache),
        });
        let mut postings = list.postings.lock();
        cache.lists.write().insert(term.clone(), list.clone());
        drop(paused);
        list.resize(
            postings.insert(Arc::new(read(&view).inspect_err(|_| *list.queue.lock() = None)?)),
        );
        drop(postings);
        Ok(Some(list))
    }

    /// Drops this shard's lists while the process has too many.
    pub(super) fn evict(&self) {
        let bytes_max = process::share(PROCESS_PART);
        if Part::Bm25Cache.bytes() > bytes_max
            && let Some(mut caches) = self.caches.try_write_for(SEQUENCER_WAIT)
        {
            evict_to(&mut caches, bytes_max);
        }
    }
}

impl Cache for PostingCaches {
    fn shrink(&self, bytes: usize) -> usize {
        let Some(mut caches) = self.caches.try_write() else { return 0 };
        let before = Part::Bm25Cache.bytes();
        evict_to(&mut caches, before.saturating_sub(bytes));
        before.saturating_sub(Part::Bm25Cache.bytes())
    }
}

/// Drops the least recently used half of the lists until the process has at most `bytes_max`.
fn evict_to(caches: &mut Caches, bytes_max: usize) {
    while Part::Bm25Cache.bytes() > bytes_max {
        let uses_of = |cache: &Arc<IndexCache>| {
            Vec::from_iter(cache.lists.read().values().map(|it| it.last_use.load(Relaxed)))
        };
        let mut uses: Vec<u64> = caches.values().flat_map(uses_of).collect();
        uses.sort_unstable();
        let Some(median) = uses.get(uses.len() / 2) else { return caches.clear() };
        caches.retain(|_, cache| {
            let mut lists = cache.lists.write();
            lists.retain(|_, list| list.last_use.load(Relaxed) > *median);
            !lists.is_empty()
        });
    }
}

/// Passes the changes of one group from the sequencer to the cached terms.
pub(crate) struct Feed<'a>(RwLockReadGuard<'a, Caches>);

impl Feed<'_> {
    /// Records that any entries of an index have changed.
    pub(crate) fn change_any(&self, storage: StorageId) {
        if let Some(cache) = self.0.get(&storage) {
            cache.lists.read().values().for_each(|list| *list.queue.lock() = None);
        }
    }

    /// Records a change that readers see from entry `at` on.
    #[inline]
    pub(crate) fn change(&self, at: LogIndex, op: &Op) {
        if op.keyspace == Keyspace::Index
            && let Some(cache) = self.0.get(&storage_of(&op.key))
            && let Ok(end) = end_of_term(&op.key)
            && let Some(list) = cache.lists.read().get(&op.key[..end])
        {
            match &mut *list.queue.lock() {
                Some(Queue { changes, len_max }) if changes.len() < *len_max => {
                    // A slice would keep its whole log entry in memory.
                    let key = Bytes::copy_from_slice(&op.key);
                    changes.push((at, (key, op.value.as_deref().map(Occurrences::decode))));
                }
                full => *full = None,
            }
        }
    }
}

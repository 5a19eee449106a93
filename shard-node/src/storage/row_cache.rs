//! Cache of the newest versions of rows that were read by key.
//!
//! A lookup in the LSM tree searches a filter, an index and a block, even if all are in memory.
//! A cached row is one hash lookup.
//!
//! Writes are numbered. An entry is valid from the write at which it was read until a later write
//! removes it, which happens before that write changes the tree. Only a snapshot of the newest
//! write may add an entry, because an older one may have missed a removal.

use std::sync::atomic::{AtomicU64, Ordering};

use bytes::Bytes;
use parking_lot::RwLock;
use quick_cache::{Weighter, sync::Cache};

/// Larger rows would displace many small ones, and their lookup is a small part of their cost.
const ROW_BYTES_MAX: usize = 4 << 10;

/// Memory of an entry besides its key and its value.
const ENTRY_BYTES: u64 = 160;

#[derive(Clone)]
struct Entry {
    value: Bytes,
    /// The number of the write after which it was read.
    since: u64,
}

#[derive(Clone)]
struct ByBytes;

impl Weighter<Bytes, Entry> for ByBytes {
    fn weight(&self, key: &Bytes, entry: &Entry) -> u64 {
        ENTRY_BYTES + (key.len() + entry.value.len()) as u64
    }
}

pub(super) struct RowCache {
    rows: Cache<Bytes, Entry, ByBytes>,
    /// The lock keeps an insert from slipping in behind the removals of a write.
    n_begun: RwLock<u64>,
    n_applied: AtomicU64,
}

impl RowCache {
    pub(super) fn new(bytes: u64) -> RowCache {
        let n_rows = usize::try_from(bytes / (2 * ENTRY_BYTES)).unwrap_or(usize::MAX);
        let rows = Cache::with_weighter(n_rows, bytes, ByBytes);
        RowCache { rows, n_begun: RwLock::new(0), n_applied: AtomicU64::new(0) }
    }

    /// Returns a number of writes that every snapshot taken after this call contains.
    pub(super) fn n_applied(&self) -> u64 {
        self.n_applied.load(Ordering::SeqCst)
    }

    /// Announces a write of these keys. One thread writes.
    pub(super) fn begin_write<'k>(&self, keys: impl Iterator<Item = &'k Bytes>) {
        *self.n_begun.write() += 1;
        keys.for_each(|key| drop(self.rows.remove(key)));
    }

    /// Announces a write of any keys.
    pub(super) fn begin_bulk_write(&self) {
        *self.n_begun.write() += 1;
        self.rows.clear();
    }

    pub(super) fn end_write(&self) {
        self.n_applied.store(*self.n_begun.read(), Ordering::SeqCst);
    }

    /// Returns a row of a snapshot that contains `n_applied` writes. `read` reads it from the tree.
    pub(super) fn get<E>(
        &self,
        n_applied: u64,
        key: &[u8],
        read: impl FnOnce() -> Result<Option<Bytes>, E>,
    ) -> Result<Option<Bytes>, E> {
        if let Some(entry) = self.rows.get(key).filter(|entry| entry.since <= n_applied) {
            return Ok(Some(entry.value));
        }
        let found = read()?;
        if let Some(value) = found.as_ref().filter(|value| value.len() <= ROW_BYTES_MAX) {
            let n_begun = self.n_begun.read();
            if *n_begun == n_applied {
                // A copy, because the value is a slice of its block.
                let mut value = Bytes::from([key, value].concat());
                let key = value.split_to(key.len());
                self.rows.insert(key, Entry { value, since: n_applied });
            }
        }
        Ok(found)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const KEY: Bytes = Bytes::from_static(b"key");

    /// Reads the key in a snapshot whose tree has `stored`.
    fn get(cache: &RowCache, snapshot: u64, stored: &'static str) -> Bytes {
        let found = cache.get(snapshot, &KEY, || Ok::<_, ()>(Some(stored.into())));
        found.expect("a read").expect("a row")
    }

    #[test]
    fn each_snapshot_reads_its_own_version() {
        let cache = RowCache::new(1 << 20);
        let old = cache.n_applied();
        assert_eq!(get(&cache, old, "old"), "old");
        assert_eq!(get(&cache, old, "not read"), "old");
        cache.begin_write([KEY].iter());
        assert_eq!(get(&cache, old, "old"), "old");
        cache.end_write();
        assert_eq!(get(&cache, old, "old"), "old");
        let new = cache.n_applied();
        assert_eq!(get(&cache, new, "new"), "new");
        assert_eq!(get(&cache, new, "not read"), "new");
        assert_eq!(get(&cache, old, "old"), "old");
    }

    #[test]
    fn writes_of_other_keys_keep_a_row_and_bulk_writes_remove_it() {
        let cache = RowCache::new(1 << 20);
        get(&cache, cache.n_applied(), "old");
        cache.begin_write([Bytes::from_static(b"other")].iter());
        cache.end_write();
        assert_eq!(get(&cache, cache.n_applied(), "not read"), "old");
        cache.begin_bulk_write();
        cache.end_write();
        assert_eq!(get(&cache, cache.n_applied(), "new"), "new");
    }
}

//! Returns the postings of a term as one view sees them.
//!
//! They are the cached postings with the queued changes up to the view's state and the
//! transaction's own writes, and without expired rows.

use std::sync::Arc;

use bytes::Bytes;
use cortex_functions::session::Stop;
use cortex_shard_api::{
    ShardError, TableDescriptor,
    bm25::{EVERY_DOCUMENT, Occurrences},
    descriptor::IndexDescriptor,
    key::{is_owned, storage_prefix, terms::Term},
};
use parking_lot::RwLockWriteGuard;

use super::{
    cache::{Change, IndexCache, List},
    postings::Postings,
};
use crate::{
    core::Core,
    expiry::due,
    storage::{KeyRange, Keyspace, StorageError},
    txn::snapshot::ReadView,
};

/// A term with fewer entries is read from storage each time.
const CACHED_ENTRIES_MIN: usize = 32;

/// Other searches can use the document IDs after this many entries.
const STEP_ENTRIES: usize = 4_096;

pub(super) struct Reader<'a> {
    pub core: &'a Core,
    pub view: &'a ReadView,
    pub table: &'a Arc<TableDescriptor>,
    pub index: &'a IndexDescriptor,
    pub cache: Arc<IndexCache>,
    stop: &'a Stop,
    /// The keys of the expired rows that are still stored, ascending.
    pub expired: Vec<Bytes>,
}

impl<'a> Reader<'a> {
    pub fn new(
        core: &'a Core,
        view: &'a ReadView,
        (table, index): (&'a Arc<TableDescriptor>, usize),
        stop: &'a Stop,
    ) -> Result<Reader<'a>, ShardError> {
        let index = &table.indexes[index];
        core.dropped.check(view, table, index.storage, core.id)?;
        let count = |storage| core.counters.lock().get(storage).rows;
        // A partial index can have fewer entries than its table has rows.
        let n_rows = count(table.storage).min(count(index.storage));
        let cache = core.postings.of_index(table, index.storage, n_rows);
        let due = table
            .expiry_index()
            .map(|it| due::find(view, table, it, core.id, view.at_micros(), (None, usize::MAX)));
        let mut expired: Vec<Bytes> =
            due.transpose()?.into_iter().flat_map(|it| it.rows).map(|it| it.key).collect();
        expired.sort_unstable();
        Ok(Reader { core, view, table, index, cache, stop, expired })
    }

    pub fn check_stop(&self) -> Result<(), ShardError> {
        if self.stop.is_set() { Err(ShardError::Canceled) } else { Ok(()) }
    }

    /// Returns the postings of all documents and then those of each term, or `None` if they need
    /// too much memory.
    pub fn lists<'t>(
        &self,
        terms: impl Iterator<Item = &'t str>,
    ) -> Result<Option<Vec<Arc<Postings>>>, ShardError> {
        let (mut lists, mut n_bytes) = (Vec::new(), 0);
        for lexeme in std::iter::once(EVERY_DOCUMENT).chain(terms) {
            if n_bytes + self.cache.charge.bytes() >= self.cache.bytes_max {
                return Ok(None);
            }
            let list = self.postings(lexeme)?;
            // A cached list also has a queue of changes.
            n_bytes += list.bytes() * 3 / 2;
            lists.push(list);
        }
        Ok(Some(lists))
    }

    fn postings(&self, lexeme: &str) -> Result<Arc<Postings>, ShardError> {
        let term = Term::new(self.index, 0, lexeme.as_bytes(), false).start;
        let mut postings = self.committed(&term)?;
        let own = self.view.own_entries(KeyRange::prefix(&term));
        let own =
            own.map(|it| it.map(|(key, value)| (key, value.as_deref().map(Occurrences::decode))));
        self.apply(&mut postings, &term, own)?;
        let documents = self.cache.documents.read();
        let expired = self.expired.iter().filter_map(|key| documents.find(key));
        let expired: Vec<_> =
            expired.filter(|it| postings.contains(*it)).map(|it| (it, None)).collect();
        if !expired.is_empty() {
            Arc::make_mut(&mut postings).apply(expired);
        }
        Ok(postings)
    }

    fn committed(&self, term: &Bytes) -> Result<Arc<Postings>, ShardError> {
        let caches = &self.core.postings;
        let is_usable = |it: &Arc<List>| it.queue.lock().is_some();
        let mut list = caches.list(&self.cache, term).filter(is_usable);
        if list.is_none() && stored(self.view, term).nth(CACHED_ENTRIES_MIN).is_some() {
            list = caches.add(self.core, (&self.cache, term), |newest| {
                self.read(newest, term).map(Arc::unwrap_or_clone)
            })?;
        }
        let list = list.filter(|it| it.since <= self.view.applied());
        match list.map(|it| self.refresh(&it, term)).transpose()?.flatten() {
            Some(postings) => Ok(postings),
            None => self.read(self.view, term),
        }
    }

    fn read(&self, view: &ReadView, term: &Bytes) -> Result<Arc<Postings>, ShardError> {
        let mut postings = Arc::default();
        self.apply(&mut postings, term, stored(view, term)).map(|()| postings)
    }

    /// Applies queued changes: to the cache if every snapshot sees them, and otherwise to a copy.
    fn refresh(&self, list: &List, term: &Bytes) -> Result<Option<Arc<Postings>>, ShardError> {
        let (mut shared, mut locked) = (list.postings.lock(), list.queue.lock());
        let (Some(postings), Some(queue)) = (&mut *shared, &mut *locked) else { return Ok(None) };
        if queue.changes.is_empty() {
            return Ok(Some(postings.clone()));
        }
        let oldest = self.core.published.oldest();
        let n_common = queue.changes.partition_point(|it| it.0 <= oldest);
        let common: Vec<_> = queue.changes.drain(..n_common).map(|it| Ok(it.1)).collect();
        let visible = queue.changes.iter().take_while(|it| it.0 <= self.view.applied());
        let visible: Vec<_> = visible.map(|it| Ok(it.1.clone())).collect();
        drop(locked);
        self.apply(postings, term, common.into_iter())
            .inspect_err(|_| *list.queue.lock() = None)?;
        list.resize(postings);
        let mut own = postings.clone();
        drop(shared);
        self.apply(&mut own, term, visible.into_iter()).map(|()| Some(own))
    }

    /// Applies the changes of the rows that the shard owns.
    fn apply(
        &self,
        postings: &mut Arc<Postings>,
        term: &Bytes,
        changes: impl Iterator<Item = Result<Change, StorageError>>,
    ) -> Result<(), ShardError> {
        let storage = storage_prefix(self.table.storage);
        let (mut changes, mut numbered, mut row_key) =
            (changes.peekable(), Vec::new(), storage.to_vec());
        while changes.peek().is_some() {
            self.check_stop()?;
            let mut documents = self.cache.documents.write();
            for change in changes.by_ref().take(STEP_ENTRIES) {
                let (key, value) = change.map_err(|error| self.core.storage_error(error))?;
                row_key.truncate(storage.len());
                row_key.extend_from_slice(&key[term.len()..]);
                if is_owned(self.table, &row_key, self.core.id) {
                    numbered
                        .push((documents.insert(&row_key).ok_or_else(too_many_documents)?, value));
                }
            }
            self.cache.charge.set(documents.bytes());
            // A plain unlock would let this loop take the lock again before a waiting search.
            RwLockWriteGuard::unlock_fair(documents);
        }
        if !numbered.is_empty() {
            Arc::make_mut(postings).apply(numbered);
        }
        Ok(())
    }
}

fn stored(view: &ReadView, term: &[u8]) -> impl Iterator<Item = Result<Change, StorageError>> {
    let entries = view.committed().range(Keyspace::Index, KeyRange::prefix(term), false);
    entries.map(|entry| entry.map(|(key, value)| (key, Some(Occurrences::decode(&value)))))
}

fn too_many_documents() -> ShardError {
    let what = "number of documents of a BM25 index in one shard".to_owned();
    ShardError::LimitExceeded { what, limit: u32::MAX.to_string() }
}

//! Adds rows to a vector index: all rows of a state, or the changes since that state.
//!
//! One thread at a time does this for an index. Concurrent searches remain correct: every entry
//! records the range of log indexes in which it is visible, and `delta` lists the rows that
//! searches read directly.

use std::{
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    thread,
    time::{Duration, Instant},
};

use cortex_functions::{scalar, session::EvalContext};
use cortex_shard_api::{
    Datum, LogIndex, ShardError, TableDescriptor, client::StoredRow, key::storage_prefix, row,
};
use cortex_vector_index::VectorIndex;
use crossbeam_channel::{Receiver, bounded};

use super::{
    contents::{Contents, is_numbered_here, name_of, since},
    distance::vector_of,
    index::{Built, Index},
    needed::Needed,
    rows::{Added, Refill},
    saved,
    workers::Linkers,
};
use crate::{
    core::Core,
    fences::FenceKey,
    storage::{KeyRange, after},
    txn::snapshot::{Published, ReadView},
};

/// Changed rows indexed per batch. Searches read them directly until the whole batch is linked.
const BATCH_ROWS: usize = 512;

/// Number of vectors that justifies another thread.
const VECTORS_PER_THREAD: usize = 32;

/// Capacity of the queue between the reading thread and the linking threads.
const QUEUE_VECTORS: usize = 1024;

/// A graph settles when this part of its rows has come since it did.
const SETTLED_SHARE: usize = 4;

/// Rows linked between two checks of the available memory.
const ROWS_PER_CHECK: usize = 4096;

/// A state is read for this long before the build switches to a newer state. A state in use keeps
/// later writes in memory.
const STATE_KEPT: Duration = Duration::from_secs(if cfg!(test) { 0 } else { 5 });

/// A row version on its way into the graph.
struct Entry {
    number: u64,
    from: LogIndex,
    /// See `vector_of`.
    vector: Datum,
}

/// The classification of a row for the index.
enum RowVector {
    Vector(Datum),
    /// NULL.
    NoVector,
    /// Outside of a partial index.
    Outside,
    /// Written with this version of the table, which no request has supplied yet.
    Newer(u32),
}

/// Extracts vectors from rows.
struct VectorExtractor<'a> {
    index: &'a Index,
    table: Arc<TableDescriptor>,
    needed: Needed,
    eval: EvalContext,
}

impl VectorExtractor<'_> {
    fn new(index: &Index) -> VectorExtractor<'_> {
        let table = index.table.load_full();
        let needed = index.spec.predicate.iter().chain([&index.spec.vector]);
        let needed = Needed::by(table.clone(), needed);
        VectorExtractor { index, table, needed, eval: EvalContext::default() }
    }

    fn see(&self, stored: &StoredRow) -> Result<RowVector, ShardError> {
        let version = row::version_of(&stored.value)?;
        if version > self.table.version {
            return Ok(RowVector::Newer(version));
        }
        let row = self.needed.read(&stored.value)?;
        let value = |expr| scalar::evaluate(expr, &row, &[], &self.eval);
        if let Some(predicate) = &self.index.spec.predicate
            && !matches!(value(predicate)?, Datum::Bool(true))
        {
            return Ok(RowVector::Outside);
        }
        let vector = value(&self.index.spec.vector)?;
        Ok(if vector_of(&vector).is_some() {
            RowVector::Vector(vector)
        } else {
            RowVector::NoVector
        })
    }
}

impl VectorExtractor<'_> {
    /// The newest state, if it has no rows of a newer version of the table.
    fn newer_state(&self, core: &Core) -> Option<Arc<Published>> {
        let state = core.published.load_full();
        let shape = core.fences.current(FenceKey::Shape(self.table.oid));
        (shape <= self.table.version.into()).then_some(state)
    }
}

impl Index {
    pub(super) fn is_stopping(&self, core: &Core) -> bool {
        self.is_gone() || core.is_stopping.load(Ordering::Acquire)
    }

    /// Indexes all rows, and returns the contents and the state that they reflect. It starts from a
    /// graph and its numbering, so unchanged rows are not linked again. Returns `None` if the shard
    /// stops, the index is dropped, or a row has a table version that no request has supplied. If
    /// the shard stops during the first build, the progress is saved.
    pub(super) fn take_all(
        &self,
        core: &Core,
        graph: Arc<dyn VectorIndex>,
        mut numbers: Refill,
        mut state: Arc<Published>,
    ) -> Result<Option<Built>, ShardError> {
        let Some(linkers) = Linkers::take(|| self.is_stopping(core)) else {
            return Ok(None);
        };
        self.progress.rows_done.store(0, Ordering::Relaxed);
        self.progress.is_linking.store(true, Ordering::Relaxed);
        let is_first = numbers.is_empty() && self.built.load().is_none();
        let lacks_vectors = AtomicBool::new(false);
        let is_whole = self.link(linkers.0, &*graph, |take| {
            self.read_all(core, &*graph, &mut numbers, &lacks_vectors, &mut state, take)
        })?;
        let is_begun = is_first && !self.is_gone() && core.is_stopping.load(Ordering::Acquire);
        if !is_whole && !is_begun {
            return Ok(None);
        }
        let (rows, gone) = numbers.finish();
        for number in gone {
            let ended = graph.remove(number, state.applied.0);
            ended.map_err(|error| self.graph_error(error))?;
        }
        let contents = Contents { rows, graph, lacks_vectors };
        let built = Built { contents, since: state.applied };
        drop(state);
        if !is_whole {
            saved::save(core, self, &built);
            return Ok(None);
        }
        self.settle(core, &built.contents);
        Ok(Some(built))
    }

    /// After many inserts, makes the graph check that each vector can be found, which takes one
    /// search per vector. If shutdown interrupts the check, it runs after the next start.
    pub(super) fn settle(&self, core: &Core, contents: &Contents) {
        let unsettled = self.progress.rows_unsettled.load(Ordering::Relaxed);
        if unsettled > (contents.rows.counts().open / SETTLED_SHARE) as u64
            && contents.graph.settle(&|| self.is_stopping(core))
        {
            self.progress.rows_unsettled.store(0, Ordering::Relaxed);
        }
    }

    /// Links the entries that `read` produces, on several threads. All are linked, because their
    /// rows are already numbered.
    fn link<T>(
        &self,
        n_threads: usize,
        graph: &dyn VectorIndex,
        read: impl FnOnce(&dyn Fn(Entry) -> bool) -> Result<T, ShardError>,
    ) -> Result<T, ShardError> {
        thread::scope(|scope| {
            let (entries, queue) = bounded(QUEUE_VECTORS);
            let link = |queue: Receiver<Entry>| {
                move || queue.iter().try_for_each(|entry| self.link_one(graph, &entry))
            };
            let threads: Vec<_> =
                (0..n_threads).map(|_| scope.spawn(link(queue.clone()))).collect();
            // Makes sending fail once all linking threads have failed.
            drop(queue);
            let mut result = read(&|entry| entries.send(entry).is_ok());
            // The linking threads end when the queue is empty.
            drop(entries);
            for thread in threads {
                let linked = thread.join().unwrap_or_else(|_| {
                    let what = "linking a vector panicked".to_owned();
                    Err(ShardError::Internal { shard: self.shard, what })
                });
                result = linked.and(result);
            }
            result
        })
    }

    fn link_one(&self, graph: &dyn VectorIndex, entry: &Entry) -> Result<(), ShardError> {
        let vector = vector_of(&entry.vector).expect("only vectors are seen as such");
        let linked = graph.insert(entry.number, entry.from.0, vector);
        linked.map_err(|error| self.graph_error(error))?;
        self.progress.rows_linked.fetch_add(1, Ordering::Relaxed);
        self.progress.rows_unsettled.fetch_add(1, Ordering::Relaxed);
        self.progress.rows_done.fetch_add(1, Ordering::Relaxed);
        Ok(())
    }

    /// Numbers all rows and emits those that are not in the graph. Returns true if it finished. It
    /// starts from a state after which the delta has every change, and leaves the last state that
    /// it read. Rows changed in between are indexed again.
    fn read_all(
        &self,
        core: &Core,
        graph: &dyn VectorIndex,
        numbers: &mut Refill,
        lacks_vectors: &AtomicBool,
        state: &mut Arc<Published>,
        take: &dyn Fn(Entry) -> bool,
    ) -> Result<bool, ShardError> {
        let eye = VectorExtractor::new(self);
        let mut left = KeyRange::prefix(&storage_prefix(self.id.table));
        let stored_rows = |state: &Arc<Published>, left: KeyRange| {
            ReadView::of_state(state.clone()).stored_rows(left, false)
        };
        let (mut rows, mut since_when) = (stored_rows(state, left.clone()), Instant::now());
        // The visibility start for rows that do not carry one. Rows that change after the first
        // state are indexed again, even if they were read from a newer state.
        let first = state.applied;
        // A loaded graph already has its memory, so only its growth can fail the build.
        let mut n_unchecked = if numbers.is_empty() { ROWS_PER_CHECK } else { 0 };
        loop {
            if since_when.elapsed() > STATE_KEPT {
                if let Some(newer) = eye.newer_state(core) {
                    *state = newer;
                    rows = stored_rows(state, left.clone());
                }
                since_when = Instant::now();
            }
            let Some(stored) = rows.next() else { break };
            let stored = stored.map_err(|error| core.storage_error(error))?;
            left.start = after(&stored.key);
            if self.is_stopping(core) {
                return Ok(false);
            }
            if n_unchecked == ROWS_PER_CHECK {
                n_unchecked = 0;
                self.check_memory(core, graph.memory_bytes())?;
            }
            let vector = match eye.see(&stored)? {
                RowVector::Vector(vector) => vector,
                RowVector::Outside => continue,
                RowVector::NoVector => {
                    lacks_vectors.store(true, Ordering::Relaxed);
                    continue;
                }
                RowVector::Newer(version) => {
                    self.table_needed.store(version, Ordering::Relaxed);
                    return Ok(false);
                }
            };
            let from = since(&eye.table, &stored, first);
            match numbers.add(&stored.key, name_of(&eye.table, &stored), &stored.value) {
                Added::New { number, .. } => {
                    n_unchecked += 1;
                    if !take(Entry { number, from, vector }) {
                        // A linking thread has failed and reports the error.
                        return Ok(false);
                    }
                }
                Added::Known(_) => {
                    self.progress.rows_done.fetch_add(1, Ordering::Relaxed);
                }
            }
        }
        if !is_numbered_here(&eye.table) {
            numbers.see_since(first);
        }
        Ok(true)
    }

    /// Indexes a batch of changed rows. Returns true if there were any.
    pub(super) fn catch_up(&self, core: &Core, contents: &Contents) -> Result<bool, ShardError> {
        let state = core.published.load_full();
        let mut rows = self.delta.next(state.applied, BATCH_ROWS);
        let (eye, view) = (VectorExtractor::new(self), ReadView::of_state(state));
        let failed = |error| self.graph_error(error);
        let mut entries = Vec::new();
        let mut n_seen = 0;
        for (key, span) in &rows {
            let stored = view.committed_row(key).map_err(|error| core.storage_error(error))?;
            // Rows that arrived during the full read are already indexed.
            if !stored.as_ref().is_some_and(|stored| contents.has(&eye.table, stored)) {
                let sight =
                    stored.as_ref().map_or(Ok(RowVector::Outside), |stored| eye.see(stored))?;
                if let RowVector::Newer(version) = sight {
                    self.table_needed.store(version, Ordering::Relaxed);
                    break;
                }
                contents.end(key, *span).map_err(failed)?;
                match (&stored, sight) {
                    (Some(stored), RowVector::Vector(vector)) => {
                        let from = since(&eye.table, stored, span.last);
                        let number = contents.add(&eye.table, stored, from).map_err(failed)?;
                        entries.extend(number.map(|number| Entry { number, from, vector }));
                    }
                    (_, RowVector::NoVector) => {
                        contents.lacks_vectors.store(true, Ordering::Relaxed)
                    }
                    _ => {}
                }
            }
            n_seen += 1;
        }
        self.link_some(&*contents.graph, entries)?;
        let later = rows.split_off(n_seen);
        self.unsaved.fetch_add(n_seen as u64, Ordering::Relaxed);
        self.delta.put_back(later);
        self.delta.taken(rows, core.published.oldest());
        Ok(n_seen > 0)
    }

    fn link_some(&self, graph: &dyn VectorIndex, entries: Vec<Entry>) -> Result<(), ShardError> {
        let n_wanted = entries.len() / VECTORS_PER_THREAD;
        let linkers = if n_wanted > 1 { Linkers::try_take(n_wanted) } else { None };
        let Some(linkers) = linkers else {
            return entries.iter().try_for_each(|entry| self.link_one(graph, entry));
        };
        // Linking ends early only with an error, which is reported.
        self.link(linkers.0, graph, |take| Ok(entries.into_iter().all(take))).map(|_| ())
    }
}

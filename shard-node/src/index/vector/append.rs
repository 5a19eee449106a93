//! Adds rows to a vector index: all rows of a state, or the changes since that state.
//!
//! One thread at a time does this for an index. Concurrent searches remain correct: every entry
//! records the range of log indexes in which it is visible, and `delta` lists the rows that
//! searches read directly. `link` connects the new entries later.

use std::{
    sync::{Arc, atomic::Ordering},
    time::{Duration, Instant},
};

use bytes::Bytes;
use cortex_shard_api::{
    Datum, LogIndex, ShardError, TableDescriptor,
    client::StoredRow,
    key::storage_prefix,
    row::apart::{SkippedColumns, has_references},
};
use cortex_vector_index::DIM_MAX;

use super::{
    contents::{Contents, is_numbered_here, name_of, since},
    delta::Span,
    distance::vector_of,
    engine::Engine,
    extract::{RowVector, VectorExtractor},
    index::{Built, Index},
    null_vectors::NullVectors,
    rows::{Added, Refill},
};
use crate::{
    core::Core,
    storage::{KeyRange, after},
    txn::snapshot::{Published, ReadView},
};

/// Changed rows indexed per batch. Searches read them directly until the whole batch is added.
const BATCH_ROWS: usize = 512;

/// Values of vectors that are added between two checks of the available memory.
const VALUES_PER_CHECK: usize = 1 << 20;

/// The links and columns of a row take about as much memory as this many values.
const DIM_COUNTED_MIN: usize = 128;

/// A state is read for this long before the build switches to a newer state. A state in use keeps
/// later writes in memory.
const STATE_KEPT: Duration = Duration::from_secs(if cfg!(test) { 0 } else { 5 });

impl Index {
    pub(super) fn is_stopping(&self, core: &Core) -> bool {
        self.is_gone() || core.is_stopping.load(Ordering::Acquire)
    }

    /// Indexes all rows, and returns the contents and the state that they reflect. It starts from a
    /// graph and its numbering, so unchanged rows are not linked again. Returns `None` if the shard
    /// stops, the index is dropped, or a row has a table version that no request has supplied.
    pub(super) fn take_all(
        &self,
        core: &Core,
        engine: Engine,
        mut numbers: Refill,
        mut state: Arc<Published>,
    ) -> Result<Option<Built>, ShardError> {
        self.progress.rows_done.store(0, Ordering::Relaxed);
        let null_vectors = NullVectors::default();
        if !self.read_all(core, &engine, &mut numbers, &null_vectors, &mut state)? {
            return Ok(None);
        }
        let (rows, gone) = numbers.finish();
        for number in gone {
            let ended = engine.remove(number, state.applied.0);
            ended.map_err(|error| self.graph_error(error))?;
        }
        Ok(Some(Built::new(
            Contents { rows, engine, null_vectors, lookups: Default::default() },
            state.applied,
        )))
    }

    /// `previous` is the number of the row's earlier version.
    fn append(
        &self,
        engine: &Engine,
        (number, from): (u64, LogIndex),
        (vector, source): (&Datum, u64),
        previous: Option<u64>,
    ) -> Result<(), ShardError> {
        let vector = vector_of(vector).expect("only vectors are seen as such");
        engine.append(number, from.0, vector, previous).map_err(|error| self.graph_error(error))?;
        if let Some(lists) = engine.lists() {
            lists.ivf.set_source(number, source);
            // After a move or a rebuild, searches would otherwise find no record in the cache.
            if self.is_in_use() {
                lists
                    .checked(lists.ivf.cache_chunk_of(number))
                    .map_err(|it| self.graph_error(it))?;
            }
        }
        Ok(())
    }

    /// Numbers all rows and appends those that are not in the graph. Returns true if it finished. It
    /// starts from a state after which the delta has every change, and leaves the last state that
    /// it read. Rows changed in between are indexed again.
    fn read_all(
        &self,
        core: &Core,
        engine: &Engine,
        numbers: &mut Refill,
        null_vectors: &NullVectors,
        state: &mut Arc<Published>,
    ) -> Result<bool, ShardError> {
        let eye = VectorExtractor::new(self);
        let mut left = KeyRange::prefix(&storage_prefix(self.id.table));
        // Vectors are most of the bytes, and a saved index has nearly all of them.
        let skips = !numbers.is_empty() && is_numbered_here(&eye.table);
        let skipped = if skips { eye.vector_columns() } else { SkippedColumns::NONE };
        let stored_rows = |state: &Arc<Published>, left: KeyRange| {
            ReadView::of_state(state.clone()).skipping(skipped).stored_rows(left, false)
        };
        let (mut rows, mut since_when) = (stored_rows(state, left.clone()), Instant::now());
        // The visibility start for rows that do not carry one. Rows that change after the first
        // state are indexed again, even if they were read from a newer state.
        let first = state.applied;
        let rows_per_check = VALUES_PER_CHECK / self.options.dim.clamp(DIM_COUNTED_MIN, DIM_MAX);
        // A loaded graph already has its memory, so only its growth can fail the build.
        let mut n_unchecked = if numbers.is_empty() { rows_per_check } else { 0 };
        loop {
            if since_when.elapsed() > STATE_KEPT {
                if let Some(newer) = eye.newer_state(core) {
                    *state = newer;
                    rows = stored_rows(state, left.clone());
                }
                since_when = Instant::now();
            }
            let Some(stored) = rows.next() else { break };
            let mut stored = stored.map_err(|error| core.storage_error(error))?;
            left.start = after(&stored.key);
            if self.is_stopping(core) {
                return Ok(false);
            }
            if n_unchecked == rows_per_check {
                n_unchecked = 0;
                self.check_memory(core, engine.memory_bytes())?;
            }
            if skips && numbers.add_known(&stored.key, stored.version, &stored.value) {
                self.progress.rows_done.fetch_add(1, Ordering::Relaxed);
                continue;
            }
            if skips && has_references(&stored.value) {
                let whole = ReadView::of_state(state.clone()).committed_row(&stored.key);
                stored = whole.map_err(|error| core.storage_error(error))?.unwrap_or(stored);
            }
            let (vector, source) = match eye.see(&stored)? {
                RowVector::Vector(vector, source) => (vector, source),
                RowVector::Outside => continue,
                RowVector::NoVector => {
                    null_vectors.add(&stored.key);
                    continue;
                }
                RowVector::Newer(version) => {
                    self.table_needed.store(version, Ordering::Relaxed);
                    return Ok(false);
                }
            };
            let from = since(&eye.table, &stored, first);
            let name = name_of(&eye.table, &stored);
            if let Added::New { number, ended } = numbers.add(&stored.key, name, &stored.value) {
                n_unchecked += 1;
                self.unsaved.fetch_add(1, Ordering::Relaxed);
                self.append(engine, (number, from), (&vector, source), ended)?;
            }
            self.progress.rows_done.fetch_add(1, Ordering::Relaxed);
        }
        if !is_numbered_here(&eye.table) {
            numbers.see_since(first);
        }
        Ok(true)
    }

    /// Adds a batch of changed rows to the index and to its replacement. Returns true if the batch
    /// was full.
    pub(super) fn catch_up(&self, core: &Core) -> Result<bool, ShardError> {
        let state = core.published.load_full();
        let mut rows = self.delta.next(state.applied, BATCH_ROWS);
        let (eye, view) = (VectorExtractor::new(self), ReadView::of_state(state.clone()));
        let skipped = eye.vector_columns().except_inputs(&self.spec.predicate);
        let without_vectors = ReadView::of_state(state).skipping(skipped);
        let targets = [self.built.load_full(), self.replacement.load_full()];
        let mut n_seen = 0;
        for (key, span) in &rows {
            let is_repeated = match &targets {
                [Some(built), None] => {
                    self.repeat(&built.contents, &eye, &without_vectors, (key, *span))?
                }
                _ => false,
            };
            if !is_repeated {
                let stored = view.committed_row(key).map_err(|error| core.storage_error(error))?;
                let sight =
                    stored.as_ref().map_or(Ok(RowVector::Outside), |stored| eye.see(stored))?;
                if let RowVector::Newer(version) = sight {
                    self.table_needed.store(version, Ordering::Relaxed);
                    break;
                }
                for built in targets.iter().flatten() {
                    self.apply(
                        &built.contents,
                        &eye.table,
                        (key, *span),
                        (stored.as_ref(), &sight),
                    )?;
                }
            }
            n_seen += 1;
        }
        let (later, oldest) = (rows.split_off(n_seen), core.published.oldest());
        self.unsaved.fetch_add(n_seen as u64, Ordering::Relaxed);
        self.delta.put_back(later);
        self.delta.taken(rows, oldest);
        targets.iter().flatten().for_each(|it| it.contents.engine.reclaim(oldest.0));
        Ok(n_seen == BATCH_ROWS)
    }

    /// Like `apply` for a row whose vector is unchanged, which it neither reads nor encodes.
    /// Returns false for any other change.
    fn repeat(
        &self,
        contents: &Contents,
        eye: &VectorExtractor<'_>,
        view: &ReadView,
        (key, span): (&Bytes, Span),
    ) -> Result<bool, ShardError> {
        let failed = |error| self.graph_error(error);
        if let Some(lists) = contents.engine.lists()
            && let Some(previous) = contents.rows.number_of(key)
            && let Some(source) = lists.ivf.source_of(previous)
            && let Some(stored) = view.committed_row(key).map_err(|it| self.storage_error(it))?
            && eye.has_source(&stored, source)?
            && !contents.has(&eye.table, &stored)
        {
            let from = since(&eye.table, &stored, span.last);
            contents.end(key, span).map_err(failed)?;
            if let Some(number) = contents.add(&eye.table, &stored, from).map_err(failed)? {
                lists.checked(lists.ivf.repeat(number, from.0, previous)).map_err(failed)?;
            }
            return Ok(true);
        }
        Ok(false)
    }

    fn apply(
        &self,
        contents: &Contents,
        table: &Arc<TableDescriptor>,
        (key, span): (&[u8], Span),
        (stored, sight): (Option<&StoredRow>, &RowVector),
    ) -> Result<(), ShardError> {
        // Rows that arrived during the full read are already indexed.
        if stored.is_some_and(|stored| contents.has(table, stored)) {
            return Ok(());
        }
        let (previous, failed) = (contents.rows.number_of(key), |error| self.graph_error(error));
        contents.end(key, span).map_err(failed)?;
        if !matches!(sight, RowVector::NoVector) {
            contents.null_vectors.remove(key, span.last);
        }
        match (stored, sight) {
            (Some(stored), RowVector::Vector(vector, source)) => {
                let from = since(table, stored, span.last);
                if let Some(number) = contents.add(table, stored, from).map_err(failed)? {
                    self.append(&contents.engine, (number, from), (vector, *source), previous)?;
                }
            }
            (_, RowVector::NoVector) => contents.null_vectors.add(key),
            _ => {}
        }
        Ok(())
    }
}

//! A worker's steps for one index, in order: open or build it, index the changes, collect invisible
//! entries, rebuild it when most entries are deleted, and save it.

use std::{
    sync::{Arc, atomic::Ordering},
    thread,
    time::Duration,
};

use bytes::Bytes;
use cortex_shard_api::{LogIndex, ShardError};
use cortex_vector_index::VectorIndex;

use super::{
    contents::is_numbered_here,
    index::{Built, Index},
    rows::Refill,
    saved,
};
use crate::{core::Core, txn::snapshot::Published};

/// Steps after which other indexes get their turn.
const STEPS: usize = 16;

/// Rows that a search reads by itself because the index does not have them: up to this many, and this part of all rows. Beyond it
/// reading all rows in their order is faster.
const UNSEEN_ROWS: usize = 1_000;
const UNSEEN_SHARE: usize = 8;

/// An index that memory was too small for is tried again when there is room for what it had, and this part more.
const ROOM_SHARE: usize = 4;

/// So many rows may be missing in an index that keeps up.
const LAG_ROWS: usize = 16;

/// Ended entries are collected from so many on, and this part of all: the graph is mended as a whole. Tests have few.
const ENDED_MIN: usize = if cfg!(test) { 20 } else { 1_000 };
const ENDED_SHARE: usize = 10;

impl Index {
    /// Does what there is to do. Called by one worker at a time.
    pub(super) fn work(self: &Arc<Index>, core: &Core) {
        for _ in 0..STEPS {
            if self.is_stopping(core) || self.failure.lock().is_some() || self.is_table_missing() {
                return;
            }
            match self.step(core) {
                Ok(true) => {}
                Ok(false) => return,
                Err(error) => return self.fail(core, error),
            }
        }
        core.vectors.wake(self);
    }

    /// Whether rows are of a newer version of the table than anybody has named.
    fn is_table_missing(&self) -> bool {
        self.table_needed.load(Ordering::Relaxed) > self.table.load().version
    }

    /// Whether there is memory for more rows; tells when that changes.
    fn has_room(&self, core: &Core) -> bool {
        let refused = core.vectors.memory.check(0).err();
        let is_held = refused.is_some();
        if self.is_held.swap(is_held, Ordering::Relaxed) != is_held {
            let table = self.table.load();
            let name = table.qualified_name();
            match refused {
                Some(error) => {
                    tracing::warn!(shard = %self.shard, table = name, index = %self.id.index, %error, "a vector index takes in no more rows: searches read them one by one");
                }
                None => {
                    tracing::info!(shard = %self.shard, table = name, index = %self.id.index, "a vector index takes in rows again");
                }
            }
        }
        !is_held
    }

    /// Refuses to build more when the process has too much memory. `has` is what the build has of it.
    pub(super) fn check_memory(&self, core: &Core, has: usize) -> Result<(), ShardError> {
        core.vectors.memory.check(0).inspect_err(|_| {
            self.bytes_wanted.store(has + has / ROOM_SHARE, Ordering::Relaxed);
        })
    }

    /// Whether it failed for want of memory, and there is some now.
    fn may_try_again(&self, core: &Core) -> bool {
        let mut failure = self.failure.lock();
        let has_room = matches!(*failure, Some(ShardError::LimitExceeded { .. }))
            && core.vectors.memory.check(self.bytes_wanted.load(Ordering::Relaxed)).is_ok();
        if has_room {
            *failure = None;
        }
        has_room
    }

    /// Searches are exact from now on, and say nothing of it; who looks after indexes is told here and by `status`.
    pub(super) fn fail(self: &Arc<Index>, core: &Core, error: ShardError) {
        let table = self.table.load();
        let name = table.qualified_name();
        tracing::error!(shard = %self.shard, table = name, index = %self.id.index, %error, "a vector index cannot be used until the shard is restarted, or has the memory it lacked: searches compare all rows");
        self.built.store(None);
        core.vectors.unfollow(self);
        self.delta.clear();
        // The last: from then on it may be tried again.
        *self.failure.lock() = Some(error);
    }

    /// One thing; whether there may be more.
    fn step(self: &Arc<Index>, core: &Core) -> Result<bool, ShardError> {
        let Some(built) = self.built.load_full() else { return self.build(core) };
        // What is not taken in stays in the delta.
        if self.has_room(core) {
            if self.delta.lost().is_some() {
                return self.renew(core, &built);
            }
            if self.catch_up(core, &built.contents)? {
                return Ok(true);
            }
            self.settle(core, &built.contents);
        }
        self.collect(core, &built)?;
        // Both are in memory for a while.
        let bytes = built.contents.memory_bytes();
        if built.contents.is_worn() && core.vectors.memory.check(bytes).is_ok() {
            return self.rebuild(core);
        }
        if self.is_save_due(&built) {
            saved::save(core, self, &built);
        }
        Ok(false)
    }

    /// From the snapshot file, or from nothing.
    fn build(self: &Arc<Index>, core: &Core) -> Result<bool, ShardError> {
        core.vectors.follow(self);
        match saved::open(core, self) {
            Some((graph, numbers)) => self.fill(core, graph, numbers),
            None => self.rebuild(core),
        }
    }

    /// From nothing, beside what may be in use.
    fn rebuild(&self, core: &Core) -> Result<bool, ShardError> {
        let graph = cortex_vector_index::create(&self.options);
        let graph = graph.map_err(|error| self.graph_error(error))?;
        self.fill(core, Arc::from(graph), Refill::new(&self.table.load_full()))
    }

    /// Too much has changed to be remembered: all rows are looked at again.
    fn renew(&self, core: &Core, built: &Built) -> Result<bool, ShardError> {
        // Searches do without it before it changes under them.
        self.built.store(None);
        let table = self.table.load_full();
        let numbering = Bytes::from(built.contents.rows.numbering());
        match Refill::open(&table, &numbering) {
            Ok(numbers) if is_numbered_here(&table) => {
                self.fill(core, built.contents.graph.clone(), numbers)
            }
            Ok(_) | Err(_) => self.rebuild(core),
        }
    }

    /// Takes in all rows, then has searches use it.
    fn fill(
        &self,
        core: &Core,
        graph: Arc<dyn VectorIndex>,
        numbers: Refill,
    ) -> Result<bool, ShardError> {
        let linked_before = self.progress.rows_linked.load(Ordering::Relaxed);
        let Some(state) = self.followed_state(core) else { return Ok(false) };
        let Some(built) = self.take_all(core, graph, numbers, state)? else { return Ok(false) };
        let linked = self.progress.rows_linked.load(Ordering::Relaxed) - linked_before;
        self.unsaved.fetch_add(linked, Ordering::Relaxed);
        self.built.store(Some(Arc::new(built)));
        Ok(true)
    }

    /// A state behind which the delta has every change. `None` if the shard stops before there is one.
    fn followed_state(&self, core: &Core) -> Option<Arc<Published>> {
        // An index may be in use while another is made.
        let lost = self.delta.recover(|| self.built.store(None)).unwrap_or_default();
        loop {
            let state = core.published.load_full();
            if state.applied >= lost {
                return Some(state);
            }
            // The sequencer tells of changes a moment before it publishes them, unless it fails.
            if self.is_stopping(core) || core.poison.get().is_some() {
                return None;
            }
            thread::sleep(Duration::from_millis(1));
        }
    }

    fn collect(&self, core: &Core, built: &Built) -> Result<(), ShardError> {
        let graph = &built.contents.graph;
        let counts = graph.counts();
        let oldest = core.published.oldest();
        let is_due = counts.n_ended > ENDED_MIN.max(counts.n_open / ENDED_SHARE);
        if is_due && LogIndex(self.collected.fetch_max(oldest.0, Ordering::Relaxed)) < oldest {
            graph.collect(oldest.0).map_err(|error| self.graph_error(error))?;
        }
        Ok(())
    }

    /// Rows that a search looks at itself at the most.
    pub(super) fn unseen_max(built: &Built) -> usize {
        UNSEEN_ROWS + built.contents.rows.counts().open / UNSEEN_SHARE
    }

    /// Whether searches do without the index because it lacks too much.
    pub(super) fn is_behind(&self, built: &Built) -> bool {
        self.delta.lost().is_some() || self.delta.len() > Index::unseen_max(built)
    }

    /// Whether it will have many more rows than it has, if one waits.
    pub(super) fn is_lagging(&self) -> bool {
        let is_given_up = self.is_gone()
            || self.failure.lock().is_some()
            || self.is_held.load(Ordering::Relaxed)
            || self.is_table_missing();
        !is_given_up && (self.built.load().is_none() || self.delta.len() > LAG_ROWS)
    }

    /// Whether there is something to do that no change has told of.
    pub(super) fn is_work_due(&self, core: &Core) -> bool {
        let Some(built) = self.built.load_full() else { return self.may_try_again(core) };
        let n_ended = built.contents.graph.counts().n_ended;
        n_ended > ENDED_MIN && self.collected.load(Ordering::Relaxed) < core.published.oldest().0
            || self.is_held.load(Ordering::Relaxed) && core.vectors.memory.check(0).is_ok()
            || self.is_save_due(&built)
    }
}

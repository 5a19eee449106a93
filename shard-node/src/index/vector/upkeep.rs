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

/// A search reads unindexed rows directly, up to this number and this share of all rows. Beyond
/// that, a sequential scan is faster.
const UNSEEN_ROWS: usize = 1_000;
const UNSEEN_SHARE: usize = 8;

/// An index that ran out of memory is retried once its previous size plus this share is available.
const ROOM_SHARE: usize = 4;

/// A load also reads all rows, which fills caches. Up to this many bytes are reserved for that.
const LOAD_OVERHEAD_MAX: usize = 64 << 20;

/// An index that lacks at most this many rows counts as caught up.
const LAG_ROWS: usize = 16;

/// Ended entries are collected once they reach this number and this share of all entries, because
/// the whole graph is repaired. Tests use a small value.
const ENDED_MIN: usize = if cfg!(test) { 20 } else { 1_000 };
const ENDED_SHARE: usize = 10;

impl Index {
    /// Performs the pending work. Called by one worker at a time.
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

    /// Returns true if rows have a table version that no request has supplied.
    fn is_table_missing(&self) -> bool {
        self.table_needed.load(Ordering::Relaxed) > self.table.load().version
    }

    /// Returns true if there is memory for more rows. Logs when that changes.
    fn has_room(&self, core: &Core) -> bool {
        let refused = core.vectors.memory.check(0).err();
        let is_held = refused.is_some();
        if self.is_held.swap(is_held, Ordering::Relaxed) != is_held {
            let table = self.table.load();
            let name = table.qualified_name();
            match refused {
                Some(error) => {
                    tracing::warn!(
                        shard = %self.shard,
                        table = name,
                        index = %self.id.index,
                        %error,
                        "paused updating a vector index; searches scan the unindexed rows"
                    );
                }
                None => {
                    tracing::info!(
                        shard = %self.shard,
                        table = name,
                        index = %self.id.index,
                        "resumed updating a vector index"
                    );
                }
            }
        }
        !is_held
    }

    /// Fails if the process uses too much memory to continue the build. `has` is the build's own
    /// share.
    pub(super) fn check_memory(&self, core: &Core, has: usize) -> Result<(), ShardError> {
        self.charge.set(has.max(self.charge.bytes()));
        core.vectors.memory.check(0).inspect_err(|_| {
            self.bytes_wanted.store(has + has / ROOM_SHARE, Ordering::Relaxed);
        })
    }

    /// True if it ran out of memory, and memory is available again.
    fn may_try_again(&self, core: &Core) -> bool {
        let mut failure = self.failure.lock();
        let has_room = matches!(*failure, Some(ShardError::LimitExceeded { .. }))
            && core.vectors.memory.check(self.bytes_wanted.load(Ordering::Relaxed)).is_ok();
        if has_room {
            *failure = None;
        }
        has_room
    }

    /// Marks the index as failed. Searches silently become exact; operators see the failure in the
    /// log and in `status`.
    pub(super) fn fail(self: &Arc<Index>, core: &Core, error: ShardError) {
        let table = self.table.load();
        let name = table.qualified_name();
        tracing::error!(
            shard = %self.shard,
            table = name,
            index = %self.id.index,
            %error,
            "vector index is unusable until the shard restarts or the missing memory is \
             available; searches scan all rows"
        );
        self.built.store(None);
        self.charge.set(0);
        core.vectors.unfollow(self);
        self.delta.clear();
        // Set last, because it allows a retry.
        *self.failure.lock() = Some(error);
    }

    /// Performs one step. Returns true if there may be more.
    fn step(self: &Arc<Index>, core: &Core) -> Result<bool, ShardError> {
        let Some(built) = self.built.load_full() else { return self.build(core) };
        // Rows that are not indexed stay in the delta.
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
        self.charge.set(bytes);
        if built.contents.is_worn() && core.vectors.memory.check(bytes).is_ok() {
            return self.rebuild(core);
        }
        if self.is_save_due(&built) {
            saved::save(core, self, &built);
        }
        Ok(false)
    }

    /// Builds the index from the snapshot file, or from scratch.
    fn build(self: &Arc<Index>, core: &Core) -> Result<bool, ShardError> {
        core.vectors.follow(self);
        let reserve = |file_bytes: usize| {
            let bytes = file_bytes + (file_bytes / ROOM_SHARE).min(LOAD_OVERHEAD_MAX);
            self.bytes_wanted.store(bytes, Ordering::Relaxed);
            core.vectors.memory.reserve_for_load(bytes)
        };
        let reservation = saved::size(core, self).map(reserve).transpose()?;
        let opened = saved::open(core, self);
        drop(reservation);
        match opened {
            Some((graph, numbers)) => self.fill(core, graph, numbers),
            None => self.rebuild(core),
        }
    }

    /// Builds the index from scratch, beside the one that may be in use.
    fn rebuild(&self, core: &Core) -> Result<bool, ShardError> {
        let graph = cortex_vector_index::create(&self.options);
        let graph = graph.map_err(|error| self.graph_error(error))?;
        self.fill(core, Arc::from(graph), Refill::new(&self.table.load_full()))
    }

    /// Rescans all rows, because too many changed to be tracked.
    fn renew(&self, core: &Core, built: &Built) -> Result<bool, ShardError> {
        // Withdraw the index from searches before changing it.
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

    /// Indexes all rows, then publishes the index to searches.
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

    /// Returns a state after which the delta has every change, or `None` if the shard stops first.
    fn followed_state(&self, core: &Core) -> Option<Arc<Published>> {
        // An index may be in use while another is made.
        let lost = self.delta.recover(|| self.built.store(None)).unwrap_or_default();
        loop {
            let state = core.published.load_full();
            if state.applied >= lost {
                return Some(state);
            }
            // The sequencer reports changes just before it publishes them, unless it fails.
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

    /// Returns the maximum number of rows that a search reads directly.
    pub(super) fn unseen_max(built: &Built) -> usize {
        UNSEEN_ROWS + built.contents.rows.counts().open / UNSEEN_SHARE
    }

    /// Returns true if searches bypass the index because it lags too far.
    pub(super) fn is_behind(&self, built: &Built) -> bool {
        self.delta.lost().is_some() || self.delta.len() > Index::unseen_max(built)
    }

    /// Returns true if waiting would let the index gain many more rows.
    pub(super) fn is_lagging(&self) -> bool {
        let is_given_up = self.is_gone()
            || self.failure.lock().is_some()
            || self.is_held.load(Ordering::Relaxed)
            || self.is_table_missing();
        !is_given_up && (self.built.load().is_none() || self.delta.len() > LAG_ROWS)
    }

    /// Returns true if work is due that no change has triggered.
    pub(super) fn is_work_due(&self, core: &Core) -> bool {
        let Some(built) = self.built.load_full() else { return self.may_try_again(core) };
        let n_ended = built.contents.graph.counts().n_ended;
        n_ended > ENDED_MIN && self.collected.load(Ordering::Relaxed) < core.published.oldest().0
            || self.is_held.load(Ordering::Relaxed) && core.vectors.memory.check(0).is_ok()
            || self.is_save_due(&built)
    }
}

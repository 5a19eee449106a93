//! A worker's steps for one index, in order: open or build it, append the changes, link them, collect
//! invisible entries, replace the index when most entries are deleted, and save it.

use std::{
    sync::{Arc, atomic::Ordering},
    thread,
    time::{Duration, Instant},
};

use bytes::Bytes;
use cortex_shard_api::{LogIndex, ShardError};
use cortex_vector_index::Counts;

use super::{
    contents::is_numbered_here,
    engine::Engine,
    index::{Built, Index},
    link::TURN,
    rows::Refill,
    saved,
};
use crate::{core::Core, txn::snapshot::Published};

/// A search reads unindexed rows directly, up to this number and this share of all rows. Beyond
/// that, a sequential scan is faster.
const UNSEEN_ROWS: usize = 1_000;
const UNSEEN_SHARE: usize = 8;

/// An index that ran out of memory is retried once its previous size plus this share is available.
const ROOM_SHARE: usize = 4;

/// A load also reads all rows, which fills caches. Up to this many bytes are reserved for that.
const LOAD_OVERHEAD_MAX: usize = 64 << 20;

/// An index that could not write its segments is retried after this time.
const IO_PAUSE: Duration = Duration::from_secs(60);

/// An index that lacks at most this many rows counts as caught up.
const LAG_ROWS: usize = 16;

/// Ended entries are collected once they reach this number and this share of all entries, because
/// the whole graph is repaired. Tests use a small value.
const ENDED_MIN: usize = if cfg!(test) { 20 } else { 1_000 };
const ENDED_SHARE: usize = 10;

/// An index never shrinks, so it is replaced once deletes have freed this many of its slots.
const FREE_PERCENT_MAX: usize = 40;

impl Index {
    /// Performs the pending work. Called by one worker at a time.
    pub(super) fn work(self: &Arc<Index>, core: &Core) {
        let begun = Instant::now();
        while begun.elapsed() < TURN {
            self.adopt_rival(core);
            if self.is_stopping(core) || self.failure.lock().is_some() {
                return;
            }
            match self.step(core) {
                _ if self.is_damaged() => self.discard(core),
                Ok(true) => {}
                Ok(false) => return,
                Err(error) => return self.fail(core, error),
            }
        }
        core.vectors.wake(self);
    }

    /// Returns true if rows have a table version that no request has supplied.
    pub(super) fn is_table_missing(&self) -> bool {
        self.table_needed.load(Ordering::Relaxed) > self.table.load().version
    }

    /// Returns true if there is memory for more rows. Logs when that changes.
    pub(super) fn has_room(&self, core: &Core) -> bool {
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

    /// True if it ran out of memory or disk space, which may be available again.
    fn may_try_again(&self, core: &Core) -> bool {
        let mut failure = self.failure.lock();
        let has_room = match *failure {
            Some(ShardError::LimitExceeded { .. }) => {
                core.vectors.memory.check(self.bytes_wanted.load(Ordering::Relaxed)).is_ok()
            }
            Some(ShardError::Io { .. }) => {
                self.failed_at.lock().is_some_and(|it| it.elapsed() > IO_PAUSE)
            }
            _ => false,
        };
        if has_room {
            *failure = None;
        }
        has_room
    }

    /// Marks the index as failed. Searches become exact, and `status` and `problem` report it.
    pub(super) fn fail(self: &Arc<Index>, core: &Core, error: ShardError) {
        let table = self.table.load();
        let name = table.qualified_name();
        tracing::error!(
            shard = %self.shard,
            table = name,
            index = %self.id.index,
            %error,
            "vector index is unusable until the shard restarts or the missing memory or disk \
             space is available; searches scan all rows"
        );
        self.withdraw();
        self.charge.set(0);
        core.vectors.unfollow(self);
        self.delta.clear();
        *self.failed_at.lock() = Some(Instant::now());
        // Set after the cleanup, because it allows a retry.
        *self.failure.lock() = Some(error.clone());
        self.is_held.store(false, Ordering::Relaxed);
        self.answer_rebuilds(&Err(error));
    }

    /// Performs one step. Returns true if there may be more.
    fn step(self: &Arc<Index>, core: &Core) -> Result<bool, ShardError> {
        let can_read = !self.is_table_missing();
        let Some(built) = self.built.load_full() else { return Ok(can_read && self.build(core)?) };
        // Rows that are not indexed stay in the delta.
        if can_read && self.has_room(core) {
            if self.delta.lost().is_some() {
                return self.renew(core, &built);
            }
            if self.catch_up(core)? {
                return Ok(true);
            }
        }
        self.link(core, &built)?;
        let is_replacing = match self.replacement.load_full() {
            Some(replacement) => self.continue_rebuild(core, replacement).map(|()| true)?,
            None => {
                // A collection must not miss the rest of a large delete, unless that waits for memory.
                let may_collect = !self.is_behind(&built) || self.is_held.load(Ordering::Relaxed);
                let is_advised = may_collect && self.collect(core, &built)?;
                can_read && self.maybe_rebuild(core, &built, is_advised)
            }
        };
        self.charge.set(self.memory_bytes());
        if !is_replacing && self.is_save_due(&built) {
            saved::save(core, self, &built);
        }
        Ok(is_replacing || self.can_link(&built))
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
        Ok(self.publish(match opened {
            Some((engine, numbers, n_unsettled)) => self
                .fill(core, engine, numbers)?
                .inspect(|it| it.n_unsettled.store(n_unsettled, Ordering::Relaxed)),
            None => self.fill_new(core)?,
        }))
    }

    /// Lets searches use the result of `fill`. Returns false if there is none.
    fn publish(&self, built: Option<Built>) -> bool {
        let is_built = built.is_some();
        self.built.store(built.map(Arc::new));
        is_built
    }

    /// Like `fill`, for a new graph.
    pub(super) fn fill_new(&self, core: &Core) -> Result<Option<Built>, ShardError> {
        let engine = Engine::new(core, self);
        let engine = engine.map_err(|error| self.graph_error(error))?;
        self.fill(core, engine, Refill::new(&self.table.load_full()))
    }

    /// Rescans all rows, because too many changed to be tracked.
    fn renew(&self, core: &Core, built: &Built) -> Result<bool, ShardError> {
        // Withdraw the index from searches before changing it.
        self.withdraw();
        let table = self.table.load_full();
        let numbering = Bytes::from(built.contents.rows.numbering());
        Ok(self.publish(match Refill::open(&table, &numbering) {
            Ok(numbers) if is_numbered_here(&table) => {
                self.fill(core, built.contents.engine.clone(), numbers)?
            }
            Ok(_) | Err(_) => self.fill_new(core)?,
        }))
    }

    /// Appends the rows that a graph lacks. Returns `None` like `take_all`.
    fn fill(
        &self,
        core: &Core,
        engine: Engine,
        numbers: Refill,
    ) -> Result<Option<Built>, ShardError> {
        let Some(state) = self.followed_state(core) else { return Ok(None) };
        let built = self.take_all(core, engine.clone(), numbers, state);
        if engine.lists().is_some_and(|it| it.is_damaged.load(Ordering::Relaxed)) {
            self.discard(core);
            return self.fill_new(core);
        }
        built
    }

    /// Returns a state after which the delta has every change, or `None` if the shard stops first.
    fn followed_state(&self, core: &Core) -> Option<Arc<Published>> {
        // An index may be in use while another is made.
        let lost = self.delta.recover(|| self.withdraw()).unwrap_or_default();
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

    /// Returns true if a new graph would be much better or smaller.
    fn collect(&self, core: &Core, built: &Built) -> Result<bool, ShardError> {
        let engine = &built.contents.engine;
        let counts = engine.counts();
        let oldest = core.published.oldest();
        let is_due = counts.n_ended > ENDED_MIN.max(counts.n_open / ENDED_SHARE);
        if is_due && LogIndex(self.collected.fetch_max(oldest.0, Ordering::Relaxed)) < oldest {
            let collected = engine.collect(oldest.0).map_err(|error| self.graph_error(error))?;
            let Counts { n_free, n_open, .. } = engine.counts();
            let is_sparse =
                collected.n_mended > 0 && 100 * n_free > FREE_PERCENT_MAX * (n_free + n_open);
            return Ok(collected.is_rebuild_advised || is_sparse);
        }
        Ok(false)
    }

    /// Returns the maximum number of rows that a search reads directly.
    pub(super) fn unseen_max(built: &Built) -> usize {
        UNSEEN_ROWS + built.contents.rows.counts().open / UNSEEN_SHARE
    }

    /// Returns true if searches bypass the index because it lags too far.
    pub(super) fn is_behind(&self, built: &Built) -> bool {
        self.delta.lost().is_some() || self.delta.len() > Index::unseen_max(built)
    }

    /// Returns the number of changed rows that are not linked yet.
    pub(super) fn backlog(&self, built: &Built) -> usize {
        self.delta.len() + built.contents.engine.n_unlinked()
    }

    /// Returns true if waiting would let the index gain many more rows.
    pub(super) fn is_lagging(&self) -> bool {
        let is_given_up = self.is_gone()
            || self.failure.lock().is_some()
            || self.is_held.load(Ordering::Relaxed)
            || self.is_table_missing();
        !is_given_up
            && (self.built.load().as_deref().is_none_or(|it| {
                !it.is_complete.load(Ordering::Relaxed) || self.backlog(it) > LAG_ROWS
            }))
    }

    /// Returns true if work is due that no change has triggered.
    pub(super) fn is_work_due(&self, core: &Core) -> bool {
        let Some(built) = self.built.load_full() else { return self.may_try_again(core) };
        let n_ended = built.contents.engine.counts().n_ended;
        n_ended > ENDED_MIN && self.collected.load(Ordering::Relaxed) < core.published.oldest().0
            || self.is_held.load(Ordering::Relaxed) && core.vectors.memory.check(0).is_ok()
            || self.is_damaged()
            || self.can_link(&built)
            || self.is_save_due(&built)
    }
}

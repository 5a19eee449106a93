//! Builds a replacement beside the index in use. Both follow the changes until it is linked.

use std::sync::{Arc, atomic::Ordering::Relaxed};

use cortex_shard_api::ShardError;
use tokio::sync::oneshot;

use super::index::{Built, Index};
use crate::core::Core;

impl Index {
    /// Returns a receiver that learns whether the replacement has started.
    pub(super) fn request_rebuild(
        self: &Arc<Index>,
        core: &Core,
    ) -> oneshot::Receiver<Result<(), ShardError>> {
        let (reply, started) = oneshot::channel();
        self.rebuilds.lock().push(reply);
        *self.failure.lock() = None;
        core.vectors.wake(self);
        if self.is_gone() {
            self.answer_rebuilds(&Ok(()));
        }
        started
    }

    pub(super) fn answer_rebuilds(&self, outcome: &Result<(), ShardError>) {
        // A caller may have been canceled.
        self.rebuilds.lock().drain(..).for_each(|reply| _ = reply.send(outcome.clone()));
    }

    pub(super) fn is_damaged(&self) -> bool {
        let mut all = [&self.built, &self.replacement].into_iter().filter_map(|it| it.load_full());
        all.any(|it| it.contents.engine.lists().is_some_and(|it| it.is_damaged.load(Relaxed)))
    }

    /// Drops the index and its files, so that the next step builds it from the rows.
    pub(super) fn discard(&self, core: &Core) {
        let table = self.table.load().qualified_name();
        tracing::warn!(shard = %self.shard, table, index = %self.id.index, "a vector index has a damaged segment; rebuilding the index from its rows");
        self.withdraw();
        super::saved::remove(self.shard, core.vectors.directory(), |id| *id == self.id);
    }

    /// Returns true if there is more to build. A failure leaves the index in use.
    pub(super) fn maybe_rebuild(&self, core: &Core, built: &Built, is_advised: bool) -> bool {
        if !is_advised && !built.contents.is_worn() && self.rebuilds.lock().is_empty() {
            return false;
        }
        let counts = built.contents.engine.counts();
        let n_slots = counts.n_open + counts.n_ended + counts.n_free;
        let bytes = built.contents.memory_bytes() / n_slots.max(1) * counts.n_open;
        let outcome = match core.vectors.memory.check(bytes).and_then(|()| self.fill_new(core)) {
            Ok(None) => return true,
            Ok(Some(new)) => {
                // An overflow of the delta withdraws the index in use.
                let place =
                    if self.built.load().is_some() { &self.replacement } else { &self.built };
                place.store(Some(Arc::new(new)));
                Ok(())
            }
            Err(error) => {
                tracing::debug!(shard = %self.shard, index = %self.id.index, %error, "could not rebuild a vector index");
                Err(error)
            }
        };
        self.answer_rebuilds(&outcome);
        outcome.is_ok() || self.built.load().is_none()
    }

    pub(super) fn continue_rebuild(&self, core: &Core, new: Arc<Built>) -> Result<(), ShardError> {
        self.answer_rebuilds(&Ok(()));
        self.link(core, &new)?;
        if new.is_complete.load(Relaxed) {
            self.built.store(Some(new.clone()));
            self.replacement.store(None);
            if new.contents.engine.lists().is_some() {
                // The old snapshot keeps the old segments on disk.
                super::saved::save(core, self, &new);
            }
        }
        Ok(())
    }
}

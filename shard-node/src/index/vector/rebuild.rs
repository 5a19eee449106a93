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

    /// Returns true if there is more to build. A failure leaves the index in use.
    pub(super) fn maybe_rebuild(&self, core: &Core, built: &Built, is_advised: bool) -> bool {
        if !is_advised && !built.contents.is_worn() && self.rebuilds.lock().is_empty() {
            return false;
        }
        let counts = built.contents.graph.counts();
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
            self.built.store(Some(new));
            self.replacement.store(None);
        }
        Ok(())
    }
}

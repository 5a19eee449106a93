//! Applies committed entries and publishes the new state, on leaders and followers alike.

use std::sync::Arc;

use bytes::Bytes;
use cortex_shard_api::{LogIndex, ShardError, ids::Lsn, replica::Place};

use super::Sequencer;
use crate::{
    apply::{Applier, Seen},
    effects::Effects,
    entry::{Chunks, Entry},
    fences::Raised,
    maintenance::Task,
    stats::storage_of,
    storage::StorageError,
    txn::snapshot::Published,
};

/// A long apply reports progress after this many operations.
const PROGRESS_OPS: u64 = 1024;

impl Sequencer {
    /// Applies the next batch of committed entries from the log. Returns true if more remain.
    pub(super) fn apply_committed(&mut self) -> Result<bool, ShardError> {
        let committed = self.core.tail.commit_index();
        if self.replayed.index >= committed {
            return Ok(false);
        }
        self.core.check_healthy()?;
        let next = LogIndex(self.replayed.index.0 + 1);
        let entries = match self.core.read_entries(next..LogIndex(committed.0 + 1)) {
            Ok(entries) if !entries.is_empty() => entries,
            Ok(_) => {
                let what = format!("the log lacks committed entry {next}");
                return Err(self.fail(StorageError::Corrupt(what)));
            }
            Err(error) => return Err(self.fail(StorageError::Io(error.to_string()))),
        };
        let mut last = self.replayed;
        let mut placed = Vec::with_capacity(entries.len());
        for entry in entries {
            last = Place { index: entry.index, lsn: Lsn(last.lsn.0 + entry.payload.len() as u64) };
            placed.push((last, entry.payload));
        }
        let effects = self.publish(&placed, last, None)?;
        self.tell(effects);
        Ok(last.index < committed)
    }

    /// Applies committed entries, which cover the log up to `last`.
    ///
    /// `own_fences` is set for a group that this leader built. It has the fences of the group,
    /// with the details that are not logged.
    pub(super) fn publish(
        &mut self,
        entries: &[(Place, Bytes)],
        last: Place,
        own_fences: Option<Vec<Raised>>,
    ) -> Result<Effects, ShardError> {
        let core = self.core.clone();
        core.quorum.advance_apply();
        let recorded = core.tail.record_commit(last.index);
        let recorded = recorded.map_err(|error| StorageError::io("writing COMMIT", &error));
        let applied = recorded.and_then(|()| self.apply(entries, own_fences));
        let effects = applied.map_err(|error| self.fail(error))?;
        core.quorum.end_apply();
        self.replayed = last;
        Ok(effects)
    }

    /// Notifies the tasks that wait for published entries.
    pub(super) fn tell(&self, effects: Effects) {
        for (storage, _) in &effects.dropped {
            // When the queue is full the next open continues: the list is durable.
            let _ = self.tasks.try_send(Task::Clean(*storage));
        }
        effects.tell(&self.core);
        self.core.tail.replayed.send_replace(self.replayed.index);
    }

    /// Poisons the shard: its state may hold a part of an entry.
    fn fail(&self, error: StorageError) -> ShardError {
        self.core.stop_writes(&error.to_string());
        self.core.storage_error(error)
    }

    fn apply(
        &mut self,
        entries: &[(Place, Bytes)],
        own_fences: Option<Vec<Raised>>,
    ) -> Result<Effects, StorageError> {
        let core = &*self.core;
        let mut feed = core.vectors.feed();
        let is_followed = feed.has_followers();
        let mut columns = core.columns.feed();
        let is_copied = columns.has_followers();
        let postings = core.postings.feed();
        let mut effects = Effects::default();
        let mut n_ops = 0u64;
        let mut on_change = |index: LogIndex, seen: Seen<'_>| {
            let op = match seen {
                Seen::Op(op) => op,
                Seen::KeysFrom(first) => {
                    feed.change_any(index, storage_of(first));
                    columns.change_from(index, first);
                    postings.change_any(storage_of(first));
                    return;
                }
            };
            effects.see(index, op);
            if is_followed {
                feed.change(index, op);
            }
            if is_copied {
                columns.change(index, op);
            }
            postings.change(index, op);
            n_ops += 1;
            if n_ops.is_multiple_of(PROGRESS_OPS) {
                core.quorum.advance_apply();
            }
        };
        let (storage, log) = (&*core.storage, &*core.log);
        let mut applier = Applier::new(storage, log, self.begun, Some(&mut on_change));
        let mut applied = None;
        for (place, payload) in entries {
            let entry = Entry::decode(payload)?;
            // Only the leader that logged the entry is known to have deleted the keys before.
            if own_fences.is_none()
                && let Entry::Dropped { storage } = &entry
            {
                applier.delete_storage(*storage)?;
            }
            match &entry {
                Entry::Stage => self.stages.start(place.index),
                Entry::StagedChunk { first, ops } => {
                    self.stages.add(&self.core, *first, place.index, ops.n_logged_bytes());
                }
                Entry::Commit { chunks: Chunks::Staged(first), .. } => {
                    let builder = self.stages.end(core, *first, place.index);
                    applier.built = builder.and_then(|builder| builder.finish(core));
                }
                Entry::Discard { first } => _ = self.stages.end(core, *first, place.index),
                _ => {}
            }
            applier.apply(place.index, entry)?;
            self.begun = applier.begun();
            if self.begun.is_none() {
                applied = Some(*place);
            }
        }
        // Chunks without their commit record change nothing.
        let Some(Place { index: applied, lsn }) = applied else { return Ok(Effects::default()) };
        let changes = applier.finish(applied)?;
        effects.check()?;
        let mut counters = core.counters.lock();
        changes.iter().for_each(|change| counters.change(change));
        drop(counters);
        if own_fences.is_none() {
            core.removals.interrupt();
        }
        own_fences.into_iter().flatten().for_each(|raised| core.fences.raise(raised));
        effects.fence(core);
        feed.hand_over();
        columns.hand_over();
        let snapshot = storage.snapshot();
        let rekeys = effects.rekeys.take().unwrap_or_else(|| core.published.load().rekeys.clone());
        let previous = core.published.load().applied;
        core.published.store(Arc::new(Published { snapshot, applied, lsn, rekeys }));
        core.removals.advance(previous);
        feed.published();
        core.followers.published(lsn);
        Ok(effects)
    }
}

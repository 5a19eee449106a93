//! Derives from an entry's operations how the entry changes the shard's in-memory metadata.
//!
//! A leader and its followers see the same entries, so they agree on fences, moves, reference
//! copies and leader incarnations. Leader-only state, such as locks and holds, is not covered.

use bytes::Bytes;
use cortex_shard_api::{LogIndex, ShardId, StorageId, log_holds::LogHold};

use crate::{
    apply::dropped_storage,
    core::Core,
    fences::{Raised, raised},
    incarnations, log_holds, missing,
    moves::{MoveChange, change_of},
    notifications,
    reference_copies::{Link, position_of},
    rekeys::{self, SeenRekeys},
    row_changes, stamps,
    storage::{Keyspace, Op, StorageError},
};

/// The effects of entries in log order, held until their state is published.
#[derive(Default)]
pub(crate) struct Effects {
    fences: Vec<Raised>,
    missing: Vec<(StorageId, bool)>,
    moves: Vec<MoveChange>,
    copies: Vec<(ShardId, LogIndex)>,
    /// The newest change of a reference table whose primary copy is here.
    linked: Option<LogIndex>,
    /// The newest change of keys written by `meta_write`.
    meta: Option<LogIndex>,
    incarnations: Vec<Op>,
    log_holds: Vec<(Bytes, Option<LogHold>)>,
    has_notifications: bool,
    has_row_changes: bool,
    pub rekeys: Option<SeenRekeys>,
    /// Storages that are to be deleted.
    pub dropped: Vec<(StorageId, LogIndex)>,
    error: Option<StorageError>,
}

impl Effects {
    /// Records an operation of the entry at `index`.
    pub(crate) fn see(&mut self, index: LogIndex, op: &Op) {
        match op.keyspace {
            Keyspace::Rows | Keyspace::Index => {}
            Keyspace::Kv => self.meta = Some(index),
            Keyspace::Meta => {
                if let Err(error) = self.see_own(index, op) {
                    self.error.get_or_insert(error);
                }
            }
        }
    }

    fn see_own(&mut self, index: LogIndex, op: &Op) -> Result<(), StorageError> {
        if let Some(raised) = raised(op, index)? {
            self.fences.push(raised);
        } else if let Some(change) = change_of(op)? {
            self.moves.push(change);
        } else if Link::of_op(op)?.is_some() {
            self.linked = Some(index);
        } else if let Some(storage) = dropped_storage(op) {
            self.dropped.push((storage, index));
        } else if let Some(value) = &op.value
            && let Some(position) = position_of(&op.key, value)
        {
            self.copies.push(position);
        } else if op.key.starts_with(incarnations::PREFIX) {
            self.incarnations.push(op.clone());
        } else if let Some(storage) = missing::storage_of(&op.key) {
            self.missing.push((storage, op.value.is_some()));
        } else if op.key == notifications::HEAD_KEY {
            self.has_notifications = true;
        } else if op.key == row_changes::HEADER_KEY {
            self.has_row_changes = true;
        } else if op.key == stamps::KEY {
            stamps::observe(op.value.as_deref());
        } else if op.key.starts_with(log_holds::PREFIX) {
            let hold = op.value.as_deref().map(log_holds::decode).transpose()?;
            self.log_holds.push((op.key.clone(), hold));
        } else if op.key == rekeys::KEY {
            self.rekeys = Some(SeenRekeys::decode(op.value.as_deref())?);
        }
        Ok(())
    }

    /// Returns any corruption that was detected.
    pub(crate) fn check(&mut self) -> Result<(), StorageError> {
        self.error.take().map_or(Ok(()), Err)
    }

    /// Raises the fences. Called before the state is published, so that no read bypasses a fence.
    pub(crate) fn fence(&mut self, core: &Core) {
        self.fences.drain(..).for_each(|raised| core.fences.raise(raised));
        for (storage, is_missing) in self.missing.drain(..) {
            core.fences.missing().set(storage, is_missing);
        }
        for (storage, index) in &self.dropped {
            core.dropped.insert(*storage, *index);
        }
        self.incarnations.drain(..).for_each(|op| core.incarnations.see(&op));
        self.log_holds.drain(..).for_each(|(key, hold)| core.log_holds.set(&key, hold));
    }

    /// Notifies waiters. Called after the state is published, so that they see the changes.
    pub(crate) fn tell(self, core: &Core) {
        self.dropped.iter().for_each(|(storage, _)| core.columns.drop_storage(*storage));
        self.dropped.iter().for_each(|(storage, _)| core.postings.drop_storage(*storage));
        self.moves.into_iter().for_each(|change| core.moves.change(change));
        core.applied.send_replace(core.published.load().applied);
        let linked = self.linked.map(|index| (core.id, index));
        if linked.is_some() || !self.copies.is_empty() {
            core.copies.send_modify(|copies| copies.extend(self.copies.into_iter().chain(linked)));
        }
        if self.has_notifications {
            core.notified.send_replace(());
        }
        if self.has_row_changes {
            core.rows_changed.send_replace(());
        }
        if let Some(index) = self.meta {
            core.meta_changed.send_replace(index);
        }
    }
}

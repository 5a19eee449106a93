//! Keeps an uncommitted ALTER SEQUENCE from moving the shared counter back.
//!
//! Other sessions go on using a sequence while it is altered, and a rollback does not undo
//! `nextval`. So the counter is copied only if the new definition would move it back at once. In
//! any other case, both counters would give out the same values.

use std::{collections::BTreeMap, sync::Arc};

use cortex_catalog::{Catalog, IdSource, Sequence};
use cortex_cluster::catalog::CatalogStore;
use cortex_errors::PgError;
use cortex_shard_api::{
    StorageId,
    client::{SequenceSpec, SequenceState},
};

/// `last_value` and `is_called`, or `None` for an unused counter.
type Position = Option<(i64, bool)>;

/// The origin of each copied counter, and the position of both at the time of the copy.
#[derive(Default)]
pub(super) struct CounterCopies(BTreeMap<StorageId, (StorageId, Position)>);

impl CounterCopies {
    /// Gives the sequences that a command has changed their own counters, where they need them.
    pub async fn make(
        &mut self,
        store: &CatalogStore,
        before: &Catalog,
        next: &mut Arc<Catalog>,
    ) -> Result<(), PgError> {
        let changed = before.sequences.changes(&next.sequences);
        let changed = changed.filter_map(|(_, old, new)| Some((old?.clone(), new?.clone())));
        for (old, new) in Vec::from_iter(changed) {
            if let Some((copy, position)) = with_own_counter(store, &before.ids, &old, &new).await?
            {
                self.0.insert(copy.spec.storage, (old.spec.storage, position));
                Arc::make_mut(next).put_sequence(copy);
            }
        }
        Ok(())
    }

    /// Before the commit, returns to the origin of each unused copy, which others may have advanced.
    pub async fn settle(
        &self,
        store: &CatalogStore,
        base: &Catalog,
        next: &mut Arc<Catalog>,
    ) -> Result<(), PgError> {
        let changed = base.sequences.changes(&next.sequences).filter_map(|it| it.2);
        let copied = changed.filter(|it| self.0.contains_key(&it.spec.storage));
        for mut kept in Vec::from_iter(copied.map(|it| Sequence::clone(it))) {
            while let Some(&(origin, at_copy)) = self.0.get(&kept.spec.storage)
                && position(store, &kept).await? == at_copy
            {
                kept.spec.storage = origin;
            }
            Arc::make_mut(next).put_sequence(kept);
        }
        Ok(())
    }
}

/// Returns the sequence with a copy of its counter, if the next value would move that back.
pub(super) async fn with_own_counter(
    store: &CatalogStore,
    ids: &IdSource,
    old: &Sequence,
    new: &Sequence,
) -> Result<Option<(Sequence, Position)>, PgError> {
    let (before, spec) = (&old.spec, &new.spec);
    let cycle = |it: &SequenceSpec| it.cycle.then_some((it.min, it.max, it.increment));
    let is_reversed = (before.increment > 0) != (spec.increment > 0);
    let has_new_cycle = spec.cycle && cycle(spec) != cycle(before);
    if before.storage != spec.storage || !(is_reversed || has_new_cycle) {
        return Ok(None);
    }
    let position = position(store, new).await?;
    let is_at_end = position.is_some_and(|(last, is_called)| {
        is_called
            && last.checked_add(spec.increment).is_none_or(|it| it < spec.min || it > spec.max)
    });
    if !is_reversed && !is_at_end {
        return Ok(None);
    }
    let mut copy = new.clone();
    copy.spec.storage = ids.storage()?;
    if let Some((last_value, is_called)) = position {
        let state = SequenceState { last_value, is_called, ..SequenceState::default() };
        store.led_shard(copy.home).await?.sequence_set(&copy.spec, state).await?;
    }
    Ok(Some((copy, position)))
}

async fn position(store: &CatalogStore, sequence: &Sequence) -> Result<Position, PgError> {
    let state = store.led_shard(sequence.home).await?.sequence_get(&sequence.spec).await?;
    Ok(state.map(|it| (it.last_value, it.is_called)))
}

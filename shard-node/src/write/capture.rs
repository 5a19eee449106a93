//! Records the row changes of published tables, in an order in which a subscriber can apply them.

use std::{collections::HashSet, sync::Arc};

use bytes::Bytes;
use cortex_shard_api::{
    Datum, ShardError, TableDescriptor,
    changes::{ChangeKind, Split, put_record},
    client::StoredRow,
    published::{Actions, IdentityKind, Published, Refusal},
    removals::RemovalKind,
    row::apart::{self, SkippedColumns},
};

use super::{constraints::IndexEntry, statement::Statement, update::Change};

/// Returns the table's publications if one of them has this action.
fn publishing(table: &TableDescriptor, has: fn(&Actions) -> bool) -> Option<&Published> {
    table.published.as_deref().filter(|it| it.publications.iter().any(|it| has(&it.actions)))
}

/// Like `publishing`, for an insert or a delete that may be one half of an update.
fn publishing_as(
    table: &TableDescriptor,
    removal: RemovalKind,
    has: fn(&Actions) -> bool,
) -> Option<(&Published, Option<Split>)> {
    match removal {
        RemovalKind::Deleted => Some((publishing(table, has)?, None)),
        _ => Some((publishing(table, |it| it.update)?, Some(Split::Moved))),
    }
}

fn check(
    table: &TableDescriptor,
    refusal: Option<Refusal>,
    is_delete: bool,
) -> Result<(), ShardError> {
    refusal.map_or(Ok(()), |refusal| {
        Err(ShardError::Unidentified { table: table.name.clone(), is_delete, refusal })
    })
}

impl Statement<'_> {
    fn capture(
        &self,
        (table, published): (&Arc<TableDescriptor>, &Published),
        kind: (ChangeKind, Option<Split>),
        rows: [Option<&[Datum]>; 2],
    ) -> Result<(), ShardError> {
        self.storage(self.txn.writes.write().put_change(
            (table, self.context.mark),
            || self.shard.core.definitions.of(table),
            |out, position| put_record(out, (position, table, &published.key), kind, rows),
        ))
    }

    #[inline]
    pub(super) fn capture_insert(
        &self,
        table: &Arc<TableDescriptor>,
        row: &[Datum],
    ) -> Result<(), ShardError> {
        let Some((published, split)) = publishing_as(table, self.context.removal, |it| it.insert)
        else {
            return Ok(());
        };
        self.capture((table, published), (ChangeKind::Insert, split), [None, Some(row)])
    }

    /// Runs before the rows are deleted, because it may read their large values.
    pub(super) fn capture_deletes(
        &self,
        table: &Arc<TableDescriptor>,
        removal: RemovalKind,
        rows: &[StoredRow],
    ) -> Result<(), ShardError> {
        let Some((published, split)) = publishing_as(table, removal, |it| it.delete) else {
            return Ok(());
        };
        for stored in rows {
            match split {
                None => check(table, published.delete_refusal, true)?,
                Some(_) => check(table, published.update_refusal, false)?,
            }
            self.capture_delete((table, published), stored, split)?;
        }
        Ok(())
    }

    fn capture_delete(
        &self,
        (table, published): (&Arc<TableDescriptor>, &Published),
        stored: &StoredRow,
        split: Option<Split>,
    ) -> Result<(), ShardError> {
        let skipped = SkippedColumns::ALL.except(published.key.iter().copied());
        let mut row = apart::decode(table, &stored.value, skipped)?;
        self.read_values((None, table, stored), &mut [&mut row], || skipped)?;
        self.capture((table, published), (ChangeKind::Delete, split), [Some(&row), None])
    }

    /// Runs before the rows are replaced, because it may read their large values.
    pub(super) fn capture_updates(
        &self,
        table: &Arc<TableDescriptor>,
        changes: &[Change],
    ) -> Result<(), ShardError> {
        let Some(published) = publishing(table, |it| it.update) else { return Ok(()) };
        let (of, displaced) = ((table, published), displaced(table, changes));
        for at in &displaced {
            self.capture_delete(of, &changes[*at].update.old, Some(Split::Displaced))?;
        }
        for (at, Change { update, .. }) in changes.iter().enumerate() {
            check(table, published.update_refusal, false)?;
            let is_displaced = displaced.binary_search(&at).is_ok();
            let has_old = published.identity == IdentityKind::Full
                || published.key.iter().any(|position| update.changes(*position));
            let whole;
            let (mut old, mut new) = (&update.old_row, &update.new_row);
            if apart::has_references(&update.old.value) {
                // A row filter turns an update with a new key into an insert.
                let skipped = match has_old || is_displaced {
                    true => SkippedColumns::NONE,
                    false => SkippedColumns::ALL.except(published.key.iter().copied()),
                };
                let (mut old_row, mut new_row) = (old.clone(), new.clone());
                let rows = &mut [&mut old_row, &mut new_row];
                self.read_values((None, table, &update.old), rows, || skipped)?;
                whole = (old_row, new_row);
                (old, new) = (&whole.0, &whole.1);
            }
            let rows = [has_old.then_some(&old[..]), Some(new)];
            self.capture(of, (ChangeKind::Update, is_displaced.then_some(Split::Displaced)), rows)?;
        }
        Ok(())
    }
}

/// Returns the positions of the rows whose old key an earlier row takes, as in `SET id = id + 1`. A
/// subscriber checks each row at once, so these rows are deleted first and inserted again.
fn displaced(table: &TableDescriptor, changes: &[Change]) -> Vec<usize> {
    if changes.len() < 2 {
        return Vec::new();
    }
    // A subscriber does not check deferrable constraints.
    let keys = |change: &Change, row: &Bytes, entries: &[IndexEntry]| {
        let checked = entries.iter().filter(|it| !table.indexes[it.index].is_deferrable());
        let row = (change.new_key != change.update.old.key).then(|| row.clone());
        Vec::from_iter(checked.filter_map(|it| it.claim.clone()).chain(row))
    };
    let (mut taken, mut displaced) = (HashSet::new(), Vec::new());
    for (at, change) in changes.iter().enumerate() {
        if keys(change, &change.update.old.key, &change.removed).iter().any(|it| taken.contains(it))
        {
            displaced.push(at);
        }
        taken.extend(keys(change, &change.new_key, &change.added));
    }
    displaced
}

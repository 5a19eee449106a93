//! UPDATE and DELETE of rows that a query found, or of one row by its key.
//!
//! A set of updates first removes the changing parts of the old rows and then adds the new rows, so
//! that keys can be shifted within one statement.

use std::sync::Arc;

use bytes::Bytes;
use cortex_functions::{row_checks::check_changed_row, scalar, session::EvalContext};
use cortex_shard_api::{
    Datum, LogIndex, ScalarExpr, ShardError, TableDescriptor,
    client::{Row, RowUpdate, StoredRow, WriteOutcome},
    descriptor::IndexState,
    key,
    removals::RemovalKind,
    row::apart::{self, SkippedColumns},
    row::edit_times::EditTimes,
};

use super::{
    build::rest,
    constraints::{IndexEntry, add_entries, entries, index_violation, primary_key_violation},
    isolation::concurrent_change,
    key_columns,
    statement::{Effect, Statement},
};
use crate::{
    storage::Keyspace,
    tenant_usage::Use,
    txn::{locks::LockMode, snapshot::ReadView},
};

/// Bytes of old rows that a request holds at a time. The gateway does not know their size.
const OLD_BYTES_MAX: usize = 16 << 20;

/// A row and its new values. Its lock is held, and `old` is its newest state.
pub(super) struct PlannedUpdate {
    pub old: StoredRow,
    pub old_row: Row,
    pub new_row: Row,
    /// True if the transaction wrote the old row, and checks of foreign keys are pending.
    pub is_unchecked: bool,
}

/// An update with its effect on the keys of the table and its indexes.
pub(super) struct Change {
    pub update: PlannedUpdate,
    pub new_key: Bytes,
    pub removed: Vec<IndexEntry>,
    pub added: Vec<IndexEntry>,
}

/// An update that the shard computes.
pub(super) struct KeyedUpdate<'a> {
    pub key: Bytes,
    pub predicate: Option<&'a ScalarExpr>,
    pub assignments: &'a [(usize, ScalarExpr)],
    pub parameters: &'a [Datum],
}

/// A row's key with the version that the statement saw.
type SeenKey = (Bytes, LogIndex);

/// The current rows, or an indication that they differ from what the statement saw.
enum Seen {
    Rows(Vec<StoredRow>),
    Changed,
}

/// The row after its assignments, evaluated over `input`.
pub(super) fn assign(
    old: &[Datum],
    input: &[Datum],
    assignments: &[(usize, ScalarExpr)],
    parameters: &[Datum],
    eval: &EvalContext,
) -> Result<Row, ShardError> {
    let mut new = old.to_vec();
    for (position, expr) in assignments {
        let value = scalar::evaluate(expr, input, parameters, eval)?;
        if new.len() <= *position {
            new.resize(*position + 1, Datum::Null);
        }
        if let Some(column) = new.get_mut(*position) {
            *column = value;
        }
    }
    Ok(new)
}

/// True if an update changes a column that identifies the row or that others may refer to. Only
/// such an update conflicts with FOR KEY SHARE, and so with the insert of a referencing row.
pub(super) fn changes_key(table: &TableDescriptor, old: &[Datum], new: &[Datum]) -> bool {
    let unique = table.indexes.iter().filter(|index| index.unique);
    let indexed = unique.flat_map(|index| &index.columns).filter_map(|column| column.column);
    table.primary_key.iter().copied().chain(indexed).any(|position| {
        old.get(position).zip(new.get(position)).is_none_or(|(old, new)| !old.is_identical(new))
    })
}

impl Statement<'_> {
    pub(super) async fn update(
        &self,
        table: &Arc<TableDescriptor>,
        rows: Vec<RowUpdate>,
        assigned: &[usize],
        returning: bool,
        effects: &mut Vec<Effect>,
    ) -> Result<WriteOutcome, ShardError> {
        let keys = rows.iter().map(|row| (row.key.clone(), row.seen)).collect();
        let (rows, keys) = self.without_repeated(rows, keys)?;
        let n_earlier = self.lock_seen(table, &keys, LockMode::NoKeyUpdate).await?;
        let (mut updates, mut unread, mut returned) = (rows.into_iter(), &keys[..], Vec::new());
        while !unread.is_empty() {
            let Seen::Rows(stored) = self.read_seen(table, &mut unread, n_earlier)? else {
                return Ok(WriteOutcome::Retry);
            };
            let mut planned = Vec::with_capacity(stored.len());
            for (old, mut update) in stored.into_iter().zip(&mut updates) {
                let (old_row, assigned) = (self.decode(table, &old)?, assigned.iter().copied());
                apart::keep_unread(table, &old_row, &mut update.row);
                planned.push(self.planned(table, old, old_row, update.row, assigned)?);
            }
            if let WriteOutcome::Done { rows, .. } =
                self.update_and_answer(table, planned, returning, effects).await?
            {
                returned.extend(rows);
            }
            if !unread.is_empty() {
                rest(self).await?;
            }
        }
        Ok(WriteOutcome::Done { affected: keys.len() as u64, rows: returned })
    }

    /// Returns the update with the generated columns that depend on the assigned columns computed.
    pub(super) fn planned(
        &self,
        table: &TableDescriptor,
        old: StoredRow,
        mut old_row: Row,
        mut new_row: Row,
        assigned: impl Iterator<Item = usize>,
    ) -> Result<PlannedUpdate, ShardError> {
        let assigned = if table.generated.is_empty() { Vec::new() } else { assigned.collect() };
        self.read_values((None, table, &old), &mut [&mut old_row, &mut new_row], || {
            let computed = table.generated.iter().filter(|it| it.is_recomputed_by(&assigned));
            SkippedColumns::ALL.except_inputs(computed.map(|it| &it.expr))
        })?;
        for generated in &table.generated {
            let value = match old_row.get(generated.column) {
                Some(stored) if !generated.is_recomputed_by(&assigned) => stored.clone(),
                _ => scalar::evaluate(&generated.expr, &new_row, &[], &self.eval)?,
            };
            if let Some(column) = new_row.get_mut(generated.column) {
                *column = value;
            }
        }
        let has_pending = table.foreign_keys.iter().any(|key| self.is_pending(key.oid));
        let is_unchecked = has_pending && self.storage(self.txn.has_written_row(&old.key))?;
        let mut update = PlannedUpdate { old, old_row, new_row, is_unchecked };
        self.read_for_update(table, &mut update)?;
        Ok(update)
    }

    async fn update_and_answer(
        &self,
        table: &Arc<TableDescriptor>,
        planned: Vec<PlannedUpdate>,
        returning: bool,
        effects: &mut Vec<Effect>,
    ) -> Result<WriteOutcome, ShardError> {
        let affected = planned.len() as u64;
        let mut returned = Vec::new();
        if returning {
            returned.extend(planned.iter().map(|update| self.returned(&update.new_row)));
        }
        if !table.foreign_keys.is_empty() || !table.referenced_by.is_empty() {
            effects.extend(planned.iter().map(|it| {
                Effect::new(table, [Some(&it.old_row), Some(&it.new_row)], it.is_unchecked)
            }));
        }
        self.update_planned(table, planned).await?;
        Ok(WriteOutcome::Done { affected, rows: returned })
    }

    /// Leaves out rows that this statement has changed already: a join may find a row twice, and the first time counts.
    fn without_repeated<T>(
        &self,
        rows: Vec<T>,
        keys: Vec<(Bytes, LogIndex)>,
    ) -> Result<(Vec<T>, Vec<SeenKey>), ShardError> {
        if let [(first, _), .., (last, _)] = &keys[..]
            && keys.is_sorted_by(|left, right| left.0 < right.0)
            && self.view().is_free_of_own(Keyspace::Rows, first, last)
        {
            return Ok((rows, keys));
        }
        let mut seen = std::collections::HashSet::with_capacity(keys.len());
        let mut kept = Vec::with_capacity(rows.len());
        let mut kept_keys = Vec::with_capacity(keys.len());
        let may_be_written = self.txn.has_written();
        for (row, key) in rows.into_iter().zip(keys) {
            let is_first = seen.insert(key.0.clone());
            if is_first && !(may_be_written && self.is_written_by_this_statement(&key.0)?) {
                kept.push(row);
                kept_keys.push(key);
            }
        }
        Ok((kept, kept_keys))
    }

    /// Locks the rows that the statement saw. Returns the number of earlier grants.
    async fn lock_seen(
        &self,
        table: &Arc<TableDescriptor>,
        rows: &[(Bytes, LogIndex)],
        mode: LockMode,
    ) -> Result<usize, ShardError> {
        for (key, _) in rows {
            self.check_owner(table, key)?;
        }
        let keys: Vec<Bytes> = rows.iter().map(|(key, _)| key.clone()).collect();
        let n_earlier = self.shard.core.locks.n_grants(self.txn.id);
        self.lock_keys(table.oid, keys, mode).await.map(|()| n_earlier)
    }

    /// Takes the first of these locked rows, and compares them with what the statement saw.
    fn read_seen(
        &self,
        table: &Arc<TableDescriptor>,
        rows: &mut &[SeenKey],
        n_earlier: usize,
    ) -> Result<Seen, ShardError> {
        let keys: Vec<Bytes> = rows.iter().map(|(key, _)| key.clone()).collect();
        let found = self.storage(self.view_of_rows().rows_at(table, &keys, OLD_BYTES_MAX))?;
        let (read, unread) = rows.split_at(found.len());
        *rows = unread;
        let deleted = found.iter().zip(read).filter(|it| it.0.is_none()).map(|(_, (key, _))| key);
        if deleted.clone().next().is_some() {
            self.shard.core.locks.release_deleted((self.txn.id, n_earlier), deleted);
        }
        let mut stored = Vec::with_capacity(read.len());
        for (found, (_, seen)) in found.into_iter().zip(read) {
            match found {
                Some(row) if row.version == *seen => stored.push(row),
                newest if self.base().is_some() => return Err(concurrent_change(newest.as_ref())),
                Some(_) | None => return Ok(Seen::Changed),
            }
        }
        Ok(Seen::Rows(stored))
    }

    fn check_update(
        &self,
        table: &TableDescriptor,
        update: &mut PlannedUpdate,
    ) -> Result<(), ShardError> {
        let (PlannedUpdate { old, old_row, new_row, .. }, eval) = (update, self.check_eval()?);
        let checked = check_changed_row(table, Some(old_row), new_row, &eval);
        if checked.is_err() && apart::has_references(&old.value) {
            // The error shows the whole row.
            self.read_values((None, table, old), &mut [old_row, new_row], || SkippedColumns::NONE)?;
            check_changed_row(table, Some(old_row), new_row, &eval)?;
        }
        checked
    }

    /// Replaces rows with all their index entries.
    pub(super) async fn update_planned(
        &self,
        table: &Arc<TableDescriptor>,
        planned: Vec<PlannedUpdate>,
    ) -> Result<(), ShardError> {
        let mut changes = Vec::with_capacity(planned.len());
        let mut keys = Vec::new();
        for mut update in planned {
            self.check_update(table, &mut update)?;
            key::check_same_shard_key(table, &update.old_row, &update.new_row)?;
            let new_key = if table.primary_key.is_empty() {
                update.old.key.clone()
            } else {
                key::row_key(table, &update.new_row, None)?
            };
            self.check_owner(table, &new_key)?;
            let (mut removed, mut added) = (Vec::new(), Vec::new());
            for (at, index) in table
                .stored_indexes()
                .filter(|(_, index)| new_key != update.old.key || update.affects(index))
            {
                add_entries(&mut removed, table, at, &update.old_row, &update.old.key, &self.eval)?;
                if index.state != IndexState::DeleteOnly {
                    add_entries(&mut added, table, at, &update.new_row, &new_key, &self.eval)?;
                }
            }
            remove_unchanged(&mut removed, &mut added);
            if changes_key(table, &update.old_row, &update.new_row) {
                keys.push(update.old.key.clone());
            }
            if new_key != update.old.key {
                keys.push(new_key.clone());
            }
            keys.extend(removed.iter().chain(&added).filter_map(|entry| entry.claim.clone()));
            changes.push(Change { update, new_key, removed, added });
        }
        self.lock_keys(table.oid, keys, LockMode::Update).await?;
        if table.ttl.is_some() {
            let wanted = changes.iter().map(|change| {
                let is_moved = change.new_key != change.update.old.key;
                (is_moved.then_some(&change.new_key), &change.added[..])
            });
            Box::pin(self.clear_expired(table, wanted.collect())).await?;
        }
        self.capture_updates(table, &changes)?;
        for change in &changes {
            if change.new_key != change.update.old.key {
                self.delete_row(&change.update.old)?;
                self.note_removed(
                    RemovalKind::KeyChanged,
                    std::slice::from_ref(&change.update.old),
                );
            }
            for entry in &change.removed {
                self.delete_entry(table, entry.clone())?;
            }
        }
        let view = self.view_of_rows();
        for change in changes {
            let PlannedUpdate { old, new_row, .. } = &change.update;
            let is_moved = change.new_key != old.key;
            // Expired rows of other statements are deleted by now. A remaining row may have been
            // inserted by this statement, already expired.
            if is_moved && self.storage(view.stored_row(&change.new_key))?.is_some() {
                return Err(primary_key_violation(table, new_row));
            }
            for entry in &change.added {
                if entry.is_unique()
                    && self.storage(view.index_entry(&entry.key))?.is_some()
                    && let Some(index) = table.indexes.get(entry.index)
                {
                    return Err(index_violation(table, index, new_row, &self.eval));
                }
            }
            self.require_free_in_snapshot(is_moved.then_some(&change.new_key), &change.added)?;
            self.put_row(table, &change.new_key, new_row, (!is_moved).then_some(old), || {
                let mut times = EditTimes::of(table, &old.value)?;
                let changed = (0..new_row.len()).filter(|at| change.update.changes(*at));
                changed.for_each(|at| times.edit(at, self.edited_micros()));
                Ok(times)
            })?;
            self.note_exclusive(table, &change.new_key, |it| is_moved || change.update.affects(it));
            self.shard.core.usage.tenants.count(table, Use::Write, new_row);
            change.added.iter().try_for_each(|entry| self.put_entry(table, entry))?;
        }
        Ok(())
    }

    pub(super) async fn delete(
        &self,
        table: &Arc<TableDescriptor>,
        rows: Vec<(Bytes, LogIndex)>,
        returning: bool,
        effects: &mut Vec<Effect>,
    ) -> Result<WriteOutcome, ShardError> {
        let (_, keys) = self.without_repeated(vec![(); rows.len()], rows)?;
        let n_earlier = self.lock_seen(table, &keys, LockMode::Update).await?;
        let (mut unread, mut rows) = (&keys[..], Vec::new());
        while !unread.is_empty() {
            let Seen::Rows(stored) = self.read_seen(table, &mut unread, n_earlier)? else {
                return Ok(WriteOutcome::Retry);
            };
            let removal = self.context.removal;
            rows.extend(self.remove_stored((table, removal), stored, returning, effects).await?);
            if !unread.is_empty() {
                rest(self).await?;
            }
        }
        Ok(WriteOutcome::Done { affected: keys.len() as u64, rows })
    }

    fn note_removed(&self, kind: RemovalKind, rows: &[StoredRow]) {
        let keys = rows.iter().map(|it| &it.key[..]);
        self.txn.writes.write().removed.add(self.context.mark, kind, keys);
    }

    /// Deletes rows whose locks are held; returns them if asked to.
    pub(super) async fn delete_stored(
        &self,
        table: &Arc<TableDescriptor>,
        stored: Vec<StoredRow>,
        returning: bool,
        effects: &mut Vec<Effect>,
    ) -> Result<Vec<Row>, ShardError> {
        self.remove_stored((table, RemovalKind::Deleted), stored, returning, effects).await
    }

    async fn remove_stored(
        &self,
        (table, removal): (&Arc<TableDescriptor>, RemovalKind),
        stored: Vec<StoredRow>,
        returning: bool,
        effects: &mut Vec<Effect>,
    ) -> Result<Vec<Row>, ShardError> {
        self.note_removed(removal, &stored);
        self.capture_deletes(table, removal, &stored)?;
        let follows = !table.referenced_by.is_empty();
        let mut returned = Vec::new();
        if table.indexes.is_empty() && !follows && !returning {
            stored.iter().try_for_each(|old| self.delete_row(old))?;
            stored
                .iter()
                .for_each(|old| self.shard.core.usage.tenants.count_stored(table, Use::Write, old));
            return Ok(returned);
        }
        let mut keys = Vec::new();
        let mut removed = Vec::with_capacity(stored.len());
        let indexed = table.stored_indexes().flat_map(|(_, index)| index.input_columns());
        let skipped = if returning { self.unreturned } else { SkippedColumns::ALL };
        let skipped = skipped.except(indexed).except(key_columns(table).filter(|_| follows));
        for old in stored {
            let mut row = apart::decode(table, &old.value, skipped)?;
            self.read_values((None, table, &old), &mut [&mut row], || skipped)?;
            let entries = entries(table, &row, &old.key, false, &self.eval)?;
            keys.extend(entries.iter().filter_map(|entry| entry.claim.clone()));
            removed.push((old, row, entries));
        }
        // A transaction that inserts one of these keys must wait for this one.
        self.lock_keys(table.oid, keys, LockMode::Update).await?;
        for (old, row, entries) in removed {
            self.delete_row(&old)?;
            self.shard.core.usage.tenants.count_stored(table, Use::Write, &old);
            entries.into_iter().try_for_each(|entry| self.delete_entry(table, entry))?;
            if returning {
                returned.push(self.returned(&row));
            }
            if follows {
                effects.push(Effect::new(table, [Some(&row), None], false));
            }
        }
        Ok(returned)
    }

    pub(super) async fn update_by_key(
        &self,
        table: &Arc<TableDescriptor>,
        change: KeyedUpdate<'_>,
        returning: bool,
        effects: &mut Vec<Effect>,
    ) -> Result<WriteOutcome, ShardError> {
        let mode = LockMode::NoKeyUpdate;
        let Some((old, mut old_row)) =
            self.lock_one(table, change.key, mode, change.predicate, change.parameters).await?
        else {
            return Ok(WriteOutcome::Done { affected: 0, rows: Vec::new() });
        };
        let (assignments, parameters) = (change.assignments, change.parameters);
        let skipped = || SkippedColumns::ALL.except_inputs(assignments.iter().map(|it| &it.1));
        self.read_values((None, table, &old), &mut [&mut old_row], skipped)?;
        let new_row = assign(&old_row, &old_row, assignments, parameters, &self.eval)?;
        let planned =
            vec![self.planned(table, old, old_row, new_row, assignments.iter().map(|it| it.0))?];
        self.update_and_answer(table, planned, returning, effects).await
    }

    pub(super) async fn delete_by_key(
        &self,
        table: &Arc<TableDescriptor>,
        key: Bytes,
        predicate: Option<&ScalarExpr>,
        parameters: &[Datum],
        returning: bool,
        effects: &mut Vec<Effect>,
    ) -> Result<WriteOutcome, ShardError> {
        let found = self.lock_one(table, key, LockMode::Update, predicate, parameters).await?;
        let Some((old, _)) = found else {
            return Ok(WriteOutcome::Done { affected: 0, rows: Vec::new() });
        };
        let rows = self.delete_stored(table, vec![old], returning, effects).await?;
        Ok(WriteOutcome::Done { affected: 1, rows })
    }

    /// Locks a row and reads its newest state. Returns `None` if the row does not exist or the
    /// predicate does not hold. Above READ COMMITTED, the snapshot decides that.
    async fn lock_one(
        &self,
        table: &Arc<TableDescriptor>,
        key: Bytes,
        mode: LockMode,
        predicate: Option<&ScalarExpr>,
        parameters: &[Datum],
    ) -> Result<Option<(StoredRow, Row)>, ShardError> {
        self.check_owner(table, &key)?;
        let Some(base) = self.base() else {
            // As in PostgreSQL, a row that the statement does not select is neither awaited nor locked.
            let before = self.view_of_rows();
            let Some(found) = self.read_if(&before, table, &key, predicate, parameters)? else {
                // The row may be missing because it has just moved.
                return self.shard.core.fences.check_now(self.shard.core.id, table).map(|()| None);
            };
            let (locks, id) = (&self.shard.core.locks, self.txn.id);
            let n_earlier = locks.n_grants(id);
            self.lock_keys(table.oid, vec![key.clone()], mode).await?;
            if self.shard.core.published.load().applied == before.applied() {
                return Ok(Some(found));
            }
            let view = self.view_of_rows();
            let newest = self.read_if(&view, table, &key, predicate, parameters)?;
            if newest.is_none() && self.read(&view, table, &key)?.is_none() {
                locks.release_deleted((id, n_earlier), [&key]);
            }
            return Ok(newest);
        };
        base.begin_reading(table)?;
        let base = &base.clone().skipping(SkippedColumns::ALL);
        let Some((seen, row)) = self.read_if(base, table, &key, predicate, parameters)? else {
            return Ok(None);
        };
        self.lock_keys(table.oid, vec![key.clone()], mode).await?;
        match self.read(&self.view_of_rows(), table, &key)? {
            Some(newest) if newest.version == seen.version => Ok(Some((seen, row))),
            newest => Err(concurrent_change(newest.as_ref())),
        }
    }

    /// Reads a row if it exists and the predicate holds.
    fn read_if(
        &self,
        view: &ReadView,
        table: &TableDescriptor,
        key: &Bytes,
        predicate: Option<&ScalarExpr>,
        parameters: &[Datum],
    ) -> Result<Option<(StoredRow, Row)>, ShardError> {
        let Some(old) = self.read(view, table, key)? else { return Ok(None) };
        let mut row = self.decode(table, &old)?;
        self.read_values((Some(view), table, &old), &mut [&mut row], || {
            SkippedColumns::ALL.except_inputs(predicate)
        })?;
        if let Some(predicate) = predicate
            && !scalar::holds(predicate, &row, parameters, &self.eval)?
        {
            return Ok(None);
        }
        Ok(Some((old, row)))
    }
}

/// Removes the entries that both lists have. Each list is ordered by index, and then by key.
fn remove_unchanged(old: &mut Vec<IndexEntry>, new: &mut Vec<IndexEntry>) {
    let has = |list: &[IndexEntry], entry: &IndexEntry| {
        list.binary_search_by(|it| (it.index, &it.key).cmp(&(entry.index, &entry.key)))
            .is_ok_and(|at| list[at] == *entry)
    };
    let removed = old.iter().filter(|it| !has(new, it)).cloned().collect();
    new.retain(|it| !has(old, it));
    *old = removed;
}

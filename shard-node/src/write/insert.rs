//! INSERT, with ON CONFLICT.
//!
//! A new row locks its primary key and its unique index keys before it checks for duplicates. If
//! two transactions insert the same key, the second waits for the first and then sees its row.

use std::sync::Arc;

use bytes::{Bytes, BytesMut};
use cortex_functions::{
    row_checks::{check_row, generate, upsert_changes_partition},
    scalar,
    session::EvalContext,
};
use cortex_shard_api::{
    Datum, ShardError, TableDescriptor,
    client::{Arbiter, OnConflict, Row, StoredRow, WriteOutcome},
    key,
    row::apart::SkippedColumns,
    row::edit_times::EditTimes,
};

use super::{
    constraints::{IndexEntry, entries, index_violation, primary_key_violation},
    statement::{Effect, Statement},
    update,
};
use crate::{
    storage::Keyspace,
    tenant_usage::Use,
    txn::{locks::LockMode, snapshot::ReadView},
};

/// A conflicting row can vanish during the wait for its lock. More rounds than this indicate
/// another problem.
const CONFLICT_ROUNDS_MAX: usize = 100;

const KEYS_PER_ALLOCATION: usize = 64;

/// A row to insert.
struct NewRow {
    row: Row,
    key: Bytes,
    entries: Vec<IndexEntry>,
}

/// From this many rows in a request on, it pays to check the span of their keys first.
const FREE_RANGE_ROWS: usize = 16;

/// Which kinds of keys are known to be absent from the span of a request's primary keys.
#[derive(Clone, Copy, Default)]
struct AbsentKeys {
    of_committed: bool,
    /// Nor do two of the request's rows have the same key.
    of_own: bool,
}

/// The row that a new row conflicts with.
struct Conflict {
    arbiter: Arbiter,
    existing: Bytes,
}

impl Statement<'_> {
    pub(super) async fn insert(
        &self,
        table: &Arc<TableDescriptor>,
        rows: Vec<Row>,
        on_conflict: &OnConflict,
        returning: bool,
        effects: &mut Vec<Effect>,
    ) -> Result<WriteOutcome, ShardError> {
        let new_rows = self.prepare(table, rows).await?;
        if table.primary_key.is_empty() {
            // No other transaction can have these keys, so they are not locked. But a move may be
            // waiting for them.
            let keys: Vec<Bytes> = new_rows.iter().map(|new| new.key.clone()).collect();
            self.wait_outside(table.oid, &keys).await?;
            self.enter(table.oid, &keys).await?;
        }
        let mut keys = Vec::with_capacity(new_rows.len());
        for new in &new_rows {
            if !table.primary_key.is_empty() {
                keys.push(new.key.clone());
            }
            keys.extend(new.entries.iter().filter_map(|entry| entry.claim.clone()));
        }
        // ON CONFLICT usually meets an existing row, whose children it must not block.
        let mode = match on_conflict {
            OnConflict::Fail => LockMode::Update,
            OnConflict::DoNothing { .. }
            | OnConflict::DoUpdate { .. }
            | OnConflict::Lock { .. } => LockMode::NoKeyUpdate,
        };
        self.lock_keys(table.oid, keys, mode).await?;
        if table.ttl.is_some() {
            let free = self.free_key_range(table, &self.view_of_rows(), &new_rows)?;
            // No other row has the hidden key of a row without a primary key.
            let is_free = table.primary_key.is_empty() || free.of_committed && free.of_own;
            let wanted =
                new_rows.iter().map(|new| ((!is_free).then_some(&new.key), &new.entries[..]));
            Box::pin(self.clear_expired(table, wanted.collect())).await?;
        }
        let view = self.view_of_rows();
        let free = match on_conflict {
            OnConflict::Fail | OnConflict::DoNothing { .. } => {
                self.free_key_range(table, &view, &new_rows)?
            }
            // A row that is updated instead may get the very key of a later one.
            OnConflict::DoUpdate { .. } | OnConflict::Lock { .. } => AbsentKeys::default(),
        };
        let has_free_keys = free.of_committed && free.of_own;
        let cannot_conflict =
            has_free_keys && !table.indexes.iter().any(|it| it.is_distinct() || it.is_exclusion());
        let follows = !table.foreign_keys.is_empty();
        let (mut affected, mut n_updated) = (0, 0);
        let mut returned = Vec::new();
        let mut new_rows = new_rows.into_iter();
        while let Some(new) = new_rows.next() {
            preload(new_rows.as_slice().iter().map(|it| &it.row));
            let placed = match cannot_conflict {
                true => self.put_new(table, &new).map(|()| Placed::Inserted)?,
                false => self.place(table, &view, free, &new, on_conflict).await?,
            };
            let stored = match placed {
                Placed::Inserted => None,
                Placed::Skipped => {
                    if returning {
                        returned.push(Row::new());
                    }
                    continue;
                }
                Placed::Locked(existing) => {
                    returned.extend(returning.then_some(existing));
                    continue;
                }
                Placed::Updated { old, new, is_unchecked } => Some((Some(old), new, is_unchecked)),
            };
            affected += 1;
            n_updated += u64::from(stored.is_some());
            let (old, new, is_unchecked) = stored.unwrap_or((None, new.row, false));
            if returning {
                returned.push(self.returned(&new));
            }
            if follows || (old.is_some() && !table.referenced_by.is_empty()) {
                effects.push(Effect::new(table, [old.as_ref(), Some(&new)], is_unchecked));
            }
        }
        self.shard.core.usage.count(table.storage, |it| {
            it.inserted += affected - n_updated;
            it.updated += n_updated;
        });
        Ok(WriteOutcome::Done { affected, rows: returned })
    }

    /// Checks rows by themselves and computes their keys.
    async fn prepare(
        &self,
        table: &TableDescriptor,
        rows: Vec<Row>,
    ) -> Result<Vec<NewRow>, ShardError> {
        let mut row_id = None;
        if table.primary_key.is_empty() && !rows.is_empty() {
            let (shard, n_rows) = (self.shard, rows.len() as u64);
            row_id = Some(shard.row_ids.take(shard, n_rows).await?);
        }
        let mut prepared = Vec::with_capacity(rows.len());
        let (mut buffer, mut keys, eval) = (Vec::new(), BytesMut::new(), self.check_eval()?);
        let mut rows = rows.into_iter();
        while let Some(mut row) = rows.next() {
            preload(rows.as_slice().iter());
            generate(table, &mut row, &self.eval)?;
            check_row(table, &row, &eval)?;
            buffer.clear();
            key::append_row_key(&mut buffer, table, &row, row_id)?;
            if keys.capacity() < buffer.len() {
                keys =
                    BytesMut::with_capacity(buffer.len() * KEYS_PER_ALLOCATION.min(1 + rows.len()));
            }
            keys.extend_from_slice(&buffer);
            let key = keys.split().freeze();
            row_id = row_id.map(|id| id + 1);
            self.check_owner(table, &key)?;
            let entries = entries(table, &row, &key, true, &self.eval)?;
            prepared.push(NewRow { row, key, entries });
        }
        Ok(prepared)
    }

    async fn place(
        &self,
        table: &Arc<TableDescriptor>,
        view: &ReadView,
        free: AbsentKeys,
        new: &NewRow,
        on_conflict: &OnConflict,
    ) -> Result<Placed, ShardError> {
        let mut view = view.clone();
        if let OnConflict::DoNothing { arbiter } = on_conflict {
            for (at, index) in table.indexes.iter().enumerate().filter(|it| it.1.is_exclusion()) {
                if arbiter.is_none_or(|it| it == Arbiter::Index(at))
                    && let Some(row) =
                        Box::pin(self.excluding_row((table, index), &new.row)).await?
                {
                    self.require_key_seen(&self.view_of_rows(), table, &row)?;
                    return Ok(Placed::Skipped);
                }
            }
        }
        for _ in 0..CONFLICT_ROUNDS_MAX {
            let wanted = match on_conflict {
                OnConflict::Fail | OnConflict::DoNothing { arbiter: None } => None,
                OnConflict::DoNothing { arbiter } => *arbiter,
                OnConflict::DoUpdate { arbiter, .. } | OnConflict::Lock { arbiter } => {
                    Some(*arbiter)
                }
            };
            let Some(conflict) = self.find_conflict(table, &view, free, new, wanted)? else {
                self.put_new(table, new)?;
                return Ok(Placed::Inserted);
            };
            let is_arbiter = wanted.is_none_or(|wanted| wanted == conflict.arbiter);
            match on_conflict {
                OnConflict::DoNothing { .. } if is_arbiter => {
                    self.require_key_seen(&view, table, &conflict.existing)?;
                    return Ok(Placed::Skipped);
                }
                OnConflict::DoUpdate { .. } | OnConflict::Lock { .. } if is_arbiter => {}
                _ => {
                    return Err(violation(table, conflict.arbiter, &new.row, &self.eval));
                }
            }
            self.lock_keys(table.oid, vec![conflict.existing.clone()], LockMode::NoKeyUpdate)
                .await?;
            view = self.view_of_rows();
            if let Some(existing) = self.read(&view, table, &conflict.existing)? {
                self.require_seen(&existing)?;
                return self.update_instead(table, existing, new, on_conflict).await;
            }
            // The row was not deleted: this statement inserted it already expired.
            if self.storage(view.stored_row(&conflict.existing))?.is_some()
                && self.is_written_by_this_statement(&conflict.existing)?
            {
                return Err(ShardError::CardinalityViolation);
            }
        }
        let what = "the conflicting row of ON CONFLICT DO UPDATE was deleted repeatedly".to_owned();
        Err(ShardError::Conflict { reason: what })
    }

    /// The first key of the row that is taken, the arbiter's before others.
    fn find_conflict(
        &self,
        table: &TableDescriptor,
        view: &ReadView,
        free: AbsentKeys,
        new: &NewRow,
        first: Option<Arbiter>,
    ) -> Result<Option<Conflict>, ShardError> {
        let mut found: Option<Conflict> = None;
        if !table.primary_key.is_empty() && self.is_key_taken(view, free, &new.key)? {
            found = Some(Conflict { arbiter: Arbiter::PrimaryKey, existing: new.key.clone() });
        }
        for entry in new.entries.iter().filter(|entry| entry.is_unique()) {
            let is_first = first == Some(Arbiter::Index(entry.index));
            if found.is_some() && !is_first {
                continue;
            }
            let Some(value) = self.storage(view.index_entry(&entry.key))? else { continue };
            let Some(index) = table.indexes.get(entry.index) else { continue };
            let existing = key::row_key_of_entry(table, index, &entry.key, &value)?;
            found = Some(Conflict { arbiter: Arbiter::Index(entry.index), existing });
        }
        Ok(found)
    }

    /// Whether a row is there under a primary key.
    fn is_key_taken(
        &self,
        view: &ReadView,
        free: AbsentKeys,
        key: &Bytes,
    ) -> Result<bool, ShardError> {
        if !free.of_own
            && let Some(own) = self.storage(view.own_row(key))?
        {
            return Ok(own);
        }
        Ok(!free.of_committed && self.storage(view.committed_row(key))?.is_some())
    }

    /// Checks the span of a request's keys once. A load usually writes to an empty range, and then
    /// one seek per request replaces a lookup per row.
    fn free_key_range(
        &self,
        table: &TableDescriptor,
        view: &ReadView,
        rows: &[NewRow],
    ) -> Result<AbsentKeys, ShardError> {
        if rows.len() < FREE_RANGE_ROWS || table.primary_key.is_empty() {
            return Ok(AbsentKeys::default());
        }
        // The row keys of a hash table span all slots, but its primary keys often ascend.
        let ordered = table.key_order_index().map(|(position, _)| position);
        let keyspace = if ordered.is_some() { Keyspace::Index } else { Keyspace::Rows };
        let mut keys: Vec<&Bytes> = match ordered {
            Some(index) => {
                let entries = rows.iter().flat_map(|row| &row.entries);
                entries.filter(|entry| entry.index == index).map(|entry| &entry.key).collect()
            }
            None => rows.iter().map(|row| &row.key).collect(),
        };
        keys.sort_unstable();
        let [first, .., last] = keys[..] else { return Ok(AbsentKeys::default()) };
        Ok(AbsentKeys {
            of_committed: self.storage(view.is_free_of_committed(keyspace, first, last))?,
            // Equal keys inside the request meet only among the transaction's own rows.
            of_own: keys.is_sorted_by(|left, right| left < right)
                && view.is_free_of_own(keyspace, first, last),
        })
    }

    fn put_new(&self, table: &Arc<TableDescriptor>, new: &NewRow) -> Result<(), ShardError> {
        let key = (!table.primary_key.is_empty()).then_some(&new.key);
        self.require_free_in_snapshot(key, &new.entries)?;
        let edit_times = || Ok(EditTimes::created_at(self.edited_micros()));
        self.put_row(table, &new.key, &new.row, None, edit_times)?;
        self.note_exclusive(table, &new.key, |_| true);
        self.capture_insert(table, &new.row)?;
        self.shard.core.usage.tenants.count(table, Use::Write, &new.row);
        new.entries.iter().try_for_each(|entry| self.put_entry(table, entry))
    }

    async fn update_instead(
        &self,
        table: &Arc<TableDescriptor>,
        existing: StoredRow,
        new: &NewRow,
        on_conflict: &OnConflict,
    ) -> Result<Placed, ShardError> {
        if self.is_written_by_this_statement(&existing.key)? {
            return Err(ShardError::CardinalityViolation);
        }
        let mut old_row = self.decode(table, &existing)?;
        let OnConflict::DoUpdate { assignments, predicate, parameters, .. } = on_conflict else {
            self.read_values((None, table, &existing), &mut [&mut old_row], || self.unreturned)?;
            return Ok(Placed::Locked(old_row));
        };
        self.read_values((None, table, &existing), &mut [&mut old_row], || {
            let exprs = assignments.iter().map(|it| &it.1).chain(predicate);
            SkippedColumns::ALL.except_inputs(exprs).except(super::key_columns(table))
        })?;
        let mut both = old_row.clone();
        both.extend(new.row.iter().cloned());
        if let Some(predicate) = predicate
            && !scalar::holds(predicate, &both, parameters, &self.eval)?
        {
            return Ok(Placed::Skipped);
        }
        let new_row = update::assign(&old_row, &both, assignments, parameters, &self.eval)?;
        // As in PostgreSQL 15, ON CONFLICT computes every generated column.
        let planned =
            self.planned(table, existing, old_row.clone(), new_row, 0..table.columns.len())?;
        let (new_row, is_unchecked) = (planned.new_row.clone(), planned.is_unchecked);
        self.update_planned(table, vec![planned]).await.map_err(refuse_new_partition)?;
        Ok(Placed::Updated { old: old_row, new: new_row, is_unchecked })
    }
}

/// Replaces the violation of a partition's bounds, which has no constraint name.
fn refuse_new_partition(error: ShardError) -> ShardError {
    match error {
        ShardError::CheckViolation { constraint, .. } if constraint.is_empty() => {
            upsert_changes_partition().into()
        }
        other => other,
    }
}

/// Reads ahead in the remaining rows, so that their cache misses overlap. The rows of one shard lie
/// between those of the others in memory.
fn preload<'r>(rows: impl ExactSizeIterator<Item = &'r Row>) {
    const PRELOADED: usize = 32;
    if rows.len().is_multiple_of(PRELOADED) {
        std::hint::black_box(rows.take(PRELOADED).flatten().filter(|it| it.is_null()).count());
    }
}

/// The outcome for a row to insert.
enum Placed {
    Inserted,
    Skipped,
    Locked(Row),
    Updated { old: Row, new: Row, is_unchecked: bool },
}

fn violation(
    table: &TableDescriptor,
    arbiter: Arbiter,
    row: &[Datum],
    eval: &EvalContext,
) -> ShardError {
    match arbiter {
        Arbiter::PrimaryKey => primary_key_violation(table, row),
        Arbiter::Index(position) => match table.indexes.get(position) {
            Some(index) => index_violation(table, index, row, eval),
            None => primary_key_violation(table, row),
        },
    }
}

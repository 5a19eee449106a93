//! Runs the writes that fire triggers or make calls with effects.
//!
//! A row is locked before its triggers and the calls in SET run. It is written before those of the
//! next row, unless they cannot read tables.

use std::{
    collections::{BTreeMap, BTreeSet, HashSet},
    sync::Arc,
};

use cortex_errors::PgError;
use cortex_planner::{
    bind::write::{
        BoundConflict, BoundInsert, BoundWrite, InsertSource, Returning,
        merge::{BoundMerge, MergeChange},
    },
    catalog::{Table, triggers::TriggerEvent},
    query::{LockStrength, LockWait, target::IDENTITY_COLUMNS},
};
use cortex_row_executor::identity;
use cortex_shard_api::{
    Datum, LogIndex, ScalarExpr, ShardId,
    client::{Key, LockedRow, OnConflict, Row, StoredRow},
    key,
    row::{
        self,
        apart::{self, SkippedColumns},
    },
};

use super::{
    defaults::{RowMaker, single_row},
    key_set::KeySet,
    merge::{affected_twice, checked_action},
    policy::check_rows,
    request::{Attempt, WriteRun},
    row_writer::{RowWriter, already_modified},
    source::{Source, source},
    unused_columns::unused_columns,
    upsert::Upsert,
};
use crate::{
    command::snapshot::open_everywhere,
    plans::plan::WritePlan,
    read::{
        lock_requests::{TableLocks, request_table_locks},
        locking::RECHECKS_MAX,
    },
    routines::{
        evaluate, evaluate_all, needs_session,
        triggers::{Event, table_row},
    },
    session::Session,
};

const LOCKS_PER_REQUEST: usize = 512;

/// So many rows are locked before the first of them is written, unless they are wide. A statement
/// of one round meets any concurrent change before it uses a sequence value, which a retry cannot
/// undo.
const ROWS_PER_ROUND: usize = 10_000;

/// A round also ends at this size of its new rows. The large values of its old rows are read in
/// groups of the same size.
const BYTES_PER_ROUND: usize = 8 << 20;

/// A change that a query has computed.
struct Change<'p> {
    event: Event,
    target: Option<(Key, LogIndex)>,
    /// The target row, once it is locked.
    stored: Option<StoredRow>,
    /// True if a nested statement has changed the target row.
    is_modified: bool,
    /// The values of an INSERT action, and the row that they read.
    inserted: Option<(&'p [ScalarExpr], Row)>,
    joined: Row,
    policy_check: Option<&'p Returning>,
}

impl Change<'_> {
    /// Returns the size of the large values that the locked row lacks, without the skipped ones.
    fn unread_bytes(&self, skipped: SkippedColumns) -> usize {
        let unread = self.stored.iter().flat_map(|it| apart::references(&it.value));
        unread.filter(|it| !skipped.contains(it.column.into())).map(|it| it.n_bytes as usize).sum()
    }
}

/// Returns the events of a write's statement triggers, in the order of its BEFORE triggers.
pub(crate) fn statement_events(write: &BoundWrite) -> Vec<Event> {
    let event = |kind, assigned: &[usize]| Event::of_statement(write.table(), kind, assigned);
    match write {
        BoundWrite::Insert(BoundInsert {
            on_conflict: BoundConflict::DoUpdate { assignments, .. },
            ..
        }) => {
            vec![
                event(TriggerEvent::Insert, &[]),
                event(TriggerEvent::Update, &assigned_by_upsert(write.table(), assignments)),
            ]
        }
        BoundWrite::Insert(_) => vec![event(TriggerEvent::Insert, &[])],
        BoundWrite::Update(update) => vec![event(TriggerEvent::Update, &update.assigned)],
        BoundWrite::Delete(_) => vec![event(TriggerEvent::Delete, &[])],
        BoundWrite::UpdateByKey(_) | BoundWrite::DeleteByKey(_) => Vec::new(),
        BoundWrite::Merge(merge) => {
            let mut events: Vec<Event> = merge
                .actions
                .iter()
                .map(|it| match &it.change {
                    MergeChange::Insert(_) => event(TriggerEvent::Insert, &[]),
                    MergeChange::Update { .. } => event(TriggerEvent::Update, &assigned_by(merge)),
                    MergeChange::Delete => event(TriggerEvent::Delete, &[]),
                })
                .collect();
            events.sort_by_key(|it| {
                (it.kind != TriggerEvent::Insert, it.kind != TriggerEvent::Update)
            });
            events
        }
    }
}

/// Returns the columns of all UPDATE actions. Triggers with UPDATE OF do not tell the actions apart.
fn assigned_by(merge: &BoundMerge) -> Vec<usize> {
    let lists = merge.actions.iter().filter_map(|it| match &it.change {
        MergeChange::Update { assigned, .. } => Some(assigned),
        _ => None,
    });
    let mut assigned: BTreeSet<usize> = lists.flatten().copied().collect();
    assigned.extend(assigned_by_upsert(&merge.table, &[]));
    assigned.into_iter().collect()
}

/// As in PostgreSQL 15, MERGE and ON CONFLICT assign every generated column.
pub(super) fn assigned_by_upsert(table: &Table, assignments: &[(usize, ScalarExpr)]) -> Vec<usize> {
    let generated = table.descriptor.generated.iter().map(|it| it.column);
    assignments.iter().map(|it| it.0).chain(generated).collect()
}

fn laid_out(table: &Table, values: impl IntoIterator<Item = Datum>) -> Row {
    let mut row = vec![Datum::Null; table.descriptor.columns.len()];
    table.descriptor.live_columns().zip(values).for_each(|((at, _), value)| row[at] = value);
    row
}

pub(super) async fn attempt_row_wise(
    session: &mut Session,
    plan: &WritePlan,
    run: &WriteRun,
) -> Result<Attempt, PgError> {
    if session.routines.code.calls {
        // After a wait for a row, a STABLE function must not see the other commit on any shard.
        open_everywhere(&session.reads()).await;
    }
    let mut writer = RowWriter::new(session, plan.bound.table(), run, plan.bound.returning())?;
    if let BoundWrite::Insert(insert) = &plan.bound {
        insert_all(session, &mut writer, insert, plan, run).await?;
    } else {
        let source = source(session, plan.read()?, run, true).await?;
        let mut found =
            Changes { plan, run, source, is_view: writer.is_view, seen: KeySet::default() };
        // The calls for the next row must see the write of this one.
        let n_rows = if plan.read()?.has_effects() { 1 } else { ROWS_PER_ROUND };
        while let Some(mut changes) = found.next(session, n_rows).await? {
            if !lock_targets(session, &mut writer, &mut changes, SkippedColumns::ALL).await? {
                // Under heavy contention, each attempt would only get a few rows further.
                while (n_rows > 1 || writer.command.attempt >= RECHECKS_MAX)
                    && let Some(mut changes) = found.next(session, ROWS_PER_ROUND).await?
                {
                    lock_targets(session, &mut writer, &mut changes, SkippedColumns::ALL).await?;
                }
                return Ok(Attempt::Retry);
            }
            if run.members.is_none()
                && changes.iter().any(|it| it.unread_bytes(SkippedColumns::NONE) > 0)
            {
                writer.run.unreturned = unused_columns(&session.catalog(), &plan.bound, run);
            }
            if !apply_round(session, &mut writer, &plan.bound, changes).await? {
                return Ok(Attempt::Retry);
            }
        }
    }
    writer.flush(session).await?;
    Ok(Attempt::Done(writer.written))
}

/// Writes locked rows. Returns false if a row has changed concurrently.
async fn apply_round(
    session: &mut Session,
    writer: &mut RowWriter,
    write: &BoundWrite,
    changes: Vec<Change<'_>>,
) -> Result<bool, PgError> {
    let skipped = writer.run.unreturned;
    let lacks_values = changes.iter().any(|it| it.unread_bytes(skipped) > 0);
    let mut changes = changes.into_iter();
    while changes.len() > 0 {
        let (mut group, mut n_bytes) = (Vec::new(), 0);
        while n_bytes < BYTES_PER_ROUND
            && let Some(change) = changes.next()
        {
            n_bytes += change.unread_bytes(skipped);
            group.push(change);
        }
        if lacks_values && !lock_targets(session, writer, &mut group, skipped).await? {
            return Ok(false);
        }
        for change in group {
            apply(session, writer, write, change).await?;
        }
    }
    Ok(true)
}

/// Makes the remaining calls for a locked row, and writes it.
async fn apply(
    session: &mut Session,
    writer: &mut RowWriter,
    write: &BoundWrite,
    change: Change<'_>,
) -> Result<(), PgError> {
    let Change { mut event, target, stored, is_modified, inserted, joined, policy_check } = change;
    let WriteRun { table, parameters, eval, .. } = &writer.run;
    // Another part of the statement, or a nested one, has written the row.
    let is_taken = stored.is_none() && target.is_some() && !writer.is_view;
    event.old = match (&stored, target) {
        (Some(stored), _) => Some(writer.decode(stored)?),
        (None, Some((key, _))) if writer.is_view => {
            Some(table_row(&writer.table, &Datum::Text(String::from_utf8_lossy(&key).into())))
        }
        (None, _) => None,
    };
    if let Some((exprs, row)) = inserted {
        event.new = Some(evaluate_all(session, exprs, &row, parameters, eval).await?);
    }
    if let (Some(old), Some(new)) = (&event.old, &mut event.new) {
        apart::keep_unread(table, old, new);
    }
    if let (BoundWrite::Update(update), Some(new)) = (write, &mut event.new) {
        for (at, value) in &update.deferred {
            new[*at] = evaluate(session, value, new, parameters, eval).await?;
        }
    }
    if !is_taken {
        return writer.write_to_member(session, (event, stored, joined), policy_check).await;
    }
    // PostgreSQL notices that when it locks the row: for a BEFORE trigger, or else after the checks.
    if !event.has_before_row_trigger() {
        if let Some((check, new)) = policy_check.zip(event.new.clone()) {
            Box::pin(check_rows(session, check, &writer.run, vec![new])).await?;
        }
        writer.check_unwritten(&event)?;
    }
    match write {
        _ if is_modified => Err(already_modified(event.kind)),
        BoundWrite::Merge(_) => Err(affected_twice()),
        _ => Ok(()),
    }
}

/// The changes that the query of an UPDATE, DELETE or MERGE finds.
struct Changes<'p> {
    plan: &'p WritePlan,
    run: &'p WriteRun,
    source: Source,
    is_view: bool,
    seen: KeySet,
}

impl<'p> Changes<'p> {
    /// Reads until it has `n_wanted` changes or more. Returns `None` at the end.
    async fn next(
        &mut self,
        session: &mut Session,
        n_wanted: usize,
    ) -> Result<Option<Vec<Change<'p>>>, PgError> {
        let (mut changes, events) = (Vec::new(), statement_events(&self.plan.bound));
        let mut n_bytes = 0;
        while changes.len() < n_wanted
            && n_bytes < BYTES_PER_ROUND
            && let Some(rows) = self.source.next_rows(session).await?
        {
            for row in rows {
                n_bytes += row::estimated_size(&row);
                changes.extend(match &self.plan.bound {
                    BoundWrite::Merge(merge) => {
                        Some(merge_change(merge, row, self.run.joined, &mut self.seen)?)
                    }
                    _ => self.change(row, &events[0])?,
                });
            }
        }
        Ok(Some(changes).filter(|it| !it.is_empty()))
    }

    /// Returns `None` for a row that a join has found before.
    fn change(
        &mut self,
        mut values: Row,
        statement: &Event,
    ) -> Result<Option<Change<'p>>, PgError> {
        let (target, joined) =
            (identity(&values)?, values.split_off(values.len() - self.run.joined));
        if !self.is_view && !self.seen.insert(&target.0)? {
            return Ok(None);
        }
        let update = match &self.plan.bound {
            BoundWrite::Update(update) => Some(update),
            _ => None,
        };
        let new = update.map(|it| laid_out(&it.table, values.drain(IDENTITY_COLUMNS..)));
        Ok(Some(Change {
            event: Event { new, ..statement.clone() },
            target: Some(target),
            stored: None,
            is_modified: false,
            inserted: None,
            joined,
            policy_check: update.and_then(|it| it.policy_check.as_deref()),
        }))
    }
}

fn merge_change<'p>(
    merge: &'p BoundMerge,
    mut row: Row,
    n_joined: usize,
    seen: &mut KeySet,
) -> Result<Change<'p>, PgError> {
    let action = &merge.actions[checked_action(merge, &row, seen)?];
    let joined = row.split_off(row.len() - n_joined);
    let event = |kind, assigned: &[usize]| Event::of_statement(&merge.table, kind, assigned);
    let (event, target, inserted) = match &action.change {
        MergeChange::Insert(exprs) => {
            (event(TriggerEvent::Insert, &[]), None, Some((&exprs[..], row)))
        }
        MergeChange::Update { values, .. } => {
            let new = Some(laid_out(&merge.table, values.iter().map(|it| row[*it].clone())));
            (
                Event { new, ..event(TriggerEvent::Update, &assigned_by(merge)) },
                Some(identity(&row)?),
                None,
            )
        }
        MergeChange::Delete => (event(TriggerEvent::Delete, &[]), Some(identity(&row)?), None),
    };
    let policy_check = action.policy_check.as_deref();
    Ok(Change { event, target, stored: None, is_modified: false, inserted, joined, policy_check })
}

/// Locks the rows and sets `Change::stored`. Returns false if a row has changed concurrently.
async fn lock_targets(
    session: &mut Session,
    writer: &mut RowWriter,
    changes: &mut [Change<'_>],
    skipped: SkippedColumns,
) -> Result<bool, PgError> {
    let mut is_current = true;
    let mut by_shard: BTreeMap<ShardId, Vec<_>> = BTreeMap::new();
    for (place, change) in changes.iter().enumerate().filter(|_| !writer.is_view) {
        let Some(target) = change.target.clone() else { continue };
        let claims = writer.claims.as_ref().filter(|_| change.stored.is_none());
        if claims.map_or(Ok(true), |parts| parts.claim(&target.0))? {
            let (member, table) = writer.table.storing_member(&target.0);
            let targets = by_shard.entry(key::shard_of_key(table, &target.0)).or_default();
            targets.push(((member, change.event.kind), target, place));
        }
    }
    for (shard, mut targets) in by_shard {
        targets.sort();
        for targets in targets.chunks(LOCKS_PER_REQUEST) {
            let mut tables = Vec::new();
            for targets in targets.chunk_by(|left, right| left.0 == right.0) {
                let ((_, kind), (key, _), _) = &targets[0];
                let strength = match kind {
                    TriggerEvent::Delete => LockStrength::Update,
                    _ => LockStrength::NoKeyUpdate,
                };
                let rows = targets.iter().map(|it| it.1.clone()).collect();
                tables.push(TableLocks { table: writer.storing(key), skipped, rows, strength });
            }
            let locked = request_table_locks(session, shard, tables, LockWait::Wait).await?;
            for ((.., place), row) in targets.iter().zip(locked) {
                changes[*place].stored = None;
                match row {
                    LockedRow::Same(row) => changes[*place].stored = Some(row),
                    LockedRow::Written(mark) if writer.command.owns(mark) => {}
                    LockedRow::Written(_) => changes[*place].is_modified = true,
                    LockedRow::Changed | LockedRow::Skipped => is_current = false,
                }
            }
        }
    }
    writer.n_writes = session.routines.n_writes;
    Ok(is_current)
}

async fn insert_all(
    session: &mut Session,
    writer: &mut RowWriter,
    insert: &BoundInsert,
    plan: &WritePlan,
    run: &WriteRun,
) -> Result<(), PgError> {
    let conflict = match &insert.conflict_values {
        Some(values) => {
            Box::pin(super::policy::with_values(session, &insert.on_conflict, values, run)).await?
        }
        None => insert.on_conflict.clone(),
    };
    let mut inserter = Inserter { policy_check: insert.policy_check.as_deref(), upsert: None };
    match &conflict {
        BoundConflict::Fail => {}
        BoundConflict::DoNothing { arbiter } => {
            writer.on_conflict = OnConflict::DoNothing { arbiter: *arbiter }
        }
        BoundConflict::DoUpdate { arbiter, assignments, predicate } => {
            inserter.upsert = Some(Upsert {
                arbiter: *arbiter,
                assignments,
                predicate: predicate.as_ref(),
                checks: insert.conflict_checks.as_deref(),
                written: HashSet::new(),
            });
        }
    }
    match &insert.source {
        InsertSource::Values(rows) => {
            inserter
                .insert(session, writer, rows.iter().map(|it| (&it[..], Row::new())).collect())
                .await
        }
        InsertSource::Query { row, .. } => {
            let mut found = source(session, plan.read()?, run, false).await?;
            while let Some(rows) = found.next_rows(session).await? {
                inserter
                    .insert(session, writer, rows.into_iter().map(|it| (&row[..], it)).collect())
                    .await?;
            }
            Ok(())
        }
    }
}

#[derive(Default)]
struct Inserter<'p> {
    policy_check: Option<&'p Returning>,
    upsert: Option<Upsert<'p>>,
}

impl Inserter<'_> {
    /// Inserts rows, each given as expressions and the row that they read.
    async fn insert(
        &mut self,
        session: &mut Session,
        writer: &mut RowWriter,
        rows: Vec<(&[ScalarExpr], Row)>,
    ) -> Result<(), PgError> {
        // Other code may use the same sequence, so values are reserved only for whole batches.
        let reserves = writer.is_batched && self.upsert.is_none() && rows.len() > 1;
        let batched: Vec<&[ScalarExpr]> = rows.iter().map(|it| it.0).filter(|_| reserves).collect();
        let mut maker = RowMaker::new(&session.functions, batched.into_iter()).await?;
        for (exprs, source) in rows {
            let run = &writer.run;
            let new = match exprs.iter().any(needs_session) {
                true => evaluate_all(session, exprs, &source, &run.parameters, &run.eval).await?,
                false if reserves => maker.new_row(exprs, &source, run)?,
                false => single_row(&session.functions, exprs, &source, run).await?,
            };
            let mut event = Event {
                new: Some(new),
                ..Event::of_statement(&writer.table, TriggerEvent::Insert, &[])
            };
            let Some(upsert) = &mut self.upsert else {
                writer
                    .write_to_member(session, (event, None, Vec::new()), self.policy_check)
                    .await?;
                continue;
            };
            if let Some(members) = writer.run.members.clone() {
                Box::pin(writer.upsert_in_member(
                    session,
                    &members,
                    (upsert, event),
                    self.policy_check,
                ))
                .await?;
            } else if writer.admit(session, &mut event, self.policy_check).await? {
                Box::pin(upsert.write(session, writer, event)).await?;
            }
        }
        Ok(())
    }
}

/// Inserts the rows of a COPY. `exprs` compute a row of the table from a row that was read.
pub(crate) async fn insert_copied(
    session: &mut Session,
    table: &Arc<Table>,
    run: &WriteRun,
    exprs: &[ScalarExpr],
    filter: Option<&ScalarExpr>,
    mut rows: crate::routines::nested::Rows,
) -> Result<u64, PgError> {
    let mut writer = RowWriter::new(session, table, run, None)?;
    let mut inserter = Inserter::default();
    let columns: Vec<_> = exprs
        .iter()
        .enumerate()
        .map(|(position, it)| ScalarExpr::Column { position, ty: it.ty() })
        .collect();
    // A condition may read the rows that the statement has inserted so far.
    let batch_rows = if filter.is_some() { 1 } else { LOCKS_PER_REQUEST };
    let mut n_rows = 0;
    loop {
        let (mut batch, mut n_bytes) = (Vec::new(), 0);
        while batch.len() < batch_rows
            && n_bytes < BYTES_PER_ROUND
            && let Some(row) = rows.next().await?
        {
            n_bytes += row::estimated_size(&row);
            let Some(filter) = filter else {
                batch.push((exprs, row));
                continue;
            };
            let row = evaluate_all(session, exprs, &row, &[], &run.eval).await?;
            if let Datum::Bool(true) = evaluate(session, filter, &row, &[], &run.eval).await? {
                batch.push((&columns[..], row));
            }
        }
        if batch.is_empty() {
            writer.flush(session).await?;
            // As in PostgreSQL, COPY ignores the result of an INSTEAD OF trigger.
            let is_view = session.catalog().views.contains_key(&table.descriptor.oid);
            return Ok(if is_view { n_rows } else { writer.written.affected });
        }
        n_rows += batch.len() as u64;
        inserter.insert(session, &mut writer, batch).await?;
    }
}

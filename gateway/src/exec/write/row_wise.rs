//! Runs the writes that fire triggers or call the user's functions.
//!
//! All target rows are locked before the first row trigger fires, so a retry repeats none.

use std::{
    collections::{BTreeMap, BTreeSet, HashSet},
    sync::Arc,
};

use cortex_functions::scalar::{self, calls_routine};
use cortex_planner::{
    bind::write::{
        BoundConflict, BoundInsert, BoundWrite, InsertSource, Returning,
        merge::{ACTION_COLUMN, BoundMerge, MergeChange},
    },
    catalog::{Table, triggers::TriggerEvent},
    query::{LockStrength, LockWait, target::IDENTITY_COLUMNS},
};
use cortex_row_executor::identity;
use cortex_shard_api::{
    Datum, LogIndex, ScalarExpr, ShardId, SqlType,
    client::{Key, LockedRow, OnConflict, Row, StoredRow, WriteOp},
    key, row,
};

use super::{
    defaults::RowMaker,
    request::{Attempt, WriteRun},
    row_writer::{RowWriter, changed_columns},
    source::source,
};
use crate::{
    error::{PgError, SqlState},
    exec::{
        plans::plan::WritePlan,
        read::locking::lock_rows,
        routines::{
            evaluate, evaluate_all,
            triggers::{Event, table_row},
        },
        session::Session,
    },
};

const LOCKS_PER_REQUEST: usize = 512;

/// A change that a query has computed.
struct Change<'p> {
    event: Event,
    target: Option<(Key, LogIndex)>,
    joined: Row,
    policy_check: Option<&'p Returning>,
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
                event(TriggerEvent::Update, &assignments.iter().map(|it| it.0).collect::<Vec<_>>()),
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
    lists.flatten().copied().collect::<BTreeSet<_>>().into_iter().collect()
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
    let mut writer = RowWriter::new(session, plan.bound.table(), run)?;
    if let BoundWrite::Insert(insert) = &plan.bound {
        insert_all(session, &mut writer, insert, plan, run).await?;
    } else {
        let start = session.ensure_transaction().mark;
        let changes = find_changes(session, plan, run).await?;
        let Some(stored) = lock_targets(session, &mut writer, &changes, start).await? else {
            return Ok(Attempt::Retry);
        };
        for (Change { mut event, target, joined, policy_check }, stored) in
            changes.into_iter().zip(stored)
        {
            event.old = match (&stored, target) {
                (Some(stored), _) => Some(row::decode(&run.table, &stored.value)?),
                (None, Some((key, _))) => Some(table_row(
                    &writer.table,
                    &Datum::Text(String::from_utf8_lossy(&key).into()),
                )),
                (None, None) => None,
            };
            if let (BoundWrite::Update(update), Some(new)) = (&plan.bound, &mut event.new) {
                for (at, value) in &update.deferred {
                    new[*at] = evaluate(session, value, new, &run.parameters, &run.eval).await?;
                }
            }
            writer.write(session, event, stored, joined, policy_check).await?;
        }
    }
    writer.flush(session).await?;
    Ok(Attempt::Done(writer.written))
}

async fn find_changes<'p>(
    session: &mut Session,
    plan: &'p WritePlan,
    run: &WriteRun,
) -> Result<Vec<Change<'p>>, PgError> {
    let (table, statement) = (plan.bound.table(), statement_events(&plan.bound));
    let is_view = !session.catalog().tables.contains_key(&table.descriptor.oid);
    let (mut found, mut changes, mut seen) =
        (source(session, plan.read()?, run, true).await?, Vec::new(), HashSet::new());
    while let Some(rows) = found.next_rows().await? {
        for mut values in rows {
            let change = match &plan.bound {
                BoundWrite::Merge(merge) => {
                    merge_change(session, merge, values, run, &mut seen).await?
                }
                write => {
                    let (target, joined) =
                        (identity(&values)?, values.split_off(values.len() - run.joined));
                    if !is_view && !seen.insert(target.0.clone()) {
                        continue;
                    }
                    let update = match write {
                        BoundWrite::Update(update) => Some(update),
                        _ => None,
                    };
                    let event = Event {
                        new: update.map(|_| laid_out(table, values.drain(IDENTITY_COLUMNS..))),
                        ..statement[0].clone()
                    };
                    Change {
                        event,
                        target: Some(target),
                        joined,
                        policy_check: update.and_then(|it| it.policy_check.as_deref()),
                    }
                }
            };
            if is_view
                || run
                    .parts
                    .as_ref()
                    .zip(change.target.as_ref())
                    .is_none_or(|(parts, target)| parts.claim(&target.0))
            {
                changes.push(change);
            }
        }
    }
    Ok(changes)
}

async fn merge_change<'p>(
    session: &mut Session,
    merge: &'p BoundMerge,
    row: Row,
    run: &WriteRun,
    seen: &mut HashSet<Key>,
) -> Result<Change<'p>, PgError> {
    let Datum::Int4(number) = row[ACTION_COLUMN] else {
        return Err(PgError::internal("a row of MERGE has no action"));
    };
    let action = &merge.actions[number.unsigned_abs() as usize];
    let row = super::merge::sort_by_action(merge, vec![row], seen)?.concat().concat();
    let (kind, assigned, new) = match &action.change {
        MergeChange::Insert(exprs) => (
            TriggerEvent::Insert,
            Vec::new(),
            Some(evaluate_all(session, exprs, &row, &run.parameters, &run.eval).await?),
        ),
        MergeChange::Update { values, .. } => (
            TriggerEvent::Update,
            assigned_by(merge),
            Some(laid_out(&merge.table, values.iter().map(|it| row[*it].clone()))),
        ),
        MergeChange::Delete => (TriggerEvent::Delete, Vec::new(), None),
    };
    let target = (kind != TriggerEvent::Insert).then(|| identity(&row)).transpose()?;
    Ok(Change {
        event: Event { new, ..Event::of_statement(&merge.table, kind, &assigned) },
        target,
        joined: Vec::new(),
        policy_check: action.policy_check.as_deref(),
    })
}

/// Locks the rows and returns them, or `None` if one has changed since the query read it.
async fn lock_targets(
    session: &mut Session,
    writer: &mut RowWriter,
    changes: &[Change<'_>],
    start: u32,
) -> Result<Option<Vec<Option<StoredRow>>>, PgError> {
    let (table, mut stored) = (writer.run.table.clone(), vec![None; changes.len()]);
    let mut by_shard: BTreeMap<(ShardId, bool), Vec<_>> = BTreeMap::new();
    for (place, change) in changes.iter().enumerate().filter(|_| !writer.is_view) {
        let Some(target) = &change.target else { continue };
        by_shard
            .entry((
                key::shard_of_key(&table, &target.0),
                change.event.kind == TriggerEvent::Delete,
            ))
            .or_default()
            .push((target, place));
    }
    // A function of the query may have written one of the rows. That is no reason for a retry.
    let has_nested_writes =
        session.routines.n_writes != writer.n_writes && session.ensure_transaction().mark != start;
    for ((shard, deletes), mut targets) in by_shard {
        targets.sort_by_key(|it| &it.0.0);
        for targets in targets.chunks(LOCKS_PER_REQUEST) {
            let strength = if deletes { LockStrength::Update } else { LockStrength::NoKeyUpdate };
            let locked = lock_rows(
                session,
                shard,
                &table,
                targets.iter().map(|it| it.0.clone()).collect(),
                (strength, LockWait::Wait),
            )
            .await?;
            for ((target, place), row) in targets.iter().zip(locked) {
                let LockedRow::Same(row) = row else { return Ok(None) };
                if has_nested_writes && row.version != target.1 {
                    return Err(PgError::new(
                        SqlState::TRIGGERED_DATA_CHANGE_VIOLATION,
                        "the row was already modified by a function of the current command",
                    ));
                }
                stored[*place] = Some(row);
            }
        }
    }
    writer.n_writes = session.routines.n_writes;
    Ok(Some(stored))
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
    let mut inserter = Inserter {
        conflict,
        policy_check: insert.policy_check.as_deref(),
        conflict_checks: insert.conflict_checks.as_deref(),
        upserted: HashSet::new(),
    };
    match &insert.source {
        InsertSource::Values(rows) => {
            inserter
                .insert(session, writer, rows.iter().map(|it| (&it[..], Row::new())).collect())
                .await
        }
        InsertSource::Query { row, .. } => {
            let mut found = source(session, plan.read()?, run, false).await?;
            while let Some(rows) = found.next_rows().await? {
                inserter
                    .insert(session, writer, rows.into_iter().map(|it| (&row[..], it)).collect())
                    .await?;
            }
            Ok(())
        }
    }
}

pub(super) struct Inserter<'p> {
    pub conflict: BoundConflict,
    pub policy_check: Option<&'p Returning>,
    pub conflict_checks: Option<&'p [Returning; 2]>,
    /// The encoded rows that ON CONFLICT DO UPDATE has written.
    pub upserted: HashSet<String>,
}

impl Inserter<'_> {
    /// Inserts rows, each given as expressions and the row that they read.
    pub async fn insert(
        &mut self,
        session: &mut Session,
        writer: &mut RowWriter,
        rows: Vec<(&[ScalarExpr], Row)>,
    ) -> Result<(), PgError> {
        if let BoundConflict::DoNothing { arbiter } = self.conflict {
            writer.on_conflict = OnConflict::DoNothing { arbiter };
        }
        // A trigger may use the same sequence, so values are reserved only for whole batches.
        let batched: Vec<&[ScalarExpr]> =
            rows.iter().map(|it| it.0).filter(|_| writer.is_batched).collect();
        let mut maker = RowMaker::new(&session.functions, batched.into_iter()).await?;
        // Functions that are not volatile must not see the rows of their own statement.
        let is_stable_call = |it: &ScalarExpr| calls_routine(it) && !scalar::is_volatile(it);
        let mut settled = Vec::with_capacity(rows.len());
        for (exprs, source) in rows {
            let (mut exprs, run) = (std::borrow::Cow::Borrowed(exprs), &writer.run);
            while let Some(at) = exprs.iter().position(is_stable_call) {
                let value =
                    evaluate(session, &exprs[at], &source, &run.parameters, &run.eval).await?;
                exprs.to_mut()[at] = ScalarExpr::Literal { value, ty: exprs[at].ty() };
            }
            settled.push((exprs, source));
        }
        for (exprs, source) in settled {
            let (exprs, run) = (&*exprs, &writer.run);
            let new = match exprs.iter().any(calls_routine) {
                true => evaluate_all(session, exprs, &source, &run.parameters, &run.eval).await?,
                false => maker.row(exprs, &source, &run.parameters, &run.eval)?,
            };
            let event = Event {
                new: Some(new),
                ..Event::of_statement(&writer.table, TriggerEvent::Insert, &[])
            };
            match self.conflict {
                BoundConflict::DoUpdate { .. } => {
                    Box::pin(self.upsert(session, writer, event)).await?
                }
                _ => writer.write(session, event, None, Vec::new(), self.policy_check).await?,
            }
        }
        Ok(())
    }

    /// Runs ON CONFLICT DO UPDATE for one row. The gateway decides, because triggers run between
    /// the steps: insert the row or lock its rival, read the rival, and change it.
    async fn upsert(
        &mut self,
        session: &mut Session,
        writer: &mut RowWriter,
        mut event: Event,
    ) -> Result<(), PgError> {
        let BoundConflict::DoUpdate { arbiter, assignments, predicate } = &self.conflict else {
            return Ok(());
        };
        if !writer.admit(session, &mut event, self.policy_check).await? {
            return Ok(());
        }
        let (proposed, table) = (event.new.clone().unwrap_or_default(), writer.run.table.clone());
        let shard = key::shard_of_row(&table, &proposed);
        let op = |assignments, applies| {
            let predicate = Some(ScalarExpr::literal(Datum::Bool(applies), SqlType::Bool));
            WriteOp::Insert {
                rows: vec![proposed.clone()],
                on_conflict: OnConflict::DoUpdate {
                    arbiter: *arbiter,
                    assignments,
                    predicate,
                    parameters: Arc::default(),
                },
            }
        };
        let mut row = writer.send(session, shard, op(Vec::new(), false)).await?.concat();
        if row.is_empty() {
            let old = writer.send(session, shard, op(Vec::new(), true)).await?.concat();
            let (image, n_writes) = (format!("{old:?}"), session.routines.n_writes);
            if self.upserted.contains(&image) {
                return Err(PgError::new(SqlState::CARDINALITY_VIOLATION, "ON CONFLICT DO UPDATE command cannot affect row a second time")
                    .with_hint("Ensure that no rows proposed for insertion within the same command have duplicate constrained values."));
            }
            let (mut excluded, mut new, run) = (proposed.clone(), old.clone(), &writer.run);
            for generated in &table.generated {
                excluded[generated.column] =
                    scalar::evaluate(&generated.expr, &proposed, &[], &run.eval)?;
            }
            if let Some([using, _]) = self.conflict_checks {
                Box::pin(super::policy::check_rows(session, using, run, vec![old.clone()])).await?;
            }
            let both = [&old[..], &excluded].concat();
            if let Some(predicate) = predicate
                && !matches!(
                    evaluate(session, predicate, &both, &run.parameters, &run.eval).await?,
                    Datum::Bool(true)
                )
            {
                return Ok(());
            }
            for (at, value) in assignments {
                new[*at] = evaluate(session, value, &both, &run.parameters, &run.eval).await?;
            }
            event = Event {
                kind: TriggerEvent::Update,
                assigned: assignments.iter().map(|it| it.0).collect(),
                old: Some(old),
                new: Some(new),
                ..event
            };
            if !writer.admit(session, &mut event, self.conflict_checks.map(|[_, new]| new)).await? {
                return Ok(());
            }
            // If the rival is gone, the first request inserts a row, which the error removes.
            if session.routines.n_writes != n_writes
                && (!writer.send(session, shard, op(Vec::new(), false)).await?.is_empty()
                    || format!(
                        "{:?}",
                        writer.send(session, shard, op(Vec::new(), true)).await?.concat()
                    ) != image)
            {
                return Err(super::row_writer::already_modified("updated"));
            }
            let literal = |at: usize| {
                Some((
                    at,
                    ScalarExpr::Literal {
                        value: event.new.as_ref()?[at].clone(),
                        ty: table.columns[at].ty,
                    },
                ))
            };
            let change = op(changed_columns(&event).filter_map(literal).collect(), true);
            row = writer.send(session, shard, change).await?.concat();
        }
        self.upserted.insert(format!("{row:?}"));
        writer.done(session, Event { new: Some(row), ..event }, Vec::new()).await
    }
}

/// Inserts the rows of a COPY. `exprs` compute a row of the table from a row that was read.
pub(in crate::exec) async fn insert_copied(
    session: &mut Session,
    table: &Arc<Table>,
    run: &WriteRun,
    exprs: &[ScalarExpr],
    mut rows: crate::exec::routines::nested::Rows,
) -> Result<u64, PgError> {
    let mut writer = RowWriter::new(session, table, run)?;
    let mut inserter = Inserter {
        conflict: BoundConflict::Fail,
        policy_check: None,
        conflict_checks: None,
        upserted: HashSet::new(),
    };
    loop {
        let mut batch = Vec::new();
        while batch.len() < LOCKS_PER_REQUEST
            && let Some(row) = rows.next().await?
        {
            batch.push((exprs, row));
        }
        if batch.is_empty() {
            return writer.flush(session).await.map(|()| writer.written.affected);
        }
        inserter.insert(session, &mut writer, batch).await?;
    }
}

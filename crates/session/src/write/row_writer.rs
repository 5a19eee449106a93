//! Writes single rows between their BEFORE and AFTER triggers.
//!
//! A trigger that reads tables must see the statement's earlier rows, so each row is then a request
//! of its own. Otherwise rows are sent in batches.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use cortex_errors::{PgError, SqlState};
use cortex_functions::{effects::Calls, row_checks::check_changed_row};
use cortex_planner::{
    bind::write::{Returning, cascades_across_shards, cascades_to_triggers},
    catalog::{
        Catalog, Table,
        triggers::{Trigger, TriggerEvent, TriggerTiming},
    },
    query::{LockStrength, LockWait},
};
use cortex_shard_api::{
    Datum, Oid, ScalarExpr, TableDescriptor,
    client::{LockedRow, OnConflict, RequestContext, Row, StoredRow},
    cross_shard,
    expr::columns_of,
    key,
    removals::RemovalKind,
    row::apart::{SkippedColumns, is_unread},
};
use cortex_sql_parser::plpgsql::Op;

use super::{
    cascade::{Cascade, without_actions},
    parts::Parts,
    policy::check_assigned,
    request::{WriteRun, Written},
    row_batch::{Pending, RowBatch},
};
use crate::{
    command::{Command, running},
    read::lock_requests::request_locks,
    routines::{
        evaluate_all,
        triggers::{Event, Queued},
    },
    session::{Session, scope::with_move_retry},
    transaction::constraints::Deferred,
};

pub(super) struct RowWriter {
    pub table: Arc<Table>,
    pub run: WriteRun,
    pub on_conflict: OnConflict,
    pub written: Written,
    /// True for a view, whose INSTEAD OF triggers do the writing.
    pub is_view: bool,
    returns_rows: bool,
    /// See `Returning::reads_change`.
    returns_change: bool,
    /// The RETURNING list, if it must be computed before the next row is written.
    list: Option<Vec<ScalarExpr>>,
    pub command: Arc<Command>,
    /// Tracks the rows of the other parts, while a shard may lack `RequestContext::command`.
    pub claims: Option<Arc<Parts>>,
    pub is_batched: bool,
    cascades: bool,
    /// True if an update may change the shard key.
    can_move: bool,
    pub batch: RowBatch,
    /// The number of nested writes when the rows were locked.
    pub n_writes: u64,
    /// The writers of a family's members, by their positions.
    pub members: BTreeMap<usize, RowWriter>,
    /// Set in the writer of a member: the written rows that the root has not counted yet.
    pub finished: Option<Vec<(Event, Row)>>,
}

/// True if a trigger certainly reads and writes no table.
fn is_self_contained(catalog: &Catalog, trigger: &Trigger) -> bool {
    let Some((routine, Ok(program))) =
        catalog.routines.get(&trigger.function).map(|it| (it, it.program()))
    else {
        return false;
    };
    let computes = |op: &Op| {
        matches!(
            op,
            Op::Declare { .. }
                | Op::Assign { .. }
                | Op::Jump(_)
                | Op::JumpUnless { .. }
                | Op::Return(_)
                | Op::Raise(_)
                | Op::End
        )
    };
    let body = routine.body.to_lowercase();
    let mut words = body.split(|it: char| !it.is_alphanumeric() && it != '_');
    program.code.iter().all(|it| computes(&it.op))
        && !body.contains('"')
        && !trigger
            .condition
            .as_ref()
            .is_some_and(|it| cortex_functions::scalar::calls_routine(&it.expr))
        && !words.any(|word| {
            ["select", "from", "table"].contains(&word)
                || catalog.routines_named(word).next().is_some()
        })
}

impl RowWriter {
    pub fn new(
        session: &mut Session,
        table: &Arc<Table>,
        outer: &WriteRun,
        returning: Option<&Returning>,
    ) -> Result<RowWriter, PgError> {
        RowWriter::with_role(session, table, outer, returning, false)
    }

    /// Returns the writer of a table that the statement reaches through its parent.
    pub fn of_member(
        session: &mut Session,
        table: &Arc<Table>,
        outer: &WriteRun,
    ) -> Result<RowWriter, PgError> {
        RowWriter::with_role(session, table, outer, None, true)
    }

    fn with_role(
        session: &mut Session,
        table: &Arc<Table>,
        outer: &WriteRun,
        returning: Option<&Returning>,
        is_member: bool,
    ) -> Result<RowWriter, PgError> {
        let (catalog, oid) = (session.catalog(), table.descriptor.oid);
        let mut functions = BTreeSet::new();
        let before = (table.members().flat_map(|it| &it.triggers))
            .filter(|it| it.is_for_each_row && it.timing != TriggerTiming::After)
            .filter(|it| functions.insert(it.function) || it.condition.is_some());
        let is_observed = session.routines.code.calls
            || !before.into_iter().all(|it| is_self_contained(&catalog, it));
        let list = returning
            .map(|it| &it.exprs)
            .filter(|it| it.iter().any(|it| Calls::Ordered.in_scalar(it)))
            .cloned();
        let (command, is_batched) = (running(&session.command)?, !is_observed && list.is_none());
        let has_keys = !session.settings.is_replica_role() && !table.triggers_disabled;
        // A shard would run the actions after each request, where later rows could see them.
        let is_early = is_observed || table.descriptor.refers_to_itself() || outer.parts.is_some();
        // A shard would take a moved row for a deleted one.
        let moves_rows = session.routines.code.moves_rows || is_member;
        let cascades = has_keys
            && (is_early
                || moves_rows
                || cascades_to_triggers(&catalog, table)
                || cascades_across_shards(&catalog, table));
        let adapted = |it: &Arc<_>| if cascades { without_actions(it, oid) } else { it.clone() };
        // The rows arrive in several requests, so their keys are checked when the statement ends.
        let keys = outer.related.iter().chain([&outer.table]).flat_map(|it| {
            it.foreign_keys.iter().filter(move |key| it.oid == oid || key.parent == oid)
        });
        let deferred: BTreeSet<Oid> = keys
            .filter(|_| has_keys)
            .map(|it| it.oid)
            .chain(outer.deferred.but_last.iter().copied())
            .collect();
        let level = session.routines.level()?;
        level.orders_checks |= !outer.table.foreign_keys.is_empty()
            && outer.parts.as_ref().is_some_and(|it| it.are_several());
        level.unchecked.extend(deferred.iter().filter(|it| !outer.deferred.whole.contains(it)));
        let deferred: Arc<[Oid]> = deferred.into_iter().collect();
        let run = WriteRun {
            unreturned: SkippedColumns::NONE,
            table: adapted(&outer.table),
            related: outer.related.iter().map(adapted).collect(),
            deferred: Deferred { whole: deferred.clone(), but_last: deferred },
            parameters: outer.parameters.clone(),
            types: outer.types.clone(),
            eval: outer.eval.clone(),
            returning: true,
            joined: 0,
            autocommit: false,
            outbox: outer.outbox.clone(),
            parts: None,
            command: session
                .gateway
                .supports(RequestContext::COMMANDS_SINCE)
                .then_some(command.number),
            removal: RemovalKind::Deleted,
            reads: outer.reads.clone(),
            members: outer.members.clone(),
        };
        Ok(RowWriter {
            table: table.clone(),
            claims: outer.parts.clone().filter(|_| run.command.is_none()),
            run,
            on_conflict: OnConflict::Fail,
            written: Written::default(),
            is_view: !catalog.tables.contains_key(&oid),
            returns_rows: outer.returning,
            returns_change: returning.is_some_and(|it| it.reads_change),
            list,
            command,
            is_batched,
            cascades,
            can_move: (cascades || !has_keys || table.descriptor.referenced_by.is_empty())
                && session.gateway.supports(cross_shard::SINCE),
            batch: RowBatch::default(),
            n_writes: session.routines.n_writes,
            members: BTreeMap::new(),
            finished: is_member.then(Vec::new),
        })
    }

    /// Fires the triggers that precede a change, and checks the policies. Returns false if a
    /// trigger skips the row.
    pub async fn admit(
        &mut self,
        session: &mut Session,
        event: &mut Event,
        policy_check: Option<&Returning>,
    ) -> Result<bool, PgError> {
        let triggers = event.triggers(
            &self.table,
            &session.settings,
            &session.routines,
            if self.is_view { TriggerTiming::InsteadOf } else { TriggerTiming::Before },
            true,
        );
        let computed = event.computed_columns();
        if let Some(new) = &mut event.new {
            computed.iter().for_each(|it| new[*it] = Datum::Null);
        }
        if !event.fire_for_row(session, &triggers).await? {
            return Ok(false);
        }
        if let (Some(old), Some(new), false) = (&event.old, &event.new, self.can_move) {
            key::check_same_shard_key(&self.run.table, old, new)
                .map_err(|error| with_move_retry(error.into()))?;
        }
        if let (Some(check), Some(new)) = (policy_check, &event.new) {
            Box::pin(check_assigned(session, check, &self.run, vec![new.clone()], &computed))
                .await?;
        }
        Ok(true)
    }

    /// Writes a row. `stored` is the locked row that an update or a delete replaces.
    pub async fn write(
        &mut self,
        session: &mut Session,
        mut event: Event,
        stored: Option<StoredRow>,
        joined: Row,
        policy_check: Option<&Returning>,
    ) -> Result<(), PgError> {
        match self.admit_locked(session, &mut event, stored.as_ref(), policy_check).await? {
            true if self.is_view => self.done(session, event, joined).await,
            true => self.push(session, Pending::new(0, event, stored, joined)).await,
            false => Ok(()),
        }
    }

    /// Like `admit`, but fails if the triggers have changed the locked row.
    pub async fn admit_locked(
        &mut self,
        session: &mut Session,
        event: &mut Event,
        stored: Option<&StoredRow>,
        policy_check: Option<&Returning>,
    ) -> Result<bool, PgError> {
        cortex_limits::check()?;
        if event.has_before_row_trigger() && self.is_modified(session, stored).await? {
            return Err(already_modified(event.kind));
        }
        if !self.admit(session, event, policy_check).await? {
            return Ok(false);
        }
        if self.is_modified(session, stored).await? {
            return self.check_unwritten(event).and(Err(already_modified(event.kind)));
        }
        Ok(true)
    }

    /// Returns true if nested statements have changed a locked row. A write would undo that.
    async fn is_modified(
        &self,
        session: &mut Session,
        stored: Option<&StoredRow>,
    ) -> Result<bool, PgError> {
        let Some(stored) = stored.filter(|_| session.routines.n_writes != self.n_writes) else {
            return Ok(false);
        };
        let (table, rows) = (&self.run.table, vec![(stored.key.clone(), stored.version)]);
        let (shard, mode) =
            (key::shard_of_key(table, &stored.key), (LockStrength::NoKeyUpdate, LockWait::Wait));
        match request_locks(session, shard, (table, self.run.unreturned), rows, mode).await?.pop() {
            // A shard of version 0.3 does not report a second write of the transaction.
            Some(LockedRow::Same(now)) => Ok(now.value != stored.value),
            _ => Ok(true),
        }
    }

    /// Checks the constraints of a new row that is not written, because the statement has already
    /// changed the old one. PostgreSQL notices that change only afterwards.
    pub fn check_unwritten(&self, event: &Event) -> Result<(), PgError> {
        if let Some(mut new) = event.new.clone().filter(|_| self.table.family.is_none()) {
            for generated in &self.run.table.generated {
                if !columns_of(&generated.expr)
                    .into_iter()
                    .any(|at| is_unread(&self.run.table, &new, at))
                {
                    new[generated.column] = cortex_functions::scalar::evaluate(
                        &generated.expr,
                        &new,
                        &[],
                        &self.run.eval,
                    )?;
                }
            }
            // The row may have been on its way to another partition.
            let table =
                TableDescriptor { bounds: Vec::new(), ..TableDescriptor::clone(&self.run.table) };
            check_changed_row(&table, event.old.as_deref(), &new, &self.run.eval)?;
        }
        Ok(())
    }

    /// Counts a written row, and queues what follows it.
    pub async fn done(
        &mut self,
        session: &mut Session,
        event: Event,
        joined: Row,
    ) -> Result<(), PgError> {
        match &mut self.finished {
            Some(finished) => finished.push((event.clone(), joined)),
            None => self.count(&event, joined),
        }
        self.queue_actions(session, |catalog| Ok(Cascade::all_of(catalog, &event)))?;
        event.queue(session).await?;
        self.compute_list(session).await
    }

    pub fn count(&mut self, event: &Event, mut joined: Row) {
        self.written.affected += 1;
        if self.returns_change {
            joined.push(Datum::Text(event.kind.keyword().into()));
            let missing = || vec![Datum::Null; self.table.descriptor.columns.len()];
            joined.extend(event.old.clone().unwrap_or_else(missing));
        }
        if self.returns_rows {
            self.written.rows.push(
                event
                    .new
                    .iter()
                    .chain(&event.old)
                    .take(1)
                    .flatten()
                    .cloned()
                    .chain(joined)
                    .collect(),
            );
        }
    }

    /// Queues the referential actions of a change.
    pub fn queue_actions(
        &self,
        session: &mut Session,
        actions: impl FnOnce(&Catalog) -> Result<Vec<Cascade>, PgError>,
    ) -> Result<(), PgError> {
        if self.cascades {
            let actions = actions(&session.catalog())?;
            session.routines.level()?.queue.extend(actions.into_iter().map(Queued::Cascade));
        }
        Ok(())
    }

    /// Computes RETURNING for the last counted row, if that must precede the next write.
    pub async fn compute_list(&mut self, session: &mut Session) -> Result<(), PgError> {
        if let (Some(list), Some(row)) = (&self.list, self.written.rows.last()) {
            let list =
                evaluate_all(session, list, row, &self.run.parameters, &self.run.eval).await?;
            self.written.lists.push(list);
        }
        Ok(())
    }
}

/// Returns the columns that an UPDATE names or its triggers change, other than generated ones.
pub(super) fn changed_columns(event: &Event) -> impl Iterator<Item = usize> + '_ {
    let pairs = event.old.iter().flatten().zip(event.new.iter().flatten()).enumerate();
    pairs
        .filter(|(at, (old, new))| {
            (event.assigned.contains(at) || !old.is_identical(new))
                && event.table.descriptor.generation(*at).is_none()
        })
        .map(|it| it.0)
}

pub(super) fn already_modified(event: TriggerEvent) -> PgError {
    let verb = if event == TriggerEvent::Delete { "deleted" } else { "updated" };
    let message = format!(
        "tuple to be {verb} was already modified by an operation triggered by the current command"
    );
    PgError::new(SqlState::TRIGGERED_DATA_CHANGE_VIOLATION, message).with_hint(
        "Consider using an AFTER trigger instead of a BEFORE trigger to propagate changes to \
         other rows.",
    )
}

//! Fires triggers, and queues those that run at the end of a statement or a transaction.

use std::{
    collections::{BTreeMap, BTreeSet, VecDeque},
    sync::{Arc, atomic::Ordering},
};

use cortex_errors::{PgError, SqlState};
use cortex_planner::{
    bind::{
        OutputColumn,
        routines::{TransitionTable, VariableType},
    },
    catalog::{
        Table,
        triggers::{Trigger, TriggerEvent, TriggerTiming},
    },
};
use cortex_session_api::cursor::batch_of;
use cortex_shard_api::{
    Datum, Oid, SqlType,
    client::Row,
    expr::columns_of,
    row::apart::{UNREAD, is_unread},
    value::{ArrayValue, record, row_type::RowTypeId},
};
use datafusion::{
    arrow::{
        datatypes::{Field, Schema},
        record_batch::RecordBatch,
    },
    catalog::MemTable,
};
use futures::{TryFutureExt, channel::oneshot, future::BoxFuture};

use super::{
    call::{Entry, enter, routine_of},
    evaluate,
    frame::Frame,
    trigger_columns::used_columns,
    values::{self, text},
};
use crate::{
    routines::Routines,
    session::Session,
    settings::Settings,
    transaction::constraints::check_deferred,
    write::cascade::{Cascade, lacks_parent, leaves_children},
};

/// A change of a row, or a whole statement if it has no rows. Rows have the table's layout, and
/// values that no trigger uses can be `UNREAD`.
#[derive(Clone, Debug)]
pub(crate) struct Event {
    pub table: Arc<Table>,
    pub kind: TriggerEvent,
    /// The columns that an UPDATE names.
    pub assigned: Arc<[usize]>,
    pub old: Option<Row>,
    pub new: Option<Row>,
}

/// The changes that share their transition tables and statement triggers. Once a trigger has read
/// such a table, later actions of foreign keys begin a new round.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Subject {
    table: Oid,
    kind: TriggerEvent,
    round: u32,
}

#[derive(Debug)]
pub(crate) enum Queued {
    Trigger(Arc<Event>, Oid, Subject),
    Cascade(Cascade),
    /// The place of a row's foreign key checks among the triggers. See `check_foreign_keys`.
    Keys(Arc<Event>),
    /// The AFTER STATEMENT triggers of an event, with the position in `Level::ended`.
    Statement(Event, usize),
}

/// A trigger that waits for the end of the transaction.
#[derive(Debug)]
pub(crate) struct DeferredTrigger {
    mark: u32,
    event: Arc<Event>,
    trigger: Oid,
    /// The mark at which SET CONSTRAINTS fired it. A rollback makes it wait again.
    fired_at: Option<u32>,
}

/// What happens at the end of one statement.
#[derive(Debug, Default)]
pub(crate) struct Level {
    pub queue: VecDeque<Queued>,
    /// The changed rows of the tables whose triggers have transition tables.
    transitions: Vec<(Subject, Arc<Event>)>,
    /// The constraints whose checks wait for the end of the statement.
    pub unchecked: BTreeSet<Oid>,
    /// True if the place of a row's key checks matters: among AFTER ROW triggers, or before the
    /// actions of another part.
    pub orders_checks: bool,
    /// The events whose BEFORE STATEMENT triggers have fired.
    begun: Vec<Subject>,
    /// The events of the writes that have ended. The last write of each event fires its triggers.
    ended: Vec<Subject>,
    tables: BTreeMap<(Subject, bool), TransitionTable>,
    rounds: BTreeMap<(Oid, TriggerEvent), u32>,
}

impl Event {
    pub fn of_statement(table: &Arc<Table>, kind: TriggerEvent, assigned: &[usize]) -> Event {
        Event { table: table.clone(), kind, assigned: assigned.into(), old: None, new: None }
    }

    /// Also counts triggers that are disabled or name other columns, as PostgreSQL does.
    pub fn has_before_row_trigger(&self) -> bool {
        self.table.triggers.iter().any(|it| {
            it.timing == TriggerTiming::Before
                && it.is_for_each_row
                && it.events.contains(&self.kind)
        })
    }

    /// Returns the generated columns that get a new value.
    pub fn computed_columns(&self) -> Vec<usize> {
        // A BEFORE trigger can change any input of a generated column.
        let computed = self.table.descriptor.generated.iter().filter(|it| {
            self.kind != TriggerEvent::Update
                || it.is_recomputed_by(&self.assigned)
                || self.has_before_row_trigger()
        });
        computed.map(|it| it.column).collect()
    }

    /// Returns the enabled triggers of the event, in the order in which they fire.
    pub fn triggers<'t>(
        &self,
        table: &'t Table,
        settings: &Settings,
        routines: &Routines,
        timing: TriggerTiming,
        is_for_each_row: bool,
    ) -> Vec<&'t Trigger> {
        let is_assigned =
            |it: &usize| self.assigned.contains(it) || self.computed_columns().contains(it);
        let fits = |it: &&Trigger| {
            (it.timing, it.is_for_each_row) == (timing, is_for_each_row)
                && it.events.contains(&self.kind)
                && it.is_enabled(settings.is_replica_role())
                && (self.kind != TriggerEvent::Update
                    || it.columns.is_empty()
                    || it.columns.iter().any(is_assigned))
        };
        let is_rewritten = routines.rewritten == Some((table.descriptor.oid, routines.depth));
        table.triggers.iter().filter(|_| !is_rewritten).filter(fits).collect()
    }

    async fn satisfies(&self, session: &mut Session, trigger: &Trigger) -> Result<bool, PgError> {
        let Some(condition) = &trigger.condition else { return Ok(true) };
        let padded = |row: &'_ Option<Row>| {
            let mut row = row.clone().unwrap_or_default();
            row.resize(condition.width, Datum::Null);
            row
        };
        let (mut rows, eval) =
            ([padded(&self.old), padded(&self.new)].concat(), session.eval_context());
        if columns_of(&condition.expr).iter().any(|it| *it >= rows.len()) {
            rows.extend([self.record(&self.old)?, self.record(&self.new)?]);
        }
        Ok(matches!(
            evaluate(session, &condition.expr, &rows, &[], &eval).await?,
            Datum::Bool(true)
        ))
    }

    fn record(&self, row: &Option<Row>) -> Result<Datum, PgError> {
        let Some(row) = row else { return Ok(Datum::Null) };
        Ok(record::build(self.table.descriptor.live_columns().map(|(at, it)| {
            (
                it.name.as_str(),
                it.ty.ty,
                if is_unread(&self.table.descriptor, row, at) { &Datum::Null } else { &row[at] },
            )
        }))?)
    }

    /// Fails if a trigger uses a value that was not read, because its function has been replaced.
    fn check_read(&self, session: &Session, trigger: &Trigger) -> Result<(), PgError> {
        let table = &self.table.descriptor;
        let is_read = |at| !self.old.iter().chain(&self.new).any(|row| is_unread(table, row, at));
        if (0..table.columns.len()).all(is_read)
            || used_columns(&session.catalog(), &self.table, trigger)
                .is_some_and(|used| used.into_iter().all(is_read))
        {
            return Ok(());
        }
        let message =
            format!("the function of trigger \"{}\" changed during the statement", trigger.name);
        Err(PgError::new(SqlState::SERIALIZATION_FAILURE, message)
            .with_hint("Retry the transaction."))
    }

    /// Calls a trigger's function, and returns the row that it returns.
    async fn call(
        &self,
        session: &mut Session,
        trigger: &Trigger,
        tables: Vec<TransitionTable>,
    ) -> Result<Option<Row>, PgError> {
        let (table, routine) =
            (&self.table.descriptor, routine_of(&session.catalog(), trigger.function)?);
        self.check_read(session, trigger)?;
        let row_type = VariableType::from(RowTypeId::Relation(table.oid).value_type());
        let arguments = ArrayValue {
            lower_bound: 0,
            ..ArrayValue::flat(SqlType::Text, trigger.arguments.iter().map(|it| text(it)).collect())
        };
        let schema = session
            .catalog()
            .schemas
            .get(&self.table.schema)
            .map_or(Datum::Null, |it| text(&it.name));
        let values = [
            self.record(&self.new)?,
            self.record(&self.old)?,
            text(&trigger.name),
            text(trigger.timing.keyword()),
            text(if trigger.is_for_each_row { "ROW" } else { "STATEMENT" }),
            text(self.kind.keyword()),
            Datum::Oid(table.oid.0),
            text(&table.name),
            text(&table.name),
            schema,
            Datum::Int4(trigger.arguments.len() as i32),
            if trigger.arguments.is_empty() {
                Datum::Null
            } else {
                Datum::Array(Box::new(arguments))
            },
        ];
        let uses_result = trigger.is_for_each_row && trigger.timing != TriggerTiming::After;
        let result = if uses_result {
            row_type.clone()
        } else {
            cortex_shard_api::TypeMod::plain(SqlType::Record).into()
        };
        let fill = move |frame: &mut Frame| {
            let first = frame.program.found + 1;
            frame.values.splice(first..first + values.len(), values);
            frame.types[first..first + 2].fill(row_type);
            if !tables.is_empty() {
                frame.instance.statements.fill(None);
            }
            frame.tables = tables;
        };
        session.functions.trigger_depth.fetch_add(1, Ordering::Relaxed);
        let returned = enter(
            session,
            Entry {
                key: (routine.oid, Vec::new(), table.oid, None),
                routine,
                result,
                may_commit: false,
                fill: Box::new(fill),
            },
        )
        .await;
        session.functions.trigger_depth.fetch_sub(1, Ordering::Relaxed);
        let returned = returned?;
        Ok((uses_result && !returned.is_null()).then(|| table_row(&self.table, &returned)))
    }

    /// Fires the BEFORE or INSTEAD OF triggers of a row. They may change the new row. Returns
    /// false if one of them skips the row.
    pub async fn fire_for_row(
        &mut self,
        session: &mut Session,
        triggers: &[&Trigger],
    ) -> Result<bool, PgError> {
        for trigger in triggers {
            if !self.satisfies(session, trigger).await? {
                continue;
            }
            let Some(mut row) = self.call(session, trigger, Vec::new()).await? else {
                return Ok(false);
            };
            for (at, value) in row.iter_mut().enumerate() {
                if self.old.as_ref().is_some_and(|old| is_unread(&self.table.descriptor, old, at)) {
                    *value = UNREAD;
                }
            }
            self.new = self.new.is_some().then_some(row);
        }
        Ok(true)
    }

    /// Keeps a changed row for the transition tables of its table's triggers.
    pub fn add_transition(self: &Arc<Self>, session: &mut Session) -> Result<(), PgError> {
        let has_table = |it: &Trigger| it.old_table.is_some() || it.new_table.is_some();
        if self.table.triggers.iter().any(|it| it.events.contains(&self.kind) && has_table(it)) {
            let level = session.routines.level()?;
            level.transitions.push((level.subject(self), self.clone()));
        }
        Ok(())
    }

    /// Queues the AFTER triggers of a changed row.
    pub async fn queue(self, session: &mut Session) -> Result<(), PgError> {
        let event = Arc::new(self);
        let subject = session.routines.level()?.subject(&event);
        let level = session.routines.level()?;
        let is_after_row = |it: &Trigger| it.timing == TriggerTiming::After && it.is_for_each_row;
        level.orders_checks |= event.table.triggers.iter().any(is_after_row);
        if !level.unchecked.is_empty() && level.orders_checks {
            level.queue.push_back(Queued::Keys(event.clone()));
        }
        event.add_transition(session)?;
        for trigger in event.triggers(
            &event.table,
            &session.settings,
            &session.routines,
            TriggerTiming::After,
            true,
        ) {
            if event.satisfies(session, trigger).await? {
                session.routines.level()?.queue.push_back(Queued::Trigger(
                    event.clone(),
                    trigger.oid,
                    subject,
                ));
            }
        }
        Ok(cortex_limits::check()?)
    }
}

/// Lays the fields of a record out as a row of the table.
pub(crate) fn table_row(table: &Table, record: &Datum) -> Row {
    let mut row = vec![Datum::Null; table.descriptor.columns.len()];
    table
        .descriptor
        .live_columns()
        .zip(values::fields_of(record))
        .for_each(|((at, _), (_, value))| row[at] = value);
    row
}

impl Routines {
    pub(crate) fn level(&mut self) -> Result<&mut Level, PgError> {
        self.levels
            .last_mut()
            .ok_or_else(|| PgError::internal("a trigger fires outside of a statement"))
    }
}

impl Level {
    fn subject(&self, event: &Event) -> Subject {
        let (table, kind) = (event.table.descriptor.oid, event.kind);
        Subject { table, kind, round: self.rounds.get(&(table, kind)).copied().unwrap_or(0) }
    }

    fn lengths(&self) -> [usize; 4] {
        [self.queue.len(), self.transitions.len(), self.begun.len(), self.ended.len()]
    }

    /// Forgets what was added since `lengths`.
    fn truncate(&mut self, [n_queued, n_transitions, n_begun, n_ended]: [usize; 4]) {
        self.queue.truncate(n_queued);
        self.transitions.truncate(n_transitions);
        self.begun.truncate(n_begun);
        self.ended.truncate(n_ended);
    }

    /// Queues the AFTER STATEMENT triggers of a write that has ended.
    pub fn end_write(&mut self, events: Vec<Event>) {
        for event in events.into_iter().rev() {
            self.ended.push(self.subject(&event));
            self.queue.push_back(Queued::Statement(event, self.ended.len() - 1));
        }
    }

    /// Returns the old or new rows of a subject, and ends its round.
    fn transition_table(
        &mut self,
        event: &Event,
        subject: Subject,
        is_new: bool,
        name: &str,
    ) -> Result<TransitionTable, PgError> {
        let (table, key) = (&event.table.descriptor, (subject, is_new));
        let round = self.rounds.entry((subject.table, subject.kind)).or_default();
        *round = (subject.round + 1).max(*round);
        if let Some(known) = self.tables.get(&key) {
            return Ok(TransitionTable { name: name.to_owned(), ..known.clone() });
        }
        let columns: Vec<OutputColumn> = table
            .live_columns()
            .map(|(_, it)| OutputColumn { name: it.name.clone(), ty: it.ty, source: (0, 0) })
            .collect();
        let changes = self.transitions.iter().filter(|it| it.0 == subject).map(|it| &it.1);
        let rows = changes.filter_map(|it| if is_new { it.new.as_ref() } else { it.old.as_ref() });
        let batch = batch_of(
            &columns,
            rows.map(|row| table.live_columns().map(|(at, _)| row[at].clone()).collect()).collect(),
        )?;
        let fields = columns
            .iter()
            .zip(batch.columns())
            .map(|(it, array)| Field::new(&it.name, array.data_type().clone(), true));
        let schema = Arc::new(Schema::new(fields.collect::<Vec<_>>()));
        let batch = RecordBatch::try_new(schema.clone(), batch.columns().to_vec())
            .map_err(|it| PgError::internal(it.to_string()))?;
        let rows = Arc::new(
            MemTable::try_new(schema, vec![vec![batch]])
                .map_err(|it| PgError::internal(it.to_string()))?,
        );
        let domains = table.live_columns().map(|(at, _)| event.table.columns[at].domain);
        let mut fields = values::column_fields(&columns).to_vec();
        fields.iter_mut().zip(domains).for_each(|(field, domain)| field.domain = domain);
        Ok(self
            .tables
            .entry(key)
            .or_insert(TransitionTable { name: name.to_owned(), fields, rows })
            .clone())
    }
}

/// Runs a statement between its BEFORE STATEMENT triggers and all of its AFTER triggers.
pub(crate) fn with_triggers<'a, T: Send + 'a>(
    session: &'a mut Session,
    events: Vec<Event>,
    run: impl for<'s> FnOnce(&'s mut Session, &'s &'a ()) -> BoxFuture<'s, Result<T, PgError>>
    + Send
    + 'a,
) -> BoxFuture<'a, Result<T, PgError>> {
    let (sender, result) = oneshot::channel();
    let run: Run<'a> =
        Box::new(|session, a| Box::pin(run(session, a).map_ok(|done| drop(sender.send(done)))));
    let result = result.map_err(|_| PgError::internal("the statement did not run"));
    Box::pin(run_with_triggers(session, events, run).and_then(|()| result))
}

type Run<'a> = Box<
    dyn for<'s> FnOnce(&'s mut Session, &'s &'a ()) -> BoxFuture<'s, Result<(), PgError>>
        + Send
        + 'a,
>;

// Not generic, so that the compiler caches its `Send` checks.
fn run_with_triggers<'a>(
    session: &'a mut Session,
    events: Vec<Event>,
    run: Run<'a>,
) -> BoxFuture<'a, Result<(), PgError>> {
    Box::pin(async move {
        let (is_cascade, n_levels) =
            (std::mem::take(&mut session.routines.is_cascade), session.routines.levels.len());
        session.routines.levels.extend((!is_cascade).then(Level::default));
        let lengths = session.routines.level()?.lengths();
        let result = async {
            begin_write(session, &events).await?;
            run(session, &&()).await?;
            session.routines.level()?.end_write(events);
            if !is_cascade {
                end_statement(session).await?;
            }
            Ok::<(), PgError>(())
        }
        .await;
        session.routines.levels.truncate(n_levels);
        if is_cascade && result.is_err() {
            // The action may run again.
            session.routines.level()?.truncate(lengths);
            session.routines.is_cascade = true;
        }
        result
    })
}

/// Fires the BEFORE STATEMENT triggers of a write, unless an earlier write of the statement has.
pub(crate) async fn begin_write(session: &mut Session, events: &[Event]) -> Result<(), PgError> {
    for event in events {
        let level = session.routines.level()?;
        let subject = level.subject(event);
        if level.begun.contains(&subject) {
            continue;
        }
        level.begun.push(subject);
        for trigger in event.triggers(
            &event.table,
            &session.settings,
            &session.routines,
            TriggerTiming::Before,
            false,
        ) {
            if event.satisfies(session, trigger).await? {
                event.call(session, trigger, Vec::new()).await?;
            }
        }
    }
    Ok(())
}

/// Runs the actions of foreign keys and the AFTER triggers, in the order of their rows.
async fn end_statement(session: &mut Session) -> Result<(), PgError> {
    let is_action = |it: &Queued| matches!(it, Queued::Cascade(_));
    let mut n_actions = session.routines.level()?.queue.iter().filter(|it| is_action(it)).count();
    while n_actions > 0
        && let Some(queued) = session.routines.level()?.queue.pop_front()
    {
        if let Queued::Keys(event) = &queued {
            // A later action would hide that a new row references a removed key.
            let keys = Vec::from_iter(session.routines.level()?.unchecked.iter().copied());
            if Box::pin(lacks_parent(session, event, &keys)).await? {
                Box::pin(check_deferred(session, Some(&keys))).await?;
            }
        }
        n_actions -= usize::from(is_action(&queued));
        let n_queued = session.routines.level()?.queue.len();
        run_queued(session, queued).await?;
        n_actions +=
            session.routines.level()?.queue.range(n_queued..).filter(|it| is_action(it)).count();
    }
    let unchecked = Vec::from_iter(std::mem::take(&mut session.routines.level()?.unchecked));
    if !unchecked.is_empty() {
        Box::pin(check_foreign_keys(session, &unchecked)).await?;
    }
    for queued in std::mem::take(&mut session.routines.level()?.queue) {
        run_queued(session, queued).await?;
    }
    Ok(())
}

/// Checks the keys of all rows at once. PostgreSQL checks each row before its AFTER triggers, so the
/// triggers of the rows before a violation still fire. They can fail first, or repair it.
async fn check_foreign_keys(session: &mut Session, keys: &[Oid]) -> Result<(), PgError> {
    loop {
        let error = match check_deferred(session, Some(keys)).await {
            Err(error) if error.code == SqlState::FOREIGN_KEY_VIOLATION => error,
            checked => return checked.map(drop),
        };
        let mut queue = std::mem::take(&mut session.routines.level()?.queue);
        let mut n_earlier = 0;
        for (position, queued) in queue.iter().enumerate() {
            if let Queued::Keys(event) = queued
                && (lacks_parent(session, event, keys).await?
                    || leaves_children(session, event, keys).await?)
            {
                n_earlier = position;
                break;
            }
        }
        if n_earlier == 0 {
            return Err(error);
        }
        session.routines.level()?.queue = queue.split_off(n_earlier);
        for queued in queue {
            run_queued(session, queued).await?;
        }
    }
}

async fn run_queued(session: &mut Session, queued: Queued) -> Result<(), PgError> {
    match queued {
        Queued::Trigger(event, trigger, subject) => {
            fire_queued(session, event, trigger, Some(subject)).await
        }
        Queued::Keys(_) => Ok(()),
        Queued::Cascade(cascade) => {
            // In PostgreSQL, an action is a trigger.
            session.functions.trigger_depth.fetch_add(1, Ordering::Relaxed);
            let done = cascade.run(session).await;
            session.functions.trigger_depth.fetch_sub(1, Ordering::Relaxed);
            done
        }
        Queued::Statement(event, position) => {
            let ended = &session.routines.level()?.ended;
            let subject = ended[position];
            if ended[position + 1..].contains(&subject) {
                return Ok(());
            }
            let event = Arc::new(event);
            for trigger in event.triggers(
                &event.table,
                &session.settings,
                &session.routines,
                TriggerTiming::After,
                false,
            ) {
                if event.satisfies(session, trigger).await? {
                    fire_queued(session, event.clone(), trigger.oid, Some(subject)).await?;
                }
            }
            Ok(())
        }
    }
}

/// `subject` is `None` for a trigger that was deferred.
async fn fire_queued(
    session: &mut Session,
    event: Arc<Event>,
    oid: Oid,
    subject: Option<Subject>,
) -> Result<(), PgError> {
    let catalog = session.catalog();
    let Some(trigger) =
        catalog.triggers_of(event.table.descriptor.oid).iter().find(|it| it.oid == oid)
    else {
        return Ok(());
    };
    let transaction = session.ensure_transaction();
    if subject.is_some()
        && trigger.constraint.zip(trigger.deferral).is_some_and(|(constraint, deferral)| {
            transaction.constraints.is_deferred(constraint, deferral)
        })
    {
        session.routines.refuse_if_restricted("fire deferred trigger")?;
        let transaction = session.ensure_transaction();
        transaction.triggers.push(DeferredTrigger {
            mark: transaction.mark,
            event,
            trigger: oid,
            fired_at: None,
        });
        return Ok(());
    }
    let mut tables = Vec::new();
    for (name, is_new) in [(&trigger.old_table, false), (&trigger.new_table, true)] {
        if let (Some(name), Some(subject)) = (name, subject) {
            tables.push(session.routines.level()?.transition_table(&event, subject, is_new, name)?);
        }
    }
    event.call(session, trigger, tables).await.map(drop)
}

/// Fires the waiting triggers that are no longer deferred, or all of them at the commit.
pub(crate) fn fire_deferred(
    session: &mut Session,
    is_commit: bool,
) -> BoxFuture<'_, Result<(), PgError>> {
    Box::pin(async move {
        let mut next = 0;
        while let Some(transaction) = &mut session.transaction
            && let Some(waiting) = transaction.triggers.get(next)
        {
            let trigger = waiting.event.table.triggers.iter().find(|it| it.oid == waiting.trigger);
            let waits = trigger.and_then(|it| it.constraint.zip(it.deferral)).is_some_and(
                |(constraint, deferral)| transaction.constraints.is_deferred(constraint, deferral),
            );
            if waiting.fired_at.is_none() && (is_commit || !waits) {
                let (event, trigger) = (waiting.event.clone(), waiting.trigger);
                transaction.triggers[next].fired_at = Some(transaction.next_mark());
                fire_queued(session, event, trigger, None).await?;
            }
            next += 1;
        }
        Ok(())
    })
}

/// Returns the waiting triggers to their state before a mark.
pub(crate) fn undo_deferred(triggers: &mut Vec<DeferredTrigger>, mark: u32) {
    triggers.truncate(triggers.partition_point(|it| it.mark < mark));
    triggers.iter_mut().for_each(|it| it.fired_at = it.fired_at.filter(|fired| *fired < mark));
}

/// Returns the tables with deferred triggers that have not fired.
pub(crate) fn pending_tables(triggers: &[DeferredTrigger]) -> impl Iterator<Item = Oid> {
    triggers.iter().filter(|it| it.fired_at.is_none()).map(|it| it.event.table.descriptor.oid)
}

//! Passes the rows of a row-wise write to one `RowWriter` for each member.
//!
//! A member's writer fires its row triggers and runs its referential actions. The root's writer counts
//! the rows, and keeps them for RETURNING and its transition tables. It also holds the unsent rows
//! of all members, so they stay in the statement's order.

use std::{
    collections::{HashSet, btree_map::Entry},
    sync::Arc,
};

use cortex_errors::PgError;
use cortex_planner::{
    bind::write::Returning,
    catalog::{family::Member, triggers::TriggerEvent},
};
use cortex_shard_api::{
    Datum, TableDescriptor,
    client::{Row, StoredRow},
    key,
    row::apart::{self, SkippedColumns},
};

use super::Members;
use crate::{
    routines::triggers::Event,
    session::Session,
    write::{
        cascade::Cascade,
        published::require_change,
        row_batch::{Pending, place_of},
        row_writer::RowWriter,
        upsert::Upsert,
    },
};

/// One half of an update that changes the partition of its row.
pub(in crate::write) enum Transfer {
    Leaves,
    /// Has the old partition, and the update in its layout.
    Arrives(usize, Box<Event>),
}

fn own_list(member: &Member, list: &Returning) -> Returning {
    Returning { exprs: list.exprs.iter().map(|it| member.own_expr(it)).collect(), ..list.clone() }
}

/// `old` is the member's whole row, which can have more columns than the root.
fn own_event(member: &Member, event: Event, old: Option<Row>) -> Event {
    Event {
        table: member.table.clone(),
        kind: event.kind,
        assigned: member.positions(&event.assigned).into(),
        new: event.new.map(|new| member.own_row(new, old.as_ref())),
        old,
    }
}

impl RowWriter {
    /// Returns the table that stores the row with this key.
    pub fn storing(&self, key: &[u8]) -> &Arc<TableDescriptor> {
        if self.table.family.is_some() { self.table.storing(key) } else { &self.run.table }
    }

    /// Decodes a locked row into the layout of the statement's table.
    pub fn decode(&self, stored: &StoredRow) -> Result<Row, PgError> {
        let row = apart::decode(self.storing(&stored.key), &stored.value, SkippedColumns::NONE)?;
        Ok(match &self.table.family {
            Some(family) => family.storing(&stored.key).root_row(&row),
            None => row,
        })
    }

    /// Like `write`, for a table that may have members.
    pub async fn write_to_member(
        &mut self,
        session: &mut Session,
        (event, stored, joined): (Event, Option<StoredRow>, Row),
        policy_check: Option<&Returning>,
    ) -> Result<(), PgError> {
        match self.run.members.clone() {
            Some(members) => {
                Box::pin(self.write_below(session, &members, (event, stored, joined), policy_check))
                    .await
            }
            None => self.write(session, event, stored, joined, policy_check).await,
        }
    }

    async fn write_below(
        &mut self,
        session: &mut Session,
        members: &Members,
        (event, stored, joined): (Event, Option<StoredRow>, Row),
        policy_check: Option<&Returning>,
    ) -> Result<(), PgError> {
        let at = match (&stored, &event.new) {
            (Some(stored), _) => members.family.member_of_key(&stored.key),
            (None, new) => {
                self.partition_for(session, members, new.as_deref().unwrap_or_default()).await?
            }
        };
        let (member, descriptor) = (members.get(at), &members.get(at).table.descriptor);
        let old =
            stored.as_ref().map(|it| apart::decode(descriptor, &it.value, SkippedColumns::NONE));
        let mut event = own_event(member, event, old.transpose()?);
        if stored.is_some() {
            require_change(descriptor, event.kind == TriggerEvent::Delete)?;
        }
        let check = policy_check.map(|it| own_list(member, it));
        let writer = self.writer_of(session, members, at)?;
        if !writer.admit_locked(session, &mut event, stored.as_ref(), check.as_ref()).await? {
            return Ok(());
        }
        if let (Some(stored), Some(new), true) = (&stored, &event.new, self.table.is_partitioned())
        {
            let to = self.partition_for(session, members, &member.root_row(new)).await?;
            if to != at {
                let change = (event, stored.clone(), joined);
                return self.change_partition(session, members, [at, to], change).await;
            }
        }
        if let (None, Some(new), true) = (&stored, &event.new, event.has_before_row_trigger())
            && self.table.is_partitioned()
            && members.route(&self.run, &member.root_row(new))? != Some(at)
        {
            return Err(PgError::unsupported(
                "moving row to another partition during a BEFORE FOR EACH ROW trigger is not supported",
                "Set the partition key in the INSERT.",
            ));
        }
        self.push(session, Pending::new(at, event, stored, joined)).await
    }

    /// Runs an INSERT with ON CONFLICT DO UPDATE for one row.
    pub async fn upsert_in_member(
        &mut self,
        session: &mut Session,
        members: &Members,
        (upsert, event): (&Upsert<'_>, Event),
        policy_check: Option<&Returning>,
    ) -> Result<(), PgError> {
        let at =
            self.partition_for(session, members, event.new.as_deref().unwrap_or_default()).await?;
        let member = members.get(at);
        require_change(&member.table.descriptor, false)?;
        let assignments = member.own_assignments(upsert.assignments);
        let predicate = upsert.predicate.map(|it| member.own_expr(it));
        let checks = upsert.checks.map(|both| both.each_ref().map(|it| own_list(member, it)));
        let mut upsert = Upsert {
            arbiter: members.arbiter(at, upsert.arbiter)?,
            assignments: &assignments,
            predicate: predicate.as_ref(),
            checks: checks.as_ref(),
            written: HashSet::new(),
        };
        let (mut event, check) =
            (own_event(member, event, None), policy_check.map(|it| own_list(member, it)));
        let writer = self.writer_of(session, members, at)?;
        if writer.admit(session, &mut event, check.as_ref()).await? {
            upsert.write(session, writer, event).await?;
        }
        self.collect(session, members, at).await
    }

    async fn partition_for(
        &mut self,
        session: &mut Session,
        members: &Members,
        row: &[Datum],
    ) -> Result<usize, PgError> {
        // MERGE inserts into the parent of an inheritance tree itself, which has no router.
        if let Some(at) = members.route(&self.run, row)? {
            return Ok(at);
        }
        // The error of an earlier row comes first.
        self.flush(session).await?;
        Err(members.refuse(&mut session.scope(), &self.run, row).await)
    }

    fn writer_of(
        &mut self,
        session: &mut Session,
        members: &Members,
        at: usize,
    ) -> Result<&mut RowWriter, PgError> {
        let writer = match self.members.entry(at) {
            Entry::Occupied(known) => known.into_mut(),
            Entry::Vacant(place) => {
                let mut run = members.run(&self.run, at, session.transaction.as_ref());
                run.returning = false;
                let mut writer = RowWriter::of_member(session, &members.get(at).table, &run)?;
                writer.on_conflict = members.conflict(at, &self.on_conflict)?;
                writer.is_batched &= self.is_batched;
                place.insert(writer)
            }
        };
        writer.n_writes = self.n_writes;
        Ok(writer)
    }

    /// Like `done`, for a row that was sent to a member.
    pub async fn done_below(
        &mut self,
        session: &mut Session,
        members: &Members,
        Pending { member, event, joined, transfer, .. }: Pending,
    ) -> Result<(), PgError> {
        match transfer {
            None => {
                self.writer_of(session, members, member)?.done(session, event, joined).await?;
                self.collect(session, members, member).await
            }
            Some(Transfer::Leaves) => event.queue(session).await,
            Some(Transfer::Arrives(from, update)) => {
                self.arrive(session, members, [from, member], ([*update, event], joined)).await
            }
        }
    }

    /// Takes over the rows that a member has written.
    async fn collect(
        &mut self,
        session: &mut Session,
        members: &Members,
        at: usize,
    ) -> Result<(), PgError> {
        let finished = self.members.get_mut(&at).and_then(|it| it.finished.as_mut());
        for (event, joined) in finished.map(std::mem::take).unwrap_or_default() {
            let rows = [event.old, event.new].map(|it| it.map(|it| members.get(at).root_row(&it)));
            self.done_in_member(session, (at, event.kind), rows, joined).await?;
        }
        Ok(())
    }

    async fn done_in_member(
        &mut self,
        session: &mut Session,
        (at, kind): (usize, TriggerEvent),
        [old, new]: [Option<Row>; 2],
        joined: Row,
    ) -> Result<(), PgError> {
        let event = Arc::new(Event { old, new, ..Event::of_statement(&self.table, kind, &[]) });
        self.count(&event, joined);
        // The root's own rows are in its transition tables already.
        if at != 0 {
            event.add_transition(session)?;
        }
        self.compute_list(session).await
    }

    /// Runs an update as a delete and an insert, with the row triggers of both. For foreign keys and
    /// transition tables it remains an update.
    async fn change_partition(
        &mut self,
        session: &mut Session,
        members: &Members,
        [from, to]: [usize; 2],
        (update, stored, joined): (Event, StoredRow, Row),
    ) -> Result<(), PgError> {
        let (source, target) = (members.get(from), members.get(to));
        let of = |member: &Member, kind| Event::of_statement(&member.table, kind, &[]);

        let mut delete = Event { old: update.old.clone(), ..of(source, TriggerEvent::Delete) };
        let writer = self.writer_of(session, members, from)?;
        if !writer.admit_locked(session, &mut delete, Some(&stored), None).await? {
            return Ok(());
        }
        let mut leaving = Pending::new(from, delete, Some(stored), Row::new());
        leaving.transfer = Some(Transfer::Leaves);
        self.push(session, leaving).await?;

        let new = update.new.as_ref().map(|it| target.own_row(source.root_row(it), None));
        let mut insert = Event { new, ..of(target, TriggerEvent::Insert) };
        if self.writer_of(session, members, to)?.admit(session, &mut insert, None).await? {
            let mut arriving = Pending::new(to, insert, None, joined);
            arriving.transfer = Some(Transfer::Arrives(from, Box::new(update)));
            return self.push(session, arriving).await;
        }
        // The row is gone, so its references must be treated as those of a deleted row.
        self.flush(session).await?;
        let old = update.old.as_ref().map(|it| source.root_row(it));
        Arc::new(Event { old, ..Event::of_statement(&self.table, TriggerEvent::Update, &[]) })
            .add_transition(session)?;
        let delete = Event { new: None, ..update };
        self.writer_of(session, members, from)?
            .queue_actions(session, |catalog| Ok(Cascade::all_of(catalog, &delete)))
    }

    /// Completes an update whose row was inserted into its new partition.
    async fn arrive(
        &mut self,
        session: &mut Session,
        members: &Members,
        [from, to]: [usize; 2],
        ([update, insert], joined): ([Event; 2], Row),
    ) -> Result<(), PgError> {
        let (source, target) = (members.get(from), members.get(to));
        let [old, inserted] = [&update.old, &insert.new].map(|it| it.clone().unwrap_or_default());
        let (table, place) =
            (&source.table.descriptor, place_of(&target.table.descriptor, &inserted));
        let moved = target.root_row(&inserted);
        let new = source.own_row(moved.clone(), None);
        let leaves_tenant = place.shard != place_of(table, &old).shard
            || key::changed_shard_key(table, &old, &new).is_some();
        let writer = self.writer_of(session, members, from)?;
        if leaves_tenant && writer.note_move(session, &old, place) {
            session.scope().reserve_old_keys(&writer.run.table, &[[&old, &new]]).await?;
        }
        let update = Event { new: Some(new), ..update };
        writer.queue_actions(session, |it| Cascade::of_move(it, &update, &target.table))?;
        insert.queue(session).await?;
        let rows = [Some(source.root_row(&old)), Some(moved)];
        self.done_in_member(session, (from, TriggerEvent::Update), rows, joined).await
    }
}

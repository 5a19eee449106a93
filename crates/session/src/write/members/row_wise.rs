//! Passes the rows of a row-wise write to one `RowWriter` for each member.
//!
//! A member's writer fires its row triggers and runs its referential actions. The root's writer counts
//! the rows, and keeps them for RETURNING and its transition tables. Only one member has unsent rows
//! at a time, so the rows stay in the statement's order.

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
    client::{OnConflict, Row, StoredRow, WriteOp},
    key,
    row::apart::{self, SkippedColumns},
};

use super::Members;
use crate::{
    routines::triggers::Event,
    session::Session,
    write::{
        cursor_moves::{Fate, has_cursor_on, note_fate},
        published::require_change,
        row_writer::{RowWriter, place_of},
        upsert::Upsert,
    },
};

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
        let writer = self.writer_of(session, members, at).await?;
        if !writer.admit_locked(session, &mut event, stored.as_ref(), check.as_ref()).await? {
            return Ok(());
        }
        if let (Some(stored), Some(new), true) = (&stored, &event.new, self.table.is_partitioned())
        {
            let to = self.partition_for(session, members, &member.root_row(new)).await?;
            if to != at {
                return self
                    .change_partition(session, members, [at, to], (event, stored, joined))
                    .await;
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
        self.writer_of(session, members, at).await?.push(session, event, stored, joined).await?;
        self.collect(session, members).await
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
        let writer = self.writer_of(session, members, at).await?;
        if writer.admit(session, &mut event, check.as_ref()).await? {
            upsert.write(session, writer, event).await?;
        }
        self.collect(session, members).await
    }

    /// Sends the remaining rows.
    pub async fn finish(&mut self, session: &mut Session) -> Result<(), PgError> {
        match self.run.members.clone() {
            Some(members) => Box::pin(self.flush_member(session, &members)).await,
            None => self.flush(session).await,
        }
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
        self.flush_member(session, members).await?;
        Err(members.refuse(&mut session.scope(), &self.run, row).await)
    }

    /// Makes a member the current one, and returns its writer.
    async fn writer_of(
        &mut self,
        session: &mut Session,
        members: &Members,
        at: usize,
    ) -> Result<&mut RowWriter, PgError> {
        if self.current != at {
            self.flush_member(session, members).await?;
            self.current = at;
        }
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

    async fn flush_member(
        &mut self,
        session: &mut Session,
        members: &Members,
    ) -> Result<(), PgError> {
        if let Some(writer) = self.members.get_mut(&self.current) {
            writer.flush(session).await?;
        }
        self.collect(session, members).await
    }

    /// Takes over the rows that the current member has written.
    async fn collect(&mut self, session: &mut Session, members: &Members) -> Result<(), PgError> {
        let (member, writer) = (members.get(self.current), self.members.get_mut(&self.current));
        let finished = writer.and_then(|it| it.finished.as_mut()).map(std::mem::take);
        for (event, joined) in finished.unwrap_or_default() {
            let rows = [event.old, event.new].map(|row| row.map(|it| member.root_row(&it)));
            self.done_in_member(session, event.kind, rows, joined).await?;
        }
        Ok(())
    }

    async fn done_in_member(
        &mut self,
        session: &mut Session,
        kind: TriggerEvent,
        [old, new]: [Option<Row>; 2],
        joined: Row,
    ) -> Result<(), PgError> {
        let event = Arc::new(Event { old, new, ..Event::of_statement(&self.table, kind, &[]) });
        self.count(&event, joined);
        // The root's own rows are in its transition tables already.
        if self.current != 0 {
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
        (update, stored, joined): (Event, &StoredRow, Row),
    ) -> Result<(), PgError> {
        self.flush_member(session, members).await?;
        let (source, target) = (members.get(from), members.get(to));
        let [old, new] = [&update.old, &update.new].map(|it| it.clone().unwrap_or_default());
        let of = |member: &Member, kind| Event::of_statement(&member.table, kind, &[]);
        let (table, shard) =
            (&source.table.descriptor, key::shard_of_key(&source.table.descriptor, &stored.key));

        let mut delete = Event { old: Some(old.clone()), ..of(source, TriggerEvent::Delete) };
        let writer = self.writer_of(session, members, from).await?;
        if !writer.admit_locked(session, &mut delete, Some(stored), None).await? {
            return Ok(());
        }
        writer
            .send(
                session,
                shard,
                WriteOp::Delete { rows: vec![(stored.key.clone(), stored.version)] },
            )
            .await?;
        if has_cursor_on(session, table.oid) {
            note_fate(session, stored.key.clone(), Fate::Unknown);
        }
        delete.queue(session).await?;

        let row = target.own_row(source.root_row(&new), None);
        let mut insert = Event { new: Some(row), ..of(target, TriggerEvent::Insert) };
        let writer = self.writer_of(session, members, to).await?;
        if !writer.admit(session, &mut insert, None).await? {
            // The row is gone, so its references must be treated as those of a deleted row.
            let delete = Event { new: None, ..update };
            let whole = Event::of_statement(&self.table, TriggerEvent::Update, &[]);
            Arc::new(Event { old: Some(source.root_row(&old)), ..whole })
                .add_transition(session)?;
            return self.writer_of(session, members, from).await?.queue_actions(session, &delete);
        }
        let (row, own) = (insert.new.take().unwrap_or_default(), &target.table.descriptor);
        let place = place_of(own, &row);
        let leaves_tenant =
            place.shard != shard || key::changed_shard_key(table, &old, &new).is_some();
        let op = WriteOp::Insert { rows: vec![row], on_conflict: OnConflict::Fail };
        let inserted = writer.send(session, place.shard, op).await?.rows.concat();
        let moved = target.root_row(&inserted);
        let new = source.own_row(moved.clone(), None);

        let writer = self.writer_of(session, members, from).await?;
        if leaves_tenant && writer.note_move(session, &old, place) {
            session.scope().reserve_old_keys(&writer.run.table, &[[&old, &new]]).await?;
        }
        writer.queue_actions_of_move(
            session,
            &Event { new: Some(new), ..update },
            &target.table,
        )?;
        Event { new: Some(inserted), ..insert }.queue(session).await?;
        let rows = [Some(source.root_row(&old)), Some(moved)];
        self.done_in_member(session, TriggerEvent::Update, rows, joined).await
    }
}

//! Sends the rows that a `RowWriter` has admitted.
//!
//! A batch takes one request for each shard, also if its rows belong to many members of a family.
//! The rows of a shard are written in the statement's order.

use std::collections::{BTreeMap, BTreeSet};

use cortex_errors::{PgError, SqlState};
use cortex_planner::catalog::triggers::TriggerEvent;
use cortex_shard_api::{
    ShardId, TableDescriptor,
    client::{OnConflict, Row, RowUpdate, StoredRow, WriteOp},
    commits::RekeyedRow,
    cross_shard::Tenant,
    key,
    removals::RemovalKind,
    row::{
        apart::{SkippedColumns, UNREAD, is_unread},
        estimated_size,
    },
};
use futures::FutureExt;

use super::{
    cursor_moves::{Fate, has_cursor_on, note_fate},
    global_conflict::{Proposal, Proposed, global_arbiters},
    members::Transfer,
    request::{Part, WriteRun, Written},
    row_writer::{RowWriter, changed_columns},
};
use crate::{cross_shard::order::Place, routines::triggers::Event, session::Session};

const ROWS_PER_BATCH: usize = 512;
const BYTES_PER_BATCH: usize = 4 << 20;

/// A change that waits to be sent.
pub(super) struct Pending {
    /// The position in `Family::members`. That of a plain table is 0.
    pub member: usize,
    pub event: Event,
    stored: Option<StoredRow>,
    pub joined: Row,
    /// Set for the two halves of an update that changes the partition of its row.
    pub transfer: Option<Transfer>,
}

#[derive(Default)]
pub(super) struct RowBatch {
    changes: Vec<Pending>,
    n_rows: usize,
    n_bytes: usize,
    changes_shard_key: bool,
}

impl Pending {
    pub fn new(member: usize, event: Event, stored: Option<StoredRow>, joined: Row) -> Pending {
        Pending { member, event, stored, joined, transfer: None }
    }

    fn table(&self) -> &TableDescriptor {
        &self.event.table.descriptor
    }

    fn changes_shard_key(&self) -> bool {
        let rows = self.event.old.as_ref().zip(self.event.new.as_ref());
        rows.is_some_and(|(old, new)| key::changed_shard_key(self.table(), old, new).is_some())
    }

    /// Returns the shard of the old row, or else of the new one.
    fn shard(&self) -> ShardId {
        match &self.stored {
            Some(stored) => key::shard_of_key(self.table(), &stored.key),
            None => key::shard_of_row(self.table(), self.event.new.as_deref().unwrap_or_default()),
        }
    }
}

impl RowWriter {
    /// Adds an admitted change to the batch, and sends the batch if it is due.
    pub async fn push(&mut self, session: &mut Session, change: Pending) -> Result<(), PgError> {
        // Rows with a new shard key are written last, and may free keys for a later insert.
        let mixes_kinds = self.run.members.is_some() && !self.batch.changes_shard_key;
        let last = self.batch.changes.last();
        if !mixes_kinds && last.is_some_and(|it| it.event.kind != change.event.kind) {
            self.flush(session).await?;
        }
        let (batch, Event { old, new, .. }) = (&mut self.batch, &change.event);
        batch.n_bytes += new.iter().chain(old).map(|it| estimated_size(it)).sum::<usize>();
        batch.n_rows += usize::from(!matches!(change.transfer, Some(Transfer::Leaves)));
        batch.changes_shard_key |= change.changes_shard_key();
        batch.changes.push(change);
        if !self.is_batched || batch.n_rows >= ROWS_PER_BATCH || batch.n_bytes >= BYTES_PER_BATCH {
            self.flush(session).await?;
        }
        Ok(())
    }

    /// Sends the batch, and queues what follows each of its rows.
    pub async fn flush(&mut self, session: &mut Session) -> Result<(), PgError> {
        let changes = std::mem::take(&mut self.batch).changes;
        let has_arbiters =
            |it: &RowWriter| !global_arbiters(&it.run.table, &it.on_conflict).is_empty();
        let mut tables = changes.chunk_by(|left, right| left.member == right.member);
        let results = match tables.any(|it| has_arbiters(self.writer(&it[0]))) {
            true => self.insert_unless_taken(session, &changes).boxed().await?,
            false => self.send_all(session, &changes).await?,
        };
        for (mut change, mut row) in changes.into_iter().zip(results) {
            // An empty row stands for one that ON CONFLICT has skipped.
            if row.is_empty() && !change.table().columns.is_empty() {
                continue;
            }
            let skipped = self.writer(&change).run.unreturned;
            let unreturned = row.iter_mut().enumerate().filter(|it| skipped.contains(it.0));
            unreturned.for_each(|(_, value)| *value = UNREAD);
            change.event.new = change.event.new.is_some().then_some(row);
            match self.run.members.clone() {
                Some(members) => Box::pin(self.done_below(session, &members, change)).await?,
                None => self.done(session, change.event, change.joined).await?,
            }
        }
        Ok(())
    }

    /// Returns the writer of the table that a change belongs to.
    fn writer(&self, change: &Pending) -> &RowWriter {
        self.members.get(&change.member).unwrap_or(self)
    }

    /// Sends one operation, and runs its checks on other shards.
    pub async fn send(
        &self,
        session: &mut Session,
        shard: ShardId,
        op: WriteOp,
    ) -> Result<Written, PgError> {
        let written = self.request(session, shard, vec![(&self.run, op)]).await?;
        // A nested statement may look the new keys up.
        session.scope().run_remote_checks().await?;
        Ok(written)
    }

    /// Sends one request under a new mark, which follows those of the nested statements.
    pub(super) async fn request(
        &self,
        session: &mut Session,
        shard: ShardId,
        ops: Vec<(&WriteRun, WriteOp)>,
    ) -> Result<Written, PgError> {
        let has_cursor = session.names().has_cursor(|_| true);
        let transaction = session.ensure_transaction();
        self.command.add_mark(transaction.next_mark());
        // A cursor never returns a deleted row.
        let deletes =
            |op: &WriteOp| matches!(op, WriteOp::Delete { .. } | WriteOp::DeleteByKey { .. });
        if has_cursor && !ops.iter().any(|it| deletes(&it.1)) {
            transaction.commands_of_marks.insert(transaction.mark, self.command.number);
        }
        let mut written = Written::default();
        for outcome in session.scope().send_requests(shard, ops, Part::Only).await? {
            if !written.add(outcome) {
                return Err(self.command.retry());
            }
        }
        Ok(written)
    }

    /// Runs ON CONFLICT DO NOTHING with global unique keys. Returns an empty row for a conflict.
    async fn insert_unless_taken(
        &self,
        session: &mut Session,
        changes: &[Pending],
    ) -> Result<Vec<Row>, PgError> {
        let mut members = BTreeMap::new();
        for (place, change) in changes.iter().enumerate() {
            let (_, _, places, rows) = members.entry(change.member).or_insert_with(|| {
                let writer = self.writer(change);
                let arbiters = global_arbiters(&writer.run.table, &writer.on_conflict);
                (writer, arbiters, Vec::new(), Vec::new())
            });
            places.push(place);
            rows.push(change.event.new.clone().unwrap_or_default());
        }
        let all =
            members.values().map(|(writer, arbiters, _, rows)| Proposal { writer, rows, arbiters });
        let placed = self.insert_new(session, &Vec::from_iter(all)).await?;
        let mut results = vec![Row::new(); changes.len()];
        for (place, proposed) in members.values().flat_map(|it| &it.2).zip(placed) {
            if let Proposed::Inserted(row) = proposed {
                results[*place] = row;
            }
        }
        Ok(results)
    }

    /// Sends the changes, and returns the stored form of each row.
    async fn send_all(
        &self,
        session: &mut Session,
        changes: &[Pending],
    ) -> Result<Vec<Row>, PgError> {
        let (moved, others): (Vec<usize>, Vec<usize>) =
            (0..changes.len()).partition(|at| changes[*at].changes_shard_key());
        let mut results = vec![Row::new(); changes.len()];
        let routed = Vec::from_iter(others.into_iter().map(|at| (changes[at].shard(), at)));
        let operation = |places: &[usize]| {
            let writer = self.writer(&changes[places[0]]);
            (&writer.run, writer.operation(places.iter().map(|at| &changes[*at]).collect()))
        };
        self.send_into(session, (changes, routed), operation, &mut results).await?;
        if !moved.is_empty() {
            Box::pin(self.move_rows(session, changes, &moved, &mut results)).await?;
        }
        note_moves(session, changes);
        Ok(results)
    }

    /// Sends changes, each given by its shard and its place, and stores the returned rows at these
    /// places of `results`. `operation` converts consecutive changes of one table and one kind.
    async fn send_into<'r>(
        &self,
        session: &mut Session,
        (changes, routed): (&[Pending], Vec<(ShardId, usize)>),
        mut operation: impl FnMut(&[usize]) -> (&'r WriteRun, WriteOp) + Send,
        results: &mut [Row],
    ) -> Result<(), PgError> {
        let mut by_shard: BTreeMap<ShardId, Vec<usize>> = BTreeMap::new();
        routed
            .into_iter()
            .for_each(|(shard, place)| by_shard.entry(shard).or_default().push(place));
        if by_shard.is_empty() {
            return Ok(());
        }
        let group = |at: &usize| (changes[*at].member, changes[*at].event.kind);
        for (shard, places) in by_shard {
            let groups = places.chunk_by(|left, right| group(left) == group(right));
            let ops = Vec::from_iter(groups.map(&mut operation));
            let rows = self.request(session, shard, ops).await?.rows;
            if rows.len() != places.len() {
                return Err(PgError::new(
                    SqlState::TRIGGERED_DATA_CHANGE_VIOLATION,
                    "a row was already changed by an action of the current command",
                ));
            }
            places.into_iter().zip(rows).for_each(|(place, row)| results[place] = row);
        }
        // Only now, because a new key may be one that an earlier row has freed on a later shard.
        session.scope().run_remote_checks().await
    }

    /// Runs updates of the shard key as deletes and inserts.
    async fn move_rows(
        &self,
        session: &mut Session,
        changes: &[Pending],
        moved: &[usize],
        results: &mut [Row],
    ) -> Result<(), PgError> {
        let keeps_key = |at: &usize| keeps_primary_key(changes[*at].table(), &changes[*at].event);
        let removal =
            if moved.iter().all(keeps_key) { RemovalKind::Moved } else { RemovalKind::KeyChanged };
        let mut runs = BTreeMap::new();
        for change in moved.iter().map(|at| &changes[*at]) {
            // The new rows need all values.
            let (own, unreturned) = (&self.writer(change).run, SkippedColumns::NONE);
            runs.entry(change.member).or_insert_with(|| WriteRun {
                unreturned,
                removal,
                ..own.clone()
            });
        }
        let run_of = |places: &[usize]| &runs[&changes[places[0]].member];

        let sources = Vec::from_iter(moved.iter().map(|at| (changes[*at].shard(), *at)));
        let delete = |places: &[usize]| {
            let stored = places.iter().filter_map(|at| changes[*at].stored.as_ref());
            let rows = stored.map(|it| (it.key.clone(), it.version)).collect();
            (run_of(places), WriteOp::Delete { rows })
        };
        self.send_into(session, (changes, sources), delete, results).await?;

        let (mut targets, mut new_rows) = (Vec::new(), BTreeMap::new());
        let mut restorable: BTreeMap<usize, Vec<(Row, usize)>> = BTreeMap::new();
        for &place in moved {
            let (change, old) = (&changes[place], &results[place]);
            let mut new = change.event.new.clone().unwrap_or_default();
            for at in 0..new.len() {
                if is_unread(change.table(), &new, at) {
                    new[at] = old[at].clone();
                }
            }
            let new_place = place_of(change.table(), &new);
            targets.push((new_place.shard, place));
            new_rows.insert(place, new);
            if self.writer(change).note_move(session, old, new_place) {
                restorable.entry(change.member).or_default().push((old.clone(), place));
            }
        }
        let insert = |places: &[usize]| {
            let rows = places.iter().filter_map(|at| new_rows.remove(at)).collect();
            (run_of(places), WriteOp::Insert { rows, on_conflict: OnConflict::Fail })
        };
        self.send_into(session, (changes, targets), insert, results).await?;
        for (member, rows) in restorable {
            let rows = Vec::from_iter(rows.iter().map(|(old, place)| [old, &results[*place]]));
            session.scope().reserve_old_keys(&runs[&member].table, &rows).await?;
        }
        Ok(())
    }

    /// Records that a row changes its tenant. Returns true if its global keys must stay reserved.
    pub fn note_move(&self, session: &mut Session, old: &Row, new_place: Place) -> bool {
        let (table, published) = (&self.run.table, session.gateway.catalog());
        // Only this transaction sees storage that is not published.
        if published.tables.get(&table.oid).is_none_or(|it| it.descriptor.storage != table.storage)
        {
            return false;
        }
        let old_place = place_of(table, old);
        let (transaction, from, to) =
            (session.ensure_transaction(), old_place.shard, new_place.shard);
        // The primary key prevents a second restore.
        let is_saved = !table.primary_key.is_empty() && {
            let row = RekeyedRow {
                table: table.oid,
                storage: table.storage,
                from,
                to,
                values: old.clone(),
            };
            transaction.save_row(row, cortex_shard_api::row::encode(table, old).len())
        };
        transaction.note_move([old_place, new_place], table, is_saved);
        is_saved && from != to && table.global_indexes().next().is_some()
    }

    fn operation(&self, changes: Vec<&Pending>) -> WriteOp {
        let new = |it: &Pending| it.event.new.clone().unwrap_or_default();
        let stored = changes.iter().filter_map(|it| Some((it.stored.as_ref()?, *it)));
        match changes[0].event.kind {
            TriggerEvent::Insert => WriteOp::Insert {
                rows: changes.iter().map(|it| new(it)).collect(),
                on_conflict: self.on_conflict.clone(),
            },
            TriggerEvent::Update => WriteOp::Update {
                assigned: changes
                    .iter()
                    .flat_map(|it| changed_columns(&it.event))
                    .chain(changes[0].event.computed_columns())
                    .collect::<BTreeSet<_>>()
                    .into_iter()
                    .collect(),
                rows: stored
                    .map(|(stored, it)| RowUpdate {
                        key: stored.key.clone(),
                        seen: stored.version,
                        row: new(it),
                    })
                    .collect(),
            },
            TriggerEvent::Delete | TriggerEvent::Truncate => WriteOp::Delete {
                rows: stored.map(|(it, _)| (it.key.clone(), it.version)).collect(),
            },
        }
    }
}

pub(super) fn place_of(table: &TableDescriptor, row: &Row) -> Place {
    Place { shard: key::shard_of_row(table, row), tenant: Tenant::of(table, row) }
}

fn keeps_primary_key(table: &TableDescriptor, Event { old, new, .. }: &Event) -> bool {
    let is_kept = |(old, new): (&Row, &Row)| {
        table.primary_key.iter().all(|at| old[*at].is_identical(&new[*at]))
    };
    !table.primary_key.is_empty() && old.as_ref().zip(new.as_ref()).is_some_and(is_kept)
}

/// Records the deleted rows and the changed row keys for the session's cursors.
fn note_moves(session: &mut Session, changes: &[Pending]) {
    if !session.names().has_cursor(|_| true) {
        return;
    }
    for change @ Pending { event, stored, transfer, .. } in changes {
        let table = change.table();
        let Some(stored) = stored.as_ref().filter(|_| has_cursor_on(session, table.oid)) else {
            continue;
        };
        let fate = match event.new.as_ref().map(|new| key::row_key(table, new, None)) {
            None if transfer.is_some() => Fate::Unknown,
            None => Fate::Deleted,
            Some(Ok(to)) if to != stored.key => Fate::At(to),
            Some(Err(_)) if change.changes_shard_key() => Fate::Unknown,
            Some(_) => continue,
        };
        note_fate(session, stored.key.clone(), fate);
    }
}

//! ON CONFLICT for keys whose existing row can be on another shard than the proposed row.

use std::collections::BTreeMap;

use cortex_errors::{PgError, SqlState};
use cortex_functions::{row_checks, scalar};
use cortex_planner::query::{LockStrength, LockWait};
use cortex_shard_api::{
    ShardError, ShardId, TableDescriptor,
    client::{Arbiter, GetRequest, Key, LockedRow, OnConflict, Row, RowLock, StoredRow, WriteOp},
    cross_shard, key,
    row::apart::SkippedColumns,
};

use super::{RETRIES_MAX, concurrent_update, row_writer::RowWriter, undo_from};
use crate::{cross_shard::find_everywhere, read::lock_requests::request_locks, session::Session};

/// The outcome for a proposed row.
#[derive(Clone)]
pub(super) enum Proposed {
    /// The stored row, or an empty one if its shard has skipped it.
    Inserted(Row),
    Existing(ShardId, StoredRow),
}

/// Returns the global keys that DO NOTHING applies to.
pub(super) fn global_arbiters(table: &TableDescriptor, on_conflict: &OnConflict) -> Vec<Arbiter> {
    match on_conflict {
        OnConflict::DoNothing { arbiter: None } => {
            table.global_indexes().map(Arbiter::Index).collect()
        }
        OnConflict::DoNothing { arbiter: Some(arbiter) } => {
            Vec::from_iter(table.global_index(*arbiter).map(Arbiter::Index))
        }
        _ => Vec::new(),
    }
}

impl RowWriter {
    /// Inserts the rows that have a free key in all `arbiters`.
    pub(super) async fn insert_new(
        &self,
        session: &mut Session,
        rows: &[Row],
        arbiters: &[Arbiter],
    ) -> Result<Vec<Proposed>, PgError> {
        if rows.len() > 1
            && let Some(placed) = self.try_insert(session, rows, arbiters).await?
        {
            return Ok(placed);
        }
        // The rows conflict with each other, or with a concurrent transaction.
        let mut placed = Vec::with_capacity(rows.len());
        for row in rows.chunks(1) {
            let mut attempts = 0..RETRIES_MAX;
            placed.extend(loop {
                attempts.next().ok_or_else(concurrent_update)?;
                if let Some(placed) = self.try_insert(session, row, arbiters).await? {
                    break placed;
                }
            });
        }
        Ok(placed)
    }

    /// Inserts a row, or locks the row that has its key.
    pub(super) async fn insert_or_lock(
        &self,
        session: &mut Session,
        row: &Row,
        arbiter: Arbiter,
    ) -> Result<Proposed, PgError> {
        for _ in 0..RETRIES_MAX {
            let placed = self.insert_new(session, std::slice::from_ref(row), &[arbiter]).await?;
            let (shard, found) = match placed.into_iter().next() {
                Some(Proposed::Existing(shard, found)) => (shard, found),
                Some(inserted) => return Ok(inserted),
                None => break,
            };
            let (table, rows) =
                ((&self.run.table, SkippedColumns::NONE), vec![(found.key, found.version)]);
            let lock = (LockStrength::NoKeyUpdate, LockWait::Wait);
            match request_locks(session, shard, table, rows, lock).await?.pop() {
                Some(LockedRow::Same(locked)) => return Ok(Proposed::Existing(shard, locked)),
                Some(LockedRow::Written(_)) => return Err(ShardError::CardinalityViolation.into()),
                _ => {}
            }
        }
        Err(concurrent_update())
    }

    /// Returns `None` and changes nothing if a key is taken between the search and the insert.
    async fn try_insert(
        &self,
        session: &mut Session,
        rows: &[Row],
        arbiters: &[Arbiter],
    ) -> Result<Option<Vec<Proposed>>, PgError> {
        let mut placed = self.find_existing(session, rows, arbiters).await?;
        // An undo releases only the locks with a later mark.
        let start = session.ensure_transaction().next_mark();
        let new = rows.iter().enumerate().filter(|(at, _)| placed[*at].is_none());
        let mut by_shard = BTreeMap::<ShardId, Vec<usize>>::new();
        new.for_each(|(at, row)| {
            by_shard.entry(key::shard_of_row(&self.run.table, row)).or_default().push(at)
        });
        let mut sent = Vec::new();
        for (shard, positions) in by_shard {
            let rows = positions.iter().map(|at| rows[*at].clone()).collect();
            let op = WriteOp::Insert { rows, on_conflict: self.on_conflict.clone() };
            match self.send(session, shard, op).await {
                Ok(written) => {
                    sent.extend((written.affected > 0).then_some(shard));
                    let rows = positions.into_iter().zip(written.rows);
                    rows.for_each(|(at, row)| placed[at] = Some(Proposed::Inserted(row)));
                }
                Err(error) if self.is_violation_of(&error, arbiters) => {
                    undo_from(&session.gateway, session.transaction.as_mut(), start).await?;
                    let transaction = session.ensure_transaction();
                    sent.into_iter().chain([shard]).for_each(|it| transaction.wrote_nothing_on(it));
                    return Ok(None);
                }
                Err(error) => return Err(error),
            }
        }
        let placed: Option<Vec<_>> = placed.into_iter().collect();
        placed.map(Some).ok_or_else(|| PgError::internal("a shard has not answered for each row"))
    }

    fn is_violation_of(&self, error: &PgError, arbiters: &[Arbiter]) -> bool {
        let table = &self.run.table;
        let name_of = |arbiter: &Arbiter| match cross_shard::index_of(table, *arbiter) {
            Some(at) if !table.indexes[at].is_key_order() => Some(&table.indexes[at].name),
            _ => table.primary_key_name.as_ref(),
        };
        error.code == SqlState::UNIQUE_VIOLATION
            && arbiters.iter().any(|it| name_of(it) == error.constraint.as_ref())
    }

    async fn find_existing(
        &self,
        session: &mut Session,
        rows: &[Row],
        arbiters: &[Arbiter],
    ) -> Result<Vec<Option<Proposed>>, PgError> {
        let (table, eval) = (&self.run.table, &self.run.eval);
        let mut rows = rows.to_vec();
        // As in PostgreSQL, a proposed row is checked even if it is not inserted.
        for row in &mut rows {
            row_checks::generate(table, row, &Default::default())?;
            row_checks::check_row(table, row, eval)?;
        }
        let (prober, mut placed) = (session.scope().prober(), vec![None; rows.len()]);
        for arbiter in arbiters {
            let (mut positions, mut wanted) = (Vec::new(), Vec::new());
            for (at, row) in rows.iter().enumerate().filter(|(at, _)| placed[*at].is_none()) {
                if let Some(key) = key_of(table, *arbiter, row)? {
                    positions.push(at);
                    wanted.push((key::shard_of_row(table, row), key));
                }
            }
            let (through, how) = ((&*session.gateway, &prober), (RowLock::Share, true));
            let found = find_everywhere(through, (table, *arbiter), &wanted, how).await?;
            for (at, answers) in positions.into_iter().zip(found) {
                let mut rows = answers.into_iter().filter_map(|(shard, it)| Some((shard, it.row?)));
                if let Some((shard, row)) = rows.next() {
                    self.require_in_snapshot(session, shard, &row).await?;
                    placed[at] = Some(Proposed::Existing(shard, row));
                }
            }
        }
        Ok(placed)
    }

    /// Fails with 40001 if the transaction's snapshot lacks this version of a row.
    async fn require_in_snapshot(
        &self,
        session: &mut Session,
        shard: ShardId,
        row: &StoredRow,
    ) -> Result<(), PgError> {
        // The transaction's own rows have no version yet.
        if session.snapshot().is_none() || row.version.0 == 0 {
            return Ok(());
        }
        let (table, keys) = (self.run.table.clone(), vec![row.key.clone()]);
        let request = GetRequest { context: session.read_base(), table, keys };
        let seen = session.readers().get(shard)?.get(request).await?.pop().flatten();
        seen.filter(|seen| seen.version == row.version).map(drop).ok_or_else(concurrent_update)
    }
}

/// Returns a row's value of a unique key, or `None` if it conflicts with no row.
pub(crate) fn key_of(
    table: &TableDescriptor,
    arbiter: Arbiter,
    row: &Row,
) -> Result<Option<Key>, PgError> {
    let Some(index) = cross_shard::index_of(table, arbiter).map(|at| &table.indexes[at]) else {
        return Ok(cross_shard::unique_key(table, arbiter, (row, &[]))?);
    };
    // Index entries do not depend on the session.
    let eval = Default::default();
    if !index.predicate.as_ref().map_or(Ok(true), |it| scalar::holds(it, row, &[], &eval))? {
        return Ok(None);
    }
    let computed = index.expressions.iter().map(|it| scalar::evaluate(&it.expr, row, &[], &eval));
    Ok(cross_shard::unique_key(table, arbiter, (row, &computed.collect::<Result<Vec<_>, _>>()?))?)
}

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
use futures::FutureExt;

use super::{RETRIES_MAX, concurrent_update, row_writer::RowWriter, undo_from};
use crate::{
    cross_shard::{find_everywhere, prober::Prober},
    read::lock_requests::request_locks,
    session::{Session, shared::Gateway},
};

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

/// New rows of one stored table.
#[derive(Clone, Copy)]
pub(super) struct Proposal<'a> {
    pub writer: &'a RowWriter,
    pub rows: &'a [Row],
    pub arbiters: &'a [Arbiter],
}

impl RowWriter {
    /// Inserts the rows that have a free key in all their arbiters. The tables must differ.
    pub(super) async fn insert_new(
        &self,
        session: &mut Session,
        all: &[Proposal<'_>],
    ) -> Result<Vec<Proposed>, PgError> {
        if all.iter().map(|it| it.rows.len()).sum::<usize>() > 1
            && let Some(placed) = self.try_insert(session, all).boxed().await?
        {
            return Ok(placed);
        }
        // The rows conflict with each other, or with a concurrent transaction.
        let mut placed = Vec::new();
        for proposal in all {
            for rows in proposal.rows.chunks(1) {
                let (one, mut attempts) = ([Proposal { rows, ..*proposal }], 0..RETRIES_MAX);
                placed.extend(loop {
                    attempts.next().ok_or_else(concurrent_update)?;
                    if let Some(placed) = self.try_insert(session, &one).boxed().await? {
                        break placed;
                    }
                });
            }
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
            let (rows, arbiters) = (std::slice::from_ref(row), &[arbiter]);
            let placed =
                self.insert_new(session, &[Proposal { writer: self, rows, arbiters }]).await?;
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
        all: &[Proposal<'_>],
    ) -> Result<Option<Vec<Proposed>>, PgError> {
        let prober = session.scope().prober();
        let through = (&*session.gateway, &prober);
        let checks =
            Vec::from_iter(all.iter().map(|it| (it.rows.len(), it.find_existing(through))));
        let mut placed = Vec::new();
        // For each shard and proposal, the new rows with their positions in `placed`.
        let mut new = BTreeMap::<ShardId, BTreeMap<usize, (Vec<usize>, Vec<Row>)>>::new();
        for (number, existing) in prober.together(checks).await?.into_iter().enumerate() {
            let Proposal { writer, rows, .. } = all[number];
            for (row, existing) in rows.iter().zip(existing) {
                if let Some((shard, stored)) = &existing {
                    writer.require_in_snapshot(session, *shard, stored).await?;
                } else {
                    let of_shard =
                        new.entry(key::shard_of_row(&writer.run.table, row)).or_default();
                    let (positions, rows) = of_shard.entry(number).or_default();
                    positions.push(placed.len());
                    rows.push(row.clone());
                }
                placed.push(existing.map(|(shard, stored)| Proposed::Existing(shard, stored)));
            }
        }
        // An undo releases only the locks with a later mark.
        let start = session.ensure_transaction().begin_attempt();
        let sent = async {
            for (shard, of_shard) in new {
                let (mut positions, mut ops) = (Vec::new(), Vec::new());
                for (number, (own, rows)) in of_shard {
                    let RowWriter { run, on_conflict, .. } = all[number].writer;
                    ops.push((run, WriteOp::Insert { rows, on_conflict: on_conflict.clone() }));
                    positions.extend(own);
                }
                let rows = positions.into_iter().zip(self.request(session, shard, ops).await?.rows);
                rows.for_each(|(at, row)| placed[at] = Some(Proposed::Inserted(row)));
            }
            session.scope().run_remote_checks().await
        };
        match sent.await {
            Err(error) if all.iter().any(|it| it.is_violated_by(&error)) => {
                undo_from(&session.gateway, session.transaction.as_mut(), start).await?;
                return Ok(None);
            }
            sent => sent?,
        }
        let placed: Option<Vec<_>> = placed.into_iter().collect();
        placed.map(Some).ok_or_else(|| PgError::internal("a shard has not answered for each row"))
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

impl Proposal<'_> {
    fn is_violated_by(&self, error: &PgError) -> bool {
        let table = &self.writer.run.table;
        let name_of = |arbiter: &Arbiter| match cross_shard::index_of(table, *arbiter) {
            Some(at) if !table.indexes[at].is_key_order() => Some(&table.indexes[at].name),
            _ => table.primary_key_name.as_ref(),
        };
        error.code == SqlState::UNIQUE_VIOLATION
            && self.arbiters.iter().any(|it| name_of(it) == error.constraint.as_ref())
    }

    /// Returns for each row the stored row that has one of its keys.
    async fn find_existing(
        &self,
        through: (&Gateway, &Prober),
    ) -> Result<Vec<Option<(ShardId, StoredRow)>>, PgError> {
        let (table, eval) = (&self.writer.run.table, &self.writer.run.eval);
        let mut rows = self.rows.to_vec();
        // As in PostgreSQL, a proposed row is checked even if it is not inserted.
        for row in &mut rows {
            row_checks::generate(table, row, &Default::default())?;
            row_checks::check_row(table, row, eval)?;
        }
        let mut existing = vec![None; rows.len()];
        for arbiter in self.arbiters {
            let (mut positions, mut wanted) = (Vec::new(), Vec::new());
            for (at, row) in rows.iter().enumerate().filter(|(at, _)| existing[*at].is_none()) {
                if let Some(key) = key_of(table, *arbiter, row)? {
                    positions.push(at);
                    wanted.push((key::shard_of_row(table, row), key));
                }
            }
            let found =
                find_everywhere(through, (table, *arbiter), &wanted, (RowLock::Share, true))
                    .await?;
            for (at, answers) in positions.into_iter().zip(found) {
                existing[at] = answers.into_iter().find_map(|(shard, it)| Some((shard, it.row?)));
            }
        }
        Ok(existing)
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

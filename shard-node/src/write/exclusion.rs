//! EXCLUDE constraints (docs/adr/0061).
//!
//! A row's keys are first listed in `txn::pending_keys`, after a wait for any open transaction with
//! conflicting keys. They are then compared with the newest rows, at every isolation level. A
//! transaction's keys stay listed until its commit is visible, so one of the two steps sees them.

use std::sync::Arc;

use bytes::Bytes;
use cortex_functions::terms::exclusion::ExclusiveKeys;
use cortex_shard_api::{
    Datum, ShardError, TableDescriptor,
    client::WaitPolicy,
    descriptor::IndexDescriptor,
    key::{self, terms::end_of_term},
    row::apart::SkippedColumns,
};

use super::{deferred::Side, foreign_keys::STEP_ROWS, statement::Statement};
use crate::{
    storage::KeyRange,
    txn::{
        locks::{LockKey, LockMode, LockRequest},
        pending_keys::{Added, Owner},
        snapshot::ReadView,
    },
};

/// A row whose keys the end of the request checks.
pub(super) struct Unchecked {
    table: Arc<TableDescriptor>,
    index: usize,
    key: Bytes,
}

/// A table, and the index of one of its constraints.
type Constraint<'a> = (&'a TableDescriptor, &'a IndexDescriptor);

/// Returns the key that a statement locks while it has pending keys in an index. Without an owner,
/// returns the key that admits one transaction with too many keys.
fn token(index: &IndexDescriptor, owner: Option<Owner>) -> Bytes {
    let mut token = key::storage_prefix(index.storage).to_vec();
    if let Some((txn, mark)) = owner {
        token.extend(txn.0.to_be_bytes().into_iter().chain(mark.to_be_bytes()));
    }
    token.into()
}

fn violation(
    (table, index): Constraint<'_>,
    new: &ExclusiveKeys,
    old: &ExclusiveKeys,
) -> ShardError {
    let [new, old] = [new, old].map(|it| it.describe(table, index));
    ShardError::ExclusionViolation {
        schema: table.schema.clone(),
        table: table.name.clone(),
        constraint: index.name.clone(),
        detail: format!("Key {new} conflicts with existing key {old}."),
    }
}

impl Statement<'_> {
    /// Notes a written row for the constraints whose keys it may have changed.
    pub(super) fn note_exclusive(
        &self,
        table: &Arc<TableDescriptor>,
        key: &Bytes,
        is_affected: impl Fn(&IndexDescriptor) -> bool,
    ) {
        for (index, it) in table.indexes.iter().enumerate() {
            if it.is_exclusion() && is_affected(it) {
                self.unchecked.lock().push(Unchecked {
                    table: table.clone(),
                    index,
                    key: key.clone(),
                });
            }
        }
    }

    /// Ends a request: checks its rows, except for deferred constraints.
    pub(super) async fn check_exclusive(&self) -> Result<(), ShardError> {
        let unchecked = std::mem::take(&mut *self.unchecked.lock());
        for (n, Unchecked { table, index, key }) in unchecked.iter().enumerate() {
            let index = &table.indexes[*index];
            if self.is_deferred(index.oid) {
                let mark = self.context.mark;
                self.txn.state.lock().put_off.add(index.oid, Side::Alike, table.oid, mark);
            } else {
                Box::pin(self.refuse_conflict((table, index), key, n, &unchecked[n..])).await?;
            }
        }
        Ok(())
    }

    /// Checks the rows that the transaction wrote, or all rows if it has locked the table.
    pub(super) async fn refuse_all_conflicts(
        &self,
        constraint: Constraint<'_>,
        is_whole: bool,
    ) -> Result<(), ShardError> {
        let view = self.view().skipping(SkippedColumns::ALL);
        let all = KeyRange::prefix(&key::storage_prefix(constraint.0.storage));
        if is_whole {
            for (n, row) in view.stored_rows(all, false).enumerate() {
                self.refuse_conflict(constraint, &self.storage(row)?.key, n, &[]).await?;
            }
        } else {
            for (n, row) in view.own_rows(all).enumerate() {
                self.refuse_conflict(constraint, &self.storage(row)?.0, n, &[]).await?;
            }
        }
        Ok(())
    }

    /// Fails with 23P01 if the row conflicts with another. `n` counts the rows of the check.
    /// The message names a row of `later` as the new one.
    async fn refuse_conflict(
        &self,
        constraint: Constraint<'_>,
        row: &Bytes,
        n: usize,
        later: &[Unchecked],
    ) -> Result<(), ShardError> {
        if n % STEP_ROWS == STEP_ROWS - 1 {
            tokio::task::yield_now().await;
        }
        let Some(keys) = self.keys_at(constraint, &self.view_for(constraint), row)? else {
            return Ok(());
        };
        match self.find_excluding(constraint, &keys, row).await? {
            Some((key, other)) if later.iter().any(|it| it.key == key) => {
                Err(violation(constraint, &other, &keys))
            }
            Some((_, other)) => Err(violation(constraint, &keys, &other)),
            None => Ok(()),
        }
    }

    /// Returns the row that keeps ON CONFLICT DO NOTHING from inserting a new one.
    pub(super) async fn excluding_row(
        &self,
        (table, index): Constraint<'_>,
        row: &[Datum],
    ) -> Result<Option<Bytes>, ShardError> {
        let Some(keys) = ExclusiveKeys::of_row(table, index, row, &self.eval)? else {
            return Ok(None);
        };
        let found = self.find_excluding((table, index), &keys, &Bytes::new()).await?;
        if found.is_some() {
            self.shard.core.locks.pending.withdraw(index.storage, self.txn.id, &keys);
        }
        Ok(found.map(|it| it.0))
    }

    fn view_for(&self, (_, index): Constraint<'_>) -> ReadView {
        self.view().skipping(SkippedColumns::ALL.except(index.input_columns()))
    }

    /// Returns the keys of a row, unless it is gone, has expired or cannot conflict.
    fn keys_at(
        &self,
        (table, index): Constraint<'_>,
        view: &ReadView,
        row: &Bytes,
    ) -> Result<Option<ExclusiveKeys>, ShardError> {
        // A move may have left or brought rows that belong to another shard.
        let is_owned = key::is_owned(table, row, self.shard.core.id);
        let Some(stored) = self.read(view, table, row)?.filter(|_| is_owned) else {
            return Ok(None);
        };
        Ok(ExclusiveKeys::of_row(table, index, &self.decode(table, &stored)?, &self.eval)?)
    }

    /// Lists the keys as pending, and returns a row other than `own` that conflicts with them.
    async fn find_excluding(
        &self,
        constraint: Constraint<'_>,
        keys: &ExclusiveKeys,
        own: &Bytes,
    ) -> Result<Option<(Bytes, ExclusiveKeys)>, ShardError> {
        let (table, index) = constraint;
        if !self.txn.state.lock().exclusive.contains(&table.oid) {
            self.announce(index, keys).await?;
        }
        while let Some(row) = self.first_conflict(constraint, keys, own)? {
            // Another transaction may be deleting or changing the row.
            self.await_release(row.clone()).await?;
            if let Some(other) = self.keys_at(constraint, &self.view_for(constraint), &row)?
                && keys.conflicts_with(&other, index, &self.eval)?
            {
                return Ok(Some((row, other)));
            }
        }
        Ok(None)
    }

    fn first_conflict(
        &self,
        constraint: Constraint<'_>,
        keys: &ExclusiveKeys,
        own: &Bytes,
    ) -> Result<Option<Bytes>, ShardError> {
        let ((table, index), view) = (constraint, self.view_for(constraint));
        for term in keys.search(index) {
            for entry in view.index_entries(KeyRange::prefix(&term.start), false) {
                let entry = self.storage(entry)?.key;
                let tail = &entry[end_of_term(&entry)?..];
                let row = Bytes::from([&key::storage_prefix(table.storage), tail].concat());
                if row != *own
                    && let Some(other) = self.keys_at(constraint, &view, &row)?
                    && keys.conflicts_with(&other, index, &self.eval)?
                {
                    return Ok(Some(row));
                }
            }
        }
        Ok(None)
    }

    async fn announce(
        &self,
        index: &IndexDescriptor,
        keys: &ExclusiveKeys,
    ) -> Result<(), ShardError> {
        let (locks, owner) = (&self.shard.core.locks, (self.txn.id, self.context.mark));
        let take = |owner| {
            let request =
                LockRequest::new(self.txn.id, LockMode::Update, WaitPolicy::Wait, self.context);
            locks.acquire(LockKey::Row(token(index, owner)), request)
        };
        take(Some(owner)).await?;
        loop {
            let conflicts = |other: &ExclusiveKeys| keys.conflicts_with(other, index, &self.eval);
            match locks.pending.add(index.storage, owner, keys, conflicts)? {
                Added::Done => return Ok(()),
                Added::Blocked(other) => self.await_release(token(index, Some(other))).await?,
                Added::Full => {
                    // Two such transactions would each wait for the other.
                    take(None).await?;
                    locks.pending.take_all(index.storage, owner);
                }
            }
        }
    }

    async fn await_release(&self, key: Bytes) -> Result<(), ShardError> {
        let request =
            LockRequest::new(self.txn.id, LockMode::Share, WaitPolicy::Wait, self.context);
        self.shard.core.locks.await_free(LockKey::Row(key), request).await.map(drop)
    }
}

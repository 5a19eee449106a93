//! DEFERRABLE UNIQUE constraints: duplicates may exist until the end of the statement, or until
//! COMMIT.
//!
//! Their indexes have one entry per row, like non-unique indexes. Values are locked as in a unique
//! index. So if two transactions write the same value, the second waits for the first and then sees
//! its row. Duplicates are checked at the end of each request, or, for deferred constraints, when
//! `deferred` checks them. Global indexes have the same entries, locks and checks.

use std::sync::Arc;

use bytes::Bytes;
use cortex_shard_api::{ShardError, TableDescriptor, cross_shard::locked_key, key};

use super::{
    constraints::{IndexEntry, index_violation},
    deferred::Side,
    foreign_keys::STEP_ROWS,
    statement::{Claim, Statement},
};
use crate::storage::KeyRange;

impl Statement<'_> {
    /// Notes a new entry, if its constraint is checked later than now.
    pub(super) fn claim(&self, table: &Arc<TableDescriptor>, entry: &IndexEntry) {
        let Some(columns) = entry.claim.as_ref().filter(|_| !entry.is_unique()) else { return };
        let (table, columns) = (table.clone(), columns.slice_ref(locked_key(columns)));
        self.claims.lock().push(Claim { table, index: entry.index, columns });
    }

    /// Ends a request: checks its rows for duplicates, except for deferred constraints.
    pub(super) async fn check_distinct(&self) -> Result<(), ShardError> {
        let claims = std::mem::take(&mut *self.claims.lock());
        let mark = self.context.mark;
        for (n, Claim { table, index, columns }) in claims.into_iter().enumerate() {
            if n % STEP_ROWS == STEP_ROWS - 1 {
                tokio::task::yield_now().await;
            }
            let Some(constraint) = table.indexes.get(index).map(|index| index.oid) else {
                continue;
            };
            if self.is_deferred(constraint) {
                self.txn.state.lock().put_off.add(constraint, Side::Alike, table.oid, mark);
            } else {
                self.refuse_alike(&table, index, &columns)?;
            }
        }
        // Earlier requests of the statement left it to the last one.
        for table in [self.table].into_iter().chain(self.related) {
            for (position, index) in table.indexes.iter().enumerate() {
                let waits = (index.is_deferrable() || index.is_exclusion())
                    && !self.is_deferred(index.oid)
                    && self.txn.state.lock().put_off.is_waiting(index.oid, Side::Alike);
                if waits {
                    self.refuse_all_alike(table, position).await?;
                    self.txn.state.lock().put_off.checked(index.oid, mark, None);
                }
            }
        }
        Ok(())
    }

    /// Fails with 23505 if a row that the transaction wrote has the same values as another row.
    pub(super) async fn refuse_all_alike(
        &self,
        table: &TableDescriptor,
        position: usize,
    ) -> Result<(), ShardError> {
        let Some(index) = table.indexes.get(position) else { return Ok(()) };
        if index.is_exclusion() {
            return Box::pin(self.refuse_all_conflicts((table, index), false)).await;
        }
        let written =
            self.view().own_entries(KeyRange::prefix(&key::storage_prefix(index.storage)));
        let mut last = None;
        for (n, written) in written.enumerate() {
            if n % STEP_ROWS == STEP_ROWS - 1 {
                tokio::task::yield_now().await;
            }
            let (key, Some(_)) = self.storage(written)? else { continue };
            let columns = key::columns_of_entry(table, index, &key)?;
            if let Some(columns) = columns.filter(|columns| last.as_ref() != Some(columns)) {
                self.refuse_alike(table, position, &columns)?;
                last = Some(columns);
            }
        }
        Ok(())
    }

    /// Fails with 23505 if more than one row has these values.
    fn refuse_alike(
        &self,
        table: &TableDescriptor,
        position: usize,
        columns: &Bytes,
    ) -> Result<(), ShardError> {
        let Some(index) = table.indexes.get(position) else { return Ok(()) };
        if table.is_global(index) {
            return self.claim_global_key(table, position, columns);
        }
        let view = self.view();
        let mut entries = view.index_entries(KeyRange::prefix(columns), false);
        let (Some(first), Some(second)) = (entries.next(), entries.next()) else { return Ok(()) };
        let mut is_taken = false;
        for entry in [first, second].into_iter().chain(entries) {
            let entry = self.storage(entry)?;
            let row_key = key::row_key_of_entry(table, index, &entry.key, &entry.value)?;
            // Not there any more if it has expired.
            let Some(row) = self.read(&view, table, &row_key)? else { continue };
            if is_taken {
                let row = self.decode(table, &row)?;
                return Err(index_violation(table, index, &row, &self.eval));
            }
            is_taken = true;
        }
        Ok(())
    }
}

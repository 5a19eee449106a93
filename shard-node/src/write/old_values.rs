//! Reads the large values of a row that is changed, as far as the statement needs them.
//!
//! All others stay `UNREAD` in the decoded row, and an update neither reads nor writes them.

use cortex_shard_api::{
    Datum, ShardError, TableDescriptor,
    client::{Row, StoredRow},
    descriptor::{IndexDescriptor, IndexState},
    row::{
        self,
        apart::{self, SkippedColumns},
    },
};

use super::{statement::Statement, update::PlannedUpdate};
use crate::txn::snapshot::ReadView;

/// Returns the columns that identify a row, or that take part in foreign keys.
pub(crate) fn key_columns(table: &TableDescriptor) -> impl Iterator<Item = usize> {
    let unique = table.indexes.iter().filter(|index| index.unique);
    let referencing = table.foreign_keys.iter().flat_map(|key| &key.columns);
    let plain = table.locating_columns().chain(table.ttl.iter().chain(referencing).copied());
    plain.chain(unique.flat_map(|index| &index.columns).filter_map(|it| it.column))
}

impl PlannedUpdate {
    pub(super) fn changes(&self, position: usize) -> bool {
        let values = self.old_row.get(position).zip(self.new_row.get(position));
        values.is_none_or(|(old, new)| !old.is_identical(new))
    }

    /// False if the row keeps its entries in this index, provided that it keeps its key.
    pub(super) fn affects(&self, index: &IndexDescriptor) -> bool {
        index.state == IndexState::DeleteOnly || index.input_columns().any(|at| self.changes(at))
    }
}

impl Statement<'_> {
    /// Like `view`, but rows lack their large values.
    pub(super) fn view_of_rows(&self) -> ReadView {
        self.view().skipping(SkippedColumns::ALL)
    }

    /// Like `view`, but rows have only the large values of their `key_columns`.
    pub(super) fn view_of_keys(&self, table: &TableDescriptor) -> ReadView {
        self.view().skipping(SkippedColumns::ALL.except(key_columns(table)))
    }

    /// Reads large values into the decoded forms of a row. Without a view, the row must be locked.
    pub(super) fn read_values(
        &self,
        (view, table, stored): (Option<&ReadView>, &TableDescriptor, &StoredRow),
        rows: &mut [&mut Row],
        skipped: impl FnOnce() -> SkippedColumns,
    ) -> Result<(), ShardError> {
        if !apart::has_references(&stored.value) {
            return Ok(());
        }
        let (view, skipped) = (view.cloned().unwrap_or_else(|| self.view()), skipped());
        for reference in apart::references(&stored.value) {
            let at = usize::from(reference.column);
            if skipped.contains(at) || !rows.iter().any(|row| apart::is_unread(table, row, at)) {
                continue;
            }
            let bytes = self.storage(view.large_value(stored, reference))?;
            for row in rows.iter_mut().filter(|row| apart::is_unread(table, row, at)) {
                row[at] = row::read_value(&bytes, table.columns[at].ty.ty)?;
            }
        }
        Ok(())
    }

    /// Reads the values that constraints, indexes and RETURNING need for an update.
    pub(super) fn read_for_update(
        &self,
        table: &TableDescriptor,
        update: &mut PlannedUpdate,
    ) -> Result<(), ShardError> {
        if !apart::has_references(&update.old.value) {
            return Ok(());
        }
        let affected = table.indexes.iter().filter(|index| update.affects(index));
        let skipped = match table.primary_key.iter().any(|at| update.changes(*at)) {
            // The values move with their row.
            true => SkippedColumns::NONE,
            false => self
                .unreturned
                .except(key_columns(table))
                .except(affected.flat_map(IndexDescriptor::input_columns))
                .except_inputs(table.checks.iter().map(|it| &it.expr))
                .except_inputs(table.bound_exprs()),
        };
        let PlannedUpdate { old, old_row, new_row, .. } = update;
        self.read_values((None, table, old), &mut [old_row, new_row], || skipped)
    }

    /// Returns a row for the answer, with NULL in the columns that the gateway does not read.
    pub(super) fn returned(&self, row: &[Datum]) -> Row {
        let value = |(at, value): (usize, &Datum)| {
            if self.unreturned.contains(at) { Datum::Null } else { value.clone() }
        };
        row.iter().enumerate().map(value).collect()
    }
}

//! The checks that a write adds above READ COMMITTED: it may only build on rows as its
//! transaction's snapshot shows them. The rows are locked before each check, so the first
//! transaction to change a row wins.

use bytes::Bytes;
use cortex_shard_api::{
    ShardError, TableDescriptor,
    client::{RequestContext, RowLock, StoredRow},
    row::apart::{self, SkippedColumns},
};

use super::{constraints::IndexEntry, statement::Statement, update::changes_key};
use crate::{
    core::Core,
    shard::Shard,
    txn::{history::check_current, snapshot::ReadView},
};

/// Returns the 40001 error for a row that changed after the snapshot. `newest` is its state now.
pub(super) fn concurrent_change(newest: Option<&StoredRow>) -> ShardError {
    match newest {
        Some(_) => concurrent_update(),
        None => ShardError::Conflict { reason: "concurrent delete".to_owned() },
    }
}

pub(super) fn concurrent_update() -> ShardError {
    ShardError::Conflict { reason: "concurrent update".to_owned() }
}

impl Statement<'_> {
    /// Returns the transaction's snapshot with its writes, or `None` under READ COMMITTED.
    pub(super) fn base(&self) -> Option<&ReadView> {
        self.txn.base.get().map(|base| &base.view)
    }

    /// Fails unless the snapshot shows the newest version of an existing row.
    pub(super) fn require_seen(&self, newest: &StoredRow) -> Result<(), ShardError> {
        let Some(base) = self.base() else { return Ok(()) };
        match self.storage(base.clone().skipping(SkippedColumns::ALL).stored_row(&newest.key))? {
            Some(seen) if seen.version == newest.version => Ok(()),
            Some(_) | None => Err(concurrent_update()),
        }
    }

    /// Fails if the snapshot shows another row under a free key that this statement takes. Reads
    /// merge the snapshot with the transaction's writes by key, so the two rows would be confused.
    pub(super) fn require_free_in_snapshot(
        &self,
        row_key: Option<&Bytes>,
        entries: &[IndexEntry],
    ) -> Result<(), ShardError> {
        // The key is locked and written, so this read needs no validation.
        let Some(base) = self.base().map(ReadView::untracked) else { return Ok(()) };
        if let Some(key) = row_key
            && self.storage(base.stored_row(key))?.is_some()
        {
            return Err(concurrent_change(None));
        }
        for entry in entries.iter().filter(|entry| entry.is_unique()) {
            if self.storage(base.index_entry(&entry.key))?.is_some() {
                return Err(concurrent_update());
            }
        }
        Ok(())
    }

    /// Like `require_seen`, for the row with this key if there is one.
    pub(super) fn require_key_seen(
        &self,
        view: &ReadView,
        table: &TableDescriptor,
        key: &Bytes,
    ) -> Result<(), ShardError> {
        if self.base().is_none() {
            return Ok(());
        }
        self.read(view, table, key)?.map_or(Ok(()), |newest| self.require_seen(&newest))
    }
}

/// Decides a row lock on a row that has changed since the snapshot. As in PostgreSQL, FOR KEY SHARE
/// passes a change that keeps the row's keys. Returns the row in the snapshot.
pub(crate) fn lock_changed_row(
    core: &Core,
    base: &ReadView,
    (table, lock): (&TableDescriptor, RowLock),
    key: &Bytes,
    newest: Option<StoredRow>,
) -> Result<StoredRow, ShardError> {
    if let (RowLock::KeyShare, Some(newest)) = (lock, &newest)
        && let Some(seen) = base.stored_row(key).map_err(|error| core.storage_error(error))?
        && !changes_key(
            table,
            &apart::decode(table, &seen.value, SkippedColumns::NONE)?,
            &apart::decode(table, &newest.value, SkippedColumns::NONE)?,
        )
    {
        return Ok(seen);
    }
    // PostgreSQL reports a deleted row in this way too.
    Err(concurrent_update())
}

/// Reports a violated constraint as 40001 if a SERIALIZABLE transaction's reads are outdated. It
/// may have checked the constraint itself, and a retry would then take another path.
pub(super) fn explain_violation(
    shard: &Shard,
    context: &RequestContext,
    error: ShardError,
) -> ShardError {
    let is_violation = matches!(
        error,
        ShardError::UniqueViolation { .. }
            | ShardError::ExclusionViolation { .. }
            | ShardError::ForeignKeyViolation { .. }
    );
    let id = context.txn.filter(|_| is_violation && context.base.is_some_and(|it| it.validates));
    let txn = id.and_then(|id| shard.transaction(id).ok());
    let reads = txn.as_ref().and_then(|txn| txn.base.get()?.view.reads());
    reads.and_then(|reads| check_current(&shard.core, reads).err()).unwrap_or(error)
}

//! Deletes expired rows that are still stored. They are invisible, but still have keys and index
//! entries.
//!
//! Such a row is deleted when it conflicts with a write, or when the sweeper finds it
//! (`expiry::sweeper`). Like every deletion, this runs in a transaction under the row's lock and
//! removes the index entries too. Foreign keys never reference rows with a TTL, so none are
//! checked.

use std::{sync::Arc, time::Duration};

use bytes::Bytes;
use cortex_shard_api::{
    ShardError, TableDescriptor,
    client::{RequestContext, StoredRow},
    key,
    row::apart::{SkippedColumns, whole_len},
};

use super::{
    build::rest,
    constraints::{IndexEntry, entries},
    statement::{Statement, Undo},
};
use crate::{
    expiry::due::{self, DueRow, earlier},
    moves::hold::WrittenRows,
    shard::Shard,
    txn::locks::LockMode,
};

/// Expired rows deleted at a time while an index is built.
const PART_ROWS: usize = 1024;

/// Bytes of rows that the sweeper holds in memory to delete them.
const SWEEP_BYTES: usize = 4 << 20;

/// How long the sweeper waits for a table that a schema change has locked, before it moves on.
const TABLE_WAIT: Duration = Duration::from_millis(100);

impl Statement<'_> {
    /// Deletes the expired rows that conflict with new rows: by row key (unless that is known to be
    /// free), or by a unique index key. The transaction has locked all these keys, so no other
    /// transaction can take them.
    pub(super) async fn clear_expired(
        &self,
        table: &Arc<TableDescriptor>,
        wanted: Vec<(Option<&Bytes>, &[IndexEntry])>,
    ) -> Result<(), ShardError> {
        let view = self.view();
        let mut taken = Vec::new();
        for (row_key, entries) in wanted {
            taken.extend(row_key.cloned());
            for entry in entries.iter().filter(|entry| entry.is_unique()) {
                let Some(index) = table.indexes.get(entry.index) else { continue };
                if let Some(value) = self.storage(view.index_entry(&entry.key))? {
                    taken.push(key::row_key_of_entry(table, index, &entry.key, &value)?);
                }
            }
        }
        let mut keys = Vec::new();
        for key in taken {
            if self.expired_row(table, &key)?.is_some() {
                keys.push(key);
            }
        }
        if keys.is_empty() {
            return Ok(());
        }
        // One that was found by a unique index is not locked yet.
        keys.sort_unstable();
        keys.dedup();
        self.lock_keys(table.oid, keys.clone(), LockMode::Update).await?;
        self.delete_expired(table, &keys).await.map(drop)
    }

    /// Returns the row stored under a key, if it has expired.
    fn expired_row(
        &self,
        table: &TableDescriptor,
        key: &Bytes,
    ) -> Result<Option<StoredRow>, ShardError> {
        let view = self.view_of_rows();
        match self.storage(view.stored_row(key))? {
            Some(row) if self.storage(view.has_expired(table, &row))? => Ok(Some(row)),
            Some(_) | None => Ok(None),
        }
    }

    /// Deletes those of the rows under these keys, which are locked, that have expired; returns how many these are.
    async fn delete_expired(
        &self,
        table: &Arc<TableDescriptor>,
        keys: &[Bytes],
    ) -> Result<u64, ShardError> {
        let mut expired = Vec::new();
        for key in keys {
            expired.extend(self.expired_row(table, key)?);
        }
        let n_rows = expired.len() as u64;
        self.delete_stored(table, expired, false, &mut Vec::new()).await?;
        Ok(n_rows)
    }

    /// Deletes expired rows before an index is built from all stored rows. Their entries would make
    /// other rows look like duplicates. The transaction has locked the whole table.
    pub(super) async fn delete_expired_before_build(
        &self,
        table: &Arc<TableDescriptor>,
        position: usize,
    ) -> Result<(), ShardError> {
        let new = table.indexes.get(position).map(|index| index.storage);
        let Some(by_expiry) = table.expiry_index().filter(|index| Some(index.storage) != new)
        else {
            return Ok(());
        };
        // None of the rows has an entry in the new index.
        let mut before = TableDescriptor::clone(table);
        before.indexes.remove(position);
        let before = Arc::new(before);
        let (shard, at_micros) = (self.shard.core.id, self.context.statement_micros);
        let mut from = None;
        loop {
            let part = (from, PART_ROWS);
            let due = due::find(&self.view(), &before, by_expiry, shard, at_micros, part)?;
            let keys: Vec<Bytes> = due.rows.into_iter().map(|row| row.key).collect();
            self.delete_expired(&before, &keys).await?;
            rest(self).await?;
            from = due.next;
            if from.is_none() {
                return Ok(());
            }
        }
    }

    /// Locks an expired row and its unique index keys, if that needs no wait.
    fn try_lock_expired(
        &self,
        table: &TableDescriptor,
        key: &Bytes,
    ) -> Result<Attempt, ShardError> {
        let core = &self.shard.core;
        let is_free = |keys: &[Bytes]| -> Result<bool, ShardError> {
            let (txn, mark) = (self.txn.id, self.context.mark);
            Ok(core.locks.acquire_free(txn, mark, LockMode::Update, keys)?.is_empty())
        };
        let keys = std::slice::from_ref(key);
        if !is_free(keys)?
            || !core.moves.holds.enter(self.txn.id, table.oid, WrittenRows::Keys(keys))
        {
            return Ok(Attempt::Taken);
        }
        // The previous lock holder may have extended the row's expiry time.
        let Some(row) = self.expired_row(table, key)? else { return Ok(Attempt::Gone) };
        let mut values = self.decode(table, &row)?;
        self.read_values((None, table, &row), &mut [&mut values], || {
            SkippedColumns::ALL.except(table.stored_indexes().flat_map(|it| it.1.input_columns()))
        })?;
        let entries = entries(table, &values, key, false, &self.eval)?;
        let claims: Vec<Bytes> = entries.into_iter().filter_map(|entry| entry.claim).collect();
        Ok(if is_free(&claims)? { Attempt::Locked(row) } else { Attempt::Taken })
    }
}

/// The result of trying to lock an expired row.
enum Attempt {
    Locked(StoredRow),
    /// Another transaction has locked the row or one of its keys.
    Taken,
    /// The row was deleted, or its expiry time was extended.
    Gone,
}

/// The result of sweeping the rows that the sweeper found.
pub(crate) struct Swept {
    /// The number of rows examined, counted from the first.
    pub n_seen: usize,
    /// The number of examined rows that were deleted.
    pub n_rows: u64,
    /// The earliest expiry time among the rows that other transactions had locked.
    pub left_micros: Option<i64>,
}

/// Deletes rows that have expired at a given time, in a separate transaction. It never waits for a
/// row: the holder may need a key that the sweeper holds by then, or may extend the row's expiry
/// time.
pub(crate) async fn sweep(
    shard: &Shard,
    table: &Arc<TableDescriptor>,
    due: &[DueRow],
    at_micros: i64,
) -> Result<Swept, ShardError> {
    let txn = shard.own_transaction()?;
    let context = RequestContext {
        now_micros: at_micros,
        statement_micros: at_micros,
        lock_timeout: Some(TABLE_WAIT),
        ..RequestContext::default()
    };
    let mut undo = Undo::new(shard, &txn, context.mark, true);
    let statement = Statement::new(shard, &txn, &context, table, &[], &[]);
    shard.hold_for_writing(&txn, table, &context).await?;
    shard.note_copied(&txn, table)?;
    let mut swept = Swept { n_seen: 0, n_rows: 0, left_micros: None };
    let (mut locked, mut n_bytes) = (Vec::new(), 0);
    for DueRow { key, expired_micros } in due {
        swept.n_seen += 1;
        match statement.try_lock_expired(table, key)? {
            Attempt::Locked(row) => {
                n_bytes += whole_len(&row.value);
                locked.push(row);
            }
            Attempt::Taken => {
                swept.left_micros = earlier(swept.left_micros, Some(*expired_micros));
            }
            Attempt::Gone => {}
        }
        if n_bytes >= SWEEP_BYTES {
            break;
        }
    }
    if locked.is_empty() {
        return Ok(swept);
    }
    swept.n_rows = locked.len() as u64;
    statement.delete_stored(table, locked, false, &mut Vec::new()).await?;
    undo.is_armed = false;
    shard.commit_txn(txn.clone(), &context).await?;
    Ok(swept)
}

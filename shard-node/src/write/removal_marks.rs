//! Removal marks, which tell the copies of a reference table that a referenced row may be gone
//! (docs/adr/0046).
//!
//! ```text
//!  Keyspace::Index:  [table storage][marker of large values][0xffff][transaction u64 BE] → empty
//! ```
//!
//! A mark is committed on the primary copy before its transaction looks for referencing rows. That
//! transaction locks the mark and deletes it, so each copy loses the mark together with the row.

use bytes::Bytes;
use cortex_shard_api::{
    ShardError, TableDescriptor,
    client::{RequestContext, WaitPolicy},
    key::storage_prefix,
};

use super::statement::Undo;
use crate::{
    large_values::value_key,
    shard::Shard,
    storage::{KeyRange, Keyspace, StorageError, stored_size},
    txn::{
        Txn,
        locks::{LockKey, LockMode, LockRequest},
        snapshot::ReadView,
    },
};

/// No table has this column, so no large value has the key of a mark.
const COLUMN: u16 = u16::MAX;

fn prefix(table: &TableDescriptor) -> Bytes {
    value_key(&storage_prefix(table.storage), COLUMN)
}

/// True if a transaction may be removing referenced keys from the table.
pub(super) fn is_marked(view: &ReadView, table: &TableDescriptor) -> Result<bool, StorageError> {
    let first = view.index_entries(KeyRange::prefix(&prefix(table)), false).next();
    Ok(first.transpose()?.is_some())
}

/// Answers `Probe::MarkRemoval`.
pub(super) async fn mark(
    shard: &Shard,
    txn: &Txn,
    context: &RequestContext,
    table: &TableDescriptor,
) -> Result<(), ShardError> {
    let key = Bytes::from([&prefix(table)[..], &txn.id.0.to_be_bytes()].concat());
    let failed = |error| shard.core.storage_error(error);
    if shard.live_view(txn, context).own_entry(&key).map_err(failed)?.is_some() {
        return Ok(());
    }
    clear_abandoned(shard, table).await?;
    shard.hold_for_writing(txn, table, context).await?;
    shard.note_copied(txn, table)?;
    let mode = LockMode::Update;
    let wait = WaitPolicy::Wait;
    let request = LockRequest::new(txn.id, mode, wait, context);
    shard.core.locks.acquire(LockKey::Row(key.clone()), request).await?;
    // A rollback to a savepoint has left the transaction's earlier mark.
    if shard.live_view(txn, context).index_entry(&key).map_err(failed)?.is_none() {
        let own = shard.own_transaction()?;
        shard.note_copied(&own, table)?;
        own.writes.write().put(Keyspace::Index, &key, Some(&Bytes::new()), 0, None);
        shard.commit_txn(own, &RequestContext::default()).await?;
    }
    txn.writes.write().put(Keyspace::Index, &key, None, context.mark, Some(size_of_mark(&key)));
    Ok(())
}

/// Deletes the marks of transactions that did not commit. They only slow down other writers.
pub(super) async fn clear_abandoned(
    shard: &Shard,
    table: &TableDescriptor,
) -> Result<(), ShardError> {
    let failed = |error| shard.core.storage_error(error);
    let newest = || ReadView::of_state(shard.core.published.load_full());
    let marks = newest().index_entries(KeyRange::prefix(&prefix(table)), false);
    let keys: Vec<Bytes> = marks.map(|it| Ok(it?.key)).collect::<Result<_, _>>().map_err(failed)?;
    if keys.is_empty() {
        return Ok(());
    }
    let own = shard.own_transaction()?;
    let mut undo = Undo::new(shard, &own, 0, true);
    shard.note_copied(&own, table)?;
    let in_use = shard.core.locks.acquire_free(own.id, 0, LockMode::Update, &keys)?;
    for (position, key) in keys.iter().enumerate() {
        if !in_use.contains(&position) && newest().index_entry(key).map_err(failed)?.is_some() {
            own.writes.write().put(Keyspace::Index, key, None, 0, Some(size_of_mark(key)));
        }
    }
    undo.is_armed = false;
    drop(undo);
    shard.commit_txn(own, &RequestContext::default()).await.map(drop)
}

fn size_of_mark(key: &[u8]) -> u64 {
    stored_size(Keyspace::Index, key, &[])
}

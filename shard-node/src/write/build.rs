//! Bulk DDL work inside a transaction that has locked its table: building an index and rewriting a
//! table.
//!
//! The writes belong to the transaction like any others and use fresh storage IDs, so a crash or
//! rollback leaves nothing. They spill like any large write set.

use std::sync::Arc;

use bytes::Bytes;
use cortex_functions::{
    row_checks::{check_row, describe_index_key, describe_key},
    scalar,
    session::EvalContext,
};
use cortex_shard_api::{
    Datum, ShardError, TableDescriptor,
    client::{RequestContext, StoredRow},
    descriptor::{IndexDescriptor, IndexState},
    key::{self, is_owned},
    row::edit_times::EditTimes,
    row::{self, RowLayout, apart::SkippedColumns},
};

use super::{
    constraints::{entries, unique_violation},
    statement::{Statement, Undo, internal},
};
use crate::{
    moves::hold::WrittenRows,
    shard::Shard,
    storage::{KeyRange, Keyspace},
    txn::{Txn, snapshot::ReadView},
};

/// The bytes of rows between two chances to spill and to let others run.
const STEP_BYTES: usize = 256 << 10;

/// Fills `table.indexes[position]` from the table's rows.
pub(crate) async fn build_index(
    shard: &Shard,
    context: &RequestContext,
    table: &Arc<TableDescriptor>,
    position: usize,
) -> Result<(), ShardError> {
    let Some(id) = context.txn else {
        return Err(internal(shard, "an index is built outside of a transaction"));
    };
    let Some(index) = table.indexes.get(position) else {
        return Err(internal(shard, "the index to build is not in the descriptor"));
    };
    let txn = shard.transaction(id)?;
    let mut undo = Undo::new(shard, &txn, context.mark, false);
    let statement = Statement::new(shard, &txn, context, table, &[], &[]);
    shard.hold_for_writing(&txn, table, context).await?;
    enter_whole(shard, &txn, table).await?;
    shard.note_copied(&txn, table)?;
    txn.state.lock().rebuilt.push(table.oid);
    statement.delete_expired_before_build(table, position).await?;
    let published = shard.core.published.load_full();
    let view = ReadView::pin(published, txn.written(), context.statement_micros);
    let view = view.skipping(SkippedColumns::ALL.except(index.input_columns()));
    let rows = view.stored_rows(KeyRange::prefix(&key::storage_prefix(table.storage)), false);
    let (columns, mut row) =
        (Vec::from_iter(index.input_columns()), vec![Datum::Null; table.columns.len()]);
    let (mut n_bytes, mut layout) = (0, RowLayout::new(table, table.version));
    let (live, mut entry) = (statement.view(), Vec::new());
    for stored in rows {
        let stored = statement.storage(stored)?;
        if ends_step(&mut n_bytes, &stored) {
            rest(&statement).await?;
        }
        if !is_owned(table, &stored.key, shard.core.id) {
            continue;
        }
        let version = row::version_of(&stored.value)?;
        if layout.version != version {
            layout = RowLayout::new(table, version);
        }
        row::decode_into(table, &layout, &stored.value, &columns, &mut row)?;
        if index.is_inverted() {
            let mut result = Ok(());
            let mut add = |key: &[u8], value: Bytes| {
                if result.is_ok() {
                    result = statement.put(Keyspace::Index, key, Some(&value), None);
                }
            };
            scalar::each_term_entry(table, index, (&row, &stored.key), &statement.eval, &mut add)?;
            result?;
        } else if !index.unique && index.expressions.is_empty() && index.predicate.is_none() {
            entry.clear();
            let value =
                key::append_index_entry(&mut entry, (table, index), (&row, &[]), &stored.key);
            statement.put(Keyspace::Index, &entry, Some(&value), None)?;
        } else if let Some((key, value)) =
            scalar::index_entry(table, index, &row, &stored.key, &statement.eval)?
        {
            if key::is_unique_entry(index, &value)
                && statement.storage(live.index_entry(&key))?.is_some()
            {
                return Err(duplicated(table, index, &row, &statement.eval));
            }
            statement.put(Keyspace::Index, &key, Some(&value), None)?;
        }
    }
    if index.is_exclusion() {
        statement.refuse_all_conflicts((table, index), true).await?;
    } else if index.is_deferrable() || table.is_global(index) {
        statement.refuse_all_alike(table, position).await?;
    }
    undo.is_armed = false;
    Ok(())
}

/// Writes every row of `from` as a row of `to`.
pub(crate) async fn rewrite_table(
    shard: &Shard,
    context: &RequestContext,
    from: &Arc<TableDescriptor>,
    to: &Arc<TableDescriptor>,
) -> Result<u64, ShardError> {
    let Some(id) = context.txn else {
        return Err(internal(shard, "a table is rewritten outside of a transaction"));
    };
    let txn = shard.transaction(id)?;
    let mut undo = Undo::new(shard, &txn, context.mark, false);
    let statement = Statement::new(shard, &txn, context, to, &[], &[]);
    shard.core.fences.check_now(shard.core.id, from)?;
    shard.hold_for_writing(&txn, to, context).await?;
    enter_whole(shard, &txn, from).await?;
    shard.note_copied(&txn, to)?;
    txn.state.lock().rebuilt.push(to.oid);
    let published = shard.core.published.load_full();
    let view = ReadView::pin(published, txn.written(), context.statement_micros);
    let live = statement.view();
    let (mut n_rows, mut n_bytes) = (0, 0);
    // The storage is new, so no key above its greatest key exists.
    let mut greatest = Bytes::new();
    let rows = view.rows(from, KeyRange::prefix(&key::storage_prefix(from.storage)), false);
    for stored in rows {
        let stored = statement.storage(stored)?;
        if ends_step(&mut n_bytes, &stored) {
            rest(&statement).await?;
        }
        if !is_owned(from, &stored.key, shard.core.id) {
            continue;
        }
        let mut row = row::decode(from, &stored.value)?;
        for column in to.columns.iter().skip(row.len()) {
            row.push(column.missing.clone());
        }
        for (value, _) in row.iter_mut().zip(&to.columns).filter(|(_, column)| column.dropped) {
            *value = Datum::Null;
        }
        check_row(to, &row, &statement.eval)?;
        let hidden = if to.primary_key.is_empty() {
            Some(shard.row_ids.take(shard, 1).await?)
        } else {
            None
        };
        let key = key::row_key(to, &row, hidden)?;
        statement.check_owner(to, &key)?;
        if key > greatest {
            greatest = key.clone();
        } else if hidden.is_none() && statement.storage(live.stored_row(&key))?.is_some() {
            let name = to.primary_key_name.clone();
            let name = name.unwrap_or_else(|| format!("{}_pkey", to.name));
            let detail = describe_key(to, &to.primary_key, &row);
            return Err(unique_violation(to, name, format!("{detail} is duplicated.")));
        }
        for entry in entries(to, &row, &key, true, &statement.eval)? {
            let Some(index) = to.indexes.get(entry.index) else { continue };
            let is_taken = entry.is_unique()
                && index.state != IndexState::DeleteOnly
                && statement.storage(live.index_entry(&entry.key))?.is_some();
            if is_taken {
                return Err(duplicated(to, index, &row, &statement.eval));
            }
            statement.put(Keyspace::Index, &entry.key, Some(&entry.value), None)?;
        }
        statement.put_row(to, &key, &row, None, || EditTimes::of(from, &stored.value))?;
        n_rows += 1;
    }
    let is_unchecked =
        |it: &IndexDescriptor| it.is_deferrable() || it.is_exclusion() || to.is_global(it);
    for (position, _) in to.indexes.iter().enumerate().filter(|(_, it)| is_unchecked(it)) {
        statement.refuse_all_alike(to, position).await?;
    }
    undo.is_armed = false;
    Ok(n_rows)
}

/// Returns the error for two rows with the same key in a unique index that is being built.
fn duplicated(
    table: &TableDescriptor,
    index: &IndexDescriptor,
    row: &[Datum],
    eval: &EvalContext,
) -> ShardError {
    let detail = describe_index_key(table, index, row, eval);
    unique_violation(table, index.name.clone(), format!("{detail} is duplicated."))
}

/// Waits while a move keeps writers from any part of the table.
async fn enter_whole(shard: &Shard, txn: &Txn, table: &TableDescriptor) -> Result<(), ShardError> {
    let holds = &shard.core.moves.holds;
    while !holds.enter(txn.id, table.oid, WrittenRows::All) {
        holds.wait(txn.id, table.oid, WrittenRows::All).await;
    }
    shard.core.locks.check_doomed(txn.id)?;
    shard.core.fences.check_now(shard.core.id, table)
}

/// Counts a row, and returns true if it is time for `rest`.
fn ends_step(n_bytes: &mut usize, row: &StoredRow) -> bool {
    let sum = *n_bytes + row.key.len() + row.value.len();
    *n_bytes = sum % STEP_BYTES;
    sum >= STEP_BYTES
}

/// A chance to spill and to let others run.
pub(super) async fn rest(statement: &Statement<'_>) -> Result<(), ShardError> {
    statement.storage(statement.txn.writes.write().maybe_spill())?;
    tokio::task::yield_now().await;
    Ok(())
}

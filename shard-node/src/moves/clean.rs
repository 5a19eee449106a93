//! Deletes the rows that a move left behind, in batches, through the log.
//!
//! Each batch is one entry with rows and their index entries. The index entries are derived from
//! the rows, because those of range tables do not identify their range. After a crash, deletion
//! resumes where it stopped. No transaction writes in these ranges meanwhile: the shard maps assign
//! them to another shard, and a move back waits until deletion ends.

use std::{
    ops::ControlFlow,
    sync::{Arc, atomic::Ordering},
};

use bytes::Bytes;
use cortex_functions::session::EvalContext;
use cortex_shard_api::{
    MoveId, ShardError, StorageId, TableDescriptor,
    descriptor::Placement,
    key::is_owned,
    moves::TableRanges,
    row::apart::{self, SkippedColumns},
};

use super::{Ranges, Span};
use crate::{
    apply::dropping,
    core::Core,
    entry::CHUNK_BYTES,
    large_values::stored_value,
    maintenance::{Maintenance, Task},
    shard::Shard,
    stats::storage_of,
    storage::{KeyRange, Keyspace, Op, StorageError},
    txn::request::Request,
    txn::snapshot::{ReadView, split},
    write::entries,
};

/// Rows per batch: few enough that concurrent commits do not wait. Tests use small batches, so that
/// crashes fall in between.
const PIECE_ROWS: usize = if cfg!(test) { 20 } else { 2_000 };

/// Answers `drop_ranges`.
pub(crate) async fn drop_ranges(
    shard: &Shard,
    id: MoveId,
    tables: Vec<TableRanges>,
) -> Result<(), ShardError> {
    let core = &shard.core;
    if core.moves.is_ended(id) {
        if !core.moves.is_clean(id) {
            // A repeated request may follow a failure. If the task is still running, the duplicate
            // finds nothing to do.
            let _ = shard.tasks.try_send(Task::CleanRanges(id));
        }
        return Ok(());
    }
    Ranges::new(core.id, &tables)?;
    for part in &tables {
        let table = &part.table;
        // Rows of a newer shape, or entries of a newer index, would not be understood.
        core.fences.check_shape(core.id, table)?;
        let is_ours = match &table.placement {
            Placement::Home(shard) => *shard == core.id,
            Placement::Reference(shards) => shards.contains(&core.id),
            Placement::Hash { .. } | Placement::Range { .. } => false,
        };
        if is_ours {
            let what = format!("cannot delete owned ranges of {}", table.qualified_name());
            return Err(ShardError::Internal { shard: core.id, what });
        }
    }
    let tables = Arc::new(tables);
    shard.ask(|reply| Request::EndMove { id, tables, reply }).await?;
    core.moves.holds.release(id);
    // When the queue is full the next open continues: the list is durable.
    let _ = shard.tasks.try_send(Task::CleanRanges(id));
    Ok(())
}

impl Maintenance {
    /// Deletes the ranges of a move that has ended here.
    pub(crate) async fn clean_ranges(&self, id: MoveId) -> Result<(), ShardError> {
        let core = &self.core;
        let Some(tables) = core.moves.ranges_to_drop(id) else { return Ok(()) };
        let ranges = Ranges::new(core.id, &tables)?;
        for span in ranges.spans() {
            let mut start = span.start.clone();
            loop {
                if core.is_stopping.load(Ordering::Acquire) {
                    // The list is durable: the next open continues.
                    return Ok(());
                }
                let indexed =
                    span.table.stored_indexes().flat_map(|(_, index)| index.input_columns());
                let view = ReadView::of_state(core.published.load_full())
                    .skipping(SkippedColumns::ALL.except(indexed));
                let gone = dropping(view.committed()).map_err(|error| core.storage_error(error))?;
                let piece = self.piece(&view, span, start, &gone)?;
                if !piece.deletes.is_empty() {
                    let deletes = piece.deletes;
                    self.ask(|reply| Request::CleanRanges { id, deletes, reply }).await?;
                    drop(view);
                    self.checkpoint_if_due().await;
                }
                let Some(next) = piece.next else { break };
                start = next;
                tokio::task::yield_now().await;
            }
        }
        self.ask(|reply| Request::Cleaned { id, reply }).await?;
        Ok(())
    }

    fn piece(
        &self,
        view: &ReadView,
        span: &Span,
        start: Bytes,
        gone: &[StorageId],
    ) -> Result<Piece, ShardError> {
        let core = &self.core;
        let failed = |error: StorageError| core.storage_error(error);
        let (table, snapshot) = (&*span.table, view.committed());
        if gone.contains(&table.storage) {
            // It is dropped as a whole.
            return Ok(Piece { deletes: Vec::new(), next: None });
        }
        let (mut deletes, mut n_rows, mut n_bytes) = (Vec::new(), 0, 0);
        let (eval, complete) = (EvalContext::default(), complete_indexes(core, table));
        let range = KeyRange { start, end: Some(span.end.clone()) };
        let next = span.visit(snapshot, range, |key, stored| {
            let is_sharded =
                matches!(table.placement, Placement::Hash { .. } | Placement::Range { .. });
            if is_sharded && is_owned(table, &key, core.id) {
                let what = format!("cannot delete owned rows of {}", table.qualified_name());
                return Err(ShardError::Internal { shard: core.id, what });
            }
            // Slices of their blocks would keep the blocks in memory.
            let key = Bytes::copy_from_slice(&key);
            let row = split(key.clone(), stored.clone()).map_err(failed)?;
            for (key, size) in apart::references(&row.value).map(|it| stored_value(&key, it)) {
                n_bytes += key.len();
                deletes.push((Op { keyspace: Keyspace::Index, key, value: None }, Some(size)));
            }
            if !table.indexes.is_empty() {
                let row = apart::decode(
                    table,
                    &view.with_values(row).map_err(failed)?.value,
                    view.skipped(),
                )?;
                for entry in entries(table, &row, &key, false, &eval)? {
                    // An index that was built during the move lacks the entry, and a unique entry
                    // may have become another row's.
                    let is_stored = complete[entry.index]
                        || snapshot.get(Keyspace::Index, &entry.key).map_err(failed)?.as_ref()
                            == Some(&entry.value);
                    if is_stored && !gone.contains(&storage_of(&entry.key)) {
                        n_bytes += entry.key.len();
                        let base = Some((entry.key.len() + entry.value.len()) as u64);
                        let (keyspace, key) = (Keyspace::Index, entry.key);
                        deletes.push((Op { keyspace, key, value: None }, base));
                    }
                }
            }
            n_bytes += key.len();
            let base = Some((key.len() + stored.len()) as u64);
            deletes.push((Op { keyspace: Keyspace::Rows, key, value: None }, base));
            n_rows += 1;
            let is_full = n_rows >= PIECE_ROWS || n_bytes >= CHUNK_BYTES;
            Ok(if is_full { ControlFlow::Break(()) } else { ControlFlow::Continue(()) })
        })?;
        Ok(Piece { deletes, next })
    }
}

/// Returns for each index whether its count proves that every stored row has an entry. Looking such
/// entries up would read a random block for each row.
fn complete_indexes(core: &Core, table: &TableDescriptor) -> Vec<bool> {
    let counters = core.counters.lock();
    let n_rows = counters.get(table.storage).rows;
    table
        .indexes
        .iter()
        .map(|it| !it.is_inverted() && counters.get(it.storage).rows == n_rows)
        .collect()
}

struct Piece {
    deletes: Vec<(Op, Option<u64>)>,
    /// The start of the next batch, or `None` if this is the range's last.
    next: Option<Bytes>,
}

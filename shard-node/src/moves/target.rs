//! The target of a move: stores rows exactly as on the source, and builds their index entries.
//!
//! A request is one transaction that includes the position it reaches, so it is atomic and
//! idempotent. During a move, the rows match a consistent state of the source only at times. A
//! chunk of a large transaction, or old rows that a page has not reached yet, may give a unique
//! index two rows for one entry. So an entry belongs to the row that arrived last, and deleting a
//! row deletes only the entries that belong to it. Two such rows in one request are an error.
//! `checksum` detects any conflict that remains at the end.

use std::collections::BTreeMap;

use bytes::Bytes;
use cortex_functions::session::EvalContext;
use cortex_shard_api::{
    ShardError, TableDescriptor,
    client::Row,
    moves::{ApplyMoving, MovePosition, MovedRow},
    row,
};
use tokio::sync::oneshot;

use super::{Place, Ranges, Span, Step};
use crate::{
    core::Core,
    index::vector,
    large_values::RowChange,
    shard::Shard,
    storage::{KeyRange, Keyspace, StorageError, storage_error},
    txn::{
        Txn,
        request::{Request, await_reply},
        snapshot::{ReadView, split},
    },
    write::{IndexEntry, entries},
};

/// Answers `apply_moving`.
pub(crate) async fn apply(shard: &Shard, request: ApplyMoving) -> Result<(), ShardError> {
    let core = shard.core.clone();
    let step = Step { id: request.id, from: request.from.clone(), to: request.to.clone() };
    if !core.moves.is_next(&step)? {
        return Ok(());
    }
    let ranges = Ranges::new(core.id, &request.tables)?;
    if core.moves.is_being_cleaned(&ranges) {
        let reason = "old rows of the ranges are still being deleted".to_owned();
        return Err(ShardError::Conflict { reason });
    }
    let txn = shard.own_transaction()?;
    for part in &request.tables {
        // What becomes the primary copy is followed from its first row on.
        shard.note_copied(&txn, &part.table)?;
    }
    {
        let mut state = txn.state.lock();
        for part in &request.tables {
            let table = &part.table;
            // Also rejects a coordinator that is unaware that the move has ended: its maps are
            // older than the fence.
            core.fences.check_now(core.id, table)?;
            shard.check_dropped(table)?;
            state.note_used(table);
        }
        state.moving = Some(step);
    }
    // Changes from the log are small, and writers may be waiting for them.
    let in_bulk = request.page.is_some() || matches!(request.to, MovePosition::Copying { .. });
    let tables: Vec<_> = request.tables.iter().map(|part| part.table.clone()).collect();
    let (built, to_build) = (txn.clone(), core.clone());
    let build = move || build(&to_build, &built, &ranges, request);
    crate::blocking(build).await.map_err(|_| shard.stopped())??;
    let (reply, answer) = oneshot::channel();
    let request = Request::Commit { txn, reply };
    shard.requests.send(request).await.map_err(|_closed| shard.stopped())?;
    await_reply(&shard.requests, answer)
        .await
        .map_err(|_closed| ShardError::OutcomeUnknown { shard: core.id })??;
    if in_bulk {
        vector::keep_up(shard, &tables).await;
    }
    Ok(())
}

impl super::Moves {
    /// Returns true if the step is next, and false if it was already applied. Fails if it cannot be
    /// applied.
    pub(crate) fn is_next(&self, step: &Step) -> Result<bool, ShardError> {
        let known = self.known.lock();
        if known.ended.contains(&step.id) {
            let reason = format!("the end of move {} on this shard", step.id);
            return Err(ShardError::Conflict { reason });
        }
        match step.place(known.positions.get(&step.id)) {
            Place::Before => Ok(true),
            Place::Behind => Ok(false),
            Place::Elsewhere => {
                let reason = format!("move {} being at another position", step.id);
                Err(ShardError::Conflict { reason })
            }
        }
    }
}

/// Writes the request's rows into the transaction. No other transaction writes in the ranges, so
/// the rows replace those of the published state.
fn build(core: &Core, txn: &Txn, ranges: &Ranges, request: ApplyMoving) -> Result<(), ShardError> {
    let refuse = |what: &str| ShardError::Internal { shard: core.id, what: what.to_owned() };
    let failed = |error: StorageError| storage_error(core.id, error);
    let view = &ReadView::of_state(core.published.load_full());
    let snapshot = view.committed();
    let mut build = Build {
        core,
        txn,
        view,
        removed: Vec::new(),
        added: BTreeMap::new(),
        eval: EvalContext::default(),
    };
    match request.page {
        Some((start, end)) => {
            let span = ranges
                .from(&start)
                .next()
                .filter(|span| span.start <= start && end <= span.end && start < end);
            let span = match span {
                Some(span) => span,
                // The one page of a move without ranges.
                None if start == end && request.rows.is_empty() => return build.finish(),
                None => return Err(refuse("a page is not in one range")),
            };
            let is_ascending = request.rows.windows(2).all(|pair| pair[0].key < pair[1].key);
            let is_inside = |row: &MovedRow| {
                row.key >= start && row.key < end && span.staying(&row.key).is_none()
            };
            if !is_ascending || !request.rows.iter().all(is_inside) {
                return Err(refuse("the rows of a page are not in its range and order"));
            }
            let range = KeyRange { start, end: Some(end) };
            let mut rows = request.rows.into_iter().peekable();
            span.visit_all(snapshot, range, |key, old| {
                while let Some(row) = rows.next_if(|row| row.key < key) {
                    build.put(span, row, None)?;
                }
                let same = rows.next_if(|row| row.key == key);
                let row = same.unwrap_or(MovedRow { key, value: None });
                build.put(span, row, Some(old))
            })?;
            for row in rows {
                build.put(span, row, None)?;
            }
        }
        None => {
            let last: BTreeMap<Bytes, Option<Bytes>> =
                request.rows.into_iter().map(|row| (row.key, row.value)).collect();
            for (key, value) in last {
                let Some(span) = ranges.find(&key) else {
                    return Err(refuse("a row is not in the moving ranges"));
                };
                let old = snapshot.get(Keyspace::Rows, &key).map_err(failed)?;
                build.put(span, MovedRow { key, value }, old)?;
            }
        }
    }
    build.finish()
}

struct Build<'a> {
    core: &'a Core,
    txn: &'a Txn,
    view: &'a ReadView,
    removed: Vec<IndexEntry>,
    /// The value of each entry, and whether its key may already be stored.
    added: BTreeMap<Bytes, (Bytes, bool)>,
    eval: EvalContext,
}

impl Build<'_> {
    fn failed(&self, error: StorageError) -> ShardError {
        storage_error(self.core.id, error)
    }

    /// Replaces what is stored under the row's key.
    fn put(&mut self, span: &Span, row: MovedRow, old: Option<Bytes>) -> Result<(), ShardError> {
        let MovedRow { key, value } = row;
        let old =
            old.map(|old| split(key.clone(), old)).transpose().map_err(|it| self.failed(it))?;
        let whole = old
            .clone()
            .map(|old| self.view.with_values(old))
            .transpose()
            .map_err(|it| self.failed(it))?;
        let old_row = whole.as_ref().map(|old| &old.value[..]);
        let table = &*span.table;
        if old_row == value.as_deref() {
            // The row's entries may be missing: it arrived before the index existed, or replayed
            // log entries assigned them to other rows.
            if !table.indexes.is_empty()
                && let Some(value) = old_row
            {
                let row = row::decode(table, value)?;
                self.index(table, &key, Some(row.clone()), Some(row))?;
            }
            return Ok(());
        }
        if let Some(value) = &value
            && row::version_of(value)? > table.version
        {
            let current = u64::from(table.version) + 1;
            return Err(ShardError::StaleEpoch { shard: self.core.id, current });
        }
        if !table.indexes.is_empty() {
            let decode =
                |value: &[u8]| -> Result<Row, ShardError> { Ok(row::decode(table, value)?) };
            let old = old_row.map(decode).transpose()?;
            let new = value.as_deref().map(decode).transpose()?;
            self.index(table, &key, old, new)?;
        }
        let mut change = RowChange::delete(&key, old.as_ref());
        if let Some(row) = &value {
            change.put((self.core, self.view), table, (row, &[]))?;
        }
        change.write(&mut self.txn.writes.write(), 0);
        Ok(())
    }

    fn index(
        &mut self,
        table: &TableDescriptor,
        key: &Bytes,
        old: Option<Row>,
        new: Option<Row>,
    ) -> Result<(), ShardError> {
        let entries = |row: Option<Row>, is_new| match row {
            Some(row) => entries(table, &row, key, is_new, &self.eval),
            None => Ok(Vec::new()),
        };
        let is_stored = old.is_some();
        let (removed, added) = (entries(old, false)?, entries(new, true)?);
        for entry in &added {
            // Any other key contains the row key. Looking it up would read a random block in vain.
            let may_exist = is_stored || entry.claim.is_some();
            let other = self.added.insert(entry.key.clone(), (entry.value.clone(), may_exist));
            if other.is_some() {
                let name = table.indexes.get(entry.index).map_or("", |index| &index.name);
                let what = format!("two moving rows have the same key in unique index {name}");
                return Err(ShardError::Corrupt { shard: self.core.id, what });
            }
        }
        self.removed.extend(removed);
        Ok(())
    }

    /// Writes the index entries: first all deletions, then all insertions.
    fn finish(mut self) -> Result<(), ShardError> {
        let size = |key: &Bytes, value: &Bytes| (key.len() + value.len()) as u64;
        let mut writes = self.txn.writes.write();
        for entry in std::mem::take(&mut self.removed) {
            if self.added.contains_key(&entry.key) {
                continue;
            }
            let stored = self.view.committed().get(Keyspace::Index, &entry.key);
            let stored = stored.map_err(|error| self.failed(error))?;
            // Keep an entry that now belongs to another row.
            if stored.as_ref() == Some(&entry.value) {
                let committed = Some(size(&entry.key, &entry.value));
                writes.put(Keyspace::Index, &entry.key, None, 0, committed);
            }
        }
        for (key, (value, may_exist)) in std::mem::take(&mut self.added) {
            let stored =
                if may_exist { self.view.committed().get(Keyspace::Index, &key) } else { Ok(None) };
            let stored = stored.map_err(|error| self.failed(error))?;
            if stored.as_ref() == Some(&value) {
                continue;
            }
            let committed = stored.as_ref().map(|stored| size(&key, stored));
            writes.put(Keyspace::Index, &key, Some(&value), 0, committed);
        }
        writes.maybe_spill().map_err(|error| self.failed(error))
    }
}

//! A running write request: its transaction, its key locks, and the rows and index entries that it
//! adds to the write set.

use std::{borrow::Cow, sync::Arc};

use bytes::Bytes;
use cortex_functions::session::EvalContext;
use cortex_shard_api::{
    Datum, Oid, ShardError, TableDescriptor, ValueError,
    client::{RequestContext, Row, StatementPart, StoredRow, WaitPolicy},
    cross_shard::RemoteChecks,
    descriptor::IndexState,
    key::is_owned,
    row::edit_times::EditTimes,
    row::{
        self,
        apart::{self, SkippedColumns},
    },
    value::ValueSettings,
};
use parking_lot::Mutex;
use smallvec::SmallVec;

use super::{constraints::IndexEntry, key_columns};
use crate::{
    fences::Used,
    large_values::{RowChange, VALUE_BYTES_MIN},
    moves::hold::WrittenRows,
    shard::Shard,
    storage::{KEY_BYTES_MAX, Keyspace, StorageError, stored_size},
    txn::{
        Txn,
        locks::{LockKey, LockMode, LockRequest},
        snapshot::ReadView,
    },
};

/// A row with its large values is held in memory as a whole.
const ROW_BYTES_MAX: usize = 32 << 20;

/// Changed rows of one statement whose foreign keys wait for its last request: their key columns
/// are held in memory. A larger statement is checked in pieces of this size, so a row must not
/// refer to one of a later piece.
const DEFERRED_ROWS_MAX: usize = 1 << 20;

/// A value that was written to a row.
pub(super) struct Claim {
    pub table: Arc<TableDescriptor>,
    /// Position in `TableDescriptor::indexes`.
    pub index: usize,
    /// The key prefix of the entries with this value.
    pub columns: Bytes,
}

pub(super) fn internal(shard: &Shard, what: &str) -> ShardError {
    ShardError::Internal { shard: shard.core.id, what: what.to_owned() }
}

/// Undoes the statement unless it succeeded: on errors, on `Retry`, and when the request is dropped
/// half-way.
pub(super) struct Undo<'a> {
    pub shard: &'a Shard,
    pub txn: &'a Txn,
    pub mark: u32,
    pub is_own: bool,
    pub is_armed: bool,
    /// The versions that the transaction had written with before.
    pub used: SmallVec<Used, 2>,
}

impl<'a> Undo<'a> {
    pub(super) fn new(shard: &'a Shard, txn: &'a Txn, mark: u32, is_own: bool) -> Undo<'a> {
        let used = txn.state.lock().used.clone();
        Undo { shard, txn, mark, is_own, is_armed: true, used }
    }
}

impl Drop for Undo<'_> {
    fn drop(&mut self) {
        if self.is_armed {
            self.txn.writes.write().rollback_to(self.mark);
            {
                let mut state = self.txn.state.lock();
                state.deferred = None;
                state.put_off.rollback_to(self.mark);
                state.used = std::mem::take(&mut self.used);
            }
            if self.is_own {
                self.shard.abandon(self.txn);
            }
        }
    }
}

/// What happened to one row, for foreign keys to follow.
pub(super) struct Effect {
    pub table: Arc<TableDescriptor>,
    pub old: Option<Row>,
    pub new: Option<Row>,
    /// See `PlannedUpdate::is_unchecked`.
    pub is_unchecked: bool,
}

/// Effects of a statement's requests so far, while more are to come.
pub(crate) struct Deferred {
    mark: u32,
    effects: Vec<Effect>,
}

impl Deferred {
    pub(crate) fn mark(&self) -> u32 {
        self.mark
    }
}

impl Effect {
    /// Keeps only the values that a foreign key can ask for.
    pub(super) fn new(
        table: &Arc<TableDescriptor>,
        [old, new]: [Option<&Row>; 2],
        is_unchecked: bool,
    ) -> Effect {
        let keys = |row: &Row| {
            let mut keys = vec![Datum::Null; row.len()];
            key_columns(table)
                .filter(|at| *at < row.len())
                .for_each(|at| keys[at] = row[at].clone());
            keys
        };
        Effect { table: table.clone(), old: old.map(keys), new: new.map(keys), is_unchecked }
    }
}

/// A running request.
pub(super) struct Statement<'a> {
    pub shard: &'a Shard,
    pub txn: &'a Txn,
    pub context: &'a RequestContext,
    pub table: &'a Arc<TableDescriptor>,
    pub related: &'a [Arc<TableDescriptor>],
    /// Constraints that are checked later, ascending.
    pub deferred: &'a [Oid],
    pub eval: EvalContext,
    /// New keys of deferrable UNIQUE constraints and of global indexes.
    pub claims: Mutex<Vec<Claim>>,
    pub unchecked: Mutex<Vec<super::exclusion::Unchecked>>,
    pub checks: Mutex<RemoteChecks>,
    /// The columns that the answer does not need.
    pub unreturned: SkippedColumns,
    /// The buffer for the row that is being written.
    encoded: Mutex<Vec<u8>>,
}

/// Returns the context, besides the row, in which a request's expressions are evaluated.
pub(crate) fn eval_context(context: &RequestContext) -> EvalContext {
    let now_micros = context.now_micros;
    let settings = ValueSettings { now_micros, ..ValueSettings::default() };
    EvalContext {
        settings,
        transaction_micros: now_micros,
        statement_micros: context.statement_micros,
        ..EvalContext::default()
    }
}

impl<'a> Statement<'a> {
    /// Returns the context for CHECK constraints, which has the session's time zone. Index entries
    /// and generated columns use `eval`, because they must not depend on a session.
    pub(super) fn check_eval(&self) -> Result<Cow<'_, EvalContext>, ShardError> {
        match &self.context.check_settings {
            Some(session) if !self.table.checks.is_empty() => {
                let settings = session.apply_to(&self.eval.settings)?;
                Ok(Cow::Owned(EvalContext { settings, ..self.eval.clone() }))
            }
            _ => Ok(Cow::Borrowed(&self.eval)),
        }
    }

    pub(super) fn new(
        shard: &'a Shard,
        txn: &'a Txn,
        context: &'a RequestContext,
        table: &'a Arc<TableDescriptor>,
        related: &'a [Arc<TableDescriptor>],
        deferred: &'a [Oid],
    ) -> Statement<'a> {
        let eval = eval_context(context);
        let claims = Mutex::default();
        Statement {
            shard,
            txn,
            context,
            table,
            related,
            deferred,
            eval,
            claims,
            unchecked: Mutex::default(),
            checks: Mutex::default(),
            encoded: Mutex::default(),
            unreturned: SkippedColumns::ALL,
        }
    }

    /// Returns the effects that foreign keys must process now. A statement's last request includes
    /// those of its earlier requests. For a self-referencing table, returns `None` until the last
    /// request, because rows may reference rows of later requests. The same holds for a statement
    /// of several parts.
    pub(super) fn effects_to_follow(
        &self,
        mut effects: Vec<Effect>,
        more: bool,
    ) -> Option<Vec<Effect>> {
        let more = match self.context.part {
            Some(part) => part == StatementPart::More,
            None if self.table.refers_to_itself() => more,
            None => return Some(effects),
        };
        let mut state = self.txn.state.lock();
        let mark = self.context.mark;
        let mut all = match state.deferred.take() {
            Some(deferred) if deferred.mark == mark => deferred.effects,
            Some(_) | None => Vec::new(),
        };
        all.append(&mut effects);
        if more && all.len() < DEFERRED_ROWS_MAX {
            state.deferred = Some(Deferred { mark, effects: all });
            return None;
        }
        Some(all)
    }

    /// The newest state, read after the locks were taken.
    pub(super) fn view(&self) -> ReadView {
        self.shard.live_view(self.txn, self.context)
    }

    pub(super) fn storage<T>(&self, result: Result<T, StorageError>) -> Result<T, ShardError> {
        result.map_err(|error| self.shard.core.storage_error(error))
    }

    pub(super) fn read(
        &self,
        view: &ReadView,
        table: &TableDescriptor,
        key: &Bytes,
    ) -> Result<Option<StoredRow>, ShardError> {
        self.storage(view.row(table, key))
    }

    /// Decodes a row. The large values that its view has skipped are `UNREAD`.
    pub(super) fn decode(
        &self,
        table: &TableDescriptor,
        stored: &StoredRow,
    ) -> Result<Row, ShardError> {
        Ok(apart::decode(table, &stored.value, SkippedColumns::NONE)?)
    }

    /// Refuses keys that the shard does not own under the request's map.
    pub(super) fn check_owner(
        &self,
        table: &TableDescriptor,
        key: &Bytes,
    ) -> Result<(), ShardError> {
        if is_owned(table, key, self.shard.core.id) {
            Ok(())
        } else {
            Err(ShardError::StaleEpoch { shard: self.shard.core.id, current: table.epoch() })
        }
    }

    /// Locks keys of a table's rows or unique entries, waiting for their holders, in key order.
    pub(super) async fn lock_keys(
        &self,
        table: Oid,
        keys: Vec<Bytes>,
        mode: LockMode,
    ) -> Result<(), ShardError> {
        if keys.is_empty() {
            return Ok(());
        }
        self.wait_outside(table, &keys).await?;
        if self.txn.state.lock().exclusive.contains(&table) {
            return self.enter(table, &keys).await;
        }
        let locks = &self.shard.core.locks;
        let taken = locks.acquire_free(self.txn.id, self.context.mark, mode, &keys)?;
        let mut taken: Vec<&Bytes> = taken.into_iter().map(|position| &keys[position]).collect();
        taken.sort_unstable();
        for key in taken {
            let request = LockRequest::new(self.txn.id, mode, WaitPolicy::Wait, self.context);
            locks.acquire(LockKey::Row(key.clone()), request).await?;
        }
        self.enter(table, &keys).await
    }

    /// Waits while a move keeps writers from these rows.
    pub(super) async fn wait_outside(&self, table: Oid, keys: &[Bytes]) -> Result<(), ShardError> {
        let holds = &self.shard.core.moves.holds;
        if holds.wait(self.txn.id, table, WrittenRows::Keys(keys)).await {
            self.check_again(table)?;
        }
        Ok(())
    }

    /// Continues with locked rows, unless a move has meanwhile begun to block their writers.
    pub(super) async fn enter(&self, table: Oid, keys: &[Bytes]) -> Result<(), ShardError> {
        let holds = &self.shard.core.moves.holds;
        while !holds.enter(self.txn.id, table, WrittenRows::Keys(keys)) {
            self.wait_outside(table, keys).await?;
        }
        // A hold that is not there any more may have ended with a fence.
        self.check_again(table)
    }

    /// After a wait, the rows may be another shard's.
    fn check_again(&self, table: Oid) -> Result<(), ShardError> {
        self.shard.core.locks.check_doomed(self.txn.id)?;
        let tables = std::iter::once(self.table).chain(self.related);
        for table in tables.filter(|it| it.oid == table) {
            self.shard.core.fences.check_now(self.shard.core.id, table)?;
        }
        Ok(())
    }

    /// Returns true if this statement, or one nested in it, has written the row.
    pub(super) fn is_written_by_this_statement(&self, key: &Bytes) -> Result<bool, ShardError> {
        let first = self.context.command.unwrap_or(self.context.mark);
        Ok(self.storage(self.txn.written_since(key, first))?.is_some())
    }

    pub(super) fn put(
        &self,
        keyspace: Keyspace,
        key: &[u8],
        value: Option<&Bytes>,
        committed: Option<u64>,
    ) -> Result<(), ShardError> {
        check_key(key)?;
        self.txn.writes.write().put(keyspace, key, value, self.context.mark, committed);
        Ok(())
    }

    /// Returns the time that a row of a synced table stores for this statement's edits.
    pub(super) fn edited_micros(&self) -> i64 {
        self.context.edited_micros.unwrap_or(self.context.statement_micros)
    }

    /// Writes a row; `replaced` is what is there under the same key. Only a synced table calls
    /// `edit_times`.
    pub(super) fn put_row(
        &self,
        table: &TableDescriptor,
        key: &[u8],
        new: &[Datum],
        replaced: Option<&StoredRow>,
        edit_times: impl FnOnce() -> Result<EditTimes, ValueError>,
    ) -> Result<(), ShardError> {
        check_key(key)?;
        let row = &mut *self.encoded.lock();
        row::encode_into(row, table, new);
        if self.shard.core.is_upgraded() {
            row::writer::append(row, self.txn.id);
            if table.published.as_ref().is_some_and(|it| !it.sync_key.is_empty()) {
                edit_times()?.append(row);
            }
        }
        if row.len() < VALUE_BYTES_MIN && replaced.is_none_or(is_small) {
            self.txn.writes.write().put_row(key, row, self.context.mark, replaced.map(row_size));
            return Ok(());
        }
        check_row_size(row.len())?;
        let replaced = replaced.map(|old| self.without_values(old)).transpose()?;
        let mut change = RowChange::delete(key, replaced.as_ref());
        check_row_size(change.put((&self.shard.core, &self.view()), table, (row, new))?)?;
        change.write(&mut self.txn.writes.write(), self.context.mark);
        Ok(())
    }

    /// Returns a locked row as it is stored. A long row may have values attached.
    fn without_values(&self, row: &StoredRow) -> Result<StoredRow, ShardError> {
        if row.value.len() < VALUE_BYTES_MIN {
            return Ok(row.clone());
        }
        let stored = self.storage(self.view_of_rows().stored_row(&row.key))?;
        stored.ok_or_else(|| internal(self.shard, "a locked row is missing"))
    }

    pub(super) fn put_entry(
        &self,
        table: &Arc<TableDescriptor>,
        entry: &IndexEntry,
    ) -> Result<(), ShardError> {
        self.claim(table, entry);
        self.put(Keyspace::Index, &entry.key, Some(&entry.value), None)
    }

    pub(super) fn delete_row(&self, old: &StoredRow) -> Result<(), ShardError> {
        if is_small(old) {
            return self.put(Keyspace::Rows, &old.key, None, Some(row_size(old)));
        }
        let old = self.without_values(old)?;
        RowChange::delete(&old.key, Some(&old))
            .write(&mut self.txn.writes.write(), self.context.mark);
        Ok(())
    }

    pub(super) fn delete_entry(
        &self,
        table: &TableDescriptor,
        entry: IndexEntry,
    ) -> Result<(), ShardError> {
        let index = table.indexes.get(entry.index);
        // An index that is still being built may not have it. If it is unique, the key may belong
        // to a duplicate of this row.
        if index.is_none_or(|index| index.state != IndexState::Public)
            && self
                .storage(self.view().index_entry(&entry.key))?
                .is_none_or(|it| entry.is_unique() && it != entry.value)
        {
            return Ok(());
        }
        let size = stored_size(Keyspace::Index, &entry.key, &entry.value);
        self.put(Keyspace::Index, &entry.key, None, Some(size))
    }
}

fn is_small(row: &StoredRow) -> bool {
    row.value.len() < VALUE_BYTES_MIN && !apart::has_references(&row.value)
}

fn row_size(row: &StoredRow) -> u64 {
    stored_size(Keyspace::Rows, &row.key, &row.value)
}

fn check_key(key: &[u8]) -> Result<(), ShardError> {
    if key.len() <= KEY_BYTES_MAX {
        return Ok(());
    }
    Err(ShardError::LimitExceeded {
        what: format!("index row of {} bytes", key.len()),
        limit: format!("{KEY_BYTES_MAX} bytes"),
    })
}

fn check_row_size(n_bytes: usize) -> Result<(), ShardError> {
    if n_bytes <= ROW_BYTES_MAX {
        return Ok(());
    }
    Err(ShardError::LimitExceeded {
        what: format!("row of {n_bytes} bytes"),
        limit: format!("{ROW_BYTES_MAX} bytes"),
    })
}

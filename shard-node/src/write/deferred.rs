//! Constraints whose check is deferred until COMMIT or SET CONSTRAINTS.
//!
//! This module tracks the deferred constraints and checks foreign keys; `distinct` checks UNIQUE.
//! No list of rows is kept, because the write set has them. Committed data is consistent, so a
//! foreign key holds under two conditions. Each row that the transaction wrote now has its parent,
//! and no key that it removed from a parent now has children.
//!
//! Locking is the same as for an immediate check (`foreign_keys`). Parents of new children are
//! locked and then looked up, and removed parents have been locked since their removal. So if one
//! transaction commits a child and another deletes its parent, one sees the other, in either order.

use std::{collections::BTreeMap, sync::Arc};

use bytes::Bytes;
use cortex_shard_api::{
    Datum, LogIndex, Oid, ShardError, TableDescriptor,
    client::{CheckDeferredRequest, StoredRow},
    cross_shard::RemoteChecks,
    descriptor::ReferentialAction,
    key,
};

use super::{
    foreign_keys::{
        NeedsNoChildren, Orphans, STEP_ROWS, Unindexed, encode, has_null, references_row, values_of,
    },
    isolation::concurrent_update,
    statement::{Effect, Statement, internal},
};
use crate::{
    shard::Shard,
    storage::{KeyRange, Keyspace},
    txn::snapshot::ReadView,
};

/// Parents that are locked and looked for together: some megabytes.
const KEYS_MAX: usize = if cfg!(test) { 1 << 10 } else { 1 << 16 };

/// The rows that a deferred check covers.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Side {
    /// Referencing rows.
    Child,
    /// Rows that were referenced.
    Parent,
    /// Rows of a UNIQUE constraint, which may be duplicates.
    Alike,
}

/// The constraints of a transaction that wait for a check: foreign keys, and indexes of UNIQUE.
#[derive(Debug, Default)]
pub(crate) struct DeferredChecks(BTreeMap<(Oid, Side), Waiting>);

#[derive(Debug)]
struct Waiting {
    /// The table whose rows were changed.
    table: Oid,
    /// The alternating marks at which the check became pending (`true`) and was run (`false`). A
    /// check that is rolled back does not count.
    turns: Vec<(u32, bool)>,
}

impl Waiting {
    fn is_waiting(&self) -> bool {
        self.turns.last().is_some_and(|(_, waits)| *waits)
    }

    fn turn(&mut self, mark: u32, waits: bool) {
        if self.is_waiting() != waits {
            self.turns.push((mark, waits));
        }
    }
}

impl DeferredChecks {
    pub(super) fn add(&mut self, constraint: Oid, side: Side, table: Oid, mark: u32) {
        let waiting = self.0.entry((constraint, side));
        waiting.or_insert(Waiting { table, turns: Vec::new() }).turn(mark, true);
    }

    pub(super) fn is_waiting(&self, constraint: Oid, side: Side) -> bool {
        self.0.get(&(constraint, side)).is_some_and(Waiting::is_waiting)
    }

    /// Ends a pending check. The check of one `command` does not cover earlier writes.
    pub(super) fn checked(&mut self, constraint: Oid, mark: u32, command: Option<u32>) {
        for side in [Side::Child, Side::Parent, Side::Alike] {
            if let Some(waiting) = self.0.get_mut(&(constraint, side))
                && waiting.turns.last().map(|(since, _)| *since) >= command
            {
                waiting.turn(mark, false);
            }
        }
    }

    /// Forgets everything with this mark or a later one.
    pub(crate) fn rollback_to(&mut self, mark: u32) {
        self.0.retain(|_, waiting| {
            waiting.turns.retain(|(turned_by, _)| *turned_by < mark);
            !waiting.turns.is_empty()
        });
    }

    fn waiting(&self) -> impl Iterator<Item = ((Oid, Side), Oid)> + '_ {
        let waiting = self.0.iter().filter(|(_, waiting)| waiting.is_waiting());
        waiting.map(|(key, waiting)| (*key, waiting.table))
    }

    /// Returns the tables with pending checks, ascending.
    pub(crate) fn tables(&self) -> Vec<Oid> {
        let mut tables: Vec<Oid> = self.waiting().map(|(_, table)| table).collect();
        tables.sort_unstable();
        tables.dedup();
        tables
    }
}

/// Where a table has a constraint.
enum Constraint {
    ForeignKey(usize),
    /// By its index.
    Unique(usize),
}

/// Answers `ShardClient::check_deferred`.
pub(crate) async fn check_deferred(
    shard: &Shard,
    request: CheckDeferredRequest,
) -> Result<(Vec<Oid>, RemoteChecks), ShardError> {
    let CheckDeferredRequest { context, tables, constraints } = request;
    let id = context.txn.ok_or_else(|| internal(shard, "a check outside of a transaction"))?;
    let txn = shard.transaction(id)?;
    shard.attach_base(&txn, context.base)?;
    let mut sides: BTreeMap<Oid, Vec<(Side, Oid)>> = BTreeMap::new();
    for ((constraint, side), table) in txn.state.lock().put_off.waiting() {
        if constraints.as_ref().is_none_or(|wanted| wanted.contains(&constraint)) {
            sides.entry(constraint).or_default().push((side, table));
        }
    }
    let (mut checks, checked) = (RemoteChecks::default(), Vec::from_iter(sides.keys().copied()));
    for (oid, sides) in sides {
        let found = tables.iter().find_map(|table| {
            let mut keys = table.foreign_keys.iter().map(|foreign_key| foreign_key.oid);
            let mut indexes = table.indexes.iter().map(|index| index.oid);
            let found = keys.position(|key| key == oid).map(Constraint::ForeignKey);
            let found = found.or_else(|| indexes.position(|it| it == oid).map(Constraint::Unique));
            Some((table, found?))
        });
        match found {
            Some((table, Constraint::Unique(position))) => {
                let statement = Statement::new(shard, &txn, &context, table, &tables, &[]);
                *statement.checks.lock() = checks;
                statement.refuse_all_alike(table, position).await?;
                checks = statement.checks.into_inner();
            }
            Some((child, Constraint::ForeignKey(position))) => {
                let statement = Statement::new(shard, &txn, &context, child, &tables, &[]);
                *statement.checks.lock() = checks;
                statement.check_children(position).await?;
                if sides.iter().any(|(side, _)| *side == Side::Parent) {
                    let checked = statement.check_parents(position).await;
                    checked.map_err(|error| statement.explain_children(position, error))?;
                }
                checks = statement.checks.into_inner();
            }
            None => {
                // This transaction dropped it. No other could, because this one had changed the
                // table.
                let state = txn.state.lock();
                let mut changed = sides.iter().filter(|(side, _)| *side != Side::Parent);
                if changed.any(|(_, table)| !state.exclusive.contains(table)) {
                    return Err(internal(shard, "a check request lacks the tables to check"));
                }
            }
        }
    }
    // Only now, because a failure also discards the remote checks of the earlier constraints.
    let put_off = &mut txn.state.lock().put_off;
    checked.into_iter().for_each(|oid| put_off.checked(oid, context.mark, context.command));
    Ok((put_off.tables(), checks))
}

impl Statement<'_> {
    pub(super) fn is_deferred(&self, constraint: Oid) -> bool {
        self.deferred.binary_search(&constraint).is_ok()
    }

    /// Returns true if a foreign key waits for a check.
    pub(super) fn is_pending(&self, key: Oid) -> bool {
        let state = self.txn.state.lock();
        [Side::Child, Side::Parent].into_iter().any(|side| state.put_off.is_waiting(key, side))
    }

    /// Records the pending checks, with the tables whose rows were changed.
    pub(super) async fn put_off(
        &self,
        put_off: BTreeMap<(Oid, Side), Arc<TableDescriptor>>,
    ) -> Result<(), ShardError> {
        for ((oid, side), table) in put_off {
            let mut keys = table.foreign_keys.iter();
            let parent = keys.find(|foreign_key| foreign_key.oid == oid).map(|it| it.parent);
            if let (Side::Child, Some(parent)) = (side, parent.and_then(|it| self.table_by_oid(it)))
                && parent.shards().contains(&self.shard.core.id)
            {
                // As if it were checked now: the schema of the parents stays as it is until the commit.
                self.shard.hold_for_writing(self.txn, parent, self.context).await?;
            }
            self.txn.state.lock().put_off.add(oid, side, table.oid, self.context.mark);
        }
        Ok(())
    }

    /// Returns true for a row that the check of one command leaves to the statements around it.
    fn is_of_earlier_command(&self, key: &Bytes) -> Result<bool, ShardError> {
        Ok(self.context.command.is_some() && !self.is_written_by_this_statement(key)?)
    }

    /// Returns true if a command has updated other columns of a committed row. A statement around it
    /// may have deleted the parent, and run the action later.
    fn keeps_committed_key(
        &self,
        view: &ReadView,
        key: &Bytes,
        row: &[Datum],
        columns: &[usize],
    ) -> Result<bool, ShardError> {
        // While a row appeared expired, its parent may have been deleted.
        if self.context.command.is_none() || self.table.ttl.is_some() {
            return Ok(false);
        }
        let Some(committed) = self.storage(view.committed_row(key))? else { return Ok(false) };
        let encoded = |row: &[Datum]| encode(self.table, columns, &values_of(row, columns));
        // Between two writes, the row may have been deleted together with its parent.
        Ok(!self.storage(self.txn.writes.read().is_written_twice(Keyspace::Rows, key))?
            && encoded(&self.decode(self.table, &committed)?) == encoded(row))
    }

    /// Reports children that an action has missed as 40001, if they can be newer than the
    /// transaction's snapshot. An action that the gateway runs reads that snapshot.
    fn explain_children(&self, position: usize, error: ShardError) -> ShardError {
        let key = &self.table.foreign_keys[position];
        let has_action = [key.on_delete, key.on_update]
            .iter()
            .any(|it| !matches!(it, ReferentialAction::NoAction | ReferentialAction::Restrict));
        let history = &self.shard.core.history;
        let is_outdated =
            self.base().is_some_and(|it| history.has_changed(self.table.oid, it.applied()));
        match error {
            ShardError::ForeignKeyViolation { .. } if has_action && is_outdated => {
                concurrent_update()
            }
            error => error,
        }
    }

    /// Looks for the parents of all rows of the table that the transaction wrote.
    async fn check_children(&self, position: usize) -> Result<(), ShardError> {
        let child = self.table;
        let Some(foreign_key) = child.foreign_keys.get(position) else { return Ok(()) };
        let view = self.view_of_keys(child);
        let mut orphans = Orphans::default();
        let written = view.own_rows(KeyRange::prefix(&key::storage_prefix(child.storage)));
        for (n, written) in written.enumerate() {
            if n % STEP_ROWS == STEP_ROWS - 1 {
                tokio::task::yield_now().await;
            }
            let (key, Some(value)) = self.storage(written)? else { continue };
            if self.is_of_earlier_command(&key)? {
                continue;
            }
            let stored =
                self.storage(view.with_values(StoredRow { key, value, version: LogIndex(0) }))?;
            if self.storage(view.has_expired(child, &stored))? {
                continue;
            }
            let row = self.decode(child, &stored)?;
            if self.keeps_committed_key(&view, &stored.key, &row, &foreign_key.columns)?
                || !references_row(child, foreign_key, &row)?
            {
                continue;
            }
            self.add_orphan(&mut orphans, child, position, &row);
            if orphans.len() == KEYS_MAX {
                self.require_parents(std::mem::take(&mut orphans)).await?;
            }
        }
        self.require_parents(orphans).await
    }

    /// Looks for children of all keys that the transaction removed from parents. The statement's
    /// table is the child table.
    async fn check_parents(&self, position: usize) -> Result<(), ShardError> {
        let child = self.table;
        let Some(foreign_key) = child.foreign_keys.get(position) else { return Ok(()) };
        let parent = self.table_by_oid(foreign_key.parent);
        let parent = parent.ok_or_else(|| internal(self.shard, "a check lacks parent tables"))?;
        let columns = &foreign_key.parent_columns;
        let view = self.view_of_keys(parent);
        // A row has been locked since it was changed, so its committed state is the earlier one.
        let before = view.clone().before(Some(self.context.command.unwrap_or(0)));
        let mut unindexed = Unindexed::default();
        let written = view.own_rows(KeyRange::prefix(&key::storage_prefix(parent.storage)));
        for (n, written) in written.enumerate() {
            if n % STEP_ROWS == STEP_ROWS - 1 {
                tokio::task::yield_now().await;
            }
            let (key, value) = self.storage(written)?;
            if self.is_of_earlier_command(&key)? {
                continue;
            }
            let Some(old) = self.storage(before.stored_row(&key))? else { continue };
            let old = self.decode(parent, &old)?;
            let new =
                value.map(|value| view.with_values(StoredRow { key, value, version: LogIndex(0) }));
            let new = new.map(|new| self.decode(parent, &self.storage(new)?)).transpose()?;
            let effect = Effect { table: parent.clone(), old: Some(old), new, is_unchecked: false };
            let is_gone = effect.new.is_none() || self.is_changed(&effect, columns);
            let Some(old) = effect.old.filter(|old| is_gone && !has_null(&values_of(old, columns)))
            else {
                continue;
            };
            let (parent, child) = (parent.clone(), child.clone());
            let gone = NeedsNoChildren { parent, child, foreign_key: position, old };
            self.refuse_children_left(&gone, &mut unindexed).await?;
        }
        self.refuse_unindexed_children(unindexed).await
    }
}

//! Tracks schema changes that move a table's rows, for the view `cortex.table_changes`.
//!
//! An entry exists from when the change starts waiting for the table until its transaction ends or
//! the change fails. Such entries are local to this gateway. They only affect how long other
//! transactions wait for the table (`TableLocks`). Online changes appear on all gateways.

use std::{collections::BTreeMap, sync::Arc};

use cortex_catalog::Catalog;
use cortex_shard_api::{MoveId, Oid, TableDescriptor, TxnId, descriptor::Placement};
use parking_lot::{Mutex, MutexGuard};

use super::placement_changes::{PlacementChange, TableCopy};

/// The current phase of a change.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Phase {
    /// Waiting for the table's writers to finish.
    Waiting,
    /// Copying rows to their new shards. Reads use the old rows, which remain unchanged.
    Copying,
    /// All rows are copied. The switch happens at commit.
    Copied,
    /// An online change has copied the rows, and now copies the writes since then.
    Following,
}

impl Phase {
    /// Returns the name shown in the view.
    pub const fn name(self) -> &'static str {
        match self {
            Phase::Waiting => "waiting for writers",
            Phase::Copying => "copying rows",
            Phase::Copied => "waiting for commit",
            Phase::Following => "following the log",
        }
    }
}

/// A table whose rows are being moved.
#[derive(Clone, Debug)]
pub struct TableChange {
    pub txn: TxnId,
    pub process_id: i32,
    pub schema: String,
    pub table: String,
    pub oid: Oid,
    /// The old placement: `home`, `hash(tenant_id)`, `range(at)` or `reference`.
    pub from: String,
    pub to: String,
    pub phase: Phase,
    pub rows_done: u64,
    /// The row count at the start of the copy; `None` before that.
    pub rows_total: Option<u64>,
    /// Microseconds since 1970-01-01 UTC.
    pub started_micros: i64,
}

/// The changes of this gateway, in the order in which they began.
#[derive(Debug, Default)]
pub struct TableChanges(Mutex<State>);

#[derive(Debug, Default)]
struct State {
    next: u64,
    changes: BTreeMap<u64, TableChange>,
    /// The online changes that this gateway runs.
    running: BTreeMap<MoveId, Vec<Shown>>,
    /// The other online changes, as of the last read of their records.
    stored: BTreeMap<MoveId, Vec<Shown>>,
}

/// An entry with the error that its change is retrying.
type Shown = (TableChange, Option<String>);

fn entries(catalog: &Catalog, change: &PlacementChange) -> Vec<Shown> {
    let phase = if change.is_waiting { Phase::Waiting } else { Phase::Following };
    let entry = |copy: &TableCopy| {
        let table = &catalog.tables.get(&copy.table)?.descriptor;
        let entry = TableChange {
            txn: TxnId(0),
            process_id: change.process_id,
            schema: table.schema.clone(),
            table: table.name.clone(),
            oid: table.oid,
            from: kind_of(table),
            to: copy.kind.clone(),
            phase: if copy.rest.is_empty() { phase } else { Phase::Copying },
            rows_done: copy.rows_done,
            rows_total: Some(copy.rows_total),
            started_micros: change.started_micros,
        };
        Some((entry, change.error.clone()))
    };
    change.tables.iter().filter_map(entry).collect()
}

/// Handle of an online change that this gateway runs. Dropping it removes the entries.
#[derive(Debug)]
#[doc(hidden)]
pub struct OnlineHandle {
    changes: Arc<TableChanges>,
    id: MoveId,
}

impl OnlineHandle {
    pub fn show(&self, catalog: &Catalog, change: &PlacementChange) {
        self.changes.state().running.insert(self.id, entries(catalog, change));
    }

    pub fn copied_rows(&self, table: Oid, rows_done: u64) {
        let mut state = self.changes.state();
        let entries = state.running.get_mut(&self.id).into_iter().flatten();
        entries.filter(|it| it.0.oid == table).for_each(|it| it.0.rows_done = rows_done);
    }
}

impl Drop for OnlineHandle {
    fn drop(&mut self) {
        let mut state = self.changes.state();
        state.running.remove(&self.id);
        state.stored.remove(&self.id);
    }
}

impl TableChanges {
    fn state(&self) -> MutexGuard<'_, State> {
        self.0.lock()
    }

    pub fn list(&self) -> Vec<TableChange> {
        self.state().changes.values().cloned().collect()
    }

    /// Returns the entries of `list` and those of online changes.
    #[doc(hidden)]
    pub fn list_all(&self) -> Vec<Shown> {
        let state = self.state();
        let stored = state.stored.iter().filter(|it| !state.running.contains_key(it.0));
        let online = state.running.iter().chain(stored).flat_map(|it| it.1).cloned();
        state.changes.values().map(|it| (it.clone(), None)).chain(online).collect()
    }

    #[doc(hidden)]
    pub fn begin_online(self: &Arc<Self>, id: MoveId) -> OnlineHandle {
        OnlineHandle { changes: self.clone(), id }
    }

    #[doc(hidden)]
    pub fn show_stored<'c>(
        &self,
        catalog: &Catalog,
        changes: impl Iterator<Item = &'c PlacementChange>,
    ) {
        self.state().stored = changes.map(|it| (it.id, entries(catalog, it))).collect();
    }

    /// Returns true if the transaction is copying rows. Waits for its tables then have no default
    /// timeout.
    pub fn is_copying(&self, txn: TxnId) -> bool {
        let copying = |it: &TableChange| it.txn == txn && it.phase == Phase::Copying;
        self.state().changes.values().any(copying)
    }

    pub fn begin(self: &Arc<Self>, change: TableChange) -> ChangeHandle {
        let mut state = self.state();
        let id = state.next;
        state.next += 1;
        state.changes.insert(id, change);
        ChangeHandle { changes: self.clone(), id }
    }
}

/// Handle of an entry. Dropping it removes the entry.
#[derive(Debug)]
pub struct ChangeHandle {
    changes: Arc<TableChanges>,
    id: u64,
}

impl ChangeHandle {
    fn update(&self, change: impl FnOnce(&mut TableChange)) {
        self.changes.state().changes.get_mut(&self.id).map(change);
    }

    pub fn copying(&self, rows_total: u64) {
        self.update(|change| {
            change.phase = Phase::Copying;
            change.rows_total = Some(rows_total);
        });
    }

    pub fn copied_rows(&self, rows: u64) {
        self.update(|change| change.rows_done += rows);
    }

    pub fn copied(&self) {
        self.update(|change| change.phase = Phase::Copied);
    }
}

impl Drop for ChangeHandle {
    fn drop(&mut self) {
        self.changes.state().changes.remove(&self.id);
    }
}

/// Returns a table's placement in the syntax of `shard_by`.
pub fn kind_of(table: &TableDescriptor) -> String {
    let columns = |key: &[usize]| {
        let name = |column: &usize| table.columns.get(*column).map_or("?", |it| it.name.as_str());
        key.iter().map(name).collect::<Vec<_>>().join(", ")
    };
    match &table.placement {
        Placement::Home(_) => "home".to_owned(),
        Placement::Hash { key, .. } => format!("hash({})", columns(key)),
        Placement::Range { key, .. } => format!("range({})", columns(key)),
        Placement::Reference(_) => "reference".to_owned(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_entry_lives_as_long_as_its_handle() {
        let changes = Arc::new(TableChanges::default());
        let change = TableChange {
            txn: TxnId(7),
            process_id: 1,
            schema: "public".to_owned(),
            table: "t".to_owned(),
            oid: Oid(20_000),
            from: "home".to_owned(),
            to: "hash(a)".to_owned(),
            phase: Phase::Waiting,
            rows_done: 0,
            rows_total: None,
            started_micros: 0,
        };
        let handle = changes.begin(change);
        assert!(!changes.is_copying(TxnId(7)));
        handle.copying(10);
        handle.copied_rows(4);
        handle.copied_rows(6);
        assert!(changes.is_copying(TxnId(7)) && !changes.is_copying(TxnId(8)));
        let listed = changes.list();
        assert_eq!((listed[0].rows_done, listed[0].rows_total), (10, Some(10)));
        handle.copied();
        assert!(!changes.is_copying(TxnId(7)));
        drop(handle);
        assert!(changes.list().is_empty());
    }
}

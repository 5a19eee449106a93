//! Tracks schema changes that move a table's rows, for the view `cortex.table_changes`.
//!
//! An entry exists from when the change starts waiting for the table until its transaction ends or
//! the change fails. Entries are local to this gateway. They only affect how long other
//! transactions wait for the table (`TableLocks`).

use std::{collections::BTreeMap, sync::Arc};

use cortex_shard_api::{Oid, TableDescriptor, TxnId, descriptor::Placement};
use parking_lot::{Mutex, MutexGuard};

/// The current phase of a change.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Phase {
    /// Waiting for the table's writers to finish.
    Waiting,
    /// Copying rows to their new shards. Reads use the old rows, which remain unchanged.
    Copying,
    /// All rows are copied. The switch happens at commit.
    Copied,
}

impl Phase {
    /// Returns the name shown in the view.
    pub const fn name(self) -> &'static str {
        match self {
            Phase::Waiting => "waiting for writers",
            Phase::Copying => "copying rows",
            Phase::Copied => "waiting for commit",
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
}

impl TableChanges {
    fn state(&self) -> MutexGuard<'_, State> {
        self.0.lock()
    }

    pub fn list(&self) -> Vec<TableChange> {
        self.state().changes.values().cloned().collect()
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

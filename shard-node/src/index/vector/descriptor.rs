//! Keeps the table descriptor with which an index reads rows.
//!
//! A shard has no catalog, so the index takes its descriptor from requests. That may be the
//! descriptor of a schema change that is then rolled back, and whose version is used again.

use std::sync::{Arc, atomic::Ordering};

use cortex_shard_api::TableDescriptor;

use super::{
    index::{Built, Index},
    saved,
};
use crate::{core::Core, table_versions::agree};

impl Index {
    /// Records the descriptor of a request: a schema change keeps the index, and may add columns
    /// that later rows have. Returns true if that leaves work for a worker.
    pub(super) fn learn(&self, table: &Arc<TableDescriptor>) -> bool {
        let known = self.table.load_full();
        if !agree(&known, table) {
            self.rival_table.store(Some(table.clone()));
            return true;
        }
        table.version > known.version
            && Arc::ptr_eq(&self.table.compare_and_swap(&known, table.clone()), &known)
    }

    /// True if these contents have the values that a reader with this descriptor would decode.
    pub(super) fn serves(&self, built: &Arc<Built>, table: &TableDescriptor) -> bool {
        // The contents are withdrawn before a rival is adopted, so this order cannot miss one.
        agree(&self.table.load(), table)
            && self.built.load().as_ref().is_some_and(|it| Arc::ptr_eq(it, built))
    }

    /// True if adopting this descriptor would undo the last adoption.
    pub(super) fn has_discarded(&self, table: &TableDescriptor) -> bool {
        self.discarded_table.load().as_ref().is_some_and(|it| agree(it, table))
            && !agree(&self.table.load(), table)
    }

    /// Drops everything that was read with a contradicted descriptor, so that the next step builds
    /// the index from the rows.
    pub(super) fn adopt_rival(&self, core: &Core) {
        let Some(table) = self.rival_table.load_full() else { return };
        if !agree(&self.table.load(), &table) {
            self.start_over(core, table);
        }
        // Cleared last, so that `status` never reports the old contents.
        self.rival_table.store(None);
    }

    fn start_over(&self, core: &Core, table: Arc<TableDescriptor>) {
        tracing::info!(
            shard = %self.shard,
            table = table.qualified_name(),
            index = %self.id.index,
            "a vector index has used a schema change that was rolled back; rebuilding the index \
             from its rows"
        );
        self.withdraw();
        saved::remove(self.shard, core.vectors.directory(), |id| *id == self.id);
        self.discarded_table.store(Some(self.table.swap(table)));
        self.table_needed.store(0, Ordering::Relaxed);
        *self.failure.lock() = None;
    }
}

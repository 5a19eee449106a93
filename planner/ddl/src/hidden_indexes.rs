//! Indexes of hash tables that users do not see: the one in primary key order, and replacements of
//! indexes whose entries begin with the slot.
//!
//! A replacement has the OID of its index and the state `WriteOnly` until it is complete.

use std::sync::Arc;

use cortex_query_planner::{
    PlanError,
    catalog::{Catalog, Table},
};
use cortex_shard_api::{
    StorageId, TableDescriptor,
    descriptor::{IndexDescriptor, IndexMethod, IndexState, Placement},
    version::is_spoken_by_all,
};
use cortex_sql_parser::ddl::{ConversionStep, QualifiedName};

use super::{Ddl, Work, table::ascending};

/// True if a conversion has work to do for the table.
pub fn needs_conversion(table: &TableDescriptor) -> bool {
    let is_pending = |index: &IndexDescriptor| index.state != IndexState::Public;
    lacks_key_order(table)
        || table.indexes.iter().any(|it| is_pending(it) || can_omit_slot(table, it))
}

/// True if the index has an old format that can be converted. A unique index contains the shard
/// key, so its lookups know the slot.
pub fn can_omit_slot(table: &TableDescriptor, index: &IndexDescriptor) -> bool {
    matches!(index.method, IndexMethod::Ordered)
        && !index.is_distinct()
        && index.has_slot(table)
        && is_spoken_by_all(IndexDescriptor::KEY_ORDER_SINCE)
}

fn lacks_key_order(table: &TableDescriptor) -> bool {
    table.has_slot()
        && !table.primary_key.is_empty()
        && !table.indexes.iter().any(|index| index.is_key_order() && !is_obsolete(table, index))
        && is_spoken_by_all(IndexDescriptor::KEY_ORDER_SINCE)
}

fn is_obsolete(table: &TableDescriptor, index: &IndexDescriptor) -> bool {
    if index.is_key_order() {
        return !table.has_slot() || index.plain_columns().as_ref() != Some(&table.primary_key);
    }
    index.state != IndexState::Public && !table.public_indexes().any(|it| it.oid == index.oid)
}

impl Ddl<'_> {
    /// Chooses the row keys of new storage. They omit the slot if they can, so that the rows are in
    /// primary key order without an index.
    pub(crate) fn choose_row_keys(&self, table: &mut Table) -> Result<(), PlanError> {
        let descriptor = Arc::make_mut(&mut table.descriptor);
        descriptor.omits_slot = is_spoken_by_all(TableDescriptor::OMITS_SLOT_SINCE)
            && matches!(&descriptor.placement, Placement::Hash { key, .. } if descriptor.primary_key.starts_with(key));
        for position in Vec::from_iter(descriptor.global_indexes()) {
            descriptor.indexes[position].omits_slot = true;
        }
        self.add_key_order(table, IndexState::Public)
    }

    /// Adds the index in primary key order if the table needs one. The index has no entries.
    fn add_key_order(&self, table: &mut Table, state: IndexState) -> Result<(), PlanError> {
        if !lacks_key_order(&table.descriptor) {
            return Ok(());
        }
        let columns = table.descriptor.primary_key.iter().copied().map(ascending).collect();
        let index = self.new_index("primary key order".to_owned(), false, false, columns)?;
        let index = IndexDescriptor { method: IndexMethod::KeyOrder, state, ..index };
        Arc::make_mut(&mut table.descriptor).indexes.push(index);
        Ok(())
    }

    /// Removes the hidden indexes that the command has made obsolete. This comes last, because the
    /// steps of a command refer to indexes by position.
    pub(crate) fn drop_obsolete_indexes(&mut self, before: &Catalog) {
        let tables = self.catalog.tables.clone();
        for table in before.tables.changes(&tables).filter_map(|(_, _, new)| new) {
            let descriptor = &table.descriptor;
            let positions = 0..descriptor.indexes.len();
            // CREATE INDEX CONCURRENTLY has just added the hidden index that it reports.
            let created = self.created;
            let is_dropped = |index: &IndexDescriptor| {
                is_obsolete(descriptor, index) && created != Some(index.oid)
            };
            for position in positions.rev().filter(|at| is_dropped(&descriptor.indexes[*at])) {
                let mut table = Table::clone(&self.catalog.tables[&descriptor.oid]);
                table.unlist_index(position);
                self.catalog.put_table(table);
            }
        }
    }

    /// Plans one step of an online conversion. It locks the table, and does no work on its rows.
    pub(crate) fn convert_indexes(
        &mut self,
        name: &QualifiedName,
        step: &ConversionStep,
    ) -> Result<(), PlanError> {
        let finished = match step {
            ConversionStep::BeginIndex(index) => return self.begin_index(index),
            ConversionStep::FinishIndex { index, filled, epoch } => {
                return self.finish_index(index, *filled, *epoch);
            }
            ConversionStep::AbandonIndex => return self.abandon_index(name),
            ConversionStep::Renew { table, renewed, moved } => {
                return self.renew_indexes(*table, renewed, moved);
            }
            ConversionStep::Begin => None,
            ConversionStep::Finish { filled, epoch } => Some((filled, epoch)),
        };
        let before = self.table(name)?.descriptor.clone();
        let mut table = self.next_version(before.oid)?;
        match finished {
            None => self.add_replacements(&before, &mut table)?,
            // Rows that moved during the fill may have been passed on neither shard.
            Some((_, epoch)) if *epoch != before.epoch() => return Ok(()),
            Some((filled, _)) => publish(&mut table, filled),
        }
        // Another conversion may have taken this step. A new version would interrupt its fill.
        let states = |table: &TableDescriptor| -> Vec<_> {
            table.indexes.iter().map(|index| (index.storage, index.state)).collect()
        };
        let has_leftover = before.indexes.iter().any(|index| is_obsolete(&before, index));
        if states(&before) == states(&table.descriptor) && !has_leftover {
            return Ok(());
        }
        self.work.push(Work::Lock(before));
        self.catalog.put_table(table);
        Ok(())
    }

    fn add_replacements(
        &self,
        before: &TableDescriptor,
        table: &mut Table,
    ) -> Result<(), PlanError> {
        for old in before.public_indexes().filter(|index| can_omit_slot(before, index)) {
            // An interrupted conversion has left its replacements.
            if before.indexes.iter().any(|it| it.oid == old.oid && it.is_internal()) {
                continue;
            }
            let new = IndexDescriptor {
                storage: self.catalog.ids.storage()?,
                state: IndexState::WriteOnly,
                omits_slot: true,
                included: table.included_in(old.oid).to_vec(),
                ..old.clone()
            };
            Arc::make_mut(&mut table.descriptor).indexes.push(new);
        }
        self.add_key_order(table, IndexState::WriteOnly)
    }
}

/// Lets queries use the filled indexes.
fn publish(table: &mut Table, filled: &[StorageId]) {
    for storage in filled {
        let indexes = &mut Arc::make_mut(&mut table.descriptor).indexes;
        let is_filled =
            |it: &IndexDescriptor| it.storage == *storage && it.state != IndexState::Public;
        let Some(position) = indexes.iter().position(is_filled) else { continue };
        if indexes[position].is_key_order() {
            indexes[position].state = IndexState::Public;
            continue;
        }
        let IndexDescriptor { oid, storage, included, .. } = table.unlist_index(position);
        let indexes = &mut Arc::make_mut(&mut table.descriptor).indexes;
        if let Some(index) = indexes.iter_mut().find(|index| index.oid == oid) {
            (index.storage, index.omits_slot, index.included) = (storage, true, included);
        }
    }
}

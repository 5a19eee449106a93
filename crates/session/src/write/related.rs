//! Finds the other tables that a write may affect.

use std::{collections::BTreeSet, sync::Arc};

use cortex_planner::catalog::{Catalog, Table};
use cortex_shard_api::{Oid, TableDescriptor};

/// Tables that foreign keys connect with this one, in either direction, transitively: cascades may
/// reach them.
pub(crate) fn related(catalog: &Catalog, table: &Table) -> Arc<[Arc<TableDescriptor>]> {
    let neighbours = |descriptor: &TableDescriptor| -> Vec<Oid> {
        let parents = descriptor.foreign_keys.iter().map(|key| key.parent);
        parents.chain(descriptor.referenced_by.iter().copied()).collect()
    };
    let mut seen = BTreeSet::from([table.descriptor.oid]);
    let mut open = neighbours(&table.descriptor);
    let mut found = Vec::new();
    while let Some(oid) = open.pop() {
        if !seen.insert(oid) {
            continue;
        }
        if let Some(table) = catalog.tables.get(&oid) {
            open.extend(neighbours(&table.descriptor));
            found.push(table.descriptor.clone());
        }
    }
    found.into()
}

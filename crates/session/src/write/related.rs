//! Finds the other tables that a write may affect.

use std::{collections::BTreeMap, sync::Arc};

use cortex_planner::catalog::{Catalog, Table};
use cortex_shard_api::{Oid, TableDescriptor};

/// Tables that foreign keys connect with this one, in either direction, transitively: cascades may
/// reach them.
pub(crate) fn related(catalog: &Catalog, table: &Table) -> Arc<[Arc<TableDescriptor>]> {
    let own = &table.descriptor;
    if own.foreign_keys.is_empty() && own.referenced_by.is_empty() {
        return Arc::default();
    }
    connected(catalog, [table]).into_values().filter(|it| it.oid != own.oid).cloned().collect()
}

/// Returns these tables and all that are `related` to one of them.
pub(crate) fn connected<'a>(
    catalog: &'a Catalog,
    tables: impl IntoIterator<Item = &'a Table>,
) -> BTreeMap<Oid, &'a Arc<TableDescriptor>> {
    let mut open = Vec::from_iter(tables.into_iter().map(|it| &it.descriptor));
    let mut found = BTreeMap::from_iter(open.iter().map(|it| (it.oid, *it)));
    while let Some(table) = open.pop() {
        let parents = table.foreign_keys.iter().map(|key| &key.parent);
        for next in parents.chain(&table.referenced_by).filter_map(|it| catalog.tables.get(it)) {
            found.entry(next.descriptor.oid).or_insert_with(|| {
                open.push(&next.descriptor);
                &next.descriptor
            });
        }
    }
    found
}

//! Changes the placements of several tables at once, and adopts storage that was filled beforehand.

use std::sync::Arc;

use cortex_query_planner::{
    PlanError, PlanErrorKind,
    catalog::{Catalog, Table},
};
use cortex_shard_api::{Oid, StorageId, TableDescriptor};
use cortex_sql_parser::ddl::{
    AlterAction, AlterTable, DdlCommand, ObjectKind, Place, QualifiedName,
};

use super::{Ddl, Work};

/// Returns the old and the new descriptor of each table whose rows have got other storage.
#[doc(hidden)]
pub fn moved_tables(before: &Catalog, after: &Catalog) -> Vec<[Arc<TableDescriptor>; 2]> {
    let changes = before.tables.changes(&after.tables);
    let both =
        changes.filter_map(|(_, old, new)| Some([old?, new?].map(|it| it.descriptor.clone())));
    both.filter(|[old, new]| old.storage != new.storage).collect()
}

/// Returns a descriptor with other storage: that of the rows, and then that of each index.
#[doc(hidden)]
pub fn with_storages(table: &TableDescriptor, storages: &[StorageId]) -> Option<TableDescriptor> {
    let (rows, indexes) = storages.split_first().filter(|it| it.1.len() == table.indexes.len())?;
    let mut table = TableDescriptor { storage: *rows, ..table.clone() };
    table.indexes.iter_mut().zip(indexes).for_each(|(index, storage)| index.storage = *storage);
    Some(table)
}

impl Ddl<'_> {
    pub(crate) fn place_tables(&mut self, command: &Place) -> Result<(), PlanError> {
        for (oid, options) in &command.tables {
            let Some(table) = self.catalog.tables.get(oid).map(|it| &it.descriptor) else {
                let message = format!("relation with OID {oid} does not exist");
                return Err(PlanError::new(PlanErrorKind::UndefinedTable, message));
            };
            let (schema, name) = (Some(table.schema.clone()), table.name.clone());
            let action =
                options.clone().map_or(AlterAction::BringFamilyHome, AlterAction::SetOptions);
            self.command(&DdlCommand::AlterTable(AlterTable {
                kind: ObjectKind::Table,
                name: QualifiedName { schema, name, position: None },
                is_only: false,
                if_exists: false,
                actions: vec![action],
            }))?;
        }
        Ok(())
    }

    /// Gives the moved tables the filled storage instead of copying their rows. The caller checks
    /// that this storage has the rows and the layout that the plan needs.
    pub(crate) fn adopt_storages(&mut self, before: &Catalog, filled: &[(Oid, Vec<StorageId>)]) {
        let mut moved = Vec::new();
        for [_, new] in moved_tables(before, &self.catalog) {
            moved.push(new.oid);
            let storages = filled.iter().find(|it| it.0 == new.oid);
            if let Some(adopted) = storages.and_then(|it| with_storages(&new, &it.1)) {
                let table = Table::clone(&self.catalog.tables[&new.oid]);
                self.catalog.put_table(Table { descriptor: Arc::new(adopted), ..table });
            }
        }
        self.work.retain(|it| !matches!(it, Work::Convert { to, .. } if moved.contains(&to.oid)));
    }
}

//! Plans the schema changes of CREATE INDEX CONCURRENTLY.
//!
//! The index is first added as a hidden one. Its name, options and dependencies enter the catalog
//! only with the last step, which is an ordinary CREATE INDEX that takes over the hidden entries.

use std::sync::Arc;

use cortex_query_planner::{PlanError, catalog::Table};
use cortex_shard_api::{
    Oid, TableDescriptor,
    descriptor::{IndexDescriptor, IndexState},
};
use cortex_sql_parser::ddl::{CreateIndex, DdlCommand, QualifiedName};

use super::{Ddl, Work};

impl Ddl<'_> {
    /// Plans CREATE INDEX. Returns the table and the new index, if all its work is to build that
    /// index.
    fn plan_build(
        &mut self,
        command: &CreateIndex,
    ) -> Result<Option<(Arc<TableDescriptor>, usize)>, PlanError> {
        self.authorize(&DdlCommand::CreateIndex(command.clone()))?;
        self.create_index(command)?;
        Ok(match &self.work[..] {
            [Work::Lock(_), Work::BuildIndex { table, index }] => Some((table.clone(), *index)),
            _ => None,
        })
    }

    /// Adds the hidden index, and reports it as created. Changes nothing for an index that cannot be
    /// built in this way.
    pub(crate) fn begin_index(&mut self, command: &CreateIndex) -> Result<(), PlanError> {
        let before = self.catalog.clone();
        let planned = self.plan_build(command)?;
        (self.catalog, self.created) = (before, None);
        self.work.clear();
        self.notices.clear();
        let Some((planned, position)) = planned else { return Ok(()) };
        let index = &planned.indexes[position];
        // Expired duplicates must be deleted first, which needs the table's lock.
        if index.vector().is_some() || index.unique && planned.ttl.is_some() {
            return Ok(());
        }
        self.work.push(Work::Lock(self.table_by_oid(planned.oid)?.descriptor.clone()));
        let mut table = self.next_version(planned.oid)?;
        let hidden = IndexDescriptor { state: IndexState::WriteOnly, ..index.clone() };
        Arc::make_mut(&mut table.descriptor).indexes.push(hidden);
        self.catalog.put_table(table);
        self.created = Some(index.oid);
        Ok(())
    }

    /// Creates the index. If the hidden index `filled` is gone, or rows have moved since `epoch`,
    /// the index is built under the table's lock.
    pub(crate) fn finish_index(
        &mut self,
        command: &CreateIndex,
        filled: Oid,
        epoch: u64,
    ) -> Result<(), PlanError> {
        let Some((planned, position)) = self.plan_build(command)? else {
            // For example, another session has created an index of this name.
            return self.abandon_index(&command.table);
        };
        // Any other change of the table would have removed the hidden index, so it has the
        // definition of the new one.
        let hidden = planned.indexes.iter().position(|index| index.oid == filled);
        let Some(hidden) = hidden.filter(|_| planned.epoch() == epoch) else { return Ok(()) };
        self.work.pop();
        let mut table = Table::clone(&*self.table_by_oid(planned.oid)?);
        let indexes = &mut Arc::make_mut(&mut table.descriptor).indexes;
        // The hidden index is dropped as obsolete, now with the empty storage.
        (indexes[position].storage, indexes[hidden].storage) =
            (indexes[hidden].storage, indexes[position].storage);
        self.catalog.put_table(table);
        Ok(())
    }

    /// Gives the table a new version, which drops its unfinished indexes.
    pub(crate) fn abandon_index(&mut self, name: &QualifiedName) -> Result<(), PlanError> {
        let before = self.table(name)?.descriptor.clone();
        let table = self.next_version(before.oid)?;
        self.work.push(Work::Lock(before));
        self.catalog.put_table(table);
        Ok(())
    }
}

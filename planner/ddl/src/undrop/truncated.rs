//! Restores the rows that a TRUNCATE removed, into their table or as a new table.

use std::sync::Arc;

use cortex_catalog::{
    Catalog, ConstraintProperties, IndexProperties, Table, dropped::DroppedTable,
};
use cortex_query_planner::PlanError;
use cortex_shard_api::{Datum, Oid, ScalarExpr};

use super::cannot_restore;
use crate::{Ddl, Work};

impl Ddl<'_> {
    /// Makes a new table of the columns, the primary key and the TTL. All other parts, and the
    /// privileges, still belong to the truncated table.
    pub(super) fn reduce_to_rows(&self, table: &mut Table) -> Result<(), PlanError> {
        let ids = &self.catalog.ids;
        while let Some(position) = table.descriptor.indexes.iter().rposition(|it| !it.is_internal())
        {
            table.remove_index(position);
        }
        for constraint in table.constraint_oids() {
            table.set_constraint_properties(constraint, ConstraintProperties::default());
        }
        if let Some((_, index)) = table.primary_key_oids {
            table.set_index_properties(index, IndexProperties::default());
            table.primary_key_oids = Some((ids.oid()?, ids.oid()?));
        }
        for column in &mut table.columns {
            (column.default, column.identity, column.inherits_default) = (None, None, None);
        }
        (table.check_sql, table.triggers, table.grants, table.statistics_targets) =
            Default::default();
        (table.row_security.policies, table.row_security.is_forced) = Default::default();
        (table.replication, table.hints) = Default::default();
        let descriptor = Arc::make_mut(&mut table.descriptor);
        (descriptor.checks, descriptor.generated) = Default::default();
        descriptor.oid = ids.oid()?;
        for index in &mut descriptor.indexes {
            index.oid = ids.oid()?;
        }
        Ok(())
    }

    /// Copies the current and the retained rows into new storage. Inserts into the current storage
    /// could commit on only some shards.
    pub(super) fn add_truncated_rows(
        &mut self,
        record: &DroppedTable,
        mut retained: Table,
        then: &Catalog,
        validates: bool,
    ) -> Result<(), PlanError> {
        let (oid, table) = (record.table, self.table_by_oid(record.table)?);
        self.work.push(Work::Lock(table.descriptor.clone()));
        let columns = column_sources(record, &retained, &table)?;
        retained.descriptor = self.unfenced(&retained.descriptor)?;
        self.work.push(Work::Lock(retained.descriptor.clone()));
        // The steps of a conversion need a table in the catalog, but its names must not be found.
        retained.schema = Oid::INVALID;
        let source = retained.descriptor.oid;
        self.catalog.put_table(retained);
        self.follow_values(source, then)?;
        let from = self.table_by_oid(source)?.descriptor.clone();
        self.catalog.remove_table(source);
        self.move_rows(table.descriptor.clone(), Table::clone(&table))?;
        let to = self.table_by_oid(oid)?.descriptor.clone();
        self.work.push(Work::Convert { from, to, columns });
        (0..table.descriptor.foreign_keys.len())
            .try_for_each(|at| self.check_restored_rows(oid, at, validates))
    }
}

/// Returns the value of each current column for a retained row. Columns never change position.
fn column_sources(
    record: &DroppedTable,
    retained: &Table,
    table: &Table,
) -> Result<Arc<[ScalarExpr]>, PlanError> {
    let descriptor = &table.descriptor;
    let sources = descriptor.columns.iter().enumerate().map(|(position, column)| {
        if column.dropped || descriptor.generation(position).is_some() {
            return Ok(ScalarExpr::Literal { value: Datum::Null, ty: column.ty });
        }
        match retained.descriptor.columns.get(position) {
            None => Ok(table.default_of(position)),
            Some(old) if old.ty == column.ty && !record.converted.contains(&position) => {
                Ok(ScalarExpr::Column { position, ty: old.ty })
            }
            Some(_) => Err(cannot_restore(
                &descriptor.name,
                &format!("ALTER TYPE has changed column \"{}\"", column.name),
                "Restore the rows as a separate table with new_name.",
            )),
        }
    });
    sources.collect()
}

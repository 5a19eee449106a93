//! Keeps the stored results of `enum_first`, `enum_last` and `enum_range` up to date.
//!
//! As in PostgreSQL, stored rows are not checked again.

use cortex_query_planner::{PlanError, bind::update_enum_calls, catalog::Table};
use cortex_shard_api::Oid;

use super::Ddl;

impl Ddl<'_> {
    /// Updates all domains and tables after an enum type has got a new value.
    pub(crate) fn follow_enum_calls(&mut self) -> Result<(), PlanError> {
        self.edit_domains(|ddl, exprs| update_enum_calls(exprs, &ddl.catalog.enums));
        let tables = Vec::from_iter(self.catalog.tables.keys().copied());
        tables.into_iter().try_for_each(|it| self.follow_enum_calls_in(it))
    }

    pub(crate) fn follow_enum_calls_in(&mut self, oid: Oid) -> Result<(), PlanError> {
        let old = self.table_by_oid(oid)?;
        let mut table = Table::clone(&old);
        if update_enum_calls(table.expressions_mut(), &self.catalog.enums) {
            self.put_refreshed(&old, table);
        }
        Ok(())
    }
}

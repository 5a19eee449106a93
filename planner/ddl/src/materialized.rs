//! Plans materialized views. Each is a view (the query) and a table (the rows) with one OID.

use cortex_query_planner::{
    PlanError, PlanErrorKind,
    catalog::{Table, View},
};
use cortex_shard_api::Oid;
use cortex_sql_parser::ddl::{AsQuery, ObjectKind, QualifiedName};

use super::{Ddl, Work};

impl Ddl<'_> {
    /// Gives a new table the query that it is filled from.
    pub(crate) fn put_definition(
        &mut self,
        oid: Oid,
        definition: &AsQuery,
    ) -> Result<(), PlanError> {
        let bound = self.bind_view_query(&definition.query)?;
        let table = self.table_by_oid(oid)?;
        let columns = table.descriptor.live_columns();
        self.catalog.put_view(View {
            oid,
            schema: table.schema,
            owner: table.owner,
            name: table.descriptor.name.clone(),
            sql: bound.sql,
            columns: columns.map(|(_, column)| (column.name.clone(), column.ty)).collect(),
            // The collations are stored with the table.
            collations: Vec::new(),
            domains: bound.domains,
            depends_on: bound.relations,
            uses: self.recorded(bound.uses).filter(|_| !bound.has_unresolved_names),
            is_populated: definition.with_data,
            ..View::default()
        });
        Ok(())
    }

    /// Plans REFRESH: the table switches to new storage, which is filled afterwards. Other sessions
    /// read the old rows until commit, so CONCURRENTLY needs no extra work.
    pub(crate) fn refresh(
        &mut self,
        name: &QualifiedName,
        with_data: bool,
        concurrently: bool,
    ) -> Result<(), PlanError> {
        let Some(oid) = self.lookup(name)? else { return Err(super::undefined_relation(name)) };
        let name = &name.name;
        match self.kind_of(oid) {
            ObjectKind::MaterializedView => {}
            ObjectKind::Table => {
                let message = format!("\"{name}\" is not a materialized view");
                return Err(PlanError::new(PlanErrorKind::Unsupported, message));
            }
            _ => {
                let message = format!("\"{name}\" is not a table or materialized view");
                return Err(PlanError::new(PlanErrorKind::WrongObjectType, message));
            }
        }
        let mut table = Table::clone(&*self.table_by_oid(oid)?);
        if concurrently {
            self.check_concurrent_refresh(&table, with_data)?;
        }
        self.work.push(Work::Lock(table.descriptor.clone()));
        self.move_storage(&mut table)?;
        self.catalog.put_table(table);
        if let Some(view) = self.catalog.views.get(&oid) {
            let view = View { is_populated: with_data, ..View::clone(view) };
            self.catalog.put_view(view);
        }
        self.created = Some(oid);
        Ok(())
    }

    /// Applies PostgreSQL's conditions for CONCURRENTLY, so that a statement works on both systems.
    fn check_concurrent_refresh(&self, table: &Table, with_data: bool) -> Result<(), PlanError> {
        let descriptor = &table.descriptor;
        if self.catalog.views.get(&descriptor.oid).is_some_and(|view| !view.is_populated) {
            let message = "CONCURRENTLY cannot be used when the materialized view is not populated";
            return Err(PlanError::new(PlanErrorKind::Unsupported, message));
        }
        if !with_data {
            let message = "CONCURRENTLY and WITH NO DATA options cannot be used together";
            return Err(PlanError::new(PlanErrorKind::Syntax, message));
        }
        if descriptor.indexes.iter().any(|index| index.unique && index.plain_columns().is_some()) {
            return Ok(());
        }
        let name = descriptor.qualified_name();
        let message = format!("cannot refresh materialized view \"{name}\" concurrently");
        Err(PlanError::new(PlanErrorKind::WrongState, message).with_hint(
            "Create a unique index with no WHERE clause on one or more columns of the \
             materialized view.",
        ))
    }
}

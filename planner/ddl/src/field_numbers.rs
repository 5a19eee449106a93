//! Updates the fields that bound expressions select, after a row type has lost a field.
//!
//! A bound expression selects a field by its index in the value, which has no dropped fields.

use cortex_query_planner::{
    PlanError, PlanErrorKind,
    bind::records::numbered_fields,
    catalog::{Catalog, TypeDefinition, UserType, dependencies::Object, links::Link},
};
use cortex_shard_api::{Datum, Oid, ScalarExpr, expr::children_mut, value::row_type::RowTypeId};

use super::{Ddl, Work};

impl Ddl<'_> {
    pub(crate) fn follow_field_numbers(&mut self, before: &Catalog) -> Result<(), PlanError> {
        let types = before
            .types
            .changes(&self.catalog.types)
            .filter_map(|it| it.2.map(|_| RowTypeId::Composite(*it.0)));
        let tables = before
            .tables
            .changes(&self.catalog.tables)
            .filter_map(|it| it.2.map(|_| RowTypeId::Relation(*it.0)));
        let layout = |catalog: &Catalog, id| {
            Vec::from_iter(numbered_fields(catalog, id).into_iter().map(|it| (it.0, it.1.ty)))
        };
        if types.chain(tables).all(|id| layout(&self.catalog, id).starts_with(&layout(before, id)))
        {
            return Ok(());
        }
        for mut ty in Vec::from_iter(self.catalog.types.values().map(|it| UserType::clone(it))) {
            if let TypeDefinition::Domain(domain) = &mut ty.definition
                && self.renumber(before, Object::Type(ty.oid), domain.expressions_mut())?
            {
                self.catalog.put_type(ty);
            }
        }
        let tables =
            Vec::from_iter(self.catalog.linked_tables(Link::Fields).map(|it| it.descriptor.oid));
        tables.into_iter().try_for_each(|it| self.follow_field_numbers_in(it, before))
    }

    pub(crate) fn follow_field_numbers_in(
        &mut self,
        oid: Oid,
        before: &Catalog,
    ) -> Result<(), PlanError> {
        let (old, mut table) =
            (self.table_by_oid(oid)?.descriptor.clone(), self.next_version(oid)?);
        if self.renumber(before, Object::Relation(oid), table.expressions_mut())? {
            self.work.push(Work::Lock(old));
            self.catalog.put_table(table);
        }
        Ok(())
    }

    /// Returns true if an index has changed. Fails with 2BP01 if a selected field is lost.
    fn renumber(
        &self,
        before: &Catalog,
        owner: Object,
        mut pending: Vec<&mut ScalarExpr>,
    ) -> Result<bool, PlanError> {
        let mut is_changed = false;
        while let Some(expr) = pending.pop() {
            if let ScalarExpr::Call { function, args, .. } = expr
                && function.starts_with("cortex_field(")
                && let [row, ScalarExpr::Literal { value: Datum::Int4(index), .. }, _] =
                    &mut args[..]
                && let Some(id) = RowTypeId::of(row.ty())
                && let Some((number, field)) = numbered_fields(before, id).get(*index as usize)
            {
                let current = numbered_fields(&self.catalog, id)
                    .iter()
                    .position(|it| it.0 == *number && it.1.ty == field.ty);
                let current = current.ok_or_else(|| {
                    let message = format!(
                        "cannot change field \"{}\" because an expression of {} uses it",
                        field.name,
                        self.describe(owner)
                    );
                    PlanError::new(PlanErrorKind::DependentObjects, message)
                        .with_hint("Drop the trigger, default or check first.")
                })? as i32;
                is_changed |= std::mem::replace(index, current) != current;
            }
            pending.extend(children_mut(expr));
        }
        Ok(is_changed)
    }
}

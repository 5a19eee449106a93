//! `ALTER TYPE ... RENAME VALUE`.
//!
//! An enum value contains its label, so every stored copy of the value is replaced: in rows, in
//! index entries and in the constants of stored expressions. `follow` updates SQL strings.

use std::sync::Arc;

use cortex_functions::registry;
use cortex_query_planner::{
    PlanError,
    catalog::{
        Catalog, Table, TypeDefinition,
        expressions::{index_expressions, visit_constants},
        lineage::BoundClause,
    },
};
use cortex_shard_api::{
    Datum, Oid, ScalarExpr, SqlType, TableDescriptor, TypeMod, value::enumerated::place,
};

use super::{Ddl, Work, placement::same_columns};

/// A value of an enum type before and after the command, in its stored form.
pub(crate) struct RenamedValue<'a> {
    pub ty: SqlType,
    pub old: &'a str,
    pub new: &'a str,
}

impl RenamedValue<'_> {
    fn is_of_type(&self, ty: TypeMod) -> bool {
        ty.ty.element().unwrap_or(ty.ty) == self.ty
    }

    /// Replaces the old value in a value or an array of the type. Returns whether it was there.
    fn replace(&self, value: &mut Datum) -> bool {
        match value {
            // A temporary table can have the label of an even earlier version.
            Datum::Enum(stored) if place(stored) == place(self.old) && **stored != *self.new => {
                *stored = self.new.into();
                true
            }
            Datum::Array(array) => {
                array.elements.iter_mut().map(|it| usize::from(self.replace(it))).sum::<usize>() > 0
            }
            _ => false,
        }
    }

    /// Replaces the old value in constants. Returns whether any of the expressions changed.
    fn replace_in<'e>(&self, exprs: impl IntoIterator<Item = &'e mut ScalarExpr>) -> bool {
        let mut is_changed = false;
        for expr in exprs {
            visit_constants(expr, &mut |value, ty| {
                is_changed |= self.is_of_type(ty) && self.replace(value);
            });
        }
        is_changed
    }

    /// Returns the expression that computes the new content of a column of the type.
    fn conversion(&self, column: ScalarExpr) -> Result<ScalarExpr, PlanError> {
        let constant = |value: &str| ScalarExpr::literal(Datum::Enum(value.into()), self.ty);
        let (old, new, ty) = (constant(self.old), constant(self.new), column.ty());
        if ty.ty.element().is_some() {
            let call = registry::resolve_function("array_replace", &[ty.ty, self.ty, self.ty])?;
            let args = vec![column, old, new];
            return Ok(ScalarExpr::Call { function: call.signature, args, ty });
        }
        let is_old = ScalarExpr::Call {
            function: registry::resolve_operator("=", Some(self.ty), self.ty)?.signature,
            args: vec![column.clone(), old],
            ty: TypeMod::plain(SqlType::Bool),
        };
        let otherwise = Some(Box::new(column));
        Ok(ScalarExpr::Case { branches: vec![(is_old, new)], otherwise, ty })
    }
}

impl Ddl<'_> {
    /// Replaces a renamed enum value in all domains and tables.
    pub(crate) fn replace_value(&mut self, value: &RenamedValue<'_>) -> Result<(), PlanError> {
        self.edit_domains(|_, exprs| value.replace_in(exprs));
        let tables: Vec<Oid> = self.catalog.tables.keys().copied().collect();
        tables.into_iter().try_for_each(|table| self.replace_value_in(table, value))
    }

    /// Gives one table the values that were renamed or added since an earlier version.
    pub(crate) fn follow_labels_in(&mut self, oid: Oid, before: &Catalog) -> Result<(), PlanError> {
        let types = self.catalog.types.clone();
        let (mut renamed, mut has_enums) = (Vec::new(), false);
        for (_, old, new) in before.types.changes(&types) {
            let (Some(old), Some(new)) = (old, new) else { continue };
            let (TypeDefinition::Enum(earlier), TypeDefinition::Enum(values)) =
                (&old.definition, &new.definition)
            else {
                continue;
            };
            let ty = new.sql_type().ty;
            has_enums = true;
            for old in earlier.iter().filter(|it| values.binary_search(it).is_err()) {
                if let Some(new) = values.iter().find(|it| place(it) == place(old)) {
                    renamed.push(RenamedValue { ty, old, new });
                }
            }
        }
        if !renamed.is_empty() {
            renamed.iter().try_for_each(|it| self.replace_value_in(oid, it))?;
            self.follow_labels_in_bounds(oid, &renamed)?;
        }
        if has_enums { self.follow_enum_calls_in(oid) } else { Ok(()) }
    }

    /// Derives the bounds of a partition whose ancestors and siblings may not have followed yet.
    fn follow_labels_in_bounds(
        &mut self,
        oid: Oid,
        renamed: &[RenamedValue<'_>],
    ) -> Result<(), PlanError> {
        let (table, mut followed) = (self.table_by_oid(oid)?, self.catalog.clone());
        for member in self.catalog.ancestors(&table).into_iter().chain([&table]) {
            // Only the bounds of a default partition depend on its siblings.
            let is_default = member.lineage.bound.as_ref().is_some_and(BoundClause::is_default);
            let parent = self.catalog.parents(member).filter(|_| is_default);
            let siblings = parent.flat_map(|it| self.catalog.children(it.descriptor.oid));
            for relative in siblings.chain([member]) {
                let mut relative = Table::clone(relative);
                for value in renamed {
                    value.replace_in(relative.expressions_mut());
                }
                followed.put_table(relative);
            }
        }
        self.set_bounds(oid, followed.bounds_of(&table)?).map(drop)
    }

    fn replace_value_in(&mut self, oid: Oid, value: &RenamedValue<'_>) -> Result<(), PlanError> {
        let from = self.table_by_oid(oid)?.descriptor.clone();
        let is_in_field = |column: &cortex_shard_api::descriptor::ColumnDescriptor| {
            super::composite::contains(&self.catalog, column.ty, &|it| value.is_of_type(it))
        };
        if let Some((_, column)) = from.live_columns().find(|it| is_in_field(it.1)) {
            return Err(PlanError::unsupported(
                format!(
                    "cannot rename a value that the fields of column \"{}\" of table \"{}\" can hold",
                    column.name, from.name
                ),
                "Add a new value, and update the rows.",
            ));
        }
        let stores_type = from.live_columns().any(|(_, column)| value.is_of_type(column.ty));
        let mut table = self.next_version(oid)?;
        if !value.replace_in(table.expressions_mut()) && !stores_type {
            return Ok(());
        }
        self.work.push(Work::Lock(from.clone()));
        self.describe_indexes(&mut table);
        // An index expression can produce the value although no column has the type.
        let mut indexed: Vec<ScalarExpr> =
            from.indexes.iter().flat_map(index_expressions).cloned().collect();
        if stores_type || value.replace_in(&mut indexed) {
            let mut columns = same_columns(&from).to_vec();
            let descriptor = Arc::make_mut(&mut table.descriptor);
            for (column, conversion) in descriptor.columns.iter_mut().zip(&mut columns) {
                if !column.dropped && value.is_of_type(column.ty) {
                    value.replace(&mut column.missing);
                    *conversion = value.conversion(conversion.clone())?;
                }
            }
            self.move_storage(&mut table)?;
            // Each row stays in its partition, whose bounds get the new label later.
            let to =
                Arc::new(TableDescriptor { bounds: Vec::new(), ..(*table.descriptor).clone() });
            self.work.push(Work::Convert { from, to, columns: columns.into() });
        }
        self.catalog.put_table(table);
        Ok(())
    }
}

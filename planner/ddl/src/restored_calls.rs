//! Restores the calls in checks, generated columns and index keys of release 0.3, which stored only
//! the body of a function.
//!
//! A call is restored if binding it gives exactly the stored expression, so no row or entry changes.

use std::{collections::BTreeMap, sync::Arc};

use cortex_query_planner::catalog::{
    Table,
    deparse::{Deparser, column_names, quote},
    dependencies::Object,
    routines::{DeclaredType, ParameterMode, Routine},
    written_calls::{inlined_routines, unmarked},
};
use cortex_shard_api::{
    Oid, ScalarExpr,
    descriptor::{ColumnDescriptor, IndexDescriptor},
    expr::children,
};
use cortex_sql_parser::parse_stored_expr;

use super::Ddl;

impl Ddl<'_> {
    /// Returns a check or generation expression with the calls of its source text, if it contains
    /// the body of a routine with one of these names.
    pub(crate) fn with_restored_calls(
        &self,
        names: &[&str],
        object: Object,
        table: &Table,
        stored: &ScalarExpr,
        source: &str,
    ) -> Option<ScalarExpr> {
        let text = source.to_lowercase();
        let schemas = Vec::from_iter(
            self.earlier_routines()
                .filter(|it| text.contains(&it.name.to_lowercase()))
                .map(|it| it.schema),
        );
        if schemas.is_empty() || !inlined_routines(stored).is_empty() {
            return None;
        }
        let bound = self.as_system([table.schema].into_iter().chain(schemas), |ddl| {
            ddl.bind_as(object, table, &parse_stored_expr(source)?)
        });
        bound.ok().filter(|it| self.restores(names, object, it, stored))
    }

    /// Returns the keys of an index that are calls, by position. Release 0.3 stored no source text
    /// of a key, but named the key after its outermost function.
    pub(crate) fn restored_keys(
        &self,
        names: &[&str],
        table: &Table,
        index: &IndexDescriptor,
    ) -> Vec<(usize, ScalarExpr)> {
        let keys = index.expressions.iter().zip(table.written_keys(index)).enumerate();
        let restored = keys
            .filter(|(_, (_, written))| inlined_routines(written).is_empty())
            .filter_map(|(place, (key, _))| {
                // Further keys of the same name have a number.
                let is_named = |it: &&Routine| {
                    key.name
                        .strip_prefix(it.name.as_str())
                        .is_some_and(|rest| rest.bytes().all(|it| it.is_ascii_digit()))
                };
                let calls = self.earlier_routines().filter(is_named).filter_map(|routine| {
                    self.as_system([routine.schema], |ddl| {
                        ddl.as_call_of(routine, table, &key.expr)
                    })
                });
                // Functions of several schemas can have the same name and body.
                let mut calls = Vec::from_iter(calls);
                let call = calls.pop().filter(|_| calls.is_empty())?;
                self.restores(names, Object::Relation(table.descriptor.oid), &call, &key.expr)
                    .then_some((place, call))
            });
        restored.collect()
    }

    /// Returns the marked call of a routine that binds to `stored`, possibly under casts.
    fn as_call_of(
        &self,
        routine: &Routine,
        table: &Table,
        stored: &ScalarExpr,
    ) -> Option<ScalarExpr> {
        let call =
            self.solved_call(routine, table, stored).filter(|it| unmarked(it).is_same(stored));
        call.or_else(|| {
            let ScalarExpr::Cast { arg, to, explicit } = stored else { return None };
            let arg = Box::new(self.as_call_of(routine, table, arg)?);
            Some(ScalarExpr::Cast { arg, to: *to, explicit: *explicit })
        })
    }

    /// Binds a call whose arguments are the parts of `stored` at the places of the parameters.
    fn solved_call(
        &self,
        routine: &Routine,
        table: &Table,
        stored: &ScalarExpr,
    ) -> Option<ScalarExpr> {
        let schema = &self.catalog.schemas.get(&routine.schema)?.name;
        let call = |args: Vec<String>| {
            let args = routine.inputs().zip(args).map(|(parameter, arg)| match parameter.mode {
                ParameterMode::Variadic => format!("VARIADIC {arg}"),
                _ => arg,
            });
            let args = Vec::from_iter(args).join(", ");
            parse_stored_expr(&format!("{}.{}({args})", quote(schema), quote(&routine.name))).ok()
        };
        let (namespace, parameters) = (self.namespace(), self.parameter_row(routine)?);
        let body = self
            .env
            .binder
            .expression(&namespace, &parameters, &call(column_names(&parameters))?)
            .ok()?;
        let mut found = BTreeMap::new();
        match_parameters(&body, stored, &mut found);
        let deparser =
            Deparser { catalog: &self.catalog, columns: &column_names(table), pretty: false };
        let args = (0..parameters.columns.len())
            .map(|at| found.get(&at).map(|it| deparser.rebindable(it)));
        let call = call(args.collect::<Option<_>>()?)?;
        let ty = self.env.binder.expression(&namespace, table, &call).ok()?.ty();
        self.env
            .binder
            .generation(&namespace, table, &routine.name, ty, &call)
            .ok()
            .filter(|it| inlined_routines(it).first() == Some(&routine.oid))
    }

    /// Returns a row with one column for each input parameter, unless one is polymorphic.
    fn parameter_row(&self, routine: &Routine) -> Option<Table> {
        let mut row = self.value_alone(cortex_shard_api::SqlType::Bool.into(), None).ok()?;
        let columns = &mut Arc::make_mut(&mut row.descriptor).columns;
        let model = columns.pop()?;
        for (at, parameter) in routine.inputs().enumerate() {
            let DeclaredType::Value(ty, _) = parameter.ty else { return None };
            columns.push(ColumnDescriptor { name: format!("p{at}"), ty, ..model.clone() });
        }
        row.columns.resize(columns.len(), Default::default());
        Some(row)
    }

    /// Returns the routines that release 0.3 created.
    fn earlier_routines(&self) -> impl Iterator<Item = &Routine> {
        self.catalog
            .routines
            .values()
            .map(|it| &**it)
            .filter(|it| !it.uses.contains(&Object::Routine(it.oid)))
    }

    /// True if `bound` may replace `stored`, and has the body of a routine with one of these names.
    fn restores(
        &self,
        names: &[&str],
        object: Object,
        bound: &ScalarExpr,
        stored: &ScalarExpr,
    ) -> bool {
        let routines = inlined_routines(bound);
        routines.iter().filter_map(|it| self.catalog.routines.get(it)).any(|it| names.contains(&it.name.as_str()))
            // Otherwise a new function with an equal body could take the place of a built-in one.
            && routines.iter().all(|it| self.may_adopt(object, *it))
            && unmarked(bound).is_same(&unmarked(stored))
    }

    /// True if 0.3 created the routine, and its owner may change the object anyway.
    fn may_adopt(&self, object: Object, routine: Oid) -> bool {
        self.catalog.routines.get(&routine).is_some_and(|it| {
            !it.uses.contains(&Object::Routine(routine))
                && self.catalog.authority(it.owner).require_owner(object.owner()).is_ok()
        })
    }
}

/// Finds the part of `stored` at the first place of each column of `body`.
fn match_parameters<'e>(
    body: &ScalarExpr,
    stored: &'e ScalarExpr,
    found: &mut BTreeMap<usize, &'e ScalarExpr>,
) {
    if let ScalarExpr::Column { position, .. } = body {
        found.entry(*position).or_insert(stored);
    }
    for (body, stored) in children(body).into_iter().zip(children(stored)) {
        match_parameters(body, stored, found);
    }
}

//! Keeps the function bodies and text search definitions inside checks, indexes and generated columns
//! up to date.
//!
//! As in PostgreSQL, stored rows are neither checked nor computed again. An index is rebuilt,
//! because a shard finds the old entry of a row by computing its key.

use std::{collections::BTreeSet, sync::Arc};

use cortex_functions::{registry::CompiledCall, scalar::is_immutable};
use cortex_query_planner::{
    PlanError, PlanErrorKind,
    bind::security::Principal,
    catalog::{
        Objects, Table, TypeDefinition, UserType, dependencies::Object,
        expressions::index_expressions, links::Link, routines::Routine, security::Privileges,
        written_calls::inlined_routines,
    },
};
use cortex_shard_api::{Oid, ScalarExpr, descriptor::IndexDescriptor};
use sqlparser::ast::Expr;

use super::{Ddl, DdlEnvironment, Work, domain::is_of_domain, index::Revisions};
use crate::statement_binder::PrincipalBinder;

/// Selects the stored expressions to bind again.
enum Refresh<'a> {
    /// Expressions of release 0.3 that have the body of a routine with one of these names.
    Unmarked(&'a [&'a str]),
    /// Expressions with the body of one of these routines.
    Bodies(&'a BTreeSet<Oid>),
    /// Expressions whose text search definitions have changed.
    Search,
}

/// True if the expression may carry text search definitions, now or once it is bound again.
fn may_search(expr: &ScalarExpr) -> bool {
    let is_search = |it: &str| it.contains("(regconfig,") || it.contains("(regdictionary,");
    cortex_functions::scalar::calls(expr, &|it| is_search(it) || CompiledCall::of(it).is_some())
}

/// True if a call of either version is inlined to the same expression.
fn is_inlined_alike(old: &Routine, new: &Routine) -> bool {
    let path = |it: &Routine| it.options.settings.iter().find(|it| it.0 == "search_path").cloned();
    (&old.body, old.form, old.options.is_strict, path(old))
        == (&new.body, new.form, new.options.is_strict, path(new))
        && old.inputs().map(|it| &it.default).eq(new.inputs().map(|it| &it.default))
}

/// True if a body may call a function of this name.
fn calls(body: &str, name: &str) -> bool {
    let (body, name) = (body.to_lowercase(), name.to_lowercase());
    body.match_indices(&name).any(|(at, _)| {
        !body[..at].ends_with(|it: char| it.is_alphanumeric() || it == '_')
            && body[at + name.len()..].trim_start_matches('"').trim_start().starts_with('(')
    })
}

impl Ddl<'_> {
    /// Runs a command on the routines of these names, and updates the copies of their bodies.
    pub(crate) fn change_routines(
        &mut self,
        names: &[&str],
        command: impl FnOnce(&mut Self) -> Result<(), PlanError>,
    ) -> Result<(), PlanError> {
        if names.iter().any(|name| self.catalog.routines_named(name).next().is_some()) {
            self.refresh_all(&Refresh::Unmarked(names))?;
        }
        let before = self.catalog.routines.clone();
        command(self)?;
        let changed = self.changed_bodies(&before);
        if changed.is_empty() { Ok(()) } else { self.refresh_all(&Refresh::Bodies(&changed)) }
    }

    fn changed_bodies(&self, before: &Objects<Routine>) -> BTreeSet<Oid> {
        let changes = before.changes(&self.catalog.routines);
        let changed = changes.filter(|(_, old, new)| {
            new.is_some_and(|new| old.is_none_or(|old| !is_inlined_alike(old, new)))
        });
        changed.map(|it| *it.0).collect()
    }

    /// Gives one table the function bodies that have changed since an earlier version.
    pub(crate) fn follow_bodies_in(
        &mut self,
        oid: Oid,
        before: &Objects<Routine>,
    ) -> Result<(), PlanError> {
        let (changed, table) = (self.changed_bodies(before), self.table_by_oid(oid)?);
        self.refresh_table(&Refresh::Bodies(&changed), &table)?;
        if self.catalog.schema_objects.is_empty() {
            return Ok(());
        }
        self.refresh_table(&Refresh::Search, &self.table_by_oid(oid)?)
    }

    pub(crate) fn follow_search_definitions(&mut self) -> Result<(), PlanError> {
        self.refresh_all(&Refresh::Search)
    }

    /// Binds an expression again. It keeps its definitions if a function's body names a dropped
    /// object, because no dependency prevents that.
    fn with_new_search<T>(
        &self,
        inlined: &[Oid],
        rebind: impl FnOnce(&Ddl<'_>) -> Result<T, PlanError>,
    ) -> Option<T> {
        let schemas = inlined.iter().filter_map(|it| Some(self.catalog.routines.get(it)?.schema));
        self.as_system(schemas, rebind).ok()
    }

    fn refresh_all(&mut self, refresh: &Refresh<'_>) -> Result<(), PlanError> {
        for old in
            Vec::from_iter(self.catalog.types.values().filter(|it| it.domain().is_some()).cloned())
        {
            let mut ty = UserType::clone(&old);
            let TypeDefinition::Domain(domain) = &mut ty.definition else { continue };
            let row =
                Table { schema: old.schema, ..self.value_alone(domain.base, domain.collation)? };
            let mut is_changed = false;
            for check in &mut domain.checks {
                if let Some(expr) = self.refreshed(
                    refresh,
                    Object::Constraint(old.oid, check.oid),
                    &row,
                    &check.expr,
                    &check.sql,
                )? {
                    (check.expr, is_changed) = (expr, true);
                }
            }
            if is_changed {
                self.catalog.put_type(ty);
            }
        }
        let tables = Vec::from_iter(self.catalog.linked_tables(Link::Computed).cloned());
        tables.iter().try_for_each(|it| self.refresh_table(refresh, it))
    }

    fn refresh_table(&mut self, refresh: &Refresh<'_>, old: &Arc<Table>) -> Result<(), PlanError> {
        let (oid, mut table) = (old.descriptor.oid, old.clone());
        let checks = old.descriptor.checks.iter().zip(&old.check_sql).enumerate();
        for (at, (check, sql)) in checks.filter(|it| !is_of_domain(it.1.0)) {
            if let Some(expr) =
                self.refreshed(refresh, Object::Constraint(oid, check.oid), old, &check.expr, sql)?
            {
                Arc::make_mut(&mut Arc::make_mut(&mut table).descriptor).checks[at].expr = expr;
            }
        }
        for (at, generated) in old.descriptor.generated.iter().enumerate() {
            let sql = old.columns[generated.column].default.as_ref().map_or("", |it| &it.sql);
            if let Some(expr) = self.refreshed(
                refresh,
                Object::Column(oid, generated.column),
                old,
                &generated.expr,
                sql,
            )? {
                Arc::make_mut(&mut Arc::make_mut(&mut table).descriptor).generated[at].expr = expr;
            }
        }
        for (at, index) in old.descriptor.indexes.iter().enumerate() {
            if let Refresh::Unmarked(names) = refresh {
                for (place, key) in self.restored_keys(names, old, index) {
                    let table = Arc::make_mut(&mut table);
                    table.written_keys.entry(index.oid).or_default().insert(place, key);
                    self.describe_indexes(table);
                }
            }
            let inlined = Vec::from_iter(old.written_expressions(index).flat_map(inlined_routines));
            let rebind = |ddl: &Ddl<'_>| ddl.with_rebound_index(&table, at, index);
            let rebound = match refresh {
                Refresh::Search if index_expressions(index).any(may_search) => {
                    let rebound = self.with_new_search(&inlined, rebind);
                    rebound.filter(|it| it.descriptor.indexes[at].storage != index.storage)
                }
                _ => {
                    self.with_new_bodies(refresh, Object::Relation(index.oid), &inlined, rebind)?
                }
            };
            let Some(changed) = rebound else { continue };
            changed
                .written_expressions(&changed.descriptor.indexes[at])
                .try_for_each(|it| self.authorize_calls(it, &inlined))?;
            table = Arc::new(changed);
        }
        if !Arc::ptr_eq(&table, old) {
            self.put_refreshed(old, Arc::unwrap_or_clone(table));
        }
        Ok(())
    }

    /// Binds an index again. The index gets new storage if its entries differ from those of `old`.
    pub(crate) fn with_rebound_index(
        &self,
        table: &Table,
        at: usize,
        old: &IndexDescriptor,
    ) -> Result<Table, PlanError> {
        let (mut table, mut new) = (table.clone(), old.clone());
        self.rebind_index(&mut table, &mut new, Revisions::Stored)?;
        let is_same =
            index_expressions(old).zip(index_expressions(&new)).all(|(a, b)| a.is_same(b));
        new.storage = if is_same { old.storage } else { self.catalog.ids.storage()? };
        Arc::make_mut(&mut table.descriptor).indexes[at] = new;
        Ok(table)
    }

    /// Stores the next version of a table, and builds the indexes that have new storage.
    pub(crate) fn put_refreshed(&mut self, old: &Table, mut table: Table) {
        Arc::make_mut(&mut table.descriptor).version += 1;
        self.work.push(Work::Lock(old.descriptor.clone()));
        for (index, (old, new)) in
            old.descriptor.indexes.iter().zip(&table.descriptor.indexes).enumerate()
        {
            if old.storage != new.storage && new.vector().is_none() {
                self.work.push(Work::BuildIndex { table: table.descriptor.clone(), index });
            }
        }
        self.catalog.put_table(table);
    }

    /// Returns the new expression of a check or a generated column, or `None` if it stays.
    fn refreshed(
        &self,
        refresh: &Refresh<'_>,
        object: Object,
        table: &Table,
        stored: &ScalarExpr,
        source: &str,
    ) -> Result<Option<ScalarExpr>, PlanError> {
        let inlined = inlined_routines(stored);
        let Refresh::Unmarked(names) = refresh else {
            let rebind = |ddl: &Ddl<'_>| ddl.bind_as(object, table, &ddl.reread(table, stored)?);
            let new = match refresh {
                Refresh::Search if may_search(stored) => {
                    self.with_new_search(&inlined, rebind).filter(|it| !it.is_same(stored))
                }
                _ => self.with_new_bodies(refresh, object, &inlined, rebind)?,
            };
            new.iter().try_for_each(|it| self.authorize_calls(it, &inlined))?;
            return Ok(new);
        };
        Ok(self.with_restored_calls(names, object, table, stored, source))
    }

    /// Checks the privileges for the calls that a new body adds. Shards check none.
    fn authorize_calls(&self, expr: &ScalarExpr, known: &[Oid]) -> Result<(), PlanError> {
        for routine in inlined_routines(expr).into_iter().filter(|it| !known.contains(it)) {
            self.authorize_uses([&Object::Routine(routine)], &[])?;
            self.authority().require(routine, Privileges::EXECUTE)?;
        }
        Ok(())
    }

    pub(crate) fn bind_as(
        &self,
        object: Object,
        table: &Table,
        expr: &Expr,
    ) -> Result<ScalarExpr, PlanError> {
        let Object::Column(_, position) = object else {
            return self.env.binder.check(&self.namespace(), table, expr);
        };
        let column = &table.descriptor.columns[position];
        let bound =
            self.env.binder.generation(&self.namespace(), table, &column.name, column.ty, expr)?;
        Some(bound).filter(is_immutable).ok_or_else(|| {
            PlanError::new(
                PlanErrorKind::InvalidObjectDefinition,
                "generation expression is not immutable",
            )
        })
    }

    /// Runs `rebind` if one of the inlined routines has changed.
    fn with_new_bodies<T>(
        &self,
        refresh: &Refresh<'_>,
        object: Object,
        inlined: &[Oid],
        rebind: impl FnOnce(&Ddl<'_>) -> Result<T, PlanError>,
    ) -> Result<Option<T>, PlanError> {
        let (Refresh::Bodies(changed), routines) = (refresh, &self.catalog.routines) else {
            return Ok(None);
        };
        let schemas = inlined.iter().filter_map(|it| Some(routines.get(it)?.schema));
        let Some(routine) = inlined.iter().find(|it| changed.contains(it)) else {
            // A new function can replace a missing one, or be a better match for a call in a body.
            let names =
                Vec::from_iter(changed.iter().filter_map(|it| Some(&routines.get(it)?.name)));
            let may_call = |it: &Oid| {
                routines.get(it).is_none_or(|it| names.iter().any(|name| calls(&it.body, name)))
            };
            let is_outdated = inlined.iter().any(may_call)
                && self.authority().require_owner(object.owner()).is_ok();
            return Ok(is_outdated.then(|| self.as_system(schemas, rebind).ok()).flatten());
        };
        self.as_system(schemas, rebind).map(Some).map_err(|cause| {
            let (routine, user) = (self.describe(Object::Routine(*routine)), self.describe(object));
            PlanError::unsupported(
                format!("cannot change {routine} for {user}: {}", cause.message),
                "Keep the function to what shards can compute, or drop the object that uses it.",
            )
        })
    }

    /// Binds without the privileges of the session, with these schemas first in the search path.
    pub(crate) fn as_system<T>(
        &self,
        schemas: impl IntoIterator<Item = Oid>,
        bind: impl FnOnce(&Ddl<'_>) -> T,
    ) -> T {
        let first = schemas.into_iter().filter_map(|it| Some(&self.catalog.schemas.get(&it)?.name));
        let rest = self.env.search_path.iter().filter(|it| *it != "pg_catalog");
        let search_path = Vec::from_iter(first.chain(rest).cloned());
        let binder =
            PrincipalBinder { settings: &self.env.eval.settings, principal: Principal::SERVER };
        let env = DdlEnvironment { search_path: &search_path, binder: &binder, ..*self.env };
        bind(&Ddl::new(&env, self.catalog.clone()))
    }
}

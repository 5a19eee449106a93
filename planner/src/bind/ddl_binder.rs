//! Expressions and queries inside schema changes: DEFAULT, CHECK, the query of a view.

use std::sync::Arc;

use cortex_functions::scalar::{DEPTH_MAX, children_mut};
use cortex_shard_api::{Datum, Oid, ScalarExpr, SqlType, TypeMod, value::ValueSettings};
use sqlparser::ast::{Expr, Query};

use super::{
    Binder, Clause, Scope, TypedExpr,
    collation::Collated,
    ddl::plan::{BoundQuery, DdlBinder},
    definition::Definition,
    security::Principal,
    spelled_out::{Change, SpelledOut},
    syntax_marks::mark_syntax,
    types::Target,
};
use crate::{
    PlanError,
    catalog::{Namespace, Table, is_restore_path, naming::split_qualified},
    cortexql::{Context, in_from::expand},
};

/// Binds the expressions and queries inside schema changes.
#[derive(Debug)]
pub struct StatementBinder<'a> {
    pub settings: &'a ValueSettings,
    /// The role that runs the schema change.
    pub principal: Principal,
}

impl DdlBinder for StatementBinder<'_> {
    fn default(
        &self,
        namespace: &Namespace,
        column: &str,
        ty: TypeMod,
        expr: &Expr,
    ) -> Result<ScalarExpr, PlanError> {
        let mut binder =
            Binder::for_principal(self.principal, namespace, self.settings, "".into(), Vec::new());
        binder.routines.keeps_calls = true;
        let target = Target { column, ty };
        let bound = binder.bind_assignment(expr, &Scope::empty(), Clause::Default, target)?;
        scalar(&binder, bound, "DEFAULT expression")
    }

    fn check(
        &self,
        namespace: &Namespace,
        table: &Table,
        expr: &Expr,
    ) -> Result<ScalarExpr, PlanError> {
        self.over_row(namespace, table, "check constraint", |binder, scope| {
            binder.bind_check(expr, scope)
        })
    }

    fn expression(
        &self,
        namespace: &Namespace,
        table: &Table,
        expr: &Expr,
    ) -> Result<ScalarExpr, PlanError> {
        self.over_row(namespace, table, "index expression", |binder, scope| {
            binder.bind_expr(expr, scope, Clause::IndexExpression)
        })
    }

    fn collation(
        &self,
        namespace: &Namespace,
        table: &Table,
        expr: &Expr,
    ) -> Result<Collated, PlanError> {
        let mut binder =
            Binder::for_principal(self.principal, namespace, self.settings, "".into(), Vec::new());
        let scope = Scope::of_table(&Arc::new(table.clone()), None);
        Ok(binder.bind_expr(expr, &scope, Clause::IndexExpression)?.collation())
    }

    fn predicate(
        &self,
        namespace: &Namespace,
        table: &Table,
        expr: &Expr,
    ) -> Result<ScalarExpr, PlanError> {
        self.over_row(namespace, table, "index predicate", |binder, scope| {
            binder.bind_predicate(expr, scope, Clause::IndexPredicate)
        })
    }

    fn generation(
        &self,
        namespace: &Namespace,
        table: &Table,
        column: &str,
        ty: TypeMod,
        expr: &Expr,
    ) -> Result<ScalarExpr, PlanError> {
        self.over_row(namespace, table, "column generation expression", |binder, scope| {
            binder.marks_syntax = true;
            binder.bind_assignment(expr, scope, Clause::Generated, Target { column, ty })
        })
    }

    fn conversion(
        &self,
        namespace: &Namespace,
        table: &Table,
        column: &str,
        ty: TypeMod,
        expr: &Expr,
    ) -> Result<ScalarExpr, PlanError> {
        self.over_row(namespace, table, "transform expression", |binder, scope| {
            binder.bind_assignment(expr, scope, Clause::Update, Target { column, ty })
        })
    }

    fn query(&self, namespace: &Namespace, query: &Query) -> Result<BoundQuery, PlanError> {
        let sql: Arc<str> = cortex_sql_parser::print_query(query).into();
        let mut binder =
            Binder::for_principal(self.principal, namespace, self.settings, sql, Vec::new());
        binder.describes_only = true;
        let is_restore = is_restore_path(&namespace.search_path);
        binder.is_stored_query = is_restore;
        let bound = binder.bind_query(query)?;
        if !binder.parameters.is_empty() {
            return Err(PlanError::new(
                crate::PlanErrorKind::UndefinedParameter,
                "views cannot have parameters",
            ));
        }
        // The modifier of a record is valid only within one statement.
        let stored = super::routines::stable_type;
        let columns = bound.columns.into_iter().map(|it| (it.name, stored(it.ty))).collect();
        let mut query = query.clone();
        let keyspace = &namespace.keyspace;
        expand(&mut query, &Context { namespace, keyspace, parameters: &[], source: "" })?;
        let change = Change::creating(namespace, self.settings);
        let SpelledOut { sql, relations, uses, unresolved, .. } = change.query(&query)?;
        let has_unresolved_names = unresolved.is_some();
        let collated = bound.collated;
        let bound = BoundQuery { columns, collated, relations, uses, sql, has_unresolved_names };
        unresolved.filter(|_| !is_restore).map_or(Ok(bound), Err)
    }
}

impl StatementBinder<'_> {
    /// Binds with the table's columns in scope.
    fn over_row(
        &self,
        namespace: &Namespace,
        table: &Table,
        clause: &str,
        bind: impl FnOnce(&mut Binder<'_>, &Scope) -> Result<TypedExpr, PlanError>,
    ) -> Result<ScalarExpr, PlanError> {
        let mut binder =
            Binder::for_principal(self.principal, namespace, self.settings, "".into(), Vec::new());
        let scope = Scope::of_table(&Arc::new(table.clone()), None);
        let bound = bind(&mut binder, &scope)?;
        let is_call = |it: &TypedExpr| match &it.kind {
            super::typed::Kind::Call { call, .. } => {
                cortex_functions::registry::is_routine(&call.signature)
            }
            _ => false,
        };
        if binder.routines.has_calls || bound.any(&mut |it| is_call(it)) {
            return Err(PlanError::unsupported(
                format!("cannot use a function that is not inlined in {clause}"),
                "Shards compute it. Use a function of one SQL expression, or one of PL/pgSQL that \
                 has only IF and RETURN.",
            ));
        }
        // Shards evaluate the inlined functions, and check no privilege.
        binder.check_requirements()?;
        scalar(&binder, bound, clause)
    }
}

impl Binder<'_> {
    /// Binds a condition that is printed later.
    pub(crate) fn bind_check(
        &mut self,
        expr: &Expr,
        scope: &Scope,
    ) -> Result<TypedExpr, PlanError> {
        self.marks_syntax = true;
        let mut condition = self.bind_predicate(expr, scope, Clause::Check)?;
        mark_syntax(&mut condition);
        Ok(condition)
    }
}

/// Binds an expression that is stored as text, without inlining its calls.
pub(crate) fn bind_for_printing(
    namespace: &Namespace,
    settings: &ValueSettings,
    definition: Definition,
    bind: impl FnOnce(&mut Binder<'_>) -> Result<TypedExpr, PlanError>,
) -> Option<ScalarExpr> {
    let mut binder =
        Binder::for_principal(Principal::SERVER, namespace, settings, "".into(), Vec::new());
    binder.routines.keeps_calls = true;
    let bound = binder.in_definition(definition, bind).ok()?;
    scalar(&binder, bound, "stored expression").ok()
}

/// Converts an expression for evaluation over one row.
fn scalar(binder: &Binder<'_>, expr: TypedExpr, clause: &str) -> Result<ScalarExpr, PlanError> {
    if !binder.parameters.is_empty() {
        return Err(PlanError::new(
            crate::PlanErrorKind::UndefinedParameter,
            format!("{clause}s cannot have parameters"),
        ));
    }
    let mut expr = expr.to_row_scalar().ok_or_else(|| {
        PlanError::new(
            crate::PlanErrorKind::Unsupported,
            format!("cannot use subquery in {clause}"),
        )
        .with_hint(format!(
            "Use no subqueries, and nest expressions at most {DEPTH_MAX} levels deep."
        ))
    })?;
    resolve_relations(binder, &mut expr)?;
    Ok(expr)
}

/// Replaces the names in `regclass` constants by OIDs, which survive a rename.
fn resolve_relations(binder: &Binder<'_>, expr: &mut ScalarExpr) -> Result<(), PlanError> {
    let namespace = binder.namespace;
    if let ScalarExpr::Cast { arg, to, .. } = expr
        && to.ty == SqlType::Regclass
        && let ScalarExpr::Literal { value: Datum::Text(name), .. } = &**arg
        && let Some(mut parts) = split_qualified(name)
        && namespace.catalog.check_database_of(&parts).is_ok()
        && let Some(name) = parts.pop()
        && let Some(oid) = namespace.relation_oid(parts.last().map(String::as_str), &name)
        && oid >= Oid::FIRST_USER
    {
        binder.check_schema(parts.last().map(String::as_str))?;
        *expr = ScalarExpr::literal(Datum::Oid(oid.0), SqlType::Regclass);
    }
    children_mut(expr).into_iter().try_for_each(|child| resolve_relations(binder, child))
}

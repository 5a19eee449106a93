//! Expressions and queries inside schema changes: DEFAULT, CHECK, the query of a view.

use std::sync::Arc;

use cortex_query_planner::{
    PlanError,
    bind::{
        Binder, Clause, Scope, TypedExpr,
        collation::Collated,
        security::Principal,
        spelled_out::{Change, SpelledOut},
        stored_expr::scalar,
        types::Target,
    },
    catalog::{Namespace, Table, is_restore_path},
    cortexql::{Context, in_from::expand},
};
use cortex_shard_api::{ScalarExpr, TypeMod, value::ValueSettings};
use sqlparser::ast::{Expr, Query};

pub use crate::deprecated::StatementBinder;
use crate::{BoundQuery, DdlBinder};

/// Binds the expressions and queries inside schema changes.
#[derive(Debug)]
pub struct PrincipalBinder<'a> {
    pub settings: &'a ValueSettings,
    /// The role that runs the schema change.
    pub principal: Principal,
}

impl DdlBinder for PrincipalBinder<'_> {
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
        let (bound, domains) = binder.bind_query_with_domains(query)?;
        if !binder.parameters.is_empty() {
            return Err(PlanError::new(
                cortex_query_planner::PlanErrorKind::UndefinedParameter,
                "views cannot have parameters",
            ));
        }
        // The modifier of a record is valid only within one statement.
        let stored = cortex_query_planner::bind::routines::stable_type;
        let columns = bound.columns.into_iter().map(|it| (it.name, stored(it.ty))).collect();
        let mut query = query.clone();
        let keyspace = &namespace.keyspace;
        expand(&mut query, &Context { namespace, keyspace, parameters: &[], source: "" })?;
        let change = Change::creating(namespace, self.settings);
        let SpelledOut { sql, relations, uses, unresolved, doubtful_calls, .. } =
            change.query(&query)?;
        let bound = BoundQuery {
            columns,
            collated: bound.collated,
            domains,
            doubtful_calls,
            relations,
            uses,
            sql,
            has_unresolved_names: unresolved.is_some(),
        };
        unresolved.filter(|_| !is_restore).map_or(Ok(bound), Err)
    }
}

impl PrincipalBinder<'_> {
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
            cortex_query_planner::bind::typed::Kind::Call { call, .. } => {
                cortex_functions::registry::is_routine(&call.signature)
            }
            _ => false,
        };
        if binder.routines.has_calls || bound.any(&mut |it| is_call(it)) {
            let message = match binder.routines.refusal {
                Some((name, reason)) => format!("cannot use function {name} in {clause}: {reason}"),
                None => format!("cannot use a function that shards cannot run in {clause}"),
            };
            return Err(PlanError::unsupported(
                message,
                "Shards run only functions that compute a value from their arguments. Use a trigger \
                 for others.",
            ));
        }
        // Shards evaluate the inlined functions, and check no privilege.
        binder.check_requirements()?;
        scalar(&binder, bound, clause)
    }
}

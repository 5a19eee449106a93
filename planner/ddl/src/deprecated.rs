//! Items that only the callers of earlier releases use. Their released paths re-export them.

use cortex_query_planner::{
    PlanError,
    bind::{collation::Collated, security::Principal},
    catalog::{Namespace, Table},
};
use cortex_shard_api::{ScalarExpr, TypeMod, value::ValueSettings};
use sqlparser::ast::{Expr, Query};

use crate::{BoundQuery, DdlBinder, statement_binder::PrincipalBinder};

/// A `PrincipalBinder` with the privileges of PUBLIC.
#[derive(Debug)]
pub struct StatementBinder<'a> {
    pub settings: &'a ValueSettings,
}

impl StatementBinder<'_> {
    fn as_public(&self) -> PrincipalBinder<'_> {
        PrincipalBinder { settings: self.settings, principal: Principal::default() }
    }
}

impl DdlBinder for StatementBinder<'_> {
    fn default(
        &self,
        namespace: &Namespace,
        column: &str,
        ty: TypeMod,
        expr: &Expr,
    ) -> Result<ScalarExpr, PlanError> {
        self.as_public().default(namespace, column, ty, expr)
    }

    fn check(
        &self,
        namespace: &Namespace,
        table: &Table,
        expr: &Expr,
    ) -> Result<ScalarExpr, PlanError> {
        self.as_public().check(namespace, table, expr)
    }

    fn expression(
        &self,
        namespace: &Namespace,
        table: &Table,
        expr: &Expr,
    ) -> Result<ScalarExpr, PlanError> {
        self.as_public().expression(namespace, table, expr)
    }

    fn collation(
        &self,
        namespace: &Namespace,
        table: &Table,
        expr: &Expr,
    ) -> Result<Collated, PlanError> {
        self.as_public().collation(namespace, table, expr)
    }

    fn predicate(
        &self,
        namespace: &Namespace,
        table: &Table,
        expr: &Expr,
    ) -> Result<ScalarExpr, PlanError> {
        self.as_public().predicate(namespace, table, expr)
    }

    fn generation(
        &self,
        namespace: &Namespace,
        table: &Table,
        column: &str,
        ty: TypeMod,
        expr: &Expr,
    ) -> Result<ScalarExpr, PlanError> {
        self.as_public().generation(namespace, table, column, ty, expr)
    }

    fn conversion(
        &self,
        namespace: &Namespace,
        table: &Table,
        column: &str,
        ty: TypeMod,
        expr: &Expr,
    ) -> Result<ScalarExpr, PlanError> {
        self.as_public().conversion(namespace, table, column, ty, expr)
    }

    fn query(&self, namespace: &Namespace, query: &Query) -> Result<BoundQuery, PlanError> {
        self.as_public().query(namespace, query)
    }
}

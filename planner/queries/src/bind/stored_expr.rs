//! Binds the expressions that the catalog stores: defaults, checks and index keys.

use cortex_functions::scalar::{DEPTH_MAX, children_mut};
use cortex_shard_api::{Datum, Oid, ScalarExpr, SqlType, value::ValueSettings};
use sqlparser::ast::Expr;

use super::{
    Binder, Clause, Scope, TypedExpr, definition::Definition, security::Principal,
    syntax_marks::mark_syntax,
};
use crate::{
    PlanError,
    catalog::{Namespace, naming::split_qualified},
};

impl Binder<'_> {
    /// Binds a condition that is printed later.
    pub fn bind_check(&mut self, expr: &Expr, scope: &Scope) -> Result<TypedExpr, PlanError> {
        (self.marks_syntax, self.is_check) = (true, true);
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
pub fn scalar(binder: &Binder<'_>, expr: TypedExpr, clause: &str) -> Result<ScalarExpr, PlanError> {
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

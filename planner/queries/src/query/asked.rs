//! Restricts a correlated subquery that can fail to the rows that need it.
//!
//! DataFusion turns subqueries into joins, so it computes `(SELECT x.s::int FROM x WHERE x.id =
//! y.id)` for every row of `x`. The cast may then fail on a row that matches no row of `y`. Such a
//! subquery uses the slower method of `query::dependent`, which starts from the outer rows. In a
//! CASE branch or a later operand of COALESCE, AND or OR, these are only the rows that reach the
//! subquery.

use std::sync::Arc;

use cortex_functions::{
    effects::has_call,
    lower::{can_fail, can_refuse},
    registry::is_routine,
    walk::{Walk, WalkPlan},
};
use cortex_shard_api::{Datum, SqlType};
use datafusion::{
    common::{
        Column,
        tree_node::{Transformed, TreeNodeRecursion},
    },
    logical_expr::{Expr, LogicalPlan},
};

use super::{
    correlated::take_aggregate,
    dependent::{further_out, outer_columns},
    engine_error,
    expr::{lower, lower_all},
    extended, filtered,
    volatile::{any_node, is_volatile_plan},
};
use crate::{
    PlanError,
    bind::{
        Binder,
        search::conjuncts,
        typed::{Kind, SubqueryExpr, SubqueryKind, TypedExpr},
        write::is_stable,
    },
    operators::for_each_row::map_exprs,
};

/// True if the subquery is volatile, or can fail for an inner row that no outer row needs.
pub(super) fn needs_care(subquery: &SubqueryExpr) -> bool {
    !subquery.outer.is_empty() && has_expression(subquery, &can_refuse) || differs_by_row(subquery)
}

/// True if a subquery with outer values of any level can fail or be slow for the rows that do not
/// take its branch. It can be slow if it compares vectors or calls a routine.
pub(super) fn needs_its_branch(subquery: &SubqueryExpr) -> bool {
    let is_costly = |it: &str| {
        is_routine(it) || ["(vector,", "(halfvec,", "(sparsevec,"].iter().any(|ty| it.contains(ty))
    };
    !outer_columns(&subquery.plan).is_empty()
        && has_expression(subquery, &|expr| can_fail(expr) || has_call(expr, &is_costly))
        && !is_volatile_plan(&subquery.plan).unwrap_or(true)
}

/// True for a subquery without outer values that can fail for bad input, in a user's function, or
/// because a scalar subquery inside it has several rows.
pub(crate) fn is_constant_and_can_fail(subquery: &SubqueryExpr) -> bool {
    let can_fail = |expr: &Expr| can_refuse(expr) || has_call(expr, &is_routine);
    subquery.outer.is_empty()
        && (has_expression(subquery, &can_fail) || has_inner_row_count_check(subquery))
        && outer_columns(&subquery.plan).is_empty()
        && !is_volatile_plan(&subquery.plan).unwrap_or(true)
}

fn has_expression(subquery: &SubqueryExpr, test: &dyn Fn(&Expr) -> bool) -> bool {
    let mut passes = |plan: &LogicalPlan| {
        let mut found = false;
        plan.walk_expressions(|expr| {
            found |= test(expr);
            Ok(if found { TreeNodeRecursion::Stop } else { TreeNodeRecursion::Continue })
        })?;
        Ok(found)
    };
    any_node(&subquery.plan, &mut passes).unwrap_or(true)
}

/// True if equal outer rows must not share a result of the subquery.
fn differs_by_row(subquery: &SubqueryExpr) -> bool {
    !subquery.outer.is_empty() && is_volatile_plan(&subquery.plan).unwrap_or(true)
}

/// Returns how many scalar subqueries in a correlated subquery, itself included, can fail with
/// more than one row.
pub(super) fn row_count_checks(subquery: &SubqueryExpr) -> usize {
    let is_value = matches!(subquery.kind, SubqueryKind::Scalar | SubqueryKind::Array);
    if is_value && !subquery.outer.is_empty() { count_checks(&subquery.plan) } else { 0 }
}

/// True if the subquery has such a check besides that of its own rows.
fn has_inner_row_count_check(subquery: &SubqueryExpr) -> bool {
    match take_aggregate(&subquery.plan) {
        Ok(Some((_, own))) if own.aggr_expr.iter().any(is_row_count_check) => {
            count_checks(&subquery.plan) > 1
        }
        _ => !matches!(subquery.kind, SubqueryKind::Field(_)) && count_checks(&subquery.plan) > 0,
    }
}

fn is_row_count_check(call: &Expr) -> bool {
    matches!(call.clone().unalias(), Expr::AggregateFunction(it) if it.func.name() == "single_value")
}

fn count_checks(plan: &LogicalPlan) -> usize {
    let mut n_checks = 0;
    let walked = any_node(plan, &mut |node| {
        if let LogicalPlan::Aggregate(aggregate) = node {
            n_checks += aggregate.aggr_expr.iter().filter(|it| is_row_count_check(it)).count();
        }
        Ok(false)
    });
    debug_assert!(walked.is_ok(), "counting cannot fail");
    n_checks
}

/// Returns true if a subquery in the expression can fail for a row that does not reach it.
pub(super) fn any_needs_care(expr: &TypedExpr) -> bool {
    expr.any(&mut |expr| {
        let Kind::Subquery(it) = &expr.kind else { return false };
        needs_care(it) || needs_its_branch(it) || row_count_checks(it) > 0
    })
}

/// True if a WHERE term has such a subquery. EXISTS is exempt, because PostgreSQL also makes it a
/// join.
pub(super) fn is_careful_term(term: &TypedExpr) -> bool {
    match &term.kind {
        Kind::Not(inner) => is_careful_term(inner),
        Kind::Subquery(subquery) => {
            !matches!(subquery.kind, SubqueryKind::Exists) && needs_care(subquery)
                || differs_by_row(subquery)
        }
        _ => false,
    }
}

impl Binder<'_> {
    /// Lets a subquery read the values of queries further out from new columns of `rows`. Only then
    /// does a condition on the rows restrict those values.
    pub(super) fn pass_outer_values(
        &mut self,
        rows: LogicalPlan,
        subquery: &mut SubqueryExpr,
    ) -> Result<LogicalPlan, PlanError> {
        let further = further_out(&subquery.plan, rows.schema()).into_iter();
        let passed = Vec::from_iter(further.map(|it| (it.1, self.fresh("passed"))));
        if passed.is_empty() {
            return Ok(rows);
        }
        let rename = |expr: Expr| {
            Ok(match (passed.iter().find(|it| it.0 == expr), expr) {
                (Some((_, name)), Expr::OuterReferenceColumn(field, _)) => {
                    Transformed::yes(Expr::OuterReferenceColumn(field, Column::from_name(name)))
                }
                (_, expr) => Transformed::no(expr),
            })
        };
        let plan = map_exprs(LogicalPlan::clone(&subquery.plan), &mut |it| it.transform(rename));
        subquery.plan = Arc::new(plan.map_err(engine_error)?);
        extended(rows, passed.into_iter().map(|(value, name)| value.alias(name)))
    }
}

/// The conditions that hold for the rows that reach a part of an expression.
#[derive(Clone, Debug, Default)]
pub(super) struct Asked {
    conditions: Vec<TypedExpr>,
}

impl Asked {
    /// Returns true if some rows may not reach the expression.
    pub fn is_conditional(&self) -> bool {
        !self.conditions.is_empty()
    }

    /// Restricts the rows to those for which the condition is true.
    pub fn if_true(&mut self, condition: &TypedExpr) {
        // A term that is left out may protect the later ones from an error.
        self.conditions.extend(conjuncts(condition.clone()).into_iter().take_while(is_movable));
    }

    /// Excludes the rows for which the condition equals `value`.
    pub fn unless(&mut self, condition: &TypedExpr, value: bool) {
        let decides = match value {
            true => condition.clone(),
            false => condition.clone().negate(),
        };
        let known = TypedExpr::literal(Datum::Bool(false), SqlType::Bool);
        let is = TypedExpr::boolean(Kind::Coalesce(vec![decides, known]));
        self.add(is.negate());
    }

    pub fn if_null(&mut self, value: &TypedExpr) {
        self.add(TypedExpr::boolean(Kind::IsNull(Box::new(value.clone()))));
    }

    /// Omitting a condition only admits more rows.
    fn add(&mut self, condition: TypedExpr) {
        self.conditions.extend(Some(condition).filter(is_movable));
    }

    /// Returns the condition of the rows that reach the expression, or `None` if all rows do.
    pub fn condition(&self) -> Result<Option<Expr>, PlanError> {
        self.is_conditional().then(|| lower(&TypedExpr::and(self.conditions.clone()))).transpose()
    }

    /// Returns the rows of the plan that reach the expression.
    pub fn rows(&self, plan: &LogicalPlan) -> Result<LogicalPlan, PlanError> {
        match self.conditions.is_empty() {
            true => Ok(plan.clone()),
            false => filtered(plan.clone(), lower_all(&self.conditions)?),
        }
    }
}

/// True if the value of a condition does not depend on where it is evaluated.
fn is_movable(condition: &TypedExpr) -> bool {
    let mut is_bound = |expr: &TypedExpr| matches!(expr.kind, Kind::Again(_) | Kind::Once { .. });
    is_stable(condition) && !condition.has_subquery() && !condition.any(&mut is_bound)
}

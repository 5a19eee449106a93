//! Applies WHERE to the domains of LATERAL subqueries (see `dependent`).
//!
//! FROM is planned first, so a domain has the values of all outer rows. `WHERE a.id = 1` would then
//! run the subquery for the whole table, and the optimizer cannot tell that both sides read `a`.

use std::sync::Arc;

use cortex_functions::{
    effects::Calls,
    lower::{Mark, can_fail, marked},
    walk::Walk,
};
use datafusion::{
    common::{
        JoinType,
        tree_node::{Transformed, TreeNodeRecursion},
    },
    error::Result,
    logical_expr::{Expr, Filter, LogicalPlan, utils::conjunction},
};

use super::{dependent::DOMAIN, engine_error, expr::lower};
use crate::{PlanError, bind::TypedExpr};

/// Returns a plan that has the same rows as `from` where all conditions hold.
pub(super) fn with_narrow_domains(
    from: LogicalPlan,
    conditions: &[TypedExpr],
) -> Result<LogicalPlan, PlanError> {
    if !from.exists(|it| Ok(is_domain(it))).map_err(engine_error)? {
        return Ok(from);
    }
    let plain = conditions.iter().filter(|it| !it.has_subquery() && !it.has(Calls::Ordered));
    let mut terms = plain.map(lower).collect::<Result<Vec<_>, _>>()?;
    terms.retain(|it| it.any_column_refs() && !it.is_volatile() && !it.contains_outer());
    // Another condition may exclude the rows on which a term fails.
    let tolerant = |it: Expr| if can_fail(&it) { marked(Mark::OrFails, it) } else { it };
    narrowed(from, &Vec::from_iter(terms.into_iter().map(tolerant))).map_err(engine_error)
}

fn is_domain(plan: &LogicalPlan) -> bool {
    let LogicalPlan::Projection(projection) = plan else { return false };
    let Some(Expr::Alias(first)) = projection.expr.first() else { return false };
    first.name.split_once('#').is_some_and(|it| it.0 == DOMAIN)
}

fn terms_of(plan: &LogicalPlan, terms: &[Expr]) -> Vec<Expr> {
    terms.iter().filter(|it| super::held_conditions::is_of(it, plan.schema())).cloned().collect()
}

/// Never enters the nullable side of a join, where a missing row would add a result.
fn narrowed(plan: LogicalPlan, terms: &[Expr]) -> Result<LogicalPlan> {
    let below = |it: Arc<LogicalPlan>| narrowed(Arc::unwrap_or_clone(it), terms).map(Arc::new);
    Ok(match plan {
        LogicalPlan::Filter(mut it) => {
            it.input = below(it.input)?;
            LogicalPlan::Filter(it)
        }
        LogicalPlan::Join(mut it) if matches!(it.join_type, JoinType::Inner | JoinType::Left) => {
            let outer = terms_of(&it.left, terms);
            it.right = filter_domains(Arc::unwrap_or_clone(it.right), &outer)?.into();
            it.left = below(it.left)?;
            if it.join_type == JoinType::Inner {
                it.right = below(it.right)?;
            }
            LogicalPlan::Join(it)
        }
        other => other,
    })
}

/// Column names are unique in a statement, so only a copy of the outer rows fits a term.
fn filter_domains(subquery: LogicalPlan, terms: &[Expr]) -> Result<LogicalPlan> {
    let filter = |node: LogicalPlan| match (is_domain(&node), node) {
        (true, LogicalPlan::Projection(mut it)) => {
            let Some(all) = conjunction(terms_of(&it.input, terms)) else {
                return Ok(Transformed::no(LogicalPlan::Projection(it)));
            };
            let rows = narrowed(Arc::unwrap_or_clone(it.input), terms)?;
            it.input = LogicalPlan::Filter(Filter::try_new(all, rows.into())?).into();
            Ok(Transformed::new(LogicalPlan::Projection(it), true, TreeNodeRecursion::Jump))
        }
        (_, other) => Ok(Transformed::no(other)),
    };
    Ok(subquery.transform_down(filter)?.data)
}

//! Applies WHERE to the domains of LATERAL subqueries (see `dependent`).
//!
//! FROM is planned first, so a domain has the values of all outer rows. `WHERE a.id = 1` would then
//! run the subquery for the whole table, and the optimizer cannot tell that both sides read `a`.

use std::{collections::HashMap, sync::Arc};

use cortex_functions::{
    effects::{Calls, has_call},
    lower::{Mark, can_fail, can_refuse, marked},
    registry::is_routine,
    walk::Walk,
};
use datafusion::{
    common::{
        JoinType,
        tree_node::{Transformed, TreeNodeRecursion},
    },
    error::Result,
    logical_expr::{
        Expr, Filter, LogicalPlan,
        expr::{Exists, InSubquery},
        utils::conjunction,
    },
};

use super::{
    dependent::{DOMAIN, OUTER_ROW, outer_columns},
    engine_error,
    expr::lower,
    shared_columns::repeated,
    subquery_filters::native_term,
    volatile::{any_node, is_volatile_plan},
};
use crate::{
    PlanError,
    bind::{TypedExpr, typed::Kind},
    operators::once::Once,
};

/// Returns a plan that has the same rows as `from` where all conditions hold.
pub(super) fn with_narrow_domains(
    from: LogicalPlan,
    conditions: &[TypedExpr],
) -> Result<LogicalPlan, PlanError> {
    if !from.exists(|it| Ok(is_domain(it) || calls_routine(it))).map_err(engine_error)? {
        return Ok(from);
    }
    let plain = conditions.iter().filter(|it| !it.has_subquery() && !it.has(Calls::Ordered));
    let mut terms = plain.map(lower).collect::<Result<Vec<_>, _>>()?;
    terms.retain(|it| it.any_column_refs() && !it.is_volatile() && !it.contains_outer());
    // Another condition may exclude the rows on which a term fails.
    let tolerant = |it: Expr| if can_fail(&it) { marked(Mark::OrFails, it) } else { it };
    let mut terms = Vec::from_iter(terms.into_iter().map(tolerant));
    for condition in conditions.iter().filter(|it| it.has_subquery() && is_repeatable(it)) {
        terms.extend(native_term(condition, from.schema())?);
    }
    narrow_shared(from, &terms).and_then(|it| narrowed(it, &terms)).map_err(engine_error)
}

/// Filters the outer rows that a join shares with its domain. The optimizer moves no condition into
/// shared rows, because it cannot know that no other reader needs them.
fn narrow_shared(mut from: LogicalPlan, terms: &[Expr]) -> Result<LogicalPlan> {
    let (mut shared, mut pending) = (HashMap::new(), vec![&from]);
    while let Some(plan) = pending.pop() {
        match plan {
            LogicalPlan::Filter(it) => pending.push(&it.input),
            LogicalPlan::Join(it) if it.join_type == JoinType::Left => pending.push(&it.left),
            LogicalPlan::Join(it) if it.join_type == JoinType::Inner => {
                pending.extend([&*it.left, &*it.right])
            }
            _ => {}
        }
        if let Some((once, name)) = repeated(plan)
            && let Some(all) = conjunction(terms_of(plan, terms))
        {
            let rows = narrowed(narrow_shared(once.input.clone(), terms)?, terms)?;
            let input = LogicalPlan::Filter(Filter::try_new(all, rows.into())?);
            shared.insert(name.clone(), Once { input, ..once.clone() }.into_plan());
        }
    }
    if !shared.is_empty() {
        let replace = |node: LogicalPlan| {
            Ok(match repeated(&node).and_then(|it| shared.get(it.1)) {
                Some(rows) => Transformed::new(rows.clone(), true, TreeNodeRecursion::Jump),
                None => Transformed::no(node),
            })
        };
        from = from.transform_down(replace)?.data;
    }
    Ok(from)
}

/// True if a term only tests columns against subqueries that cannot fail, and that return the same
/// rows each time. A LIMIT, for example, may not.
fn is_repeatable(term: &TypedExpr) -> bool {
    use LogicalPlan::{Filter, Join, Projection, SubqueryAlias, TableScan, Values};
    let mut may_vary = |it: &LogicalPlan| {
        Ok(!matches!(
            it,
            Filter(_) | Join(_) | Projection(_) | SubqueryAlias(_) | TableScan(_) | Values(_)
        ) || it.expressions().iter().any(can_refuse))
    };
    !term.any(&mut |it| match &it.kind {
        Kind::Subquery(it) => {
            is_volatile_plan(&it.plan).unwrap_or(true)
                || any_node(&it.plan, &mut may_vary).unwrap_or(true)
        }
        Kind::Not(_) | Kind::Column { level: 0, .. } => false,
        _ => true,
    })
}

fn calls_routine(plan: &LogicalPlan) -> bool {
    matches!(plan, LogicalPlan::Projection(it) if it.expr.iter().any(|it| has_call(it, &is_routine)))
}

pub(super) fn is_domain(plan: &LogicalPlan) -> bool {
    names_columns(plan, DOMAIN)
}

fn names_columns(plan: &LogicalPlan, prefix: &str) -> bool {
    let LogicalPlan::Projection(projection) = plan else { return false };
    let Some(Expr::Alias(first)) = projection.expr.first() else { return false };
    first.name.split_once('#').is_some_and(|it| it.0 == prefix)
}

fn terms_of(plan: &LogicalPlan, terms: &[Expr]) -> Vec<Expr> {
    let is_own = |term: &&Expr| match term {
        Expr::Exists(Exists { subquery, .. }) | Expr::InSubquery(InSubquery { subquery, .. }) => {
            let mut columns = outer_columns(&subquery.subquery);
            columns.extend(term.column_refs().into_iter().cloned());
            !columns.is_empty() && columns.iter().all(|it| plan.schema().has_column(it))
        }
        _ => super::held_conditions::is_of(term, plan.schema()),
    };
    terms.iter().filter(is_own).cloned().collect()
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
        LogicalPlan::Projection(_) if plan.exists(|it| Ok(calls_routine(it)))? => {
            // The optimizer moves the other terms by itself.
            let mut terms = terms_of(&plan, terms);
            terms.retain(|it| matches!(it, Expr::Exists(_) | Expr::InSubquery(_)));
            filter_outer_rows(plan, &terms)?
        }
        other => other,
    })
}

/// Filters the input of a subquery that works row by row, and so has no domain.
fn filter_outer_rows(mut plan: LogicalPlan, terms: &[Expr]) -> Result<LogicalPlan> {
    let reads_outer_rows = names_columns(&plan, OUTER_ROW);
    let input = match &mut plan {
        LogicalPlan::Projection(it) => &mut it.input,
        LogicalPlan::Filter(it) => &mut it.input,
        LogicalPlan::Unnest(it) => &mut it.input,
        _ => return Ok(plan),
    };
    let mut rows = filter_outer_rows(LogicalPlan::clone(input), terms)?;
    if reads_outer_rows && let Some(all) = conjunction(terms_of(&rows, terms)) {
        rows = LogicalPlan::Filter(Filter::try_new(all, rows.into())?);
    }
    *input = rows.into();
    Ok(plan)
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

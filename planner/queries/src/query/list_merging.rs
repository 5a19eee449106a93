//! Keeps DataFusion from merging IN lists whose values it does not know.
//!
//! The simplifier intersects or subtracts two lists on one expression by comparing their elements
//! as written. That is wrong for a parameter, a column or NULL. `in_lists` separates lists inside one
//! expression. This rule covers lists that meet later: in the terms of a WHERE clause, or in
//! filters that the optimizer has combined.

use std::{collections::HashMap, sync::Arc};

use cortex_functions::{lower::balanced, walk::Walk};
use datafusion::{
    common::tree_node::{Transformed, TransformedResult, TreeNodeRecursion},
    error::Result,
    logical_expr::{BinaryExpr, Expr, LogicalPlan, Operator, expr::InList},
    optimizer::{ApplyOrder, OptimizerConfig, OptimizerRule},
};

/// Runs the simplifier after writing the lists that it must not merge as equalities.
#[derive(Debug)]
pub struct GuardLists(pub Arc<dyn OptimizerRule + Send + Sync>);

impl OptimizerRule for GuardLists {
    fn name(&self) -> &str {
        self.0.name()
    }

    fn apply_order(&self) -> Option<ApplyOrder> {
        self.0.apply_order()
    }

    fn supports_rewrite(&self) -> bool {
        true
    }

    fn rewrite(
        &self,
        mut plan: LogicalPlan,
        config: &dyn OptimizerConfig,
    ) -> Result<Transformed<LogicalPlan>> {
        let condition = match &mut plan {
            LogicalPlan::Filter(filter) => Some(&mut filter.predicate),
            LogicalPlan::Join(join) => join.filter.as_mut(),
            _ => None,
        };
        let is_expanded = condition.map(expand_lists).transpose()?.unwrap_or(false);
        let mut simplified = self.0.rewrite(plan, config)?;
        simplified.transformed |= is_expanded;
        Ok(simplified)
    }
}

/// Expands the lists with unknown values that could be merged. Returns whether there were any.
fn expand_lists(condition: &mut Expr) -> Result<bool> {
    if !condition.exists(|it| Ok(matches!(it, Expr::InList(list) if has_unknown_value(list))))? {
        return Ok(false);
    }
    let original = condition.clone();
    let mut n_comparisons: HashMap<&Expr, usize> = HashMap::new();
    original.apply(|it| {
        match it {
            Expr::InList(list) => *n_comparisons.entry(&list.expr).or_default() += 1,
            // The simplifier makes a list of equalities that are joined by OR.
            Expr::BinaryExpr(BinaryExpr { left, op: Operator::Eq, right }) => {
                *n_comparisons.entry(left).or_default() += 1;
                *n_comparisons.entry(right).or_default() += 1;
            }
            _ => {}
        }
        Ok(TreeNodeRecursion::Continue)
    })?;
    let is_repeated = |expr: &Expr| n_comparisons.get(expr).is_some_and(|n| *n > 1);
    let mut is_expanded = false;
    let expand = |it| match it {
        Expr::InList(list) if has_unknown_value(&list) && is_repeated(&list.expr) => {
            is_expanded = true;
            Ok(Transformed::yes(equalities(list)))
        }
        other => Ok(Transformed::no(other)),
    };
    *condition = std::mem::take(condition).transform_down(expand).data()?;
    Ok(is_expanded)
}

fn has_unknown_value(list: &InList) -> bool {
    let is_known = |it: &Expr| matches!(it, Expr::Literal(value, _) if !value.is_null());
    // A volatile expression must be evaluated once, and never equals another one.
    !list.list.iter().all(is_known) && !list.expr.is_volatile()
}

fn equalities(InList { expr, list, negated }: InList) -> Expr {
    let terms = list.into_iter().map(|value| expr.as_ref().clone().eq(value));
    let any = balanced(Operator::Or, terms.collect());
    if negated { Expr::Not(Box::new(any)) } else { any }
}

//! Keeps conditions with thousands of AND terms shallow.
//!
//! DataFusion's rules split a condition into its terms and nest them to the left again. Later
//! passes then recurse once for each term, and some take quadratic time.

use std::sync::Arc;

use cortex_functions::{lower::balanced, walk::WalkPlan};
use datafusion::{
    common::tree_node::{Transformed, TreeNodeRecursion},
    error::Result,
    logical_expr::{
        BinaryExpr, Expr, LogicalPlan, Operator,
        utils::{split_conjunction, split_conjunction_owned},
    },
    optimizer::{ApplyOrder, OptimizerConfig, OptimizerRule},
};

/// Conditions that nest deeper are rebuilt. Shorter ones keep DataFusion's shape.
const DEPTH_MAX: usize = 64;

/// Stack for one level of a recursion over an expression, in a debug build.
const STACK_PER_TERM: usize = 16 * 1024;

/// Runs a rule, and balances the conditions that it has nested too deeply.
#[derive(Debug)]
pub struct Rebalanced(pub Arc<dyn OptimizerRule + Send + Sync>);

impl OptimizerRule for Rebalanced {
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
        plan: LogicalPlan,
        config: &dyn OptimizerConfig,
    ) -> Result<Transformed<LogicalPlan>> {
        let mut rewritten = self.0.rewrite(plan, config)?;
        let condition = match &mut rewritten.data {
            LogicalPlan::Filter(filter) => Some(&mut filter.predicate),
            LogicalPlan::Join(join) => join.filter.as_mut(),
            _ => None,
        };
        if let Some(condition) = condition.filter(|it| is_deep(it)) {
            let terms = split_conjunction_owned(std::mem::take(condition));
            *condition = balanced(Operator::And, terms);
            rewritten.transformed = true;
        }
        Ok(rewritten)
    }
}

fn is_deep(condition: &Expr) -> bool {
    let mut spine = std::iter::successors(Some(condition), |expr| match expr {
        Expr::BinaryExpr(BinaryExpr { left, op: Operator::And, .. }) => Some(&**left),
        _ => None,
    });
    spine.nth(DEPTH_MAX).is_some()
}

/// Returns the stack that optimizing needs if a rule nests all AND terms of the plan to the left.
pub(super) fn stack_needed(plan: &LogicalPlan) -> Result<usize> {
    let mut n_terms = 0;
    plan.walk_with_subqueries(|node| {
        let condition = match node {
            LogicalPlan::Filter(filter) => Some(&filter.predicate),
            LogicalPlan::Join(join) => join.filter.as_ref(),
            _ => None,
        };
        n_terms += condition.map_or(0, |it| split_conjunction(it).len());
        Ok(TreeNodeRecursion::Continue)
    })?;
    Ok(n_terms * STACK_PER_TERM)
}

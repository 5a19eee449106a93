//! Optimizes a plan whose subqueries are deeply nested.
//!
//! DataFusion's optimizer validates its input and its result. That takes twice as long for each
//! level of subqueries, and no cancel can end it. This module applies the same rules and checks, and
//! visits each level once.

use cortex_functions::walk::{Walk, WalkPlan};
use datafusion::{
    common::{
        Result,
        tree_node::{Transformed, TreeNodeRecursion},
    },
    logical_expr::{EmptyRelation, InvariantLevel, LogicalPlan, Subquery},
    optimizer::{ApplyOrder, Optimizer, OptimizerConfig},
};

/// DataFusion validates so many levels quickly.
const SHALLOW_LEVELS_MAX: usize = 4;

/// Returns true if the plan needs `optimize`.
pub(super) fn is_deep(plan: &LogicalPlan) -> Result<bool> {
    has_levels(plan, SHALLOW_LEVELS_MAX + 1)
}

fn has_levels(plan: &LogicalPlan, n_levels: usize) -> Result<bool> {
    plan.exists(|node| {
        let found = node.walk_subqueries(|subquery| {
            let is_deep = n_levels == 1 || has_levels(subquery, n_levels - 1)?;
            Ok(if is_deep { TreeNodeRecursion::Stop } else { TreeNodeRecursion::Continue })
        })?;
        Ok(found == TreeNodeRecursion::Stop)
    })
}

/// Does what `Optimizer::optimize` does.
pub(super) fn optimize(
    optimizer: &Optimizer,
    mut plan: LogicalPlan,
    config: &dyn OptimizerConfig,
) -> Result<LogicalPlan> {
    validate(plan.clone())?;
    for _ in 0..config.options().optimizer.max_passes {
        let before = plan.clone();
        for rule in &optimizer.rules {
            let rewrite = |node| rule.rewrite(node, config);
            let rewritten = match rule.apply_order() {
                Some(ApplyOrder::TopDown) => plan.rewrite_down_with_subqueries(rewrite),
                Some(ApplyOrder::BottomUp) => plan.rewrite_up_with_subqueries(rewrite),
                None => rewrite(plan),
            };
            plan = rewritten?.data;
        }
        if plan == before {
            break;
        }
    }
    validate(plan.clone())?;
    Ok(plan)
}

/// Validates the subqueries from the inside out, and removes the contents of each valid one.
fn validate(plan: LogicalPlan) -> Result<()> {
    let emptied = plan.rewrite_up_with_subqueries(|node| {
        if node.walk_subqueries(|_| Ok(TreeNodeRecursion::Stop))? == TreeNodeRecursion::Stop {
            cortex_limits::poll();
            node.check_invariants(InvariantLevel::Executable)?;
        }
        node.rewrite_subqueries(|subquery| Ok(Transformed::yes(without_contents(subquery))))
    })?;
    emptied.data.check_invariants(InvariantLevel::Executable)
}

fn without_contents(plan: LogicalPlan) -> LogicalPlan {
    let LogicalPlan::Subquery(subquery) = plan else { return plan };
    let schema = subquery.subquery.schema().clone();
    let empty = LogicalPlan::EmptyRelation(EmptyRelation { produce_one_row: false, schema });
    LogicalPlan::Subquery(Subquery { subquery: empty.into(), ..subquery })
}

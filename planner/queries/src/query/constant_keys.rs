//! Moves join keys that were simplified to constants into the join's filter.
//!
//! DataFusion names a computed key after its expression. If both inputs get the same name, it
//! renames all of their columns, and fails if two tables of one input have a column in common.

use datafusion::{
    common::{NullEquality, tree_node::Transformed},
    error::Result,
    logical_expr::{Expr, LogicalPlan, Operator, binary_expr},
    optimizer::{ApplyOrder, OptimizerConfig, OptimizerRule},
};

#[derive(Debug)]
pub(super) struct ConstantKeys;

impl OptimizerRule for ConstantKeys {
    fn name(&self) -> &str {
        "constant_keys"
    }

    fn apply_order(&self) -> Option<ApplyOrder> {
        Some(ApplyOrder::TopDown)
    }

    fn rewrite(
        &self,
        plan: LogicalPlan,
        _: &dyn OptimizerConfig,
    ) -> Result<Transformed<LogicalPlan>> {
        let is_constant = |key: &Expr| matches!(key, Expr::Literal(..));
        match plan {
            LogicalPlan::Join(mut join)
                if !join.null_aware
                    && join.on.iter().any(|(left, _)| is_constant(left))
                    && join.on.iter().any(|(_, right)| is_constant(right)) =>
            {
                let operator = match join.null_equality {
                    NullEquality::NullEqualsNull => Operator::IsNotDistinctFrom,
                    NullEquality::NullEqualsNothing => Operator::Eq,
                };
                let moved = join.on.extract_if(.., |(left, _)| is_constant(left));
                let terms = moved.map(|(left, right)| binary_expr(left, operator, right));
                join.filter = terms.chain(join.filter.take()).reduce(Expr::and);
                Ok(Transformed::yes(LogicalPlan::Join(join)))
            }
            other => Ok(Transformed::no(other)),
        }
    }
}

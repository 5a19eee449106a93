//! Restores the treatment of NULL in the anti join of a NOT IN whose operand is not a column.
//!
//! DataFusion expects a NULL only if a column of the comparison is nullable, and handles it only in
//! the key of a hash join. An operand without columns is no key.

use datafusion::{
    common::tree_node::Transformed,
    error::Result,
    logical_expr::{BinaryExpr, Expr, ExprSchemable, JoinType, LogicalPlan, Operator},
    optimizer::{ApplyOrder, OptimizerConfig, OptimizerRule},
};

/// The name of the subquery's column, by which the rule finds the join. It is too long for a
/// column of a user.
const MARKED_KEY: &str = "the value of a subquery of NOT IN, whose NULL makes the result unknown";

/// Returns the name for the column of the subquery in `operand [NOT] IN (subquery)`.
pub(super) fn key_name(operand: &Expr, negated: bool) -> &'static str {
    match operand {
        Expr::Cast(cast) => key_name(&cast.expr, negated),
        Expr::Column(_) => "in_key",
        _ if negated => MARKED_KEY,
        _ => "in_key",
    }
}

/// Must directly follow the rule that turns the subquery into a join.
#[derive(Debug)]
pub(super) struct NotIn;

impl OptimizerRule for NotIn {
    fn name(&self) -> &str {
        "not_in"
    }

    fn apply_order(&self) -> Option<ApplyOrder> {
        Some(ApplyOrder::TopDown)
    }

    fn rewrite(
        &self,
        mut plan: LogicalPlan,
        _: &dyn OptimizerConfig,
    ) -> Result<Transformed<LogicalPlan>> {
        if let LogicalPlan::Join(join) = &mut plan
            && join.join_type == JoinType::LeftAnti
            && let Some(Expr::BinaryExpr(BinaryExpr { left, op: Operator::Eq, right })) =
                &join.filter
            && right.try_as_col().is_some_and(|it| it.name == MARKED_KEY)
        {
            if left.any_column_refs() {
                join.null_aware |= left.nullable(join.left.schema())?;
            } else {
                join.null_aware = false;
                join.filter = join.filter.take().map(Expr::is_not_false);
            }
            return Ok(Transformed::yes(plan));
        }
        Ok(Transformed::no(plan))
    }
}

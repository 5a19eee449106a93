//! Scalar subqueries in a branch of CASE or COALESCE.
//!
//! A subquery becomes a join, so it runs even for the rows that do not take its branch. Too many
//! rows must not be an error for them. The join therefore yields the first value and the row
//! count, and the branch itself checks the count. An uncorrelated subquery that can fail in another
//! way becomes a subplan.

use datafusion::{
    common::Column,
    functions_aggregate::{count::count, first_last::first_value},
    logical_expr::{Expr, LogicalPlan, LogicalPlanBuilder, lit, when},
};

use super::{
    asked::{Asked, is_constant_and_can_fail, needs_care, needs_its_branch, row_count_checks},
    by_key::argument_of_single_value,
    correlated::take_aggregate,
    engine_error, project,
    row_checks::at_most_one,
};
use crate::{
    PlanError,
    bind::{
        Binder,
        typed::{Kind, SubqueryExpr, SubqueryKind, TypedExpr},
    },
};

impl Binder<'_> {
    /// Joins the plan with the scalar subqueries in the branches of an expression.
    pub(super) fn join_conditional_subqueries(
        &mut self,
        mut plan: LogicalPlan,
        expr: &mut TypedExpr,
        is_conditional: bool,
    ) -> Result<LogicalPlan, PlanError> {
        if is_conditional
            && matches!(&expr.kind, Kind::Subquery(it) if is_constant_and_can_fail(it))
        {
            self.run_once_on_demand(expr)?;
        }
        if is_conditional
            && let Kind::Subquery(subquery) = &expr.kind
            && let Some((joined, value)) = self.join_counted(&plan, subquery)?
        {
            expr.kind = Kind::Plan(value);
            return Ok(joined);
        }
        let has_branches = matches!(expr.kind, Kind::Case { .. } | Kind::Coalesce(_));
        for (index, child) in expr.children_mut().into_iter().enumerate() {
            let is_conditional = is_conditional || (has_branches && index > 0);
            plan = self.join_conditional_subqueries(plan, child, is_conditional)?;
        }
        Ok(plan)
    }

    /// Returns `None` if the subquery cannot have several rows, or runs only where it is needed.
    fn join_counted(
        &mut self,
        plan: &LogicalPlan,
        subquery: &SubqueryExpr,
    ) -> Result<Option<(LogicalPlan, Expr)>, PlanError> {
        if !matches!(subquery.kind, SubqueryKind::Scalar)
            || needs_care(subquery)
            || needs_its_branch(subquery)
            || row_count_checks(subquery) > 1
        {
            return Ok(None);
        }
        let Some((_, aggregate)) = take_aggregate(&subquery.plan)? else { return Ok(None) };
        let Some(value) = aggregate.aggr_expr.first().and_then(argument_of_single_value) else {
            return Ok(None);
        };
        if !subquery.outer.is_empty()
            && let Some(joined) = self.join_by_key(plan, &subquery.plan)?
        {
            return Ok(Some(joined));
        }
        let (first, n_rows) = (self.fresh("first"), self.fresh("rows"));
        let parts =
            [first_value(value, Vec::new()).alias(&first), count(lit(1_i64)).alias(&n_rows)];
        let counted = LogicalPlanBuilder::from(aggregate.input)
            .aggregate(Vec::<Expr>::new(), parts)
            .and_then(|builder| builder.build())
            .map_err(engine_error)?;
        let column = |name| Expr::Column(Column::from_name(name));
        let has_row = at_most_one(column(n_rows)).eq(lit(1_i64));
        let value = when(has_row, column(first)).end().map_err(engine_error)?;
        if !subquery.outer.is_empty() {
            let scalar = project(counted.clone(), [value.clone().alias(self.fresh("value"))])?;
            if let Some(joined) = self.join_scalar(plan, &scalar)? {
                return Ok(Some(joined));
            }
        }
        Ok(Some((self.join_row(plan.clone(), &counted, &Asked::default())?, value)))
    }
}

//! LIMIT and OFFSET with subqueries.
//!
//! DataFusion needs the counts before the plan runs. Here the rows are numbered in their order
//! instead, and a filter compares the numbers with the counts.

use std::sync::Arc;

use datafusion::{
    arrow::datatypes::DataType,
    common::Column,
    functions_window::rank::rank_udwf,
    logical_expr::{Expr, LogicalPlan, LogicalPlanBuilder, cast},
};

use super::{
    clauses::Counts,
    counted::selecting,
    engine_error,
    expr::lower,
    filtered,
    finish::{ranked, row_number},
    project,
    row_checks::not_negative,
    window::WindowParts,
};
use crate::{
    PlanError,
    bind::{Binder, TypedExpr},
};

impl Binder<'_> {
    /// Returns the rows that the counts select. `n_keys` is the number of ORDER BY keys.
    pub(super) fn computed_limit(
        &mut self,
        plan: LogicalPlan,
        mut counts: Counts,
        n_keys: usize,
    ) -> Result<LogicalPlan, PlanError> {
        let shown = plan.schema().columns();
        let (input, keys) = match plan {
            LogicalPlan::Projection(above) => {
                let input =
                    self.computed_limit(Arc::unwrap_or_clone(above.input), counts, n_keys)?;
                return project(input, above.expr);
            }
            LogicalPlan::Sort(sort) => (Arc::unwrap_or_clone(sort.input), sort.expr),
            plan => self.input_order(&plan)?.unwrap_or((plan, Vec::new())),
        };
        let columns = input.schema().columns().into_iter().map(Expr::Column);
        let mut windows = WindowParts::default();
        let number = |column: Column| cast(Expr::Column(column), DataType::Int64);
        let place = number(windows.add(self, &row_number(Vec::new(), keys.clone())));
        let rank = counts.with_ties.then(|| {
            let keys = keys.iter().take(n_keys).cloned().collect();
            number(windows.add(self, &ranked(rank_udwf(), Vec::new(), keys)))
        });
        let mut exprs: Vec<_> = counts.limit.iter_mut().chain(&mut counts.offset).collect();
        let rows = self.project_subqueries(windows.plan(input)?, &mut exprs)?;
        let checked = |count: Option<&TypedExpr>, clause| {
            count.map(|it| lower(it).map(|it| not_negative(it, clause))).transpose()
        };
        let limit = checked(counts.limit.as_ref(), "LIMIT")?;
        let terms = selecting(place, rank, limit, checked(counts.offset.as_ref(), "OFFSET")?);
        let rows = project(filtered(rows, terms)?, columns)?;
        if keys.is_empty() {
            return Ok(rows);
        }
        let sorted = LogicalPlanBuilder::from(rows).sort(keys).and_then(|it| it.build());
        project(sorted.map_err(engine_error)?, shown.into_iter().map(Expr::Column))
    }
}

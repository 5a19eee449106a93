//! Plans `FETCH FIRST n ROWS WITH TIES`: the first n rows, and the rows that tie with the last one.
//!
//! The sort, which may be below projections, is restricted to rows whose `rank()` is at most n. A
//! row's rank counts only the rows that sort before all of its ties.

use std::sync::Arc;

use datafusion::{
    arrow::datatypes::DataType,
    common::Column,
    functions_window::{rank::rank_udwf, row_number::row_number_udwf},
    logical_expr::{Expr, LogicalPlan, LogicalPlanBuilder, Projection, cast},
};

use super::{
    counted::{marked, selecting},
    engine_error, filtered,
    finish::ranked,
    project,
};
use crate::{PlanError, PlanErrorKind};

/// Limits a sorted plan. The first `n_keys` sort keys define a tie; the others only make the order
/// deterministic.
pub(super) fn with_ties(
    plan: LogicalPlan,
    n_keys: usize,
    limit: &Expr,
    offset: Option<&Expr>,
) -> Result<LogicalPlan, PlanError> {
    let sort = match plan {
        LogicalPlan::Projection(above) => {
            let input = Arc::unwrap_or_clone(above.input);
            let input = Arc::new(with_ties(input, n_keys, limit, offset)?);
            return Projection::try_new_with_schema(above.expr, input, above.schema)
                .map(LogicalPlan::Projection)
                .map_err(engine_error);
        }
        LogicalPlan::Sort(sort) => sort,
        _ => return Err(PlanError::new(PlanErrorKind::Internal, "WITH TIES over unsorted rows")),
    };
    let columns = sort.input.schema().columns();
    let place = ranked(row_number_udwf(), Vec::new(), sort.expr.clone());
    let rank = ranked(rank_udwf(), Vec::new(), sort.expr.iter().take(n_keys).cloned().collect());
    let number = |window: &Expr| {
        let column = Column::from_name(window.schema_name().to_string());
        cast(Expr::Column(column), DataType::Int64)
    };
    let (limit, offset) = (marked(limit, "LIMIT"), offset.map(|it| marked(it, "OFFSET")));
    let terms = selecting(number(&place), Some(number(&rank)), Some(limit), offset);
    let ranked = LogicalPlanBuilder::window_plan(Arc::unwrap_or_clone(sort.input), [place, rank])
        .map_err(engine_error)?;
    let kept = project(filtered(ranked, terms)?, columns.into_iter().map(Expr::Column))?;
    LogicalPlanBuilder::from(kept)
        .sort(sort.expr)
        .and_then(|builder| builder.build())
        .map_err(engine_error)
}

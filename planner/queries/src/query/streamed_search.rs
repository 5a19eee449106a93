//! Keeps the index for searches that only the row executor can run: those with a join, a subquery
//! or a policy that may reject rows.
//!
//! If the row executor cannot run the statement around such a search, as with the FULL JOIN of a
//! hybrid search, the statement is bound again with the search as a subplan.

use std::sync::Arc;

use cortex_functions::lower::can_fail;
use cortex_row_executor::operators::Operator;
use cortex_shard_api::SqlType;
use datafusion::logical_expr::LogicalPlan;

use super::{Relational, expr::lower, volatile::any_node};
use crate::{
    PlanError,
    bind::{Binder, TypedExpr},
    operators::vector_top_k::VectorTopK,
    rows::{Shape, shape::ShapeSource},
};

/// The treatment of such searches in FROM.
#[doc(hidden)]
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum StreamedSearches {
    #[default]
    None,
    /// The statement has one.
    Found,
    /// Each becomes a subplan.
    Apart,
}

fn has_top_k(plan: &LogicalPlan) -> Result<bool, PlanError> {
    any_node(plan, &mut |node| {
        Ok(matches!(node, LogicalPlan::Extension(it) if it.node.as_any().is::<VectorTopK>()))
    })
}

/// A subplan also computes the columns that the statement does not read, so they must not fail.
/// Scores from distances and ranks are exempt.
fn has_safe_items(shape: &Shape) -> bool {
    let mut inner = shape.from.iter().filter_map(|it| match &it.source {
        ShapeSource::Query(query) => Some(query),
        ShapeSource::Table(_) => None,
    });
    let is_ranked = inner.clone().any(|it| matches!(it.then, Some((Operator::Windows(_), _))));
    let is_safe = |item: &TypedExpr| {
        let is_score = item.ty.ty == SqlType::Float8 && item.any(&mut |it| it.ty.ty.is_vector());
        is_score || !item.has_subquery() && lower(item).is_ok_and(|it| !can_fail(&it))
    };
    (is_ranked || shape.items.iter().all(is_safe)) && inner.all(|it| has_safe_items(it))
}

/// Lets a query that ranks its first rows by distance find them first.
pub(super) fn search_below_ranks(rows: &mut Relational) -> Result<(), PlanError> {
    let limited = rows.shape.as_ref().and_then(|it| it.limited_below_ranks());
    if let Some(limited) = limited.filter(|it| it.has_search())
        && !has_top_k(&rows.plan)?
    {
        rows.shape = Some(Arc::new(limited));
    }
    Ok(())
}

impl Binder<'_> {
    /// Notes a subquery of FROM that is such a search, or replaces it.
    pub(super) fn search_apart(&mut self, rows: Relational) -> Result<Relational, PlanError> {
        let is_search = rows
            .shape
            .as_ref()
            .is_some_and(|it| it.limit.is_some() && it.has_search() && has_safe_items(it));
        if !is_search || has_top_k(&rows.plan)? {
            return Ok(rows);
        }
        if self.streamed_searches == StreamedSearches::Apart {
            return self.rows_of_subplan(rows, Vec::new());
        }
        self.streamed_searches = StreamedSearches::Found;
        Ok(rows)
    }
}

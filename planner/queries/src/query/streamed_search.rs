//! Keeps the index for searches that only the row executor can run: those with a join, a subquery
//! or a policy that may reject rows.
//!
//! If the row executor cannot run the statement around such a search, as with the FULL JOIN of a
//! hybrid search, the statement is bound again with the search as a subplan.

use std::sync::Arc;

use datafusion::logical_expr::LogicalPlan;

use super::{Relational, volatile::any_node};
use crate::{PlanError, bind::Binder, operators::vector_top_k::VectorTopK};

/// The treatment of such searches in subqueries.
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
    /// Notes a subquery that is such a search, or replaces it.
    pub(super) fn search_apart(&mut self, rows: Relational) -> Result<Relational, PlanError> {
        let limited = rows.shape.as_ref().filter(|it| it.limit.is_some() && it.may_search());
        let Some(shape) = limited.filter(|_| self.streamed_searches != StreamedSearches::Found)
        else {
            return Ok(rows);
        };
        if has_top_k(&rows.plan)?
            || !rows.plan.all_out_ref_exprs().is_empty()
            || !shape.has_search()
        {
            return Ok(rows);
        }
        if self.streamed_searches == StreamedSearches::Apart {
            return self.rows_of_subplan(rows, Vec::new());
        }
        self.streamed_searches = StreamedSearches::Found;
        Ok(rows)
    }
}

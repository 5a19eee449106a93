//! Keeps the index for searches that only the row executor can run: those with a join, a subquery
//! or a policy that may reject rows.
//!
//! If the row executor cannot run the statement around such a search, as with the FULL JOIN of a
//! hybrid search, the statement is bound again with the search as a subplan. A correlated search
//! then runs once for each outer row.

use std::sync::Arc;

use cortex_functions::walk::WalkPlan;
use datafusion::{common::tree_node::TreeNodeRecursion, logical_expr::LogicalPlan};

#[doc(hidden)]
pub use super::sorted_search::fallback_warning;
use super::{
    Relational,
    subplan::{has_locks, with_arguments},
    volatile::any_node,
};
use crate::{
    PlanError,
    bind::{
        Binder, TypedExpr,
        typed::{Kind, SubqueryExpr},
    },
    operators::{tables_read, vector_top_k::VectorTopK},
    rows::Shape,
};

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

/// The treatment of uncorrelated subqueries over set-returning functions, as in `IN (SELECT f())`.
/// A search that cannot contain them can use their results.
#[doc(hidden)]
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum SetSubqueries {
    #[default]
    None,
    /// The statement has one.
    Found,
    /// Each becomes a subplan.
    Apart,
}

/// True if DataFusion can read a vector index for the plan.
#[doc(hidden)]
pub fn has_top_k(plan: &LogicalPlan) -> Result<bool, PlanError> {
    let mut found = false;
    let walked = plan.walk_with_subqueries(|node| {
        found |= VectorTopK::of(node).is_some();
        Ok(if found { TreeNodeRecursion::Stop } else { TreeNodeRecursion::Continue })
    });
    walked.map(|_| found).map_err(super::engine_error)
}

/// Like `has_top_k`, without the searches of shared rows, such as those of a WITH query.
fn has_own_top_k(plan: &LogicalPlan) -> Result<bool, PlanError> {
    any_node(plan, &mut |node| Ok(VectorTopK::of(node).is_some()))
}

/// Lets a query that ranks its first rows by distance find them first.
pub(super) fn search_below_ranks(rows: &mut Relational) -> Result<(), PlanError> {
    let limited = rows.shape.as_ref().and_then(|it| it.limited_below_ranks());
    if let Some(limited) = limited.filter(|it| it.has_search())
        && !has_own_top_k(&rows.plan)?
    {
        rows.shape = Some(Arc::new(limited));
    }
    Ok(())
}

/// True if an item has a computation on outer values alone, apart from that of the query vector. A
/// subplan could fold it, and so fail although the search finds no row.
fn computes_outer_value(shape: &Shape) -> bool {
    let reads = |expr: &TypedExpr, is_outer: bool| {
        expr.any(&mut |it| {
            let Kind::Column { column, .. } = &it.kind else { return false };
            shape.arguments.iter().any(|it| it.0 == (column.instance, column.position)) == is_outer
        })
    };
    let is_in_order = |part: &TypedExpr| {
        shape.order_by.first().is_some_and(|key| key.expr.any(&mut |it| it.same(part)))
    };
    let mut is_folded = |it: &TypedExpr| {
        !it.children().is_empty() && reads(it, true) && !reads(it, false) && !is_in_order(it)
    };
    shape.items.iter().any(|item| item.any(&mut is_folded))
}

impl Binder<'_> {
    /// Notes a subquery for `SetSubqueries`. Returns true if it must become a subplan.
    pub(super) fn is_set_apart(&mut self, subquery: &SubqueryExpr) -> bool {
        // The rows of a table could be too many for one array.
        let is_set = subquery.shape.as_deref().is_none_or(Shape::has_function)
            && subquery.outer.is_empty()
            && subquery.plan.all_out_ref_exprs().is_empty()
            && tables_read(&subquery.plan).is_empty();
        if is_set && self.set_subqueries == SetSubqueries::None {
            self.set_subqueries = SetSubqueries::Found;
        }
        is_set && self.set_subqueries == SetSubqueries::Apart
    }

    /// Notes a subquery that is such a search, or replaces it.
    pub(super) fn search_apart(&mut self, rows: Relational) -> Result<Relational, PlanError> {
        let limited = rows.shape.as_ref().filter(|it| it.limit.is_some() && it.may_search());
        let Some(shape) = limited.filter(|_| self.streamed_searches != StreamedSearches::Found)
        else {
            return Ok(rows);
        };
        let Some(arguments) = self.outer_arguments(&rows.plan, &[]) else { return Ok(rows) };
        if has_own_top_k(&rows.plan)?
            || !with_arguments(Shape::clone(shape), &arguments)
                .is_some_and(|it| it.has_search() && !computes_outer_value(&it))
        {
            return Ok(rows);
        }
        if self.streamed_searches == StreamedSearches::Apart {
            if has_locks(&rows.plan) {
                return Ok(rows);
            }
            self.sorted_searches.pop();
            return self.rows_of_subplan(rows, arguments, true);
        }
        self.streamed_searches = StreamedSearches::Found;
        Ok(rows)
    }
}

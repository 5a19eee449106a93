//! DataFusion's `PushDownFilter` without the moves that would change PostgreSQL's result.
//!
//! - An aggregation without groups returns a row even for empty input. A condition that references
//!   none of its columns (`'two' = 'one'`, or a constant column) would move below it and empty the
//!   input, but the row would still be returned:
//!   `SELECT * FROM (SELECT 1 AS k, max(b) FROM t) z WHERE k = 2`. Such conditions stay above.
//! - A condition with a volatile function is evaluated once for each row that reaches it. Below a
//!   join, a DISTINCT or an aggregation it would see different rows, and it would be copied to both
//!   sides of a join. It stays above.
//!
//! A condition also stays above a projection whose expressions it would copy many times. Through
//! nested subqueries it would otherwise grow exponentially.

use std::sync::Arc;

use cortex_functions::{
    effects::Calls,
    lower::{balanced, can_fail, is_volatile},
    walk::Walk,
};
use datafusion::{
    common::tree_node::{Transformed, TreeNodeRecursion},
    error::Result,
    logical_expr::{
        Aggregate, Expr, Filter, LogicalPlan, Operator, Projection,
        utils::{split_conjunction, split_conjunction_owned},
    },
    optimizer::{ApplyOrder, OptimizerConfig, OptimizerRule, push_down_filter::PushDownFilter},
};

use crate::operators::{for_each_row::ForEachRow, once::Once};

/// A condition may grow by so many expression nodes when it moves below one projection.
const COPIED_NODES_MAX: usize = 1_000;

/// The optimizer rule that pushes conditions down.
#[derive(Debug, Default)]
pub struct FilterPushdown(PushDownFilter);

impl OptimizerRule for FilterPushdown {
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
        let LogicalPlan::Filter(filter) = &plan else {
            return match joins_volatile(&plan) {
                true => Ok(Transformed::no(plan)),
                false => self.0.rewrite(plan, config),
            };
        };
        // DataFusion merges adjacent filters.
        let mut input = &filter.input;
        while let LogicalPlan::Filter(below) = &**input {
            input = &below.input;
        }
        // Other readers of the same rows do not have the condition.
        let is_shared = Once::of(input).is_some_and(|once| once.name.is_some());
        if is_shared || has_row_for_nothing(input) || joins_volatile(input) {
            return Ok(Transformed::no(plan));
        }
        if let Some(each) = ForEachRow::of(input) {
            return Ok(
                below_subquery(each, terms(&plan))?.map_or(Transformed::no(plan), Transformed::yes)
            );
        }
        let stays = |term: &Expr| match &**input {
            _ if Calls::WithEffects.in_logical(term) => true,
            LogicalPlan::Projection(below) => copied_nodes(term, below) > COPIED_NODES_MAX,
            other => !is_row_by_row(other) && is_volatile(term),
        };
        let terms = terms(&plan);
        if !terms.iter().any(|term| stays(term)) {
            return self.0.rewrite(plan, config);
        }
        let (staying, moving): (Vec<Expr>, Vec<Expr>) = terms.into_iter().cloned().partition(stays);
        if moving.is_empty() {
            return Ok(Transformed::no(plan));
        }
        let moving =
            LogicalPlan::Filter(Filter::try_new(balanced(Operator::And, moving), input.clone())?);
        let moved = self.0.rewrite(moving, config)?;
        moved.map_data(|plan| {
            // Terms that could not move come first, so the volatile terms see as few rows as in a
            // single filter.
            let (mut all, input) = match plan {
                LogicalPlan::Filter(rest) => (split_conjunction_owned(rest.predicate), rest.input),
                other => (Vec::new(), Arc::new(other)),
            };
            all.extend(staying);
            Filter::try_new(balanced(Operator::And, all), input).map(LogicalPlan::Filter)
        })
    }
}

/// Moves the terms that read only the outer rows below the node, so that its subquery does not run
/// for the rows that they reject. Returns `None` if there are no such terms.
fn below_subquery(each: &ForEachRow, terms: Vec<&Expr>) -> Result<Option<LogicalPlan>> {
    let (moving, staying): (Vec<Expr>, Vec<Expr>) = terms.into_iter().cloned().partition(|term| {
        let is_outer = term.column_refs().iter().all(|it| each.input().schema().has_column(it));
        is_outer
            && !is_volatile(term)
            && (each.is_volatile() || !can_fail(term))
            && !term.exists(|it| Ok(super::optimizer::is_subquery(it))).unwrap_or(true)
    });
    let filtered = |plan, terms: Vec<Expr>| match terms.is_empty() {
        true => Ok(plan),
        false => {
            Filter::try_new(balanced(Operator::And, terms), Arc::new(plan)).map(LogicalPlan::Filter)
        }
    };
    if moving.is_empty() {
        return Ok(None);
    }
    let each = each.over(filtered(each.input().clone(), moving)?, Ok)?;
    filtered(each.into_plan(), staying).map(Some)
}

/// An aggregation that gives a row for no input.
fn has_row_for_nothing(plan: &LogicalPlan) -> bool {
    let LogicalPlan::Aggregate(Aggregate { group_expr, .. }) = plan else { return false };
    group_expr.is_empty() || matches!(group_expr[..], [Expr::GroupingSet(_)])
}

/// Whether a condition means the same on each row above and below.
fn is_row_by_row(plan: &LogicalPlan) -> bool {
    matches!(
        plan,
        LogicalPlan::Projection(_)
            | LogicalPlan::SubqueryAlias(_)
            | LogicalPlan::Sort(_)
            | LogicalPlan::Union(_)
            | LogicalPlan::TableScan(_)
    )
}

fn joins_volatile(plan: &LogicalPlan) -> bool {
    matches!(plan, LogicalPlan::Join(join) if join.filter.as_ref().is_some_and(is_volatile))
}

/// Returns the nodes that a condition gains below a projection from its repeated uses of columns.
fn copied_nodes(term: &Expr, projection: &Projection) -> usize {
    let repeated = term.column_refs_counts().into_iter().filter(|(_, n_uses)| *n_uses > 1);
    let copies = repeated.filter_map(|(column, n_uses)| {
        let expr = &projection.expr[projection.schema.maybe_index_of_column(column)?];
        let mut n_nodes = 0_usize;
        let counted = expr.apply(|node| {
            n_nodes += usize::from(!matches!(node, Expr::Alias(_)));
            Ok(TreeNodeRecursion::Continue)
        });
        counted.ok().map(|_| (n_uses - 1) * n_nodes.saturating_sub(1))
    });
    copies.sum()
}

/// Returns the terms of adjacent filters, lowest first.
fn terms(plan: &LogicalPlan) -> Vec<&Expr> {
    let LogicalPlan::Filter(filter) = plan else { return Vec::new() };
    let mut all = terms(&filter.input);
    all.extend(split_conjunction(&filter.predicate));
    all
}

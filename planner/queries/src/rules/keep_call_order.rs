//! Calls with effects run one row at a time, and only for the rows that are read (docs/adr/0030).
//!
//! DataFusion computes one expression for a whole batch before the next one. In
//! `SELECT nextval('s'), currval('s') FROM t LIMIT 1`, that would take a batch of values and return
//! the last one. The operators below such calls stay vectorized.

use std::sync::Arc;

use cortex_functions::{effects::Calls, walk::Walk};
use datafusion::{
    common::{
        config::ConfigOptions,
        tree_node::{Transformed, TransformedResult},
    },
    error::Result,
    physical_expr::expressions::Column,
    physical_optimizer::PhysicalOptimizerRule,
    physical_plan::{
        ExecutionPlan,
        aggregates::AggregateExec,
        empty::EmptyExec,
        filter::FilterExec,
        joins::{CrossJoinExec, HashJoinExec, NestedLoopJoinExec},
        limit::GlobalLimitExec,
        projection::{ProjectionExec, ProjectionExpr},
        sorts::sort::SortExec,
        windows::WindowAggExec,
    },
};

use super::with_children;
use crate::operators::{RowWiseExec, in_batches, once::OnceExec};

type Plan = Arc<dyn ExecutionPlan>;

/// Gives each projection and filter with effects a `RowWiseExec`. It runs before the other rules,
/// which cannot look through that operator.
#[derive(Debug)]
pub struct KeepCallOrder;

impl PhysicalOptimizerRule for KeepCallOrder {
    fn optimize(&self, plan: Plan, _config: &ConfigOptions) -> Result<Plan> {
        plan.transform_up(|node| {
            if let Some(projection) = node.downcast_ref::<ProjectionExec>()
                && projection.expr().iter().any(|it| Calls::WithEffects.in_physical(&it.expr))
            {
                return row_wise(projection.expr().to_vec(), projection.input())
                    .map(Transformed::yes);
            }
            if let Some(filter) = node.downcast_ref::<FilterExec>()
                && Calls::WithEffects.in_physical(filter.predicate())
            {
                let rows = single_rows(filter.input())?;
                return with_children(node, vec![rows]).map(Transformed::yes);
            }
            // These rows keep their order, and sorting them again would make all calls at once.
            if let Some(once) = node.downcast_ref::<OnceExec>()
                && let [input] = node.children()[..]
                && (input.is::<RowWiseExec>()
                    || input.is::<OnceExec>() && RowWiseExec::is_in(input))
            {
                return Ok(Transformed::yes(Arc::new(once.unordered()) as Plan));
            }
            // DataFusion moves a sort below a limit of unordered rows, and drops the offset's rows.
            if node.is::<GlobalLimitExec>()
                && node.properties().output_ordering().is_none()
                && RowWiseExec::is_in(&node)
            {
                return Ok(Transformed::yes(Arc::new(OnceExec::new(node, None, None)) as Plan));
            }
            Ok(Transformed::no(node))
        })
        .data()
    }

    fn name(&self) -> &'static str {
        "KeepCallOrder"
    }

    fn schema_check(&self) -> bool {
        true
    }
}

/// Returns the plan in a form that its readers do not read ahead.
pub(crate) fn single_rows(plan: &Plan) -> Result<Plan> {
    row_wise(columns(plan), plan)
}

fn columns(plan: &Plan) -> Vec<ProjectionExpr> {
    let schema = plan.schema();
    let names = schema.fields().iter().map(|field| field.name()).enumerate();
    names
        .map(|(at, name)| ProjectionExpr {
            expr: Arc::new(Column::new(name, at)),
            alias: name.clone(),
        })
        .collect()
}

fn row_wise(exprs: Vec<ProjectionExpr>, input: &Plan) -> Result<Plan> {
    Ok(Arc::new(RowWiseExec::new(ProjectionExec::try_new(exprs, with_kept_sort(input)?)?)))
}

/// Protects the sort that orders the plan's rows. DataFusion removes a sort that no operator
/// requires.
fn with_kept_sort(plan: &Plan) -> Result<Plan> {
    if let Some(sort) = plan.downcast_ref::<SortExec>() {
        return Ok(Arc::new(OnceExec::new(plan.clone(), None, Some(sort.expr().clone()))));
    }
    match plan.children()[..] {
        [input] if plan.maintains_input_order() == [true] || plan.is::<OnceExec>() => {
            with_children(plan.clone(), vec![with_kept_sort(input)?])
        }
        _ => Ok(plan.clone()),
    }
}

/// Adapts the operators above a `RowWiseExec`: filters pass each row on at once, and operators that
/// read their whole input get it in batches.
#[derive(Debug)]
pub(super) struct PassSingleRows;

impl PhysicalOptimizerRule for PassSingleRows {
    fn optimize(&self, plan: Plan, _config: &ConfigOptions) -> Result<Plan> {
        if RowWiseExec::is_in(&plan) { Ok(pass_rows(&plan)?.0) } else { Ok(plan) }
    }

    fn name(&self) -> &'static str {
        "PassSingleRows"
    }

    fn schema_check(&self) -> bool {
        true
    }
}

/// Returns the adapted plan, and whether it produces single rows on demand.
fn pass_rows(plan: &Plan) -> Result<(Plan, bool)> {
    // A limit reads one batch before it counts.
    if plan.fetch() == Some(0) {
        let n_partitions = plan.properties().partitioning.partition_count();
        let empty: Plan = Arc::new(EmptyExec::new(plan.schema()).with_partitions(n_partitions));
        let Some(order) = plan.properties().output_ordering() else { return Ok((empty, false)) };
        let sorted = SortExec::new(order.clone(), empty).with_preserve_partitioning(true);
        return Ok((Arc::new(sorted), false));
    }
    let (mut children, mut is_single) = (Vec::new(), plan.is::<RowWiseExec>());
    for (position, child) in plan.children().into_iter().enumerate() {
        let (child, has_single_rows) = pass_rows(child)?;
        let is_collected = position == 0 && reads_first_input_whole(plan);
        is_single |= has_single_rows && !is_collected;
        children.push(if has_single_rows && is_collected { in_batches(child) } else { child });
    }
    let is_same = children.iter().zip(plan.children()).all(|(new, old)| Arc::ptr_eq(new, old));
    let plan = if is_same { plan.clone() } else { with_children(plan.clone(), children)? };
    match plan.downcast_ref::<FilterExec>().filter(|_| is_single) {
        Some(filter) => Ok((Arc::new(filter.with_batch_size(1)?), true)),
        None => Ok((plan, is_single)),
    }
}

fn reads_first_input_whole(plan: &Plan) -> bool {
    plan.is::<SortExec>()
        || plan.is::<AggregateExec>()
        || plan.is::<WindowAggExec>()
        || plan.is::<HashJoinExec>()
        || plan.is::<NestedLoopJoinExec>()
        || plan.is::<CrossJoinExec>()
        || plan.downcast_ref::<OnceExec>().is_some_and(OnceExec::is_shared)
}

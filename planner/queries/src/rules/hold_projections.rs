//! Keeps projections that can fail above their filters and limits.
//!
//! DataFusion's `ProjectionPushdown` moves a narrowing projection below its input, to carry fewer
//! columns:
//!
//! ```text
//! ProjectionExec: [s, s::int]               FilterExec: s ~ '^[0-9]+$'
//!   FilterExec: s ~ '^[0-9]+$'        →       ProjectionExec: [s, s::int]
//! ```
//!
//! The cast then reads rows that the filter excludes. This rule keeps such projections in place;
//! the filter still drops unused columns. Projections of columns and of infallible expressions
//! still move.
//!
//! Nothing moves below a filter that has its own projection, because DataFusion (55.2) confuses
//! that filter's output columns with its input columns.
//!
//! The plan is also left unchanged if the move would lose an order. Rows need no sort by a value
//! that WHERE makes constant. When a join absorbs a projection, DataFusion no longer sees that a
//! computed value is constant, and would reject the plan.

use std::sync::Arc;

use cortex_functions::{lower::physical_can_fail, walk::Walk};
use datafusion::{
    common::{config::ConfigOptions, tree_node::Transformed},
    error::Result,
    physical_optimizer::{PhysicalOptimizerRule, projection_pushdown::ProjectionPushdown},
    physical_plan::{
        ExecutionPlan, ExecutionPlanProperties,
        coalesce_partitions::CoalescePartitionsExec,
        coop::CooperativeExec,
        filter::FilterExec,
        limit::LocalLimitExec,
        projection::{ProjectionExec, try_embed_projection},
        repartition::RepartitionExec,
        sorts::{sort::SortExec, sort_preserving_merge::SortPreservingMergeExec},
        union::UnionExec,
    },
};

use super::with_children;

/// `ProjectionPushdown`, restricted to the projections that are safe to move.
#[derive(Debug, Default)]
pub struct HoldProjections {
    pushdown: ProjectionPushdown,
}

/// A no-op limit. It is placed below a projection during pushdown, because nothing moves below a
/// limit.
const HOLD: usize = usize::MAX;

impl PhysicalOptimizerRule for HoldProjections {
    fn optimize(
        &self,
        plan: Arc<dyn ExecutionPlan>,
        config: &ConfigOptions,
    ) -> Result<Arc<dyn ExecutionPlan>> {
        let held = Arc::clone(&plan).transform_up(hold)?;
        let mut moved = self.pushdown.optimize(held.data, config)?;
        if held.transformed {
            let released = moved.transform_up(|node| {
                Ok(match node.downcast_ref::<LocalLimitExec>() {
                    Some(limit) if limit.fetch() == HOLD => {
                        Transformed::yes(Arc::clone(limit.input()))
                    }
                    _ => Transformed::no(node),
                })
            })?;
            moved = released.data;
        }
        Ok(if has_its_orders(&moved)? { moved } else { plan })
    }

    fn name(&self) -> &'static str {
        "ProjectionPushdown"
    }

    fn schema_check(&self) -> bool {
        true
    }
}

/// Whether every operator gets its rows in the order that it needs.
fn has_its_orders(plan: &Arc<dyn ExecutionPlan>) -> Result<bool> {
    for (input, order) in plan.children().into_iter().zip(plan.required_input_ordering()) {
        if let Some(order) = order
            && !input.equivalence_properties().ordering_satisfy_requirement(order.into_single())?
        {
            return Ok(false);
        }
        if !has_its_orders(input)? {
            return Ok(false);
        }
    }
    Ok(true)
}

fn hold(node: Arc<dyn ExecutionPlan>) -> Result<Transformed<Arc<dyn ExecutionPlan>>> {
    let Some(projection) = node.downcast_ref::<ProjectionExec>() else {
        return Ok(Transformed::no(node));
    };
    let filter = projection.input().downcast_ref::<FilterExec>();
    let drops_columns = filter.is_some_and(|filter| filter.projection().is_some());
    let can_fail = || projection.expr().iter().any(|column| physical_can_fail(&column.expr));
    if !drops_columns && (!moves_below(projection.input()) || !can_fail()) {
        return Ok(Transformed::no(node));
    }
    let embedded = match filter {
        Some(filter) => try_embed_projection(projection, filter)?,
        None => None,
    };
    let node = embedded.unwrap_or(node);
    let held = node.children().into_iter().cloned();
    let held = held.map(|input| Arc::new(LocalLimitExec::new(input, HOLD)) as _).collect();
    Ok(Transformed::yes(with_children(node, held)?))
}

/// True if a projection above the node could be pushed below it. Only columns move below joins, and
/// nothing moves below the remaining operators.
fn moves_below(mut node: &Arc<dyn ExecutionPlan>) -> bool {
    while let Some(projection) = node.downcast_ref::<ProjectionExec>() {
        node = projection.input();
    }
    node.is::<FilterExec>()
        || node.is::<SortExec>()
        || node.is::<SortPreservingMergeExec>()
        || node.is::<CoalescePartitionsExec>()
        || node.is::<RepartitionExec>()
        || node.is::<UnionExec>()
        || node.is::<CooperativeExec>()
}

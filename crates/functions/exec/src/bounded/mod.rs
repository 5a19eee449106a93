//! Enforces the statement's memory budget and cancellation on a physical plan.
//!
//! DataFusion's hash joins and windows hold their inputs in memory, and its nested loops can run
//! for minutes without a check. `bound` wraps these operators just before a plan runs, in the
//! gateway and in each shard. EXPLAIN shows a wrapper as its operator, and wrappers are never
//! serialized.

mod checked;
mod filter;
mod join;
mod operator;
mod plan;
mod runtime;
mod slices;
mod sort;
mod source;
mod spool;
mod window;

use std::sync::Arc;

use datafusion::{
    error::Result,
    physical_plan::{
        ExecutionPlan, ExecutionPlanProperties, InputOrderMode,
        aggregates::{AggregateExec, AggregateMode},
        coalesce_partitions::CoalescePartitionsExec,
        coop::CooperativeExec,
        filter::FilterExec,
        joins::HashJoinExec,
        projection::ProjectionExec,
        sorts::sort::SortExec,
    },
};

use self::plan::{Demand, Plan, with_children};

pub(crate) use self::slices::{row_bytes, rows_for};
pub use self::{
    runtime::{batch_rows_max, check, guard, limit_merge_reserve, runtime},
    spool::{Spool, batch_bytes},
};

/// Wraps the operators of a finished plan that need it.
pub fn bound(plan: Plan) -> Result<Plan> {
    // The partitions of a whole plan are merged as they arrive.
    let is_merged = plan.output_partitioning().partition_count() > 1;
    bound_for(plan, if is_merged { Demand::Rows } else { Demand::Order })
}

/// Like `bound`, for a part of a plan whose partitions the caller reads separately.
pub fn bound_partitions(plan: Plan) -> Result<Plan> {
    bound_for(plan, Demand::Order)
}

fn bound_for(node: Plan, demand: Demand) -> Result<Plan> {
    const STACK_RED_ZONE: usize = 128 << 10;
    let (mut children, mut is_changed) = (Vec::new(), false);
    for (position, child) in node.children().into_iter().enumerate() {
        let demand = demand_of(&*node, position, demand)?;
        let bound = || bound_for(child.clone(), demand);
        let bound = stacker::maybe_grow(STACK_RED_ZONE, 16 * STACK_RED_ZONE, bound)?;
        is_changed |= !Arc::ptr_eq(&bound, child);
        children.push(bound);
    }
    operator::wrap(if is_changed { with_children(&node, children)? } else { node }, demand)
}

/// Returns the demand of an operator on one of its inputs.
fn demand_of(node: &dyn ExecutionPlan, input: usize, demand: Demand) -> Result<Demand> {
    if node.is::<ProjectionExec>() || node.is::<FilterExec>() || node.is::<CooperativeExec>() {
        return Ok(demand);
    }
    if node.is::<HashJoinExec>() {
        return Ok(if input == 0 { Demand::Rows } else { demand });
    }
    if let Some(merge) = node.downcast_ref::<CoalescePartitionsExec>() {
        let is_single = merge.input().output_partitioning().partition_count() == 1;
        return Ok(if is_single { demand } else { Demand::Rows });
    }
    if let Some(sort) = node.downcast_ref::<SortExec>() {
        let known = sort.input().equivalence_properties();
        let uses_order = known.ordering_satisfy([sort.expr().first().clone()])?;
        return Ok(if uses_order { Demand::Order } else { Demand::Partitions });
    }
    if let Some(aggregate) = node.downcast_ref::<AggregateExec>()
        && *aggregate.input_order_mode() == InputOrderMode::Linear
        && aggregate.aggr_expr().iter().all(|call| call.order_bys().is_empty())
    {
        let is_partial = *aggregate.mode() == AggregateMode::Partial;
        return Ok(if is_partial { demand.min(Demand::Partitions) } else { Demand::Partitions });
    }
    Ok(Demand::Order)
}

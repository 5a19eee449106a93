//! Recognizes queries whose result is the union of their results over each shard's rows.

use std::sync::Arc;

use cortex_functions::walk::WalkPlan;
use cortex_shard_api::ShardId;
use datafusion::{
    common::tree_node::TreeNodeRecursion,
    logical_expr::LogicalPlan,
    physical_plan::{
        ExecutionPlan, coalesce_partitions::CoalescePartitionsExec, coop::CooperativeExec,
        filter::FilterExec, projection::ProjectionExec,
    },
};

use super::{ShardFragmentExec, shuffle::shuffles_of};

/// Returns the shards of such a query, given both of its plans.
pub fn independent_shards(
    logical: &LogicalPlan,
    physical: &Arc<dyn ExecutionPlan>,
) -> Option<Vec<ShardId>> {
    // The physical plan can have a constant in place of such an aggregate.
    let visited = logical.walk_with_subqueries(|node| match node {
        LogicalPlan::Aggregate(it) if it.group_expr.is_empty() => Ok(TreeNodeRecursion::Stop),
        _ => Ok(TreeNodeRecursion::Continue),
    });
    matches!(visited, Ok(TreeNodeRecursion::Continue)).then(|| gathered_shards(physical))?
}

fn gathered_shards(plan: &Arc<dyn ExecutionPlan>) -> Option<Vec<ShardId>> {
    if let Some(scatter) = plan.downcast_ref::<ShardFragmentExec>() {
        let is_alone =
            scatter.broadcasts().is_empty() && shuffles_of(scatter.fragment()).is_empty();
        return is_alone.then(|| scatter.shards().to_vec());
    }
    let keeps_rows_apart = plan.is::<ProjectionExec>()
        || plan.is::<FilterExec>()
        || plan.is::<CoalescePartitionsExec>()
        || plan.is::<CooperativeExec>();
    match plan.children()[..] {
        [input] if keeps_rows_apart && plan.fetch().is_none() => gathered_shards(input),
        _ => None,
    }
}

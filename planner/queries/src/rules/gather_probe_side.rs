//! Gathers the right side of a nested loop join into one stream if the join reports unmatched left
//! rows.
//!
//! Before:
//!
//! ```text
//! NestedLoopJoinExec: join_type=Left
//!   CoalescePartitionsExec > ShardFragmentExec [TableScanExec: o]
//!   ShardFragmentExec [TableScanExec: c]
//! ```
//!
//! After:
//!
//! ```text
//! NestedLoopJoinExec: join_type=Left
//!   CoalescePartitionsExec > ShardFragmentExec [TableScanExec: o]
//!   CoalescePartitionsExec > ShardFragmentExec [TableScanExec: c]
//! ```
//!
//! DataFusion's join (55.2) spills when its left side does not fit in memory. Each right partition
//! then tracks matched left rows separately. A row that matches in only one partition is wrongly
//! returned as unmatched, once for each other shard. The rule skips joins that do not report
//! unmatched left rows, and joins inside shards, which have one partition.

use std::sync::Arc;

use cortex_functions::walk::Walk;
use datafusion::{
    common::{JoinType, config::ConfigOptions, tree_node::Transformed},
    error::Result,
    physical_optimizer::PhysicalOptimizerRule,
    physical_plan::{
        ExecutionPlan, ExecutionPlanProperties, coalesce_partitions::CoalescePartitionsExec,
        joins::NestedLoopJoinExec,
    },
};

use super::with_children;

/// Rule that gathers the probe side of a nested loop join.
#[derive(Debug)]
pub struct GatherProbeSide;

impl PhysicalOptimizerRule for GatherProbeSide {
    fn optimize(
        &self,
        plan: Arc<dyn ExecutionPlan>,
        _config: &ConfigOptions,
    ) -> Result<Arc<dyn ExecutionPlan>> {
        let rewritten = plan.transform_up(|node| {
            let Some(join) = node.downcast_ref::<NestedLoopJoinExec>() else {
                return Ok(Transformed::no(node));
            };
            let right = join.right();
            if !tells_unmatched_left(*join.join_type())
                || right.output_partitioning().partition_count() == 1
            {
                return Ok(Transformed::no(node));
            }
            let gathered = Arc::new(CoalescePartitionsExec::new(right.clone()));
            let children = vec![join.left().clone(), gathered as Arc<dyn ExecutionPlan>];
            Ok(Transformed::yes(with_children(node, children)?))
        })?;
        Ok(rewritten.data)
    }

    fn name(&self) -> &'static str {
        "GatherProbeSide"
    }

    fn schema_check(&self) -> bool {
        true
    }
}

/// True if the output depends on all matches of a left row.
fn tells_unmatched_left(kind: JoinType) -> bool {
    match kind {
        JoinType::Left
        | JoinType::Full
        | JoinType::LeftSemi
        | JoinType::LeftAnti
        | JoinType::LeftMark => true,
        JoinType::Inner
        | JoinType::Right
        | JoinType::RightSemi
        | JoinType::RightAnti
        | JoinType::RightMark => false,
    }
}

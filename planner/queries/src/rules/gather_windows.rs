//! Gathers the input of a window function into one stream.
//!
//! Before, and after:
//!
//! ```text
//! WindowAggExec                             WindowAggExec
//!   ShardFragmentExec: shards=[1, 2]          CoalescePartitionsExec
//!                                               ShardFragmentExec: shards=[1, 2]
//! ```
//!
//! DataFusion plans this itself. But when a `WindowAggExec` gets a new input, it loses the setting
//! that forbids partitioning by the PARTITION BY keys. If there is a sort above and none is needed
//! below (the keys are constant), the parallel sort rule then removes the gather. A window function
//! over one stream, or above a sort, is unchanged.

use std::sync::Arc;

use cortex_functions::walk::Walk;
use datafusion::{
    common::{config::ConfigOptions, tree_node::Transformed},
    error::Result,
    physical_optimizer::PhysicalOptimizerRule,
    physical_plan::{
        ExecutionPlan, ExecutionPlanProperties, coalesce_partitions::CoalescePartitionsExec,
        windows::WindowAggExec,
    },
};

use super::with_children;

/// Rule that gathers the input of window functions.
#[derive(Debug)]
pub struct GatherWindows;

impl PhysicalOptimizerRule for GatherWindows {
    fn optimize(
        &self,
        plan: Arc<dyn ExecutionPlan>,
        _config: &ConfigOptions,
    ) -> Result<Arc<dyn ExecutionPlan>> {
        let rewritten = plan.transform_up(|node| {
            let Some(window) = node.downcast_ref::<WindowAggExec>() else {
                return Ok(Transformed::no(node));
            };
            let input = window.input();
            if input.output_partitioning().partition_count() == 1 {
                return Ok(Transformed::no(node));
            }
            let gathered = Arc::new(CoalescePartitionsExec::new(input.clone()));
            Ok(Transformed::yes(with_children(node, vec![gathered])?))
        })?;
        Ok(rewritten.data)
    }

    fn name(&self) -> &'static str {
        "GatherWindows"
    }

    fn schema_check(&self) -> bool {
        true
    }
}

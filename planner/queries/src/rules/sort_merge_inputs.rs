//! Sorts the input of a merge if DataFusion cannot prove its order.
//!
//! Before, and after:
//! ```text
//! SortPreservingMergeExec: [a, b]           SortPreservingMergeExec: [a, b]
//!   UnionExec                                 SortExec: [a, b]
//!                                               UnionExec
//! ```
//! DataFusion moves a sort into the arms of a union. If `a` and `b` are equal in one arm and `b`
//! is constant in another, it derives only the order `[a]` for the union, and rejects its own plan.

use std::sync::Arc;

use cortex_functions::walk::Walk;
use datafusion::{
    common::{config::ConfigOptions, tree_node::Transformed},
    error::Result,
    physical_optimizer::PhysicalOptimizerRule,
    physical_plan::{
        ExecutionPlan, ExecutionPlanProperties,
        sorts::{sort::SortExec, sort_preserving_merge::SortPreservingMergeExec},
    },
};

use super::with_children;

/// Rule that adds a sort below a merge whose input has no proven order.
#[derive(Debug)]
pub struct SortMergeInputs;

impl PhysicalOptimizerRule for SortMergeInputs {
    fn optimize(
        &self,
        plan: Arc<dyn ExecutionPlan>,
        _config: &ConfigOptions,
    ) -> Result<Arc<dyn ExecutionPlan>> {
        let rewritten = plan.transform_up(|node| {
            let Some(merge) = node.downcast_ref::<SortPreservingMergeExec>() else {
                return Ok(Transformed::no(node));
            };
            let (order, input) = (merge.expr().clone(), merge.input().clone());
            if input.equivalence_properties().ordering_satisfy(order.clone())? {
                return Ok(Transformed::no(node));
            }
            let sorted = Arc::new(SortExec::new(order, input).with_preserve_partitioning(true));
            Ok(Transformed::yes(with_children(node, vec![sorted])?))
        })?;
        Ok(rewritten.data)
    }

    fn name(&self) -> &'static str {
        "SortMergeInputs"
    }

    fn schema_check(&self) -> bool {
        true
    }
}

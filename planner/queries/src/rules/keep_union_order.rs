//! Returns the branches of UNION ALL in the order in which they are written.
//!
//! Before:
//!
//! ```text
//! CoalescePartitionsExec
//!   UnionExec
//! ```
//!
//! After:
//!
//! ```text
//! InOrderExec
//!   UnionExec
//! ```
//!
//! SQL does not guarantee this order, but PostgreSQL's Append produces it and reports rely on it.
//! The rule applies only if the branches reach the operator as separate partitions, so not below a
//! sort.

use std::sync::Arc;

use cortex_functions::walk::Walk;
use datafusion::{
    common::{config::ConfigOptions, tree_node::Transformed},
    error::Result,
    physical_optimizer::PhysicalOptimizerRule,
    physical_plan::{
        ExecutionPlan, ExecutionPlanProperties, coalesce_partitions::CoalescePartitionsExec,
        union::UnionExec,
    },
};

use crate::operators::{InOrderExec, RowWiseExec};

/// Rule that preserves the branch order of UNION ALL.
#[derive(Debug)]
pub struct KeepUnionOrder;

impl PhysicalOptimizerRule for KeepUnionOrder {
    fn optimize(
        &self,
        plan: Arc<dyn ExecutionPlan>,
        _config: &ConfigOptions,
    ) -> Result<Arc<dyn ExecutionPlan>> {
        let rewritten = plan.transform_up(|node| {
            let Some(gather) = node.downcast_ref::<CoalescePartitionsExec>() else {
                return Ok(Transformed::no(node));
            };
            if !needs_order(gather.input()) {
                return Ok(Transformed::no(node));
            }
            let in_order = InOrderExec::new(gather.input().clone(), gather.fetch());
            Ok(Transformed::yes(Arc::new(in_order) as Arc<dyn ExecutionPlan>))
        })?;
        let plan = rewritten.data;
        // The caller would otherwise gather the partitions in any order.
        Ok(if needs_order(&plan) { Arc::new(InOrderExec::new(plan, None)) } else { plan })
    }

    fn name(&self) -> &'static str {
        "KeepUnionOrder"
    }

    fn schema_check(&self) -> bool {
        true
    }
}

/// Partitions that make calls with effects must not run concurrently either.
fn needs_order(plan: &Arc<dyn ExecutionPlan>) -> bool {
    has_arms(plan) || plan.output_partitioning().partition_count() > 1 && RowWiseExec::is_in(plan)
}

/// True if the partitions are a union's branches, possibly after per-partition operators.
fn has_arms(plan: &Arc<dyn ExecutionPlan>) -> bool {
    plan.output_partitioning().partition_count() > 1
        && (plan.is::<UnionExec>() || plan.children().into_iter().any(has_arms))
}

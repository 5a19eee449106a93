//! Skips DataFusion rules that a small plan rarely needs and that cost more than running the plan.
//!
//! `EnsureRequirements` and its helper add the sorts and gathers that operators require. They run
//! only if an operator has such a requirement or rows arrive in several streams. `join_selection`
//! keeps the larger side of a join out of memory. Catalogs are in memory already, so it runs only
//! if the plan has another source.

use std::sync::Arc;

use cortex_functions::walk::Walk;
use datafusion::{
    common::{config::ConfigOptions, tree_node::TreeNodeRecursion},
    datasource::source::DataSourceExec,
    error::Result,
    physical_optimizer::PhysicalOptimizerRule,
    physical_plan::{
        ExecutionPlan, ExecutionPlanProperties, empty::EmptyExec,
        placeholder_row::PlaceholderRowExec,
    },
};

/// Runs the wrapped rule only on plans that need it.
#[derive(Debug)]
pub struct WhereNeeded(pub Arc<dyn PhysicalOptimizerRule + Send + Sync>);

impl PhysicalOptimizerRule for WhereNeeded {
    fn optimize(
        &self,
        plan: Arc<dyn ExecutionPlan>,
        config: &ConfigOptions,
    ) -> Result<Arc<dyn ExecutionPlan>> {
        let is_asked_for: fn(&dyn ExecutionPlan) -> bool = match self.0.name() {
            "join_selection" => computes_rows,
            _ => asks_for_order,
        };
        let mut is_needed = false;
        plan.apply(|node| {
            is_needed |= is_asked_for(node.as_ref());
            Ok(if is_needed { TreeNodeRecursion::Stop } else { TreeNodeRecursion::Continue })
        })?;
        if is_needed { self.0.optimize(plan, config) } else { Ok(plan) }
    }

    fn name(&self) -> &str {
        self.0.name()
    }

    fn schema_check(&self) -> bool {
        self.0.schema_check()
    }
}

/// True if the node is a source whose rows are not already in memory.
fn computes_rows(node: &dyn ExecutionPlan) -> bool {
    let is_ready =
        node.is::<DataSourceExec>() || node.is::<EmptyExec>() || node.is::<PlaceholderRowExec>();
    node.children().is_empty() && !is_ready
}

fn asks_for_order(node: &dyn ExecutionPlan) -> bool {
    node.output_partitioning().partition_count() > 1
        || node.required_input_ordering().iter().any(Option::is_some)
        // The rules pass requirements to each other in this node.
        || node.name() == "OutputRequirementExec"
}

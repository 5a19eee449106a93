//! Physical optimizer rules and their order. Each rule has its own file, and shared code is in
//! `placement` and `pushable`.

use std::sync::Arc;

use cortex_functions::series::StreamSeries;
use datafusion::{
    error::Result,
    physical_optimizer::{PhysicalOptimizerRule, optimizer::PhysicalOptimizer},
    physical_plan::{ChildrenPropertiesMode, ExecutionPlan, ReplaceChildrenOptions},
};

use crate::interruptible::Interruptible;

/// Where the rows of a fragment are: shards, copies, shard key.
mod placement;

/// Operators that a shard can run.
mod pushable;

/// Term-by-term evaluation of fallible conditions.
mod guard_conditions;

/// Keeps fallible projections above filters.
mod hold_projections;

/// A window function gets its rows in one stream.
mod gather_windows;

/// Top-k limits in aggregates.
mod limit_groups;

/// Joins of rows that are on the same shard run there.
mod push_join_to_shards;

/// Broadcast joins.
mod broadcast_join;

mod shuffle;

mod exact_search;

/// Gathers the probe side of nested loop joins.
mod gather_probe_side;

/// The longest chain above a scan runs in the shards.
mod push_to_shards;

/// Groups that never span shards are finished in the shards.
mod push_groups_to_shards;

/// Skips needless rules for small plans.
mod where_needed;

/// The arms of UNION ALL come out in the order in which they are written.
mod keep_union_order;

/// Calls with effects run one row at a time.
mod keep_call_order;

/// A merge gets inputs whose order DataFusion can prove.
mod sort_merge_inputs;

#[doc(hidden)]
pub use crate::deprecated::AskClosely;
pub use broadcast_join::BroadcastJoin;
pub use gather_probe_side::GatherProbeSide;
pub use gather_windows::GatherWindows;
pub use guard_conditions::GuardConditions;
pub use hold_projections::HoldProjections;
pub use keep_call_order::KeepCallOrder;
pub(crate) use keep_call_order::single_rows;
pub use keep_union_order::KeepUnionOrder;
pub use limit_groups::LimitGroups;
pub use push_groups_to_shards::PushGroupsToShards;
pub use push_join_to_shards::PushJoinToShards;
pub use push_to_shards::PushToShards;
pub use shuffle::{ShuffleMode, Shuffles};
pub use sort_merge_inputs::SortMergeInputs;
pub use where_needed::WhereNeeded;

/// Returns DataFusion's rules interleaved with ours. Joins are pushed down before DataFusion
/// distributes their inputs. Everything else is pushed down afterwards, once limits, sorts and
/// partial aggregates are placed.
pub fn physical_rules() -> Vec<Arc<dyn PhysicalOptimizerRule + Send + Sync>> {
    let mut rules = PhysicalOptimizer::new().rules;
    // DataFusion's physical filter pushdown maps columns by name through the projection above a
    // swapped join. It confuses columns with the same name on both sides and returns wrong rows. It
    // is also useless here: scans prune in `scan()`, and dynamic filters are off.
    rules.retain(|rule| !rule.name().starts_with("FilterPushdown"));
    for rule in &mut rules {
        match rule.name() {
            "ProjectionPushdown" => *rule = Arc::new(HoldProjections::default()),
            "LimitAggregation" => *rule = Arc::new(LimitGroups),
            _ => {}
        }
    }
    rules.insert(0, Arc::new(GuardConditions));
    rules.insert(0, Arc::new(exact_search::ExactSearch));
    rules.insert(0, Arc::new(KeepCallOrder));
    rules.insert(0, Arc::new(StreamSeries));
    let position = |rules: &[Arc<dyn PhysicalOptimizerRule + Send + Sync>], name: &str| {
        rules.iter().position(|rule| rule.name() == name)
    };
    let distributed = position(&rules, "EnsureRequirements").map_or(0, |rule| rule + 1);
    rules.insert(distributed, Arc::new(GatherWindows));
    let after_joins = position(&rules, "join_selection").map_or(0, |join| join + 1);
    rules.insert(after_joins, Arc::new(PushJoinToShards));
    rules.insert(after_joins + 1, Arc::new(BroadcastJoin));
    let end = position(&rules, "EnsureCooperative").unwrap_or(rules.len());
    rules.insert(end, Arc::new(GatherProbeSide));
    rules.insert(end + 1, Arc::new(PushToShards));
    rules.insert(end + 2, Arc::new(PushGroupsToShards));
    rules.insert(end + 3, Arc::new(KeepUnionOrder));
    rules.insert(end + 4, Arc::new(SortMergeInputs));
    rules.insert(end + 5, Arc::new(keep_call_order::PassSingleRows));
    rules.into_iter().map(|rule| Arc::new(Interruptible(rule)) as _).collect()
}

/// Returns only the rules that a plan needs to be correct, to run and to terminate.
pub fn local_rules() -> Vec<Arc<dyn PhysicalOptimizerRule + Send + Sync>> {
    const NEEDED: [&str; 11] = [
        "StreamSeries",
        "AskClosely",
        "OutputRequirements",
        "join_selection",
        "EnsureRequirements",
        "GatherWindows",
        "OptimizeAggregateOrder",
        "KeepUnionOrder",
        "KeepCallOrder",
        "PassSingleRows",
        "EnsureCooperative",
    ];
    let mut rules = physical_rules();
    rules.retain(|rule| NEEDED.contains(&rule.name()));
    for rule in &mut rules {
        if matches!(rule.name(), "OutputRequirements" | "join_selection" | "EnsureRequirements") {
            *rule = Arc::new(WhereNeeded(rule.clone()));
        }
    }
    rules
}

/// Returns the operator over other inputs, with recomputed properties.
pub(crate) fn with_children(
    node: Arc<dyn ExecutionPlan>,
    children: Vec<Arc<dyn ExecutionPlan>>,
) -> Result<Arc<dyn ExecutionPlan>> {
    node.replace_children(children, ReplaceChildrenOptions::new(ChildrenPropertiesMode::Recompute))
}

//! Runs large joins, groups and windows in the shards, which exchange their rows by hash.
//!
//! Before, and after:
//!
//! ```text
//! HashJoinExec: on=[(a.k, b.k)]             ShardFragmentExec [HashJoinExec: on=[(a.k, b.k)]
//!   ShardFragmentExec [TableScanExec: a]      ShuffleExec by a.k [TableScanExec: a]
//!   ShardFragmentExec [TableScanExec: b]      ShuffleExec by b.k [TableScanExec: b]]
//! ```
//!
//! The rule runs after `PushJoinToShards` and before `BroadcastJoin`. `cost` selects the topmost
//! operators that gain from a shuffle, and `stages` moves each with all its inputs into the shards.

mod cost;
mod stages;

use std::{collections::BTreeSet, sync::Arc};

use cortex_functions::{
    shuffle::SINCE,
    walk::{Walk, WalkPlan},
};
use cortex_shard_api::{ShardId, TableDescriptor, version::is_spoken_by_all};
use datafusion::{
    common::{
        config::ConfigOptions,
        tree_node::{Transformed, TreeNodeRecursion},
    },
    error::Result,
    logical_expr::{Expr, LogicalPlan},
    physical_optimizer::PhysicalOptimizerRule,
    physical_plan::{ExecutionPlan, recursive_query::RecursiveQueryExec},
};

use self::cost::ROWS_MIN;
use crate::{
    operators::{
        StatementContext, for_each_row::ForEachRowExec, stored_tables, vector_top_k::VectorTopKExec,
    },
    query::distinct_groups::distinct_arguments,
    statistics::Statistics,
};

type Plan = Arc<dyn ExecutionPlan>;

/// The values of `cortex.shuffle`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ShuffleMode {
    Auto,
    Always,
    Off,
}

/// Rule that plans the shuffles of one statement.
#[derive(Debug)]
pub struct Shuffles {
    is_forced: bool,
    /// `cortex.query_memory`
    budget: usize,
    tables: Vec<Arc<TableDescriptor>>,
    statistics: Statistics,
}

impl Shuffles {
    /// Returns `None` if the plan cannot gain from a shuffle.
    pub fn for_plan(
        plan: &LogicalPlan,
        statement: &StatementContext,
        mode: ShuffleMode,
        budget: usize,
    ) -> Result<Option<Shuffles>> {
        if mode == ShuffleMode::Off || !is_spoken_by_all(SINCE) {
            return Ok(None);
        }
        let (mut tables, mut has_keys) = (Vec::new(), false);
        plan.walk_with_subqueries(|node| {
            tables.extend(stored_tables(node));
            has_keys |= match node {
                LogicalPlan::Aggregate(it) => {
                    !it.group_expr.is_empty() || distinct_arguments(it).next().is_some()
                }
                _ => matches!(node, LogicalPlan::Join(_) | LogicalPlan::Window(_)),
            };
            Ok(TreeNodeRecursion::Continue)
        })?;
        if !has_keys {
            return Ok(None);
        }
        let shards: BTreeSet<ShardId> = tables.iter().flat_map(|it| it.shards()).collect();
        // Shards inside the gateway's process add no processor and no memory.
        let is_remote = |shard: &ShardId| statement.client(*shard).is_ok_and(|it| it.is_remote());
        let is_forced = mode == ShuffleMode::Always;
        if shards.len() < 2 || !is_forced && !shards.iter().any(is_remote) {
            return Ok(None);
        }
        let statistics: Statistics =
            tables.iter().filter_map(|it| Some((it.storage, statement.statistics(it)?))).collect();
        let n_rows =
            tables.iter().map(|it| statistics.get(&it.storage).map_or(ROWS_MIN, |it| it.n_rows));
        Ok((is_forced || n_rows.sum::<f64>() >= ROWS_MIN).then_some(Shuffles {
            is_forced,
            budget,
            tables,
            statistics,
        }))
    }

    /// Returns true if the distinct values of an aggregate's argument should be shuffled.
    pub fn wants_distinct(&self, argument: &Expr) -> bool {
        let read = argument.column_refs();
        self.is_forced
            || self.tables.iter().any(|table| {
                let columns = table
                    .live_columns()
                    .filter(|(_, it)| read.iter().any(|read| read.name == it.name));
                let mut known = columns.filter_map(|(at, it)| {
                    self.statistics.get(&table.storage)?.column(at, it.ty.ty)
                });
                known.any(|it| it.n_distinct >= cost::GROUPS_MIN)
            })
    }
}

impl PhysicalOptimizerRule for Shuffles {
    fn optimize(&self, plan: Plan, config: &ConfigOptions) -> Result<Plan> {
        let stages =
            stages::Builder { shuffles: self, batch_rows: config.execution.batch_size.get() };
        let rewritten = plan.transform_down(|node| {
            cortex_limits::poll();
            // Each run of their inputs would start all tasks again.
            let repeats = node.is::<RecursiveQueryExec>()
                || node.is::<ForEachRowExec>()
                || node.is::<VectorTopKExec>();
            if repeats || !self.is_forced && cost::stops_early(&node) {
                return Ok(Transformed::new(node, false, TreeNodeRecursion::Jump));
            }
            let moved = if self.gains(&node)? { stages.in_shards(&node)? } else { None };
            Ok(match moved.filter(|it| it.shards().len() > 1) {
                Some(fragment) => Transformed::yes(Arc::new(fragment)),
                None => Transformed::no(node),
            })
        })?;
        Ok(rewritten.data)
    }

    fn name(&self) -> &'static str {
        "Shuffles"
    }

    fn schema_check(&self) -> bool {
        true
    }
}

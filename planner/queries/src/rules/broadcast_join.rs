//! Runs a join with one small side in the shards of the other side. The small side's rows are sent
//! with the fragment.
//!
//! Before:
//!
//! ```text
//! HashJoinExec: on=[(d.name, o.kind)]
//!   ShardFragmentExec [TableScanExec: d]
//!   ShardFragmentExec [TableScanExec: o]
//! ```
//!
//! After:
//!
//! ```text
//! ShardFragmentExec [HashJoinExec: on=[(d.name, o.kind)] > BroadcastRowsExec, TableScanExec: o]
//!   ShardFragmentExec [TableScanExec: d]
//! ```
//!
//! The small side is the left (build) side, which DataFusion chose from the same statistics. The
//! rule applies if every result row belongs to one row of the other side: inner joins, right joins,
//! and right semi, anti and mark joins. On a single shard it applies to any join.
//!
//! It skips `LEFT JOIN` with the small side on the left, and FULL JOIN, because each shard would
//! report the rows without a local match as unmatched. It also skips joins whose estimate exceeds
//! `BROADCAST_ROWS_MAX` rows. Without an estimate, the size is checked at run time
//! (`operators::broadcast`).
//!
//! The rule runs after `PushJoinToShards`, which transfers no rows. The resulting fragment can join
//! again only as the large side of another broadcast.

use std::sync::Arc;

use cortex_functions::{broadcast_rows::BroadcastRowsExec, walk::Walk};
use datafusion::{
    common::{JoinSide, config::ConfigOptions, stats::Precision, tree_node::Transformed},
    error::Result,
    physical_optimizer::PhysicalOptimizerRule,
    physical_plan::{
        ExecutionPlan,
        joins::{HashJoinExec, PartitionMode},
        statistics::{StatisticsArgs, StatisticsContext},
    },
};

use super::{
    placement::{Side, decides},
    push_join_to_shards::{JoinShape, shape, side},
    pushable::is_pushable,
};
use crate::operators::ShardFragmentExec;

/// Maximum estimated rows of the small side. This many short rows fit the byte limit.
pub(super) const BROADCAST_ROWS_MAX: usize = 50_000;

/// Maximum small sides per fragment. Their rows are sent in one message.
const BROADCASTS_MAX: usize = 4;

/// Rule that broadcasts the small side of a join to the shards.
#[derive(Debug)]
pub struct BroadcastJoin;

impl PhysicalOptimizerRule for BroadcastJoin {
    fn optimize(
        &self,
        plan: Arc<dyn ExecutionPlan>,
        _config: &ConfigOptions,
    ) -> Result<Arc<dyn ExecutionPlan>> {
        Ok(plan.transform_up(broadcast)?.data)
    }

    fn name(&self) -> &'static str {
        "BroadcastJoin"
    }

    fn schema_check(&self) -> bool {
        true
    }
}

fn broadcast(node: Arc<dyn ExecutionPlan>) -> Result<Transformed<Arc<dyn ExecutionPlan>>> {
    let (Some(shape), [small, large]) = (shape(node.as_ref()), &node.children()[..]) else {
        return Ok(Transformed::no(node));
    };
    let Some(large) = side(large)? else { return Ok(Transformed::no(node)) };
    if !is_right(&shape, &large)
        || !keeps_left(node.as_ref())
        || large.broadcasts.len() >= BROADCASTS_MAX
        || !is_small(small)?
        || !is_pushable(node.as_ref())?
    {
        return Ok(Transformed::no(node));
    }
    let rows = BroadcastRowsExec::awaited(large.broadcasts.len(), small.schema());
    let mut broadcasts = large.broadcasts;
    broadcasts.push(Arc::clone(small));
    let fragment = super::with_children(node, vec![Arc::new(rows), large.fragment])?;
    let fragment = ShardFragmentExec::with_broadcasts(fragment, large.shards, broadcasts)?;
    Ok(Transformed::yes(Arc::new(fragment)))
}

/// True if the shards' join results together form the complete result.
fn is_right(shape: &JoinShape, large: &Side) -> bool {
    large.shards.len() == 1 || (decides(shape.join_type, JoinSide::Right) && !shape.null_aware)
}

/// True if the join collects its whole left side for every partition of the right side.
fn keeps_left(node: &dyn ExecutionPlan) -> bool {
    let hash = node.downcast_ref::<HashJoinExec>();
    hash.is_none_or(|join| *join.partition_mode() != PartitionMode::Partitioned)
}

pub(super) fn is_small(plan: &Arc<dyn ExecutionPlan>) -> Result<bool> {
    let statistics = StatisticsContext::new().compute(plan.as_ref(), &StatisticsArgs::new())?;
    Ok(match statistics.num_rows {
        Precision::Exact(rows) | Precision::Inexact(rows) => rows <= BROADCAST_ROWS_MAX,
        Precision::Absent => true,
    })
}

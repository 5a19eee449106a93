//! Decides from estimates whether a shuffle saves the gateway enough work.

use std::sync::Arc;

use cortex_functions::{lookup_join::KeyTapExec, table_scan::TableScanExec};
use datafusion::{
    common::JoinSide,
    error::Result,
    physical_plan::{
        aggregates::AggregateExec,
        coalesce_partitions::CoalescePartitionsExec,
        joins::HashJoinExec,
        limit::{GlobalLimitExec, LocalLimitExec},
        projection::ProjectionExec,
        unnest::UnnestExec,
    },
};

use super::{
    Plan, Shuffles,
    stages::{partial_groups, window_keys},
};
use crate::{
    explain::operator_rows::{Output, output},
    operators::{ShardFragmentExec, add_lookups, shuffle::ShuffleExec},
    rules::{
        broadcast_join::{BROADCAST_ROWS_MAX, is_small},
        placement::decides,
        with_children,
    },
};

/// The gateway processes fewer rows in tens of milliseconds, so the extra requests would not pay.
pub(super) const ROWS_MIN: f64 = 500_000.0;

/// Every shard may send each group, so groups count several times.
pub(super) const GROUPS_MIN: f64 = 100_000.0;

impl Shuffles {
    pub(super) fn estimate(&self, plan: &Plan) -> Output {
        cortex_limits::poll();
        let producer = plan.downcast_ref::<ShuffleExec>().map(|it| &*it.producer);
        if let Some(scatter) = producer.or(plan.downcast_ref::<ShardFragmentExec>()) {
            return self.estimate(scatter.fragment());
        }
        let inputs = Vec::from_iter(plan.children().into_iter().map(|it| self.estimate(it)));
        let mut own = output(&**plan, &inputs, &[], &self.statistics);
        // The shards' counts are newer than the statistics, which may also be missing.
        if let Some(n_rows) = plan.downcast_ref().and_then(TableScanExec::rows) {
            own.rows = own.rows.max(n_rows as f64);
        }
        own.n_read = inputs.iter().map(|it| it.n_read).fold(own.rows, f64::max);
        own
    }

    /// Returns true if the operator should run in the shards.
    pub(super) fn gains(&self, node: &Plan) -> Result<bool> {
        if let Some(join) = node.downcast_ref::<HashJoinExec>() {
            return Ok(self.is_forced || self.join_gains(node, join)?);
        }
        let (input, keys, n_groups_min) = match (partial_groups(node), window_keys(node)) {
            (None, None) => return Ok(false),
            _ if self.is_forced => return Ok(true),
            // The gateway would get all rows, however few the groups are.
            (Some(partial), _) if partial.input().is::<UnnestExec>() => {
                (partial.input(), Vec::new(), 0.0)
            }
            (Some(partial), _) => (partial.input(), partial.group_expr().input_exprs(), GROUPS_MIN),
            (None, Some(keys)) => (node.children()[0], keys, 2.0),
        };
        let input = self.estimate(input);
        Ok(input.rows >= ROWS_MIN && input.n_groups_max(&keys) >= n_groups_min)
    }

    fn join_gains(&self, node: &Plan, join: &HashJoinExec) -> Result<bool> {
        let [build, probe] = [join.left(), join.right()].map(|it| self.estimate(it).rows);
        if build + probe < ROWS_MIN || build > BROADCAST_ROWS_MAX as f64 {
            return Ok(build + probe >= ROWS_MIN);
        }
        if decides(*join.join_type(), JoinSide::Right) && is_small(join.left())? {
            return Ok(false);
        }
        let gathered = Arc::new(CoalescePartitionsExec::new(join.left().clone()));
        let in_gateway =
            add_lookups(with_children(node.clone(), vec![gathered, join.right().clone()])?)?;
        Ok(!in_gateway.children()[0].is::<KeyTapExec>())
    }

    /// Returns true if each shard of the probe side should get the whole build side. A broadcast
    /// cannot spill, so the rows must fit even if their filters remove none.
    pub(super) fn broadcasts(&self, join: &HashJoinExec) -> bool {
        let build = self.estimate(join.left());
        !self.is_forced
            && decides(*join.join_type(), JoinSide::Right)
            && build.rows <= BROADCAST_ROWS_MAX as f64
            && build.n_read * build.width <= self.budget as f64 / 16.0
    }
}

/// Returns true for DISTINCT with a LIMIT, which ends after the first groups.
pub(super) fn stops_early(node: &Plan) -> bool {
    let is_limit = |it: &Plan| it.is::<GlobalLimitExec>() || it.is::<LocalLimitExec>();
    let mut below = node;
    while is_limit(below) || below.is::<ProjectionExec>() {
        below = below.children()[0];
    }
    is_limit(node)
        && below.downcast_ref::<AggregateExec>().is_some_and(|it| it.aggr_expr().is_empty())
}

//! Turns a part of a plan into fragments that are connected by shuffles.

use std::{collections::BTreeSet, sync::Arc};

use cortex_functions::shuffle::SHARDS_MAX;
use cortex_shard_api::ShardId;
use datafusion::{
    error::Result,
    physical_expr::{LexOrdering, PhysicalExpr},
    physical_plan::{
        ExecutionPlan,
        aggregates::{AggregateExec, AggregateMode},
        filter::FilterExec,
        joins::HashJoinExec,
        projection::ProjectionExec,
        sorts::sort::SortExec,
        unnest::UnnestExec,
        windows::{BoundedWindowAggExec, WindowAggExec},
    },
};

use super::{Plan, Shuffles};
use crate::{
    operators::{ShardFragmentExec, shuffle::ShuffleExec},
    rules::{
        placement::has_shard_key, push_groups_to_shards::in_one_step, pushable::is_pushable,
        with_children,
    },
};

type Keys = Vec<Arc<dyn PhysicalExpr>>;

/// A task fills a batch of about this size for each consumer.
const BATCH_BYTES: f64 = 512.0 * 1024.0;

/// Returns the first step of a grouping, given its last.
pub(super) fn partial_groups(node: &Plan) -> Option<&AggregateExec> {
    let last = node.downcast_ref::<AggregateExec>()?;
    last.input().downcast_ref::<AggregateExec>().filter(|first| {
        (*first.mode(), *last.mode()) == (AggregateMode::Partial, AggregateMode::Final)
            && first.group_expr().is_single()
            && !first.group_expr().is_empty()
            // Later rules place the sorts for these, but only outside of fragments.
            && first.aggr_expr().iter().all(|it| it.order_bys().is_empty() || !it.order_sensitivity().hard_requires())
    })
}

/// Returns the PARTITION BY keys that all functions of a window operator have.
pub(super) fn window_keys(node: &Plan) -> Option<Keys> {
    let whole = node.downcast_ref().map(WindowAggExec::window_expr);
    let calls = whole.or_else(|| node.downcast_ref().map(BoundedWindowAggExec::window_expr))?;
    let mut keys = calls.first()?.partition_by().to_vec();
    keys.retain(|key| calls.iter().all(|call| call.partition_by().contains(key)));
    (!keys.is_empty()).then_some(keys)
}

/// Returns true if rows with equal keys are on one shard already.
fn are_together(rows: &ShardFragmentExec, keys: &Keys) -> bool {
    rows.shards().len() == 1 || has_shard_key(rows.fragment(), keys)
}

pub(super) struct Builder<'a> {
    pub shuffles: &'a Shuffles,
    pub batch_rows: usize,
}

impl Builder<'_> {
    /// Returns the plan as one fragment, or `None` if a part of it must run in the gateway.
    pub fn in_shards(&self, node: &Plan) -> Result<Option<ShardFragmentExec>> {
        let moved = if let Some(scatter) = node.downcast_ref::<ShardFragmentExec>() {
            Some(scatter.around(scatter.fragment().clone())?)
        } else if node.fetch().is_some() || !is_pushable(&**node)? {
            None
        } else if let Some(join) = node.downcast_ref() {
            self.join(node, join)?
        } else if let Some(partial) = partial_groups(node) {
            self.groups(node, partial)?
        } else if let Some(keys) = window_keys(node) {
            self.window(node, keys)?
        } else if (node.is::<FilterExec>()
            || node.is::<ProjectionExec>()
            || node.is::<UnnestExec>())
            && let Some(rows) = self.in_shards(node.children()[0])?
        {
            Some(rows.around(with_children(node.clone(), vec![rows.fragment().clone()])?)?)
        } else {
            None
        };
        // Other processes can reach neither temporary tables nor the gateway's broadcasts.
        Ok(moved.filter(|it| {
            it.broadcasts().is_empty()
                && !it.shards().contains(&ShardId::TEMPORARY)
                && it.shards().len() <= SHARDS_MAX
        }))
    }

    fn join(&self, node: &Plan, join: &HashJoinExec) -> Result<Option<ShardFragmentExec>> {
        // The result of NOT IN depends on the NULLs of all partitions.
        let (false, Some(left), Some(right)) =
            (join.null_aware, self.in_shards(join.left())?, self.in_shards(join.right())?)
        else {
            return Ok(None);
        };
        let all = Vec::from_iter(BTreeSet::from_iter([left.shards(), right.shards()].concat()));
        let (inputs, shards) = if all.len() == 1 {
            (vec![left.fragment().clone(), right.fragment().clone()], all)
        } else if self.shuffles.broadcasts(join) {
            let copies = self.shuffled(left, Keys::new(), right.shards());
            (vec![copies, right.fragment().clone()], right.shards().to_vec())
        } else {
            let (left_keys, right_keys) = join.on().iter().cloned().unzip();
            (
                vec![self.shuffled(left, left_keys, &all), self.shuffled(right, right_keys, &all)],
                all,
            )
        };
        ShardFragmentExec::try_new(with_children(node.clone(), inputs)?, shards).map(Some)
    }

    fn groups(&self, node: &Plan, partial: &AggregateExec) -> Result<Option<ShardFragmentExec>> {
        let (true, Some(rows)) = (is_pushable(partial)?, self.in_shards(partial.input())?) else {
            return Ok(None);
        };
        if are_together(&rows, &partial.group_expr().input_exprs()) {
            let whole = in_one_step(partial, rows.fragment().clone())?;
            return (whole.schema() == node.schema())
                .then(|| rows.around(Arc::new(whole)))
                .transpose();
        }
        let states = with_children(node.children()[0].clone(), vec![rows.fragment().clone()])?;
        let states =
            self.shuffled(rows.around(states)?, partial.output_group_expr(), rows.shards());
        rows.around(with_children(node.clone(), vec![states])?).map(Some)
    }

    fn window(&self, node: &Plan, keys: Keys) -> Result<Option<ShardFragmentExec>> {
        let rows =
            self.in_shards(node.children()[0])?.filter(|it| !it.schema().fields().is_empty());
        let order = node.required_input_ordering().pop().flatten();
        let Some((rows, order)) = rows.zip(order) else { return Ok(None) };
        let shards = rows.shards().to_vec();
        let input = if are_together(&rows, &keys) {
            rows.fragment().clone()
        } else {
            self.shuffled(rows, keys, &shards)
        };
        let sorted = SortExec::new(LexOrdering::from(order.into_single()), input)
            .with_preserve_partitioning(true);
        ShardFragmentExec::try_new(with_children(node.clone(), vec![Arc::new(sorted)])?, shards)
            .map(Some)
    }

    fn shuffled(&self, rows: ShardFragmentExec, keys: Keys, to: &[ShardId]) -> Plan {
        let batch_rows = (BATCH_BYTES / self.shuffles.estimate(rows.fragment()).width) as usize;
        Arc::new(ShuffleExec::new(rows, keys, to.len(), batch_rows.clamp(1, self.batch_rows)))
    }
}

//! Decides whether a plan may skip unreachable shards (`cortex.partial_reads`).
//!
//! Skipping shards is allowed only if it can only remove result rows. That is not so if a row
//! exists *because* another is missing: on the anti side of a join, or the nullable side of an
//! outer join. Such a result could contain rows that the complete result lacks, so it is never
//! returned. The gateway decides which shards are unreachable.

use std::{collections::BTreeSet, sync::Arc};

use cortex_shard_api::ShardId;
use datafusion::{
    common::JoinType,
    physical_plan::{
        ExecutionPlan,
        joins::{HashJoinExec, NestedLoopJoinExec, SortMergeJoinExec},
    },
};

use super::{ShardFragmentExec, for_each_row::ForEachRowExec};

/// Why shards cannot be left out.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Needed {
    /// Some part of the plan reads only the skipped shards, so it would be empty.
    Alone,
    /// The result could contain rows that the complete result lacks.
    Absence,
}

/// Every shard that a plan reads.
pub fn shards_of(plan: &Arc<dyn ExecutionPlan>) -> BTreeSet<ShardId> {
    let mut shards = BTreeSet::new();
    collect(plan, &mut shards);
    shards
}

fn collect(plan: &Arc<dyn ExecutionPlan>, shards: &mut BTreeSet<ShardId>) {
    if let Some(fragment) = plan.downcast_ref::<ShardFragmentExec>() {
        shards.extend(fragment.shards());
    }
    plan.children().into_iter().for_each(|child| collect(child, shards));
}

/// True if the plan's result without these shards is a subset of its complete result.
pub fn can_leave_out(
    plan: &Arc<dyn ExecutionPlan>,
    missing: &BTreeSet<ShardId>,
) -> Result<(), Needed> {
    if let Some(fragment) = plan.downcast_ref::<ShardFragmentExec>() {
        if fragment.shards().iter().all(|shard| missing.contains(shard)) {
            return Err(Needed::Alone);
        }
        // Broadcast rows can reach any operator in the fragment.
        let fed = plan.children().into_iter().any(|child| !shards_of(child).is_disjoint(missing));
        if fed && has_absence(fragment.fragment()) {
            return Err(Needed::Absence);
        }
    }
    let whole = needs_whole(plan.as_ref());
    for (child, whole) in plan.children().into_iter().zip(whole) {
        if whole && !shards_of(child).is_disjoint(missing) {
            return Err(Needed::Absence);
        }
    }
    plan.children().into_iter().try_for_each(|child| can_leave_out(child, missing))
}

fn has_absence(plan: &Arc<dyn ExecutionPlan>) -> bool {
    needs_whole(plan.as_ref()).contains(&true) || plan.children().into_iter().any(has_absence)
}

/// Returns which join inputs (left, right) must be complete.
fn needs_whole(plan: &dyn ExecutionPlan) -> [bool; 2] {
    if plan.is::<ForEachRowExec>() {
        // The subquery may test for the absence of rows.
        return [false, true];
    }
    let join_type = if let Some(join) = plan.downcast_ref::<HashJoinExec>() {
        *join.join_type()
    } else if let Some(join) = plan.downcast_ref::<NestedLoopJoinExec>() {
        *join.join_type()
    } else if let Some(join) = plan.downcast_ref::<SortMergeJoinExec>() {
        join.join_type()
    } else {
        return [false, false];
    };
    match join_type {
        JoinType::Inner | JoinType::LeftSemi | JoinType::RightSemi => [false, false],
        JoinType::Left | JoinType::LeftAnti | JoinType::LeftMark => [false, true],
        JoinType::Right | JoinType::RightAnti | JoinType::RightMark => [true, false],
        JoinType::Full => [true, true],
    }
}

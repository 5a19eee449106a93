//! Limits the groups that an aggregate keeps when a query needs only the first groups by one key.
//!
//! Before, and after:
//!
//! ```text
//! SortExec: fetch=10                        SortExec: fetch=10
//!   AggregateExec: mode=Final                 AggregateExec: mode=Final, lim=[10]
//!     CoalescePartitionsExec                    CoalescePartitionsExec
//!       AggregateExec: mode=Partial               AggregateExec: mode=Partial, lim=[10]
//! ```
//!
//! This replaces DataFusion's rule, which finds aggregates by column name and continues below the
//! first one. That rule passes through window functions, which count all groups, and limits the
//! aggregate below a DISTINCT, which needs more groups.

use std::sync::Arc;

use cortex_functions::walk::Walk;
use datafusion::{
    common::{config::ConfigOptions, tree_node::Transformed},
    error::Result,
    physical_expr::expressions::Column,
    physical_optimizer::PhysicalOptimizerRule,
    physical_plan::{
        ExecutionPlan,
        aggregates::{AggregateExec, AggregateMode, LimitOptions, topk_types_supported},
        coalesce_partitions::CoalescePartitionsExec,
        projection::ProjectionExec,
        sorts::{sort::SortExec, sort_preserving_merge::SortPreservingMergeExec},
    },
};

use super::with_children;

/// Rule that pushes a top-k limit into an aggregate.
#[derive(Debug)]
pub struct LimitGroups;

/// The groups that a sort lets pass.
#[derive(Clone, Copy)]
struct GroupLimit {
    limit: usize,
    descending: bool,
    nulls_first: bool,
}

impl PhysicalOptimizerRule for LimitGroups {
    fn optimize(
        &self,
        plan: Arc<dyn ExecutionPlan>,
        _config: &ConfigOptions,
    ) -> Result<Arc<dyn ExecutionPlan>> {
        let rewritten = plan.transform_up(|node| {
            let Some((column, wanted)) = node.downcast_ref::<SortExec>().and_then(first_by) else {
                return Ok(Transformed::no(node));
            };
            Ok(match limited(node.children()[0], column, wanted)? {
                Some(child) => Transformed::yes(with_children(node, vec![child])?),
                None => Transformed::no(node),
            })
        })?;
        Ok(rewritten.data)
    }

    fn name(&self) -> &'static str {
        "LimitGroups"
    }

    fn schema_check(&self) -> bool {
        true
    }
}

/// The one column that decides which rows come first.
fn first_by(sort: &SortExec) -> Option<(usize, GroupLimit)> {
    let [key] = &sort.expr()[..] else { return None };
    let column = key.expr.downcast_ref::<Column>()?.index();
    let (descending, nulls_first) = (key.options.descending, key.options.nulls_first);
    Some((column, GroupLimit { limit: sort.fetch()?, descending, nulls_first }))
}

/// Limits the aggregate that produces the plan's rows. Returns `None` if an operator between them
/// reads several rows at once.
fn limited(
    plan: &Arc<dyn ExecutionPlan>,
    column: usize,
    wanted: GroupLimit,
) -> Result<Option<Arc<dyn ExecutionPlan>>> {
    let below = |child, column| -> Result<_> {
        let child = limited(child, column, wanted)?;
        child.map(|child| with_children(plan.clone(), vec![child])).transpose()
    };
    if let Some(projection) = plan.downcast_ref::<ProjectionExec>() {
        return match projection.expr()[column].expr.downcast_ref::<Column>() {
            Some(source) => below(projection.input(), source.index()),
            None => Ok(None),
        };
    }
    let Some(aggregate) = plan.downcast_ref::<AggregateExec>() else { return Ok(None) };
    if !is_ordered_by(aggregate, column, wanted) {
        return Ok(None);
    }
    let options = LimitOptions::new_with_order(wanted.limit, wanted.descending);
    let whole: Arc<dyn ExecutionPlan> = Arc::new(aggregate.with_new_limit_options(Some(options)));
    if !matches!(aggregate.mode(), AggregateMode::Final | AggregateMode::FinalPartitioned) {
        return Ok(Some(whole));
    }
    // A group among the first overall is also among the first of its partition.
    let part = limited_part(aggregate.input(), options)?;
    part.map_or(Ok(Some(whole.clone())), |part| with_children(whole, vec![part]).map(Some))
}

/// Applies the final aggregate's limit to the partial aggregate.
fn limited_part(
    plan: &Arc<dyn ExecutionPlan>,
    options: LimitOptions,
) -> Result<Option<Arc<dyn ExecutionPlan>>> {
    if let Some(aggregate) = plan.downcast_ref::<AggregateExec>() {
        let is_part = matches!(aggregate.mode(), AggregateMode::Partial);
        let part = is_part.then(|| aggregate.with_new_limit_options(Some(options)));
        return Ok(part.map(|part| Arc::new(part) as Arc<dyn ExecutionPlan>));
    }
    let gathers = plan.is::<CoalescePartitionsExec>() || plan.is::<SortPreservingMergeExec>();
    if !gathers || plan.fetch().is_some() {
        return Ok(None);
    }
    let part = limited_part(plan.children()[0], options)?;
    part.map(|part| with_children(plan.clone(), vec![part])).transpose()
}

/// True if the aggregate can find the first groups by this column: its only key, or its only MIN or
/// MAX with one key.
fn is_ordered_by(aggregate: &AggregateExec, column: usize, wanted: GroupLimit) -> bool {
    let groups = aggregate.group_expr();
    let [(key, _)] = groups.expr() else { return false };
    if groups.has_grouping_set() || aggregate.filter_expr().iter().any(Option::is_some) {
        return false;
    }
    let Ok(key_type) = key.data_type(&aggregate.input().schema()) else { return false };
    match (aggregate.aggr_expr(), aggregate.get_minmax_desc()) {
        ([], _) => column == 0 && topk_types_supported(&key_type, &key_type),
        // A group without a value yet would come first and be dropped once it has one.
        (_, Some((value, descending))) => {
            column == 1
                && descending == wanted.descending
                && !wanted.nulls_first
                && topk_types_supported(&key_type, value.data_type())
        }
        _ => false,
    }
}

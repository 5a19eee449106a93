//! Turns the table scan below a hash join into lookups, if the build side turns out to be small.
//!
//! ```text
//!   HashJoin: o.id = i.order_id
//!     KeyTap ── join keys ──────────┐   (`tap`)
//!       build side                  ▼
//!     Filter > Aggregate > TableScan: index of items, for these keys   (`ranges`)
//! ```
//!
//! A hash join reads its build side completely before it reads the other side, so the decision uses
//! the real number of keys. The join itself does not change, and the scan may return too many rows.
//! The gateway rewrites the joins that it runs, and each shard the joins of its fragment.

mod ranges;
mod tap;

use std::sync::Arc;

use datafusion::{
    common::{
        JoinType, NullEquality,
        tree_node::{Transformed, TreeNodeRecursion},
    },
    error::Result,
    physical_expr::{
        PhysicalExpr,
        expressions::{CastExpr, Column},
    },
    physical_plan::{
        ChildrenPropertiesMode, ExecutionPlan, ExecutionPlanProperties, ReplaceChildrenOptions,
        aggregates::AggregateExec, coalesce_partitions::CoalescePartitionsExec,
        coop::CooperativeExec, filter::FilterExec, joins::HashJoinExec, projection::ProjectionExec,
    },
};

use self::tap::JoinKeys;
pub use self::{ranges::Lookup, tap::KeyTapExec};
use crate::{table_scan::TableScanExec, walk::Walk};

type Plan = Arc<dyn ExecutionPlan>;

/// The process that runs a plan.
pub trait Site {
    /// Returns the approximate number of rows in the table of a scan.
    fn table_rows(&self, scan: &TableScanExec) -> Option<usize>;

    /// Returns true if an operator runs each input at most once. A second run could have other keys.
    fn runs_inputs_once(&self, node: &dyn ExecutionPlan) -> bool;

    /// Returns a node whose nested plan is rewritten; `None` if there is no such plan or no change.
    fn rewrite_nested(
        &self,
        node: &Plan,
        rewrite: &dyn Fn(&Plan) -> Result<Option<Plan>>,
    ) -> Result<Option<Plan>> {
        let _ = (node, rewrite);
        Ok(None)
    }
}

/// Adds lookups to a plan that is optimized and has not run yet.
pub fn add_lookups(plan: Plan, site: &dyn Site) -> Result<Plan> {
    let rewritten = plan.transform_down(|node| {
        if !node.is::<KeyTapExec>() && !site.runs_inputs_once(&*node) {
            return Ok(Transformed::new(node, false, TreeNodeRecursion::Jump));
        }
        Ok(rewrite_join(&node, site)?.map_or(Transformed::no(node), Transformed::yes))
    })?;
    Ok(rewritten.data)
}

/// Returns the lookups of all scans in a plan.
pub fn lookups_of(plan: &Plan) -> Vec<Arc<Lookup>> {
    match plan.downcast_ref::<TableScanExec>() {
        Some(scan) => scan.lookups().to_vec(),
        None => plan.children().into_iter().flat_map(lookups_of).collect(),
    }
}

/// A column that must equal one of the join's keys.
#[derive(Clone, Copy, Debug)]
struct Joined {
    /// Position among the keys that the tap records.
    key: usize,
    column: usize,
}

fn rewrite_join(node: &Plan, site: &dyn Site) -> Result<Option<Plan>> {
    use JoinType::{Inner, Left, LeftAnti, LeftMark, LeftSemi, RightSemi};
    let Some(join) = node.downcast_ref::<HashJoinExec>() else { return Ok(None) };
    let ignores_unmatched_right =
        matches!(join.join_type(), Inner | Left | LeftAnti | LeftMark | LeftSemi | RightSemi);
    if !ignores_unmatched_right
        || join.null_aware
        || join.null_equality() != NullEquality::NullEqualsNothing
        || join.left().output_partitioning().partition_count() != 1
    {
        return Ok(None);
    }
    let (mut tapped, mut columns) = (Vec::new(), Vec::new());
    for (left, right) in join.on() {
        if let Some((left, column)) =
            plain_column(left, join.left()).zip(plain_column(right, join.right()))
        {
            columns.push(Joined { key: tapped.len(), column });
            tapped.push(left);
        }
    }
    let keys = Arc::new(JoinKeys::default());
    let Some(right) = narrow(join.right(), &columns, &keys, site)? else { return Ok(None) };
    let left = Arc::new(KeyTapExec::new(join.left().clone(), tapped, keys));
    with_children(node, vec![left, right]).map(Some)
}

/// Returns the column of an expression that at most changes the width of an integer.
fn plain_column(expr: &Arc<dyn PhysicalExpr>, input: &Plan) -> Option<usize> {
    let Some(cast) = expr.downcast_ref::<CastExpr>() else {
        return Some(expr.downcast_ref::<Column>()?.index());
    };
    let column = cast.expr().downcast_ref::<Column>()?.index();
    let is_integer = input.schema().field(column).data_type().is_signed_integer();
    (is_integer && cast.cast_type().is_signed_integer()).then_some(column)
}

/// Adds a lookup to each scan from which joined columns come. Returns `None` if there is none.
fn narrow(
    node: &Plan,
    columns: &[Joined],
    keys: &Arc<JoinKeys>,
    site: &dyn Site,
) -> Result<Option<Plan>> {
    // Below a limit, other rows would take the place of the omitted ones.
    if columns.is_empty() || node.fetch().is_some() {
        return Ok(None);
    }
    if let Some(scan) = node.downcast_ref::<TableScanExec>() {
        let lookup = Lookup::new(scan, columns, keys, site);
        return Ok(lookup.map(|lookup| Arc::new(scan.with_lookup(lookup)) as Plan));
    }
    if let Some(nested) = site.rewrite_nested(node, &|it| narrow(it, columns, keys, site))? {
        return Ok(Some(nested));
    }
    let (mut children, mut is_changed): (Vec<Plan>, _) =
        (node.children().into_iter().cloned().collect(), false);
    for (position, child) in children.iter_mut().enumerate() {
        let in_child = |joined: &Joined| {
            let (input, column) = source_of(&**node, joined.column)?;
            (input == position).then_some(Joined { column, ..*joined })
        };
        let columns: Vec<Joined> = columns.iter().filter_map(in_child).collect();
        if let Some(narrowed) = narrow(child, &columns, keys, site)? {
            (*child, is_changed) = (narrowed, true);
        }
    }
    is_changed.then(|| with_children(node, children)).transpose()
}

/// Returns the input and its column from which an output column is copied, provided that omitting
/// the input rows with a value omits only the output rows with that value.
fn source_of(node: &dyn ExecutionPlan, column: usize) -> Option<(usize, usize)> {
    let copied =
        |expr: &Arc<dyn PhysicalExpr>| Some((0, plain_column(expr, node.children().first()?)?));
    if let Some(filter) = node.downcast_ref::<FilterExec>() {
        return Some((0, filter.projection().as_ref().map_or(column, |kept| kept[column])));
    }
    if let Some(projection) = node.downcast_ref::<ProjectionExec>() {
        return copied(&projection.expr().get(column)?.expr);
    }
    if let Some(aggregate) = node.downcast_ref::<AggregateExec>() {
        let groups = aggregate.group_expr();
        (groups.is_single() && aggregate.limit_options().is_none()).then_some(())?;
        return copied(&groups.expr().get(column)?.0);
    }
    if let Some(join) = node.downcast_ref::<HashJoinExec>().filter(|join| !join.null_aware) {
        use JoinType::{Inner, Left, LeftAnti, LeftSemi, Right, RightAnti, RightSemi};
        let column = join.projection.as_ref().map_or(column, |kept| kept[column]);
        return match (join.join_type(), column.checked_sub(join.left().schema().fields().len())) {
            (RightSemi | RightAnti, _) => Some((1, column)),
            (Inner | Left | LeftSemi | LeftAnti, None) => Some((0, column)),
            (Inner | Right, Some(column)) => Some((1, column)),
            _ => None,
        };
    }
    (node.is::<CooperativeExec>() || node.is::<CoalescePartitionsExec>()).then_some((0, column))
}

fn with_children(node: &Plan, children: Vec<Plan>) -> Result<Plan> {
    let options = ReplaceChildrenOptions::new(ChildrenPropertiesMode::Recompute);
    node.clone().replace_children(children, options)
}

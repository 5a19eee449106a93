//! Removes the conditions that a search in a GIN index answers exactly, and the columns that only
//! they read. If only key columns remain, the shard reads no rows.
//!
//! The rule runs before `GuardConditions`, while filters are still plain conjunctions.

use std::{collections::BTreeSet, sync::Arc};

use cortex_functions::{table_scan::TableScanExec, walk::Walk};
use datafusion::{
    common::{
        config::ConfigOptions,
        tree_node::{Transformed, TransformedResult},
    },
    error::Result,
    physical_expr::{
        conjunction_opt, split_conjunction,
        utils::{collect_columns, reassign_expr_columns},
    },
    physical_optimizer::PhysicalOptimizerRule,
    physical_plan::{
        ExecutionPlan,
        filter::{FilterExec, FilterExecBuilder},
        projection::{ProjectionExec, ProjectionExpr},
    },
};

use crate::operators::ShardFragmentExec;

type Plan = Arc<dyn ExecutionPlan>;

#[derive(Debug)]
pub(super) struct ExactSearch;

impl PhysicalOptimizerRule for ExactSearch {
    fn optimize(&self, plan: Plan, _config: &ConfigOptions) -> Result<Plan> {
        plan.transform_down(|node| {
            let projection = node.downcast_ref::<ProjectionExec>();
            Ok(match filtered_search(projection.map_or(&node, ProjectionExec::input)) {
                Some((filter, scan)) => Transformed::yes(rewrite(projection, filter, scan)?),
                None => Transformed::no(node),
            })
        })
        .data()
    }

    fn name(&self) -> &'static str {
        "ExactSearch"
    }

    fn schema_check(&self) -> bool {
        true
    }
}

fn filtered_search(node: &Plan) -> Option<(&FilterExec, &TableScanExec)> {
    let filter = node.downcast_ref::<FilterExec>()?;
    let fragment = filter.input().downcast_ref::<ShardFragmentExec>()?.fragment();
    let scan = fragment.downcast_ref::<TableScanExec>()?;
    let is_plain = filter.projection().is_none() && filter.fetch().is_none();
    (is_plain && !scan.searched().is_empty()).then_some((filter, scan))
}

fn rewrite(
    projection: Option<&ProjectionExec>,
    filter: &FilterExec,
    scan: &TableScanExec,
) -> Result<Plan> {
    let terms = split_conjunction(filter.predicate()).into_iter();
    let condition = conjunction_opt(terms.filter(|it| !scan.searched().contains(it)).cloned());
    let has_identity = scan.partitions().iter().any(|it| it.spec.with_identity);
    let fields: BTreeSet<usize> = match projection.filter(|_| !has_identity) {
        Some(projection) => {
            let exprs = projection.expr().iter().map(|it| &it.expr).chain(&condition);
            exprs.flat_map(collect_columns).map(|it| it.index()).collect()
        }
        None => (0..scan.schema_ref().fields().len()).collect(),
    };
    let mut scan = scan.to_exact_search(&Vec::from_iter(fields))?;
    if condition.is_none() {
        // The join order should not change with the filter's removal.
        let percent = usize::from(filter.default_selectivity());
        let rows = scan.rows().map(|rows| rows.saturating_mul(percent).div_ceil(100));
        scan = scan.with_rows(rows);
    }
    let schema = scan.schema();
    let mut plan: Plan = Arc::new(ShardFragmentExec::of_scan(scan)?);
    if let Some(condition) = condition {
        let condition = reassign_expr_columns(condition, &schema)?;
        plan = Arc::new(
            FilterExecBuilder::from(filter).with_input(plan).with_predicate(condition).build()?,
        );
    }
    let Some(projection) = projection else { return Ok(plan) };
    let mut outputs = projection.expr().to_vec();
    for ProjectionExpr { expr, .. } in &mut outputs {
        *expr = reassign_expr_columns(expr.clone(), &schema)?;
    }
    Ok(Arc::new(ProjectionExec::try_new_with_schema_metadata(outputs, plan, &projection.schema())?))
}

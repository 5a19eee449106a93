//! Makes conditions that can fail evaluate term by term.
//!
//! The plan keeps its shape, but `FilterExec: n <> 0 AND 10 / n > 1` no longer evaluates `10 / n`
//! for rows that `n <> 0` excludes (`functions::condition`). The rule runs first, so later rules
//! treat such a condition as a unit.
//!
//! It skips conditions made only of tests that cannot fail, such as comparisons and LIKE, and
//! expressions without AND, OR and NOT. A failing constant (`1 / 0`) raises its error here instead
//! of at the first row.

use std::sync::Arc;

use cortex_functions::{
    condition::{Use, check_constants, guarded},
    walk::Walk,
};
use datafusion::{
    common::{config::ConfigOptions, tree_node::Transformed},
    error::Result,
    physical_expr::PhysicalExpr,
    physical_optimizer::PhysicalOptimizerRule,
    physical_plan::{
        ExecutionPlan,
        aggregates::{AggregateExec, PhysicalGroupBy},
        filter::{FilterExec, FilterExecBuilder},
        joins::{HashJoinExec, NestedLoopJoinExec, utils::JoinFilter},
        projection::{ProjectionExec, ProjectionExpr},
    },
};

/// Rule that makes fallible conditions evaluate term by term.
#[derive(Debug)]
pub struct GuardConditions;

impl PhysicalOptimizerRule for GuardConditions {
    fn optimize(
        &self,
        plan: Arc<dyn ExecutionPlan>,
        _config: &ConfigOptions,
    ) -> Result<Arc<dyn ExecutionPlan>> {
        let asked = plan.transform_up(|node| {
            let changed = match node.downcast_ref::<FilterExec>() {
                Some(filter) => of_filter(filter)?,
                None => of_others(node.as_ref())?,
            };
            Ok(changed.map_or_else(|| Transformed::no(node), Transformed::yes))
        })?;
        Ok(asked.data)
    }

    fn name(&self) -> &'static str {
        // Callers select a rule by its released name.
        "AskClosely"
    }

    fn schema_check(&self) -> bool {
        true
    }
}

/// Returns the term-by-term form of the expression, if it differs.
fn changed(expr: &Arc<dyn PhysicalExpr>, usage: Use) -> Result<Option<Arc<dyn PhysicalExpr>>> {
    let guarded = guarded(expr, usage)?;
    Ok((!Arc::ptr_eq(expr, &guarded)).then_some(guarded))
}

/// Replaces the expression by its term-by-term form. Returns true if it changed.
fn ask(expr: &mut Arc<dyn PhysicalExpr>, usage: Use) -> Result<bool> {
    let changed = changed(expr, usage)?;
    let is_changed = changed.is_some();
    *expr = changed.unwrap_or_else(|| Arc::clone(expr));
    Ok(is_changed)
}

fn of_filter(filter: &FilterExec) -> Result<Option<Arc<dyn ExecutionPlan>>> {
    check_constants(filter.predicate())?;
    let Some(predicate) = changed(filter.predicate(), Use::Filter)? else { return Ok(None) };
    let filter = FilterExecBuilder::from(filter).with_predicate(predicate).build()?;
    Ok(Some(Arc::new(filter)))
}

fn of_others(node: &dyn ExecutionPlan) -> Result<Option<Arc<dyn ExecutionPlan>>> {
    if let Some(projection) = node.downcast_ref::<ProjectionExec>() {
        return of_projection(projection);
    }
    if let Some(aggregate) = node.downcast_ref::<AggregateExec>() {
        return of_aggregate(aggregate);
    }
    if let Some(join) = node.downcast_ref::<HashJoinExec>() {
        let Some(filter) = of_join(join.filter())? else { return Ok(None) };
        return join.builder().with_filter(Some(filter)).build_exec().map(Some);
    }
    if let Some(join) = node.downcast_ref::<NestedLoopJoinExec>() {
        let Some(filter) = of_join(join.filter())? else { return Ok(None) };
        let projection = join.projection().as_ref().map(|columns| columns.to_vec());
        let (left, right) = (Arc::clone(join.left()), Arc::clone(join.right()));
        let join =
            NestedLoopJoinExec::try_new(left, right, Some(filter), join.join_type(), projection)?;
        return Ok(Some(Arc::new(join)));
    }
    Ok(None)
}

fn of_projection(projection: &ProjectionExec) -> Result<Option<Arc<dyn ExecutionPlan>>> {
    let mut is_changed = false;
    let mut exprs = projection.expr().to_vec();
    for ProjectionExpr { expr, .. } in &mut exprs {
        check_constants(expr)?;
        is_changed |= ask(expr, Use::Value)?;
    }
    if !is_changed {
        return Ok(None);
    }
    let asked = ProjectionExec::try_new(exprs, Arc::clone(projection.input()))?;
    Ok((asked.schema() == projection.schema()).then(|| Arc::new(asked) as _))
}

/// Rewrites the group keys, arguments and FILTER conditions of an aggregate.
fn of_aggregate(aggregate: &AggregateExec) -> Result<Option<Arc<dyn ExecutionPlan>>> {
    let mut is_changed = false;
    let mut filters = aggregate.filter_expr().to_vec();
    for filter in filters.iter_mut().flatten() {
        is_changed |= ask(filter, Use::Filter)?;
    }
    let groups = aggregate.group_expr();
    let mut keys = groups.expr().to_vec();
    for (key, _) in &mut keys {
        is_changed |= ask(key, Use::Value)?;
    }
    let mut calls = aggregate.aggr_expr().to_vec();
    for call in &mut calls {
        let mut inputs = call.all_expressions();
        let mut is_other = false;
        for input in inputs.args.iter_mut().chain(&mut inputs.order_by_exprs) {
            is_other |= ask(input, Use::Value)?;
        }
        if is_other
            && let Some(asked) = call.with_new_expressions(inputs.args, inputs.order_by_exprs)
        {
            (*call, is_changed) = (Arc::new(asked), true);
        }
    }
    if !is_changed {
        return Ok(None);
    }
    let (nulls, sets) = (groups.null_expr().to_vec(), groups.groups().to_vec());
    let aggregate = AggregateExec::try_new(
        *aggregate.mode(),
        PhysicalGroupBy::new(keys, nulls, sets, groups.has_grouping_set()),
        calls,
        filters,
        Arc::clone(aggregate.input()),
        aggregate.input_schema(),
    )?;
    Ok(Some(Arc::new(aggregate)))
}

fn of_join(filter: Option<&JoinFilter>) -> Result<Option<JoinFilter>> {
    let Some(filter) = filter else { return Ok(None) };
    let Some(expression) = changed(filter.expression(), Use::Filter)? else { return Ok(None) };
    let (columns, schema) = (filter.column_indices().to_vec(), Arc::clone(filter.schema()));
    Ok(Some(JoinFilter::new(expression, columns, schema)))
}

//! Selects the DataFusion rules that are safe for our typed plans.
//!
//! Plans are fully typed, so no analyzer rule may choose a type. No correlation may remain after
//! optimization, because the physical planner cannot run it.

use std::sync::Arc;

use cortex_functions::walk::{Walk, WalkPlan};
use datafusion::{
    common::tree_node::TreeNodeRecursion,
    error::DataFusionError,
    execution::SessionState,
    logical_expr::{Expr, LogicalPlan},
    optimizer::{AnalyzerRule, Optimizer, OptimizerRule},
};

use super::{
    constant_keys::ConstantKeys,
    deep_subqueries, engine_error,
    equal_calls::EqualCalls,
    filter_pushdown::FilterPushdown,
    held_conditions::{HoldConditions, KeepWhole},
    late_projections::LateProjections,
    list_merging::GuardLists,
    long_conjunctions::{Rebalanced, stack_needed},
    not_in::NotIn,
    shared_columns::SharedColumns,
    volatile::OnlyReader,
};
use crate::{PlanError, PlanErrorKind, interruptible::Interruptible, operators::tables_read};

/// Returns no analyzer rules, because the binder resolves types, names and casts.
pub fn analyzer_rules() -> Vec<Arc<dyn AnalyzerRule + Send + Sync>> {
    Vec::new()
}

/// Returns DataFusion's optimizer rules, except those that are valid only for its own semantics.
/// The rules are guarded so that fallible expressions see no more rows than in the statement.
pub fn optimizer_rules() -> Vec<Arc<dyn OptimizerRule + Send + Sync>> {
    let mut rules = Optimizer::new().rules;
    rules.insert(0, Arc::new(OnlyReader));
    for rule in &mut rules {
        match rule.name() {
            "push_down_filter" => {
                let pushdown = HoldConditions(Arc::new(FilterPushdown::default()));
                *rule = Arc::new(Rebalanced(Arc::new(pushdown)));
            }
            "common_sub_expression_eliminate" => *rule = Arc::new(KeepWhole(rule.clone())),
            "simplify_expressions" => *rule = Arc::new(GuardLists(rule.clone())),
            _ => {}
        }
    }
    let common = rules.iter().position(|rule| rule.name() == "common_sub_expression_eliminate");
    rules.insert(common.unwrap_or(rules.len()), Arc::new(EqualCalls));
    let filters = rules.iter().position(|rule| rule.name() == "push_down_filter");
    rules.insert(filters.unwrap_or(0), Arc::new(LateProjections));
    let joins = rules.iter().position(|rule| rule.name() == "decorrelate_predicate_subquery");
    rules.insert(joins.map_or(0, |at| at + 1), Arc::new(NotIn));
    rules.push(Arc::new(ConstantKeys));
    rules.push(Arc::new(SharedColumns));
    rules.into_iter().map(|rule| Arc::new(Interruptible(rule)) as _).collect()
}

/// Optimizes a plan with only the rules that can change it, because each rule walks the whole plan.
///
/// Catalog queries are small and frequent, so planning costs more than execution. They get one
/// pass, unless it leaves a correlation. They use only the rules that they need to run, or to avoid
/// a full sort or a cross product.
pub fn optimize(plan: LogicalPlan, state: &SessionState) -> Result<LogicalPlan, DataFusionError> {
    let stack = stack_needed(&plan)?;
    stacker::maybe_grow(stack, 2 * stack, || apply_rules(plan, state))
}

fn apply_rules(
    mut plan: LogicalPlan,
    state: &SessionState,
) -> Result<LogicalPlan, DataFusionError> {
    let parts = Parts::of(&plan)?;
    let rules = state.optimizers().iter().filter(|rule| parts.may_need(rule.name()));
    let is_deep = parts.subqueries && deep_subqueries::is_deep(&plan)?;
    let run = |optimizer: &Optimizer, plan, state: &SessionState| match is_deep {
        true => deep_subqueries::optimize(optimizer, plan, state),
        false => optimizer.optimize(plan, state, |_, _| {}),
    };
    if !tables_read(&plan).is_empty() {
        return run(&Optimizer::with_rules(rules.cloned().collect()), plan, state);
    }
    let rules = rules.filter(|rule| FOR_CATALOGS.contains(&rule.name()));
    let optimizer = Optimizer::with_rules(rules.cloned().collect());
    let mut state = state.clone();
    state.config_mut().options_mut().optimizer.max_passes = 1;
    for _ in 0..PASSES_MAX {
        plan = run(&optimizer, plan, &state)?;
        if !parts.subqueries || !is_correlated(&plan)? {
            break;
        }
    }
    Ok(plan)
}

/// See `optimize`.
const FOR_CATALOGS: [&str; 17] = [
    "only_reader",
    "rewrite_set_comparison",
    "simplify_expressions",
    "replace_distinct_aggregate",
    "decorrelate_predicate_subquery",
    "not_in",
    "scalar_subquery_to_join",
    "decorrelate_lateral_join",
    "extract_equijoin_predicate",
    "eliminate_cross_join",
    "propagate_empty_relation",
    "late_projections",
    "push_down_limit",
    "push_down_filter",
    "equal_calls",
    "optimize_projections",
    "constant_keys",
];
/// DataFusion's default number of passes.
const PASSES_MAX: usize = 3;

/// More joins are done in the order in which they are written. Reordering takes cubic time and
/// cannot be interrupted.
const REORDERED_JOINS_MAX: usize = 100;

/// The features of a plan that decide which rules apply. Subquery unnesting can produce all of
/// them.
#[derive(Default)]
struct Parts {
    subqueries: bool,
    n_joins: usize,
    unions: bool,
    distinct: bool,
    groups: bool,
    sorts: bool,
    limits: bool,
}

impl Parts {
    fn of(plan: &LogicalPlan) -> Result<Parts, DataFusionError> {
        let mut parts = Parts::default();
        plan.apply(|node| {
            match node {
                LogicalPlan::Subquery(_) => parts.subqueries = true,
                LogicalPlan::Join(_) => parts.n_joins += 1,
                LogicalPlan::Union(_) => parts.unions = true,
                LogicalPlan::Distinct(_) => parts.distinct = true,
                LogicalPlan::Aggregate(_) => parts.groups = true,
                LogicalPlan::Sort(_) => parts.sorts = true,
                LogicalPlan::Limit(_) => parts.limits = true,
                _ => {}
            }
            node.walk_expressions(|expr| {
                parts.subqueries |= expr.exists(|part| Ok(is_subquery(part)))?;
                Ok(TreeNodeRecursion::Continue)
            })?;
            Ok(TreeNodeRecursion::Continue)
        })?;
        Ok(parts)
    }

    fn may_need(&self, rule: &str) -> bool {
        if rule == "eliminate_cross_join" && self.n_joins > REORDERED_JOINS_MAX {
            return false;
        }
        self.subqueries
            || match rule {
                "rewrite_set_comparison"
                | "decorrelate_predicate_subquery"
                | "not_in"
                | "scalar_subquery_to_join"
                | "decorrelate_lateral_join" => false,
                "eliminate_join"
                | "constant_keys"
                | "extract_equijoin_predicate"
                | "eliminate_cross_join"
                | "filter_null_join_keys"
                | "eliminate_outer_join" => self.n_joins > 0,
                "optimize_unions" | "unions_to_filter" => self.unions,
                "replace_distinct_aggregate" => self.distinct,
                // DISTINCT becomes a group.
                "single_distinct_aggregation_to_group_by" | "eliminate_group_by_constant" => {
                    self.groups || self.distinct
                }
                "eliminate_duplicated_expr" => self.sorts || self.groups || self.distinct,
                "eliminate_limit" | "push_down_limit" | "shared_columns" => self.limits,
                _ => true,
            }
    }
}

pub(super) fn is_subquery(expr: &Expr) -> bool {
    matches!(
        expr,
        Expr::ScalarSubquery(_) | Expr::Exists(_) | Expr::InSubquery(_) | Expr::SetComparison(_)
    )
}

/// Checks that optimization kept the columns. Fails with 0A000 if a correlation remains.
pub fn verify(before: &LogicalPlan, after: &LogicalPlan) -> Result<(), PlanError> {
    let same = before.schema().fields().len() == after.schema().fields().len()
        && before
            .schema()
            .fields()
            .iter()
            .zip(after.schema().fields())
            .all(|(before, after)| before.data_type() == after.data_type());
    if !same {
        return Err(PlanError::new(
            PlanErrorKind::Internal,
            "the optimizer changed the columns of the plan",
        ));
    }
    if is_correlated(after).map_err(engine_error)? {
        return Err(PlanError::unsupported(
            "this correlated subquery is not supported",
            "Rewrite it as a join or with a window function.",
        ));
    }
    Ok(())
}

/// Whether subqueries are left that the physical planner could not run.
fn is_correlated(plan: &LogicalPlan) -> Result<bool, DataFusionError> {
    let mut correlated = false;
    plan.walk_with_subqueries(|plan| {
        plan.walk_expressions(|expr| {
            expr.apply(|inner| {
                correlated |= matches!(
                    inner,
                    Expr::OuterReferenceColumn(..) | Expr::Exists(_) | Expr::InSubquery(_)
                );
                Ok(TreeNodeRecursion::Continue)
            })
        })
    })?;
    Ok(correlated)
}

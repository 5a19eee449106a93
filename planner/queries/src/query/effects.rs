//! Plans conditions with effects, so that they run in order and for as few rows as possible.

use std::sync::Arc;

use cortex_functions::{effects::Calls, walk::WalkPlan};
use cortex_shard_api::{Datum, SqlType};
use datafusion::{
    common::tree_node::TreeNodeRecursion,
    logical_expr::{LogicalPlan, Sort, SortExpr},
};

use super::{
    expr::{key, lower},
    filtered,
    select::{Stage, sorted},
    volatile::any_node,
};
use crate::{
    PlanError,
    bind::{Binder, TypedExpr, typed::Kind},
    operators::once::Once,
};

/// Returns true if each run of the plan makes calls with effects.
pub fn has_effects(plan: &LogicalPlan) -> bool {
    let found = any_node(plan, &mut |node| {
        let walked = node.walk_expressions(|expr| {
            Ok(match Calls::WithEffects.in_logical(expr) {
                true => TreeNodeRecursion::Stop,
                false => TreeNodeRecursion::Continue,
            })
        })?;
        Ok(walked == TreeNodeRecursion::Stop)
    });
    found.unwrap_or(true)
}

/// Returns true for a column of a table that is part of its primary key or of an index.
pub(super) fn is_indexed(expr: &TypedExpr) -> bool {
    let column = match &expr.kind {
        Kind::Column { column, level: 0 } => column,
        Kind::Cast { arg, .. } => return is_indexed(arg),
        _ => return false,
    };
    column.table.as_ref().is_some_and(|table| {
        let mut indexed = table.descriptor.indexes.iter().flat_map(|index| &index.columns);
        table.descriptor.primary_key.contains(&column.position)
            || indexed.any(|it| it.column == Some(column.position))
    })
}

impl Binder<'_> {
    /// Filters by the terms that do not depend on effects, and then by the others as written.
    pub(super) fn filter_in_order(
        &mut self,
        mut plan: LogicalPlan,
        terms: Vec<TypedExpr>,
    ) -> Result<LogicalPlan, PlanError> {
        let (ordered, free): (Vec<_>, Vec<_>) =
            terms.into_iter().partition(|it| it.has(Calls::Ordered));
        if !free.is_empty() {
            plan = self.filter_in_place(plan, TypedExpr::and(free))?;
        }
        // In a condition, NULL also ends the evaluation.
        let is_true = |term| {
            let otherwise = TypedExpr::literal(Datum::Bool(false), SqlType::Bool);
            TypedExpr::boolean(Kind::Coalesce(vec![term, otherwise]))
        };
        let mut condition = TypedExpr::and(ordered.into_iter().map(is_true).collect());
        // A join with a subquery would change the order of the calls.
        self.subplans_in(&mut condition)?;
        let input = self.mark_subqueries(plan, &mut [&mut condition])?;
        // The node keeps the filters apart, so that the lower one can run in the shards.
        filtered(Once { kept: Vec::new(), name: None, input }.into_plan(), vec![lower(&condition)?])
    }

    /// Lets the LIMIT of a query end the calls in its WHERE clause.
    ///
    /// Queues rely on this: PostgreSQL runs `WHERE pg_try_advisory_lock(id) ORDER BY id LIMIT 1`
    /// along an index, and takes one lock. So the rows are sorted before the condition.
    pub(super) fn stop_calls_at_limit(&mut self, stage: &mut Stage) -> Result<(), PlanError> {
        let LogicalPlan::Filter(filter) = &mut stage.plan else { return Ok(()) };
        let values = || stage.order_by.iter().map(|key| sorted(&stage.items, key));
        let is_column = |it: &TypedExpr| matches!(it.kind, Kind::Column { level: 0, .. });
        if stage.unlockable.is_some()
            || !Calls::WithEffects.in_logical(&filter.predicate)
            || !values().all(is_column)
            || !values().take(1).all(is_indexed)
        {
            return Ok(());
        }
        let mut keys = Vec::new();
        for (sort, value) in stage.order_by.iter().zip(values()) {
            let compared = key(&sort.compared(value.clone())?)?;
            keys.push(SortExpr::new(compared, sort.ascending, sort.nulls_first));
        }
        if !keys.is_empty() {
            let sort = Sort { expr: keys, input: filter.input.clone(), fetch: None };
            filter.input = Arc::new(LogicalPlan::Sort(sort));
            stage.order_by.clear();
        }
        Ok(())
    }

    /// Passes each row on before the calls in WHERE run for the next one. A join with a subquery
    /// of the select list would first read all rows.
    pub(super) fn stream_after_calls(&mut self, stage: &mut Stage) -> Result<(), PlanError> {
        let has_calls = matches!(&stage.plan, LogicalPlan::Filter(it) if Calls::WithEffects.in_logical(&it.predicate));
        for item in stage.items.iter_mut().filter(|_| stage.order_by.is_empty()) {
            self.stream_over_locked(&stage.plan, &mut item.expr)?;
        }
        if !has_calls || stage.unlockable.is_some() || !stage.order_by.is_empty() {
            return Ok(());
        }
        stage.items.iter_mut().try_for_each(|item| self.subplans_in(&mut item.expr))
    }
}

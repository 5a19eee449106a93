//! Exposes the FROM items before a comma to the join after it: `FROM a, b JOIN LATERAL (... a.x
//! ...)`.
//!
//! LATERAL items of the join may reference the earlier items. From the first such reference on,
//! those items are part of the join's plan. For inner and left joins the result is the same as
//! joining them afterwards. The join's conditions cannot reference them in either case.

use datafusion::{
    common::{Column, JoinType},
    logical_expr::{LogicalPlan, LogicalPlanBuilder},
};

use super::FromItem;
use crate::{PlanError, bind::Scope, query::engine_error};

/// The FROM items before a comma.
pub(super) struct Before {
    scope: Scope,
    /// `None` once the items are part of the join.
    plan: Option<LogicalPlan>,
    is_named: bool,
}

impl Before {
    pub fn new(items: Option<FromItem>) -> Before {
        match items {
            Some(FromItem { plan, scope }) => Before { scope, plan: Some(plan), is_named: false },
            None => Before { scope: Scope::empty(), plan: None, is_named: false },
        }
    }

    pub fn scope(&self) -> &Scope {
        &self.scope
    }

    /// Takes the items, for a join that begins with them.
    pub fn take(&mut self) -> Option<FromItem> {
        let plan = self.plan.take()?;
        self.is_named = true;
        Some(FromItem { plan, scope: self.scope.clone() })
    }

    /// Returns the left side for a join whose right side references these columns.
    pub fn part_of(&mut self, left: FromItem, columns: &[&Column]) -> Result<FromItem, PlanError> {
        let is_own = |plan: &LogicalPlan| columns.iter().any(|it| plan.schema().has_column(it));
        if !self.plan.as_ref().is_some_and(is_own) {
            return Ok(left);
        }
        let Some(items) = self.take() else { return Ok(left) };
        Ok(FromItem { plan: crossed(items.plan, left.plan)?, scope: left.scope })
    }

    /// Rejects RIGHT and FULL JOIN once the earlier items are in the plan: their unmatched rows
    /// would not be combined with those items.
    pub fn check_outer_join(&self) -> Result<(), PlanError> {
        if !self.is_named {
            return Ok(());
        }
        Err(PlanError::unsupported(
            "RIGHT and FULL JOIN after a LATERAL item that references relations before a \
             comma are not supported",
            "Swap the sides and use LEFT JOIN.",
        ))
    }

    /// Returns the earlier items, followed by those of the join.
    pub fn joined_with(self, joined: FromItem) -> Result<FromItem, PlanError> {
        let Some(plan) = self.plan else {
            return Ok(FromItem { plan: joined.plan, scope: self.scope.join(joined.scope) });
        };
        let scope = self.scope.joined(joined.scope, JoinType::Inner, None);
        Ok(FromItem { plan: crossed(plan, joined.plan)?, scope })
    }
}

/// Returns the cross join of two plans.
pub(super) fn crossed(left: LogicalPlan, right: LogicalPlan) -> Result<LogicalPlan, PlanError> {
    LogicalPlanBuilder::from(left)
        .cross_join(right)
        .and_then(|builder| builder.build())
        .map_err(engine_error)
}

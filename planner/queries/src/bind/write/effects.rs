//! Decides whether the calls of a write require the gateway to process its rows one at a time.

use cortex_functions::{
    effects::Calls,
    scalar::{calls, runs_in_shard},
};
use cortex_shard_api::ScalarExpr;

use super::{BoundConflict, BoundInsert, BoundWrite, InsertSource};
use crate::query::has_effects;

/// Returns true if a shard can evaluate an expression over a locked row, after the gateway has
/// computed the parts that need no row.
pub(super) fn is_pushable(expr: &ScalarExpr) -> bool {
    runs_in_shard(expr) && !Calls::AfterLock.in_scalar(expr)
}

impl BoundConflict {
    pub(super) fn exprs(&self) -> Vec<&ScalarExpr> {
        let BoundConflict::DoUpdate { assignments, predicate, .. } = self else {
            return Vec::new();
        };
        assignments.iter().map(|(_, value)| value).chain(predicate).collect()
    }
}

impl BoundWrite {
    /// Returns true if a client could tell that one clause ran for several rows before the next
    /// clause, or that the statement ran twice.
    pub(super) fn has_ordered_effects(&self) -> bool {
        let mut returned = self.returning().into_iter().flat_map(|it| &it.exprs);
        match self {
            BoundWrite::Insert(insert) => insert.has_ordered_effects(),
            BoundWrite::UpdateByKey(_) | BoundWrite::DeleteByKey(_) => false,
            BoundWrite::Update(update) if !update.deferred.is_empty() => true,
            BoundWrite::Update(_) | BoundWrite::Delete(_) | BoundWrite::Merge(_) => {
                self.query().is_some_and(|query| has_effects(&query.plan))
                    || returned.any(|it| Calls::WithEffects.in_scalar(it))
            }
        }
    }
}

impl BoundInsert {
    /// Effects in one clause alone keep the faster path, because defaults often call `nextval`.
    fn has_ordered_effects(&self) -> bool {
        let is_ordered = |it: &ScalarExpr| Calls::Ordered.in_scalar(it);
        let sets_setting = |it: &ScalarExpr| calls(it, &|name| name.starts_with("set_config("));
        let returned = self.returning.as_ref().map_or(&[][..], |it| &it.exprs);
        let is_observed = returned.iter().any(is_ordered);
        let is_conflict_ordered = self.on_conflict.exprs().into_iter().any(is_ordered);
        match &self.source {
            InsertSource::Values(rows) => {
                let values = || rows.iter().flatten();
                is_observed && rows.len() > 1 && values().any(is_ordered)
                    || is_conflict_ordered && values().chain(returned).any(sets_setting)
            }
            InsertSource::Query { query, row } => {
                let has_defaults = row.iter().any(is_ordered);
                (is_observed || is_conflict_ordered || has_defaults) && has_effects(&query.plan)
                    || is_observed && has_defaults
            }
        }
    }
}

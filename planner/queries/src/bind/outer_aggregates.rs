//! Aggregates that belong to an outer query: `SELECT (SELECT max(t.a)) FROM t`.
//!
//! An aggregate belongs to the innermost query whose columns it reads. That query computes it, and
//! the subquery reads the result like any other outer column. `GROUPING` follows the same rule.

use std::sync::Arc;

use datafusion::common::Column;

use super::{
    Binder, Clause, Scope,
    typed::{ColumnRef, Kind, OuterColumn, TypedExpr},
};
use crate::{PlanError, PlanErrorKind};

impl Binder<'_> {
    /// Calls `bind` to bind an aggregate or `GROUPING` in the query that it belongs to.
    pub(super) fn bind_in_owning_query(
        &mut self,
        scope: &Scope,
        clause: Clause,
        bind: impl Fn(&mut Self, &Scope, Clause) -> Result<TypedExpr, PlanError>,
    ) -> Result<TypedExpr, PlanError> {
        if self.outer.is_empty() {
            return bind(self, scope, clause);
        }
        // The first pass finds out which queries the call reads.
        let unused = vec![Vec::new(); self.outer_used.len()];
        let before = std::mem::replace(&mut self.outer_used, unused);
        let value = bind(self, scope, Clause::Select);
        let used = std::mem::replace(&mut self.outer_used, before);
        let value = value?;
        let innermost = used.iter().rposition(|columns| !columns.is_empty());
        let Some(owner) = innermost.filter(|_| !reads_own_query(&value)) else {
            if !clause.allows_aggregates() {
                // Reports the misplaced call.
                return bind(self, scope, clause);
            }
            for (known, columns) in self.outer_used.iter_mut().zip(used) {
                for new in columns {
                    if !known.iter().any(|it| it.column.same(&new.column)) {
                        known.push(new);
                    }
                }
            }
            return Ok(value);
        };
        let (scopes, used) = (self.outer.split_off(owner), self.outer_used.split_off(owner));
        let ctes = self.ctes.clone();
        self.ctes.iter_mut().for_each(|cte| cte.is_out_of_reach |= cte.level > owner);
        let value = bind(self, &scopes[0], Clause::Select);
        self.ctes = ctes;
        let level = scopes.len();
        self.outer.extend(scopes);
        self.outer_used.extend(used);
        let value = value?;
        let name = self.fresh("aggregate");
        let column = Arc::new(ColumnRef {
            instance: self.next_instance(),
            position: 0,
            relation: String::new(),
            column: Column::from_name(&name),
            name,
            table: None,
            system: None,
        });
        let (ty, position, collated) = (value.ty, value.position, value.collation());
        let aggregate = Some(Arc::new(value));
        let outer = OuterColumn { column: column.clone(), ty, position, aggregate };
        self.outer_used[owner].push(outer);
        Ok(TypedExpr::new(Kind::Column { column, level }, ty).with_collation(collated).at(position))
    }
}

fn reads_own_query(value: &TypedExpr) -> bool {
    value.any(&mut |expr| match &expr.kind {
        Kind::Column { level, .. } => *level == 0,
        Kind::Subquery(subquery) => !subquery.outer.is_empty(),
        Kind::Plan(_) => true,
        _ => false,
    })
}

/// Fails with 42803 if a subquery in `place` contains an aggregate of the query around it.
pub(crate) fn refuse_outer_aggregates(used: &[OuterColumn], place: &str) -> Result<(), PlanError> {
    let Some(outer) = used.iter().find(|outer| outer.aggregate.is_some()) else { return Ok(()) };
    let message = format!("aggregate functions are not allowed in {place}");
    Err(PlanError::new(PlanErrorKind::Grouping, message).at(outer.position))
}

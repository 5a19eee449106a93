//! Computes the fallible outputs of a correlated subquery after its LIMIT.
//!
//! PostgreSQL stops reading at the limit, so `(SELECT s::int ... ORDER BY id LIMIT 1)` does not fail
//! on later rows. A decorrelated subquery reads all matching rows.

use cortex_functions::lower::{can_fail, is_volatile};
use datafusion::logical_expr::{Expr, LogicalPlan, Projection, Sort};

use super::{dependent::renamed, project};
use crate::{PlanError, bind::Binder};

fn can_wait(expr: &Expr) -> bool {
    can_fail(expr) && !is_volatile(expr)
}

/// Returns the projection below a sort, and marks the fallible outputs that no key reads. Returns
/// `None` if there is no such output.
fn late_outputs(sort: &Sort) -> Option<(&Projection, Vec<bool>)> {
    let (LogicalPlan::Projection(projection), None) = (&*sort.input, sort.fetch) else {
        return None;
    };
    let keys = Vec::from_iter(sort.expr.iter().flat_map(|key| key.expr.column_refs()));
    let outputs = projection.expr.iter().zip(projection.schema.columns());
    let is_late = Vec::from_iter(outputs.map(|(expr, it)| can_wait(expr) && !keys.contains(&&it)));
    is_late.contains(&true).then_some((projection, is_late))
}

/// True if the input of a LIMIT has an output that must be computed after the LIMIT.
pub(super) fn has_late_outputs(plan: &LogicalPlan) -> bool {
    match plan {
        LogicalPlan::Projection(it) => it.expr.iter().any(can_wait) || has_late_outputs(&it.input),
        LogicalPlan::Sort(sort) => late_outputs(sort).is_some(),
        _ => false,
    }
}

impl Binder<'_> {
    /// Moves the fallible outputs of a sort into a projection above it, if there are any.
    pub(super) fn outputs_after_sort(
        &mut self,
        plan: &LogicalPlan,
    ) -> Result<Option<LogicalPlan>, PlanError> {
        let LogicalPlan::Sort(sort) = plan else { return Ok(None) };
        let Some((projection, is_late)) = late_outputs(sort) else { return Ok(None) };
        let (mut below, mut above) = (Vec::new(), Vec::new());
        let outputs = projection.expr.iter().cloned().zip(projection.schema.columns());
        for ((expr, column), is_late) in outputs.zip(is_late) {
            if is_late {
                above.push(renamed(self.behind_sort(expr.unalias(), &mut below)?, column));
            } else {
                below.push(expr);
                above.push(Expr::Column(column));
            }
        }
        let input = project(LogicalPlan::clone(&projection.input), below)?.into();
        project(LogicalPlan::Sort(Sort { input, ..sort.clone() }), above).map(Some)
    }
}

//! Avoids evaluating the arguments of aggregates and window functions for rows that FILTER, or a
//! condition inside the argument, excludes.

use cortex_functions::{lower::can_fail, walk::Walk};
use datafusion::{
    common::Column,
    logical_expr::{BinaryExpr, Expr, LogicalPlan, Operator},
};

use super::{expr::lower, project};
use crate::{
    PlanError,
    bind::{
        Binder,
        typed::{Kind, TypedExpr},
    },
};

/// Guards an input of a call with FILTER. Inputs are computed before the filter, so a fallible
/// input must skip the excluded rows.
pub(super) fn filtered(input: &TypedExpr, filter: Option<&TypedExpr>) -> TypedExpr {
    match filter {
        Some(filter) if !matches!(input.kind, Kind::Literal(_) | Kind::Column { .. }) => {
            let branches = vec![(filter.clone(), input.clone())];
            TypedExpr::new(Kind::Case { branches, otherwise: None }, input.ty)
        }
        _ => input.clone(),
    }
}

impl Binder<'_> {
    /// Projects the fallible inputs of window functions as columns, where `rules::GuardConditions`
    /// applies.
    pub(super) fn project_inputs(
        &mut self,
        plan: LogicalPlan,
        calls: &mut [TypedExpr],
    ) -> Result<LogicalPlan, PlanError> {
        let mut computed: Vec<(Expr, String)> = Vec::new();
        for expr in calls {
            if let Kind::Window(call) = &mut expr.kind {
                for arg in &mut call.args {
                    *arg = filtered(arg, call.filter.as_ref());
                }
            }
            for input in expr.children_mut() {
                let lowered = lower(input)?;
                if can_fail(&lowered) && is_conditional(&lowered) {
                    // Windows with equal keys share their sort only if they share the column.
                    let known = computed.iter().position(|(known, _)| *known == lowered);
                    let index = known.unwrap_or_else(|| {
                        computed.push((lowered, self.fresh("input")));
                        computed.len() - 1
                    });
                    input.kind = Kind::Plan(Expr::Column(Column::from_name(&computed[index].1)));
                }
            }
        }
        if computed.is_empty() {
            return Ok(plan);
        }
        let columns = plan.schema().columns().into_iter().map(Expr::Column);
        let all: Vec<Expr> =
            columns.chain(computed.into_iter().map(|(it, name)| it.alias(name))).collect();
        project(plan, all)
    }
}

fn is_conditional(expr: &Expr) -> bool {
    use Operator::{And, Or};
    let decides = |expr: &Expr| {
        Ok(matches!(expr, Expr::Case(_) | Expr::BinaryExpr(BinaryExpr { op: And | Or, .. })))
    };
    expr.exists(decides).unwrap_or(true)
}

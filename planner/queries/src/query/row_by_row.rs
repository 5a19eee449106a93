//! Selects the expressions to evaluate row by row, because a volatile part would otherwise be
//! evaluated more than once per row.

use cortex_functions::{effects::Calls, lower as functions};
use cortex_shard_api::SqlType;
use datafusion::{common::Column, logical_expr::Expr};

use super::expr::lower;
use crate::{
    PlanError, PlanErrorKind,
    bind::{
        typed::{ColumnRef, Kind, TypedExpr},
        write::is_stable,
    },
};

/// True if DataFusion would evaluate a volatile argument more than once.
pub(super) fn is_needed(expr: &TypedExpr) -> bool {
    match &expr.kind {
        Kind::Once { .. } => true,
        // The optimizer and the operators may reorder, merge or skip operands.
        Kind::And(_) | Kind::Or(_) | Kind::Case { .. } => expr.has(Calls::WithEffects),
        Kind::Call { call, args } if args.len() > 1 && !call.returns_set => {
            args.iter().any(|arg| arg.has(Calls::WithEffects))
        }
        Kind::Coalesce(args) => args.len() > 1 && !is_stable(expr),
        Kind::IsDistinct { .. } | Kind::InList { .. } => !is_stable(expr),
        _ => false,
    }
}

/// Lowers the expression as a single function of its inputs.
pub(super) fn lower_whole(expr: &TypedExpr) -> Result<Expr, PlanError> {
    let (mut whole, mut inputs) = (expr.clone(), Vec::new());
    take_inputs(&mut whole, &mut inputs)?;
    match whole.to_row_scalar() {
        Some(whole) => Ok(functions::row_by_row(whole, inputs)),
        None => Err(PlanError::new(
            PlanErrorKind::Internal,
            "an expression cannot be computed row by row",
        )),
    }
}

/// Replaces the parts that cannot be evaluated over one row by input columns.
fn take_inputs(expr: &mut TypedExpr, inputs: &mut Vec<(Expr, SqlType)>) -> Result<(), PlanError> {
    let is_input = matches!(
        expr.kind,
        Kind::Column { .. } | Kind::Parameter(_) | Kind::Plan(_) | Kind::Subquery(_)
    ) || matches!(expr.kind, Kind::Quantified { .. }) && !expr.has(Calls::Ordered);
    if !is_input {
        return expr.children_mut().into_iter().try_for_each(|child| take_inputs(child, inputs));
    }
    let column = ColumnRef {
        instance: 0,
        position: inputs.len(),
        relation: String::new(),
        name: String::new(),
        column: Column::from_name(""),
        table: None,
        system: None,
    };
    inputs.push((lower(expr)?, expr.ty.ty));
    expr.kind = Kind::Column { column: column.into(), level: 0 };
    Ok(())
}

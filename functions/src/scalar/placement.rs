//! Which expressions a shard can evaluate for the gateway.
//!
//! A shard knows no session: no settings, no catalog, no clock but the request's. What needs them and no row is computed
//! beforehand (`settle`); what needs them and a row stays in the gateway (`runs_in_shard` is false).

pub use cortex_shard_api::expr::{children, children_mut, columns_of};
use cortex_shard_api::{Datum, ScalarExpr, SqlType};

use super::evaluate;
use crate::{
    kernels::Implementation,
    lower::cast_depends_on_session,
    registry::{Volatility, bound_call},
    session::EvalContext,
};

/// Whether a shard gives the expression the meaning that it has in the gateway, once `settle` has run over it.
pub fn runs_in_shard(expr: &ScalarExpr) -> bool {
    !has_column(expr)
        || ((is_known(expr) || prints_alike(expr)) && children(expr).into_iter().all(runs_in_shard))
}

/// Whether the expression has one value always and everywhere: nothing of the session, the clock or chance is in it.
pub fn is_immutable(expr: &ScalarExpr) -> bool {
    is_known(expr) && children(expr).into_iter().all(is_immutable)
}

/// Whether it may have another value each time: what `settle` makes of it serves one row alone.
pub fn is_volatile(expr: &ScalarExpr) -> bool {
    let changes =
        |function| bound_call(function).is_some_and(|call| call.volatility == Volatility::Volatile);
    matches!(expr, ScalarExpr::Call { function, .. } if changes(function))
        || children(expr).into_iter().any(is_volatile)
}

/// Whether the expression's own operation means the same everywhere.
fn is_known(expr: &ScalarExpr) -> bool {
    match expr {
        ScalarExpr::Call { function, .. } => runs(function),
        ScalarExpr::IsDistinct { equality, .. } => runs(equality),
        ScalarExpr::Cast { arg, to, .. } => {
            !cast_depends_on_session(arg.ty().ty) && !cast_depends_on_session(to.ty)
        }
        _ => true,
    }
}

/// Functions that are stable only because some types print by the session's settings, over others.
fn prints_alike(expr: &ScalarExpr) -> bool {
    const PRINTING: [&str; 10] = [
        "array_to_string",
        "concat",
        "concat_ws",
        "format",
        "json_build_array",
        "json_build_object",
        "jsonb_build_array",
        "jsonb_build_object",
        "to_json",
        "to_jsonb",
    ];
    let ScalarExpr::Call { function, args, .. } = expr else { return false };
    let has_one_text = |ty: SqlType| {
        !cast_depends_on_session(ty)
            && !matches!(
                ty.element().unwrap_or(ty),
                SqlType::Float4 | SqlType::Float8 | SqlType::Bytea
            )
    };
    function.split_once('(').is_some_and(|(name, _)| PRINTING.contains(&name))
        && args.iter().all(|arg| has_one_text(arg.ty().ty))
}

fn runs(signature: &str) -> bool {
    bound_call(signature).is_some_and(|call| {
        call.volatility == Volatility::Immutable
            && !matches!(call.implementation, Implementation::Session)
            && crate::registry::releases::is_in_all_releases(&call)
    })
}

/// Replaces every part that needs no row by its value. A part that fails is left as it is: it may never be reached.
pub fn settle(expr: &ScalarExpr, parameters: &[Datum], context: &EvalContext) -> ScalarExpr {
    if matches!(expr, ScalarExpr::Literal { .. }) {
        return expr.clone();
    }
    if !has_column(expr)
        && let Ok(value) = evaluate(expr, &[], parameters, context)
    {
        return ScalarExpr::Literal { value, ty: expr.ty() };
    }
    let mut settled = expr.clone();
    for child in children_mut(&mut settled) {
        *child = settle(child, parameters, context);
    }
    settled
}

/// As `settle`, for what is evaluated in the order that an optimizer likes; `None` if a part fails that needs no row.
pub fn settle_all(
    expr: &ScalarExpr,
    parameters: &[Datum],
    context: &EvalContext,
) -> Option<ScalarExpr> {
    let settled = settle(expr, parameters, context);
    (!has_failed(&settled)).then_some(settled)
}

/// Whether `settle` has left something that needs no row.
fn has_failed(settled: &ScalarExpr) -> bool {
    let is_settled = matches!(settled, ScalarExpr::Literal { .. });
    !is_settled && (!has_column(settled) || children(settled).into_iter().any(has_failed))
}

/// The expression with something else in the place of each column.
pub fn replace_columns(expr: &ScalarExpr, with: &dyn Fn(usize) -> ScalarExpr) -> ScalarExpr {
    if let ScalarExpr::Column { position, .. } = expr {
        return with(*position);
    }
    let mut replaced = expr.clone();
    for child in children_mut(&mut replaced) {
        *child = replace_columns(child, with);
    }
    replaced
}

/// Whether the expression's value depends on parameters.
pub fn has_parameter(expr: &ScalarExpr) -> bool {
    matches!(expr, ScalarExpr::Parameter { .. }) || children(expr).into_iter().any(has_parameter)
}

/// Whether a function in it has parameters and constants alone as arguments: `always_fails` is true of
/// it with some values, then, and nobody knows before.
pub fn computes_of_parameters(expr: &ScalarExpr) -> bool {
    let is_call = matches!(expr, ScalarExpr::Call { args, .. } if !args.is_empty());
    is_call && !has_column(expr) || children(expr).into_iter().any(computes_of_parameters)
}

fn has_column(expr: &ScalarExpr) -> bool {
    matches!(expr, ScalarExpr::Column { .. }) || children(expr).into_iter().any(has_column)
}

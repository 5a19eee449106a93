//! Decides which expressions a shard can evaluate for the gateway.
//!
//! A shard has no session settings, no catalog, and no clock except the request's. Parts that need
//! these but no row are precomputed (`settle`). Parts that also need a row run in the gateway
//! (`runs_in_shard` is false).

pub use cortex_shard_api::expr::{children, children_mut, columns_of};
use cortex_shard_api::{Datum, ScalarExpr, SqlType};

use super::evaluate;
use crate::{
    kernels::call::Implementation,
    registry::{
        Volatility, bound_call,
        casts::{depends_on_session, is_immutable_cast},
        is_routine,
    },
    session::EvalContext,
};

/// Returns true if, after `settle`, the expression has the same result on a shard as in the
/// gateway.
pub fn runs_in_shard(expr: &ScalarExpr) -> bool {
    !has_column(expr)
        || ((is_known(expr) || prints_alike(expr)) && children(expr).into_iter().all(runs_in_shard))
}

/// Returns true if the expression does not depend on the session, the clock or randomness.
pub fn is_immutable(expr: &ScalarExpr) -> bool {
    is_known(expr) && children(expr).into_iter().all(is_immutable)
}

/// Returns true if each evaluation may differ. The result of `settle` is then valid for only one
/// row.
pub fn is_volatile(expr: &ScalarExpr) -> bool {
    let changes =
        |function| bound_call(function).is_some_and(|call| call.volatility == Volatility::Volatile);
    matches!(expr, ScalarExpr::Call { function, .. } if changes(function))
        || children(expr).into_iter().any(is_volatile)
}

/// Returns true if the expression's top-level operation has the same result in every process.
fn is_known(expr: &ScalarExpr) -> bool {
    match expr {
        ScalarExpr::Call { function, .. } => runs(function),
        ScalarExpr::IsDistinct { equality, .. } => runs(equality),
        ScalarExpr::Cast { arg, to, .. } => is_immutable_cast(arg.ty().ty, to.ty),
        _ => true,
    }
}

/// Returns true for a function that is stable only because some types print by session settings, if
/// its arguments have other types.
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
        !depends_on_session(ty)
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

/// Returns the expression with each column replaced by the result of `with`.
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

/// Returns true if a call has only parameters and constants as arguments. Whether `always_fails`
/// holds then depends on the parameter values.
pub fn computes_of_parameters(expr: &ScalarExpr) -> bool {
    let is_call = matches!(expr, ScalarExpr::Call { args, .. } if !args.is_empty());
    is_call && !has_column(expr) || children(expr).into_iter().any(computes_of_parameters)
}

pub(crate) fn has_column(expr: &ScalarExpr) -> bool {
    matches!(expr, ScalarExpr::Column { .. }) || children(expr).into_iter().any(has_column)
}

/// True if the expression calls a user's routine, which only the session can run.
pub fn calls_routine(expr: &ScalarExpr) -> bool {
    calls(expr, &is_routine)
}

/// True if the expression may block its thread for long, so that the session's task must not
/// evaluate it.
pub fn waits(expr: &ScalarExpr) -> bool {
    const WAITING: [&str; 3] = ["pg_sleep", "pg_advisory_lock", "pg_advisory_xact_lock"];
    calls(expr, &|function| WAITING.iter().any(|name| function.starts_with(name)))
}

/// True if the expression has a call whose signature passes the test.
pub fn calls(expr: &ScalarExpr, is_wanted: &dyn Fn(&str) -> bool) -> bool {
    matches!(expr, ScalarExpr::Call { function, .. } if is_wanted(function))
        || children(expr).into_iter().any(|child| calls(child, is_wanted))
}

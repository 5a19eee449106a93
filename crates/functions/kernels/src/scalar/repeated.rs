//! Evaluates a repeated volatile subexpression only once.
//!
//! `greatest(nextval('s'), 0)` expands to comparisons that repeat its arguments. A volatile
//! argument is therefore computed first and then referenced by name: `once(0, nextval('s'), CASE
//! WHEN again(0) >= 0 ...)`. Both forms are calls, so they are stored like any other call. Only
//! this module knows their names. A name refers to the innermost enclosing `once` that defines it.

use cortex_shard_api::{Datum, ScalarExpr, SqlType, TypeMod, ValueError};

use super::{evaluate, internal, placement::children_mut};
use crate::session::EvalContext;

const ONCE: &str = "once()";
const AGAIN: &str = "again()";

/// A name that stands for each element of an array in turn. The body is evaluated only for its
/// errors, and the result is true. Arrays of domains are checked this way.
pub const EACH_ELEMENT: i32 = i32::MAX;

/// Evaluates `value` once and binds it to `again(name)` in `body`.
pub fn once(name: i32, value: ScalarExpr, body: ScalarExpr) -> ScalarExpr {
    let ty = body.ty();
    ScalarExpr::Call { function: ONCE.to_owned(), args: vec![named(name), value, body], ty }
}

/// Returns a reference to the value bound to `name`.
pub fn again(name: i32, ty: TypeMod) -> ScalarExpr {
    ScalarExpr::Call { function: AGAIN.to_owned(), args: vec![named(name)], ty }
}

/// True if the expression is `again`, which has a value only inside its `once`.
pub fn is_again(expr: &ScalarExpr) -> bool {
    matches!(expr, ScalarExpr::Call { function, .. } if function == AGAIN)
}

/// True if a part of the expression is `again`.
#[doc(hidden)]
pub fn has_again(expr: &ScalarExpr) -> bool {
    is_again(expr) || super::children(expr).into_iter().any(has_again)
}

fn named(name: i32) -> ScalarExpr {
    ScalarExpr::literal(Datum::Int4(name), SqlType::Int4)
}

/// The parts of a call that is `once`.
fn parts<'e>(function: &str, args: &'e [ScalarExpr]) -> Option<[&'e ScalarExpr; 3]> {
    match args {
        [name, value, body] if function == ONCE => Some([name, value, body]),
        _ => None,
    }
}

/// The value of a call that is `once`.
pub(super) fn evaluated(
    function: &str,
    args: &[ScalarExpr],
    row: &[Datum],
    parameters: &[Datum],
    context: &EvalContext,
) -> Option<Result<Datum, ValueError>> {
    let [name, value, body] = parts(function, args)?;
    let evaluated = || {
        let ScalarExpr::Literal { value: Datum::Int4(name), .. } = name else {
            return Err(internal("repeated value has no name"));
        };
        let ty = value.ty();
        let value = evaluate(value, row, parameters, context)?;
        if *name != EACH_ELEMENT {
            return evaluate(&substituted(body, *name, value, ty), row, parameters, context);
        }
        for check in for_each_element(body, &value, ty) {
            evaluate(&check, row, parameters, context)?;
        }
        Ok(Datum::Bool(true))
    };
    Some(evaluated())
}

/// Returns a copy of `body` with a constant in place of each reference to `name`.
fn substituted(body: &ScalarExpr, name: i32, value: Datum, ty: TypeMod) -> ScalarExpr {
    let mut body = body.clone();
    replace(&mut body, name, &ScalarExpr::Literal { value, ty });
    body
}

/// Returns `body` for each element of an array of type `ty`, one copy at a time.
fn for_each_element(
    body: &ScalarExpr,
    array: &Datum,
    ty: TypeMod,
) -> impl Iterator<Item = ScalarExpr> + Send {
    let elements: &[Datum] = if let Datum::Array(array) = array { &array.elements } else { &[] };
    let ty = TypeMod { ty: ty.ty.element().unwrap_or(ty.ty), ..ty };
    (0..elements.len()).map(move |at| substituted(body, EACH_ELEMENT, elements[at].clone(), ty))
}

/// Returns the expression as originally written, with each reference replaced by its value.
pub fn spelled_out(expr: &ScalarExpr) -> ScalarExpr {
    let mut expr = expr.clone();
    if let ScalarExpr::Call { function, args, .. } = &expr
        && let Some([ScalarExpr::Literal { value: Datum::Int4(name), .. }, value, body]) =
            parts(function, args)
    {
        // SQL has no syntax for the check of the elements.
        if *name == EACH_ELEMENT {
            return ScalarExpr::literal(Datum::Bool(true), SqlType::Bool);
        }
        let mut body = body.clone();
        replace(&mut body, *name, value);
        return spelled_out(&body);
    }
    for child in children_mut(&mut expr) {
        *child = spelled_out(child);
    }
    expr
}

/// Puts the value where it is named.
fn replace(expr: &mut ScalarExpr, name: i32, value: &ScalarExpr) {
    let is_name = |arg: &ScalarExpr| matches!(arg, ScalarExpr::Literal { value: Datum::Int4(other), .. } if *other == name);
    if let ScalarExpr::Call { function, args, .. } = expr {
        match args.as_mut_slice() {
            [arg] if function == AGAIN => {
                if is_name(arg) {
                    *expr = value.clone();
                }
                return;
            }
            // Inside, the name means another value.
            [arg, inner, _] if function == ONCE && is_name(arg) => {
                return replace(inner, name, value);
            }
            _ => {}
        }
    }
    for child in children_mut(expr) {
        replace(child, name, value);
    }
}

/// Returns the repeated value of an expression that `once` has built.
pub fn value_of(expr: &ScalarExpr) -> Option<&ScalarExpr> {
    let ScalarExpr::Call { function, args, .. } = expr else { return None };
    parts(function, args).map(|[_, value, _]| value)
}

/// Returns the checks for the elements of `array`, if `once` has built the expression with
/// `EACH_ELEMENT`.
pub fn element_checks(
    expr: &ScalarExpr,
    array: &Datum,
) -> Option<impl Iterator<Item = ScalarExpr> + Send> {
    let ScalarExpr::Call { function, args, .. } = expr else { return None };
    let [ScalarExpr::Literal { value: Datum::Int4(EACH_ELEMENT), .. }, value, body] =
        parts(function, args)?
    else {
        return None;
    };
    Some(for_each_element(body, array, value.ty()))
}

/// Returns an expression that `once` has built, with its repeated value known.
pub fn with_value(expr: &ScalarExpr, value: Datum) -> ScalarExpr {
    let ScalarExpr::Call { function, args, .. } = expr else { return expr.clone() };
    let Some([ScalarExpr::Literal { value: Datum::Int4(name), .. }, repeated, body]) =
        parts(function, args)
    else {
        return expr.clone();
    };
    let (value, mut body) = (ScalarExpr::Literal { value, ty: repeated.ty() }, body.clone());
    if *name == EACH_ELEMENT {
        return once(*name, value, body);
    }
    replace(&mut body, *name, &value);
    body
}

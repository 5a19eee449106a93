//! Recognizes monotonic functions of a distance, such as `1 - (e <=> q)` and `(e <#> q) * -1`.
//!
//! Ordering by such an expression is ordering by the distance, and a limit on the expression is a
//! limit on the distance.

use cortex_functions::{scalar, session::EvalContext};
use cortex_shard_api::Datum;

use super::is_constant;
use crate::{
    bind::typed::{Kind, TypedExpr},
    route::{comparison, domain::Comparison},
};

/// The direction in which an expression changes as its distance grows.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Monotonicity {
    Grows,
    Falls,
}

impl Monotonicity {
    fn reversed(self) -> Monotonicity {
        match self {
            Monotonicity::Grows => Monotonicity::Falls,
            Monotonicity::Falls => Monotonicity::Grows,
        }
    }
}

/// Finds the distance in a monotonic expression: itself, `1 - distance` or `distance * -1`.
pub(super) fn distance_in<'e>(
    expr: &'e TypedExpr,
    operator: &str,
) -> Option<(&'e TypedExpr, Monotonicity)> {
    following(
        expr,
        &|expr| matches!(&expr.kind, Kind::Call { call, .. } if call.signature == operator),
    )
}

fn following<'e>(
    expr: &'e TypedExpr,
    is_distance: &dyn Fn(&TypedExpr) -> bool,
) -> Option<(&'e TypedExpr, Monotonicity)> {
    if is_distance(expr) {
        return Some((expr, Monotonicity::Grows));
    }
    let Kind::Call { call, args } = &expr.kind else { return None };
    match (call.signature.as_str(), args.as_slice()) {
        ("float8um(float8)", [arg]) => {
            let (distance, monotonicity) = following(arg, is_distance)?;
            Some((distance, monotonicity.reversed()))
        }
        ("float8mi(float8,float8)", [left, right]) if is_constant(left) => {
            let (distance, monotonicity) = following(right, is_distance)?;
            Some((distance, monotonicity.reversed()))
        }
        ("float8mi(float8,float8)" | "float8pl(float8,float8)", [left, right])
            if is_constant(right) =>
        {
            following(left, is_distance)
        }
        ("float8pl(float8,float8)", [left, right]) if is_constant(left) => {
            following(right, is_distance)
        }
        ("float8mul(float8,float8)", [left, right]) => {
            let (factor, arg) = match (number(left), number(right)) {
                (Some(factor), _) => (factor, right),
                (None, Some(factor)) => (factor, left),
                (None, None) => return None,
            };
            let (distance, monotonicity) = following(arg, is_distance)?;
            // A factor of 0 makes all values equal.
            match factor.partial_cmp(&0.0)? {
                std::cmp::Ordering::Greater => Some((distance, monotonicity)),
                std::cmp::Ordering::Less => Some((distance, monotonicity.reversed())),
                std::cmp::Ordering::Equal => None,
            }
        }
        _ => None,
    }
}

/// The value of a constant that no parameter changes.
fn number(expr: &TypedExpr) -> Option<f64> {
    match scalar::fold(&expr.to_scalar()?, &EvalContext::default())? {
        Ok(Datum::Float8(value)) => Some(value),
        _ => None,
    }
}

/// A condition that holds only up to some distance.
pub(super) struct Limit<'e> {
    /// The distance, if the expression contains it.
    pub distance: Option<&'e TypedExpr>,
}

pub(super) fn limit_of<'e>(condition: &'e TypedExpr, distance: &TypedExpr) -> Option<Limit<'e>> {
    let Kind::Call { call, args } = &condition.kind else { return None };
    let [left, right] = args.as_slice() else { return None };
    let comparison = comparison(&call.signature)?;
    let (followed, comparison, limit) = match (is_constant(left), is_constant(right)) {
        (false, true) => (left, comparison, right),
        (true, false) => (right, comparison.flipped(), left),
        _ => return None,
    };
    let (_, monotonicity) = following(followed, &|expr| expr.same(distance))?;
    // The cosine distance of a zero vector is NaN, for which `1 - distance > x` is true. Such rows are left out, as by pgvector's
    // index.
    let is_limit = match monotonicity {
        Monotonicity::Grows => matches!(comparison, Comparison::Less | Comparison::LessOrEqual),
        Monotonicity::Falls => {
            matches!(comparison, Comparison::Greater | Comparison::GreaterOrEqual)
        }
    };
    is_limit.then(|| Limit { distance: followed.same(distance).then_some(limit) })
}

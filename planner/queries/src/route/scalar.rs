//! Derives column constraints from a scalar predicate, as `predicate` does, for the fast path and
//! DML.
//!
//! Constant parts are evaluated here, with the statement's parameters.

use cortex_functions::{
    lower::comparison_operator, registry::type_by_name, scalar::evaluate, session::EvalContext,
};
use cortex_shard_api::{Datum, ScalarExpr, SqlType, TableDescriptor};

use super::{
    domain::{Comparison, Constraint, Domain},
    indexed,
    predicate::{self, integer_domain},
};

/// The context of routing, apart from the predicate.
struct Scope<'a> {
    table: &'a TableDescriptor,
    parameters: &'a [Datum],
    context: &'a EvalContext,
}

/// Returns the constraint on the rows that satisfy the predicate.
pub fn constraint(
    table: &TableDescriptor,
    predicate: &ScalarExpr,
    parameters: &[Datum],
    context: &EvalContext,
) -> Constraint {
    let scope = Scope { table, parameters, context };
    known(&scope, predicate).unwrap_or_else(Constraint::everything)
}

/// Returns the constraint, or `None` if the predicate narrows nothing. The binder limits the depth.
fn known(scope: &Scope<'_>, predicate: &ScalarExpr) -> Option<Constraint> {
    let deeper = |expr: &ScalarExpr| known(scope, expr).unwrap_or_else(Constraint::everything);
    match predicate {
        ScalarExpr::And(parts) => Some(Constraint::all(parts.iter().map(deeper).collect())),
        ScalarExpr::Or(parts) => Some(Constraint::any(parts.iter().map(deeper).collect())),
        ScalarExpr::IsNull(arg) => Some(Constraint::column(column(scope, arg)?.0, Domain::null())),
        ScalarExpr::Not(arg) => match arg.as_ref() {
            ScalarExpr::IsNull(arg) => {
                Some(Constraint::column(column(scope, arg)?.0, Domain::not_null()))
            }
            _ => boolean(scope, arg, false),
        },
        ScalarExpr::Column { .. } => boolean(scope, predicate, true),
        ScalarExpr::Call { function, args, .. } => {
            let [left, right] = args.as_slice() else { return None };
            if function.starts_with("arraycontains(") {
                return one_of(scope, left, right);
            }
            if let Some(beginning) = beginning(function) {
                let (position, ty) = column(scope, left).filter(|(_, ty)| is_string(*ty))?;
                return match constant(scope, right)? {
                    Datum::Text(text) => Some(Constraint::column(position, beginning(&text, ty))),
                    Datum::Null => Some(Constraint::nothing()),
                    _ => None,
                };
            }
            let comparison = comparison(function)?;
            compare(scope, left, comparison, right)
                .or_else(|| compare(scope, right, comparison.flipped(), left))
        }
        ScalarExpr::Literal { .. } | ScalarExpr::Parameter { .. } => {
            match constant(scope, predicate)? {
                Datum::Bool(true) => None,
                _ => Some(Constraint::nothing()),
            }
        }
        ScalarExpr::Cast { .. }
        | ScalarExpr::Case { .. }
        | ScalarExpr::Coalesce { .. }
        | ScalarExpr::IsDistinct { .. }
        | ScalarExpr::Array { .. } => None,
    }
}

/// A column, or an expression that an index is ordered by.
fn column(scope: &Scope<'_>, expr: &ScalarExpr) -> Option<(usize, SqlType)> {
    if let Some(position) = indexed::position_of(scope.table, expr) {
        return Some((position, expr.ty().ty));
    }
    match expr {
        ScalarExpr::Column { position, .. } => {
            Some((*position, scope.table.columns.get(*position)?.ty.ty))
        }
        // Widening an integer, going between text and varchar, and from cidr to inet keep the value.
        ScalarExpr::Cast { arg, to, .. } if to.typmod < 0 => {
            let (position, ty) = column(scope, arg)?;
            let kept = (ty.is_integer() && to.ty.is_integer())
                || (is_text(ty) && is_text(to.ty))
                || (ty, to.ty) == (SqlType::Cidr, SqlType::Inet);
            kept.then_some((position, ty))
        }
        _ => None,
    }
}

fn is_text(ty: SqlType) -> bool {
    matches!(ty, SqlType::Text | SqlType::Varchar)
}

/// True for string types whose key is the string itself.
pub fn is_string(ty: SqlType) -> bool {
    is_text(ty) || ty == SqlType::Name
}

/// Looks up a prefix test (LIKE or `^@`) by name or signature. The returned function computes the
/// domain of the first argument from the second.
pub fn beginning(function: &str) -> Option<fn(&str, SqlType) -> Domain> {
    match function.split('(').next()? {
        "textlike" | "namelike" => Some(Domain::like),
        "starts_with" => Some(Domain::prefix),
        _ => None,
    }
}

fn boolean(scope: &Scope<'_>, expr: &ScalarExpr, value: bool) -> Option<Constraint> {
    let (position, _) = column(scope, expr).filter(|(_, ty)| *ty == SqlType::Bool)?;
    let domain = Domain::compare(Comparison::Equal, &Datum::Bool(value), SqlType::Bool);
    Some(Constraint::column(position, domain))
}

/// A comparison by its signature, `int4eq(int4,int4)`. Both sides must be of one type, or both integers, or both text, so that the
/// order is that of keys.
pub fn comparison(signature: &str) -> Option<Comparison> {
    let (_, args) = signature.strip_suffix(')')?.split_once('(')?;
    let (left, right) = args.split_once(',')?;
    let (left, right) = (type_by_name(left)?, type_by_name(right)?);
    let comparable = left == right
        || (left.is_integer() && right.is_integer())
        || (is_text(left) && is_text(right));
    comparable.then(|| predicate::comparison(comparison_operator(signature)?))?
}

/// `array @> ARRAY[column]`: the column has one of the array's values.
fn one_of(scope: &Scope<'_>, array: &ScalarExpr, only: &ScalarExpr) -> Option<Constraint> {
    let ScalarExpr::Array { elements, .. } = only else { return None };
    let [element] = elements.as_slice() else { return None };
    // The elements of an array, each of which has to be among the values.
    if element.ty().ty.element().is_some() {
        return None;
    }
    let Datum::Array(values) = constant(scope, array)? else {
        return Some(Constraint::nothing());
    };
    let equals = |value: &Datum| {
        let value = ScalarExpr::literal(value.clone(), values.element);
        compare(scope, element, Comparison::Equal, &value)
    };
    Some(Constraint::any(values.elements.iter().map(equals).collect::<Option<_>>()?))
}

fn compare(
    scope: &Scope<'_>,
    left: &ScalarExpr,
    comparison: Comparison,
    right: &ScalarExpr,
) -> Option<Constraint> {
    let (position, ty) = column(scope, left)?;
    let value = constant(scope, right)?;
    if matches!(value, Datum::Null) {
        return Some(Constraint::nothing());
    }
    let domain = match value {
        Datum::Int2(value) if ty.is_integer() => integer_domain(ty, comparison, value.into()),
        Datum::Int4(value) if ty.is_integer() => integer_domain(ty, comparison, value.into()),
        Datum::Int8(value) if ty.is_integer() => integer_domain(ty, comparison, value),
        value => {
            let right_ty = right.ty().ty;
            let same = right_ty == ty
                || (is_text(ty) && is_text(right_ty))
                || (ty.is_network() && right_ty.is_network());
            if !same || !has_key_order(ty) {
                return None;
            }
            Domain::compare(comparison, &value, ty)
        }
    };
    Some(Constraint::column(position, domain))
}

/// Types whose comparison is the order of their keys.
fn has_key_order(ty: SqlType) -> bool {
    !matches!(
        ty,
        SqlType::Json | SqlType::Unknown | SqlType::Void | SqlType::Record | SqlType::Array(_)
    )
}

/// The value of an expression without columns; `None` if it has some, or fails.
fn constant(scope: &Scope<'_>, expr: &ScalarExpr) -> Option<Datum> {
    if !is_constant(expr) {
        return None;
    }
    evaluate(expr, &[], scope.parameters, scope.context).ok()
}

/// Literals, parameters and casts of them. Calls are left alone: a volatile one must not run here too.
fn is_constant(expr: &ScalarExpr) -> bool {
    match expr {
        ScalarExpr::Literal { .. } | ScalarExpr::Parameter { .. } => true,
        ScalarExpr::Cast { arg, .. } => is_constant(arg),
        _ => false,
    }
}

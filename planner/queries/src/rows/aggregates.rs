//! The aggregates of the row executor, expressed by the scalar operators of their types.

use cortex_functions::registry::resolve_operator;
use cortex_shard_api::{ScalarExpr, SqlType, TypeMod};

use super::{Function, is_keyed};
use crate::bind::typed::AggregateCall;

/// Returns `None` for an aggregate that only DataFusion computes.
pub(super) fn function(call: &AggregateCall) -> Option<Function> {
    let (name, _) = call.call.signature.split_once('(')?;
    let returns = call.call.returns;
    if !call.order_by.is_empty() || !call.direct.is_empty() {
        return None;
    }
    let argument = match call.args.as_slice() {
        [] => return (name == "count").then_some(Function::Count),
        [argument] if is_keyed(argument.ty.ty) || name == "count" && !call.distinct => argument,
        _ => return None,
    };
    let is_ordered = argument.ty.ty == returns && matches!(argument.order(), Ok(None));
    // DataFusion adds floats in another order, so the last digits could depend on the executor.
    let is_exact = matches!(returns, SqlType::Int8 | SqlType::Numeric);
    match name {
        "count" => Some(Function::Count),
        "min" | "bool_and" | "every" if is_ordered => Some(Function::Least),
        "max" | "bool_or" if is_ordered => Some(Function::Greatest),
        "sum" if is_exact => {
            Some(Function::Sum { add: operation("+", returns, returns)?, divide: None })
        }
        "avg" if is_exact => Some(Function::Sum {
            add: operation("+", returns, returns)?,
            divide: Some(operation("/", returns, SqlType::Int8)?),
        }),
        _ => None,
    }
}

/// Converts the argument of a sum to the type of the result.
pub(super) fn argument(call: &AggregateCall, function: &Function, value: ScalarExpr) -> ScalarExpr {
    match function {
        Function::Sum { .. } => converted(value, call.call.returns),
        Function::Count | Function::Least | Function::Greatest => value,
    }
}

/// Returns an operator of the type `left` over the two columns of a row.
fn operation(operator: &str, left: SqlType, right: SqlType) -> Option<ScalarExpr> {
    let call = resolve_operator(operator, Some(left), left).ok()?;
    let column = |position, ty| ScalarExpr::Column { position, ty: TypeMod::plain(ty) };
    let args = vec![column(0, left), converted(column(1, right), left)];
    Some(ScalarExpr::Call { function: call.signature, args, ty: TypeMod::plain(left) })
}

fn converted(value: ScalarExpr, to: SqlType) -> ScalarExpr {
    if value.ty().ty == to {
        return value;
    }
    ScalarExpr::Cast { arg: Box::new(value), to: TypeMod::plain(to), explicit: false }
}

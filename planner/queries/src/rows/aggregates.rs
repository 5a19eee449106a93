//! The aggregates of the row executor, expressed by the scalar operators of their types.

use std::sync::Arc;

use cortex_functions::{
    compiled::Accumulator,
    registry::{resolve_function, resolve_operator},
};
use cortex_row_executor::plan::{General, OrderedBy, Spec};
use cortex_shard_api::{Datum, ScalarExpr, SqlType, TypeMod, version::is_spoken_by_all};

use super::{Function, is_keyed};
use crate::bind::typed::{AggregateCall, Kind, TypedExpr};

/// Returns `None` unless scalar operators can compute the aggregate.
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
    let is_number = matches!(returns, SqlType::Int8 | SqlType::Numeric | SqlType::Float8);
    match name {
        "count" => Some(Function::Count),
        "min" | "bool_and" | "every" if is_ordered => Some(Function::Least),
        "max" | "bool_or" if is_ordered => Some(Function::Greatest),
        "sum" if is_number || returns == SqlType::Interval => {
            Some(Function::Sum { add: operation("+", returns, returns)?, divide: None })
        }
        "avg" if is_number || returns == SqlType::Interval => Some(Function::Sum {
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
        Function::Count | Function::Least | Function::Greatest | Function::General(_) => value,
    }
}

/// Returns the state and the arguments of any other aggregate.
pub(super) fn general(call: &AggregateCall) -> Option<(Spec, Vec<TypedExpr>)> {
    let args = (0..call.args.len()).map(|position| general_argument(call, position));
    let args: Vec<TypedExpr> = args.collect::<Option<_>>()?;
    let order = call.order_by.iter();
    let order = order.map(|it| OrderedBy { ascending: it.ascending, nulls_first: it.nulls_first });
    let spec = Spec {
        name: call.call.signature.split_once('(')?.0.to_owned(),
        args: args.iter().map(|it| it.ty.ty).collect(),
        returns: call.call.returns,
        distinct: call.distinct,
        order: order.collect(),
        ordered_set: call.call.ordered_set,
    };
    let fits = matches!(args.len(), 1 | 2) && is_spoken_by_all(General::SINCE);
    (fits && spec.state().is_some()).then_some((spec, args))
}

/// Returns the aggregate for a compiled function, with its arguments.
pub(crate) fn accumulator(call: &AggregateCall) -> Option<(Accumulator, Vec<TypedExpr>)> {
    let (returns, one) = (call.call.returns, || TypedExpr::literal(Datum::Int8(1), SqlType::Int8));
    let column = |position| ScalarExpr::Column { position, ty: returns.into() };
    let keep_if = |operator: &str| {
        let branches = vec![(operation(operator, returns, returns)?, column(0))];
        Some(ScalarExpr::Case {
            branches,
            otherwise: Some(Box::new(column(1))),
            ty: returns.into(),
        })
    };
    let value = call.args.first().cloned().unwrap_or_else(one);
    let (initial, step, value) = match function(call) {
        Some(Function::Count) => {
            let function = resolve_operator("+", Some(returns), returns).ok()?.signature;
            let step = ScalarExpr::Call {
                function,
                args: vec![column(0), one().to_scalar()?],
                ty: returns.into(),
            };
            (Datum::Int8(0), step, value)
        }
        Some(Function::Least) => (Datum::Null, keep_if("<=")?, value),
        Some(Function::Greatest) => (Datum::Null, keep_if(">=")?, value),
        Some(Function::Sum { add, divide: None }) => (Datum::Null, add, value.converted(returns)),
        _ => return general(call).map(|(spec, args)| (Accumulator::State(spec), args)),
    };
    Some((Accumulator::Fold { initial, step, is_distinct: call.distinct }, vec![value]))
}

/// Converts the argument at a position, as `accumulate::prepare` does for DataFusion.
fn general_argument(call: &AggregateCall, position: usize) -> Option<TypedExpr> {
    let (value, returns) = (call.args[position].clone(), call.call.returns);
    // Only DataFusion's values carry the fields of a record.
    if matches!(value.ty.ty.element().unwrap_or(value.ty.ty), SqlType::Record | SqlType::Unknown) {
        return None;
    }
    let ty = *call.call.arg_types.get(position)?;
    let converted = if !call.call.signature.starts_with("json") {
        value
    } else if position + 1 < call.args.len() {
        // A cast of inet to text would add the prefix length.
        let to = if ty == SqlType::Inet { SqlType::Name } else { SqlType::Text };
        TypedExpr::new(Kind::Cast { arg: Box::new(value), explicit: true }, to)
    } else {
        let name = if returns == SqlType::Json { "to_json" } else { "to_jsonb" };
        let call = Arc::new(resolve_function(name, &[ty]).ok()?);
        TypedExpr::new(Kind::Call { call, args: vec![value] }, returns)
    };
    (!call.distinct || is_keyed(converted.ty.ty)).then_some(converted)
}

/// Returns an operator of the type `left` over the two columns of a row.
fn operation(operator: &str, left: SqlType, right: SqlType) -> Option<ScalarExpr> {
    let operand = if left == SqlType::Interval && right != left { SqlType::Float8 } else { left };
    let call = resolve_operator(operator, Some(left), operand).ok()?;
    let column = |position, ty| ScalarExpr::Column { position, ty: TypeMod::plain(ty) };
    let args = vec![column(0, left), converted(column(1, right), operand)];
    Some(ScalarExpr::Call { function: call.signature, args, ty: TypeMod::plain(left) })
}

fn converted(value: ScalarExpr, to: SqlType) -> ScalarExpr {
    if value.ty().ty == to {
        return value;
    }
    ScalarExpr::Cast { arg: Box::new(value), to: TypeMod::plain(to), explicit: false }
}

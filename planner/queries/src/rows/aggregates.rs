//! The aggregates of the row executor, expressed by the scalar operators of their types.

use cortex_functions::registry::{resolve_function, resolve_operator};
use cortex_row_executor::plan::{List, ListKind};
use cortex_shard_api::{ScalarExpr, SqlType, TypeMod, version::is_spoken_by_all};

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
    let is_number = matches!(returns, SqlType::Int8 | SqlType::Numeric | SqlType::Float8);
    match name {
        "count" => Some(Function::Count),
        "min" | "bool_and" | "every" if is_ordered => Some(Function::Least),
        "max" | "bool_or" if is_ordered => Some(Function::Greatest),
        "sum" if is_number || returns == SqlType::Interval => {
            Some(Function::Sum { add: operation("+", returns, returns)?, divide: None })
        }
        "avg" if is_number => Some(Function::Sum {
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
        Function::Count | Function::Least | Function::Greatest | Function::List(_) => value,
    }
}

/// Returns the kind of an aggregate that lists its rows.
pub(super) fn list_kind(call: &AggregateCall) -> Option<ListKind> {
    let (name, _) = call.call.signature.split_once('(')?;
    // Only DataFusion's values carry the fields of a record.
    let is_plain =
        |ty: SqlType| !matches!(ty.element().unwrap_or(ty), SqlType::Record | SqlType::Unknown);
    let fits = call.args.iter().all(|it| is_plain(it.ty.ty)) && is_spoken_by_all(List::SINCE);
    ListKind::of(name).filter(|_| fits)
}

/// Converts the argument of a list at a position, as `accumulate::prepare` does for DataFusion.
pub(super) fn list_argument(
    call: &AggregateCall,
    position: usize,
    value: ScalarExpr,
) -> Option<ScalarExpr> {
    let ty = *call.call.arg_types.get(position)?;
    let converted = match call.call.returns {
        SqlType::Json | SqlType::Jsonb if position + 1 < call.args.len() => {
            // A cast of inet to text would add the prefix length.
            let to = if ty == SqlType::Inet { SqlType::Name } else { SqlType::Text };
            ScalarExpr::Cast { arg: Box::new(value), to: TypeMod::plain(to), explicit: true }
        }
        returns @ (SqlType::Json | SqlType::Jsonb) => {
            let name = if returns == SqlType::Json { "to_json" } else { "to_jsonb" };
            let function = resolve_function(name, &[ty]).ok()?.signature;
            ScalarExpr::Call { function, args: vec![value], ty: TypeMod::plain(returns) }
        }
        _ => value,
    };
    (!call.distinct || is_keyed(converted.ty().ty)).then_some(converted)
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

//! Integer arithmetic and comparisons without intermediate `Datum` values.
//!
//! This is only a shortcut. It declines NULLs and errors, which the kernels then handle.

use cortex_shard_api::{Datum, ScalarExpr, SqlType};

type Operator = fn(i64, i64) -> Option<i64>;

#[derive(Debug)]
pub(super) struct Integers {
    node: Node,
    ty: SqlType,
}

#[derive(Debug)]
enum Node {
    Constant(i64),
    Parameter(usize),
    /// An operator, its operands and the greatest value of its result type.
    Binary(Operator, Box<[Node; 2]>, i64),
}

impl Integers {
    pub fn new(expr: &ScalarExpr) -> Option<Integers> {
        Some(Integers { node: Node::new(expr)?, ty: expr.ty().ty })
    }

    #[inline]
    pub fn evaluate(&self, parameters: &[Datum]) -> Option<Datum> {
        let value = self.node.evaluate(parameters)?;
        match self.ty {
            SqlType::Bool => Some(Datum::Bool(value != 0)),
            SqlType::Int4 => value.try_into().ok().map(Datum::Int4),
            _ => Some(Datum::Int8(value)),
        }
    }
}

impl Node {
    fn new(expr: &ScalarExpr) -> Option<Node> {
        let max = match expr.ty().ty {
            SqlType::Bool | SqlType::Int4 => i32::MAX.into(),
            SqlType::Int8 => i64::MAX,
            _ => return None,
        };
        match expr {
            ScalarExpr::Literal { value, .. } => number(value).map(Node::Constant),
            ScalarExpr::Parameter { index, .. } => Some(Node::Parameter(*index)),
            ScalarExpr::Cast { arg, .. } if max == i64::MAX => Node::new(arg),
            ScalarExpr::Call { function, args, .. } if args.len() == 2 => {
                // Such as `int48pl(int4,int8)`.
                let name = function.strip_prefix("int")?.trim_start_matches(['4', '8']);
                let apply: Operator = match name.split_once('(')?.0 {
                    "pl" => i64::checked_add,
                    "mi" => i64::checked_sub,
                    "mul" => i64::checked_mul,
                    "div" => i64::checked_div,
                    "mod" => i64::checked_rem,
                    "eq" => |a, b| Some((a == b).into()),
                    "ne" => |a, b| Some((a != b).into()),
                    "lt" => |a, b| Some((a < b).into()),
                    "le" => |a, b| Some((a <= b).into()),
                    "gt" => |a, b| Some((a > b).into()),
                    "ge" => |a, b| Some((a >= b).into()),
                    _ => return None,
                };
                Some(Node::Binary(
                    apply,
                    Box::new([Node::new(&args[0])?, Node::new(&args[1])?]),
                    max,
                ))
            }
            _ => None,
        }
    }

    #[inline(always)]
    fn evaluate(&self, parameters: &[Datum]) -> Option<i64> {
        match self {
            Node::Constant(value) => Some(*value),
            Node::Parameter(index) => number(&parameters[*index]),
            Node::Binary(apply, operands, max) => binary(*apply, operands, *max, parameters),
        }
    }
}

/// The only recursive function, so that a constant or a parameter costs no call.
fn binary(
    apply: Operator,
    [left, right]: &[Node; 2],
    max: i64,
    parameters: &[Datum],
) -> Option<i64> {
    apply(left.evaluate(parameters)?, right.evaluate(parameters)?)
        .filter(|it| (-max - 1..=max).contains(it))
}

#[inline]
fn number(value: &Datum) -> Option<i64> {
    match value {
        Datum::Int4(value) => Some((*value).into()),
        Datum::Int8(value) => Some(*value),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{registry::resolve_operator, scalar::evaluate, session::EvalContext};

    #[test]
    fn shortcut_agrees_with_the_kernels() {
        let small = [i32::MIN, -7, -1, 0, 3, i32::MAX].map(|it| (Datum::Int4(it), SqlType::Int4));
        let large = [i64::MIN + 1, -1, 0, 3, i64::MAX].map(|it| (Datum::Int8(it), SqlType::Int8));
        let values = Vec::from_iter(
            small.into_iter().chain(large).map(|it| ScalarExpr::literal(it.0, it.1)),
        );
        for operator in ["+", "-", "*", "/", "%", "=", "<>", "<", "<=", ">", ">="] {
            for (left, right) in values.iter().flat_map(|a| values.iter().map(move |b| (a, b))) {
                let call = resolve_operator(operator, Some(left.ty().ty), right.ty().ty)
                    .expect("valid input");
                let expr = ScalarExpr::Call {
                    function: call.signature,
                    args: vec![left.clone(), right.clone()],
                    ty: call.returns.into(),
                };
                let expected = evaluate(&expr, &[], &[], &EvalContext::default()).ok();
                let found = Integers::new(&expr).expect("valid input").evaluate(&[]);
                assert_eq!(format!("{found:?}"), format!("{expected:?}"), "{expr:?}");
            }
        }
    }
}

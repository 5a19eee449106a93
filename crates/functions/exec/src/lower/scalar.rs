//! Lowers scalar expressions to DataFusion for columnar input, with the same semantics as
//! `scalar::evaluate`.

use std::sync::Arc;

use cortex_kernels::{
    kernels::call::Implementation,
    registry::{BoundCall, bound_call},
    scalar::{internal, unknown_signature},
};
use cortex_shard_api::{Datum, ScalarExpr, TypeMod, ValueError};
use datafusion::logical_expr::{Case, Expr, Operator};

use super::{any_of, balanced, bound, cast, is_distinct, list, literal};

const STACK_RED_ZONE: usize = 256 * 1024;
const STACK_SEGMENT: usize = 4 * 1024 * 1024;

/// Lowers an expression, using `column` to map row positions to columns. The caller must first
/// replace parameters with their values (`scalar::settle`), so that they count as constants.
///
/// Fails on a parameter, and on expressions that `evaluate` rejects for every row.
pub fn scalar(expr: &ScalarExpr, column: &dyn Fn(usize) -> Expr) -> Result<Expr, ValueError> {
    stacker::maybe_grow(STACK_RED_ZONE, STACK_SEGMENT, || form(expr, column))
}

fn form(expr: &ScalarExpr, column: &dyn Fn(usize) -> Expr) -> Result<Expr, ValueError> {
    let one = |expr: &ScalarExpr| scalar(expr, column);
    let all = |exprs: &[ScalarExpr]| exprs.iter().map(one).collect::<Result<Vec<_>, _>>();
    Ok(match expr {
        ScalarExpr::Literal { value, ty } => literal(value, ty.ty)?,
        ScalarExpr::Column { position, .. } => column(*position),
        ScalarExpr::Parameter { index, .. } => {
            return Err(internal(format!("there is no parameter ${}", index + 1)));
        }
        ScalarExpr::Call { function, args, .. } => call(function, args, all(args)?)?,
        ScalarExpr::Cast { arg, to, explicit } => cast(one(arg)?, arg.ty(), *to, *explicit),
        ScalarExpr::And(terms) => balanced(Operator::And, all(terms)?),
        ScalarExpr::Or(terms) => any_of(all(terms)?),
        ScalarExpr::Not(arg) => Expr::Not(Box::new(one(arg)?)),
        ScalarExpr::IsNull(arg) => one(arg)?.is_null(),
        ScalarExpr::Case { branches, otherwise, .. } => {
            let branch = |(condition, value): &(ScalarExpr, ScalarExpr)| {
                Ok((Box::new(one(condition)?), Box::new(one(value)?)))
            };
            Expr::Case(Case {
                expr: None,
                when_then_expr: branches.iter().map(branch).collect::<Result<_, ValueError>>()?,
                else_expr: match otherwise {
                    Some(otherwise) => Some(Box::new(one(otherwise)?)),
                    None => None,
                },
            })
        }
        ScalarExpr::Coalesce { args, ty } => coalesce(all(args)?, *ty)?,
        ScalarExpr::IsDistinct { left, right, negated, equality } => {
            let (left, right) = (one(left)?, one(right)?);
            let equal = bound(known(equality)?, vec![left.clone(), right.clone()]);
            is_distinct(left, right, equal, *negated)
        }
        ScalarExpr::Array { elements, .. } => {
            let nests = elements.first().is_some_and(|it| it.ty().ty.element().is_some());
            list(all(elements)?, nests)
        }
    })
}

fn call(function: &str, args: &[ScalarExpr], exprs: Vec<Expr>) -> Result<Expr, ValueError> {
    let call = known(function)?;
    if call.returns_set {
        return Err(internal(format!("{} returns a set, not a single value", call.name)));
    }
    // A constant array is a list of conditions, which may be native.
    if let Implementation::ArrayComparison { all } = call.implementation
        && let (Some(inner), [left, _]) = (&call.inner, &exprs[..])
        && let Some(ScalarExpr::Literal { value: Datum::Array(array), .. }) = args.get(1)
    {
        let term = |element: &Datum| {
            let element = literal(element, array.element)?;
            Ok(bound(inner.clone(), vec![left.clone(), element]))
        };
        let terms = array.elements.iter().map(term).collect::<Result<Vec<_>, ValueError>>()?;
        return Ok(if all { balanced(Operator::And, terms) } else { any_of(terms) });
    }
    Ok(bound(call, exprs))
}

/// The first that is not NULL. DataFusion's own function exists in its optimizer alone.
fn coalesce(mut args: Vec<Expr>, ty: TypeMod) -> Result<Expr, ValueError> {
    let last = match args.pop() {
        Some(last) => last,
        None => literal(&Datum::Null, ty.ty)?,
    };
    if args.is_empty() {
        return Ok(last);
    }
    let branch = |arg: Expr| (Box::new(arg.clone().is_not_null()), Box::new(arg));
    let when_then_expr = args.into_iter().map(branch).collect();
    Ok(Expr::Case(Case { expr: None, when_then_expr, else_expr: Some(Box::new(last)) }))
}

fn known(signature: &str) -> Result<Arc<BoundCall>, ValueError> {
    bound_call(signature).ok_or_else(|| unknown_signature(signature))
}

//! Recognizes conditions in scalar expressions, the form of the row executor and the fast paths.

use cortex_functions::{
    lower::comparison_operator,
    registry::{compared_with_any, type_by_name},
    scalar::evaluate,
    session::EvalContext,
};
use cortex_shard_api::{Datum, ScalarExpr, SqlType, TableDescriptor};

use super::{
    condition::{self, Form, Target, Term, Test, is_comparable, is_text},
    domain::{Comparison, Constraint},
    indexed, predicate,
};

/// Returns the term that an expression is, if a key could answer it.
pub fn term(expr: &ScalarExpr) -> Option<Term<'_, ScalarExpr>> {
    Some(match expr {
        ScalarExpr::And(parts) => Term::And(parts.iter().collect()),
        ScalarExpr::Or(parts) => Term::Or(parts.iter().collect()),
        ScalarExpr::Literal { .. } | ScalarExpr::Parameter { .. } => Term::Constant,
        ScalarExpr::Column { .. } => Term::Is(expr, true),
        ScalarExpr::IsNull(arg) => Term::Test(&**arg, Test::Null),
        ScalarExpr::Not(arg) => match &**arg {
            ScalarExpr::IsNull(arg) => Term::Test(&**arg, Test::NotNull),
            arg => Term::Is(arg, false),
        },
        ScalarExpr::Call { function, args, .. } => {
            let [left, right] = args.as_slice() else { return None };
            let test = match compared_with_any(function) {
                Some(it) => (comparison(it)? == Comparison::Equal).then_some(Test::Element(right)),
                None => Test::of_prefix(function, right)
                    .or_else(|| Some(Test::Compare(comparison(function)?, right))),
            };
            Term::Test(left, test?)
        }
        ScalarExpr::Cast { .. }
        | ScalarExpr::Case { .. }
        | ScalarExpr::Coalesce { .. }
        | ScalarExpr::IsDistinct { .. }
        | ScalarExpr::Array { .. } => return None,
    })
}

/// Recognizes `array @> ARRAY[column]`, which is `= ANY` in the filter of a vector search.
fn contained(expr: &ScalarExpr) -> Option<Term<'_, ScalarExpr>> {
    let ScalarExpr::Call { function, args, .. } = expr else { return None };
    let [array, ScalarExpr::Array { elements, .. }] = args.as_slice() else { return None };
    let [element] = elements.as_slice() else { return None };
    // For an array column, the operator tests each of its elements.
    (function.starts_with("arraycontains(") && element.ty().ty.element().is_none())
        .then_some(Term::Test(element, Test::Element(array)))
}

/// Returns the comparison with a signature such as `int4eq(int4,int4)`, if it has key order.
pub fn comparison(signature: &str) -> Option<Comparison> {
    let (_, args) = signature.strip_suffix(')')?.split_once('(')?;
    let (left, right) = args.split_once(',')?;
    is_comparable(type_by_name(left)?, type_by_name(right)?)
        .then(|| predicate::comparison(comparison_operator(signature)?))?
}

/// Returns the constraint on the rows that satisfy the predicate. `None` matches every row.
pub fn constraint(
    table: &TableDescriptor,
    predicate: Option<&ScalarExpr>,
    parameters: &[Datum],
    context: &EvalContext,
) -> Constraint {
    let scope = Scope { table, parameters, context };
    predicate.map_or_else(Constraint::everything, |it| condition::constraint(&scope, it))
}

/// The table and the values that an expression refers to.
struct Scope<'a> {
    table: &'a TableDescriptor,
    parameters: &'a [Datum],
    context: &'a EvalContext,
}

impl Form for Scope<'_> {
    type Expr = ScalarExpr;

    fn term(expr: &ScalarExpr) -> Option<Term<'_, ScalarExpr>> {
        contained(expr).or_else(|| term(expr))
    }

    fn target(&self, expr: &ScalarExpr) -> Option<Target> {
        let found = |position, ty| Some(Target { position, ty, has_sql_order: true });
        if let Some(position) = indexed::position_of(self.table, expr) {
            return found(position, expr.ty().ty);
        }
        match expr {
            ScalarExpr::Column { position, .. } => {
                found(*position, self.table.columns.get(*position)?.ty.ty)
            }
            // These casts keep the value.
            ScalarExpr::Cast { arg, to, .. } if to.typmod < 0 => self.target(arg).filter(|it| {
                it.ty.is_integer() && to.ty.is_integer()
                    || is_text(it.ty) && is_text(to.ty)
                    || (it.ty, to.ty) == (SqlType::Cidr, SqlType::Inet)
            }),
            _ => None,
        }
    }

    fn constant(&self, expr: &ScalarExpr) -> Option<Datum> {
        is_constant(expr).then(|| evaluate(expr, &[], self.parameters, self.context).ok())?
    }

    fn compared(
        &self,
        target: Target,
        comparison: Comparison,
        expr: &ScalarExpr,
    ) -> Option<(Comparison, Datum)> {
        let value = self.constant(expr)?;
        is_key_value(&value, expr.ty().ty, target.ty).then_some((comparison, value))
    }

    fn elements(&self, target: Target, array: &ScalarExpr) -> Option<Vec<Datum>> {
        match self.constant(array)? {
            Datum::Array(array) => {
                let fit =
                    array.elements.iter().all(|it| is_key_value(it, array.element, target.ty));
                fit.then_some(array.elements)
            }
            Datum::Null => Some(Vec::new()),
            _ => None,
        }
    }
}

/// True if a value of type `ty` compares with a column as their keys do.
fn is_key_value(value: &Datum, ty: SqlType, column: SqlType) -> bool {
    use SqlType::{Array, Json, Record, Unknown, Void};
    matches!(value, Datum::Null)
        || (is_comparable(ty, column) || ty.is_network() && column.is_network())
            && !matches!(column, Array(_) | Json | Record | Unknown | Void)
}

/// True for literals, parameters and casts of them. A call may be volatile and must not run twice.
fn is_constant(expr: &ScalarExpr) -> bool {
    match expr {
        ScalarExpr::Literal { .. } | ScalarExpr::Parameter { .. } => true,
        ScalarExpr::Cast { arg, .. } => is_constant(arg),
        _ => false,
    }
}

//! Detects expressions that can fail on some rows, and defines two markers that stop the optimizer
//! from evaluating them on excluded rows.
//!
//! `or_fails(condition)` is true if the condition is true or fails. It marks a copy that may be
//! evaluated on additional rows, provided that a higher operator evaluates the original.
//! `whole(condition)` prevents parts of the condition from being computed separately. Neither
//! marker is evaluated: the physical plan replaces them as described in module `condition`.

use std::sync::Arc;

use arrow::datatypes::DataType;
use cortex_kernels::{
    kernels::call::Implementation,
    registry::{bound_call, is_total},
};
use cortex_shard_api::SqlType;
use datafusion::{
    common::{ScalarValue, tree_node::TreeNodeRecursion},
    error::Result,
    logical_expr::{
        ColumnarValue, Expr, ScalarFunctionArgs, ScalarUDF, ScalarUDFImpl, Signature, Volatility,
    },
    physical_expr::{
        PhysicalExpr, ScalarFunctionExpr, expressions::Literal, utils::collect_columns,
    },
};

use super::{
    arithmetic::ArithmeticUdf, cast::CastUdf, list::MakeList, quantified::Quantified,
    record_set::RecordSet, row_by_row::RowByRow, udf::KernelUdf,
};
use crate::{
    condition::{Condition, Use},
    walk::Walk,
};

/// Returns true if the expression can fail on some row, ignoring parts inside `or_fails`.
pub fn can_fail(expr: &Expr) -> bool {
    let constant = |arg: &Expr| match arg {
        Expr::Literal(value, _) => Some(value.clone()),
        // Some value that is the same for every row, as parameters and `now()` are.
        _ => (!arg.any_column_refs() && !arg.contains_outer()).then_some(ScalarValue::Null),
    };
    let mut found = false;
    let visited = expr.apply(|expr| {
        let Expr::ScalarFunction(call) = expr else { return Ok(TreeNodeRecursion::Continue) };
        if is_mark(&call.func, Mark::OrFails) {
            return Ok(TreeNodeRecursion::Jump);
        }
        found |= function_can_fail(&call.func, || call.args.iter().map(constant).collect());
        Ok(if found { TreeNodeRecursion::Stop } else { TreeNodeRecursion::Continue })
    });
    found || visited.is_err()
}

/// Returns true if an invalid input value can make the expression fail, such as non-numeric text or
/// a zero divisor. Overflow of a result does not count.
pub fn can_refuse(expr: &Expr) -> bool {
    let refuses = |expr: &Expr| {
        let Expr::ScalarFunction(call) = expr else { return Ok(false) };
        Ok(function_refuses(&call.func) && can_fail(expr))
    };
    expr.exists(refuses).unwrap_or(true)
}

fn function_refuses(function: &ScalarUDF) -> bool {
    let is_read = |from: SqlType, to: SqlType| {
        let is_text = |ty: SqlType| {
            ty.is_string() || matches!(ty, SqlType::Unknown | SqlType::Json | SqlType::Jsonb)
        };
        is_text(from) && !is_text(to)
    };
    // Each set function of JSON needs an array or an object.
    let takes_json = |args: &[SqlType]| matches!(args, [SqlType::Json | SqlType::Jsonb, ..]);
    let inner: &dyn std::any::Any = function.inner().as_ref();
    if let Some(kernel) = inner.downcast_ref::<KernelUdf>() {
        return REFUSING.binary_search(&kernel.call.name).is_ok()
            || kernel.call.returns_set && takes_json(&kernel.call.args)
            || matches!(kernel.call.implementation, Implementation::Cast)
                && kernel
                    .call
                    .args
                    .first()
                    .is_some_and(|from| is_read(*from, kernel.call.returns));
    }
    if let Some(set) = inner.downcast_ref::<RecordSet>() {
        return takes_json(&set.args);
    }
    if let Some(cast) = inner.downcast_ref::<CastUdf>() {
        return is_read(cast.from.ty, cast.to.ty);
    }
    if let Some(arithmetic) = inner.downcast_ref::<ArithmeticUdf>() {
        return arithmetic.divides();
    }
    inner.is::<RowByRow>()
}

/// Functions that have no value for some arguments.
const REFUSING: [&str; 31] = [
    "acos",
    "acosh",
    "asin",
    "atanh",
    "convert_from",
    "decode",
    "div",
    "inet_merge",
    "inetand",
    "inetmi",
    "inetor",
    "interval_div",
    "json_array_length",
    "jsonb_array_length",
    "ln",
    "log",
    "log10",
    "macaddr",
    "make_date",
    "make_timestamp",
    "mod",
    "numeric_div",
    "numeric_mod",
    "pow",
    "power",
    "set_masklen",
    "sqrt",
    "to_date",
    "to_number",
    "to_timestamp",
    "width_bucket",
];

/// Like `can_fail`, for a physical expression.
pub fn physical_can_fail(expr: &Arc<dyn PhysicalExpr>) -> bool {
    let constant = |arg: &Arc<dyn PhysicalExpr>| match arg.downcast_ref::<Literal>() {
        Some(literal) => Some(literal.value().clone()),
        None => collect_columns(arg).is_empty().then_some(ScalarValue::Null),
    };
    let mut found = false;
    let visited = expr.apply(|expr| {
        // Copies never fail, but their markers have not been converted to copies yet.
        found |= expr.downcast_ref::<Condition>().is_some_and(|it| it.usage() != Use::Copy);
        if let Some(call) = expr.downcast_ref::<ScalarFunctionExpr>() {
            found |= is_mark(call.fun(), Mark::OrFails)
                || function_can_fail(call.fun(), || call.args().iter().map(constant).collect());
        }
        Ok(if found { TreeNodeRecursion::Stop } else { TreeNodeRecursion::Continue })
    });
    found || visited.is_err()
}

/// `args`: the values of those arguments that are the same for every row.
fn function_can_fail(
    function: &ScalarUDF,
    args: impl FnOnce() -> Vec<Option<ScalarValue>>,
) -> bool {
    let varying = |args: &[Option<ScalarValue>]| {
        let places = args.iter().enumerate().filter(|(_, arg)| arg.is_none());
        places.map(|(place, _)| place).collect::<Vec<_>>()
    };
    let inner: &dyn std::any::Any = function.inner().as_ref();
    if let Some(kernel) = inner.downcast_ref::<KernelUdf>() {
        // Check which arguments vary only when necessary, because calls may be deeply nested.
        return !is_total(&kernel.call, None)
            && match varying(&args())[..] {
                [] => false,
                [only] => !is_total(&kernel.call, Some(only)),
                _ => true,
            };
    }
    if let Some(cast) = inner.downcast_ref::<CastUdf>() {
        return !always_casts(cast) && !varying(&args()).is_empty();
    }
    if let Some(quantified) = inner.downcast_ref::<Quantified>() {
        return bound_call(&quantified.operator).is_none_or(|call| !is_total(&call, None));
    }
    if inner.is::<RowByRow>() {
        return true;
    }
    // Arrays of different dimensions cannot be combined, and set functions check their input.
    if inner.downcast_ref::<MakeList>().is_some_and(|list| list.nests) || inner.is::<RecordSet>() {
        return !varying(&args()).is_empty();
    }
    // The remaining custom functions build keys and unpack rows. DataFusion's functions only
    // assemble values.
    let Some(arithmetic) = inner.downcast_ref::<ArithmeticUdf>() else { return false };
    match &args()[..] {
        [_, Some(divisor)] if arithmetic.divides_by(divisor) => false,
        args => !varying(args).is_empty(),
    }
}

/// Returns true for a cast to text, or to a type that contains all values of the source type.
fn always_casts(cast: &CastUdf) -> bool {
    let (from, to) = (cast.from.ty, cast.to.ty);
    let to_text = matches!(to, SqlType::Text | SqlType::Varchar | SqlType::Bpchar);
    (to_text && (cast.to.typmod < 0 || cast.explicit))
        || (to == SqlType::Numeric && from.is_integer() && cast.to.typmod < 0)
        || matches!(
            (from, to),
            (SqlType::Json, SqlType::Jsonb)
                | (SqlType::Cidr, SqlType::Inet)
                | (SqlType::Inet, SqlType::Cidr)
                | (SqlType::Macaddr, SqlType::Macaddr8)
                | (SqlType::Timestamp | SqlType::Timestamptz, SqlType::Date | SqlType::Time)
        )
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Mark {
    OrFails,
    Whole,
}

/// Wraps a condition in a marker.
pub fn marked(mark: Mark, condition: Expr) -> Expr {
    let signature = Signature::any(1, Volatility::Immutable);
    ScalarUDF::from(MarkUdf { mark, signature }).call(vec![condition])
}

/// Returns the condition inside this marker.
pub fn unmarked(mark: Mark, expr: &Expr) -> Option<&Expr> {
    match expr {
        Expr::ScalarFunction(call) if is_mark(&call.func, mark) => call.args.first(),
        _ => None,
    }
}

pub(crate) fn is_mark(function: &ScalarUDF, mark: Mark) -> bool {
    let inner: &dyn std::any::Any = function.inner().as_ref();
    inner.downcast_ref::<MarkUdf>().is_some_and(|found| found.mark == mark)
}

#[derive(Debug, PartialEq, Eq, Hash)]
struct MarkUdf {
    mark: Mark,
    signature: Signature,
}

impl ScalarUDFImpl for MarkUdf {
    fn name(&self) -> &str {
        match self.mark {
            Mark::OrFails => "or_fails",
            Mark::Whole => "whole",
        }
    }

    fn signature(&self) -> &Signature {
        &self.signature
    }

    fn return_type(&self, _arg_types: &[DataType]) -> Result<DataType> {
        Ok(DataType::Boolean)
    }

    fn is_strict(&self) -> bool {
        true
    }

    /// Prevents the optimizer from computing subexpressions separately.
    fn short_circuits(&self) -> bool {
        true
    }

    /// The optimizer calls this when it folds constants.
    fn invoke_with_args(&self, mut args: ScalarFunctionArgs) -> Result<ColumnarValue> {
        Ok(args.args.swap_remove(0))
    }
}

/// Returns true if evaluating the expression on a row reveals nothing but its result: no value can
/// make it fail, and it has no side effect.
pub fn is_leakproof(expr: &Expr) -> bool {
    let is_of_row = |expr: &Expr| {
        Ok(matches!(
            expr,
            Expr::Column(_) | Expr::OuterReferenceColumn(..) | Expr::ScalarSubquery(_)
        ))
    };
    let leaks = |expr: &Expr| {
        let Expr::ScalarFunction(call) = expr else { return Ok(false) };
        // An invalid constant argument would reveal that a row has reached the call.
        let is_total = || !function_can_fail(&call.func, || vec![None; call.args.len()]);
        Ok(expr.exists(is_of_row)? && !(super::runs_in_shard(&call.func) && is_total()))
    };
    !super::is_volatile(expr) && !expr.exists(leaks).unwrap_or(true)
}

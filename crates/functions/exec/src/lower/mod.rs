//! Lowers resolved calls, casts and aggregates to DataFusion expressions.
//!
//! Comparisons, LIKE and widening casts become native DataFusion expressions. `arithmetic`,
//! `numeric` and `keys` have custom vectorized functions. Everything else calls its kernel row by
//! row (`udf`). The kernels define the semantics, and tests compare both forms.

use std::sync::Arc;

use cortex_kernels::{
    kernels::{
        call::{Comparison, Implementation},
        cursor::CURSOR_KEY,
    },
    registry,
    registry::{BoundCall, ResolvedCall, bound_call},
};
use cortex_shard_api::{
    Datum, SqlType, TypeMod, ValueError, ValueErrorKind,
    value::arrow::{array_from_datums, arrow_type},
};
use datafusion::{
    common::ScalarValue,
    logical_expr::{BinaryExpr, Expr, Like, Operator, ScalarUDF, Volatility, cast as native_cast},
};

use crate::{series::Bounds, walk::Walk};

mod accumulate;
mod aggregate;
mod arithmetic;
mod cast;
mod checked_sum;
mod counted;
mod distance;
mod failing;
mod finish;
mod forms;
mod instants;
mod kept;
mod keys;
mod list;
mod numeric;
mod ordinality;
mod outer_value;
mod quantified;
mod real_sum;
mod record;
mod record_set;
mod row_by_row;
mod row_count;
mod scalar;
mod shifted;
mod single_value;
mod udf;
mod window;

pub use aggregate::{LoweredAggregate, aggregate};
pub use cast::cast;
pub use failing::{Mark, can_fail, can_refuse, is_leakproof, marked, physical_can_fail, unmarked};
pub use forms::{any_of, balanced, is_distinct};
pub use kept::kept;
pub use keys::{comparison_key, comparison_key_argument};
pub use list::{array_of_list, list};
pub use ordinality::ordinality;
pub use outer_value::{OuterRow, is_outer_value, of_outer_row, outer_value};
pub use quantified::quantified;
pub use record::{record, record_key};
pub use record_set::record_set;
pub use row_by_row::row_by_row;
pub use row_count::{row_count, row_count_of};
pub use scalar::scalar;
pub use single_value::single_value;
pub use udf::value_error;
pub(crate) use udf::{Columns, KernelUdf, list_array};
pub use window::{WindowSpec, window};

pub(crate) use crate::failure::external;

/// The function types that `codec` encodes by name.
pub(crate) mod parts {
    pub(crate) use super::{
        accumulate::{OrderedBy, StateUdaf, function as state_function},
        arithmetic::{ArithmeticUdf, find as arithmetic},
        cast::CastUdf,
        checked_sum::CheckedSum,
        counted::{nth_value, ntile},
        failing::is_mark,
        finish::{FinishUdf, Step},
        kept::function as kept,
        keys::KeyUdf,
        list::{ArrayOfList, MakeList},
        ordinality::Ordinality,
        quantified::Quantified,
        real_sum::RealSum,
        record::Record,
        record_set::RecordSet,
        shifted::{lag, lead},
        single_value::SingleValue,
        udf::KernelUdf,
    };
}

/// Returns true if a function has the same result on a shard as in the gateway. It must not use the
/// session or the catalog. It must not be volatile either, because its number of calls would depend
/// on where it runs. Settings and the clock are sent with the call.
pub fn runs_in_shard(function: &ScalarUDF) -> bool {
    let inner: &dyn std::any::Any = function.inner().as_ref();
    if let Some(kernel) = inner.downcast_ref::<udf::KernelUdf>() {
        return kernel.runs_in_shard();
    }
    if inner.is::<Bounds>() {
        return false;
    }
    match inner.downcast_ref::<cast::CastUdf>() {
        Some(cast) => cast.runs_in_shard(),
        None => function.signature().volatility != Volatility::Volatile,
    }
}

/// Returns true if each evaluation may return a different value or have side effects: `random()`,
/// `nextval('s')`. DataFusion's `Expr::is_volatile` also includes stable functions such as `now()`.
pub fn is_volatile(expr: &Expr) -> bool {
    let volatile = |expr: &Expr| {
        Ok(matches!(expr, Expr::ScalarFunction(call) if is_volatile_function(&call.func)))
    };
    expr.exists(volatile).unwrap_or(true)
}

/// True if the expression calls a volatile function of the user, which may write.
pub fn may_write(expr: &Expr) -> bool {
    let writes = |expr: &Expr| {
        let Expr::ScalarFunction(call) = expr else { return Ok(false) };
        let kernel = call.func.inner().downcast_ref::<udf::KernelUdf>();
        Ok(kernel.is_some_and(|it| registry::is_routine(&it.call.signature))
            && is_volatile_function(&call.func))
    };
    expr.exists(writes).unwrap_or(true)
}

/// True if an additional evaluation while planning has no effect, and gives the same values.
#[doc(hidden)]
pub fn is_repeatable(expr: &Expr) -> bool {
    let needs_execution = |expr: &Expr| {
        Ok(match expr {
            Expr::ScalarFunction(call) => {
                is_volatile_function(&call.func)
                    || is_outer_value(&call.func)
                    || function_calls(&call.func, &registry::is_routine)
            }
            Expr::ScalarSubquery(_)
            | Expr::InSubquery(_)
            | Expr::Exists(_)
            | Expr::OuterReferenceColumn(..) => true,
            _ => false,
        })
    };
    !expr.exists(needs_execution).unwrap_or(true)
}

/// True for `= ANY` over OIDs, names or texts, which are equal only if their values are identical.
#[doc(hidden)]
pub fn equals_any(function: &ScalarUDF) -> bool {
    function.inner().downcast_ref::<quantified::Quantified>().is_some_and(|it| {
        let name = it.operator.split('(').next().unwrap_or_default();
        !it.all && ["oideq", "nameeq", "texteq", "nameeqtext"].contains(&name)
    })
}

/// True if the function makes a call whose signature passes the test.
pub(crate) fn function_calls(function: &ScalarUDF, is_wanted: &dyn Fn(&str) -> bool) -> bool {
    let inner: &dyn std::any::Any = function.inner().as_ref();
    match inner.downcast_ref::<row_by_row::RowByRow>() {
        Some(whole) => cortex_kernels::scalar::calls(&whole.expr, is_wanted),
        None => {
            inner.downcast_ref::<udf::KernelUdf>().is_some_and(|it| is_wanted(&it.call.signature))
        }
    }
}

/// See `is_volatile`.
pub(crate) fn is_volatile_function(function: &ScalarUDF) -> bool {
    let inner: &dyn std::any::Any = function.inner().as_ref();
    match inner.downcast_ref::<udf::KernelUdf>() {
        Some(kernel) => kernel.call.volatility == registry::Volatility::Volatile,
        None if inner.is::<cast::CastUdf>() || inner.is::<Bounds>() || is_outer_value(function) => {
            false
        }
        None => !runs_in_shard(function),
    }
}

/// Returns true if the expression extracts the key from a cursor token. Scans start at that key, so
/// it must be computed before they are planned.
pub fn is_cursor_key(expr: &Expr) -> bool {
    matches!(expr, Expr::ScalarFunction(call) if call.func.name() == CURSOR_KEY)
}

/// Returns the SQL argument types of a kernel call, which the Arrow types do not determine.
pub fn argument_types(function: &ScalarUDF) -> &[SqlType] {
    let inner: &dyn std::any::Any = function.inner().as_ref();
    inner.downcast_ref::<udf::KernelUdf>().map_or(&[], |kernel| &kernel.call.args)
}

/// A call whose arguments already have `call.arg_types`. Comparisons and LIKE become native DataFusion expressions where their
/// meaning is the same, so that pushdown and pruning see them.
/// A set-returning function yields a List of its rows' values, for the binder to unnest.
pub fn call(call: &ResolvedCall, args: Vec<(Expr, TypeMod)>) -> Expr {
    // Keys compare records correctly only if their field types are known to be the same.
    let checks_types = matches!(&args[..], [(_, left), (_, right)]
        if left.ty == SqlType::Record && (left != right || left.typmod < 0));
    let exprs = args.into_iter().map(|(expr, _)| expr).collect::<Vec<_>>();
    match bound_call(&call.signature) {
        Some(call) if checks_types => ScalarUDF::from(udf::KernelUdf::new(call)).call(exprs),
        Some(call) => bound(call, exprs),
        // The registry made this signature itself; a missing one shows as an error when it runs.
        None => udf::missing(&call.signature, arrow_type(call.returns)),
    }
}

fn bound(bound: Arc<BoundCall>, exprs: Vec<Expr>) -> Expr {
    if let Implementation::Compare(comparison) = bound.implementation
        && let [left, right] = &exprs[..]
        && let Some(native) = native_comparison(comparison, &bound, left, right)
    {
        return native;
    }
    if let Some(like) = native_like(&bound, &exprs) {
        return like;
    }
    if let Some(vectorized) = arithmetic::find(&bound) {
        return vectorized.call(exprs);
    }
    ScalarUDF::from(udf::KernelUdf::new(bound)).call(exprs)
}

/// A constant of a type.
pub fn literal(value: &Datum, ty: SqlType) -> Result<Expr, ValueError> {
    let array = array_from_datums(ty, std::slice::from_ref(value))?;
    let scalar = ScalarValue::try_from_array(&array, 0).map_err(|error| {
        ValueError::new(
            ValueErrorKind::Internal,
            format!("could not build a constant of type {}: {error}", ty.sql_name()),
        )
    })?;
    Ok(Expr::Literal(scalar, None))
}

/// The operator `=`, `<>`, `<`, `<=`, `>` or `>=` that a signature is the function of, e.g. `int4eq(int4,int4)`.
pub fn comparison_operator(signature: &str) -> Option<Operator> {
    match bound_call(signature)?.implementation {
        Implementation::Compare(comparison) => Some(operator(comparison)),
        _ => None,
    }
}

fn operator(comparison: Comparison) -> Operator {
    match comparison {
        Comparison::Eq => Operator::Eq,
        Comparison::NotEq => Operator::NotEq,
        Comparison::Lt => Operator::Lt,
        Comparison::LtEq => Operator::LtEq,
        Comparison::Gt => Operator::Gt,
        Comparison::GtEq => Operator::GtEq,
    }
}

/// The native form of a comparison, where Arrow orders values (or their keys) as PostgreSQL does.
fn native_comparison(
    comparison: Comparison,
    call: &BoundCall,
    left: &Expr,
    right: &Expr,
) -> Option<Expr> {
    let (l, r) = (call.args[0], call.args[1]);
    let (left, right) = if l == r || (l.is_oid_like() && r.is_oid_like()) || both_text(l, r) {
        (comparison_key(left.clone(), l), comparison_key(right.clone(), r))
    } else if l.is_integer() && r.is_integer() {
        let wider = if l.wire_len() > r.wire_len() { l } else { r };
        let widen = |expr: &Expr, ty: SqlType| {
            if ty == wider { expr.clone() } else { native_cast(expr.clone(), arrow_type(wider)) }
        };
        (widen(left, l), widen(right, r))
    } else if matches!(
        (l, r),
        (SqlType::Float4, SqlType::Float8) | (SqlType::Float8, SqlType::Float4)
    ) {
        let widen = |expr: &Expr| {
            comparison_key(native_cast(expr.clone(), arrow_type(SqlType::Float8)), SqlType::Float8)
        };
        (widen(left), widen(right))
    } else {
        return None;
    };
    Some(Expr::BinaryExpr(BinaryExpr::new(Box::new(left), operator(comparison), Box::new(right))))
}

/// Strings that compare byte by byte whatever their type.
fn both_text(left: SqlType, right: SqlType) -> bool {
    let plain = |ty| matches!(ty, SqlType::Text | SqlType::Varchar | SqlType::Name);
    plain(left) && plain(right)
}

/// LIKE and ILIKE with a constant pattern that Arrow reads as PostgreSQL does.
fn native_like(call: &BoundCall, args: &[Expr]) -> Option<Expr> {
    let (negated, case_insensitive) = match call.name {
        "textlike" | "namelike" | "bpcharlike" => (false, false),
        "textnlike" | "namenlike" | "bpcharnlike" => (true, false),
        "texticlike" | "nameiclike" | "bpchariclike" => (false, true),
        "texticnlike" | "nameicnlike" | "bpcharicnlike" => (true, true),
        _ => return None,
    };
    let [subject, Expr::Literal(ScalarValue::Utf8(Some(pattern)), _)] = args else { return None };
    // A pattern that ends in an open escape is an error in Postgres; case folding beyond ASCII is the kernel's.
    // Arrow's time grows with the product of both lengths, and it cannot be interrupted.
    const PATTERN_BYTES_MAX: usize = 256;
    // Arrow folds case, and PostgreSQL lowers it. They disagree on whether İ is an i and ſ an s.
    // The variants for ASCII also do not take the Kelvin sign for a k.
    let folds_alike = pattern.is_ascii()
        && !pattern.contains(['i', 'I', 's', 'S'])
        && !(call.signature.contains('@') && pattern.contains(['k', 'K']));
    if pattern.len() > PATTERN_BYTES_MAX
        || pattern.contains('\\')
        || (case_insensitive && !folds_alike)
    {
        return None;
    }
    Some(Expr::Like(Like::new(
        negated,
        Box::new(subject.clone()),
        Box::new(args[1].clone()),
        None,
        case_insensitive,
    )))
}

//! Dates compared with timestamps over whole columns: `day <= date '1998-12-01' - interval '90 days'`.

use std::sync::Arc;

use arrow::{
    array::{ArrayRef, AsArray, Int64Array, Scalar},
    compute::kernels::cmp,
    datatypes::{Date32Type, Int64Type, TimestampMicrosecondType},
};
use cortex_kernels::{
    kernels::call::{Comparison, Implementation},
    registry::BoundCall,
};
use cortex_shard_api::SqlType;
use datafusion::{error::Result, logical_expr::ColumnarValue};

use super::udf::expected;

const DAY_MICROS: i64 = 86_400_000_000;

/// Evaluates the comparison over columns. Returns `None` for any other call.
pub(super) fn compute(call: &BoundCall, args: &[ColumnarValue]) -> Option<Result<ArrayRef>> {
    let Implementation::Compare(comparison) = call.implementation else { return None };
    let ([SqlType::Date, SqlType::Timestamp] | [SqlType::Timestamp, SqlType::Date], [left, right]) =
        (&call.args[..], args)
    else {
        return None;
    };
    let compare = match comparison {
        Comparison::Eq => cmp::eq,
        Comparison::NotEq => cmp::neq,
        Comparison::Lt => cmp::lt,
        Comparison::LtEq => cmp::lt_eq,
        Comparison::Gt => cmp::gt,
        Comparison::GtEq => cmp::gt_eq,
    };
    let sides = micros(left, call.args[0]).and_then(|it| Ok((it, micros(right, call.args[1])?)));
    Some(sides.and_then(|(left, right)| {
        let is_constant = |arg: &ColumnarValue| matches!(arg, ColumnarValue::Scalar(_));
        let result = match args.iter().map(is_constant).collect::<Vec<_>>()[..] {
            [false, true] => compare(&left, &Scalar::new(right)),
            [true, false] => compare(&Scalar::new(left), &right),
            _ => compare(&left, &right),
        };
        Ok(Arc::new(result?) as ArrayRef)
    }))
}

/// Microseconds since 1970, infinities at their ends.
fn micros(arg: &ColumnarValue, ty: SqlType) -> Result<Int64Array> {
    let array = match arg {
        ColumnarValue::Array(array) => array.clone(),
        ColumnarValue::Scalar(constant) => constant.to_array()?,
    };
    let array = expected(array, ty)?;
    if ty == SqlType::Timestamp {
        return Ok(array.as_primitive::<TimestampMicrosecondType>().reinterpret_cast());
    }
    // Dates extend beyond the last timestamp, and still sort before infinity.
    let start = |day| match day {
        i32::MIN => i64::MIN,
        i32::MAX => i64::MAX,
        day => i64::from(day).saturating_mul(DAY_MICROS).clamp(i64::MIN + 1, i64::MAX - 1),
    };
    Ok(array.as_primitive::<Date32Type>().unary::<_, Int64Type>(start))
}

#[cfg(test)]
mod tests {
    use cortex_kernels::{
        registry::{bound_call, resolve_operator},
        scalar::dispatch,
    };
    use cortex_shard_api::{Datum, value::arrow::array_from_datums};

    use super::*;
    use crate::session::EvalContext;

    #[test]
    fn columns_compare_as_values_do() {
        let days = [i32::MIN, -1, 0, 1, 106_751_991, 106_751_992, 200_000_000, i32::MAX];
        let times = [i64::MIN, -1, 0, 1, DAY_MICROS, i64::MAX - 2, i64::MAX];
        let pairs: Vec<(Datum, Datum)> = days
            .iter()
            .flat_map(|day| times.map(|time| (Datum::Date(*day), Datum::Timestamp(time))))
            .chain([(Datum::Null, Datum::Timestamp(0)), (Datum::Date(0), Datum::Null)])
            .collect();
        let (days, times): (Vec<_>, Vec<_>) = pairs.iter().cloned().unzip();
        let column = |ty, values: &[Datum]| {
            ColumnarValue::Array(array_from_datums(ty, values).expect("a column"))
        };
        let columns = [column(SqlType::Date, &days), column(SqlType::Timestamp, &times)];
        for operator in ["=", "<>", "<", "<=", ">", ">="] {
            let call = resolve_operator(operator, Some(SqlType::Date), SqlType::Timestamp);
            let call = bound_call(&call.expect("an operator").signature).expect("a function");
            let found = compute(&call, &columns).expect("it is one of these").expect("a column");
            let one_by_one: Vec<Datum> = pairs
                .iter()
                .map(|(day, time)| {
                    let args = [day.clone(), time.clone()];
                    dispatch(&call, &args, &EvalContext::default()).expect("a value")
                })
                .collect();
            let expected = array_from_datums(SqlType::Bool, &one_by_one).expect("a column");
            assert_eq!(&found, &expected, "{operator}");
        }
    }
}

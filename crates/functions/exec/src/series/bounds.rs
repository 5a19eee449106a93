//! The arguments of `generate_series` as a list of its result type.
//!
//! The list is `[start, stop, step]`, or empty if an argument is NULL. The step of timestamps is an
//! interval, which takes three elements: months, days and microseconds. Below a LIMIT, one more
//! element holds the number of rows that are read.

use std::sync::Arc;

use arrow::{
    array::{ArrayRef, AsArray},
    datatypes::{DataType, Int64Type},
};
use cortex_kernels::kernels::values::{int, make_int, micros};
use cortex_shard_api::{
    Datum, SqlType, ValueError,
    value::{Interval, Numeric, arrow::datum_at},
};
use datafusion::{
    common::{Result, ScalarValue},
    logical_expr::{
        ColumnarValue, Expr, ScalarFunctionArgs, ScalarUDF, ScalarUDFImpl, Signature, Volatility,
        lit,
    },
};

use crate::lower::{Columns, KernelUdf, external, list_array};

/// Returns the list of arguments for a call of `generate_series`, or `None` for another expression.
pub fn bounds(expr: &Expr) -> Option<Expr> {
    let Expr::ScalarFunction(call) = expr else { return None };
    let inner: &dyn std::any::Any = call.func.inner().as_ref();
    let kernel =
        inner.downcast_ref::<KernelUdf>().filter(|it| it.call.name == "generate_series")?;
    let function = Bounds {
        series: KernelUdf::new(Arc::clone(&kernel.call)),
        signature: Signature::any(call.args.len(), Volatility::Immutable),
    };
    Some(ScalarUDF::from(function).call(call.args.clone()))
}

/// Returns a result of `bounds` cut after `limit` + `offset` rows, or `None` for another expression.
/// Both counts are int8 values that are the same for all rows.
pub fn limited(expr: &Expr, limit: &Expr, offset: Option<&Expr>) -> Option<Expr> {
    let Expr::ScalarFunction(call) = expr else { return None };
    let inner: &dyn std::any::Any = call.func.inner().as_ref();
    let series = &inner.downcast_ref::<Bounds>()?.series.call;
    let mut args = call.args[..series.args.len()].to_vec();
    args.extend([limit.clone(), offset.cloned().unwrap_or(lit(ScalarValue::Int64(None)))]);
    let function = Bounds {
        series: KernelUdf::new(Arc::clone(series)),
        signature: Signature::any(args.len(), Volatility::Immutable),
    };
    Some(ScalarUDF::from(function).call(args))
}

/// Returns the arguments that a list holds, and the number of rows that are read at most.
pub(super) fn arguments(
    values: &ArrayRef,
    list: std::ops::Range<usize>,
    ty: SqlType,
) -> Result<(Vec<Datum>, usize), ValueError> {
    let mut args = list.map(|at| datum_at(values, at, ty)).collect::<Result<Vec<_>, _>>()?;
    let is_limited = args.len().is_multiple_of(2);
    let rows_max = match args.pop_if(|_| is_limited) {
        None => usize::MAX,
        Some(Datum::Numeric(count)) => count.to_f64() as usize,
        Some(count) if ty.is_integer() => int(&count)? as usize,
        Some(count) => micros(&count)? as usize,
    };
    if let [_, _, months, days, time] = &args[..] {
        let (months, days) = (micros(months)? as i32, micros(days)? as i32);
        let step = Interval { months, days, micros: micros(time)? };
        args.splice(2.., [Datum::Interval(step)]);
    }
    Ok((args, rows_max))
}

fn list(args: &[Datum], ty: SqlType, rows_max: Option<i32>) -> Result<Vec<Datum>, ValueError> {
    if args.iter().any(Datum::is_null) {
        return Ok(Vec::new());
    }
    let mut list = args[..2].to_vec();
    match (args.get(2), ty) {
        (Some(Datum::Interval(step)), _) => {
            let element =
                if ty == SqlType::Timestamp { Datum::Timestamp } else { Datum::Timestamptz };
            list.extend([step.months.into(), step.days.into(), step.micros].map(element));
        }
        (Some(step), _) => list.push(step.clone()),
        (None, SqlType::Numeric) => list.push(Datum::Numeric(Numeric::from_i64(1))),
        (None, _) => list.push(make_int(1, ty)?),
    }
    list.extend(rows_max.map(|count| match ty {
        SqlType::Int4 => Datum::Int4(count),
        SqlType::Numeric => Datum::Numeric(Numeric::from_i64(count.into())),
        SqlType::Timestamp => Datum::Timestamp(count.into()),
        SqlType::Timestamptz => Datum::Timestamptz(count.into()),
        _ => Datum::Int8(count.into()),
    }));
    Ok(list)
}

/// Returns the sum of a limit and an offset, or `None` if it cuts nothing.
fn rows_max(counts: &[ColumnarValue]) -> Result<Option<i32>> {
    let [limit, offset] = counts else { return Ok(None) };
    let count = |value: &ColumnarValue| -> Result<Option<i64>> {
        let counts = value.to_array(1)?;
        let count = counts.as_primitive_opt::<Int64Type>().and_then(|it| it.iter().next());
        Ok(count.flatten().filter(|count| *count >= 0))
    };
    let (limit, offset) = (count(limit)?, count(offset)?.unwrap_or(0));
    Ok(limit.and_then(|limit| limit.saturating_add(offset).try_into().ok()))
}

#[derive(Debug, PartialEq, Eq, Hash)]
pub(crate) struct Bounds {
    series: KernelUdf,
    signature: Signature,
}

impl ScalarUDFImpl for Bounds {
    fn name(&self) -> &str {
        "series_bounds"
    }

    fn signature(&self) -> &Signature {
        &self.signature
    }

    fn return_type(&self, arg_types: &[DataType]) -> Result<DataType> {
        self.series.return_type(arg_types)
    }

    fn invoke_with_args(&self, args: ScalarFunctionArgs) -> Result<ColumnarValue> {
        let call = &self.series.call;
        let (series, counts) = args.args.split_at(call.args.len());
        let (columns, rows_max) = (Columns::new(series, &call.args)?, rows_max(counts)?);
        let mut values = columns.buffer();
        let mut lists = Vec::with_capacity(args.number_rows);
        for row in 0..args.number_rows {
            columns.read(row, &mut values)?;
            lists.push(list(&values, call.returns, rows_max).map_err(external)?);
        }
        Ok(ColumnarValue::Array(list_array(call.returns, lists)?))
    }
}

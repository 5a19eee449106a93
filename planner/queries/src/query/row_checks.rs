//! Functions that check a value when a row reaches them.
//!
//! They are declared volatile, so the optimizer does not move them and they stay in the gateway.

use std::sync::Arc;

use cortex_shard_api::{Datum, ValueErrorKind};
use datafusion::{
    arrow::{
        array::AsArray,
        datatypes::{DataType, Int64Type},
    },
    error::DataFusionError,
    logical_expr::{ColumnarValue, Expr, Volatility, create_udf},
};

use super::expr::check_count;
use crate::{PlanError, PlanErrorKind};

/// Returns the row count of a scalar subquery; fails with 21000 if it is greater than 1.
pub(super) fn at_most_one(count: Expr) -> Expr {
    checked("at_most_one", count, |count| match count {
        ..=1 => Ok(()),
        _ => Err(PlanError::new(
            PlanErrorKind::Value(ValueErrorKind::Cardinality),
            "more than one row returned by a subquery used as an expression",
        )),
    })
}

/// Returns the count of LIMIT or OFFSET; fails if it is negative.
pub(super) fn not_negative(count: Expr, clause: &'static str) -> Expr {
    checked("not_negative", count, move |count| check_count(&Datum::Int8(count), clause))
}

fn checked(
    name: &str,
    value: Expr,
    check: impl Fn(i64) -> Result<(), PlanError> + Send + Sync + 'static,
) -> Expr {
    let function = move |args: &[ColumnarValue]| {
        let values = ColumnarValue::values_to_arrays(args)?;
        let checked = values[0].as_primitive::<Int64Type>().iter().flatten().try_for_each(&check);
        checked.map_err(|error| DataFusionError::External(Box::new(error)))?;
        Ok(args[0].clone())
    };
    let ty = DataType::Int64;
    create_udf(name, vec![ty.clone()], ty, Volatility::Volatile, Arc::new(function))
        .call(vec![value])
}
